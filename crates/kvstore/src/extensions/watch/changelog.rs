//! The changelog of a watched shard: its recent changes, for clients that follow them.
//!
//! Each change of a key raises the revision of its shard by one, and becomes the next entry of the changelog.
//! So a changelog has no holes, and a client that has seen all changes through some version finds the next
//! ones (P11), on any replica, after a restart, and after a move. Nothing is sent when a change is applied.

mod block;

use std::ops::ControlFlow;
use std::slice;
use std::sync::Arc;

use imbl::Vector;
use prefetch_index::prefetch_index;
use shardmaster::ids::ShardId;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use crate::digest::{StateDigest, Table, hash_numbers};
use crate::key::INLINE_BYTES_MAX;
use block::Block;
pub(crate) use types::watch::{Change, ChangeKind, KeyFilter};

/// Overhead of an allocation, in bytes.
const ALLOCATION_BYTES: usize = 32;
/// Memory that a change takes in the list, in bytes. It decides which changes are dropped, so it must be the same in all
/// releases, however they store it.
const RECORDED_BYTES: usize = 96;

/// A value with its version.
pub(crate) type Previous = (u64, Arc<[u8]>);

/// The changes of a shard after some version. Clones share all but the newest ones.
#[derive(Clone, Debug)]
pub(crate) struct Changelog {
    shard: ShardId,
    /// The version before the first change that is kept.
    floor: u64,
    /// The older changes. The first block may begin before the floor.
    full: Vector<Arc<Block>>,
    /// The newest changes.
    open: Block,
    /// The led time at which the changelog ends, in ms.
    until_ms: u64,
    /// Changes after this version are recorded with the previous value of their key. `None` if none are.
    previous_after: Option<u64>,
    /// The digest of the changes.
    digest: StateDigest,
    /// The hash of `floor`, `until_ms` and `previous_after`. It is cached because every request needs it.
    scalars_hash: u128,
}

/// The boundaries of the blocks aren't part of the state: they differ after a restart.
impl PartialEq for Changelog {
    fn eq(&self, other: &Changelog) -> bool {
        let scalars = |it: &Changelog| (it.floor, it.until_ms, it.previous_after, it.digest());
        scalars(self) == scalars(other) && self.changes().eq(other.changes())
    }
}

impl Eq for Changelog {}

/// A borrowed change. Its version follows from its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Recorded<'a> {
    key: &'a [u8],
    kind: RecordedKind,
    value: &'a [u8],
    previous: Option<(u64, &'a [u8])>,
    /// The same change, if the changelog has it in this form.
    shared: Option<&'a Change>,
}

/// The numbers are part of the state hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecordedKind {
    Put = 1,
    Deleted = 2,
    Expired = 3,
}

impl<'a> Recorded<'a> {
    fn new(key: &'a [u8], kind: &'a ChangeKind, previous: Option<&'a Previous>) -> Recorded<'a> {
        let (kind, value) = match kind {
            ChangeKind::Put(value) => (RecordedKind::Put, &value[..]),
            ChangeKind::Deleted => (RecordedKind::Deleted, &[][..]),
            ChangeKind::Expired => (RecordedKind::Expired, &[][..]),
        };
        Recorded { kind, ..Recorded::put(key, value, previous) }
    }

    pub(crate) fn put(key: &'a [u8], value: &'a [u8], previous: Option<&'a Previous>) -> Recorded<'a> {
        let previous = previous.map(|(version, value)| (*version, &value[..]));
        Recorded { key, kind: RecordedKind::Put, value, previous, shared: None }
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.key
    }

    pub(crate) fn to_change(self, version: u64) -> Change {
        if let Some(change) = self.shared {
            return change.clone();
        }
        let kind = match self.kind {
            RecordedKind::Put => ChangeKind::Put(self.value.into()),
            RecordedKind::Deleted => ChangeKind::Deleted,
            RecordedKind::Expired => ChangeKind::Expired,
        };
        let previous = self.previous.map(|(version, value)| (version, value.into()));
        Change { version, key: self.key.to_vec(), kind, previous }
    }

    /// The memory that the change counts for, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let allocated = |bytes: &[u8]| ALLOCATION_BYTES + bytes.len();
        let key = if self.key.len() > INLINE_BYTES_MAX { allocated(self.key) } else { 0 };
        let value = if self.kind == RecordedKind::Put { allocated(self.value) } else { 0 };
        RECORDED_BYTES + key + value + self.previous.map_or(0, |(_, previous)| allocated(previous))
    }

    fn hash(&self, shard: ShardId, version: u64) -> u128 {
        let numbers = hash_numbers(Table::Changelog, shard, [version, self.kind as u64]);
        let mut seed = xxh3_64_with_seed(self.key, numbers as u64);
        if let Some((version, value)) = self.previous {
            seed = xxh3_64_with_seed(value, seed ^ version);
        }
        xxh3_128_with_seed(self.value, seed)
    }
}

impl Changelog {
    /// An empty changelog that begins after this version.
    pub(crate) fn new(shard: ShardId, floor: u64) -> Changelog {
        let (full, until_ms, previous_after, digest, scalars_hash) = Default::default();
        let open = Block::new(floor);
        let mut changelog =
            Changelog { shard, floor, full, open, until_ms, previous_after, digest, scalars_hash };
        changelog.hash_scalars();
        changelog
    }

    fn hash_scalars(&mut self) {
        let [has_previous, previous_after] = self.previous_after.map_or([0, 0], |after| [1, after]);
        let numbers = [self.floor, self.until_ms, has_previous, previous_after];
        self.scalars_hash = hash_numbers(Table::Changelog, self.shard, numbers);
    }

    /// The version before the first change that is kept.
    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// The version of the last change, or of the floor.
    pub(crate) fn end(&self) -> u64 {
        self.open.end()
    }

    pub(crate) fn until_ms(&self) -> u64 {
        self.until_ms
    }

    pub(crate) fn previous_after(&self) -> Option<u64> {
        self.previous_after
    }

    /// Keeps the changelog until a led time, and records previous values from now on if that is wanted.
    pub(crate) fn keep(&mut self, until_ms: u64, previous: bool) {
        self.set_scalars(self.until_ms.max(until_ms), self.previous_after.or(previous.then(|| self.end())));
    }

    /// Sets all fields except the changes, for a copy or a snapshot.
    pub(crate) fn set_scalars(&mut self, until_ms: u64, previous_after: Option<u64>) {
        self.until_ms = until_ms;
        self.previous_after = previous_after;
        self.hash_scalars();
    }

    /// Prefetches the fields of the changelog.
    pub(crate) fn prefetch(&self) {
        prefetch_index(slice::from_ref(&self.digest), 0);
        prefetch_index(slice::from_ref(&self.previous_after), 0);
        prefetch_index(slice::from_ref(&self.scalars_hash), 0);
        prefetch_index(slice::from_ref(&self.shard), 0);
        self.open.prefetch();
    }

    /// Prefetches what a filter reads of the newest changes. [`Changelog::prefetch`] comes first.
    pub(crate) fn prefetch_newest(&self) {
        prefetch_index(slice::from_ref(&self.floor), 0);
        self.open.prefetch_entries();
    }

    /// Prefetches the memory for the next change. Its address is in the fields, so [`Changelog::prefetch`] comes first.
    pub(crate) fn prefetch_end(&self) {
        self.open.prefetch_end();
    }

    /// Adds the change with this version. If it isn't the next one, the changelog begins anew with it.
    pub(crate) fn push(&mut self, version: u64, key: &[u8], kind: ChangeKind, previous: Option<Previous>) {
        self.record(version, &Recorded::new(key, &kind, previous.as_ref()));
    }

    /// Like [`Changelog::push`], for a borrowed change.
    pub(crate) fn record(&mut self, version: u64, change: &Recorded<'_>) {
        debug_assert!(version > 0, "the first change has version 1");
        if self.end().checked_add(1) != Some(version) {
            let until_ms = self.until_ms;
            *self = Changelog::new(self.shard, version.saturating_sub(1));
            self.set_scalars(until_ms, None);
        }
        let hash = change.hash(self.shard, version);
        let bytes = change.bytes();
        self.digest.add(hash, bytes);
        self.digest.changelog_bytes += bytes as u64;
        if let Some(full) = self.open.push(change, hash) {
            self.full.push_back(Arc::new(full));
        }
    }

    /// Drops the oldest changes: those through this version, and more if that frees less than `free_bytes`.
    pub(crate) fn forget(&mut self, through: u64, free_bytes: u64) {
        self.raise_floor(through, self.digest.changelog_bytes.saturating_sub(free_bytes));
        self.hash_scalars();
    }

    fn raise_floor(&mut self, through: u64, bytes_max: u64) {
        loop {
            let oldest = self.full.front().map_or(&self.open, Arc::as_ref);
            let (hash, bytes) = oldest.total();
            let is_all_due =
                oldest.end() <= through || self.digest.changelog_bytes >= bytes_max + bytes as u64;
            if oldest.floor == self.floor && is_all_due {
                // Drops the block without reading its changes, which are unlikely to be cached.
                self.floor = oldest.end();
                self.digest.remove(hash, bytes);
                self.digest.changelog_bytes -= bytes as u64;
            }
            for (version, change) in oldest.after(self.floor, None) {
                if self.floor >= through && self.digest.changelog_bytes <= bytes_max {
                    return;
                }
                self.floor = version;
                let hash = oldest.stored_hash(version).unwrap_or_else(|| change.hash(self.shard, version));
                self.digest.remove(hash, change.bytes());
                self.digest.changelog_bytes -= change.bytes() as u64;
            }
            if self.full.pop_front().is_none() {
                break;
            }
        }
        self.floor = self.floor.max(through);
        self.open = Block::new(self.floor);
    }

    /// All changes with their versions, in order.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (u64, Recorded<'_>)> {
        self.changes_after(self.floor, None)
    }

    /// Visits the changes after a version, in order.
    pub(crate) fn visit_after(
        &self,
        version: u64,
        mut visit: impl FnMut(u64, &Recorded<'_>) -> ControlFlow<()>,
    ) {
        let _stopped =
            self.changes_after(version, None).try_for_each(|(version, change)| visit(version, &change));
    }

    /// The changes after a version, in order. With a filter, only those whose keys pass it.
    pub(crate) fn changes_after<'a>(
        &'a self,
        version: u64,
        filter: Option<&'a KeyFilter>,
    ) -> impl Iterator<Item = (u64, Recorded<'a>)> {
        let version = version.clamp(self.floor, self.end());
        // Most readers want only the newest changes.
        let first = if version >= self.open.floor {
            self.full.len()
        } else if self.full.back().is_some_and(|last| version >= last.floor) {
            self.full.len() - 1
        } else {
            self.full.binary_search_by_key(&version, |block| block.floor).unwrap_or_else(|next| next - 1)
        };
        let blocks = (first..self.full.len()).map(|at| &*self.full[at]).chain([&self.open]);
        blocks.flat_map(move |block| block.after(version, filter))
    }

    /// The memory that all changes count for, in bytes.
    pub(crate) fn changelog_bytes(&self) -> u64 {
        self.digest.changelog_bytes
    }

    /// Hash and size of the changelog.
    pub(crate) fn digest(&self) -> StateDigest {
        let mut digest = self.digest;
        digest.add(self.scalars_hash, 0);
        digest
    }

    /// The changelog with its digest recomputed from scratch.
    pub(crate) fn recomputed(&self) -> Changelog {
        let mut again = Changelog::new(self.shard, self.floor);
        for (version, change) in self.changes() {
            again.record(version, &change);
        }
        again.set_scalars(self.until_ms, self.previous_after);
        again
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn changelog(floor: u64, count: u64) -> Changelog {
        let mut changelog = Changelog::new(SHARD, floor);
        for version in floor + 1..=floor + count {
            let value = format!("{version:04}").into_bytes().into();
            changelog.push(version, b"key", ChangeKind::Put(value), None);
        }
        changelog
    }

    fn versions_after(changelog: &Changelog, version: u64) -> Vec<u64> {
        let mut found = Vec::new();
        changelog.visit_after(version, |version, change| {
            let value = format!("{version:04}").into_bytes().into();
            assert_eq!(change.to_change(version).kind, ChangeKind::Put(value));
            found.push(version);
            ControlFlow::Continue(())
        });
        found
    }

    #[test]
    fn each_change_is_found_by_its_version() {
        let mut changelog = changelog(10, 200);
        assert_eq!((changelog.floor(), changelog.end()), (10, 210));
        assert_eq!(versions_after(&changelog, 10), (11..=210).collect::<Vec<_>>());
        changelog.forget(150, 0);
        assert_eq!(versions_after(&changelog, 207), [208, 209, 210]);
        assert_eq!(versions_after(&changelog, 210), []);
        assert_eq!((changelog.floor(), changelog.end()), (150, 210));
        assert_eq!(changelog, changelog.recomputed());
    }

    #[test]
    fn dropping_the_oldest_changes_frees_their_bytes() {
        let mut changelog = changelog(0, 100);
        let before = changelog.digest();
        changelog.forget(0, before.changelog_bytes / 2);
        let after = changelog.digest();
        assert_eq!(changelog.floor(), 50);
        assert!(after.changelog_bytes <= before.changelog_bytes / 2);
        assert_eq!(after.bytes, after.changelog_bytes);
        changelog.forget(0, u64::MAX);
        assert_eq!((changelog.floor(), changelog.digest().changelog_bytes), (100, 0));
    }

    #[test]
    fn dropping_whole_blocks_ends_at_the_same_change_as_dropping_one_by_one() {
        let whole = changelog(0, 300);
        let change_bytes = whole.changelog_bytes() / 300;
        for count in 0..=300 {
            for (through, free_bytes) in
                [(count, 0), (0, count * change_bytes), (0, (count * change_bytes).saturating_sub(1))]
            {
                let mut changelog = whole.clone();
                changelog.forget(through, free_bytes);
                assert_eq!(changelog.floor(), count);
                assert_eq!(changelog.digest(), changelog.recomputed().digest());
            }
        }
    }

    #[test]
    fn a_filter_finds_the_changes_of_its_keys_in_blocks_with_the_most_changes() {
        let mut changelog = Changelog::new(SHARD, 0);
        for version in 1..=300 {
            changelog.push(version, &[(version % 7) as u8], ChangeKind::Deleted, None);
        }
        let filter = KeyFilter::of([&[0][..]]);
        for after in 0..=300 {
            let found = changelog.changes_after(after, Some(&filter)).map(|(version, _)| version);
            assert!(found.eq((after + 1..=300).filter(|version| version % 7 == 0)), "after {after}");
        }
    }

    #[test]
    fn changes_of_all_kinds_and_sizes_come_back_from_any_version() {
        let change = |version: u64| {
            let bytes = |factor: u64| {
                vec![version as u8; [0, 5, 30, 900, 70_000][(version * factor % 31 % 5) as usize]]
            };
            let kinds = [ChangeKind::Put(bytes(3).into()), ChangeKind::Deleted, ChangeKind::Expired];
            let previous = version.is_multiple_of(4).then(|| (version - 1, bytes(7).into()));
            Change {
                key: vec![1; version as usize % 40],
                version,
                kind: kinds[version as usize % 3].clone(),
                previous,
            }
        };
        let (all, mut changelog): (Vec<Change>, _) =
            ((1..=120).map(change).collect(), Changelog::new(SHARD, 0));
        for Change { key, version, kind, previous } in all.clone() {
            changelog.push(version, &key, kind, previous);
        }
        let whole = changelog.clone();
        for floor in 0..=120 {
            changelog.forget(floor, 0);
            for changes in [changelog.changes_after(0, None), whole.changes_after(floor, None)] {
                assert!(
                    changes.map(|(version, it)| it.to_change(version)).eq(all[floor as usize..].to_vec())
                );
            }
            assert!(changelog == changelog.recomputed());
        }
        changelog.forget(200, 0);
        assert_eq!((changelog.floor(), changelog.end(), changelog.changelog_bytes()), (200, 200, 0));
    }

    #[test]
    fn a_change_that_isnt_the_next_one_begins_a_new_changelog() {
        let mut changelog = changelog(0, 5);
        changelog.push(9, b"key", ChangeKind::Deleted, None);
        assert_eq!((changelog.floor(), changelog.end()), (8, 9));
        assert_eq!(changelog, changelog.recomputed());
    }
}
