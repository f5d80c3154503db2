//! Decides which nodes have the replicas of each group: replaces lost nodes, grows small groups, and spreads
//! replicas over zones and nodes. The plan is a pure function of what the shardmaster's leader measures. It runs
//! outside of `apply`, and results in ordinary changes of the desired members.
//!
//! A replica moves only if that leaves fewer pairs of its group in one zone, or equally many and a lower sum of the
//! squares of the nodes' numbers of replicas. So the moves end, and no replica goes back and forth.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use paxos::ids::{GroupId, NodeId};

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

    /// Plans the changes that give all replicas of a node to others.
    ///
    /// # Errors
    /// The first group for which there is no other node.
    pub fn removal(mut self, node: NodeId) -> Result<Vec<Change>, GroupId> {
        let mut changes = Vec::new();
        while let Some(group) = self.groups.iter().find(|group| group.desired.contains(&node)) {
            let change = self.replacement(group, node).ok_or(group.id)?;
            self.begin(&change);
            changes.push(change);
        }
        Ok(changes)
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
            (!group.voters.contains(new), neighbours, self.is_reserved(*new), self.replicas_on(*new))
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
                    free.min_by_key(|new| (self.neighbours(&grown, *new, None), self.replicas_on(*new)))?;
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
        let replicas: BTreeMap<NodeId, usize> = movable.map(|(id, _)| (*id, self.replicas_on(*id))).collect();
        let mut moves = Vec::new();
        // A smaller group can't survive a failure, so spreading it would let more nodes stop the cluster.
        for group in self.groups.iter().filter(|it| !it.is_pinned && it.desired.len() >= MEMBERS_MIN) {
            let pairs =
                self.candidates(group).flat_map(|to| group.desired.iter().map(move |from| (*from, to)));
            for (from, to) in pairs {
                let (Some(more), Some(fewer)) = (replicas.get(&from), replicas.get(&to)) else { continue };
                let [before, after] = [from, to].map(|node| self.neighbours(group, node, Some(from)));
                if after < before || (after == before && *more >= fewer + 2) {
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
