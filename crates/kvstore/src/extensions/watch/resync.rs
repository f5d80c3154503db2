//! Selects the changes that a watcher needs after it has read a shard page by page (P11).
//!
//! Each page belongs to another revision of the shard. The watcher needs the changes from the oldest page on, except
//! for those that the page of their key already contained.

use paxos::mutants::{self, Mutant};

use crate::extensions::watch::changelog::Change;

/// The revisions of a shard's pages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Pages {
    /// The last key of each page, and the revision to which the page belongs. Neighbours have different revisions.
    ends: Vec<(Vec<u8>, u64)>,
    lowest: u64,
    highest: u64,
}

impl Pages {
    /// Records the next page.
    pub fn add(&mut self, last_key: Vec<u8>, revision: u64) {
        self.lowest = if self.ends.is_empty() { revision } else { self.lowest.min(revision) };
        self.highest = self.highest.max(revision);
        match self.ends.last_mut() {
            Some((end, same)) if *same == revision => *end = last_key,
            Some(_) | None => self.ends.push((last_key, revision)),
        }
    }

    /// The version after which the watcher has to read changes.
    pub fn changes_after(&self) -> u64 {
        if mutants::is_on(Mutant::ResyncFromNewestPage) { self.highest } else { self.lowest }
    }

    /// Whether a change is newer than the page that its key belongs to. Keys after the last page belong to it.
    pub fn is_newer(&self, change: &Change) -> bool {
        let page = self.ends.partition_point(|(end, _)| *end < change.key);
        self.ends.get(page).or(self.ends.last()).is_none_or(|(_, revision)| change.version > *revision)
    }

    /// The version from which on the pages and their changes are one state of the shard.
    pub fn synced_at(&self) -> u64 {
        self.highest
    }
}
