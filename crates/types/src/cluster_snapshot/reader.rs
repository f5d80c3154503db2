//! Merges the keys of a cluster snapshot from all groups into key order. It holds at most one page of each
//! group.

use std::collections::{BTreeMap, VecDeque};

use crate::cluster_snapshot::{ClusterSnapshotQuery, Entry, Manifest};
use crate::ids::{GroupRef, ShardId};
use crate::key::{has_prefix, shard_of, shard_of_prefix};

/// A scan of a cluster snapshot. Answer each [request](Reader::request) with [`Reader::add`]; when there is
/// none, call [`Reader::take`].
#[derive(Clone, Debug)]
pub struct Reader {
    prefix: Vec<u8>,
    keys_only: bool,
    /// The only shard to read, if there is only one.
    shard: Option<ShardId>,
    sources: BTreeMap<GroupRef, Source>,
    /// All keys through this one were returned.
    after: Option<Vec<u8>>,
    done: bool,
}

/// The scan of one group.
#[derive(Clone, Debug, Default)]
struct Source {
    shards: Vec<ShardId>,
    fetched: VecDeque<Entry>,
    end: bool,
}

impl Reader {
    /// Reads the keys with a prefix.
    pub fn of_prefix(manifest: &Manifest, prefix: &[u8], keys_only: bool) -> Reader {
        let shard = shard_of_prefix(prefix, manifest.shards());
        Reader { prefix: prefix.to_vec(), keys_only, ..Reader::new(manifest, shard) }
    }

    /// Reads the keys of a shard that follow `after`.
    pub fn of_shard(manifest: &Manifest, shard: ShardId, after: Option<Vec<u8>>) -> Reader {
        Reader { after, ..Reader::new(manifest, Some(shard)) }
    }

    fn new(manifest: &Manifest, shard: Option<ShardId>) -> Reader {
        let copies = match shard.map(|shard| usize::from(shard.0)) {
            Some(at) => manifest.copies().get(at..=at).unwrap_or_default(),
            None => manifest.copies(),
        };
        let mut sources: BTreeMap<GroupRef, Source> = BTreeMap::new();
        for (group, copy) in copies {
            sources.entry(*group).or_default().shards.push(copy.shard);
        }
        Reader { prefix: Vec::new(), keys_only: false, shard, sources, after: None, done: false }
    }

    /// The page that is needed before more keys can be returned.
    pub fn request(&self) -> Option<(GroupRef, ClusterSnapshotQuery)> {
        let (group, source) =
            self.sources.iter().find(|(_, source)| source.fetched.is_empty() && !source.end)?;
        let query = ClusterSnapshotQuery::Entries {
            shards: source.shards.clone(),
            prefix: self.prefix.clone(),
            after: self.after.clone(),
            keys_only: self.keys_only,
        };
        Some((*group, query))
    }

    /// Adds the page that was requested from this group.
    pub fn add(&mut self, group: GroupRef, entries: Vec<Entry>, end: bool) {
        if let Some(source) = self.sources.get_mut(&group) {
            source.fetched = entries.into();
            source.end = end;
        }
    }

    /// Returns the next keys, which may be none. Returns `None` after the last ones.
    ///
    /// # Panics
    /// If a request is unanswered.
    pub fn take(&mut self, manifest: &Manifest) -> Option<Vec<Entry>> {
        if self.done {
            return None;
        }
        let unfinished = self.sources.values().filter(|source| !source.end);
        let lasts = unfinished.map(|source| &source.fetched.back().expect("all requests are answered").key);
        let through = lasts.min().cloned();
        let is_known = |entry: &Entry| through.as_ref().is_none_or(|through| entry.key <= *through);
        let mut entries = Vec::new();
        for Source { fetched, .. } in self.sources.values_mut() {
            entries.extend(fetched.drain(..fetched.partition_point(is_known)));
        }
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        manifest.complete(&mut entries, (self.after.as_deref(), through.as_deref()), |key| {
            has_prefix(key, &self.prefix)
                && self.shard.is_none_or(|shard| shard_of(key, manifest.shards()) == shard)
        });
        if self.keys_only {
            for entry in &mut entries {
                entry.value.clear();
            }
        }
        self.done = through.is_none();
        self.after = through;
        Some(entries)
    }
}
