//! The bounds of the models of bundles.

use kvstore::command::{Op, Request, ShardId};
use kvstore::key::shard_of;

use crate::groups;

/// Number of shards.
pub const SHARDS: u16 = 4;
/// The prefix of the tenant that has all keys.
pub(super) const PREFIX: &str = "t/";
/// The names of the keys. Only `d` and `e` share a shard.
pub(super) const NAMES: [char; 5] = ['a', 'b', 'c', 'd', 'e'];

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Number of groups: 2 or 3. The first has the keys `a` and `b`, the second `c`, and the last `d` and `e`.
    pub groups: usize,
    /// Operations within one group that run before the search.
    pub before: Vec<Op>,
    /// The operations of clients, oldest first. Any of them may arrive in one batch.
    pub ops: Vec<Op>,
    /// Age of their requests at the beginning, in ms of log time.
    pub age_ms: u64,
    /// Maximum number of times that each fault happens.
    pub faults: Faults,
    /// The key whose shard may move to the next group.
    pub moves: Option<char>,
    /// The key whose shard a mirror may pause and resume.
    pub pauses: Option<char>,
    /// Whether the groups begin without bundles, and each turns them on at any time.
    pub upgrades: bool,
    /// Maximum size of the values that a transaction reads or writes, in bytes.
    pub txn_bytes: u64,
    /// Number of keys that each group may add.
    pub allowance: u64,
    /// The situation that the model must reach.
    pub reaches: Situation,
}

impl Bounds {
    /// The index of the group that serves a shard at the beginning.
    pub(super) fn first_owner(&self, shard: ShardId) -> usize {
        usize::from(shard.0.saturating_sub(1)).min(self.groups - 1)
    }

    /// The index of the group that serves a shard after its move.
    pub(super) fn next_owner(&self, shard: ShardId) -> usize {
        (self.first_owner(shard) + 1) % self.groups
    }
}

/// A number for each fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Faults {
    /// A request arrives again before it is executed.
    pub retries: u8,
    /// A copy of a message or of its answer arrives at any later time.
    pub delays: u8,
    /// An attempt takes too long.
    pub timeouts: u8,
    /// The next bundle stops waiting for an undecided one.
    pub overlaps: u8,
}

/// The fate of a transaction whose bundle is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Situation {
    /// It runs, and so does another transaction.
    Shared,
    /// It is refused, while another transaction runs.
    Loser,
    /// It returns to the queue.
    Deferred,
}

/// The shard of the key with this name.
pub(super) fn shard(name: char) -> ShardId {
    ShardId((name as u16 - 'a' as u16).min(SHARDS - 1))
}

/// The key with this name.
pub(crate) fn key(name: char) -> Vec<u8> {
    let mut keys = (0..100).map(|number| format!("{PREFIX}{name}{number}").into_bytes());
    keys.find(|key| shard_of(key, SHARDS) == shard(name)).expect("each shard has some of a hundred keys")
}

/// The only request of a client. The lower the number, the older it is.
pub(super) fn request(number: usize, op: &Op) -> Request {
    let first = if let Op::Txn(txn) = op { txn.first_key() } else { op.key() };
    Request {
        shard: shard_of(first.unwrap_or_default(), SHARDS),
        ..groups::request(2 + number as u128, 1, op.clone())
    }
}
