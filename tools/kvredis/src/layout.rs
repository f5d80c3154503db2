//! The stored form of Redis' keys and values.
//!
//! A key is `ROOT/DATABASE/NAME`, and a string is its plain value. Names that contain [`MARKER`], and values that begin
//! with it, are reserved for collections. A string that begins with it is stored after [`ESCAPE`].

use bytes::Bytes;

use crate::limits::{DATABASES, NAME_BYTES_MAX};

const MARKER: &[u8] = b"\xffsynod\x00\xfe";
/// The marker, and the type of strings.
const ESCAPE: &[u8] = b"\xffsynod\x00\xfe\x00";
/// Size of the marker and a type.
pub(crate) const TAG_BYTES: usize = ESCAPE.len();
/// No collection has this id. Receipts are stored like its pages.
pub(crate) const RECEIPT_ID: u64 = 0;

pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(crate) const UNKNOWN_FORMAT: &str = "ERR the value has a format of a later release; upgrade kvredis";

/// The type of a value. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    String = 0,
    Hash = 1,
    List = 2,
    Set = 3,
    SortedSet = 4,
    Stream = 5,
}

impl Kind {
    pub(crate) const ALL: [Kind; 6] =
        [Kind::String, Kind::Hash, Kind::List, Kind::Set, Kind::SortedSet, Kind::Stream];

    pub(crate) fn of(stored: &[u8]) -> Result<Kind, &'static str> {
        let Some(rest) = stored.strip_prefix(MARKER) else { return Ok(Kind::String) };
        Kind::ALL.into_iter().find(|kind| rest.first() == Some(&(*kind as u8))).ok_or(UNKNOWN_FORMAT)
    }

    /// The beginning of a head.
    pub(crate) fn tag(self) -> Vec<u8> {
        [MARKER, &[self as u8]].concat()
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::Hash => "hash",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Stream => "stream",
        }
    }
}

pub(crate) fn key(root: &str, database: u8, name: &[u8]) -> Vec<u8> {
    [root.as_bytes(), b"/", itoa::Buffer::new().format(database).as_bytes(), b"/", name].concat()
}

/// Returns the database and the name.
pub(crate) fn parse_key<'a>(root: &str, stored: &'a [u8]) -> Option<(u8, &'a [u8])> {
    (0..DATABASES).find_map(|database| Some((database, stored.strip_prefix(&key(root, database, b"")[..])?)))
}

/// The prefix keeps a page in the role and tenant of its head, and the tag keeps it in the same shard.
pub(crate) fn page_key(head: &[u8], id: u64, number: u64) -> Vec<u8> {
    [head, MARKER, b"{", head, b"}", &id.to_be_bytes(), &number.to_be_bytes()].concat()
}

/// Returns the key of the head, and the collection's id.
pub(crate) fn parse_page_key(key: &[u8]) -> Option<(&[u8], u64)> {
    let (head, rest) = key.split_at(find_marker(key)?);
    let numbers = rest[MARKER.len()..].strip_prefix(b"{")?.strip_prefix(head)?.strip_prefix(b"}")?;
    let ([id, _], []) = numbers.as_chunks() else { return None };
    Some((head, u64::from_be_bytes(*id)))
}

fn find_marker(key: &[u8]) -> Option<usize> {
    memchr::memchr_iter(MARKER[0], key).find(|start| key[*start..].starts_with(MARKER))
}

pub(crate) fn messages_key(root: &str) -> Vec<u8> {
    format!("{root}/messages").into_bytes()
}

pub(crate) fn turn_key(root: &str) -> Vec<u8> {
    format!("{root}/turn").into_bytes()
}

pub(crate) fn swept_key(root: &str) -> Vec<u8> {
    format!("{root}/swept").into_bytes()
}

pub(crate) fn cursor_key(root: &str, cursor: u64) -> Vec<u8> {
    format!("{root}/cursors/{cursor}").into_bytes()
}

pub(crate) fn check_name(name: &[u8]) -> Result<(), &'static str> {
    if name.len() > NAME_BYTES_MAX {
        Err("ERR a key has at most 4096 bytes")
    } else if find_marker(name).is_some() {
        Err("ERR a key must not contain the reserved bytes \\xffsynod\\x00\\xfe")
    } else {
        Ok(())
    }
}

pub(crate) fn encode_string(string: Bytes) -> Bytes {
    if string.starts_with(MARKER) { [ESCAPE, &string].concat().into() } else { string }
}

/// Fails if the value has another type.
pub(crate) fn decode_string(stored: Bytes) -> Result<Bytes, &'static str> {
    if stored.starts_with(ESCAPE) {
        Ok(stored.slice(ESCAPE.len()..))
    } else if stored.starts_with(MARKER) {
        Err(WRONG_TYPE)
    } else {
        Ok(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_never_changes() {
        assert_eq!(key("redis", 15, b"a"), b"redis/15/a");
        assert_eq!(encode_string("a".into()), "a");
        assert_eq!(encode_string(MARKER.into()), b"\xffsynod\0\xfe\0\xffsynod\0\xfe"[..]);
        assert_eq!(Kind::ALL.map(|kind| kind as u8), [0, 1, 2, 3, 4, 5]);
        for string in [MARKER, ESCAPE, &MARKER[..7], b""].map(Bytes::from) {
            assert_eq!(decode_string(encode_string(string.clone())), Ok(string));
        }
    }
}
