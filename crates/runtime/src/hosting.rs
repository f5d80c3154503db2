//! The requests that change the groups and the peers of a running node, with their results.
//!
//! A replica either begins together with its group, with an empty log ([`HostSpec`]), or joins an existing group
//! ([`JoinSpec`]). A node that leaves a group keeps its promise, and has it when it joins again.
//!
//! A group is identified by a number and a *generation*. A node creates an empty replica only if the request
//! names the incarnation of its own data directory, and never for a generation that it dropped. So lost
//! votes, or votes for an earlier generation, can't be mistaken for votes of this one.

use std::sync::Arc;

use paxos::ids::{Ballot, Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::io::MembersProgress;
use paxos::quorum::{Membership, NodeSet};

/// Input for the initial state of a replica. It is the same on all replicas of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupInit<'a> {
    /// The group.
    pub group: GroupId,
    /// Generation of the group. 1 for the groups of Genesis.
    pub generation: Generation,
    /// The replicated configuration in Genesis.
    pub config: &'a [u8],
    /// The initial nodes of the cluster, sorted by id.
    pub founders: &'a [(NodeId, Incarnation)],
}

/// Describes a replica to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostSpec {
    /// The group.
    pub group: GroupId,
    /// Generation of the group, starting at 1. It is never reused, neither for other voters nor after it was
    /// dropped.
    pub generation: Generation,
    /// The voters of the group, including this node.
    pub voters: Vec<NodeId>,
    /// The incarnation of this node according to the group's membership.
    pub incarnation: Incarnation,
}

/// Describes a replica that joins an existing group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinSpec {
    /// The group.
    pub group: GroupId,
    /// Its generation.
    pub generation: Generation,
    /// A membership that the group has chosen. It names this node and its data directory.
    pub membership: Arc<Membership>,
}

/// The statement of a group's leader that a node isn't a member any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dismissal {
    /// The group.
    pub group: GroupId,
    /// Its generation.
    pub generation: Generation,
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The leader's membership, which doesn't name the node. A majority of its voters has a checkpoint that
    /// contains it.
    pub since: Slot,
}

/// The members of a group, according to its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersReport {
    /// The present membership.
    pub membership: Arc<Membership>,
    /// The progress towards the desired members.
    pub progress: MembersProgress,
    /// The ballot for a [`Dismissal`]; `None` if the leader can't dismiss nodes yet.
    pub dismisses_at: Option<Ballot>,
}

/// The reason why a group's members weren't changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    /// This node doesn't lead the group.
    #[error("another node leads the group")]
    NotLeader(Option<NodeId>),
}

/// Reasons why a replica wasn't created or dropped. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// The node doesn't know the Genesis of its cluster yet. A later retry may succeed.
    #[error("this node doesn't know the Genesis of its cluster yet")]
    NoGenesis,
    /// The membership names another data directory of this node.
    #[error(
        "incarnation {named} was made a member, and this data directory is {own}: a wiped node must join again under a new id"
    )]
    WrongIncarnation {
        /// The incarnation in the membership.
        named: Incarnation,
        /// The incarnation of this directory.
        own: Incarnation,
    },
    /// This generation of the group, or a later one, was dropped on this node.
    #[error("generation {dropped} of {group} was dropped here")]
    Dropped {
        /// The group.
        group: GroupId,
        /// The highest generation that was dropped.
        dropped: Generation,
    },
    /// The node has a replica of another generation, which must be dropped first.
    #[error("generation {hosted} of {group} is here")]
    OtherGeneration {
        /// The group.
        group: GroupId,
        /// The generation that the node has.
        hosted: Generation,
    },
    /// The node has a replica of this generation, with other voters.
    #[error("{group} is here, with voters {}", hosted.iter().copied().collect::<NodeSet>())]
    OtherVoters {
        /// The group.
        group: GroupId,
        /// The voters of that replica.
        hosted: Vec<NodeId>,
    },
    /// The voters don't include this node.
    #[error("this node isn't among the voters")]
    NoVoter,
    /// The membership doesn't name this node.
    #[error("this node isn't a member")]
    NoMember,
    /// This node has left the group since. Only a later change of the members lets it join again.
    #[error("this node left {group} with the change in {since}")]
    Left {
        /// The group.
        group: GroupId,
        /// The slot of the change that removed the node.
        since: Slot,
    },
    /// The replica has promised a higher ballot than that of the leader that dismisses it. It has asked the
    /// leader to prepare again. A later retry may succeed.
    #[error("the replica of {group} has promised a higher ballot than the leader's")]
    StillNeeded {
        /// The group.
        group: GroupId,
    },
    /// The disk is full. A later retry may succeed.
    #[error("the disk is full")]
    DiskFull,
    /// The node doesn't vote any more. Contains the reason.
    #[error("this node doesn't vote: {0}")]
    NotVoting(String),
    /// The node is stopping. The request may have been completed.
    #[error("this node is stopping")]
    Stopping,
}

/// Address and identity of another node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node.
    pub node: NodeId,
    /// Incarnation of its data directory. A node never has two of them, so a peer that contradicts Genesis or
    /// earlier information is ignored.
    pub incarnation: Incarnation,
    /// `host:port` of its peer port.
    pub address: String,
}

/// The reason why a leadership transfer didn't start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node has no replica of the group.
    #[error("no replica of {0} here")]
    UnknownGroup(GroupId),
    /// This node doesn't lead the group.
    #[error(
        "{node} doesn't lead {group}; its leader is {}",
        .leader.map_or("unknown".to_string(), |leader| leader.to_string())
    )]
    NotLeader {
        /// This node.
        node: NodeId,
        /// The group.
        group: GroupId,
        /// Its leader, if known.
        leader: Option<NodeId>,
    },
    /// The successor is the leader itself, or isn't a voter.
    #[error("{to} isn't another voter of {group}")]
    InvalidSuccessor {
        /// The group.
        group: GroupId,
        /// The requested successor.
        to: NodeId,
    },
    /// The successor has another state than the leader.
    #[error("the state of {group} on {to} differs from the leader's: repair that first")]
    Diverged {
        /// The group.
        group: GroupId,
        /// The requested successor.
        to: NodeId,
    },
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}
