//! The bounds of the models of transactions.

use kvstore::command::{Op, Request, ShardId};
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::store::Store;
use kvstore::txn::{Txn, TxnOp};

use crate::bugs::Bug;
use crate::groups;

/// Number of shards, one per group.
pub const SHARDS: u16 = 2;
/// Maximum number of operations of clients.
pub const OPS_MAX: usize = 3;

/// The group that serves a shard at the beginning. Group 1 has the keys `a` and `b`, group 2 has `d`.
pub fn first_owner(shard: ShardId) -> usize {
    usize::from(shard.0 == 0)
}

/// The shard of a key.
pub fn shard_of_key(key: &[u8]) -> ShardId {
    shard_of(key, SHARDS)
}

/// The only request of a client. It goes to the shard of its first key.
fn request(client: u128, op: Op) -> Request {
    let first = match &op {
        Op::Txn(txn) => txn.first_key(),
        op => op.key(),
    };
    Request { shard: shard_of_key(first.unwrap_or_default()), ..groups::request(client, 1, op) }
}

/// A transaction of these steps. The lower the id of the client, the older is the transaction.
pub fn transaction(client: u128, then: Vec<TxnOp>) -> Request {
    request(client, Op::Txn(Box::new(Txn { then, ..Txn::default() })))
}

/// A write outside of any transaction.
pub fn single(client: u128, key: &str, byte: u8) -> Request {
    request(client, Op::Append { key: key.into(), value: vec![byte] })
}

/// A step that appends one byte.
pub fn append_to(key: &str, byte: u8) -> TxnOp {
    TxnOp::Append { key: key.into(), value: vec![byte] }
}

/// A step that reads.
pub fn get(key: &str) -> TxnOp {
    TxnOp::Get { key: key.into() }
}

/// Whether a request changes nothing, so that its answer isn't remembered.
pub fn only_reads(request: &Request) -> bool {
    matches!(&request.op, Op::Txn(txn) if txn.is_read_only())
}

/// The rules for transactions that both groups follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    /// Those of a real group from its first transaction with another group on.
    Bundles,
    /// Those before it, which old logs need.
    Legacy,
}

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The requests of clients. Each may arrive at any time.
    pub ops: Vec<Request>,
    /// Maximum number of times that each request has an effect, through a retry or a duplicate.
    pub tries: [u8; OPS_MAX],
    /// Maximum number of attempts that are given up because they take too long.
    pub expires: u8,
    /// Whether a leader may forget an aborted attempt before all participants have learnt of it.
    pub forgets: bool,
    /// Maximum number of Prepares that lock keys for an attempt that is already over. Each such lock has a
    /// new number, so without this bound there would be infinitely many states.
    pub late: u8,
    /// The shards of which one may move to the other group.
    pub moves: &'static [ShardId],
    /// Whether the move may be cancelled.
    pub cancels: bool,
    /// The rules of the groups.
    pub rules: Rules,
    /// A seeded bug.
    pub bug: Option<Bug>,
}

impl Bounds {
    /// A group at its beginning.
    pub fn store(&self, at: usize) -> Store {
        let owned: Vec<_> = (0..SHARDS).map(ShardId).filter(|shard| first_owner(*shard) == at).collect();
        match self.rules {
            Rules::Bundles => Store::new(Limits::default(), SHARDS, &owned),
            Rules::Legacy => Store::without_bundles(Limits::default(), SHARDS, &owned),
        }
    }

    /// The keys that the requests name, ascending.
    pub fn keys(&self) -> Vec<Vec<u8>> {
        let mut keys: Vec<Vec<u8>> = self.ops.iter().flat_map(keys).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// Whether a transaction must wait for a bundle while the attempt of another one is undecided.
    pub fn queues(&self) -> bool {
        let homes: Vec<_> =
            self.ops.iter().filter(|op| matches!(op.op, Op::Txn(_))).map(|op| op.shard).collect();
        let share_a_home = (1..homes.len()).any(|at| homes[..at].contains(&homes[at]));
        self.rules == Rules::Bundles && share_a_home
    }

    /// Whether a shard may move, so that messages and requests may arrive at either group.
    pub fn strays(&self) -> bool {
        !self.moves.is_empty()
    }
}

/// The keys that a request names.
pub fn keys(request: &Request) -> Vec<Vec<u8>> {
    match &request.op {
        Op::Txn(txn) => txn.accesses().into_keys().map(<[u8]>::to_vec).collect(),
        op => op.key().map(<[u8]>::to_vec).into_iter().collect(),
    }
}
