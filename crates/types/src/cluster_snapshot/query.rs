//! Reads of a group's part of a cluster snapshot, and their answers. That part never changes, so any replica
//! that has it may answer.

use base::ids::{ClientId, LogTime};
use bincode::{Decode, Encode};

use crate::ids::{Epoch, ShardId};
use crate::mirror::{MirrorAnswer, MirrorQuery};
use crate::session::SessionRow;
use crate::txn::Decision;

/// A read of a group's part of a cluster snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClusterSnapshotQuery {
    /// The copies of shards.
    Summary,
    /// The next committed transactions that some participant may not have installed.
    Commits {
        /// Home shard and number of the last transaction seen.
        after: Option<(ShardId, u64)>,
    },
    /// The next keys of several shards, in key order.
    Entries {
        /// The shards, in ascending order.
        shards: Vec<ShardId>,
        /// Only keys with this prefix are returned.
        prefix: Vec<u8>,
        /// The last key seen.
        after: Option<Vec<u8>>,
        /// Whether to leave out the values.
        keys_only: bool,
    },
    /// The next rows of a shard's session table.
    Sessions {
        /// The shard.
        shard: ShardId,
        /// The last client seen.
        after: Option<ClientId>,
    },
    /// A read of a mirror.
    Mirror(MirrorQuery),
}

/// The answer to the [`ClusterSnapshotQuery`] of the same name. Each page has a flag that says whether it is the last one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClusterSnapshotAnswer {
    /// The copies of shards.
    Summary(Summary),
    /// A page of transactions.
    Commits(Vec<Commit>, bool),
    /// A page of keys.
    Entries(Vec<Entry>, bool),
    /// A page of session rows.
    Sessions(Vec<(ClientId, SessionRow)>, bool),
    /// This replica doesn't have the cluster snapshot. Another one may.
    Gone,
    /// The answer for a mirror.
    Mirror(MirrorAnswer),
}

/// A summary of a group's part of a cluster snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Summary {
    /// The group's log time.
    pub log_time: LogTime,
    /// The copies that served or were frozen.
    pub copies: Vec<CopySummary>,
}

/// A copy of a shard at a cluster snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CopySummary {
    /// The shard.
    pub shard: ShardId,
    /// Epoch from which the copy served.
    pub epoch: Epoch,
    /// Version of its last write.
    pub revision: u64,
    /// Number of keys.
    pub keys: u64,
    /// Numbers of the locks that transactions held.
    pub locks: Vec<u64>,
}

/// A decided transaction whose participants haven't all acknowledged the decision.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Commit {
    /// The shard that coordinates the transaction.
    pub home: ShardId,
    /// Number of the transaction in that shard.
    pub number: u64,
    /// The decision for each of these participants.
    pub pending: Vec<(ShardId, Decision)>,
}

/// A key in a snapshot or a backup.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The value. Empty if only keys were requested.
    pub value: Vec<u8>,
    /// Version of the value. 0 if a transaction had committed it, but its shard hadn't given it a version yet.
    pub version: u64,
    /// The time that was left until the key expires, in ms. At least 1.
    pub ttl_ms: Option<u64>,
}

impl Entry {
    /// Size of the key and the value, in bytes.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }
}
