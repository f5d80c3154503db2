//! Groups, their members, and the registered nodes.

use bincode::{Decode, Encode};
use paxos::ids::{Incarnation, NodeId};

use crate::ids::GroupRef;

/// A replica of a group: the node, and the incarnation that its data directory had when the group was
/// created. A node with another data directory isn't this member (the [rule](crate#rules) "full identity").
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
}

/// The state of a group. A removed group has none, and only the old ShardMaps contain it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum GroupState {
    /// Shards are assigned to the group, but none moves there until the group's first leader has reported.
    Joining,
    /// Serves its shards and accepts more.
    Active,
    /// No shard is assigned to the group, and its shards move away.
    Leaving,
    /// The group has no shards left, and is ordered not to accept any more. It can't become active again,
    /// because its log may already contain this order. It is removed once it reports, or no longer answers.
    Retiring,
    /// The group owns no shard and didn't answer, so the moves to it are cancelled. After the last one, it joins again
    /// as a new generation. If a move completes instead, it is active again.
    Suspended,
}

/// A group, from joining to removal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Group {
    /// Its id and generation.
    pub group_ref: GroupRef,
    /// The state.
    pub state: GroupState,
    /// The replicas, by ascending node.
    pub members: Vec<Member>,
}

/// The addresses of a node. The node registers them at each start.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct NodeInfo {
    /// The node.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The address for other nodes.
    pub peer: String,
    /// The address for clients.
    pub client: String,
    /// The address of the HTTP port.
    pub http: String,
}

impl NodeInfo {
    /// Whether the node was replaced, and no group needs it any more. Such a node has no addresses.
    pub fn is_gone(&self) -> bool {
        [&self.peer, &self.client, &self.http].iter().all(|address| address.is_empty())
    }
}

impl GroupState {
    /// The name of the state, for display.
    pub fn word(self) -> &'static str {
        match self {
            GroupState::Joining => "joining",
            GroupState::Active => "active",
            GroupState::Leaving => "leaving",
            GroupState::Retiring => "retiring",
            GroupState::Suspended => "suspended",
        }
    }

    /// Whether shards may be assigned to the group.
    pub fn takes_shards(self) -> bool {
        match self {
            GroupState::Joining | GroupState::Active | GroupState::Suspended => true,
            GroupState::Leaving | GroupState::Retiring => false,
        }
    }
}
