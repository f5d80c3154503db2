//! The value of a page: a stamp, and a node of the collection's tree.
//!
//! A parent stores the stamps of its children. So a head determines all its pages.

use bytes::{Buf, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::encoding::{take_bytes, take_number};

/// Size of a stamp, in bytes.
const STAMP_BYTES: usize = 8;
/// The first byte of a MessagePack number of 32 bits. A node whose number of entries has this needlessly long form has a
/// checksum in its stamp. Release 0.4.0 reads such pages, too, and writes pages without one.
const HAS_CHECKSUM: u8 = 0xce;

/// A parent's reference to a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The number of the page.
    pub number: u64,
    /// The stamp that it must have.
    pub stamp: u64,
}

/// Returns the page for an encoded node, and its stamp: 32 random bits, and a checksum that depends on them.
pub fn seal(node: &[u8]) -> (Bytes, u64) {
    let (&height, mut entries) = node.split_first().expect("a node has a height");
    let count: u32 = rmp::decode::read_int(&mut entries).expect("a node has a number of entries");
    let mut page = [&[0; STAMP_BYTES][..], &[height, HAS_CHECKSUM], &count.to_be_bytes(), entries].concat();
    let stamp = stamp_of(rand::random(), &page[STAMP_BYTES..]);
    page[..STAMP_BYTES].copy_from_slice(&stamp.to_be_bytes());
    (page.into(), stamp)
}

/// Returns the stamp and the encoded node of a page. `None` if its checksum is wrong.
pub fn open(mut page: Bytes) -> Option<(u64, Bytes)> {
    let stamp = page.try_get_u64().ok()?;
    let is_intact = page.get(1) != Some(&HAS_CHECKSUM) || stamp == stamp_of((stamp >> 32) as u32, &page);
    is_intact.then_some((stamp, page))
}

fn stamp_of(salt: u32, node: &[u8]) -> u64 {
    u64::from(salt) << 32 | xxh3_64_with_seed(node, salt.into()) >> 32
}

/// Takes a node from the front, and returns its links. A leaf has none.
pub fn take_links(input: &mut Bytes) -> Option<Vec<Link>> {
    let is_leaf = input.try_get_u8().ok()? == 0;
    let mut links = Vec::new();
    for _ in 0..take_number(input)? {
        let _key = take_bytes(input)?;
        if is_leaf {
            let _value = take_bytes(input)?;
        } else {
            let _elements = take_number(input)?;
            links.push(Link { number: take_number(input)?, stamp: input.try_get_u64().ok()? });
        }
    }
    Some(links)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_byte_of_a_sealed_page_is_noticed() {
        let (page, stamp) = seal(b"\x00\x01\x01k\x05value");
        assert_eq!(open(page.clone()), Some((stamp, page.slice(STAMP_BYTES..))));
        for position in 0..page.len() {
            let mut edited = page.to_vec();
            edited[position] ^= 1;
            let is_accepted =
                open(edited.into()).is_some_and(|(_, mut node)| take_links(&mut node).is_some());
            assert!(!is_accepted, "byte {position}");
        }
    }
}
