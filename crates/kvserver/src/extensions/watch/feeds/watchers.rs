//! Finds the watchers of a changed key, and marks its shard for them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use kvstore::command::ShardId;
use kvstore::query::{KeyFilter, WatchedKeys};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// All watchers, by what they watch.
#[derive(Default)]
pub(super) struct Watchers {
    pub(super) count: usize,
    /// Every changed key is looked up here. The hasher has no random state, so that simulations repeat.
    pub(super) by_key: HashMap<Vec<u8>, Vec<Arc<Marks>>, BuildHasherDefault<DefaultHasher>>,
    /// By the length of the prefix, then by the prefix.
    pub(super) by_prefix: BTreeMap<usize, BTreeMap<Vec<u8>, Vec<Arc<Marks>>>>,
    /// A filter for all watched keys. `None` if the watchers have changed since it was made.
    filter: Option<KeyFilter>,
}

/// The shards with changes that a watcher hasn't read, each with a version up to which nothing concerns it.
#[derive(Default)]
pub(super) struct Marks {
    pub(super) shards: Mutex<BTreeMap<ShardId, u64>>,
    pub(super) woken: Notify,
}

impl Marks {
    pub(super) fn mark(&self, shard: ShardId, after: u64) {
        if let Entry::Vacant(entry) = self.shards.lock().entry(shard) {
            entry.insert(after);
            self.woken.notify_one();
        }
    }
}

impl Watchers {
    pub(super) fn of(&mut self, keys: &WatchedKeys) -> &mut Vec<Arc<Marks>> {
        self.filter = None;
        match keys {
            WatchedKeys::Key(key) => self.by_key.entry(key.clone()).or_default(),
            WatchedKeys::Prefix(prefix) => {
                self.by_prefix.entry(prefix.len()).or_default().entry(prefix.clone()).or_default()
            }
        }
    }

    pub(super) fn remove(&mut self, keys: &WatchedKeys, marks: &Arc<Marks>) {
        self.count -= 1;
        let watchers = self.of(keys);
        watchers.retain(|other| !Arc::ptr_eq(other, marks));
        if watchers.is_empty() {
            match keys {
                WatchedKeys::Key(key) => {
                    self.by_key.remove(key);
                }
                WatchedKeys::Prefix(prefix) => {
                    if let Some(of_length) = self.by_prefix.get_mut(&prefix.len()) {
                        of_length.remove(prefix);
                    }
                    self.by_prefix.retain(|_, of_length| !of_length.is_empty());
                }
            }
        }
    }

    pub(super) fn filter(&mut self) -> KeyFilter {
        let make = || {
            if self.by_prefix.is_empty() {
                KeyFilter::of(self.by_key.keys().map(Vec::as_slice))
            } else {
                KeyFilter::default()
            }
        };
        self.filter.get_or_insert_with(make).clone()
    }

    /// Marks a shard for the watchers of a key.
    pub(super) fn mark(&self, shard: ShardId, after: u64, key: &[u8]) {
        let prefixes =
            self.by_prefix.iter().filter_map(|(length, prefixes)| prefixes.get(key.get(..*length)?));
        let watchers = self.by_key.get(key).into_iter().chain(prefixes).flatten();
        for marks in watchers {
            marks.mark(shard, after);
        }
    }

    pub(super) fn mark_all(&self, shard: ShardId, after: u64) {
        for marks in self.all() {
            marks.mark(shard, after);
        }
    }

    pub(super) fn wake_all(&self) {
        for marks in self.all() {
            marks.woken.notify_one();
        }
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Marks>> {
        let prefixes = self.by_prefix.values().flat_map(BTreeMap::values);
        self.by_key.values().chain(prefixes).flatten()
    }
}
