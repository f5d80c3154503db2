//! The scores of sorted sets, in a form whose bytes have the order of the numbers.

use bytes::Bytes;

const SIGN: u64 = 1 << 63;

pub(crate) fn encode(score: f64) -> [u8; 8] {
    // Adding zero turns -0 into 0.
    let bits = (score + 0.0).to_bits();
    (if bits & SIGN == 0 { bits | SIGN } else { !bits }).to_be_bytes()
}

/// The lowest encoding above that of the score.
pub(crate) fn encode_next(score: f64) -> [u8; 8] {
    (u64::from_be_bytes(encode(score)) + 1).to_be_bytes()
}

/// Reads the first eight bytes. The members of a plain set have none, and count as 1.
pub(crate) fn decode(bytes: &[u8]) -> f64 {
    let Some(bits) = bytes.first_chunk().copied().map(u64::from_be_bytes) else { return 1.0 };
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits & !SIGN })
}

/// The key of a member in the tree that is ordered by score.
pub(super) fn index_key(score: &[u8], member: &[u8]) -> Bytes {
    [score, member].concat().into()
}
