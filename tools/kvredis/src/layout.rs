//! The stored form of Redis' keys and values.
//!
//! A key is `ROOT/DATABASE/NAME`, and a string is its plain value. Names that contain [`MARKER`], and values that begin
//! with it, are reserved for other types. A string that begins with it is stored after [`ESCAPE`].

use bytes::Bytes;

use crate::limits::NAME_BYTES_MAX;

const MARKER: &[u8] = b"\xffsynod\x00\xfe";
/// The marker, and the type of strings.
const ESCAPE: &[u8] = b"\xffsynod\x00\xfe\x00";

pub(crate) fn key(root: &str, database: u8, name: &[u8]) -> Vec<u8> {
    [root.as_bytes(), b"/", itoa::Buffer::new().format(database).as_bytes(), b"/", name].concat()
}

pub(crate) fn cursor_key(root: &str, cursor: u64) -> Vec<u8> {
    format!("{root}/cursors/{cursor}").into_bytes()
}

pub(crate) fn check_name(name: &[u8]) -> Result<(), &'static str> {
    if name.len() > NAME_BYTES_MAX {
        Err("ERR a key has at most 4096 bytes")
    } else if memchr::memmem::find(name, MARKER).is_some() {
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
        Err("WRONGTYPE Operation against a key holding the wrong kind of value")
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
        for string in [MARKER, ESCAPE, &MARKER[..7], b""].map(Bytes::from) {
            assert_eq!(decode_string(encode_string(string.clone())), Ok(string));
        }
    }
}
