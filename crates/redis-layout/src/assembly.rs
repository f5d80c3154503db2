//! Finds out whether the pages that a tool has seen make up a whole collection. They may come in any order.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::head::Head;
use crate::page::{self, Link, take_links};

/// The pages of one collection so far.
#[derive(Debug)]
pub struct Assembly {
    /// The stamps of the pages that the tree needs, by their numbers.
    missing: BTreeMap<u64, u64>,
    /// The stamps and links of the pages that no known parent has asked for, by their numbers.
    unlinked: BTreeMap<u64, (u64, Vec<Link>)>,
}

impl Assembly {
    /// Begins without pages.
    pub fn new(head: &Head) -> Assembly {
        let missing = head.links.iter().map(|link| (link.number, link.stamp)).collect();
        Assembly { missing, unlinked: BTreeMap::new() }
    }

    /// Adds a page. Returns false if it is damaged or no page at all, and so of no use.
    pub fn add(&mut self, number: u64, value: &[u8]) -> bool {
        let Some((stamp, mut node)) = page::open(Bytes::copy_from_slice(value)) else { return false };
        let Some(links) = take_links(&mut node).filter(|_| node.is_empty()) else { return false };
        self.unlinked.insert(number, (stamp, links));
        let mut wanted = Vec::from_iter(self.missing.remove(&number).map(|stamp| Link { number, stamp }));
        while let Some(Link { number, stamp }) = wanted.pop() {
            if self.unlinked.get(&number).is_some_and(|(found, _)| *found == stamp) {
                wanted.extend(self.unlinked.remove(&number).into_iter().flat_map(|(_, links)| links));
            } else {
                self.missing.insert(number, stamp);
            }
        }
        true
    }

    /// Whether all pages are there, in the versions that the head needs.
    pub fn is_whole(&self) -> bool {
        self.missing.is_empty()
    }

    /// The numbers of the added pages that aren't part of the tree.
    pub fn unused(&self) -> Vec<u64> {
        self.unlinked.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{Format, Id};

    /// A list whose root has the branch 1, which has the leaf 0.
    const HEAD: &[u8] = b"\xffsynod\0\xfe\x02\x01IIIIIIII\x01\x02\x02\x01\x00\x01\x01BBBBBBBB";
    const BRANCH: &[u8] = b"BBBBBBBB\x01\x01\x00\x01\x00LLLLLLLL";
    const LEAF: &[u8] = b"LLLLLLLL\x00\x01\x00\x01a";

    fn assembled(pages: &[(u64, &[u8])]) -> Assembly {
        let mut assembly = Assembly::new(&Head::parse(HEAD).unwrap());
        for (number, page) in pages {
            assert!(assembly.add(*number, page));
        }
        assembly
    }

    #[test]
    fn a_collection_is_whole_with_the_right_version_of_each_page() {
        assert!(assembled(&[(0, LEAF), (1, BRANCH)]).is_whole());
        assert!(!assembled(&[(1, BRANCH)]).is_whole());
        assert!(!assembled(&[(1, BRANCH), (0, b"NEWERONE\x00\x01\x00\x01a")]).is_whole());
        let with_garbage = assembled(&[(7, LEAF), (1, BRANCH), (0, LEAF)]);
        assert_eq!((with_garbage.is_whole(), with_garbage.unused()), (true, vec![7]));
    }

    #[test]
    fn a_head_can_take_another_id() {
        let id = Id::random(Format::Staged);
        let old = Head::parse(HEAD).unwrap();
        let new = Head::parse(&Head::parse(HEAD).unwrap().with_id(id)).unwrap();
        assert_eq!((new.id, new.links), (id, old.links));
    }
}
