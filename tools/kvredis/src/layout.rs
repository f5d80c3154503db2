//! The stored form of Redis' keys and values.
//!
//! A key is `ROOT/DATABASE/NAME`, and a string is its plain value. Names that contain [`MARKER`], and values that begin
//! with it, are reserved for collections. A string that begins with it is stored after [`ESCAPE`].

use bytes::Bytes;
use redis_layout::head::STREAM_WITH_GROUPS;
use redis_layout::keys::{MARKER, find_marker};
use redis_layout::messages;

use crate::limits::{DATABASES, NAME_BYTES_MAX};

/// The marker, and the type of strings.
const ESCAPE: &[u8] = b"\xffsynod\x00\xfe\x00";
/// Size of the marker and a type.
pub(crate) const TAG_BYTES: usize = ESCAPE.len();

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
        if rest.first() == Some(&STREAM_WITH_GROUPS) {
            return Ok(Kind::Stream);
        }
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

pub(crate) fn messages_key(root: &str) -> Vec<u8> {
    format!("{root}{}", messages::KEY_SUFFIX).into_bytes()
}

pub(crate) fn subscribers_prefix(root: &str) -> Vec<u8> {
    format!("{root}/subscribers/").into_bytes()
}

/// Whether the keys of the second root would lie among those of the first.
pub(crate) fn contains_root(outer: &str, inner: &str) -> bool {
    let inner = format!("{inner}/");
    let is_below = |part: &str| inner.starts_with(&format!("{outer}/{part}/"));
    parse_key(outer, inner.as_bytes()).is_some() || is_below("cursors") || is_below("subscribers")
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

/// The offset in a stored string at which `part` overwrites the bytes from `offset` on. `None` if the string would gain or
/// lose its [`ESCAPE`].
pub(crate) fn locate_patch(
    stored: &Bytes,
    offset: usize,
    part: &[u8],
) -> Result<Option<usize>, &'static str> {
    let string = decode_string(stored.clone())?;
    let length = string.len().max(offset + part.len());
    let byte_at = |index: usize| {
        let patched = index.checked_sub(offset).and_then(|index| part.get(index));
        patched.or(string.get(index)).copied().unwrap_or(0)
    };
    let needs_escape = (0..length.min(MARKER.len())).map(byte_at).eq(MARKER.iter().copied());
    let escape_bytes = stored.len() - string.len();
    Ok((needs_escape == (escape_bytes > 0)).then_some(escape_bytes + offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_lies_inside_another_only_among_its_keys() {
        let inner = ["app/1", "app/15/shop", "app/cursors", "app/16", "app/1x", "app/shop", "app"];
        assert_eq!(
            inner.map(|inner| contains_root("app", inner)),
            [true, true, true, false, false, false, false]
        );
    }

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
