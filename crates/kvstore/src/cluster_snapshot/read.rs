//! Answers reads of a group's part of a cluster snapshot.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;

use paxos::ids::ClientId;
use shardmaster::ids::ShardId;

use crate::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotId, ClusterSnapshotQuery, Commit, CopySummary, Entry, Summary,
};
use crate::handoff::Copy;
use crate::key::{first_after, has_prefix};
use crate::query::{SCAN_BYTES_MAX, SCAN_PAIRS_MAX};
use crate::store::Store;
use crate::txn::RecordState;

/// Answers a query. Returns `None` if it names shards that the group didn't hold.
pub(crate) fn read(
    store: &Store,
    id: ClusterSnapshotId,
    query: &ClusterSnapshotQuery,
) -> Option<ClusterSnapshotAnswer> {
    let Some(state) = store.cluster_snapshot_state(id) else { return Some(ClusterSnapshotAnswer::Gone) };
    match query {
        ClusterSnapshotQuery::Summary => Some(summary(state)),
        ClusterSnapshotQuery::Commits { after } => Some(commits(state, *after)),
        ClusterSnapshotQuery::Entries { shards, prefix, after, keys_only } => {
            entries(state, shards, prefix, after.as_deref(), *keys_only)
        }
        ClusterSnapshotQuery::Sessions { shard, after } => sessions(state, *shard, *after),
    }
}

/// The copy of a shard, unless it is incomplete.
fn copy_of(state: &Store, shard: ShardId) -> Option<&Copy> {
    state.slot(shard).filter(|slot| !slot.is_staging())?.copy.as_ref()
}

fn copies(state: &Store) -> impl Iterator<Item = &Copy> {
    state.slots().filter_map(|(shard, _)| copy_of(state, shard))
}

fn summary(state: &Store) -> ClusterSnapshotAnswer {
    let copies = copies(state).map(|Copy { epoch, shard, .. }| CopySummary {
        shard: shard.id(),
        epoch: *epoch,
        revision: shard.data().revision,
        keys: shard.data().pairs.len() as u64,
        locks: shard.txns().locks().all().map(|(number, _)| number).collect(),
    });
    ClusterSnapshotAnswer::Summary(Summary { log_time: state.log_time, copies: copies.collect() })
}

fn commits(state: &Store, after: Option<(ShardId, u64)>) -> ClusterSnapshotAnswer {
    let records = copies(state).flat_map(|copy| {
        copy.shard.txns().records().map(|(number, record)| (copy.shard.id(), number, record))
    });
    let later = records.filter(|(home, number, _)| Some((*home, *number)) > after);
    let decided = later.filter_map(|(home, number, record)| match &record.state {
        RecordState::Undecided(_) => None,
        RecordState::Decided { pending } => {
            Some((record.bytes(), Commit { home, number, pending: pending.clone().into_iter().collect() }))
        }
    });
    let (commits, end) = page(decided);
    ClusterSnapshotAnswer::Commits(commits, end)
}

fn entries(
    state: &Store,
    shards: &[ShardId],
    prefix: &[u8],
    after: Option<&[u8]>,
    keys_only: bool,
) -> Option<ClusterSnapshotAnswer> {
    if !shards.is_sorted_by(|a, b| a < b) {
        return None;
    }
    let mut rest = Vec::new();
    for shard in shards {
        let shard = &copy_of(state, *shard)?.shard;
        let pairs = shard.data().pairs.iter_from(first_after(prefix, after));
        let pairs = pairs.take_while(|(key, _)| has_prefix(key, prefix));
        rest.push((shard.time_ms(state.led_time.ms), pairs.peekable()));
    }
    // The next key of each shard, lowest first.
    let firsts =
        rest.iter_mut().enumerate().filter_map(|(at, (_, pairs))| Some(Reverse((pairs.peek()?.0, at))));
    let mut next: BinaryHeap<_> = firsts.collect();
    let merged = std::iter::from_fn(|| {
        let Reverse((_, at)) = next.pop()?;
        let (time_ms, pairs) = &mut rest[at];
        let (key, value) = pairs.next()?;
        next.extend(pairs.peek().map(|(key, _)| Reverse((*key, at))));
        let entry = Entry {
            key: key.to_vec(),
            value: if keys_only { Vec::new() } else { value.as_bytes().to_vec() },
            version: value.version(),
            ttl_ms: value.deadline().map(|deadline| deadline.saturating_sub(*time_ms).max(1)),
        };
        Some((entry.bytes(), entry))
    });
    let (entries, end) = page(merged);
    Some(ClusterSnapshotAnswer::Entries(entries, end))
}

fn sessions(state: &Store, shard: ShardId, after: Option<ClientId>) -> Option<ClusterSnapshotAnswer> {
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let rows = copy_of(state, shard)?.shard.sessions().rows.range((from, Bound::Unbounded));
    let (rows, end) = page(rows.map(|(client, row)| (row.bytes(), (*client, row.record()))));
    Some(ClusterSnapshotAnswer::Sessions(rows, end))
}

/// Takes the items that fit into a page, at least one. Each comes with its size. Also returns whether these are all.
fn page<T>(items: impl Iterator<Item = (usize, T)>) -> (Vec<T>, bool) {
    let (mut page, mut total) = (Vec::new(), 0);
    for (bytes, item) in items {
        total += bytes;
        if page.len() >= SCAN_PAIRS_MAX as usize || (total > SCAN_BYTES_MAX && !page.is_empty()) {
            return (page, false);
        }
        page.push(item);
    }
    (page, true)
}
