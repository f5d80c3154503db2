//! Ranges of keys. A prefix is a range too, so a scan, a count and a range lock need only this type.

use std::ops::Range;

use bincode::{Decode, Encode};

use crate::ids::ShardId;
use crate::key::shard_of_prefix;
use crate::limits::KEY_BYTES_MAX;

/// The keys from `start` on that are below `end`. The default contains all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct KeyRange {
    /// The lowest key of the range.
    pub start: Vec<u8>,
    /// The lowest key above the range. `None` if there is none.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// The keys with a prefix.
    pub fn of_prefix(prefix: &[u8]) -> KeyRange {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let end = last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
        KeyRange { start: prefix.to_vec(), end }
    }

    /// Leaves out the keys below `start`.
    #[must_use]
    pub fn from(self, start: &[u8]) -> KeyRange {
        if self.end.as_deref().is_some_and(|end| end <= start) {
            return self.emptied();
        }
        KeyRange { start: self.start.as_slice().max(start).to_vec(), ..self }
    }

    /// Leaves out `key` and the keys below it.
    #[must_use]
    pub fn after(self, key: &[u8]) -> KeyRange {
        self.from(&successor(key))
    }

    /// Leaves out `end` and the keys above it.
    #[must_use]
    pub fn before(self, end: &[u8]) -> KeyRange {
        if end <= &self.start[..] {
            return self.emptied();
        }
        KeyRange { end: Some(self.end.as_deref().map_or(end, |own| own.min(end)).to_vec()), ..self }
    }

    /// Leaves out the keys above `key`.
    #[must_use]
    pub fn through(self, key: &[u8]) -> KeyRange {
        self.before(&successor(key))
    }

    /// Splits the range at the last key that a scan has returned, into the part that it has covered and the rest.
    pub fn split_at(&self, last: &[u8], order: Order) -> (KeyRange, KeyRange) {
        match order {
            Order::Ascending => (self.clone().through(last), self.clone().after(last)),
            Order::Descending => (self.clone().from(last), self.clone().before(last)),
        }
    }

    /// An empty range keeps its prefix, so that it needs no other rights.
    fn emptied(self) -> KeyRange {
        KeyRange { end: Some(self.start.clone()), ..self }
    }

    /// A range that includes this one, and whose bounds have at most `bytes` bytes.
    pub fn widened(&self, bytes: usize) -> KeyRange {
        let start = self.start[..self.start.len().min(bytes)].to_vec();
        match &self.end {
            Some(end) if end.len() > bytes => KeyRange { start, ..KeyRange::of_prefix(&end[..bytes]) },
            end => KeyRange { start, end: end.clone() },
        }
    }

    /// Whether no key can be in the range.
    pub fn is_empty(&self) -> bool {
        !self.ends_above(&self.start)
    }

    /// Whether a key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.begins_by(key) && self.ends_above(key)
    }

    /// Whether the key is at or above `start`. An empty `start` is slow to compare, as in `key::has_prefix`.
    pub fn begins_by(&self, key: &[u8]) -> bool {
        self.start.is_empty() || &self.start[..] <= key
    }

    /// Whether the key is below the end of the range.
    pub fn ends_above(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Whether all keys of `other` are in this range.
    pub fn includes(&self, other: &KeyRange) -> bool {
        let ends_in_time = |own| other.end.as_ref().is_some_and(|end| end <= own);
        other.is_empty() || (self.begins_by(&other.start) && self.end.as_ref().is_none_or(ends_in_time))
    }

    /// Whether a key can be in both ranges.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        let lowest = (&self.start).max(&other.start);
        self.ends_above(lowest) && other.ends_above(lowest)
    }

    /// The longest prefix of all keys in the range. It selects the rights, the tenant and the shards of a read.
    pub fn prefix(&self) -> &[u8] {
        let start = &self.start[..];
        let end = self.end.as_deref().unwrap_or_default();
        let common = start.iter().zip(end).take_while(|(a, b)| a == b).count();
        // The end of a prefix differs from it in the last byte that isn't 255.
        let shared = match (&self.end, &start[common..], &end[common..]) {
            (None, ..) => 0,
            (Some(_), [low, ..], [high]) if low.checked_add(1) == Some(*high) => common + 1,
            (Some(_), ..) => return &start[..common],
        };
        &start[..shared + start[shared..].iter().take_while(|byte| **byte == u8::MAX).count()]
    }

    /// The shards that may have keys of the range, in ascending order: one if its prefix has a tag, and otherwise all.
    pub fn shards(&self, shards: u16) -> impl ExactSizeIterator<Item = ShardId> + use<> {
        self.shard_numbers(shards).map(ShardId)
    }

    /// The numbers of the shards that may have keys of the range.
    pub fn shard_numbers(&self, shards: u16) -> Range<u16> {
        shard_of_prefix(self.prefix(), shards).map_or(0..shards, |ShardId(only)| only..only + 1)
    }

    /// Whether its bounds are within the limit of keys. The bound after the longest key has one more byte.
    pub fn has_valid_bounds(&self) -> bool {
        self.start.len().max(self.end.as_ref().map_or(0, Vec::len)) <= KEY_BYTES_MAX + 1
    }
}

/// The lowest key above this one.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The order in which a scan returns its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Order {
    /// The lowest key comes first.
    #[default]
    Ascending,
    /// The highest key comes first.
    Descending,
}

impl Order {
    /// Compares two keys by their place in a scan.
    pub fn compare(self, a: &[u8], b: &[u8]) -> std::cmp::Ordering {
        match self {
            Order::Ascending => a.cmp(b),
            Order::Descending => b.cmp(a),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BYTES: [u8; 4] = [0, 1, 254, 255];

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&BYTES[..]), 0..4)
    }

    fn all_keys() -> Vec<Vec<u8>> {
        let mut keys = vec![Vec::new()];
        for at in 0..85 {
            keys.extend(BYTES.map(|byte| [&keys[at][..], &[byte]].concat()));
        }
        keys
    }

    proptest! {
        #[test]
        fn a_range_has_exactly_its_keys_and_keeps_its_prefix(prefix in key(), start in key(), end in key()) {
            let range = KeyRange::of_prefix(&prefix).from(&start).before(&end);
            prop_assert!(range.prefix().starts_with(&prefix), "{range:?}");
            for key in all_keys() {
                prop_assert_eq!(range.contains(&key), key.starts_with(&prefix) && start <= key && key < end);
            }
        }

        /// Rights depend on this, and a client can send any bounds.
        #[test]
        fn all_keys_of_any_range_have_its_prefix(start in key(), end in prop::option::of(key())) {
            let range = KeyRange { start, end };
            for key in all_keys().iter().filter(|key| range.contains(key)) {
                prop_assert!(key.starts_with(range.prefix()), "{key:?}");
            }
            prop_assert!(range.widened(1).includes(&range));
        }

        #[test]
        fn a_split_divides_the_keys(prefix in key(), last in key()) {
            let range = KeyRange::of_prefix(&prefix);
            for order in [Order::Ascending, Order::Descending] {
                let (covered, rest) = range.split_at(&last, order);
                for key in all_keys() {
                    let is_covered = order.compare(&key, &last).is_le();
                    prop_assert_eq!(covered.contains(&key), range.contains(&key) && is_covered);
                    prop_assert_eq!(rest.contains(&key), range.contains(&key) && !is_covered);
                }
            }
        }
    }

    #[test]
    fn a_range_with_a_whole_tag_has_one_shard() {
        assert_eq!(KeyRange::of_prefix(b"{user1}").shards(8).len(), 1);
        assert_eq!(KeyRange::of_prefix(b"{user1").shards(8).len(), 8);
    }
}
