//! The bounds of the models of cluster snapshots, and the operations of clients.

use kvstore::command::{Request, ShardId};
use kvstore::limits::Limits;
use kvstore::store::Store;
use paxos::codec;

use crate::txn::bounds::{SHARDS, append_to, single, transaction};

/// The keys, by shard.
pub const KEYS: [&str; SHARDS as usize] = ["d", "a"];
/// Maximum time for which a group stays closed, in ms.
pub const HOLD_MS: u64 = 1;

/// An operation of a client. A write appends its own number, so a value tells which writes it has, and their
/// order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Appends to the key of a shard.
    Append(usize),
    /// Appends to both keys in one transaction, whose home is shard 0. Several of these arrive in one batch,
    /// and form a bundle.
    AppendBoth,
    /// Reads the key of a shard.
    Get(usize),
}

impl Operation {
    /// The request of the operation with this number. `None` for a read.
    pub(crate) fn request(self, number: usize) -> Option<Request> {
        let client = 2 + number as u128;
        match self {
            Operation::Append(shard) => Some(single(client, KEYS[shard], digit(number))),
            Operation::AppendBoth => {
                Some(transaction(client, KEYS.map(|key| append_to(key, digit(number))).to_vec()))
            }
            Operation::Get(_) => None,
        }
    }

    /// The shard whose owner is asked.
    pub(crate) fn shard(self) -> usize {
        match self {
            Operation::Append(shard) | Operation::Get(shard) => shard,
            Operation::AppendBoth => 0,
        }
    }
}

/// The numbers of the operations that arrive in one batch with this one, including its own.
pub(crate) fn batch_with(ops: &[Operation], number: usize) -> impl Iterator<Item = usize> {
    (0..ops.len())
        .filter(move |other| *other == number || [ops[number], ops[*other]] == [Operation::AppendBoth; 2])
}

/// The log entries of that batch.
pub(crate) fn entries_with(ops: &[Operation], number: usize) -> Vec<Vec<u8>> {
    batch_with(ops, number)
        .filter_map(|number| ops[number].request(number))
        .map(|request| codec::encode(&request))
        .collect()
}

/// The digit that the operation with this number appends.
pub(super) fn digit(number: usize) -> u8 {
    b'0' + number as u8
}

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The operations of clients. Each may begin at any time.
    pub ops: &'static [Operation],
    /// Number of coordinators. Each tries once.
    pub coordinators: usize,
    /// Whether a closed group may open by itself.
    pub timeouts: bool,
    /// Maximum number of Prepares that lock keys for a transaction that is already decided.
    pub late: u8,
    /// Whether the second group becomes active only during the search. The first one then begins with both shards.
    pub joins: bool,
    /// The shard that may move to the other group.
    pub moves: Option<usize>,
}

impl Bounds {
    /// A group at its beginning.
    pub fn store(&self, at: usize) -> Store {
        let owned = (0..SHARDS).filter(|shard| self.first_owner(usize::from(*shard)) == at).map(ShardId);
        Store::new(Limits::default(), SHARDS, &owned.collect::<Vec<_>>())
    }

    pub(super) fn first_owner(&self, shard: usize) -> usize {
        if self.joins { 0 } else { shard }
    }

    /// The groups that may ever serve a shard.
    pub(super) fn owners(&self, shard: usize) -> impl Iterator<Item = usize> + use<> {
        let first = self.first_owner(shard);
        [first].into_iter().chain((self.moves == Some(shard)).then_some(1 - first))
    }
}
