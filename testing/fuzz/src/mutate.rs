//! Makes an invalid input from a valid one. The mutations know the encodings that Synod uses for numbers and
//! lengths: the variable-length integers of bincode (one byte up to 250, otherwise a marker and 2, 4, 8 or 16
//! bytes), those of protobuf (7 bits per byte), and integers of fixed width.

use crate::rng::Rng;

/// Applies one to four changes to `bytes`. `other` is another input to splice with, and `words` are pieces to
/// insert.
pub fn mutate(rng: &mut Rng, bytes: &[u8], other: &[u8], words: &[Vec<u8>], bytes_max: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let times = 1 + [0, 0, 0, 1, 1, 2, 3][rng.below(7)];
    for _ in 0..times {
        once(rng, &mut bytes, other, words);
    }
    bytes.truncate(bytes_max);
    bytes
}

fn once(rng: &mut Rng, bytes: &mut Vec<u8>, other: &[u8], words: &[Vec<u8>]) {
    let at = rng.below(bytes.len());
    match rng.below(20) {
        0..3 => change(bytes, at, |byte| byte ^ (1 << rng.below(8))),
        3 => change(bytes, at, |_| rng.draw() as u8),
        4 => change(bytes, at, |_| *rng.pick(&[0, 1, 2, 0x7f, 0x80, 250, 251, 252, 253, 254, 255])),
        5 => change(bytes, at, |byte| byte.wrapping_add(1)),
        6 => change(bytes, at, |byte| byte.wrapping_sub(1)),
        7 => overwrite(bytes, at, &fixed(rng)),
        8..10 => replace(bytes, at, 1, &bincode_number(rng)),
        10 => replace(bytes, at, 1, &protobuf_number(rng)),
        11 => bytes.truncate(at),
        12 => replace(bytes, at, 1 + rng.below(16), &[]),
        13 => {
            let from = rng.below(bytes.len());
            let piece = piece(bytes, from, 1 + rng.below(64)).to_vec();
            replace(bytes, at, 0, &piece);
        }
        14 => {
            let length = 1 + rng.below(9);
            let random: Vec<u8> = (0..length).map(|_| rng.draw() as u8).collect();
            replace(bytes, at, 0, &random);
        }
        15 => {
            bytes.truncate(at);
            bytes.extend_from_slice(&other[rng.below(other.len()).min(other.len())..]);
        }
        16 => {
            let from = rng.below(other.len());
            let piece = piece(other, from, 1 + rng.below(128)).to_vec();
            let over = if rng.chance(50) { piece.len() } else { 0 };
            replace(bytes, at, over, &piece);
        }
        17 if !words.is_empty() => {
            let word = rng.pick(words).clone();
            replace(bytes, at, rng.below(3), &word);
        }
        17 => bytes.extend((0..=rng.below(4)).map(|_| 0)),
        18 => {
            let value = *rng.pick(&[0, 0xff, b'a', 0x80]);
            let length = 1 + rng.below(200);
            replace(bytes, at, length, &vec![value; length]);
        }
        _ => {
            let from = rng.below(bytes.len());
            if !bytes.is_empty() {
                bytes.swap(at, from);
            }
        }
    }
}

fn change(bytes: &mut [u8], at: usize, to: impl FnOnce(u8) -> u8) {
    if let Some(byte) = bytes.get_mut(at) {
        *byte = to(*byte);
    }
}

fn piece(bytes: &[u8], from: usize, length: usize) -> &[u8] {
    &bytes[from.min(bytes.len())..(from + length).min(bytes.len())]
}

fn overwrite(bytes: &mut [u8], at: usize, with: &[u8]) {
    for (byte, new) in bytes.iter_mut().skip(at).zip(with) {
        *byte = *new;
    }
}

/// Replaces `count` bytes with `with`.
fn replace(bytes: &mut Vec<u8>, at: usize, count: usize, with: &[u8]) {
    let start = at.min(bytes.len());
    let end = (start + count).min(bytes.len());
    bytes.splice(start..end, with.iter().copied());
}

/// An integer of 2, 4 or 8 bytes, in either byte order.
fn fixed(rng: &mut Rng) -> Vec<u8> {
    let number = rng.hostile().to_le_bytes();
    let mut bytes = number[..*rng.pick(&[2, 4, 8])].to_vec();
    if rng.chance(30) {
        bytes.reverse();
    }
    bytes
}

/// A number in the encoding of bincode, not always the shortest one.
fn bincode_number(rng: &mut Rng) -> Vec<u8> {
    let number = rng.hostile();
    let (marker, width) = *rng.pick(&[(251, 2), (252, 4), (253, 8), (253, 8), (254, 16)]);
    let wide = u128::from(number) | if rng.chance(30) { u128::from(rng.hostile()) << 64 } else { 0 };
    [&[marker][..], &wide.to_le_bytes()[..width]].concat()
}

/// A number in the encoding of protobuf, sometimes with more bytes than allowed.
fn protobuf_number(rng: &mut Rng) -> Vec<u8> {
    let mut number = rng.hostile();
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    if rng.chance(10) {
        bytes.extend([0xff; 4]);
    }
    bytes.push(number as u8);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_makes_the_same_inputs_and_empty_ones_are_no_trouble() {
        let make = |case| {
            let mut rng = Rng::of_case("a target", 1, case);
            (0..50).map(|_| mutate(&mut rng, b"", b"", &[], 100)).collect::<Vec<_>>()
        };
        assert_eq!(make(1), make(1));
        assert_ne!(make(1), make(2));
        let mut rng = Rng::new(1);
        let long = (0..500).map(|_| mutate(&mut rng, &[7; 64], &[9; 64], &[], 80)).collect::<Vec<_>>();
        assert!(long.iter().all(|bytes| bytes.len() <= 80));
        assert!(long.iter().any(|bytes| bytes.contains(&9)), "some are spliced");
    }
}
