//! The reasons why the shardmaster rejects a command. A rejected command has no effect.

use bincode::{Decode, Encode};
use paxos::ids::{GroupId, NodeId};

use crate::ids::{SHARDMASTER, ShardId};
use crate::tenants::TenantError;

/// The name of a group in messages.
pub fn group_name(group: GroupId) -> String {
    if group == SHARDMASTER { "the shardmaster's group".to_string() } else { format!("group {}", group.0) }
}

/// Why a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
pub enum Refusal {
    /// The bytes aren't a valid request.
    #[error("this release can't read the request")]
    Invalid,
    /// The request id was already used for another request.
    #[error("this request id was used for another request")]
    IdReused,
    /// Group 0 is reserved for the shardmaster.
    #[error("group 0 is reserved for the shardmaster")]
    ReservedGroup,
    /// The group doesn't exist.
    #[error("there is no group {}", .0.0)]
    UnknownGroup(GroupId),
    /// The shard doesn't exist.
    #[error("there is no shard {}: the cluster has {shards} shards, numbered from 0", .shard.0)]
    UnknownShard {
        /// The shard in the command.
        shard: ShardId,
        /// Number of shards in the cluster.
        shards: u16,
    },
    /// The node has never registered.
    #[error("node {} hasn't registered: start it, or check its id", .0.0)]
    UnknownNode(NodeId),
    /// Join: the group already exists with different members.
    #[error("group {} already exists with different members", .0.0)]
    GroupExists(GroupId),
    /// Join: the group is leaving, and has the order to accept no more shards.
    #[error("group {} is being removed: wait until it is gone, then join it again", .0.0)]
    GroupRetiring(GroupId),
    /// Move or Swap: the group is still joining. Shards can be moved only to active groups.
    #[error("group {} isn't active yet: it hasn't elected a leader", .0.0)]
    GroupJoining(GroupId),
    /// Move or Swap: the group is leaving. Shards can be moved only to active groups.
    #[error("group {} is leaving", .0.0)]
    GroupLeaving(GroupId),
    /// Leave: there is no other active group that could take the shards.
    #[error("group {} can't leave: there is no other active group; add one, or let a leaving one join again", .0.0)]
    LastActiveGroup(GroupId),
    /// The maximum number of groups has been reached.
    #[error("there are {max} groups already, which is the most")]
    TooManyGroups {
        /// The limit.
        max: u64,
    },
    /// The number of replicas is outside the limits.
    #[error("a group has 1 to {max} replicas, not {count}")]
    ReplicaCount {
        /// The number of nodes in the command.
        count: u64,
        /// The limit.
        max: u64,
    },
    /// The command contains a node twice.
    #[error("node {} is named twice", .0.0)]
    DuplicateNode(NodeId),
    /// A Move without shards, or a Swap of two shards that are assigned to the same group.
    #[error("there is nothing to move")]
    NothingToMove,
    /// The node is a member of a group with an earlier data directory.
    #[error("node {} is a member of group {} with another data directory", .node.0, .group.0)]
    OtherIncarnation {
        /// The node.
        node: NodeId,
        /// The group.
        group: GroupId,
    },
    /// The maximum number of nodes has been reached.
    #[error("there are {max} nodes already, which is the most")]
    TooManyNodes {
        /// The limit.
        max: u64,
    },
    /// An address is too long.
    #[error("an address is longer than {max} bytes")]
    AddressTooLong {
        /// The limit, in bytes.
        max: u64,
    },
    /// The tolerance in the policy is outside the limits.
    #[error("the tolerance must be between 1 and 1000 percent")]
    Tolerance,
    /// The node was replaced by another one, or was a member of a group with another data directory.
    #[error("node {} was removed: start it with an empty data directory and a new id", .0.0)]
    Former(NodeId),
    /// The node that should replace another one is a member of one of its groups.
    #[error("node {} is already a member of {}", .node.0, group_name(*group))]
    MemberAlready {
        /// The node.
        node: NodeId,
        /// The group.
        group: GroupId,
    },
    /// A change was planned for other desired members than the group has now.
    #[error("the members of {} were changed in the meantime", group_name(*.0))]
    OutdatedPlan(GroupId),
    /// A table of tenants is invalid or outdated.
    #[error(transparent)]
    Tenants(TenantError),
}
