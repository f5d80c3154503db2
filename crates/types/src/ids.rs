//! Identifiers of shards, epochs, ShardMaps and groups.

use std::fmt;

use base::ids::{Generation, GroupId};
use bincode::{Decode, Encode};

/// The shardmaster's own group. It serves no shard.
pub const SHARDMASTER: GroupId = GroupId(0);

/// A part of the key space. Shards are numbered from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ShardId(pub u16);

/// Identifies a copy of a shard and fences older ones. The shardmaster assigns a new epoch with each move.
/// Epochs increase, are never reused, and may have gaps. The first copies in a cluster have epoch 1; 0 means
/// no copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Epoch(pub u64);

/// The number of a ShardMap, starting at 1. ShardMaps are kept forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ConfigNum(pub u64);

/// A group with its generation. A group that leaves and joins again has another generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct GroupRef {
    /// The group's id.
    pub group: GroupId,
    /// The number of the ShardMap that the group's Join created.
    pub generation: Generation,
}

/// The group that serves a shard, and the epoch of its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Owner {
    /// The group.
    pub group: GroupRef,
    /// The epoch of the group's copy.
    pub epoch: Epoch,
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {}", self.0)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

impl fmt::Display for GroupRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.group, self.generation.0)
    }
}
