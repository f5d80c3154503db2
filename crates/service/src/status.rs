//! The report on a cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A cluster, as one of its nodes sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Status {
    /// The name of the service.
    pub service: String,
    /// The active version of the service; 0 until the cluster exists.
    pub version: u32,
    /// The node that leads.
    pub leader: Option<u32>,
    /// All nodes, except removed ones.
    pub nodes: Vec<NodeStatus>,
    /// The ids of the removed nodes, whose data can be deleted.
    pub removed: Vec<u32>,
    /// Number of changes of the members that were completed, or replaced by a completed one.
    pub changes: u64,
    /// The next step of an unfinished change of the members.
    pub pending: Option<String>,
}

/// A node of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Its id.
    pub id: u32,
    /// The address of its client port.
    pub address: String,
    /// Its role.
    pub role: Role,
    /// The version of the service that it runs.
    pub version: u32,
    /// It has applied the log up to this slot.
    pub applied_end: u64,
    /// Its checkpoint contains the log up to this slot.
    pub checkpoint_end: u64,
    /// The approximate size of its serialized state, in bytes.
    pub state_bytes: u64,
    /// Its most serious problem.
    pub problem: Option<String>,
}

/// The role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Role {
    /// It executes the calls.
    Leader,
    /// It votes.
    Follower,
    /// It receives the state, and votes afterwards.
    Standby,
    /// It isn't a member.
    Spare,
    /// It doesn't answer.
    #[default]
    Down,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
