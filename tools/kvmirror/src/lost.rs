//! Finds the writes that a failover has lost: those that the deposed cluster made after its last round.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use kvstore::cluster_snapshot::{Entry, Reader};
use kvstore::key::shard_of;
use kvstore::mirror::ShardReport;
use paxos::mutants::{self, Mutant};

use crate::cluster_snapshot::{ClusterSnapshot, SnapshotSource};
use crate::error::Error;

/// A key that a rejoin will overwrite.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LostKey {
    /// The key.
    pub key: Vec<u8>,
    /// The lost change.
    pub change: LostChange,
    /// The key in the deposed cluster.
    pub lost: Option<Entry>,
    /// The key in the primary.
    pub current: Option<Entry>,
}

/// The kind of a lost change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LostChange {
    /// The deposed cluster wrote the key.
    Written,
    /// The key was deleted or has expired there, and the primary hasn't written it since.
    Deleted,
    /// The key has another time to live in each cluster. Either of them may have changed it.
    Expiry,
    /// The primary has removed the key: a client has deleted it, or it has expired because a longer time to live was lost.
    Removed,
    /// The key differs. Several failovers separate the clusters, so either of them may have changed it.
    Differs,
}

/// The destination of lost keys.
pub trait LostKeys {
    /// Begins the list, and drops any unfinished one.
    fn begin(&mut self) -> io::Result<()>;

    /// Adds the next key.
    fn add(&mut self, key: LostKey) -> io::Result<()>;

    /// Makes the list durable. The keys are overwritten afterwards.
    fn commit(&mut self) -> io::Result<()>;
}

impl LostKeys for Vec<LostKey> {
    fn begin(&mut self) -> io::Result<()> {
        self.clear();
        Ok(())
    }

    fn add(&mut self, key: LostKey) -> io::Result<()> {
        self.push(key);
        Ok(())
    }

    fn commit(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads both snapshots in key order, and saves the lost keys. `on_read` receives the size of each page.
///
/// # Errors
/// Those of the clusters and of the list.
pub async fn save<C: SnapshotSource>(
    deposed: &ClusterSnapshot<'_, C>,
    primary: &ClusterSnapshot<'_, C>,
    list: &mut impl LostKeys,
    on_read: impl Fn(usize),
) -> Result<(), Error> {
    let mut sides = [deposed, primary]
        .map(|snapshot| (snapshot, Reader::of_prefix(&snapshot.manifest, b"", false), VecDeque::new()));
    let pending: BTreeSet<_> = deposed.pending.iter().map(|(shard, _)| *shard).collect();
    let both = |(deposed, primary)| {
        let is_changed = has_unmirrored_changes(deposed, primary) || pending.contains(&deposed.shard);
        Shards { deposed, primary, is_changed }
    };
    let shards: Vec<Shards<'_>> = deposed.reports.iter().zip(&primary.reports).map(both).collect();
    list.begin()?;
    loop {
        for (snapshot, reader, page) in &mut sides {
            if page.is_empty()
                && let Some(entries) = snapshot.next_page(reader).await?
            {
                on_read(entries.len());
                *page = entries.into();
            }
        }
        let Some(key) = sides.iter().filter_map(|(.., page)| Some(&page.front()?.key)).min().cloned() else {
            return Ok(list.commit()?);
        };
        let [lost, current] = sides.each_mut().map(|(.., page)| page.pop_front_if(|entry| entry.key == key));
        let shard = usize::from(shard_of(&key, primary.manifest.shards()).0);
        if let Some(change) = shards[shard].classify(lost.as_ref(), current.as_ref()) {
            list.add(LostKey { key, change, lost, current })?;
        }
    }
}

/// Whether a shard of the old primary differs from the last round that it has sent or received. If it doesn't, it has
/// answered no write since. It also differs after a key or a session has expired.
pub(crate) fn has_unmirrored_changes(deposed: &ShardReport, primary: &ShardReport) -> bool {
    let rounds = [deposed.state.round, primary.state.round];
    rounds.into_iter().flatten().all(|round| round.contents.hash != deposed.contents.hash)
}

/// One shard in both clusters.
struct Shards<'a> {
    deposed: &'a ShardReport,
    primary: &'a ShardReport,
    /// Whether the deposed shard may have changed a time to live after the last round.
    is_changed: bool,
}

impl Shards<'_> {
    fn classify(&self, lost: Option<&Entry>, current: Option<&Entry>) -> Option<LostChange> {
        let Shards { deposed, primary, is_changed } = *self;
        // A promoted shard continues the time of the old one, so their deadlines can be compared.
        let deadline = |entry: &Entry, shard: &ShardReport| Some(shard.contents.shard_ms + entry.ttl_ms?);
        let is_same_value = lost.map(|it| &it.value) == current.map(|it| &it.value);
        let is_same = is_same_value
            && lost.and_then(|it| deadline(it, deposed)) == current.and_then(|it| deadline(it, primary));
        let Some(fork) = primary.state.fork.filter(|fork| fork.timeline == deposed.state.data_timeline)
        else {
            return (!is_same).then_some(LostChange::Differs);
        };
        // Version 0 marks a write that a transaction has committed, but not installed.
        let is_common = |entry: &Entry| (1..=fork.revision).contains(&entry.version);
        let untouched = current.filter(|current| (1..=fork.promoted_at).contains(&current.version));
        match (lost, untouched) {
            // The deposed shard has nothing but a round of the other cluster.
            _ if deposed.state.is_copy => None,
            (None, untouched) => untouched.map(|_| LostChange::Deleted),
            // Both clusters have installed the same pending write.
            (Some(_), Some(current)) if is_same_value && !is_common(current) => {
                (!is_same).then_some(LostChange::Expiry)
            }
            (Some(lost), _) if !is_common(lost) => Some(LostChange::Written),
            (Some(_), _) if !is_changed => None,
            (Some(lost), Some(current)) => {
                (lost.version == current.version && !is_same).then_some(LostChange::Expiry)
            }
            // A change of the time to live keeps the version, and the primary doesn't remember why a key is gone.
            (Some(lost), None) => {
                let outlives = deadline(lost, deposed).is_none_or(|ms| ms > primary.contents.shard_ms);
                (current.is_none() && outlives && !mutants::is_on(Mutant::LostExpiryIgnored))
                    .then_some(LostChange::Removed)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore::command::ShardId;
    use kvstore::mirror::{Contents, Fork, MirrorState};

    use super::LostChange::*;
    use super::*;

    /// Classifies a key with a version and a time to live in each cluster. The last round had revision 10. The old
    /// primary's time has stopped at 1,000 ms, and the new one's is at 5,000 ms.
    fn classify(is_changed: bool, keys: [Option<(u64, Option<u64>)>; 2]) -> Option<LostChange> {
        let report = |shard_ms, fork| ShardReport {
            shard: ShardId(0),
            state: MirrorState { fork, ..MirrorState::default() },
            staged: None,
            contents: Contents { revision: 0, hash: 0, shard_ms, changelog: None },
            keys: 0,
            sessions: 0,
        };
        let fork = Fork { timeline: 0, revision: 10, promoted_at: 100 };
        let entry = |(version, ttl_ms)| Entry { key: Vec::new(), value: Vec::new(), version, ttl_ms };
        let [lost, current] = keys.map(|key| key.map(entry));
        Shards { deposed: &report(1_000, None), primary: &report(5_000, Some(fork)), is_changed }
            .classify(lost.as_ref(), current.as_ref())
    }

    #[test]
    fn possibly_lost_ttl_changes_are_listed() {
        let old = |ttl_ms| Some((7, ttl_ms));
        let cases = [
            ("persisted, then expired", [old(None), None], Some(Removed)),
            ("extended, then expired", [old(Some(60_000)), None], Some(Removed)),
            ("would have expired anyway", [old(Some(4_000)), None], None),
            ("persisted", [old(None), old(Some(1_000))], Some(Expiry)),
            ("extended", [old(Some(60_000)), old(Some(1_000))], Some(Expiry)),
            ("shortened", [old(Some(100)), old(Some(60_000))], Some(Expiry)),
            ("given a time to live", [old(Some(100)), old(None)], Some(Expiry)),
            ("the same deadline", [old(Some(60_000)), old(Some(56_000))], None),
            ("overwritten in the new primary", [old(None), Some((101, None))], None),
        ];
        for (name, keys, expected) in cases {
            assert_eq!(classify(true, keys), expected, "{name}");
            assert_eq!(classify(false, keys), None, "{name}, in a shard without lost requests");
        }
        assert_eq!(classify(true, [Some((11, None)), None]), Some(Written));
        assert_eq!(classify(true, [None, old(None)]), Some(Deleted));
    }
}
