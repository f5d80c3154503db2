//! Tracks which segments are still needed. A segment is needed while it has a record at or above the released
//! end of that record's group.
//!
//! Only records with a slot count. The others are repeated at the start of each later segment (promises, members),
//! or concern only earlier records (ends).
//!
//! Segments are deleted from the oldest on, and never the newest, so the remaining ones start
//! with State records for all groups.

use std::collections::{BTreeMap, VecDeque};

use paxos::ids::{Generation, GroupId, Slot};
use paxos::mutants::{self, Mutant};

/// A group and its generation.
pub(super) type Key = (GroupId, Generation);

/// The live segments, oldest first.
#[derive(Default)]
pub(super) struct Segments {
    live: VecDeque<Segment>,
    /// For each group, the slot below which no record is needed.
    released: BTreeMap<Key, Slot>,
}

struct Segment {
    number: u64,
    /// The highest recorded slot of each group that may need the segment.
    highest: BTreeMap<Key, Slot>,
}

impl Segments {
    /// Starts the next segment.
    pub(super) fn roll(&mut self, number: u64) {
        debug_assert!(self.live.back().is_none_or(|newest| newest.number + 1 == number));
        self.live.push_back(Segment { number, highest: BTreeMap::new() });
    }

    /// Notes a record in the newest segment.
    pub(super) fn note(&mut self, key: Key, slot: Option<Slot>) {
        let Some(slot) = slot else { return };
        let newest = self.live.back_mut().expect("a record is noted after the roll that made room for it");
        let highest = newest.highest.entry(key).or_insert(slot);
        *highest = slot.max(*highest);
    }

    /// Records of `key` below `end` are no longer needed. The released end never moves back.
    pub(super) fn release(&mut self, key: Key, end: Slot) {
        let released = self.released.entry(key).or_default();
        *released = end.max(*released);
        let released = *released;
        for segment in &mut self.live {
            if segment.highest.get(&key).is_some_and(|highest| *highest < released) {
                segment.highest.remove(&key);
                if mutants::is_on(Mutant::VoteTrimmed) {
                    segment.highest.clear();
                }
            }
        }
    }

    /// No record of `key` so far is needed any more. Unlike after a release, later records are, whatever their
    /// slots.
    pub(super) fn forget(&mut self, key: Key) {
        self.released.remove(&key);
        for segment in &mut self.live {
            segment.highest.remove(&key);
        }
    }

    /// All records that `key` needs from segments before `since` are also in `since` or later ones.
    pub(super) fn reappended(&mut self, key: Key, since: u64) {
        for segment in self.live.iter_mut().take_while(|segment| segment.number < since) {
            segment.highest.remove(&key);
        }
    }

    /// Drops the oldest segments that are no longer needed. Returns the number of the first remaining one.
    pub(super) fn trim(&mut self) -> Option<u64> {
        while self.live.len() > 1 && self.live.front().is_some_and(|oldest| self.is_free(oldest)) {
            self.live.pop_front();
        }
        self.live.front().map(|oldest| oldest.number)
    }

    fn is_free(&self, segment: &Segment) -> bool {
        // The map still contains records that were noted after the release that covers them.
        segment.highest.iter().all(|(key, highest)| self.released.get(key).is_some_and(|end| highest < end))
    }

    /// Drops the segments below `first_live`.
    pub(super) fn drop_below(&mut self, first_live: u64) {
        self.live.retain(|segment| segment.number >= first_live);
    }

    /// The groups that need the oldest segment, if there are more than `newest` segments.
    pub(super) fn pinned(&self, newest: usize) -> Option<Vec<Key>> {
        let oldest = self.live.front().filter(|_| self.live.len() > newest.max(1))?;
        let needed =
            |(key, highest): &(&Key, &Slot)| self.released.get(key).is_none_or(|end| highest >= &end);
        Some(oldest.highest.iter().filter(needed).map(|(key, _)| *key).collect())
    }

    pub(super) fn newest(&self) -> u64 {
        self.live.back().map_or(0, |newest| newest.number)
    }

    pub(super) fn count(&self) -> usize {
        self.live.len()
    }
}
