//! The keys that a shard has removed last.
//!
//! A read of several groups asks each of them twice, and needs to know that nothing has changed in between (P7). A write
//! leaves a higher version behind, but a removal leaves nothing. The shard's revision would show it, but it also grows with
//! the writes of all other keys.
//!
//! The list isn't part of the replicated state. A replica that lacks a part of it answers that any key may be removed.

use std::collections::VecDeque;

use paxos::mutants::{self, Mutant};

use crate::key::Key;
use crate::range::KeyRange;

/// Number of removals that a shard remembers. Two rounds of a read take about a millisecond.
const REMOVALS_MAX: usize = 16;
/// Maximum size of a remembered key, in bytes. A longer one stands for all keys that begin like it.
const KEY_BYTES_MAX: usize = 128;

/// The last removals of a shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Removals {
    /// The list has all removals after this revision.
    floor: u64,
    /// Each with the revision that it made, oldest first.
    recent: VecDeque<(Key, u64)>,
}

impl Removals {
    /// The list of a shard that has reached a revision without its own writes: by a restart, a move, a restore or a mirror.
    pub(crate) fn unknown_through(revision: u64) -> Removals {
        let floor = if mutants::is_on(Mutant::FloorForgotten) { 0 } else { revision };
        Removals { floor, recent: VecDeque::new() }
    }

    /// Identifies the contents of the list, which equality ignores.
    pub(crate) fn fingerprint(&self) -> u64 {
        let recent: Vec<_> = self.recent.iter().map(|(key, made)| (key.as_bytes(), made)).collect();
        xxhash_rust::xxh3::xxh3_64(&paxos::codec::encode(&(self.floor, recent)))
    }

    pub(crate) fn push(&mut self, key: &[u8], revision: u64) {
        if self.recent.len() == REMOVALS_MAX
            && let Some((_, oldest)) = self.recent.pop_front()
            && !mutants::is_on(Mutant::OverflowForgotten)
        {
            self.floor = oldest;
        }
        self.recent.push_back((Key::from(shortened(key)), revision));
    }

    /// Whether this key may have been removed after a revision.
    pub(crate) fn may_have(&self, key: &[u8], revision: u64) -> bool {
        self.any_after(revision, |removed| removed == shortened(key))
    }

    /// Whether a key of this range may have been removed after a revision.
    pub(crate) fn may_overlap(&self, range: &KeyRange, revision: u64) -> bool {
        self.any_after(revision, |removed| {
            if removed.len() < KEY_BYTES_MAX {
                range.contains(removed)
            } else {
                range.overlaps(&KeyRange::of_prefix(removed))
            }
        })
    }

    fn any_after(&self, revision: u64, matches: impl Fn(&[u8]) -> bool) -> bool {
        let mut later = self.recent.iter().rev().take_while(|(_, made)| *made > revision);
        (revision < self.floor || later.any(|(key, _)| matches(key.as_bytes())))
            && !mutants::is_on(Mutant::RemovalsIgnored)
    }
}

fn shortened(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}

impl PartialEq for Removals {
    fn eq(&self, _other: &Removals) -> bool {
        true
    }
}

impl Eq for Removals {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_removals_of_the_range_count() {
        let mut removals = Removals::default();
        removals.push(b"a/1", 5);
        assert!(removals.may_overlap(&KeyRange::of_prefix(b"a/"), 4));
        assert!(!removals.may_overlap(&KeyRange::of_prefix(b"a/"), 5));
        assert!(!removals.may_overlap(&KeyRange::of_prefix(b"b/"), 4));
        assert!(!removals.may_have(b"a/2", 4));
    }

    #[test]
    fn a_forgotten_removal_may_be_of_any_key() {
        let mut removals = Removals::default();
        for revision in 1..=17 {
            removals.push(b"a", revision);
        }
        assert!(removals.may_have(b"b", 0));
        assert!(!removals.may_have(b"b", 1));
        assert!(Removals::unknown_through(9).may_have(b"b", 8));
    }

    #[test]
    fn a_long_key_is_found_by_its_beginning() {
        let key = vec![7; 300];
        let mut removals = Removals::default();
        removals.push(&key, 1);
        assert!(removals.may_have(&key, 0));
        assert!(removals.may_overlap(&KeyRange::of_prefix(&key), 0));
    }
}
