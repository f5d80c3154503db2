//! The reads of a mirror in a cluster snapshot or in the present state of a group, and their answers.

use base::ids::ClientId;
use bincode::{Decode, Encode};

use crate::cluster_snapshot::ClusterSnapshotId;
use crate::handoff::Item;
use crate::ids::ShardId;
use crate::limits::Limits;
use crate::mirror::{MirrorState, ShardReport};

/// Identifies a record in its shard. Pairs come before session rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum RecordKey {
    /// A pair.
    Pair(Vec<u8>),
    /// A session row.
    Session(ClientId),
}

impl RecordKey {
    /// The key of an item; `None` if the item isn't a record.
    pub fn of(item: &Item) -> Option<RecordKey> {
        match item {
            Item::Key { key, .. } => Some(RecordKey::Pair(key.clone())),
            Item::Row { client, .. } => Some(RecordKey::Session(*client)),
            Item::Record { .. }
            | Item::ShardTime(_)
            | Item::Change(_)
            | Item::Changelog { .. }
            | Item::Mirror(_) => None,
        }
    }
}

/// A read of a mirror. It is invalid if it names a shard that the group didn't hold.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MirrorQuery {
    /// The next records that differ from those in another cluster snapshot. Removed ones have no value.
    Delta {
        /// The other cluster snapshot, in which the group must have held the shards too. `None` stands for empty shards.
        base: Option<ClusterSnapshotId>,
        /// The shards, in ascending order.
        shards: Vec<ShardId>,
        /// The last record seen.
        after: Option<(ShardId, RecordKey)>,
    },
    /// The reports of all shards, and the limits.
    Reports,
    /// The hashes of the next records of a shard.
    Hashes {
        /// The shard.
        shard: ShardId,
        /// The last record seen.
        after: Option<RecordKey>,
    },
    /// The first of these records, as many as fit into a page. Absent ones have no value.
    Records {
        /// The shard.
        shard: ShardId,
        /// The records.
        keys: Vec<RecordKey>,
    },
    /// The next changes in the changelogs of these shards, each after a version.
    Changes(Vec<(ShardId, u64)>),
    /// The newest state of any shard.
    Newest,
}

/// The answer to a [`MirrorQuery`]. Each page has a flag that says whether it is the last one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MirrorAnswer {
    /// To `Delta`, `Records` and `Changes`.
    Records(Vec<(ShardId, Item)>, bool),
    /// To `Reports`.
    Reports(Vec<ShardReport>, Box<Limits>),
    /// To `Hashes`.
    Hashes(Vec<(RecordKey, u128)>, bool),
    /// To `Newest`. `None` if the group has no shard.
    Newest(Option<Box<MirrorState>>),
}
