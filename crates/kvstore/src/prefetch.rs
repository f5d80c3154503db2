//! Loads the memory that the next requests need into the processor's cache. This changes no result.

use paxos::rsm::batch::BatchError;

use crate::command::Request;
use crate::query::Query;
use crate::store::Store;

/// Prefetches the keys of the next requests in a batch, and the changelogs that will record their changes.
pub(crate) fn prefetch_requests<'a>(
    store: &Store,
    requests: impl Iterator<Item = Result<&'a [u8], BatchError>>,
) {
    let keys = requests.filter_map(|bytes| Request::peek_key(bytes.ok()?));
    let is_watched = store.changelog_bytes() > 0;
    let mut changelogs = Vec::new();
    let keys = keys.inspect(|(id, _)| {
        if is_watched {
            changelogs.extend(store.changelog(*id).inspect(|changelog| changelog.prefetch()));
        }
    });
    store.prefetch_keys(keys);
    for changelog in &changelogs {
        changelog.prefetch_end();
    }
}

/// Prefetches the keys of the next queries.
pub(crate) fn prefetch_queries<'a>(store: &Store, queries: impl Iterator<Item = &'a Query>) {
    store.prefetch_keys(queries.filter_map(|query| match query {
        Query::Get { shard, key } | Query::Ttl { shard, key } => Some((*shard, &key[..])),
        Query::Keys(keys) | Query::KeysAndRevisions(keys, _) => {
            keys.first().map(|(shard, key)| (*shard, &key[..]))
        }
        Query::Scan { .. } | Query::ScanTtls { .. } | Query::Pull { .. } => None,
        Query::Range(_) | Query::Changed(_) => None,
        Query::Changes { .. }
        | Query::SharedChanges { .. }
        | Query::States { .. }
        | Query::State { .. }
        | Query::ClusterSnapshotCount
        | Query::Mirror(_)
        | Query::InClusterSnapshot(..) => None,
        Query::Duties | Query::Copies | Query::TxnDuties | Query::Txns | Query::Activity => None,
        Query::QuotaCounters | Query::QuotaCountersAndRounds | Query::Usage(_) | Query::Accounts => None,
    }));
}
