//! The parts of all stored formats. A number is a MessagePack integer, and bytes follow their length.

use bytes::{Buf, Bytes};

/// Appends a number.
pub fn put_number(out: &mut Vec<u8>, number: u64) {
    rmp::encode::write_uint(out, number).expect("a vector accepts all writes");
}

/// Appends bytes with their length.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Takes a number from the front. `None` if there is none.
pub fn take_number(input: &mut Bytes) -> Option<u64> {
    let mut rest = &input[..];
    let number = rmp::decode::read_int(&mut rest).ok()?;
    input.advance(input.len() - rest.len());
    Some(number)
}

/// Takes bytes with their length from the front. `None` if the input is too short.
pub fn take_bytes(input: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(take_number(input)?).ok()?;
    (length <= input.len()).then(|| input.split_to(length))
}
