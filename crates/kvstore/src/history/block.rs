//! Consecutive changes of a history, packed together. Recording a small change allocates nothing, and dropping it reads
//! neither its key nor its value.

use std::sync::Arc;

use super::{Change, Recorded, RecordedKind};

/// A block with changes of this size is full, in bytes as [`Recorded::bytes`] counts them.
const BLOCK_BYTES: usize = 8 << 10;
/// Maximum size of a packed change. The values of larger ones are shared with their readers instead of copied.
const PACKED_BYTES_MAX: usize = 2 << 10;

const _: () = assert!(BLOCK_BYTES + PACKED_BYTES_MAX <= u16::MAX as usize, "offsets have two bytes");

#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    /// The version before the first change.
    pub(super) floor: u64,
    entries: Vec<Entry>,
    /// The key, the value and the previous value of each packed change.
    packed: Vec<u8>,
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
        Block { floor, ..Block::default() }
    }

    /// The version of the last change, or of the floor.
    pub(super) fn end(&self) -> u64 {
        self.floor.saturating_add(self.entries.len() as u64)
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
        self.entries.push(Entry { hash, place });
        self.bytes += change.bytes();
        (self.bytes >= BLOCK_BYTES).then(|| {
            let full = self.clone();
            (self.floor, self.bytes) = (full.end(), 0);
            self.entries.clear();
            self.packed.clear();
            full
        })
    }

    /// The changes after a version, each with its hash.
    pub(super) fn after(&self, version: u64) -> impl Iterator<Item = (Recorded<'_>, u128)> {
        let skipped = usize::try_from(version.saturating_sub(self.floor)).unwrap_or(usize::MAX);
        self.entries.iter().skip(skipped).map(|entry| (self.read(&entry.place), entry.hash))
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
