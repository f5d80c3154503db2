//! Loads the memory that the next requests need into the processor's cache. This changes no result.
//!
//! A write follows a dozen pointers, and would wait for each of them. Here all requests follow one pointer before any
//! follows the next, so their waits overlap.

use paxos::rsm::batch::BatchError;

use crate::btree::{Pairs, gather};
use crate::command::Request;
use crate::query::Query;
use crate::store::Store;

/// Prefetches the shards, sessions, keys and changelogs of the next requests in a batch.
pub(crate) fn prefetch_requests<'a>(
    store: &Store,
    requests: impl Iterator<Item = Result<&'a [u8], BatchError>>,
) {
    let peeked = requests.filter_map(|bytes| Request::peek(bytes.ok()?));
    let writes = gather(peeked.filter_map(|(client, id, key)| Some((client, store.shard(id).ok()?, key))));
    if writes.len() < 2 {
        return;
    }
    writes.iter().for_each(|(_, shard, _)| shard.prefetch());
    let changelogs = writes.iter().filter_map(|(_, shard, _)| shard.data().changelog.as_ref());
    changelogs.clone().for_each(|changelog| changelog.prefetch());
    let rows = gather(writes.iter().filter_map(|(client, shard, _)| shard.sessions().rows.get(client)));
    rows.iter().for_each(|row| row.prefetch());
    Pairs::prefetch(writes.iter().map(|(_, shard, key)| (&shard.data().pairs, *key)));
    rows.iter().for_each(|row| row.prefetch_outcomes());
    changelogs.for_each(|changelog| changelog.prefetch_end());
}

/// Prefetches the keys of the next queries.
pub(crate) fn prefetch_queries<'a>(store: &Store, queries: impl Iterator<Item = &'a Query>) {
    store.prefetch_keys(queries.filter_map(|query| match query {
        Query::Get { shard, key } | Query::Ttl { shard, key } => Some((*shard, &key[..])),
        Query::Scan { .. } | Query::ScanTtls { .. } | Query::Pull { .. } => None,
        Query::Changes { .. }
        | Query::State { .. }
        | Query::ClusterSnapshotCount
        | Query::Mirror(_)
        | Query::InClusterSnapshot(..) => None,
        Query::Duties | Query::Copies | Query::TxnDuties | Query::Txns | Query::Activity => None,
        Query::QuotaCounters | Query::QuotaCountersAndRounds | Query::Usage(_) | Query::Accounts => None,
    }));
}
