//! Finds the watchers of a changed key, marks its shard for them, and keeps the queue of those that must be woken.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use kvstore::command::ShardId;
use kvstore::query::{Change, WatchFilter, WatchedKeys};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// All watchers, by what they watch.
#[derive(Default)]
pub(super) struct Watchers {
    pub(super) count: usize,
    /// Every changed key is looked up here. The hasher has no random state, so that simulations repeat.
    pub(super) by_key: HashMap<Vec<u8>, Vec<Arc<Marks>>, BuildHasherDefault<DefaultHasher>>,
    /// By the length of the prefix, then by the prefix.
    pub(super) by_prefix: BTreeMap<usize, BTreeMap<Vec<u8>, Vec<Arc<Marks>>>>,
    /// A filter for all watched keys. `None` if the watchers have changed since it was made.
    filter: Option<WatchFilter>,
    /// The watchers that must be woken.
    pub(super) queue: VecDeque<Arc<Marks>>,
}

/// The news for one watcher.
#[derive(Default)]
pub(super) struct Marks {
    /// The shards with changes that the watcher hasn't taken. It takes all marks before it waits.
    pub(super) shards: Mutex<BTreeMap<ShardId, Mark>>,
    /// The end of the watcher's long wait.
    pub(super) due_at: Mutex<Option<Instant>>,
    pub(super) woken: Notify,
}

/// Says that a shard has changes for a watcher.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    /// Nothing up to this version concerns the watcher.
    pub(super) after: u64,
    /// Whether the node has read all these changes for the watcher, with their values.
    pub(super) is_shared: bool,
}

impl Marks {
    /// Adds a mark. The first one puts the watcher into the queue.
    pub(super) fn add(self: &Arc<Marks>, shard: ShardId, mark: Mark, queue: &mut VecDeque<Arc<Marks>>) {
        let shards = &mut *self.shards.lock();
        if shards.is_empty() {
            queue.push_back(self.clone());
        }
        shards.entry(shard).or_insert(mark).is_shared &= mark.is_shared;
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

    pub(super) fn filter(&mut self) -> WatchFilter {
        let prefixes = self.by_prefix.values().flat_map(BTreeMap::keys).map(Vec::as_slice);
        let make = || WatchFilter::of(self.by_key.keys().map(Vec::as_slice), prefixes);
        self.filter.get_or_insert_with(make).clone()
    }

    /// The lists of the watchers of a key.
    fn lists_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Vec<Arc<Marks>>> {
        let prefixes =
            self.by_prefix.iter().filter_map(|(length, prefixes)| prefixes.get(key.get(..*length)?));
        self.by_key.get(key).into_iter().chain(prefixes)
    }

    /// Marks a shard for the watchers of these changes, and drops the changes that have none.
    pub(super) fn mark(&mut self, shard: ShardId, mark: Mark, changes: &mut Vec<Change>) {
        let mut queue = std::mem::take(&mut self.queue);
        // Many changes for many watchers would otherwise take the product of their numbers.
        let mut marked = HashSet::<_, BuildHasherDefault<DefaultHasher>>::default();
        changes.retain(|change| {
            let mut is_watched = false;
            for list in self.lists_of(&change.key) {
                is_watched = true;
                if list.len() == 1 || marked.insert(list.as_ptr()) {
                    list.iter().for_each(|marks| marks.add(shard, mark, &mut queue));
                }
            }
            is_watched
        });
        self.queue = queue;
    }

    pub(super) fn mark_all(&mut self, shard: ShardId, mark: Mark) {
        let mut queue = std::mem::take(&mut self.queue);
        self.all().for_each(|marks| marks.add(shard, mark, &mut queue));
        self.queue = queue;
    }

    pub(super) fn queue_all(&mut self) {
        self.queue = self.all().cloned().collect();
    }

    /// Queues the watchers whose long wait is over.
    pub(super) fn queue_due(&mut self, now: Instant) {
        let is_due = |marks: &&Arc<Marks>| marks.due_at.lock().take_if(|at| *at <= now).is_some();
        let due: Vec<_> = self.all().filter(is_due).cloned().collect();
        self.queue.extend(due);
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Marks>> {
        let prefixes = self.by_prefix.values().flat_map(BTreeMap::values);
        self.by_key.values().chain(prefixes).flatten()
    }
}
