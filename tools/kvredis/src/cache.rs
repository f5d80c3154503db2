//! A map that drops its oldest entries to stay within its own limit and the gateway's budget.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

use bytes::Bytes;

use crate::abort::Abort;
use crate::budget::Reservation;

/// Memory of an entry besides its value, in bytes.
const ENTRY_BYTES: usize = 160;

pub(crate) struct Cache<K> {
    entries: HashMap<K, Bytes>,
    order: VecDeque<K>,
    bytes: usize,
    bytes_max: usize,
    memory: Reservation,
}

impl<K: Clone + Eq + Hash> Cache<K> {
    pub(crate) fn new(bytes_max: usize, memory: Reservation) -> Cache<K> {
        Cache { entries: HashMap::new(), order: VecDeque::new(), bytes: 0, bytes_max, memory }
    }

    pub(crate) fn get(&self, key: &K) -> Option<Bytes> {
        self.entries.get(key).cloned()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// A key is the hash of its value, so an existing entry stays as it is.
    pub(crate) fn insert(&mut self, key: K, value: Bytes) -> Result<(), Abort> {
        if self.entries.contains_key(&key) {
            return Ok(());
        }
        let size = ENTRY_BYTES + value.len();
        self.shrink_to(self.bytes_max.saturating_sub(size));
        if self.memory.resize(self.bytes + size).is_err() {
            self.shrink_to(self.bytes.saturating_sub(size));
            self.memory.resize(self.bytes + size)?;
        }
        self.bytes += size;
        self.order.push_back(key.clone());
        self.entries.insert(key, value);
        Ok(())
    }

    /// Inserts an entry, or gives it another value. It keeps its age.
    pub(crate) fn replace(&mut self, key: K, value: Bytes) -> Result<(), Abort> {
        let Some(entry) = self.entries.get_mut(&key) else { return self.insert(key, value) };
        let bytes = self.bytes - entry.len() + value.len();
        self.memory.resize(bytes.min(self.bytes_max))?;
        *entry = value;
        self.bytes = bytes;
        self.shrink_to(self.bytes_max);
        Ok(())
    }

    pub(crate) fn clear(&mut self) -> Result<(), Abort> {
        self.shrink_to(0);
        self.memory.resize(0)
    }

    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some(value) = self.order.pop_front().and_then(|key| self.entries.remove(&key))
        {
            self.bytes -= ENTRY_BYTES + value.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;

    #[test]
    fn a_growing_entry_pushes_the_oldest_out() {
        let mut cache = Cache::new(1000, Budget::new(0).reserve());
        for (key, bytes) in [(0, 10), (1, 10), (1, 700)] {
            cache.replace(key, vec![0; bytes].into()).unwrap();
        }
        assert_eq!(cache.get(&0), None);
        assert_eq!(cache.get(&1).unwrap().len(), 700);
    }

    #[test]
    fn the_oldest_entries_are_evicted() {
        for (limit, budget) in [(350_000, usize::MAX), (usize::MAX, 350_000)] {
            let mut cache = Cache::new(limit, Budget::new(budget).reserve());
            for key in 0..9 {
                cache.insert(key, vec![0; 100_000].into()).unwrap();
            }
            assert_eq!(Vec::from_iter((0..9).filter(|key| cache.get(key).is_some())), [6, 7, 8]);
        }
    }
}
