//! Data that a store keeps beside its replicated state: the rules, budgets and lock changes of the present batch, and the
//! messages that have become due. Equality ignores it, a clone has none, and losing it between two batches does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use paxos::rsm::room::Room;

use crate::legacy::Rules;
use crate::txn::TxnDuty;
use shardmaster::ids::ShardId;

/// Maximum number of due messages that are kept. The node takes them after it has applied entries, so the limit only
/// bounds the memory of a burst. The exact value is harmless: the leader finds the other messages at its next poll.
const DUE_MAX: usize = 4096;

/// A value that isn't part of the state.
#[derive(Default)]
pub(crate) struct Ephemeral<T>(T);

/// Messages about transactions that have become due since the last call of `take`, in this order. They let
/// the leader act at once instead of at its next poll.
pub(crate) type Due = Ephemeral<Vec<TxnDuty>>;

impl Due {
    pub(crate) fn push(&mut self, duty: TxnDuty) {
        if self.0.len() < DUE_MAX {
            self.0.push(duty);
        }
    }

    pub(crate) fn take(&mut self) -> Vec<TxnDuty> {
        std::mem::take(&mut self.0)
    }
}

/// The rules and the room of the last batch, and its changes to locks, for reads that have been waiting since before it.
/// `apply` uses only what the same batch has set, so all replicas agree.
pub(crate) type LastBatch = Ephemeral<Batch>;

#[derive(Default)]
pub(crate) struct Batch {
    rules: Rules,
    /// Number of deadlines that the batch may have set.
    deadlines: usize,
    /// Size of the large values that requests have used after waiting for a lock, in bytes.
    resumed_bytes: u64,
    room: Option<Room>,
    /// The growth so far, in bytes, by [`Room::voters`].
    spent: BTreeMap<u64, u64>,
    /// The locks that the batch has granted, by shard and number.
    granted: BTreeSet<(ShardId, u64)>,
    /// Whether the batch is known to have unlocked nothing.
    unlocked_none: bool,
    /// Whether a batch was applied before this one. A state restored from a snapshot may have fewer locks
    /// than the state in which a read began to wait.
    follows: bool,
}

impl LastBatch {
    pub(crate) fn begin(&mut self, rules: Rules, room: Option<Room>) {
        self.0.rules = rules;
        self.0.deadlines = 0;
        self.0.resumed_bytes = 0;
        self.0.room = room;
        self.0.spent.clear();
        self.0.granted.clear();
        self.0.unlocked_none = self.0.follows;
        self.0.follows = true;
    }

    pub(crate) fn rules(&self) -> Rules {
        self.0.rules
    }

    pub(crate) fn start_bundles(&mut self) {
        self.0.rules.start_bundles();
    }

    pub(crate) fn deadlines(&self) -> usize {
        self.0.deadlines
    }

    pub(crate) fn add_deadlines(&mut self, count: usize) {
        self.0.deadlines += count;
    }

    pub(crate) fn resumed_bytes(&self) -> u64 {
        self.0.resumed_bytes
    }

    pub(crate) fn add_resumed(&mut self, bytes: u64) {
        self.0.resumed_bytes += bytes;
    }

    /// Whether the leader has said that commits of transactions may take all of this room.
    pub(crate) fn has_empty_share(&self, room: &Room) -> bool {
        room.share_bytes == 0 && !self.0.rules.ignores_empty_share()
    }

    pub(crate) fn room(&self) -> Option<Room> {
        self.0.room
    }

    /// The growth on the voters of this room, in bytes.
    pub(crate) fn spent(&self, room: &Room) -> u64 {
        self.0.spent.get(&room.voters).copied().unwrap_or_default()
    }

    /// Whether the share has this many bytes left. The first request may overdraw it, or a large one would starve.
    pub(crate) fn has_share(&self, room: &Room, bytes: u64) -> bool {
        self.spent(room) == 0 || self.spent(room) + bytes <= room.share_bytes
    }

    pub(crate) fn spend(&mut self, room: &Room, bytes: u64) {
        *self.0.spent.entry(room.voters).or_default() += bytes;
    }

    pub(crate) fn note_grant(&mut self, shard: ShardId, lock: u64) {
        self.0.granted.insert((shard, lock));
    }

    pub(crate) fn unlock(&mut self) {
        self.0.unlocked_none = false;
    }

    /// Whether everything that was locked before the last batch still is.
    pub(crate) fn unlocked_none(&self) -> bool {
        self.0.unlocked_none
    }

    pub(crate) fn granted_none(&self) -> bool {
        self.0.granted.is_empty()
    }

    pub(crate) fn has_granted(&self, shard: ShardId, lock: u64) -> bool {
        self.0.granted.contains(&(shard, lock))
    }
}

impl<T: Default> Clone for Ephemeral<T> {
    fn clone(&self) -> Ephemeral<T> {
        Ephemeral::default()
    }
}

impl<T> PartialEq for Ephemeral<T> {
    fn eq(&self, _other: &Ephemeral<T>) -> bool {
        true
    }
}

impl<T> Eq for Ephemeral<T> {}

impl<T> fmt::Debug for Ephemeral<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("beside the state")
    }
}
