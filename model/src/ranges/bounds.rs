//! The bounds of a model of ranges, and its keys and requests.

use kvstore::command::{Op, Request, ShardId};
use kvstore::key::shard_of;
use kvstore::pins::{Pin, PinId};
use kvstore::range::{KeyRange, Order};
use kvstore::txn::{Compare, Condition, Txn, TxnOp};

use crate::bugs::Bug;
use crate::groups;

/// Number of shards. Each begins in the group with its index.
pub(super) const SHARDS: u16 = 2;
/// The names of all keys, in the order of the keys. Their shards alternate: `a` is in shard 0, and `b` in shard 1. The range
/// contains all but `x` and `y`.
pub(super) const NAMES: [char; 6] = ['a', 'b', 'c', 'd', 'x', 'y'];
/// The time to live of a key that expires, in ms.
pub(super) const TTL_MS: u64 = 10;
/// The pin of [`Observer::Pin`].
pub(super) const PIN: Pin = Pin { id: PinId(1), user: None, lapse_ms: 300 };
/// The client id of the observer. It is younger than the first write and older than the others, so it both waits and loses.
pub(super) const OBSERVER: u128 = 11;
/// Number of keys that [`Write::Purge`] deletes: as many as a shard remembers.
const PURGED: usize = 16;

/// The bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The names of the keys that exist at first.
    pub present: &'static str,
    /// The one of them that expires. No write may use it.
    pub expires: Option<char>,
    /// The writes of each client. It sends the next one when it has the reply.
    pub writers: &'static [&'static [Write]],
    /// The client whose results are checked.
    pub observer: Observer,
    /// The shard that may move to the other group.
    pub moves: Option<ShardId>,
    /// Maximum number of each fault.
    pub faults: Faults,
    /// A bug in the code around the shipped code.
    pub bug: Option<Bug>,
}

/// A write. Each gives its keys a value that no other write has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    /// A plain put.
    Put(char),
    /// A plain delete.
    Delete(char),
    /// A transaction that deletes the first key, if it exists, and then puts the second.
    Rename(char, char),
    /// A transaction that puts both keys.
    PutBoth(char, char),
    /// A transaction that deletes so many keys outside of the range that shard 0 forgets its earlier removals.
    Purge,
}

/// A client that needs one moment of the range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observer {
    /// It reads once, without locks.
    Read(Shape),
    /// It reads one pair at a time and then the count, all without a pin, as under a hold.
    Pages,
    /// It pins the range, and reads the pin in each group.
    Pin,
    /// It runs a function once, as `Client::run` does. The function scans the range first.
    Run {
        /// The key that the function reads after the scan.
        gets: Option<char>,
        /// The key to which it appends.
        appends: char,
    },
}

/// The contents of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// All pairs of the range.
    Pairs,
    /// Its first pair in this order.
    First(Order),
    /// The number of its keys.
    Count,
    /// The keys `a` and `b`.
    Keys,
}

/// The number of each fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Faults {
    /// Requests that arrive again, also after their reply.
    pub retries: u8,
    /// Messages that the network keeps for later.
    pub delays: u8,
    /// Attempts that take too long.
    pub timeouts: u8,
    /// Times that enough log time passes in a group for the lock of a pin to lapse, and for the next bundle to begin.
    pub waits: u8,
    /// Groups that continue with a replica that is restored from its pages.
    pub restarts: u8,
}

impl Faults {
    /// No fault. Answers may be lost nevertheless.
    pub const NONE: Faults = Faults { retries: 0, delays: 0, timeouts: 0, waits: 0, restarts: 0 };
}

impl Write {
    /// The request of the write with this number.
    pub(super) fn request(self, number: usize) -> Request {
        let value = || vec![b'1' + number as u8];
        let put = |name| TxnOp::Put { key: key(name), value: value() };
        let txn = |compares, then| Op::Txn(Box::new(Txn { compares, then, ..Txn::default() }));
        let op = match self {
            Write::Put(name) => Op::Put { key: key(name), value: value() },
            Write::Delete(name) => Op::Delete { key: key(name) },
            Write::Rename(from, to) => txn(
                vec![Compare { key: key(from), condition: Condition::Present(true) }],
                vec![TxnOp::Delete { key: key(from) }, put(to)],
            ),
            Write::PutBoth(first, second) => txn(Vec::new(), vec![put(first), put(second)]),
            Write::Purge => txn(Vec::new(), purged_keys().map(|key| TxnOp::Delete { key }).collect()),
        };
        request(OBSERVER - 1 + 2 * number as u128, op)
    }
}

/// The only request of a client.
pub(super) fn request(client: u128, op: Op) -> Request {
    let first_key = if let Op::Txn(txn) = &op { txn.first_key() } else { op.key() };
    Request { shard: shard_of(first_key.unwrap_or_default(), SHARDS), ..groups::request(client, 1, op) }
}

/// The range that the observer reads.
pub(super) fn range() -> KeyRange {
    KeyRange::of_prefix(b"k")
}

/// The key with a name.
pub(super) fn key(name: char) -> Vec<u8> {
    let at = NAMES.iter().position(|other| *other == name).expect("the bounds use only these names");
    let prefix = if name < 'x' { format!("k{name}") } else { name.to_string() };
    keys_in(ShardId(at as u16 % SHARDS), prefix).next().expect("there are infinitely many")
}

/// The keys that [`Write::Purge`] deletes.
pub(super) fn purged_keys() -> impl Iterator<Item = Vec<u8>> {
    keys_in(ShardId(0), "p".into()).take(PURGED)
}

fn keys_in(shard: ShardId, prefix: String) -> impl Iterator<Item = Vec<u8>> {
    let keys = (0_u32..).map(move |number| format!("{prefix}{number}").into_bytes());
    keys.filter(move |key| shard_of(key, SHARDS) == shard)
}
