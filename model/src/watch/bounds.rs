//! The bounds of the model of watches, and the writes of clients.

use kvstore::command::{Op, ShardId};
use kvstore::limits::Limits;
use kvstore::query::{CHANGES_BYTES_MAX, WatchedKeys};
use kvstore::store::Store;

/// The only shard.
pub const SHARD: ShardId = ShardId(0);
/// The keys, ascending. Both exist at the beginning.
pub const KEYS: [&str; 2] = ["a", "b"];
/// Size of each value, in bytes. Two values fit into no answer, page or chunk, so these are cut off as they are in a
/// large shard.
const VALUE_BYTES: usize = CHANGES_BYTES_MAX / 2 + 1;

/// A write of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    /// It writes a value that consists of the version that it will get.
    Put,
    /// It deletes the key, which must exist.
    Delete,
}

impl Write {
    pub(super) fn op(self, key: usize, version: u64) -> Op {
        let key = KEYS[key].into();
        match self {
            Write::Put => Op::Put { key, value: vec![version as u8; VALUE_BYTES] },
            Write::Delete => Op::Delete { key },
        }
    }
}

/// The keys that the client watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// Both keys.
    Both,
    /// Only the first key.
    First,
}

impl Scope {
    pub(super) const ALL: [Scope; 2] = [Scope::Both, Scope::First];

    pub(super) fn keys(self) -> WatchedKeys {
        match self {
            Scope::Both => WatchedKeys::Prefix(Vec::new()),
            Scope::First => WatchedKeys::Key(KEYS[0].into()),
        }
    }

    pub(super) fn contains(self, key: usize) -> bool {
        self == Scope::Both || key == 0
    }
}

/// The size of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The writes of each key, in order. Those of different keys come in any order.
    pub writes: [&'static [Write]; KEYS.len()],
    /// Maximum number of changes in the changelog.
    pub kept: u64,
    /// Whether the shard moves to the other group.
    pub moves: bool,
}

impl Bounds {
    /// A group at its beginning.
    pub fn store(&self, at: usize) -> Store {
        let limits = Limits { handoff_freeze_lag: 1, ..Limits::default() };
        Store::new(limits, 1, if at == 0 { &[SHARD] } else { &[] })
    }

    /// The version of the last write.
    pub(super) fn last_version(&self) -> u64 {
        self.writes.iter().map(|writes| 1 + writes.len() as u64).sum()
    }
}
