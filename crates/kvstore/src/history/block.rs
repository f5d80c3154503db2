//! Consecutive changes of a history, packed together. Recording a small change allocates nothing, and dropping it reads
//! neither its key nor its value.

use std::ops::Range;
use std::slice;
use std::sync::Arc;

use prefetch_index::prefetch_index;

use super::filter::{Fingerprint, KeyFilter};
use super::{Change, RECORDED_BYTES, Recorded, RecordedKind};

/// A block with changes of this size is full, in bytes as [`Recorded::bytes`] counts them.
const BLOCK_BYTES: usize = 8 << 10;
/// Maximum size of a packed change. The values of larger ones are shared with their readers instead of copied.
const PACKED_BYTES_MAX: usize = 2 << 10;
/// Maximum number of changes in a block.
const CHANGES_MAX: usize = BLOCK_BYTES.div_ceil(RECORDED_BYTES);

const _: () = assert!(BLOCK_BYTES + PACKED_BYTES_MAX <= u16::MAX as usize, "offsets have two bytes");

#[derive(Clone, Debug)]
pub(super) struct Block {
    /// The version before the first change.
    pub(super) floor: u64,
    entries: Vec<Entry>,
    /// The fingerprint of each entry's key.
    fingerprints: [Fingerprint; CHANGES_MAX],
    /// The key, the value and the previous value of each packed change.
    packed: Vec<u8>,
    /// The wrapping sum of the changes' hashes, and the memory that they count for.
    hash: u128,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct Entry {
    hash: u128,
    place: Place,
}

#[derive(Clone, Debug)]
enum Place {
    /// `bounds` has the start of the key, and the ends of the key, the value and the previous value.
    Packed {
        kind: RecordedKind,
        bounds: [u16; 4],
        previous_version: Option<u64>,
    },
    Shared(Arc<Change>),
}

impl Block {
    /// An empty block that begins after this version.
    pub(super) fn new(floor: u64) -> Block {
        let fingerprints = [Fingerprint::default(); CHANGES_MAX];
        Block { floor, entries: Vec::new(), fingerprints, packed: Vec::new(), hash: 0, bytes: 0 }
    }

    /// The version of the last change, or of the floor.
    pub(super) fn end(&self) -> u64 {
        self.floor.saturating_add(self.entries.len() as u64)
    }

    /// Prefetches the fields that a new change reads.
    pub(super) fn prefetch(&self) {
        prefetch_index(slice::from_ref(&self.entries), 0);
        prefetch_index(slice::from_ref(&self.packed), 0);
        prefetch_index(slice::from_ref(&self.hash), 0);
        prefetch_index(slice::from_ref(&self.bytes), 0);
    }

    /// The hash and the size of all changes together.
    pub(super) fn total(&self) -> (u128, usize) {
        (self.hash, self.bytes)
    }

    /// Prefetches the memory that a small next change is written to.
    pub(super) fn prefetch_end(&self) {
        prefetch_index(&self.entries, self.entries.len() + 1);
        prefetch_index(self.fingerprints.as_slice(), self.entries.len());
        for offset in [0, 64, 128] {
            prefetch_index(&self.packed, self.packed.len() + offset);
        }
    }

    /// Adds the next change. If that fills the block, returns its content, and goes on empty with the same buffers.
    pub(super) fn push(&mut self, change: &Recorded<'_>, hash: u128) -> Option<Block> {
        let place = if change.bytes() > PACKED_BYTES_MAX {
            Place::Shared(Arc::new(change.to_change(self.end().saturating_add(1))))
        } else {
            let (previous_version, previous) = change.previous.unzip();
            let bounds = [&[], change.key, change.value, previous.unwrap_or_default()].map(|part| {
                self.packed.extend_from_slice(part);
                self.packed.len() as u16
            });
            Place::Packed { kind: change.kind, bounds, previous_version }
        };
        self.fingerprints[self.entries.len()] = Fingerprint::of(change.key);
        self.entries.push(Entry { hash, place });
        self.hash = self.hash.wrapping_add(hash);
        self.bytes += change.bytes();
        (self.bytes >= BLOCK_BYTES).then(|| {
            let full = self.clone();
            (self.floor, self.hash, self.bytes) = (full.end(), 0, 0);
            self.entries.clear();
            self.packed.clear();
            full
        })
    }

    /// The changes after a version, each with its hash.
    pub(super) fn after(&self, version: u64) -> impl Iterator<Item = (Recorded<'_>, u128)> {
        self.positions_after(version).map(|at| (self.read(&self.entries[at].place), self.entries[at].hash))
    }

    /// The changes after a version whose keys pass the filter, each with its version.
    pub(super) fn passing<'a>(
        &'a self,
        version: u64,
        filter: Option<&'a KeyFilter>,
    ) -> impl Iterator<Item = (u64, Recorded<'a>)> {
        let passes = move |at: &usize| filter.is_none_or(|filter| filter.contains(self.fingerprints[*at]));
        let change =
            |at: usize| (self.floor.saturating_add(at as u64 + 1), self.read(&self.entries[at].place));
        self.positions_after(version).filter(passes).map(change)
    }

    fn positions_after(&self, version: u64) -> Range<usize> {
        usize::try_from(version.saturating_sub(self.floor)).unwrap_or(usize::MAX)..self.entries.len()
    }

    fn read<'a>(&'a self, place: &'a Place) -> Recorded<'a> {
        match place {
            Place::Packed { kind, bounds, previous_version } => {
                let part = |at: usize| &self.packed[usize::from(bounds[at])..usize::from(bounds[at + 1])];
                let previous = previous_version.map(|version| (version, part(2)));
                Recorded { key: part(0), kind: *kind, value: part(1), previous, shared: None }
            }
            Place::Shared(change) => Recorded {
                shared: Some(change),
                ..Recorded::new(&change.key, &change.kind, change.previous.as_ref())
            },
        }
    }
}
