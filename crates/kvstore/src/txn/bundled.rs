//! A client's transaction from its arrival until its reply, and the keys that it uses. If it needs locks, it waits in
//! the queue of its group, and then becomes part of a bundle.

use std::sync::Arc;

use bincode::{Decode, Encode};
use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::key::shard_of;
use crate::session::Head;
use crate::txn::{Access, Age, Txn};

/// A transaction with everything that the queue and a bundle need to run it and to reply to it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Bundled {
    /// The fields of its request that the session table needs.
    pub(crate) head: Head,
    /// Number of log entries with this request: the original and its retries. Each gets a reply.
    pub(crate) attached: u32,
    pub(crate) txn: Arc<Txn>,
    pub(crate) wait: Wait,
}

/// The time that a transaction has spent in the queue, and the number of its waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Wait {
    /// Log time of its arrival.
    pub(crate) since: LogTime,
    /// Number of bundles that have deferred it, and so returned it to the queue.
    pub(crate) returns: u8,
    /// Whether it gets an attempt of its own. A shard has refused its last bundle, perhaps only because of the other
    /// transactions.
    pub(crate) runs_alone: bool,
}

/// A key or an encoded range, its shard, and the way in which one or more transactions use it.
#[derive(Clone, Copy)]
pub(crate) struct KeyUse<'a> {
    pub(crate) shard: ShardId,
    pub(crate) key: &'a [u8],
    pub(crate) access: Access,
}

impl<'a> KeyUse<'a> {
    fn place(&self) -> (ShardId, bool, &'a [u8]) {
        (self.shard, self.access.is_range, self.key)
    }
}

impl Bundled {
    pub(crate) fn age(&self) -> Age {
        Age { sent_at: self.head.sent_at, client: self.head.client, sequence: self.head.sequence }
    }

    /// The shard of its first key, which stores the reply.
    pub(crate) fn home(&self, shards: u16) -> ShardId {
        shard_of(self.txn.first_key().unwrap_or_default(), shards)
    }

    /// The shard of each key, and the shards of each range. A shard may appear several times.
    pub(crate) fn shards(&self, shards: u16) -> impl Iterator<Item = ShardId> {
        self.txn.shards(shards)
    }
}

/// The keys of these transactions, without duplicates, ordered by shard and key. A key counts as read if any of them
/// reads it, and as written if any of them may write it. The ranges of a shard follow its keys.
pub(crate) fn keys_of(txns: &[Bundled], shards: u16) -> Vec<KeyUse<'_>> {
    let uses = txns.iter().flat_map(|bundled| bundled.txn.uses());
    let mut keys: Vec<_> =
        uses.map(|(key, access)| KeyUse { shard: shard_of(key, shards), key, access }).collect();
    for (locked, key, _) in txns.iter().flat_map(|bundled| bundled.txn.ranges()) {
        keys.extend(locked.range.shards(shards).map(|shard| KeyUse { shard, key, access: Access::RANGE }));
    }
    keys.sort_by_key(KeyUse::place);
    keys.dedup_by(|next, first| {
        let is_same = next.place() == first.place();
        if is_same && !first.access.is_range && !(mutants::is_on(Mutant::FirstAccess) && txns.len() > 1) {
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

/// Copies keys into the form that a Prepare has.
pub(crate) fn owned(keys: &[KeyUse<'_>]) -> Vec<(Vec<u8>, Access)> {
    keys.iter().map(|used| (used.key.to_vec(), used.access)).collect()
}
