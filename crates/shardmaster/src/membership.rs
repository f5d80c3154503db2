//! Commands and reports that change the members of groups.
//!
//! A command changes the desired members. The shardmaster's leader passes them on to the group's leader, which
//! changes one member at a time, and reports the result. The number of the request prevents that a late request
//! brings back a member that was removed since.
//!
//! The id of a former member is never used with another data directory: the new one wouldn't know what the old one
//! has promised (P1). A node that is replaced in all groups is gone for good.

use std::collections::BTreeMap;

use paxos::ids::{Generation, GroupId, NodeId, Slot};
use paxos::quorum::{Membership, Voters};

use crate::command::Reply;
use crate::group::{Group, Member, NodeInfo};
use crate::ids::{GroupRef, SHARDMASTER};
use crate::master::Master;
use crate::members::{FormerMember, GroupMembers, Layout, PlannedChange};
use crate::refusal::Refusal;

impl Master {
    /// The members of all groups, by ascending id.
    pub fn members(&self) -> Vec<GroupMembers> {
        let groups = std::iter::once(SHARDMASTER).chain(self.groups.keys().copied());
        groups.filter_map(|group| self.members_of(group)).collect()
    }

    /// The members of a group; `None` if there is no such group.
    pub fn members_of(&self, group: GroupId) -> Option<GroupMembers> {
        if let Some(known) = self.members.get(&group) {
            return Some(known.clone());
        }
        let (group_ref, members) = match group {
            SHARDMASTER => (GroupRef { group, generation: Generation(1) }, &self.founders),
            _ => self.groups.get(&group).map(|group| (group.group_ref, &group.members))?,
        };
        let present = Membership::first(Voters::new(members.iter().map(|member| member.node)));
        Some(GroupMembers { group_ref, request_number: 0, desired: members.clone(), present, saved: true })
    }

    /// The nodes that are being replaced, or are gone.
    pub fn replaced(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.former.values().filter(|former| former.is_replaced).map(|former| former.member.node)
    }

    /// The input for the placement of replicas.
    pub fn layout(&self) -> Layout {
        let groups = self.members();
        // An operator has named the nodes of each group that isn't one of the cluster's first.
        let is_pinned = |group_ref: &GroupRef| {
            self.pins
                .get(&group_ref.group)
                .map_or(group_ref.generation > Generation(1), |(_, pinned)| *pinned)
        };
        let leaving = self.groups.values().filter(|group| !group.state.takes_shards());
        // One of the first nodes may have been lost before it registered.
        let members = groups.iter().flat_map(|it| &it.desired).map(|it| (it.node, it.incarnation));
        let registered = self.nodes.values().map(|info| (info.node, info.incarnation));
        let is_removed = |node: &NodeId| self.former.get(node).is_some_and(|former| former.is_replaced);
        Layout {
            pinned: groups
                .iter()
                .map(|members| members.group_ref)
                .filter(is_pinned)
                .map(|group_ref| group_ref.group)
                .collect(),
            leaving: leaving.map(|group| group.group_ref.group).collect(),
            nodes: registered.chain(members).filter(|(node, _)| !is_removed(node)).collect(),
            drained: self.drained.iter().copied().collect(),
            groups,
        }
    }

    pub(crate) fn change_members(
        &mut self,
        group: GroupId,
        add: &[NodeId],
        remove: &[NodeId],
    ) -> Result<Reply, Refusal> {
        let present = self.members_of(group).ok_or(Refusal::UnknownGroup(group))?;
        if self.groups.get(&group).is_some_and(|group| !group.state.takes_shards()) {
            return Err(Refusal::GroupLeaving(group));
        }
        if let Some(node) = add.iter().find(|node| remove.contains(node)) {
            return Err(Refusal::DuplicateNode(*node));
        }
        let mut desired: BTreeMap<NodeId, Member> =
            present.desired.iter().map(|member| (member.node, *member)).collect();
        for node in add {
            let member = self.available(*node)?;
            desired.entry(*node).or_insert(member);
        }
        for node in remove {
            if !present.involves(*node) && !self.nodes.contains_key(node) {
                return Err(Refusal::UnknownNode(*node));
            }
            desired.remove(node);
        }
        let count = desired.len() as u64;
        let max = self.limits.members_max;
        if count == 0 || count > max {
            return Err(Refusal::ReplicaCount { count, max });
        }
        self.want(present, desired.into_values().collect());
        Ok(Reply::Done)
    }

    /// The member that a node becomes. It must have registered, and must not be replaced.
    pub(crate) fn available(&self, node: NodeId) -> Result<Member, Refusal> {
        if self.former.get(&node).is_some_and(|former| former.is_replaced) {
            return Err(Refusal::Former(node));
        }
        let info = self.nodes.get(&node).ok_or(Refusal::UnknownNode(node))?;
        Ok(Member { node, incarnation: info.incarnation })
    }

    pub(crate) fn replace_node(&mut self, old: NodeId, new: NodeId) -> Result<Reply, Refusal> {
        if old == new {
            return Err(Refusal::DuplicateNode(old));
        }
        let new = self.available(new)?;
        let concerned: Vec<GroupMembers> =
            self.layout().staying().filter(|members| members.wants(old)).cloned().collect();
        if let Some(both) = concerned.iter().find(|members| members.wants(new.node)) {
            return Err(Refusal::MemberAlready { node: new.node, group: both.group_ref.group });
        }
        let member = self.known(old)?;
        for members in concerned {
            let others = members.desired.iter().copied().filter(|member| member.node != old);
            let mut desired: Vec<Member> = others.chain([new]).collect();
            desired.sort_unstable();
            self.want(members, desired);
        }
        self.remove_node(member);
        Ok(Reply::Done)
    }

    pub(crate) fn place(
        &mut self,
        changes: &[PlannedChange],
        removes: Option<NodeId>,
    ) -> Result<Reply, Refusal> {
        let mut next = self.clone();
        for PlannedChange { group_ref, after, add, remove } in changes {
            if next
                .members_of(group_ref.group)
                .is_none_or(|members| (members.group_ref, members.request_number) != (*group_ref, *after))
            {
                return Err(Refusal::OutdatedPlan(group_ref.group));
            }
            next.change_members(group_ref.group, add, remove.as_slice())?;
        }
        if let Some(node) = removes {
            if let Some(members) = next.layout().staying().find(|members| members.wants(node)) {
                return Err(Refusal::OutdatedPlan(members.group_ref.group));
            }
            next.remove_node(self.known(node)?);
        }
        *self = next;
        Ok(Reply::Done)
    }

    pub(crate) fn set_pinned(&mut self, group: GroupId, pinned: bool) -> Result<Reply, Refusal> {
        self.members_of(group).ok_or(Refusal::UnknownGroup(group))?;
        self.pins.insert(group, (group, pinned));
        Ok(Reply::Done)
    }

    /// A node that has registered, or is or was a member, with its data directory.
    fn known(&self, node: NodeId) -> Result<Member, Refusal> {
        let registered = self.nodes.get(&node).map(|info| info.incarnation);
        let incarnation =
            registered.or_else(|| self.members().iter().find_map(|members| members.incarnation(node)));
        let incarnation =
            incarnation.or_else(|| self.former.get(&node).map(|former| former.member.incarnation));
        Ok(Member { node, incarnation: incarnation.ok_or(Refusal::UnknownNode(node))? })
    }

    fn remove_node(&mut self, member: Member) {
        self.former.insert(member.node, FormerMember { member, is_replaced: true });
        self.drained.remove(&member.node);
        self.forget_gone();
        self.routing_version += 1;
    }

    fn want(&mut self, members: GroupMembers, desired: Vec<Member>) {
        if members.desired != desired {
            for member in members.desired.iter().filter(|member| !desired.contains(member)) {
                let former = FormerMember { member: *member, is_replaced: false };
                self.former.entry(member.node).or_insert(former);
            }
            let request_number = members.request_number + 1;
            self.members.insert(members.group_ref.group, GroupMembers { request_number, desired, ..members });
            self.routing_version += 1;
        }
    }

    /// Handles the report of a group's leader.
    pub(crate) fn on_members(&mut self, group_ref: GroupRef, present: &Membership, saved: bool) {
        let Some(known) = self.members.get(&group_ref.group).filter(|known| known.group_ref == group_ref)
        else {
            return;
        };
        let is_newer = (present.since, saved) > (known.present.since, known.saved);
        let is_possible = present.since > Slot(0)
            && present.members.desired <= known.request_number
            && !present.voters().is_empty();
        if !is_newer || !is_possible {
            return;
        }
        let member = |node: NodeId| {
            let listed = present.members.directories.get(&node).copied();
            let former = || self.former.get(&node).map(|former| former.member.incarnation);
            let incarnation = listed.or_else(|| known.incarnation(node)).or_else(former).unwrap_or_default();
            Member { node, incarnation }
        };
        let voters: Vec<Member> = present.voters().iter().map(member).collect();
        let reported = GroupMembers { present: present.clone(), saved, ..known.clone() };
        self.members.insert(group_ref.group, reported);
        if let Some(group) = self.groups.get_mut(&group_ref.group) {
            *group = Group { members: voters, ..group.clone() };
        }
        self.forget_gone();
        self.routing_version += 1;
    }

    /// Removes the addresses of replaced nodes that no group needs any more.
    pub(crate) fn forget_gone(&mut self) {
        let groups = self.members();
        let is_needed =
            |node: NodeId| groups.iter().any(|it| it.involves(node) || (!it.saved && it.request_number > 0));
        let replaced = self.former.values().filter(|former| former.is_replaced).map(|former| former.member);
        let gone: Vec<Member> = replaced.filter(|member| !is_needed(member.node)).collect();
        for Member { node, incarnation } in gone {
            let [peer, client, http] = [const { String::new() }; 3];
            self.nodes.insert(node, NodeInfo { node, incarnation, peer, client, http });
        }
    }

    /// Checks that a node that registers isn't gone, and that its id never belonged to a member with another data
    /// directory.
    pub(crate) fn check_incarnation(&self, info: &NodeInfo) -> Result<(), Refusal> {
        let is_gone = self.nodes.get(&info.node).is_some_and(NodeInfo::is_gone);
        let former = self.former.get(&info.node);
        if is_gone || former.is_some_and(|former| former.member.incarnation != info.incarnation) {
            return Err(Refusal::Former(info.node));
        }
        let is_other = |members: &&GroupMembers| {
            members.incarnation(info.node).is_some_and(|known| known != info.incarnation)
        };
        match self.members.values().find(is_other) {
            Some(members) => {
                Err(Refusal::OtherIncarnation { node: info.node, group: members.group_ref.group })
            }
            None => Ok(()),
        }
    }

    /// Checks the invariants of the members.
    pub(crate) fn check_members(&self) -> Result<(), String> {
        for (group, members) in &self.members {
            let group_ref = members.group_ref;
            let is_there = *group == SHARDMASTER
                || self.groups.get(group).is_some_and(|group| group.group_ref == group_ref);
            if *group != group_ref.group || !is_there {
                return Err(format!("{group_ref} has members, but is gone"));
            }
            let distinct = members.desired.windows(2).all(|pair| pair[0].node < pair[1].node);
            if !distinct || members.desired.is_empty() || members.request_number == 0 {
                return Err(format!("{group_ref} should have impossible members"));
            }
            if members.present.members.desired > members.request_number {
                return Err(format!("{group_ref} follows a request that nobody made"));
            }
            let voters = self.groups.get(group).map(|group| group.members.iter().map(|member| member.node));
            if members.present.since > Slot(0)
                && voters.is_some_and(|voters| !voters.eq(members.present.voters().iter()))
            {
                return Err(format!("{group_ref} has other members than reported"));
            }
        }
        Ok(())
    }
}
