//! The key through which the gateways of a root pass their published messages.

use bytes::{Buf, Bytes};

use crate::encoding::take_bytes;

/// The end of the key, after the root.
pub const KEY_SUFFIX: &str = "/messages";
/// The version of its value. Channels and texts follow in turn.
pub const FORMAT: u8 = 1;

/// Whether writing this pair would publish messages.
pub fn would_publish(key: &[u8], value: &[u8]) -> bool {
    if !key.ends_with(KEY_SUFFIX.as_bytes()) || value.len() < 2 || value[0] != FORMAT {
        return false;
    }
    let mut rest = Bytes::copy_from_slice(&value[1..]);
    while rest.has_remaining() {
        let (Some(_channel), Some(_text)) = (take_bytes(&mut rest), take_bytes(&mut rest)) else {
            return false;
        };
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_keys_of_that_name_are_no_messages() {
        assert!(would_publish(b"redis/messages", b"\x01\x04news\x02hi"));
        assert!(!would_publish(b"chat/messages", b"hello"));
        assert!(!would_publish(b"chat/messages", b"\x01\x04news"));
    }
}
