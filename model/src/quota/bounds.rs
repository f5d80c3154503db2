//! The bounds of a model of quotas.

use kvstore::command::{Op, Request, ShardId};
use kvstore::txn::{Txn, TxnOp};
use paxos::codec;

use crate::cluster_snapshot::bounds::KEYS;
use crate::groups::{GROUPS, request};

/// The prefix of the tenant.
pub(super) const PREFIX: &str = "t/";
/// Its maximum number of keys.
pub const LIMIT: usize = 2;

/// The bounds. At the start, the first coordinator has granted all room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The writes, each of another client. Each may be retried at any time.
    pub writes: &'static [Write],
    /// Number of rounds that each coordinator may begin.
    pub rounds: &'static [u8],
    /// Number of times that shard 1 moves to the other group.
    pub moves: u8,
    /// Whether the first group has both shards, and the second one joins.
    pub joins: bool,
}

/// A write of the tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    /// Adds a key to this shard.
    Put(u16),
    /// Adds two keys to this shard.
    PutTwo(u16),
    /// Adds a key to the other shard, in a transaction with this home shard.
    PutFrom(u16),
    /// The same in a bundle of three transactions. The second overwrites the key, and the third adds another one.
    BundleFrom(u16),
    /// Deletes the key of the first write, which is in shard 0.
    Delete,
}

/// The key of the write with this number.
pub(super) fn key(shard: u16, number: usize) -> Vec<u8> {
    format!("{PREFIX}{{{}}}{number}", KEYS[usize::from(shard)]).into()
}

impl Write {
    pub(super) fn request(self, number: usize) -> Request {
        let put = |shard, number| TxnOp::Put { key: key(shard, number), value: Vec::new() };
        let txn = |then| Op::Txn(Box::new(Txn { then, ..Txn::default() }));
        let (home, op) = match self {
            Write::Put(shard) => (shard, Op::Put { key: key(shard, number), value: Vec::new() }),
            Write::PutTwo(shard) => (shard, txn(vec![put(shard, number), put(shard, number + 10)])),
            Write::PutFrom(home) | Write::BundleFrom(home) => {
                (home, txn(vec![TxnOp::Get { key: key(home, number) }, put(1 - home, number)]))
            }
            Write::Delete => (0, Op::Delete { key: key(0, 0) }),
        };
        Request { shard: ShardId(home), ..request(10 + number as u128, 1, op) }
    }

    /// The entries of the batch in which the write arrives.
    pub(super) fn entries(self, number: usize) -> Vec<Vec<u8>> {
        let first = self.request(number);
        let mut entries = vec![codec::encode(&first)];
        if let Write::BundleFrom(_) = self {
            let second = Request { op: first.op, ..self.request(number + 10) };
            entries.extend([second, self.request(number + 20)].iter().map(codec::encode));
        }
        entries
    }
}

impl Bounds {
    /// The number of keys that P16 allows. The last request of each group may overdraw its allowance.
    pub(super) fn keys_max(&self) -> usize {
        LIMIT + if self.writes.iter().any(|write| matches!(write, Write::PutTwo(_))) { GROUPS } else { 0 }
    }
}
