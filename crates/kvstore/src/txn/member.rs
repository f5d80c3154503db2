//! A transaction that needs locks, from its arrival until its reply. It waits in the queue of its group, and then
//! becomes a member of an attempt.

use std::sync::Arc;

use bincode::{Decode, Encode};
use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::key::shard_of;
use crate::session::Head;
use crate::txn::{Access, Age, Txn};

/// A transaction with the fields of its request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Member {
    pub(crate) head: Head,
    /// Number of log entries with this request. Each gets a reply.
    pub(crate) attached: u32,
    pub(crate) txn: Arc<Txn>,
    pub(crate) wait: Wait,
}

/// The history of a transaction in the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Wait {
    /// Log time of its arrival.
    pub(crate) since: LogTime,
    /// Number of bundles from which it has returned.
    pub(crate) returns: u8,
    /// Whether it gets an attempt of its own, because other members may have caused its refusal.
    pub(crate) runs_alone: bool,
}

/// A key of some transactions.
#[derive(Clone, Copy)]
pub(crate) struct KeyUse<'a> {
    pub(crate) shard: ShardId,
    pub(crate) key: &'a [u8],
    pub(crate) access: Access,
}

impl Member {
    pub(crate) fn age(&self) -> Age {
        Age { sent_at: self.head.sent_at, client: self.head.client, sequence: self.head.sequence }
    }

    /// The shard that stores the reply.
    pub(crate) fn home(&self, shards: u16) -> ShardId {
        shard_of(self.txn.first_key().unwrap_or_default(), shards)
    }

    /// The shard of each key. A shard may come several times.
    pub(crate) fn shards(&self, shards: u16) -> impl Iterator<Item = ShardId> {
        self.txn.uses().map(move |(key, _)| shard_of(key, shards))
    }
}

/// The keys of all members, ordered by shard and key. A key is read if any member reads it, and written if any may
/// write it.
pub(crate) fn keys_of(members: &[Member], shards: u16) -> Vec<KeyUse<'_>> {
    let uses = members.iter().flat_map(|member| member.txn.uses());
    let mut keys: Vec<_> =
        uses.map(|(key, access)| KeyUse { shard: shard_of(key, shards), key, access }).collect();
    keys.sort_by_key(|it| (it.shard, it.key));
    let merges = members.len() == 1 || !mutants::is_on(Mutant::FirstAccess);
    keys.dedup_by(|next, first| {
        let is_same = next.shard == first.shard && next.key == first.key;
        if is_same && merges {
            first.access.merge(next.access);
        }
        is_same
    });
    keys
}

/// Splits the result of [`keys_of`] into shards.
pub(crate) fn by_shard<'a, 'k>(keys: &'a [KeyUse<'k>]) -> impl Iterator<Item = (ShardId, &'a [KeyUse<'k>])> {
    keys.chunk_by(|a, b| a.shard == b.shard).map(|part| (part[0].shard, part))
}

/// The keys as a Prepare lists them.
pub(crate) fn owned(keys: &[KeyUse<'_>]) -> Vec<(Vec<u8>, Access)> {
    keys.iter().map(|it| (it.key.to_vec(), it.access)).collect()
}
