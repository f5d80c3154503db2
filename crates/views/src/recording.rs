//! Recordings: a line with a [`Head`], then one [`Event`] per line, all as JSON.

use serde::{Deserialize, Serialize};

use crate::event::Event;

/// Version of the format.
pub const VERSION: u32 = 1;
/// Maximum size of a recording, in bytes.
pub const BYTES_MAX: usize = 64 << 20;
/// Maximum number of events. A short line takes more memory as an event than as text.
pub const EVENTS_MAX: usize = 1_000_000;

/// The first line of a recording.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Version of the format.
    pub v: u32,
    /// Identifies the recording.
    pub run: String,
    /// The source: `live` for a running cluster.
    pub world: String,
    /// Wall clock at time 0, in µs since 1970; 0 if unknown.
    #[serde(default)]
    pub began_unix_us: u64,
}

/// The reason why a file can't be opened as a recording.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file is larger than [`BYTES_MAX`].
    #[error("the recording has {0} MiB, at most {max} MiB can be opened", max = BYTES_MAX >> 20)]
    TooLarge(usize),
    /// The recording has more than [`EVENTS_MAX`] events.
    #[error("the recording has more than {EVENTS_MAX} events")]
    TooMany,
    /// The first line isn't that of a recording.
    #[error(
        "this is no recording of Synod: line 1 must describe it, such as {{\"v\":1,\"run\":\"8f2c\",\"world\":\"live\"}}"
    )]
    NoHead,
    /// A later release wrote it.
    #[error(
        "the recording has version {0}, this release reads version {VERSION}: open it with a newer release"
    )]
    Version(u32),
    /// A line isn't an event.
    #[error("line {line} is no event: {reason}")]
    Line {
        /// Number of the line, from 1.
        line: usize,
        /// The description of the error.
        reason: String,
    },
    /// The events aren't in order.
    #[error("line {line} isn't in order: event {n} at {t} µs follows event {before_n} at {before_t} µs")]
    Order {
        /// Number of the line, from 1.
        line: usize,
        /// Number of the event.
        n: u64,
        /// Its time.
        t: u64,
        /// Number of the event before it.
        before_n: u64,
        /// The time of that event.
        before_t: u64,
    },
}

/// Reads a recording. Lines may end with CRLF, and the text may begin with a byte order mark. The last line is
/// left out if the recording ended while it was written. If events were dropped, the others get new numbers.
///
/// # Errors
/// [`ReadError`], which names the line.
pub fn read(text: &[u8]) -> Result<(Head, Vec<Event>), ReadError> {
    if text.len() > BYTES_MAX {
        return Err(ReadError::TooLarge(text.len().div_ceil(1 << 20)));
    }
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    let is_complete = text.ends_with(b"\n");
    let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..).peekable();
    let first = lines.next().map_or(&b""[..], |(first, _)| first);
    let mut head: Head = match serde_json::from_slice(first) {
        Ok(head) => head,
        Err(_) => return Err(later_version(first).map_or(ReadError::NoHead, ReadError::Version)),
    };
    if head.v != VERSION {
        return Err(ReadError::Version(head.v));
    }
    let mut events: Vec<Event> = Vec::new();
    while let Some((text, line)) = lines.next() {
        if text.is_empty() {
            continue;
        }
        let event: Event = match serde_json::from_slice(text) {
            Ok(event) => event,
            Err(_) if lines.peek().is_none() && !is_complete => break,
            Err(error) => return Err(ReadError::Line { line, reason: reason(&error) }),
        };
        if let Some(before) = events.last()
            && (event.n <= before.n || event.t < before.t)
        {
            let before_n = before.n;
            let before_t = before.t;
            return Err(ReadError::Order { line, n: event.n, t: event.t, before_n, before_t });
        }
        if events.len() == EVENTS_MAX {
            return Err(ReadError::TooMany);
        }
        events.push(event);
    }
    renumber(&mut head, &mut events);
    Ok((head, events))
}

/// Numbers the events from 1 without gaps, so that a viewer can step through them. Time begins with the first
/// one.
fn renumber(head: &mut Head, events: &mut [Event]) {
    let numbers: Vec<u64> = events.iter().map(|event| event.n).collect();
    let began = events.first().map_or(0, |first| first.t);
    if head.began_unix_us > 0 {
        head.began_unix_us = head.began_unix_us.saturating_add(began);
    }
    for (n, event) in (1..).zip(events) {
        event.n = n;
        event.t -= began;
        let cause = event.cause.and_then(|cause| numbers.binary_search(&cause).ok());
        event.cause = cause.map(|index| index as u64 + 1);
    }
}

/// The version of a head whose other fields this release doesn't know.
fn later_version(line: &[u8]) -> Option<u32> {
    let head: serde_json::Value = serde_json::from_slice(line).ok()?;
    u32::try_from(head.get("v")?.as_u64()?).ok().filter(|version| *version > VERSION)
}

/// Describes an error without its line, because each line is read by itself.
fn reason(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let end = text.rfind(" at line ").unwrap_or(text.len());
    text[..end].to_owned()
}

/// Writes a recording.
pub fn write(head: &Head, events: &[Event]) -> String {
    std::iter::once(line(head)).chain(events.iter().map(line)).collect()
}

fn line<T: Serialize>(value: &T) -> String {
    let mut text = serde_json::to_string(value).expect("heads and events have only text keys");
    text.push('\n');
    text
}

#[cfg(test)]
mod tests;
