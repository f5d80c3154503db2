//! The keys and ranges that a function has read, and the comparisons which hold while none of them has changed.

use std::collections::BTreeMap;

use types::range::KeyRange;
use types::txn::{Compare, Condition, Relation, Txn};

use crate::results::{Entry, Versioned};

/// The reads of one run.
#[derive(Default)]
pub(super) struct Reads {
    /// The name and the token of a lock.
    guard: Option<(Vec<u8>, u64)>,
    /// The keys that were read or scanned, with `None` for absent ones.
    keys: BTreeMap<Vec<u8>, Option<Versioned>>,
    /// The scanned ranges, each with the number of its keys. All of these keys are in `keys`.
    ranges: BTreeMap<KeyRange, u64>,
}

impl Reads {
    pub(super) fn guarded_by(guard: Option<(&[u8], u64)>) -> Reads {
        Reads { guard: guard.map(|(name, token)| (name.to_vec(), token)), ..Reads::default() }
    }

    /// Whether there is nothing to compare.
    pub(super) fn is_empty(&self) -> bool {
        self.guard.is_none() && self.keys.is_empty() && self.ranges.is_empty()
    }

    /// The state of a key, if it is known.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Versioned>> {
        self.keys.get(key).or_else(|| self.ranges.keys().any(|range| range.contains(key)).then_some(&None))
    }

    /// The keys that exist, with their values.
    pub(super) fn values(&self) -> impl Iterator<Item = (&Vec<u8>, &Versioned)> {
        self.keys.iter().filter_map(|(key, found)| Some((key, found.as_ref()?)))
    }

    pub(super) fn add(&mut self, key: Vec<u8>, found: Option<Versioned>) {
        self.keys.insert(key, found);
    }

    /// Whether the pairs of a scan agree with the keys that were read before. A missing key shows in the comparisons.
    pub(super) fn agrees_with(&self, pairs: &[Entry]) -> bool {
        let agrees = |pair: &Entry, known: &Option<Versioned>| {
            known.as_ref().is_some_and(|it| it.version == pair.version)
        };
        pairs.iter().all(|pair| self.get(&pair.key).is_none_or(|known| agrees(pair, known)))
    }

    /// Adds all pairs of a range.
    pub(super) fn add_range(&mut self, range: KeyRange, pairs: Vec<Entry>) {
        self.ranges.entry(range).or_insert(pairs.len() as u64);
        self.keys.extend(
            pairs.into_iter().map(|Entry { key, value, version }| (key, Some(Versioned { value, version }))),
        );
    }

    /// Like [`Reads::comparisons`], with those of one more scan.
    pub(super) fn comparisons_with(&self, range: &KeyRange, pairs: &[Entry]) -> Txn {
        let mut txn = self.comparisons();
        let new = pairs.iter().filter(|pair| !self.keys.contains_key(&pair.key));
        txn.compares.extend(new.map(|pair| has_version(&pair.key, pair.version)));
        if self.ranges.get(range) != Some(&(pairs.len() as u64)) {
            txn.add_count(range.clone(), pairs.len() as u64);
        }
        txn
    }

    /// A transaction without operations that holds while everything is unchanged.
    pub(super) fn comparisons(&self) -> Txn {
        let versions =
            self.keys.iter().map(|(key, found)| (key, found.as_ref().map_or(0, |found| found.version)));
        let guard = self.guard.iter().map(|(name, token)| (name, *token));
        let mut txn = Txn {
            compares: versions.chain(guard).map(|(key, version)| has_version(key, version)).collect(),
            ..Txn::default()
        };
        for (range, count) in &self.ranges {
            txn.add_count(range.clone(), *count);
        }
        txn
    }
}

fn has_version(key: &[u8], version: u64) -> Compare {
    Compare { key: key.to_vec(), condition: Condition::Version(Relation::Equal, version) }
}
