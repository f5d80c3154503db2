//! The commands that change the desired assignment: Join, Leave, Move, Swap. Each is checked against the
//! latest ShardMap (the [rule](crate#rules) "latest map"). It either creates the next ShardMap, or is rejected
//! without effect, or has nothing to change.

use std::collections::{BTreeMap, BTreeSet};

use paxos::ids::{Generation, GroupId, NodeId};

use crate::balance;
use crate::command::{Reply, ShardChange};
use crate::group::{Group, GroupState, Member, NodeInfo};
use crate::ids::{GroupRef, SHARDMASTER, ShardId};
use crate::master::Master;
use crate::refusal::Refusal;

impl Master {
    pub(crate) fn join(&mut self, group: GroupId, nodes: &[NodeId]) -> Result<Reply, Refusal> {
        if group == SHARDMASTER {
            return Err(Refusal::ReservedGroup);
        }
        let members = self.members_on(nodes)?;
        let Some(present) = self.groups.get(&group) else { return self.join_new(group, members) };
        if present.members != members {
            return Err(Refusal::GroupExists(group));
        }
        match present.state {
            GroupState::Joining | GroupState::Active | GroupState::Suspended => Ok(self.already()),
            // The group already had a leader: a joining group that leaves is removed immediately and never
            // has this state.
            GroupState::Leaving => {
                self.set_state(group, GroupState::Active);
                Ok(self.make_even(format!("join {}", group.0)))
            }
            GroupState::Retiring => Err(Refusal::GroupRetiring(group)),
        }
    }

    fn join_new(&mut self, group: GroupId, members: Vec<Member>) -> Result<Reply, Refusal> {
        let max = self.limits.groups_max;
        if self.groups.len() as u64 >= max {
            return Err(Refusal::TooManyGroups { max });
        }
        self.add_group(group, members);
        Ok(self.make_even(format!("join {}", group.0)))
    }

    /// Replaces a group that owns nothing by a new generation with the same desired members and shards. Its nodes drop the
    /// old replicas, so no old copy, fence or allowance of a tenant has to be trusted (P8, P16).
    pub(crate) fn rejoin(&mut self, old: GroupRef) {
        let group = old.group;
        let Some(members) = self.members_of(group) else { return };
        let is_pinned = self.layout().pinned.contains(&group);
        self.tenancy.installed.remove(&old);
        self.remove_group(group);
        self.add_group(group, members.desired);
        self.pins.insert(group, (group, is_pinned));
        self.make_map(format!("rejoin {}", group.0), Vec::new());
    }

    /// Adds a joining group. The caller must create the next ShardMap, whose number is the generation.
    fn add_group(&mut self, group: GroupId, members: Vec<Member>) {
        let group_ref = GroupRef { group, generation: Generation(self.history.next().0) };
        self.groups.insert(group, Group { group_ref, state: GroupState::Joining, members });
    }

    /// Removes a group with its orphaned copies. None of them can ever serve: the source of a staged copy has refused the
    /// move for good, and the successor of a frozen copy has reported `Moved`.
    pub(crate) fn remove_group(&mut self, group: GroupId) {
        assert!(!self.owns_shard(group), "P6: a group that owns a shard stays");
        assert!(!self.has_move_to(group), "P6: the destination of an open move stays");
        let remnants = std::mem::take(&mut self.remnants).into_iter();
        self.remnants = remnants.filter(|((_, holder), _)| holder.group != group).collect();
        self.groups.remove(&group);
        self.members.remove(&group);
        self.pins.remove(&group);
        self.forget_gone();
    }

    fn members_on(&self, nodes: &[NodeId]) -> Result<Vec<Member>, Refusal> {
        let count = nodes.len() as u64;
        let max = self.limits.members_max;
        if count == 0 || count > max {
            return Err(Refusal::ReplicaCount { count, max });
        }
        let mut members = BTreeMap::new();
        for node in nodes {
            if members.insert(*node, self.available(*node)?).is_some() {
                return Err(Refusal::DuplicateNode(*node));
            }
        }
        Ok(members.into_values().collect())
    }

    pub(crate) fn leave(&mut self, group: GroupId) -> Result<Reply, Refusal> {
        let present = self.groups.get(&group).ok_or(Refusal::UnknownGroup(group))?;
        if !present.state.takes_shards() {
            return Ok(self.already());
        }
        let other_active =
            |other: &Group| other.group_ref.group != group && other.state == GroupState::Active;
        if !self.groups.values().any(other_active) {
            return Err(Refusal::LastActiveGroup(group));
        }
        if present.state == GroupState::Joining {
            // The group never had a shard, so it can be removed even if it never answers. This allows the
            // removal of a group that can't start.
            self.remove_group(group);
        } else {
            self.set_state(group, GroupState::Leaving);
        }
        Ok(self.make_even(format!("leave {}", group.0)))
    }

    pub(crate) fn move_shards(&mut self, shards: &[ShardId], to: GroupId) -> Result<Reply, Refusal> {
        self.must_be_active(to)?;
        let shards: BTreeSet<ShardId> = shards.iter().copied().collect();
        if shards.is_empty() {
            return Err(Refusal::NothingToMove);
        }
        let mut changes = Vec::new();
        for shard in &shards {
            let from = self.desired_of(*shard)?;
            if from != to {
                changes.push(ShardChange { shard: *shard, from, to });
            }
        }
        if changes.is_empty() {
            return Ok(self.already());
        }
        let made_by = match changes.as_slice() {
            [one] => format!("move {} to {}", one.shard.0, to.0),
            [first, .., last] => {
                format!("move {} shards of {}-{} to {}", changes.len(), first.shard.0, last.shard.0, to.0)
            }
            [] => String::new(),
        };
        Ok(self.make_map(made_by, changes))
    }

    pub(crate) fn swap(&mut self, a: ShardId, b: ShardId) -> Result<Reply, Refusal> {
        let of_a = self.desired_of(a)?;
        let of_b = self.desired_of(b)?;
        if of_a == of_b {
            return Err(Refusal::NothingToMove);
        }
        self.must_be_active(of_a)?;
        self.must_be_active(of_b)?;
        let mut changes = vec![
            ShardChange { shard: a, from: of_a, to: of_b },
            ShardChange { shard: b, from: of_b, to: of_a },
        ];
        changes.sort_unstable();
        Ok(self.make_map(format!("swap {} and {}", a.0, b.0), changes))
    }

    pub(crate) fn register(&mut self, info: &NodeInfo) -> Result<Reply, Refusal> {
        let max = self.limits.address_bytes_max;
        if [&info.peer, &info.client, &info.http].iter().any(|address| address.len() as u64 > max) {
            return Err(Refusal::AddressTooLong { max });
        }
        let was_other = |m: &Member| m.node == info.node && m.incarnation != info.incarnation;
        if let Some(group) = self.groups.values().find(|group| group.members.iter().any(was_other)) {
            return Err(Refusal::OtherIncarnation { node: info.node, group: group.group_ref.group });
        }
        self.check_incarnation(info)?;
        let max = self.limits.nodes_max;
        if !self.nodes.contains_key(&info.node) && self.nodes.len() as u64 >= max {
            return Err(Refusal::TooManyNodes { max });
        }
        if self.nodes.get(&info.node) != Some(info) {
            self.nodes.insert(info.node, info.clone());
            self.routing_version += 1;
        }
        Ok(Reply::Done)
    }

    fn desired_of(&self, shard: ShardId) -> Result<GroupId, Refusal> {
        let shards = self.shard_count();
        self.row(shard).map(|row| row.desired).ok_or(Refusal::UnknownShard { shard, shards })
    }

    fn must_be_active(&self, group: GroupId) -> Result<(), Refusal> {
        match self.groups.get(&group).map(|present| present.state) {
            None => Err(Refusal::UnknownGroup(group)),
            Some(GroupState::Joining | GroupState::Suspended) => Err(Refusal::GroupJoining(group)),
            Some(GroupState::Leaving | GroupState::Retiring) => Err(Refusal::GroupLeaving(group)),
            Some(GroupState::Active) => Ok(()),
        }
    }

    pub(crate) fn set_state(&mut self, group: GroupId, state: GroupState) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.state = state;
        }
    }

    fn already(&self) -> Reply {
        Reply::Changed { config: self.history.latest(), already: true, changes: Vec::new() }
    }

    fn make_even(&mut self, made_by: String) -> Reply {
        let takers = self.groups.values().filter(|group| group.state.takes_shards());
        let takers: Vec<GroupId> = takers.map(|group| group.group_ref.group).collect();
        self.make_map(made_by, balance::even(&self.placements(), &takers))
    }

    fn make_map(&mut self, made_by: String, changes: Vec<ShardChange>) -> Reply {
        for change in &changes {
            if let Some(row) = self.rows.get_mut(usize::from(change.shard.0)) {
                row.desired = change.to;
            }
        }
        let desired = self.rows.iter().map(|row| row.desired);
        let config =
            self.history.push(made_by, self.log_time, changes.clone(), self.groups.values(), desired);
        self.routing_version += 1;
        Reply::Changed { config, already: false, changes }
    }
}
