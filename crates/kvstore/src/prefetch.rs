//! Loads the memory that the next requests need into the processor's cache. This changes no result.
//!
//! A write follows a dozen pointers, and would wait for each of them. Here all requests follow one pointer before any
//! follows the next, so their waits overlap.

use paxos::ids::ClientId;
use paxos::rsm::batch::BatchError;
use shardmaster::ids::ShardId;

use crate::btree::{Pairs, gather};
use crate::command::Request;
use crate::query::Query;
use crate::store::Store;
use crate::txn::{Member, TxnCommand};

/// Prefetches the shards, sessions, keys and changelogs of the next requests in a batch.
pub(crate) fn prefetch_requests<'a>(
    store: &Store,
    requests: impl Iterator<Item = Result<&'a [u8], BatchError>>,
) {
    prefetch_writes(store, requests.filter_map(|bytes| Request::peek(bytes.ok()?)));
}

/// Prefetches the sessions of the members of a bundle.
pub(crate) fn prefetch_members<'a>(store: &Store, members: impl Iterator<Item = &'a Member>) {
    prefetch_writes(
        store,
        members.map(|member| (member.head.client, member.home(store.shard_count()), None)),
    );
}

fn prefetch_writes<'a>(store: &Store, peeked: impl Iterator<Item = (ClientId, ShardId, Option<&'a [u8]>)>) {
    let writes = gather(peeked.filter_map(|(client, id, key)| Some((client, store.shard(id).ok()?, key))));
    if writes.len() < 2 {
        return;
    }
    writes.iter().for_each(|(_, shard, _)| shard.prefetch());
    let changelogs = writes.iter().filter_map(|(_, shard, _)| shard.data().changelog.as_ref());
    changelogs.clone().for_each(|changelog| changelog.prefetch());
    let rows = gather(writes.iter().filter_map(|(client, shard, _)| shard.sessions().rows.get(client)));
    rows.iter().for_each(|row| row.prefetch());
    Pairs::prefetch(writes.iter().filter_map(|(_, shard, key)| Some((&shard.data().pairs, (*key)?))));
    rows.iter().for_each(|row| row.prefetch_outcomes());
    changelogs.for_each(|changelog| changelog.prefetch_end());
}

/// Prefetches the keys that joined commands lock or write.
pub(crate) fn prefetch_commands(store: &Store, commands: &[TxnCommand]) {
    let mut all = Vec::with_capacity(commands.len());
    for command in commands {
        match command {
            TxnCommand::Prepare { shard, keys, .. } => {
                all.extend(keys.iter().map(|(key, _)| (*shard, &key[..])))
            }
            TxnCommand::Decide { shard, decision, .. } => {
                all.extend(decision.writes().map(|(key, ..)| (*shard, key)))
            }
            TxnCommand::Vote { .. }
            | TxnCommand::Refuse { .. }
            | TxnCommand::Expire { .. }
            | TxnCommand::Acked { .. } => {}
        }
    }
    prefetch_locked(store, all.into_iter());
}

/// Prefetches keys that are about to be locked or unlocked, with the locks of their shards.
pub(crate) fn prefetch_locked<'a>(store: &Store, keys: impl Iterator<Item = (ShardId, &'a [u8])>) {
    let keys = gather(keys.filter_map(|(id, key)| Some((store.shard(id).ok()?, key))));
    if keys.len() < 2 {
        return;
    }
    keys.iter().for_each(|(shard, _)| shard.prefetch());
    keys.iter().for_each(|(shard, _)| shard.txns().locks().prefetch());
    Pairs::prefetch(keys.iter().map(|(shard, key)| (&shard.data().pairs, *key)));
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
