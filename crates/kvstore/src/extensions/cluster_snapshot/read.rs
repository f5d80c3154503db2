//! Answers reads of a group's part of a cluster snapshot.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;

use paxos::ids::ClientId;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::extensions::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotId, ClusterSnapshotQuery, Commit, CopySummary, Entry, Summary,
};
use crate::extensions::mirror::{self, MirrorQuery};
use crate::handoff::ShardCopy;
use crate::key::{first_after, has_prefix};
use crate::query::{SCAN_PAIRS_MAX, page};
use crate::store::Store;
use crate::txn::RecordState;

/// Maximum number of items in a page.
const ITEMS_MAX: usize = SCAN_PAIRS_MAX as usize;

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
        ClusterSnapshotQuery::Mirror(query @ MirrorQuery::Delta { base: Some(base), .. }) => {
            let Some(base) = store.cluster_snapshot_state(*base) else {
                return Some(ClusterSnapshotAnswer::Gone);
            };
            mirror::read(state, Some(base), query).map(ClusterSnapshotAnswer::Mirror)
        }
        ClusterSnapshotQuery::Mirror(query) => {
            mirror::read(state, None, query).map(ClusterSnapshotAnswer::Mirror)
        }
    }
}

fn summary(state: &Store) -> ClusterSnapshotAnswer {
    let copies = state.complete_copies().map(|ShardCopy { epoch, shard, .. }| CopySummary {
        shard: shard.id(),
        epoch: *epoch,
        revision: shard.data().revision,
        keys: shard.data().pairs.len() as u64,
        locks: shard.txns().locks().all().map(|(number, _)| number).collect(),
    });
    ClusterSnapshotAnswer::Summary(Summary { log_time: state.log_time, copies: copies.collect() })
}

fn commits(state: &Store, after: Option<(ShardId, u64)>) -> ClusterSnapshotAnswer {
    let records = state.complete_copies().flat_map(|copy| {
        copy.shard.txns().records().map(|(number, record)| (copy.shard.id(), number, record))
    });
    let later = records.filter(|(home, number, _)| Some((*home, *number)) > after);
    let decided = later.filter_map(|(home, number, record)| match &record.state {
        RecordState::Undecided(_) => None,
        RecordState::Decided { pending } => {
            // Clients and mirrors of all releases can read ordinary decisions.
            let steps = if mutants::is_on(Mutant::SnapshotFirstStep) { 1 } else { usize::MAX };
            let pending = pending.iter().flat_map(|(shard, decision)| {
                decision.expand().into_iter().take(steps).map(|decision| (*shard, decision))
            });
            Some((record.bytes(), Commit { home, number, pending: pending.collect() }))
        }
    });
    let (commits, end) = page(decided, ITEMS_MAX);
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
        let shard = &state.complete_copy(*shard)?.shard;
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
    let (entries, end) = page(merged, ITEMS_MAX);
    Some(ClusterSnapshotAnswer::Entries(entries, end))
}

fn sessions(state: &Store, shard: ShardId, after: Option<ClientId>) -> Option<ClusterSnapshotAnswer> {
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let rows = state.complete_copy(shard)?.shard.sessions().rows.range((from, Bound::Unbounded));
    let (rows, end) = page(rows.map(|(client, row)| (row.bytes(), (*client, row.record()))), ITEMS_MAX);
    Some(ClusterSnapshotAnswer::Sessions(rows, end))
}
