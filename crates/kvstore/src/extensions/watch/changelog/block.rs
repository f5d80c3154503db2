//! Consecutive changes of a changelog, packed together. Recording a small change allocates nothing, and
//! dropping a whole block reads none of its changes.

use std::ops::Range;
use std::sync::Arc;
use std::{mem, slice};

use prefetch_index::prefetch_index;

use types::watch::{Fingerprint, KeyFilter};

use super::{Change, RECORDED_BYTES, Recorded, RecordedKind};

/// A block with changes of this size is full, in bytes as [`Recorded::bytes`] counts them.
const BLOCK_BYTES: usize = 8 << 10;
/// Maximum size of a packed change. The values of larger ones are shared with their readers instead of copied.
const PACKED_BYTES_MAX: usize = 2 << 10;
/// Maximum number of changes in a block.
const CHANGES_MAX: usize = BLOCK_BYTES.div_ceil(RECORDED_BYTES);
/// A packed change begins with its kind, and the lengths of its key and its value.
const HEADER_BYTES: usize = 5;

const _: () = assert!(BLOCK_BYTES + PACKED_BYTES_MAX <= u16::MAX as usize, "offsets have two bytes");

#[derive(Clone, Debug)]
pub(super) struct Block {
    /// The version before the first change.
    pub(super) floor: u64,
    /// Number of changes.
    count: usize,
    entries: [Entry; CHANGES_MAX],
    /// Each small change: header, key and value, then the previous version and value if it has them.
    packed: Vec<u8>,
    /// Each large change, with its hash.
    shared: Vec<(Arc<Change>, u128)>,
    /// The wrapping sum of the changes' hashes, and the memory that they count for.
    hash: u128,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    key: Fingerprint,
    /// End of the change in `packed`. A large change takes no space there.
    end: u16,
}

impl Block {
    /// An empty block that begins after this version.
    pub(super) fn new(floor: u64) -> Block {
        let entries = [Entry::default(); CHANGES_MAX];
        Block { floor, count: 0, entries, packed: Vec::new(), shared: Vec::new(), hash: 0, bytes: 0 }
    }

    /// The version of the last change, or of the floor.
    pub(super) fn end(&self) -> u64 {
        self.floor.saturating_add(self.count as u64)
    }

    /// Prefetches the fields that a new change reads.
    pub(super) fn prefetch(&self) {
        prefetch_index(slice::from_ref(&self.count), 0);
        prefetch_index(slice::from_ref(&self.packed), 0);
        prefetch_index(slice::from_ref(&self.hash), 0);
        prefetch_index(slice::from_ref(&self.floor), 0);
    }

    /// The hash and the size of all changes together.
    pub(super) fn total(&self) -> (u128, usize) {
        (self.hash, self.bytes)
    }

    /// Prefetches the entry of the next change, and with it those of the newest changes.
    pub(super) fn prefetch_entries(&self) {
        prefetch_index(self.entries.as_slice(), self.count);
    }

    /// Prefetches the memory that a small next change is written to.
    pub(super) fn prefetch_end(&self) {
        self.prefetch_entries();
        for offset in [0, 64, 128] {
            prefetch_index(&self.packed, self.packed.len() + offset);
        }
    }

    /// Adds the next change. If that fills the block, returns its content, and goes on empty.
    pub(super) fn push(&mut self, change: &Recorded<'_>, hash: u128) -> Option<Block> {
        if change.bytes() > PACKED_BYTES_MAX {
            self.shared.push((Arc::new(change.to_change(self.end().saturating_add(1))), hash));
        } else {
            pack(change, &mut self.packed);
        }
        self.entries[self.count] = Entry { key: Fingerprint::of(change.key), end: self.packed.len() as u16 };
        self.count += 1;
        self.hash = self.hash.wrapping_add(hash);
        self.bytes += change.bytes();
        (self.bytes >= BLOCK_BYTES).then(|| self.take())
    }

    /// Returns the block, and leaves an empty one that follows it, with about as much space.
    fn take(&mut self) -> Block {
        let used = self.packed.len();
        let next = Block { packed: Vec::with_capacity(used + used / 8), ..Block::new(self.end()) };
        let mut full = mem::replace(self, next);
        if full.packed.capacity() > used + used / 4 {
            // Unlike `shrink_to_fit`, a copy frees the spare memory with every allocator.
            full.packed = full.packed.as_slice().to_vec();
        }
        full
    }

    /// The changes after a version, each with its version. With a filter, only those whose keys pass it.
    pub(super) fn after<'a>(
        &'a self,
        version: u64,
        filter: Option<&'a KeyFilter>,
    ) -> impl Iterator<Item = (u64, Recorded<'a>)> {
        let passes = move |at: &usize| filter.is_none_or(|filter| filter.contains(self.entries[*at].key));
        self.positions_after(version).filter(passes).map(|at| self.read(at))
    }

    /// The hash of the change with this version, if the change is large. Small ones are cheap to hash again.
    pub(super) fn stored_hash(&self, version: u64) -> Option<u128> {
        self.large(version).map(|(_, hash)| *hash)
    }

    fn large(&self, version: u64) -> Option<&(Arc<Change>, u128)> {
        self.shared.iter().find(|(change, _)| change.version == version)
    }

    fn positions_after(&self, version: u64) -> Range<usize> {
        usize::try_from(version.saturating_sub(self.floor)).unwrap_or(usize::MAX)..self.count
    }

    fn read(&self, at: usize) -> (u64, Recorded<'_>) {
        let version = self.floor.saturating_add(at as u64 + 1);
        if let Some((change, _)) = self.large(version) {
            let recorded = Recorded::new(&change.key, &change.kind, change.previous.as_ref());
            return (version, Recorded { shared: Some(change), ..recorded });
        }
        let start = at.checked_sub(1).map_or(0, |before| self.entries[before].end);
        (version, unpack(&self.packed[usize::from(start)..usize::from(self.entries[at].end)]))
    }
}

fn pack(change: &Recorded<'_>, packed: &mut Vec<u8>) {
    let [key, value] = [change.key, change.value].map(|part| (part.len() as u16).to_le_bytes());
    let header: [u8; HEADER_BYTES] = [change.kind as u8, key[0], key[1], value[0], value[1]];
    packed.extend_from_slice(&header);
    packed.extend_from_slice(change.key);
    packed.extend_from_slice(change.value);
    if let Some((version, value)) = change.previous {
        packed.extend_from_slice(&version.to_le_bytes());
        packed.extend_from_slice(value);
    }
}

/// Reads the bytes that [`pack`] has written for one change.
fn unpack(packed: &[u8]) -> Recorded<'_> {
    let (header, rest) = packed.split_at(HEADER_BYTES);
    let kind = match header[0] {
        kind if kind == RecordedKind::Put as u8 => RecordedKind::Put,
        kind if kind == RecordedKind::Deleted as u8 => RecordedKind::Deleted,
        _ => RecordedKind::Expired,
    };
    let length = |at: usize| usize::from(u16::from_le_bytes([header[at], header[at + 1]]));
    let (key, rest) = rest.split_at(length(1));
    let (value, rest) = rest.split_at(length(3));
    let previous = rest.split_first_chunk().map(|(version, value)| (u64::from_le_bytes(*version), value));
    Recorded { key, kind, value, previous, shared: None }
}
