//! Combines the groups' parts of a cluster snapshot: chooses one copy of each shard, and completes committed
//! transactions.

use std::collections::BTreeMap;
use std::ops::Bound;

use base::ids::LogTime;
use base::mutants::{self, Mutant};

use crate::cluster_snapshot::{Commit, CopySummary, Entry, Summary};
use crate::ids::{GroupRef, ShardId};
use crate::txn::{Decision, Expiry};

/// The copy of each shard in a cluster snapshot, and the committed writes that this copy lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The copy with the highest epoch, indexed by shard.
    copies: Vec<(GroupRef, CopySummary)>,
    log_time: LogTime,
    /// The last write of each key. It doesn't depend on the earlier ones of its bundle.
    writes: BTreeMap<Vec<u8>, PendingWrite>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PendingWrite {
    Put(Vec<u8>, Expiry),
    Delete,
    Expire(Expiry),
}

/// No group had a complete copy of this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no group has shard {}; the cluster may be waiting for a backup to be restored", .0.0)]
pub struct MissingShard(pub ShardId);

impl Manifest {
    /// Chooses the copies. The manifest is complete after [`Manifest::add_commits`] for all commits of all groups.
    ///
    /// # Errors
    /// [`MissingShard`].
    pub fn new(shards: u16, summaries: Vec<(GroupRef, Summary)>) -> Result<Manifest, MissingShard> {
        let log_time = summaries.iter().map(|(_, summary)| summary.log_time).max().unwrap_or_default();
        let mut newest: BTreeMap<ShardId, (GroupRef, CopySummary)> = BTreeMap::new();
        for (group, summary) in summaries {
            for copy in summary.copies {
                if newest.get(&copy.shard).is_none_or(|(_, other)| other.epoch < copy.epoch) {
                    newest.insert(copy.shard, (group, copy));
                }
            }
        }
        let copies = (0..shards).map(ShardId).map(|shard| newest.remove(&shard).ok_or(MissingShard(shard)));
        Ok(Manifest { copies: copies.collect::<Result<_, _>>()?, log_time, writes: BTreeMap::new() })
    }

    /// The decisions of these transactions whose participant still holds the lock that they name. If the lock is gone,
    /// the participant has installed the writes.
    pub fn uninstalled(&self, commits: Vec<Commit>) -> Vec<(ShardId, Decision)> {
        let is_locked = |(shard, decision): &(ShardId, Decision)| {
            let named = self.copies.get(usize::from(shard.0)).zip(decision.lock());
            named.is_some_and(|((_, copy), lock)| copy.locks.contains(&lock))
        };
        commits.into_iter().flat_map(|commit| commit.pending).filter(is_locked).collect()
    }

    /// Adds the [uninstalled](Manifest::uninstalled) writes of these transactions.
    pub fn add_commits(&mut self, commits: Vec<Commit>) {
        if mutants::is_on(Mutant::HalvesLeftOut) {
            return;
        }
        for changes in self.uninstalled(commits).iter().flat_map(|(_, decision)| decision.changes()) {
            for (key, value, expiry) in changes.writes() {
                let write =
                    value.map_or(PendingWrite::Delete, |value| PendingWrite::Put(value.to_vec(), expiry));
                self.writes.insert(key.to_vec(), write);
            }
            for (key, expiry) in changes.other_expiries() {
                self.writes.insert(key.to_vec(), PendingWrite::Expire(expiry));
            }
        }
    }

    /// The chosen copies and their groups, indexed by shard.
    pub fn copies(&self) -> &[(GroupRef, CopySummary)] {
        &self.copies
    }

    /// Number of shards.
    pub fn shards(&self) -> u16 {
        u16::try_from(self.copies.len()).unwrap_or(u16::MAX)
    }

    /// The highest log time of all groups.
    pub fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// Number of keys, not counting those that pending writes add or remove.
    pub fn keys(&self) -> u64 {
        self.copies.iter().map(|(_, copy)| copy.keys).sum()
    }

    /// Applies the pending writes to `entries`, which are all `wanted` keys after `after` and through `through`, in
    /// order.
    pub fn complete(
        &self,
        entries: &mut Vec<Entry>,
        (after, through): (Option<&[u8]>, Option<&[u8]>),
        wanted: impl Fn(&[u8]) -> bool,
    ) {
        let later =
            self.writes.range::<[u8], _>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let within = later.take_while(|(key, _)| through.is_none_or(|through| &key[..] <= through));
        for (key, write) in within.filter(|(key, _)| wanted(key)) {
            let (at, old) = match entries.binary_search_by(|entry| entry.key.cmp(key)) {
                Ok(at) => (at, Some(entries.remove(at))),
                Err(at) => (at, None),
            };
            if let Some(new) = write.apply(key, old) {
                entries.insert(at, new);
            }
        }
    }
}

impl PendingWrite {
    fn apply(&self, key: &[u8], old: Option<Entry>) -> Option<Entry> {
        let old_ttl_ms = old.as_ref().and_then(|old| old.ttl_ms);
        let ttl_ms = |expiry: &Expiry| match *expiry {
            Expiry::Never => None,
            Expiry::Unchanged => old_ttl_ms,
            Expiry::In(ttl_ms) => Some(ttl_ms),
        };
        match self {
            PendingWrite::Put(value, expiry) => {
                Some(Entry { key: key.to_vec(), value: value.clone(), version: 0, ttl_ms: ttl_ms(expiry) })
            }
            PendingWrite::Delete => None,
            PendingWrite::Expire(expiry) => old.map(|old| Entry { ttl_ms: ttl_ms(expiry), ..old }),
        }
    }
}
