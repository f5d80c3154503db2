//! Decides which nodes have the replicas of each group: replaces lost nodes, grows small groups, and spreads
//! replicas over zones and nodes. The plan is a pure function of what the shardmaster's leader measures. It runs
//! outside of `apply`, and results in ordinary changes of the desired members.
//!
//! A replica moves only if that lowers one of three sums, and raises none before it in this list. So the moves end, and
//! no replica goes back and forth.
//!
//! 1. The pairs of a group's members that share a zone.
//! 2. The squares of each node's number of data groups. The shardmaster stores almost nothing, so it doesn't count here.
//! 3. The squares of each node's number of replicas.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use paxos::ids::{GroupId, NodeId};
use paxos::quorum::VOTERS_MAX;

use crate::ids::SHARDMASTER;
use crate::refusal::group_name;

/// Number of members to which smaller groups grow. It is the smallest one that survives a failure.
const MEMBERS_MIN: usize = 3;

/// The cluster as the planner sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// All nodes, except for those that were removed.
    pub nodes: BTreeMap<NodeId, Node>,
    /// All groups, except for those that are leaving, by ascending id.
    pub groups: Vec<Group>,
    /// For how long the same nodes have been up.
    pub calm_for: Duration,
}

/// A node as the planner sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Whether it answers and can vote.
    pub is_up: bool,
    /// Time since the planner or the leader of any group last reached it; `None` if one reaches it now.
    pub silent_for: Option<Duration>,
    /// Whether it is drained for maintenance. Then it gets no replicas and keeps those that it has.
    pub is_drained: bool,
    /// Its zone. Without a name, it shares its zone with no other node.
    pub zone: String,
    /// Size of the state that its memory and disk can still take.
    pub room_bytes: u64,
}

/// A group as the planner sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The group.
    pub id: GroupId,
    /// The members that it should have.
    pub desired: BTreeSet<NodeId>,
    /// Its present voters.
    pub voters: BTreeSet<NodeId>,
    /// Whether its last change of members is complete.
    pub is_settled: bool,
    /// Whether an operator has chosen its members. Then only lost ones are replaced.
    pub is_pinned: bool,
    /// Whether its leader answers.
    pub has_leader: bool,
    /// Size of its state.
    pub state_bytes: u64,
}

/// When the cluster changes members by itself. `None` means never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Time for which a node must be silent until others get its replicas.
    pub replace_after: Option<Duration>,
    /// Time for which the same nodes must be up until groups grow and replicas are spread.
    pub spread_after: Option<Duration>,
}

/// A change of the desired members of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The group.
    pub group: GroupId,
    /// The new members.
    pub add: Vec<NodeId>,
    /// The member that leaves, unless the group grows.
    pub remove: Option<NodeId>,
}

/// Why a change isn't made now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// The policy's time isn't over. This much is left.
    #[error("due in {}", rounded_up(*.0))]
    NotDue(Duration),
    /// The policy replaces no nodes.
    #[error("replace_after is 0")]
    Disabled,
    /// The node is down for maintenance.
    #[error("it is drained")]
    Drained,
    /// So many nodes are silent that the network is the likelier cause.
    #[error("half of the nodes or more don't answer")]
    MostAreSilent,
    /// The group can't change its members.
    #[error("{} has no leader", group_name(*.0))]
    NoLeader(GroupId),
    /// No node can become a member of the group.
    #[error("{} needs another node that is up, isn't drained and has room", group_name(*.0))]
    NoNode(GroupId),
    /// Another change comes first.
    #[error("the members of {} are changing", group_name(*.0))]
    Changing(GroupId),
    /// Replicas are spread only while all members are up.
    #[error("{0} doesn't answer")]
    Down(NodeId),
}

/// A pending change, with the reason why it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// The replacement of a silent node.
    Replacement(NodeId, Obstacle),
    /// The growth of groups, or the spreading of replicas.
    Spreading(Obstacle),
}

/// The result of planning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The change to make now.
    pub change: Option<Change>,
    /// The pending changes.
    pub waiting: Vec<Waiting>,
}

/// The replicas on a node, as far as they count for the placement of one group. Fewer sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    data_groups: usize,
    replicas: usize,
}

impl Load {
    /// Whether it evens out the loads to move a replica from here to `to`.
    fn exceeds(self, to: Load) -> bool {
        self.data_groups >= to.data_groups + 2 || self.replicas >= to.replicas + 2
    }
}

/// Number of members of a new group, given those of the existing data groups.
fn new_group_size(sizes: impl Iterator<Item = usize>) -> usize {
    sizes.filter(|size| *size <= VOTERS_MAX).max().unwrap_or(MEMBERS_MIN)
}

/// Number of new groups that could have nodes to themselves, once the existing data groups of these sizes are spread.
pub fn spare_groups(nodes: usize, sizes: &[usize]) -> usize {
    let size = new_group_size(sizes.iter().copied());
    // A smaller group first grows onto the spare nodes.
    let needed: usize = sizes.iter().map(|size| MEMBERS_MIN.max(*size)).sum();
    nodes.saturating_sub(needed) / size.max(MEMBERS_MIN)
}

impl Cluster {
    /// Plans the next change. Lost nodes come first.
    pub fn plan(&self, policy: &Policy) -> Plan {
        let mut plan = Plan::default();
        for (id, node) in self.nodes.iter().filter(|(id, _)| self.replicas_on(**id) > 0) {
            let Some(silent_for) = node.silent_for else { continue };
            match self.repair_if_lost(*id, silent_for, policy) {
                Ok(change) => plan.change = plan.change.or(change),
                Err(obstacle) => plan.waiting.push(Waiting::Replacement(*id, obstacle)),
            }
        }
        if plan == Plan::default()
            && let Some(after) = policy.spread_after
            && let Some(change) = self.growth().or_else(|| self.best_move())
        {
            match self.check_calm(after) {
                Ok(()) => plan.change = Some(change),
                Err(obstacle) => plan.waiting.push(Waiting::Spreading(obstacle)),
            }
        }
        plan
    }

    /// Plans the changes that give all replicas of these nodes to the remaining ones.
    ///
    /// # Errors
    /// The first node and group for which there is no other node.
    pub fn removal(mut self, nodes: &[NodeId]) -> Result<Vec<Change>, (NodeId, GroupId)> {
        for (_, node) in self.nodes.iter_mut().filter(|(id, _)| nodes.contains(id)) {
            node.is_drained = true;
        }
        let mut changes = Vec::new();
        for node in nodes {
            while let Some(group) = self.groups.iter().find(|group| group.desired.contains(node)) {
                let change = self.replacement(group, *node).ok_or((*node, group.id))?;
                self.begin(&change);
                changes.push(change);
            }
        }
        Ok(changes)
    }

    /// Adds an empty group that is as large as the others, and returns its members.
    ///
    /// # Errors
    /// The number of nodes that the group needs, if fewer are up and not drained.
    pub fn add_group(&mut self, id: GroupId) -> Result<BTreeSet<NodeId>, usize> {
        let size = new_group_size(self.data_groups().map(|group| group.desired.len()));
        let mut group = Group {
            id,
            desired: BTreeSet::new(),
            voters: BTreeSet::new(),
            is_settled: true,
            is_pinned: false,
            has_leader: true,
            state_bytes: 0,
        };
        while group.desired.len() < size {
            let rank = |new: &NodeId| {
                (self.is_reserved(*new), self.neighbours(&group, *new, None), self.load(&group, *new))
            };
            let new = self.candidates(&group).min_by_key(rank).ok_or(size)?;
            group.desired.insert(new);
        }
        group.voters = group.desired.clone();
        let members = group.desired.clone();
        self.groups.push(group);
        Ok(members)
    }

    /// Number of new groups that could have nodes to themselves. Nodes that are down or drained don't count.
    pub fn spare_groups(&self) -> usize {
        let is_usable = |id: NodeId, node: &Node| self.stores_data(id) || (node.is_up && !node.is_drained);
        let nodes = self.nodes.iter().filter(|(id, node)| is_usable(**id, node)).count();
        let sizes: Vec<usize> = self.data_groups().map(|group| group.desired.len()).collect();
        spare_groups(nodes, &sizes)
    }

    /// Whether a node should be a member of a data group.
    pub fn stores_data(&self, node: NodeId) -> bool {
        self.data_groups().any(|group| group.desired.contains(&node))
    }

    /// Changes the desired members, as the shardmaster will.
    pub fn begin(&mut self, change: &Change) {
        for group in self.groups.iter_mut().filter(|group| group.id == change.group) {
            group.desired.retain(|node| Some(*node) != change.remove);
            group.desired.extend(&change.add);
            group.is_settled = false;
        }
    }

    fn repair_if_lost(
        &self,
        node: NodeId,
        silent_for: Duration,
        policy: &Policy,
    ) -> Result<Option<Change>, Obstacle> {
        if self.nodes[&node].is_drained {
            return Err(Obstacle::Drained);
        }
        let after = policy.replace_after.ok_or(Obstacle::Disabled)?;
        // An operator should learn early that waiting won't help.
        let change = self.repair(node)?;
        check_due(silent_for, after)?;
        let up = self.nodes.values().filter(|node| node.is_up).count();
        if up > self.members_down().count() { Ok(change) } else { Err(Obstacle::MostAreSilent) }
    }

    /// Replaces a lost node in the first group where that is possible.
    fn repair(&self, lost: NodeId) -> Result<Option<Change>, Obstacle> {
        let mut obstacle = None;
        for group in self.groups.iter().filter(|group| group.desired.contains(&lost)) {
            match self.replacement(group, lost) {
                Some(change) if group.has_leader => return Ok(Some(change)),
                Some(_) => obstacle.get_or_insert(Obstacle::NoLeader(group.id)),
                None => obstacle.get_or_insert(Obstacle::NoNode(group.id)),
            };
        }
        obstacle.map_or(Ok(None), Err)
    }

    /// Chooses the node that takes the place of `old`. A voter that was about to leave needs no copy, so it is the
    /// best choice.
    fn replacement(&self, group: &Group, old: NodeId) -> Option<Change> {
        let new = self.candidates(group).min_by_key(|new| {
            let neighbours = self.neighbours(group, *new, Some(old));
            (!group.voters.contains(new), neighbours, self.is_reserved(*new), self.load(group, *new))
        })?;
        Some(Change { group: group.id, add: vec![new], remove: Some(old) })
    }

    fn check_calm(&self, after: Duration) -> Result<(), Obstacle> {
        if let Some(node) = self.members_down().next() {
            return Err(Obstacle::Down(node));
        }
        check_due(self.calm_for, after)?;
        self.groups.iter().try_for_each(|group| match (group.is_settled, group.has_leader) {
            (false, _) => Err(Obstacle::Changing(group.id)),
            (true, false) => Err(Obstacle::NoLeader(group.id)),
            (true, true) => Ok(()),
        })
    }

    /// Grows a small group, but only all the way: two members fail twice as often as one.
    fn growth(&self) -> Option<Change> {
        let mut small = self.groups.iter().filter(|it| !it.is_pinned && it.desired.len() < MEMBERS_MIN);
        small.find_map(|group| {
            let mut grown = group.clone();
            while grown.desired.len() < MEMBERS_MIN {
                let free = self.candidates(&grown).filter(|new| !self.is_reserved(*new));
                let new =
                    free.min_by_key(|new| (self.neighbours(&grown, *new, None), self.load(group, *new)))?;
                grown.desired.insert(new);
            }
            let add = grown.desired.difference(&group.desired).copied().collect();
            Some(Change { group: group.id, add, remove: None })
        })
    }

    /// The move that helps most. Zones count more than numbers. The shardmaster's own group comes last, because its
    /// leader carries out the plan.
    fn best_move(&self) -> Option<Change> {
        let movable = self.nodes.iter().filter(|(id, node)| !node.is_drained && !self.is_reserved(**id));
        let movable: Vec<NodeId> = movable.map(|(id, _)| *id).collect();
        let mut moves = Vec::new();
        // A smaller group can't survive a failure, so spreading it would let more nodes stop the cluster.
        for group in self.groups.iter().filter(|it| !it.is_pinned && it.desired.len() >= MEMBERS_MIN) {
            let loads: BTreeMap<NodeId, Load> =
                movable.iter().map(|id| (*id, self.load(group, *id))).collect();
            let pairs =
                self.candidates(group).flat_map(|to| group.desired.iter().map(move |from| (*from, to)));
            for (from, to) in pairs {
                let (Some(more), Some(fewer)) = (loads.get(&from), loads.get(&to)) else { continue };
                let [before, after] = [from, to].map(|node| self.neighbours(group, node, Some(from)));
                if after < before || (after == before && more.exceeds(*fewer)) {
                    let rank = (Reverse(before - after), group.id == SHARDMASTER, *fewer, Reverse(*more));
                    moves.push((rank, group.id, from, to));
                }
            }
        }
        let (_, group, from, to) = moves.into_iter().min()?;
        Some(Change { group, add: vec![to], remove: Some(from) })
    }

    /// The nodes that can become members of a group.
    fn candidates<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = NodeId> + 'a {
        let can_join = |(id, node): &(&NodeId, &Node)| {
            let has_room = || node.room_bytes.saturating_sub(self.incoming_bytes(**id)) > group.state_bytes;
            let is_free = node.is_up && !node.is_drained && !group.desired.contains(id);
            is_free && (group.voters.contains(id) || has_room())
        };
        self.nodes.iter().filter(can_join).map(|(id, _)| *id)
    }

    /// Size of the states that a node is about to copy.
    fn incoming_bytes(&self, node: NodeId) -> u64 {
        let incoming = self.groups_on(node).filter(|group| !group.voters.contains(&node));
        incoming.map(|group| group.state_bytes).fold(0, u64::saturating_add)
    }

    /// Number of members of a group in the zone of `node`, not counting `leaving`.
    fn neighbours(&self, group: &Group, node: NodeId, leaving: Option<NodeId>) -> usize {
        let zone = |node: &NodeId| self.nodes.get(node).map(|it| &it.zone).filter(|zone| !zone.is_empty());
        let Some(own) = zone(&node) else { return 0 };
        group.desired.iter().filter(|other| Some(**other) != leaving && zone(other) == Some(own)).count()
    }

    /// Whether an operator has chosen all replicas of a node. The node is meant for these groups.
    fn is_reserved(&self, node: NodeId) -> bool {
        self.replicas_on(node) > 0 && self.groups_on(node).all(|group| group.is_pinned)
    }

    fn members_down(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|(id, node)| !node.is_up && self.replicas_on(**id) > 0).map(|(id, _)| *id)
    }

    fn load(&self, placed: &Group, node: NodeId) -> Load {
        let is_data = |group: &Group| group.id != SHARDMASTER;
        let data_groups = self.groups_on(node).filter(|group| is_data(placed) && is_data(group)).count();
        Load { data_groups, replicas: self.replicas_on(node) }
    }

    fn data_groups(&self) -> impl Iterator<Item = &Group> + '_ {
        self.groups.iter().filter(|group| group.id != SHARDMASTER)
    }

    fn replicas_on(&self, node: NodeId) -> usize {
        self.groups_on(node).count()
    }

    fn groups_on(&self, node: NodeId) -> impl Iterator<Item = &Group> + '_ {
        self.groups.iter().filter(move |group| group.desired.contains(&node))
    }
}

fn check_due(passed: Duration, after: Duration) -> Result<(), Obstacle> {
    if passed < after { Err(Obstacle::NotDue(after.saturating_sub(passed))) } else { Ok(()) }
}

fn rounded_up(time: Duration) -> String {
    match time.as_millis().div_ceil(1000) {
        seconds @ 0..=90 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let new: Vec<String> = self.add.iter().map(NodeId::to_string).collect();
        write!(f, "{} gets {}", group_name(self.group), new.join(" and "))?;
        self.remove.map_or(Ok(()), |old| write!(f, " instead of {old}"))
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Waiting::Replacement(node, due @ Obstacle::NotDue(_)) => {
                write!(f, "{node} is silent: its replacement is {due}")
            }
            Waiting::Replacement(node, obstacle) => {
                write!(f, "{node} is silent, but isn't replaced: {obstacle}")
            }
            Waiting::Spreading(obstacle) => write!(f, "replicas will be spread over the nodes: {obstacle}"),
        }
    }
}
