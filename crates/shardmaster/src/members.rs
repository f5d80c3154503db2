//! The desired and the present members of each group, including the shardmaster's own.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use paxos::ids::{GroupId, Incarnation, NodeId};
use paxos::quorum::Membership;

use crate::group::Member;
use crate::ids::GroupRef;
use crate::placement::Change;

/// The members of a group, as far as the shardmaster knows.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct GroupMembers {
    /// The group.
    pub group_ref: GroupRef,
    /// Number of the request for the desired members; 0 if nobody has changed them.
    pub request_number: u64,
    /// The members that the group should have, in ascending order.
    pub desired: Vec<Member>,
    /// The membership that the group's leader last reported.
    pub present: Membership,
    /// Whether the disks of a majority hold this membership. Only then do nodes that aren't members drop their
    /// replicas (P6).
    pub saved: bool,
}

/// A node that was removed from a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct FormerMember {
    /// The node and its data directory.
    pub(crate) member: Member,
    /// Whether it was replaced by another node in all groups.
    pub(crate) is_replaced: bool,
}

impl GroupMembers {
    /// Whether the group has the desired members, and the others may drop their replicas.
    pub fn is_settled(&self) -> bool {
        let present = &self.present.members;
        let is_desired = self.desired.iter().map(|member| member.node).eq(present.voters.iter());
        self.saved && present.desired == self.request_number && present.standbys.is_empty() && is_desired
    }

    /// Whether a node should be a member.
    pub fn wants(&self, node: NodeId) -> bool {
        self.desired.iter().any(|member| member.node == node)
    }

    /// Whether a node is a member now, or should become one.
    pub fn involves(&self, node: NodeId) -> bool {
        self.wants(node) || self.present.contains(node)
    }

    /// The incarnation of a member's data directory.
    pub(crate) fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let desired = self.desired.iter().find(|member| member.node == node).map(|member| member.incarnation);
        desired.or_else(|| self.present.members.directories.get(&node).copied())
    }
}

/// The placement of replicas, as far as the shardmaster knows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Layout {
    /// The members of all groups, by ascending id.
    pub groups: Vec<GroupMembers>,
    /// The groups whose members an operator has chosen.
    pub pinned: BTreeSet<GroupId>,
    /// The groups that are leaving. They keep their members.
    pub leaving: BTreeSet<GroupId>,
    /// The nodes that weren't removed, with their data directories.
    pub nodes: BTreeMap<NodeId, Incarnation>,
    /// The drained nodes.
    pub drained: BTreeSet<NodeId>,
}

/// A change of members that takes effect only if no other one has come first.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PlannedChange {
    /// The group.
    pub group_ref: GroupRef,
    /// The [`GroupMembers::request_number`] that the planner saw.
    pub after: u64,
    /// The new members.
    pub add: Vec<NodeId>,
    /// The member that leaves.
    pub remove: Option<NodeId>,
}

impl Layout {
    /// The groups that aren't leaving.
    pub fn staying(&self) -> impl Iterator<Item = &GroupMembers> + '_ {
        self.groups.iter().filter(|members| !self.leaving.contains(&members.group_ref.group))
    }

    /// Ties changes to the desired members for which they were planned. A group may have several, one after another.
    pub fn planned(&self, changes: &[Change]) -> Vec<PlannedChange> {
        let planned = |(index, Change { group, add, remove }): (usize, &Change)| {
            let members = self.groups.iter().find(|members| members.group_ref.group == *group)?;
            let earlier = changes[..index].iter().filter(|change| change.group == *group).count();
            Some(PlannedChange {
                group_ref: members.group_ref,
                after: members.request_number + earlier as u64,
                add: add.clone(),
                remove: *remove,
            })
        };
        changes.iter().enumerate().filter_map(planned).collect()
    }
}
