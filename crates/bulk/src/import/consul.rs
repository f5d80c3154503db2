//! Reads the output of `consul kv export` and of Consul's HTTP API, and files for `consul kv import`.

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

use super::document::Document;
use crate::records::{Record, decode_base64, reason};

/// A pair of Consul. Its value is in base64.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Value", default, deserialize_with = "null_as_empty")]
    value: Option<String>,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "Partition")]
    partition: Option<String>,
    #[serde(rename = "LockIndex")]
    _lock_index: Option<IgnoredAny>,
    #[serde(rename = "CreateIndex")]
    _create_index: Option<IgnoredAny>,
    #[serde(rename = "ModifyIndex")]
    _modify_index: Option<IgnoredAny>,
    #[serde(rename = "Session")]
    session: Option<String>,
}

fn null_as_empty<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Some(Option::deserialize(from)?.unwrap_or_default()))
}

/// A record with the attributes that Synod doesn't have.
pub(super) struct Pair {
    pub(super) record: Record,
    pub(super) flags: Option<u64>,
    /// Whether a session holds the key.
    pub(super) is_leased: bool,
    /// The partition and the namespace. Equal keys in different scopes are different keys.
    pub(super) scope: [String; 2],
}

pub(super) fn read(json: &[u8]) -> Result<Pair, String> {
    let wrong = |why: &str| format!("not the output of `consul kv export`: {why}");
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(wrong("expected an object"));
    }
    let fields: Fields = serde_json::from_slice(json).map_err(|error| wrong(&reason(&error)))?;
    if fields.value.is_none() && fields.flags.is_none() && !fields.key.ends_with('/') {
        return Err(wrong("missing field `value`"));
    }
    let scope = |name: Option<String>| name.filter(|name| name != "default").unwrap_or_default();
    Ok(Pair {
        record: Record::new(fields.key, decode_base64(&fields.value.unwrap_or_default())?),
        flags: fields.flags,
        is_leased: fields.session.is_some_and(|session| !session.is_empty()),
        scope: [fields.partition, fields.namespace].map(scope),
    })
}

/// The evidence that the values of a JSON array are in base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    None,
    /// All values are valid base64, but so are many words and numbers.
    Weak,
    /// Some value is also padded, or decodes to text.
    Strong,
    /// Some pair has flags.
    Certain,
}

/// Examines the beginning of a JSON array. Without flags, Consul's pairs look like Synod's records.
pub(super) fn evidence(mut head: &[u8]) -> Evidence {
    let mut document = Document::default();
    let mut evidence = Evidence::None;
    loop {
        let mut json = Vec::new();
        let taken = document.push(head, &mut json);
        head = &head[taken.bytes..];
        if !taken.is_whole {
            return evidence;
        }
        let Ok(Pair { record: Record { value, .. }, flags, .. }) = read(&json) else { return Evidence::None };
        let is_printable = |c: char| !c.is_control() || c.is_ascii_whitespace();
        let is_text = std::str::from_utf8(&value).is_ok_and(|text| text.chars().all(is_printable));
        evidence = evidence.max(match flags {
            Some(_) => return Evidence::Certain,
            None if value.is_empty() => Evidence::None,
            None if is_text || !value.len().is_multiple_of(3) => Evidence::Strong,
            None => Evidence::Weak,
        });
    }
}
