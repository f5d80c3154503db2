//! Reads what a node says about retries in its log. `synod.v1` is frozen, so the node sends that as metadata, in the
//! formats of `kvserver/src/ops/retries.rs`. A node of release 0.5.0 or earlier sends none.

use std::collections::BTreeMap;

use tonic::Response;
use tonic::metadata::MetadataMap;

/// A response of `Log`, `Explain` or `LastWrite`, with its metadata about retries.
#[derive(Clone, Debug, Default)]
pub struct WithRetries<T> {
    /// The response.
    pub message: T,
    /// A mark such as `retry of slot 4`, by slot.
    pub slot_marks: BTreeMap<u64, String>,
    /// From `Explain`: such a mark by the index in `commands`.
    pub command_marks: BTreeMap<u64, String>,
    /// From `LastWrite`: the slots with an attempt of the request, in ascending order.
    pub attempts: Vec<u64>,
    /// From `LastWrite`: the first slot that was searched, if another attempt may lie before it.
    pub searched_from: Option<u64>,
}

/// Moves the metadata about retries into the message.
pub fn with_retries<T>(response: Response<T>) -> Response<WithRetries<T>> {
    let (metadata, message, _) = response.into_parts();
    Response::new(WithRetries {
        message,
        slot_marks: marks(&metadata, "synod-slot-retries"),
        command_marks: marks(&metadata, "synod-command-retries"),
        attempts: items(&metadata, "synod-attempts").filter_map(|slot| slot.parse().ok()).collect(),
        searched_from: items(&metadata, "synod-searched-from").find_map(|slot| slot.parse().ok()),
    })
}

impl<T> WithRetries<T> {
    /// Appends the mark of a slot to the text of its entry.
    pub fn mark_entry(&self, slot: u64, entry: &str) -> String {
        marked(entry, self.slot_marks.get(&slot))
    }

    /// Appends its mark to each of these commands.
    pub fn mark_commands(&self, commands: &[String]) -> Vec<String> {
        (0..).zip(commands).map(|(index, command)| marked(command, self.command_marks.get(&index))).collect()
    }
}

fn marked(text: &str, mark: Option<&String>) -> String {
    mark.map_or_else(|| text.to_owned(), |mark| format!("{text} ({mark})"))
}

fn marks(metadata: &MetadataMap, key: &str) -> BTreeMap<u64, String> {
    let parse = |item: &str| {
        let (number, mark) = item.split_once('=')?;
        Some((number.parse().ok()?, mark.to_owned()))
    };
    items(metadata, key).filter_map(parse).collect()
}

fn items<'a>(metadata: &'a MetadataMap, key: &str) -> std::str::Split<'a, char> {
    metadata.get(key).and_then(|value| value.to_str().ok()).unwrap_or_default().split('|')
}
