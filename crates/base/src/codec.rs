//! Binary encoding of values: bincode 2 with fixed limits. Trailing bytes are rejected.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};
use bytes::Bytes;

/// Maximum size of a decoded value, in bytes. Larger than everything that is encoded, see `paxos::limits`.
pub const DECODE_BYTES_MAX: usize = 48 << 20;

const CONFIG: Configuration<LittleEndian, Varint, Limit<DECODE_BYTES_MAX>> =
    bincode::config::standard().with_limit::<DECODE_BYTES_MAX>();

/// An encoding of at most this size may decode to at most [`SMALL_DECODE_BYTES_MAX`] bytes. The decoder
/// allocates memory for a collection as soon as it has read its length, so without this limit nine bytes
/// could allocate 48 MiB. No value is larger than 512 times its encoding.
const SMALL_BYTES: usize = 4 << 10;
const SMALL_DECODE_BYTES_MAX: usize = SMALL_BYTES * 512;

const SMALL_CONFIG: Configuration<LittleEndian, Varint, Limit<SMALL_DECODE_BYTES_MAX>> =
    bincode::config::standard().with_limit::<SMALL_DECODE_BYTES_MAX>();

/// Byte strings of at least this size are copied as rarely as possible. The encoder reserves space for the
/// data that follows them, to avoid a reallocation, and [`decode_shared`] doesn't copy them.
pub const LONG_BYTES: usize = 64 << 10;

/// Initial capacity of an encoding. Most records and messages fit, so their buffer never grows.
const INITIAL_BYTES: usize = 192;

/// Why bytes couldn't be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The bytes aren't a valid encoding of the type.
    #[error("malformed: {0}")]
    Malformed(String),
    /// Number of bytes that follow the value.
    #[error("{0} trailing bytes")]
    Trailing(usize),
}

/// Encodes a value.
pub fn encode<T: Encode>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(INITIAL_BYTES);
    encode_into(value, &mut bytes);
    bytes
}

/// Encodes a value and appends it to `bytes`.
pub fn encode_into<T: Encode>(value: &T, bytes: &mut Vec<u8>) {
    // Writing to a Vec can't fail, and all types of this project can be encoded.
    bincode::encode_into_writer(value, Appender(bytes), CONFIG).expect("encoding into memory can't fail");
}

struct Appender<'a>(&'a mut Vec<u8>);

impl Writer for Appender<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        if bytes.len() >= LONG_BYTES && bytes.len() > self.0.capacity() - self.0.len() {
            self.0.reserve(bytes.len() + bytes.len() / 4);
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Decodes a value that takes up all of `bytes`.
///
/// # Errors
/// [`CodecError`] unless `bytes` is exactly one value of at most [`DECODE_BYTES_MAX`] bytes.
pub fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, CodecError> {
    let decoded = match bytes.len() {
        0..=SMALL_BYTES => bincode::decode_from_slice(bytes, SMALL_CONFIG),
        _ => bincode::decode_from_slice(bytes, CONFIG),
    };
    whole(bytes, decoded)
}

fn whole<T>(bytes: &[u8], decoded: Result<(T, usize), DecodeError>) -> Result<T, CodecError> {
    let (value, used) = decoded.map_err(|e| CodecError::Malformed(e.to_string()))?;
    match bytes.len() - used {
        0 => Ok(value),
        trailing => Err(CodecError::Trailing(trailing)),
    }
}

/// Like [`decode`], for a type that borrows slices of `bytes` instead of copying them.
///
/// # Errors
/// Like [`decode`].
pub fn decode_borrowed<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    let decoded = match bytes.len() {
        0..=SMALL_BYTES => bincode::borrow_decode_from_slice(bytes, SMALL_CONFIG),
        _ => bincode::borrow_decode_from_slice(bytes, CONFIG),
    };
    whole(bytes, decoded)
}

/// Like [`decode`], for a type that contains the `Payload`s of Paxos. Long payloads share the
/// memory of `bytes` and keep the whole buffer alive.
///
/// # Errors
/// Like [`decode`].
pub fn decode_shared<T: for<'a> BorrowDecode<'a, Bytes>>(bytes: &Bytes) -> Result<T, CodecError> {
    let decoded = match bytes.len() {
        0..=SMALL_BYTES => bincode::borrow_decode_from_slice_with_context(bytes, SMALL_CONFIG, bytes.clone()),
        _ => bincode::borrow_decode_from_slice_with_context(bytes, CONFIG, bytes.clone()),
    };
    whole(bytes, decoded)
}

/// Like [`decode_borrowed`], but other bytes may follow the value. Also returns its length.
///
/// # Errors
/// [`CodecError::Malformed`] if `bytes` doesn't begin with a valid value.
pub fn decode_next<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<(T, usize), CodecError> {
    bincode::borrow_decode_from_slice(bytes, CONFIG).map_err(|e| CodecError::Malformed(e.to_string()))
}

/// Decodes a value at the beginning of `bytes` and ignores the rest.
///
/// # Errors
/// [`CodecError::Malformed`] if `bytes` doesn't begin with a valid value.
pub fn decode_prefix<T: Decode<()>>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, _) =
        bincode::decode_from_slice(bytes, CONFIG).map_err(|e| CodecError::Malformed(e.to_string()))?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = encode(&7_u64);
        bytes.push(0);
        assert_eq!(decode::<u64>(&bytes), Err(CodecError::Trailing(1)));
    }

    #[test]
    fn a_hostile_length_is_refused_without_allocating() {
        let mut bytes = vec![253];
        bytes.extend_from_slice(&u64::MAX.to_le_bytes());
        assert!(matches!(decode::<Vec<u8>>(&bytes), Err(CodecError::Malformed(_))));
    }

    #[test]
    fn an_excessive_length_is_rejected_before_allocation() {
        let mut bytes = vec![252];
        bytes.extend_from_slice(&(DECODE_BYTES_MAX as u32 - 100).to_le_bytes());
        let Err(CodecError::Malformed(reason)) = decode::<Vec<u8>>(&bytes) else {
            panic!("a value of nine bytes")
        };
        assert_eq!(reason, "LimitExceeded", "not the end of the bytes");
        bytes.resize(SMALL_BYTES + 1, 0);
        let Err(CodecError::Malformed(reason)) = decode::<Vec<u8>>(&bytes) else {
            panic!("a value of 4 KiB")
        };
        assert!(reason.starts_with("UnexpectedEnd"), "{reason}");
    }
}
