//! Orders of the shardmaster to groups, and the groups' reports. An order is a command in the receiving
//! group's log. The reply to this command is the report, which becomes a command in the shardmaster's log.
//! Both may be late, duplicated or lost. Each therefore names its epoch, and the shardmaster repeats an order
//! until it has the report.

use std::fmt;

use bincode::{Decode, Encode};

use crate::ids::{Epoch, GroupRef, ShardId};

/// An order to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Order {
    /// To a joining group: report `Active`, which shows that the group has a leader.
    Greet,
    /// To the destination: create a staging copy and pull the data. Reported as `Moved` once the copy serves.
    /// There is no earlier report.
    Stage {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
        /// The group that serves the shard now.
        from: GroupRef,
    },
    /// To the source, after `Moved`: drop the frozen copy. Reported as `Released`.
    Release {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// To the source: don't take part in this move. Reported as `Cancelled`, or as `Frozen` if it is too
    /// late.
    Cancel {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// To the destination: drop the staging copy. Reported as `Abandoned`, or as `Moved` if the copy already
    /// serves.
    Abandon {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// To the source, only after the destination reported `Abandoned`: serve again. Reported as `Cancelled`.
    Thaw {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// To a leaving group without shards: accept no more shards. Reported as `Retired`.
    Retire,
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Order::Greet => write!(f, "greet"),
            Order::Stage { shard, epoch, from } => write!(f, "stage {shard} {epoch} from {from}"),
            Order::Release { shard, epoch } => write!(f, "release {shard} {epoch}"),
            Order::Cancel { shard, epoch } => write!(f, "cancel {shard} {epoch}"),
            Order::Abandon { shard, epoch } => write!(f, "abandon {shard} {epoch}"),
            Order::Thaw { shard, epoch } => write!(f, "thaw {shard} {epoch}"),
            Order::Retire => write!(f, "retire"),
        }
    }
}

/// A group's answer to an order, based on its applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Report {
    /// The group has a leader.
    Active,
    /// The destination serves the shard.
    Moved {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// The source has dropped its copy.
    Released {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// The source serves the shard as before, and will never take part in this move.
    Cancelled {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// The source has frozen its copy, so only the destination can end the move.
    Frozen {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// The destination has no copy, and will never take part in this move.
    Abandoned {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
    },
    /// The group has no copy of any shard in any phase, and accepts none any more.
    Retired,
}
