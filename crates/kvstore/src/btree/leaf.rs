//! Leaves of the tree. A leaf stores neighbouring pairs in one block of bytes.

use std::fmt;
use std::ops::Range;

use memchr::{memchr, memchr_iter};
use prefetch_index::prefetch_index;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use types::limits::HAS_DEADLINE;

use crate::btree::block::{Block, HEADER_BYTES, PAGE_BYTES};
use crate::btree::deadlines::NEVER;
use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::usage::Usage;

/// A leaf with this many pairs is split.
pub(super) const LEAF_PAIRS: usize = 46;
/// A leaf with several pairs is split if they take more than this many bytes. Such a block fills a page of
/// memory.
pub(super) const LEAF_BYTES: usize = PAGE_BYTES - HEADER_BYTES;
/// Offsets in a block. A block contains, in this order: the number of pairs; a tag for each key, which is one
/// byte of its hash, to find a key without reading the others; the end of each pair, in four bytes; the
/// pairs. A pair consists of the length of its key, the key, the version and the value.
const TAGS: usize = 2;
const ENDS: usize = TAGS + LEAF_PAIRS;
const PAIRS: usize = ENDS + 4 * LEAF_PAIRS;
/// Size of the length in front of a key, in bytes.
const LENGTH_BYTES: usize = 2;
/// Size of the version in front of a value, in bytes.
const VERSION_BYTES: usize = 8;
/// Size of the deadline between the version and the value, in bytes. Only values that expire have one.
const DEADLINE_BYTES: usize = 8;

/// Size of a cache line, in bytes.
const CACHE_LINE: usize = 64;
/// Maximum number of bytes prefetched from the start of a pair. The rest is read sequentially.
const PREFETCHED: usize = 512;

const _: () = assert!(KEY_BYTES_MAX <= u16::MAX as usize, "the length of a key has two bytes");
const _: () = assert!(2 * VALUE_BYTES_MAX < u32::MAX as usize, "places in a leaf have four bytes");

/// Number of bytes that a pair takes in a leaf.
pub(crate) fn pair_bytes(key: &[u8], value: &[u8]) -> usize {
    LENGTH_BYTES + key.len() + VERSION_BYTES + value.len()
}

/// Whether this can be a value with its version, as [`Value::parts`] returns them.
pub(crate) fn are_parts(version: u64, rest: &[u8], value_bytes_max: u64) -> bool {
    let deadline = if version & HAS_DEADLINE == 0 { 0 } else { DEADLINE_BYTES };
    rest.len().checked_sub(deadline).is_some_and(|bytes| bytes as u64 <= value_bytes_max)
}

/// A value in its leaf, with its version (the shard's revision when the value was written) and, if the value
/// expires, its deadline in ms of shard time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Value<'a>(&'a [u8]);

impl<'a> Value<'a> {
    pub(crate) fn version(self) -> u64 {
        self.parts().0 & !HAS_DEADLINE
    }

    pub(crate) fn deadline(self) -> Option<u64> {
        let (version, rest) = self.parts();
        if version & HAS_DEADLINE == 0 {
            return None;
        }
        rest.first_chunk().map(|deadline| u64::from_le_bytes(*deadline))
    }

    pub(crate) fn as_bytes(self) -> &'a [u8] {
        let (version, rest) = self.parts();
        if version & HAS_DEADLINE == 0 { rest } else { &rest[DEADLINE_BYTES..] }
    }

    /// The version with the bit for a deadline, and the deadline with the value. Snapshots and moves of shards
    /// carry values in this form.
    pub(crate) fn parts(self) -> (u64, &'a [u8]) {
        self.0
            .split_first_chunk()
            .map_or((0, &[][..]), |(version, rest)| (u64::from_le_bytes(*version), rest))
    }

    /// The usage of this value with its key.
    pub(crate) fn usage(self, key: &[u8]) -> Usage {
        Usage::of(key, Some(self.as_bytes().len()))
    }

    /// Version and value as they are stored, for hashing.
    pub(crate) fn as_stored(self) -> &'a [u8] {
        self.0
    }
}

impl fmt::Debug for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} (version {})", String::from_utf8_lossy(self.as_bytes()), self.version())
    }
}

/// Pairs in key order, in one block.
#[derive(Clone)]
pub(super) struct Leaf(pub(super) Block);

/// The place of a key in a leaf, whether the key is present or not.
pub(crate) struct Entry<'a> {
    pub(super) leaf: &'a mut Leaf,
    pub(super) key: &'a [u8],
    pub(super) at: Option<usize>,
}

impl Default for Leaf {
    fn default() -> Leaf {
        Leaf(Block::new(PAIRS))
    }
}

/// Prefetches a pair.
pub(super) fn prefetch_pair(pair: &[u8]) {
    for line in (0..pair.len().min(PREFETCHED)).step_by(CACHE_LINE) {
        prefetch_index(pair, line);
    }
    prefetch_index(pair, pair.len().saturating_sub(1));
}

impl Leaf {
    #[inline]
    pub(super) fn len(&self) -> usize {
        usize::from(self.0[0])
    }

    /// Memory of the block, in bytes. An empty leaf exists only during an edit, and doesn't count.
    pub(super) fn allocated_bytes(&self) -> usize {
        // A larger block isn't empty, and needn't be read.
        if self.0.len() < 4 * PAIRS && self.len() == 0 { 0 } else { self.0.allocated_bytes() }
    }

    /// Whether the leaf is at most this many eighths full with another pair of this many bytes.
    pub(super) fn has_room(&self, pair: usize, eighths: usize) -> bool {
        let fits = self.used() + pair + HEADER_BYTES <= PAGE_BYTES / 8 * eighths;
        self.len() == 0 || (self.len() + 1 < LEAF_PAIRS * eighths / 8 && fits)
    }

    pub(super) fn is_over(&self) -> bool {
        self.len() == LEAF_PAIRS || (self.len() > 1 && self.used() > LEAF_BYTES)
    }

    #[inline]
    pub(super) fn tags(&self) -> &[u8] {
        &self.0[TAGS..TAGS + self.len()]
    }

    #[inline]
    fn end(&self, at: usize) -> usize {
        end(&self.0, at)
    }

    #[inline]
    pub(super) fn start(&self, at: usize) -> usize {
        if at == 0 { PAIRS } else { self.end(at - 1) }
    }

    #[inline]
    fn range(&self, at: usize) -> Range<usize> {
        self.start(at)..self.end(at)
    }

    /// Number of bytes of the block that are in use.
    pub(super) fn used(&self) -> usize {
        self.start(self.len())
    }

    #[inline]
    fn pair(&self, at: usize) -> (&[u8], Value<'_>) {
        let (length, rest) = self.0[self.range(at)].split_at(LENGTH_BYTES);
        let (key, stored) = rest.split_at(usize::from(u16::from_le_bytes([length[0], length[1]])));
        (key, Value(stored))
    }

    #[inline]
    pub(super) fn key(&self, at: usize) -> &[u8] {
        self.pair(at).0
    }

    #[inline]
    pub(super) fn value(&self, at: usize) -> Value<'_> {
        self.pair(at).1
    }

    pub(super) fn iter(&self, from: usize) -> impl Iterator<Item = (&[u8], Value<'_>)> + '_ {
        (from..self.len()).map(|at| self.pair(at))
    }

    /// The usage of all pairs. Unless some may expire, it reads none of them.
    pub(super) fn usage(&self, may_expire: bool) -> Usage {
        let deadlines =
            if may_expire { self.iter(0).filter_map(|(_, value)| value.deadline()).count() } else { 0 };
        let overhead = PAIRS + self.len() * (LENGTH_BYTES + VERSION_BYTES) + deadlines * DEADLINE_BYTES;
        Usage { keys: self.len() as u64, bytes: (self.used() - overhead) as u64 }
    }

    /// The earliest deadline of the leaf's values.
    pub(super) fn deadline(&self) -> u64 {
        self.iter(0).filter_map(|(_, value)| value.deadline()).min().unwrap_or(NEVER)
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<usize> {
        memchr_iter(tag(key), self.tags()).find(|at| self.key(*at) == key)
    }

    /// Prefetches the part of the block that [`Leaf::find`] reads before it reads a pair.
    pub(super) fn prefetch(&self) {
        for line in (0..PAIRS).step_by(CACHE_LINE) {
            prefetch_index(&*self.0, line);
        }
    }

    /// Prefetches the beginning of a key.
    #[inline]
    pub(super) fn prefetch_key(&self, at: usize) {
        prefetch_index(&*self.0, self.start(at));
    }

    /// The first pair whose tag matches the key. Most likely it is the key's pair.
    pub(super) fn likely_pair(&self, key: &[u8]) -> Option<&[u8]> {
        Some(&self.0[self.range(memchr(tag(key), self.tags())?)])
    }

    /// Number of keys that are lower than this one.
    pub(super) fn position(&self, key: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = usize::midpoint(low, high);
            if self.key(middle) < key { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// The block for writing. Copies it if it is shared, if it has no room for this many bytes, or if it is
    /// too large.
    fn own(&mut self, bytes: usize) -> &mut [u8] {
        if bytes > self.0.len() || self.0.is_too_large_for(bytes) {
            let mut own = Block::new(bytes);
            let used = self.used();
            own.make_mut()[..used].copy_from_slice(&self.0[..used]);
            self.0 = own;
        }
        self.0.make_mut()
    }

    pub(super) fn insert(&mut self, at: usize, key: &[u8], version: u64, value: &[u8]) {
        let len = self.len();
        let start = self.start(at);
        let used = self.used();
        let pair = pair_bytes(key, value);
        let block = self.own(used + pair);
        block.copy_within(TAGS + at..TAGS + len, TAGS + at + 1);
        block.copy_within(ENDS + 4 * at..ENDS + 4 * len, ENDS + 4 * at + 4);
        block[0] += 1;
        block[TAGS + at] = tag(key);
        set_end(block, at, start);
        self.resize(at, pair);
        let block = self.0.make_mut();
        block[start..start + LENGTH_BYTES].copy_from_slice(&(key.len() as u16).to_le_bytes());
        block[start + LENGTH_BYTES..start + LENGTH_BYTES + key.len()].copy_from_slice(key);
        self.fill(at, version, 0, value);
    }

    /// Writes the version of a value, and its bytes from the offset `from` on.
    fn fill(&mut self, at: usize, version: u64, from: usize, bytes: &[u8]) {
        let start = self.start(at) + LENGTH_BYTES + self.key(at).len();
        let value = start + VERSION_BYTES + from;
        let block = self.0.make_mut();
        block[start..start + VERSION_BYTES].copy_from_slice(&version.to_le_bytes());
        block[value..value + bytes.len()].copy_from_slice(bytes);
    }

    fn remove(&mut self, at: usize) {
        if self.len() == 1 {
            // The pair may be large, and a write to a shared block would copy it.
            *self = Leaf::default();
            return;
        }
        self.resize(at, 0);
        let len = self.len();
        let block = self.own(self.used());
        block.copy_within(TAGS + at + 1..TAGS + len, TAGS + at);
        block.copy_within(ENDS + 4 * (at + 1)..ENDS + 4 * len, ENDS + 4 * at);
        block[0] -= 1;
    }

    /// Changes the length of a pair at its end, and moves the pairs after it.
    fn resize(&mut self, at: usize, bytes: usize) {
        let Range { start, end: old_end } = self.range(at);
        let used = self.used();
        let len = self.len();
        let block = self.own(used.max(used - (old_end - start) + bytes));
        block.copy_within(old_end..used, start + bytes);
        for moved in at..len {
            set_end(block, moved, end(block, moved) - old_end + start + bytes);
        }
        // The block may be too large now.
        self.own(self.used());
    }

    /// Index at which to split the leaf: the last pair boundary before the middle of the pairs' bytes.
    pub(super) fn middle(&self) -> usize {
        let half = PAIRS + (self.used() - PAIRS) / 2;
        (0..self.len()).take_while(|at| self.end(*at) <= half).count().clamp(1, self.len() - 1)
    }

    /// Moves the pairs from an index on into a new leaf.
    pub(super) fn split_off(&mut self, at: usize) -> Leaf {
        let len = self.len();
        let start = self.start(at);
        let used = self.used();
        let mut right = Leaf(Block::new(PAIRS + used - start));
        right.take(self, at, len);
        self.own(used)[0] = at as u8;
        self.own(start);
        right
    }

    /// Appends the pairs of the next leaf.
    pub(super) fn extend(&mut self, right: &Leaf) {
        self.own(self.used() + right.used() - PAIRS);
        self.take(right, 0, right.len());
    }

    /// Appends pairs of another leaf. There must be room for them.
    fn take(&mut self, from: &Leaf, first: usize, last: usize) {
        let len = self.len();
        let used = self.used();
        let pairs = from.start(first)..from.start(last);
        let count = last - first;
        let block = self.0.make_mut();
        block[TAGS + len..TAGS + len + count].copy_from_slice(&from.0[TAGS + first..TAGS + last]);
        for at in 0..count {
            set_end(block, len + at, from.end(first + at) - pairs.start + used);
        }
        block[used..used + pairs.len()].copy_from_slice(&from.0[pairs]);
        block[0] += count as u8;
    }
}

#[inline]
fn end(block: &[u8], at: usize) -> usize {
    let end = block[ENDS + 4 * at..].first_chunk().map_or(0, |end| u32::from_le_bytes(*end));
    end as usize
}

/// Sets the end of a pair. It fits into four bytes, since a block is far shorter than 2^32 bytes.
fn set_end(block: &mut [u8], at: usize, end: usize) {
    block[ENDS + 4 * at..ENDS + 4 * (at + 1)].copy_from_slice(&(end as u32).to_le_bytes());
}

/// The highest byte of the key's hash. The lowest byte wouldn't do, because the keys of a shard have it in
/// common.
fn tag(key: &[u8]) -> u8 {
    xxh3_64(key).to_be_bytes()[0]
}

impl Entry<'_> {
    pub(crate) fn value(&self) -> Option<Value<'_>> {
        self.at.map(|at| self.leaf.value(at))
    }

    /// Sets the value. It is removed at the deadline, if there is one.
    pub(crate) fn set_until(&mut self, version: u64, deadline: Option<u64>, bytes: &[u8]) {
        let fits = |at: &usize| {
            self.leaf.len() > 1 && self.leaf.range(*at).len() == pair_bytes(self.key, bytes) + DEADLINE_BYTES
        };
        match deadline {
            Some(deadline) if let Some(at) = self.at.filter(fits) => {
                self.leaf.fill(at, version | HAS_DEADLINE, 0, &deadline.to_le_bytes());
                self.leaf.fill(at, version | HAS_DEADLINE, DEADLINE_BYTES, bytes);
            }
            Some(deadline) => {
                self.set(version | HAS_DEADLINE, &[&deadline.to_le_bytes(), bytes].concat());
            }
            None => self.set(version, bytes),
        }
    }

    /// Sets the value from [`Value::parts`].
    pub(crate) fn set(&mut self, version: u64, bytes: &[u8]) {
        match self.at {
            Some(_) if self.leaf.len() == 1 && self.leaf.0.is_shared() => {
                // The leaf holds only this pair, so there is nothing to copy.
                *self.leaf = Leaf::default();
                self.leaf.insert(0, self.key, version, bytes);
            }
            Some(at) => {
                let pair = pair_bytes(self.key, bytes);
                if self.leaf.range(at).len() != pair {
                    self.leaf.resize(at, pair);
                }
                self.leaf.fill(at, version, 0, bytes);
            }
            None => {
                let at = self.leaf.position(self.key);
                self.leaf.insert(at, self.key, version, bytes);
                self.at = Some(at);
            }
        }
    }

    /// Appends bytes to the value, and keeps its deadline. If the key is absent, they become its value.
    pub(crate) fn append(&mut self, version: u64, tail: &[u8]) {
        match self.at {
            Some(at) => {
                let (before, rest) = self.leaf.value(at).parts();
                let pair = self.leaf.range(at).len();
                let from = rest.len();
                self.leaf.resize(at, pair + tail.len());
                self.leaf.fill(at, version | before & HAS_DEADLINE, from, tail);
            }
            None => self.set(version, tail),
        }
    }

    /// Removes the pair, if it is present.
    pub(crate) fn remove(&mut self) {
        if let Some(at) = self.at.take() {
            self.leaf.remove(at);
        }
    }
}
