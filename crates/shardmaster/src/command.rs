//! The commands in the shardmaster's log, and the replies to them.

use bincode::{Decode, Encode};
use paxos::codec::{self, CodecError};
use paxos::ids::{ClientId, GroupId, NodeId, Sequence};
use paxos::quorum::Membership;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::RequestId;

use crate::group::NodeInfo;
use crate::ids::{ConfigNum, GroupRef, ShardId};
use crate::members::PlannedChange;
use crate::orders::Report;
use crate::refusal::Refusal;
use crate::tenants::TenantCommand;

/// Id of the reply if the bytes contain no request.
pub const NOBODY: RequestId = RequestId { client: ClientId(0), sequence: Sequence(0) };

/// A change, or a report of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Command {
    /// Adds a group with replicas on these nodes. It gets its part of the desired assignment immediately. The
    /// shards move there once its first leader has reported.
    Join {
        /// The group's id. It must not be in use, but may be that of a removed group.
        group: GroupId,
        /// The nodes of its replicas; 1 to 7 registered nodes.
        nodes: Vec<NodeId>,
    },
    /// Removes a group after its shards have moved away. A group that is still joining has no shards and is
    /// removed immediately.
    Leave {
        /// The group.
        group: GroupId,
    },
    /// Assigns shards to a group.
    Move {
        /// The shards. Duplicates are ignored.
        shards: Vec<ShardId>,
        /// The new group.
        to: GroupId,
    },
    /// Exchanges the desired groups of two shards. The number of shards per group doesn't change.
    Swap {
        /// The first shard.
        a: ShardId,
        /// The second shard.
        b: ShardId,
    },
    /// Registers the addresses of a node.
    Register(NodeInfo),
    /// The answer of a group to an order.
    Report {
        /// The group.
        from: GroupRef,
        /// The answer.
        report: Report,
    },
    /// Pauses or resumes moves. While paused no move starts, but moves in progress continue.
    SetPaused(bool),
    /// Sets the rebalancing policy.
    SetPolicy(Policy),
    /// Drains a node for maintenance, or ends that. A drained node leads no group that another member can
    /// lead. It keeps its replicas, and votes.
    SetDrained {
        /// A registered node.
        node: NodeId,
        /// Whether the node is drained.
        drained: bool,
    },
    /// Changes the members that a group should have.
    ChangeMembers {
        /// The group; 0 for the shardmaster's own.
        group: GroupId,
        /// Registered nodes that should become members. Members may be among them.
        add: Vec<NodeId>,
        /// Nodes that shouldn't be members any more. Others may be among them.
        remove: Vec<NodeId>,
    },
    /// Replaces a node by another one in all groups, including the shardmaster's own.
    ReplaceNode {
        /// The node that is removed for good.
        old: NodeId,
        /// A registered node, which is in none of these groups.
        new: NodeId,
    },
    /// Reports the present members of a group.
    ReportMembers {
        /// The group.
        group_ref: GroupRef,
        /// Its membership, according to its leader.
        present: Membership,
        /// Whether the disks of a majority hold this membership.
        saved: bool,
    },
    /// Makes changes of members that [`crate::placement`] has planned, all or none.
    Place {
        /// The changes.
        changes: Vec<PlannedChange>,
        /// A node that is removed for good. The changes must take it out of all groups that aren't leaving.
        removes: Option<NodeId>,
    },
    /// Sets whether a group keeps its members when replicas are spread.
    SetPinned {
        /// The group.
        group: GroupId,
        /// Whether it keeps them.
        pinned: bool,
    },
    /// About tenants.
    Tenants(TenantCommand),
    /// From the shardmaster's leader: this group doesn't answer. No effect if the group owns a shard. An active group
    /// becomes [suspended](crate::group::GroupState::Suspended). A leaving one is removed, unless a move to it is open.
    Suspend(GroupRef),
    /// From the shardmaster's leader: starts the moves of these [small shards](crate::small_moves), if they wait only for
    /// other moves between the same groups.
    StartMoves(Vec<ShardId>),
}

impl Command {
    /// The log entry formats that a release must support to read the command.
    pub fn formats(&self) -> Formats {
        match self {
            Command::Join { .. }
            | Command::Leave { .. }
            | Command::Move { .. }
            | Command::Swap { .. }
            | Command::Register(_)
            | Command::Report { .. }
            | Command::SetPaused(_)
            | Command::SetPolicy(_) => Formats::BASE,
            Command::SetDrained { .. } => Formats::DRAINED_NODES,
            Command::ChangeMembers { .. } | Command::ReplaceNode { .. } | Command::ReportMembers { .. } => {
                Formats::MEMBERS
            }
            Command::Place { .. } | Command::SetPinned { .. } => Formats::PLACEMENT,
            Command::Tenants(_) => Formats::TENANTS,
            Command::Suspend(_) | Command::StartMoves(_) => Formats::SUSPENSIONS,
        }
    }
}

/// The quantity that automatic rebalancing evens out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Measure {
    /// No automatic rebalancing: only Join, Leave, Move and Swap change the assignment.
    #[default]
    Off,
    /// The number of shards of each group.
    Count,
    /// The operations per second of each group.
    Load,
}

/// The policy for automatic rebalancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Policy {
    /// The quantity that is evened out.
    pub measure: Measure,
    /// Maximum load of the busiest group above the mean, in percent; 1 to 1000.
    pub tolerance_percent: u32,
    /// Minimum time between two changes, in ms.
    pub cooldown_ms: u64,
    /// No shard is moved while the 99th percentile of the clients' latency is above this, in microseconds.
    pub p99_max_us: u64,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy { measure: Measure::Off, tolerance_percent: 20, cooldown_ms: 10_000, p99_max_us: 50_000 }
    }
}

/// A request in the shardmaster's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// Identifies the request across all retries. A retry gets the reply to the first attempt.
    pub id: RequestId,
    /// The command.
    pub command: Command,
}

/// A change of a shard's desired group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ShardChange {
    /// The shard.
    pub shard: ShardId,
    /// The previous desired group.
    pub from: GroupId,
    /// The new desired group.
    pub to: GroupId,
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Reply {
    /// The reply to Join, Leave, Move and Swap.
    Changed {
        /// The new ShardMap, or the latest one if there was nothing to change.
        config: ConfigNum,
        /// Whether there was nothing to change.
        already: bool,
        /// The changed shards, in ascending order.
        changes: Vec<ShardChange>,
    },
    /// The reply to all other commands, including reports without effect.
    Done,
    /// The command was rejected and had no effect.
    Refused(Refusal),
}

type Parts = (ClientId, Sequence, Command);

impl Request {
    /// Encodes the request for a batch.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(&(self.id.client, self.id.sequence, self.command.clone()))
    }

    /// Decodes the bytes from [`Request::encode`].
    ///
    /// # Errors
    /// [`CodecError`] if the bytes aren't a valid request.
    pub fn decode(bytes: &[u8]) -> Result<Request, CodecError> {
        let (client, sequence, command): Parts = codec::decode(bytes)?;
        Ok(Request { id: RequestId { client, sequence }, command })
    }

    /// The id of a request, if the bytes begin with one. This way even an invalid request can be answered.
    pub(crate) fn id_of(bytes: &[u8]) -> RequestId {
        codec::decode_prefix::<(ClientId, Sequence)>(bytes)
            .map_or(NOBODY, |(client, sequence)| RequestId { client, sequence })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_survives_its_encoding_and_truncated_ones_are_refused() {
        let id = RequestId { client: ClientId(7), sequence: Sequence(9) };
        let command = Command::Join { group: GroupId(3), nodes: vec![NodeId(1), NodeId(2)] };
        let request = Request { id, command };
        let bytes = request.encode();
        assert_eq!(Request::decode(&bytes), Ok(request));
        assert!((0..bytes.len()).all(|end| Request::decode(&bytes[..end]).is_err()));
        assert_eq!(Request::id_of(&bytes[..bytes.len() - 1]), id);
    }
}
