//! Remembers what was computed once. A model has millions of transitions, but its nodes have only a few
//! thousand states, so each step of a node runs once and is then looked up.

use std::ops::Index;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nohash_hasher::IntMap;

use crate::hashed::{Hashed, Shared};

/// Number of locks. With many more locks than threads, a thread seldom waits.
const SHARDS: u64 = 256;

/// A map from hashes, filled by several threads. A value never changes once it is there.
#[derive(Debug)]
pub struct Memo<V>([Mutex<IntMap<u64, V>>; SHARDS as usize]);

impl<V> Default for Memo<V> {
    fn default() -> Self {
        Memo(std::array::from_fn(|_| Mutex::default()))
    }
}

impl<V: Clone> Memo<V> {
    /// The value of a hash. If there is none, `make` computes it, without holding a lock.
    pub fn get_or(&self, hash: u64, make: impl FnOnce() -> V) -> V {
        self.get(hash).unwrap_or_else(|| {
            let made = make();
            self.shard(hash).entry(hash).or_insert(made).clone()
        })
    }

    /// The value of a hash, if it is there.
    pub fn get(&self, hash: u64) -> Option<V> {
        self.shard(hash).get(&hash).cloned()
    }

    /// Number of values.
    pub fn count(&self) -> usize {
        self.0.iter().map(|shard| lock(shard).len()).sum()
    }

    fn shard(&self, hash: u64) -> MutexGuard<'_, IntMap<u64, V>> {
        // Each map uses the lowest and the highest bits of the hash.
        lock(&self.0[((hash >> 32) % SHARDS) as usize])
    }
}

impl<T> Memo<Shared<T>> {
    /// The value with a hash, computed if it isn't there.
    pub fn share(&self, hash: u64, value: impl FnOnce() -> T) -> Shared<T> {
        self.get_or(hash, || Arc::new(Hashed { value: value(), hash }))
    }
}

/// Gives each different value a number, by which threads read it without a lock.
pub(crate) struct Interner<T> {
    numbers: Memo<u32>,
    values: boxcar::Vec<T>,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Interner { numbers: Memo::default(), values: boxcar::Vec::new() }
    }
}

impl<T> Interner<T> {
    /// The number of the value with this hash. It may differ in another search.
    pub(crate) fn intern(&self, hash: u64, value: T) -> u32 {
        self.numbers.get_or(hash, || u32::try_from(self.values.push(value)).expect("memory runs out first"))
    }
}

impl<T> Index<u32> for Interner<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        &self.values[number as usize]
    }
}

/// Locks a mutex, even after a panic of another thread.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
