//! The condition of P24: which calls must succeed while faults last.
//!
//! A node **works** unless it is down or paused, or its disk is full. Two working nodes are **linked** unless messages
//! between them are cut or dropped. A voter **can lead** if it is linked to a majority of voters that have a state,
//! and can learn the last change of members. Until it knows that the change is chosen, it needs the former majority. A
//! node **reaches** a group if it is linked to the group's leader, or to another node that is. If no voter that can lead does
//! so, any of them counts as the leader.
//!
//! A call through a node must succeed if the clients are linked to the node, the node reaches each group of the call, and
//! the leaders of a transaction's groups reach each other's groups. These nodes must also be able to **find** the groups.
//! A node finds a group if it is linked to one of its replicas, if it reaches the shardmaster, or if it did so for some
//! seconds after the last change of groups or members. After a change of addresses, all working nodes must have reached the
//! shardmaster. Without the shardmaster, a call also needs the former owners of its shards, which name the new one.
//! A group that has left counts among them until the shardmaster has had some seconds to tell the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvstore::command::ShardId;
use shardmaster::ids::GroupRef;
use simulated::REMOTE;
use testcluster::{FaultKind, InForce};
use tokio::time::Instant;

use crate::layout::{GroupLayout, Layout, Nodes};

/// Maximum time until a node that reaches the shardmaster has its newest table. A node waits for two seconds before it
/// gives up its own replica of the shardmaster.
const LEARNING_TIME: Duration = Duration::from_secs(3);

/// The effect of the faults in force.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Damage {
    /// The nodes that don't work.
    broken: Nodes,
    /// The links that carry nothing, in both directions.
    cut: BTreeSet<(u32, u32)>,
    /// Whether a fault is in force about which P24 says nothing.
    has_other_fault: bool,
    /// The nodes that a command has tried to remove. They may refuse calls.
    pub(super) removed: Nodes,
    /// Number of changes of addresses.
    pub(super) relocations: u32,
}

impl Damage {
    pub(super) fn set_faults(&mut self, faults: &InForce) {
        self.broken.clear();
        self.cut.clear();
        self.has_other_fault = false;
        for kind in faults.values() {
            match kind {
                FaultKind::Crash(node) | FaultKind::Pause(node) | FaultKind::FillDisk(node, _) => {
                    self.broken.insert(*node);
                }
                FaultKind::Sever(a, b) => {
                    self.cut.extend(a.iter().flat_map(|a| b.iter().flat_map(|b| [(*a, *b), (*b, *a)])));
                }
                FaultKind::Clog { from, to } => {
                    self.cut.insert((*from, *to));
                }
                FaultKind::Lossy(0)
                | FaultKind::Doubled(_)
                | FaultKind::Shuffled(_)
                | FaultKind::SkewClock(..) => {}
                _ => self.has_other_fault = true,
            }
        }
        self.has_other_fault |= self.cut.iter().any(|(from, to)| !self.cut.contains(&(*to, *from)));
    }

    /// Whether a node or a link is out of order.
    pub(super) fn has_outage(&self) -> bool {
        !self.broken.is_empty() || !self.cut.is_empty()
    }

    fn are_linked(&self, a: u32, b: u32) -> bool {
        !self.has_other_fault
            && !self.broken.contains(&a)
            && !self.broken.contains(&b)
            && (a == b || !self.cut.contains(&(a, b)))
    }
}

/// What a call needs.
#[derive(Clone, Debug, Default)]
pub(super) struct Needs {
    pub(super) shards: Vec<ShardId>,
    pub(super) shardmaster: bool,
    /// Whether it also needs the groups without shards.
    pub(super) all_groups: bool,
    /// Whether the groups must reach each other, because the call is a transaction or may meet the locks of one.
    pub(super) is_mutual: bool,
}

/// The faults and the layout, with as much of their past as the condition needs.
pub(super) struct Reach {
    nodes: Nodes,
    damage: Damage,
    layout: Layout,
    /// When the faults last changed.
    damaged_at: Instant,
    /// For each node that doesn't know the layout, the time since which it has reached the shardmaster.
    learners: BTreeMap<u32, Option<Instant>>,
    /// Whether a node may not know the address of another.
    has_new_addresses: bool,
    /// The groups whose leaving may be in no table yet, each with the time at which it left.
    left: Vec<(GroupLayout, Instant)>,
}

impl Reach {
    /// All nodes know this layout.
    pub(super) fn new(nodes: Nodes, layout: Layout) -> Reach {
        let (damage, learners, left) = Default::default();
        Reach { nodes, damage, layout, damaged_at: Instant::now(), learners, has_new_addresses: false, left }
    }

    pub(super) fn update(&mut self, damage: Damage, layout: Layout) {
        let members = |layout: &Layout| -> Vec<(GroupRef, Nodes)> {
            layout.groups.iter().map(|(at, group)| (*at, group.members.clone())).collect()
        };
        let [before, after] = [&self.layout, &layout].map(members);
        let has_relocated = damage.relocations != self.damage.relocations;
        if before != after || has_relocated {
            self.learners = self.nodes.iter().map(|node| (*node, None)).collect();
            self.has_new_addresses |= has_relocated;
        }
        if damage != self.damage {
            self.damaged_at = Instant::now();
        }
        self.damage = damage;
        let former = std::mem::replace(&mut self.layout, layout);
        self.update_left(former);
        self.update_learners();
    }

    fn update_left(&mut self, former: Layout) {
        let gone = former.groups.into_iter().filter(|(at, _)| !self.layout.groups.contains_key(at));
        self.left.extend(gone.map(|(_, group)| (group, Instant::now())));
        if self.layout.shardmaster().is_some_and(|master| !self.leaders(master).is_empty()) {
            self.left.retain(|(_, left_at)| left_at.elapsed() < LEARNING_TIME);
        }
    }

    fn update_learners(&mut self) {
        for (node, since) in std::mem::take(&mut self.learners) {
            let learns = self
                .layout
                .shardmaster()
                .is_some_and(|it| self.has_link(node, it) && self.has_path(node, it));
            let since = learns.then(|| since.unwrap_or_else(Instant::now));
            if since.is_none_or(|since| since.elapsed() < LEARNING_TIME) {
                self.learners.insert(node, since);
            }
        }
        self.has_new_addresses &= !self.learners.is_empty();
    }

    pub(super) fn damage(&self) -> &Damage {
        &self.damage
    }

    pub(super) fn damaged_at(&self) -> Instant {
        self.damaged_at
    }

    /// Whether a call must succeed through this node. Without one, the client may choose any.
    pub(super) fn must_succeed(&self, node: Option<u32>, needs: &Needs) -> bool {
        let Some(node) = node else {
            let linked = self.nodes.iter().filter(|node| self.damage.are_linked(REMOTE, **node));
            let (able, unable): (Vec<u32>, Vec<u32>) =
                linked.partition(|node| self.must_succeed(Some(**node), needs));
            // The client tries an administrative call at one node after another, for two seconds each.
            return !able.is_empty() && (!needs.shardmaster || unable.len() <= 1);
        };
        let holders: Vec<_> = needs.shards.iter().map(|shard| self.layout.holders(*shard)).collect();
        let mut groups: BTreeSet<GroupRef> = holders.iter().flatten().copied().collect();
        groups.extend(self.layout.shardmaster().filter(|_| needs.shardmaster));
        groups.extend(self.layout.groups.keys().filter(|_| needs.all_groups));
        let may_call =
            |node| groups.iter().all(|group| self.reaches(node, *group)) && self.finds(node, needs);
        // The destination of a frozen shard pulls it from the source.
        let is_mutual = needs.is_mutual || holders.iter().any(|groups| groups.len() > 1);
        self.damage.are_linked(REMOTE, node)
            && !self.damage.removed.contains(&node)
            && may_call(node)
            && (!is_mutual || groups.iter().all(|group| self.leaders(*group).into_iter().all(may_call)))
    }

    /// Whether a node can learn the owners of the shards, from the shardmaster or from their former owners.
    fn finds(&self, node: u32, needs: &Needs) -> bool {
        let had_shard = |moved: &BTreeSet<ShardId>| needs.shards.iter().any(|shard| moved.contains(shard));
        let former =
            || self.layout.groups.iter().filter(|(_, group)| had_shard(&group.moved)).map(|(at, _)| *at);
        let has_table = self.layout.shardmaster().is_some_and(|master| {
            let mut owners = needs.shards.iter().flat_map(|shard| self.layout.holders(*shard));
            let reports = |owner| self.leaders(owner).into_iter().all(|leader| self.reaches(leader, master));
            self.reaches(node, master) && owners.all(reports)
        });
        let mut left = self.left.iter().map(|(group, _)| group).filter(|group| had_shard(&group.moved));
        let can_call = |member| self.can_call(node, member);
        has_table
            || former().all(|group| self.reaches(node, group))
                && left.all(|group| group.has_majority(can_call))
    }

    fn reaches(&self, node: u32, group: GroupRef) -> bool {
        let is_ignorant =
            |node: &u32| self.learners.get(node) == Some(&None) && !self.damage.broken.contains(node);
        let finds_group = if self.has_new_addresses {
            !self.nodes.iter().any(is_ignorant)
        } else {
            !is_ignorant(&node) || self.has_link(node, group)
        };
        finds_group && self.has_path(node, group)
    }

    fn has_link(&self, node: u32, group: GroupRef) -> bool {
        let group = &self.layout.groups[&group];
        group.members.intersection(&group.with_state).any(|member| self.damage.are_linked(node, *member))
    }

    fn has_path(&self, node: u32, group: GroupRef) -> bool {
        self.leaders(group).into_iter().any(|leader| self.can_call(node, leader))
    }

    /// Whether two nodes are linked, directly or through a third one.
    fn can_call(&self, node: u32, other: u32) -> bool {
        let mut between = self.nodes.difference(&self.damage.removed).chain([&node]);
        between.any(|it| self.damage.are_linked(node, *it) && self.damage.are_linked(*it, other))
    }

    /// The leader of a group if it can lead, and otherwise all voters that can.
    fn leaders(&self, group: GroupRef) -> Vec<u32> {
        let group = &self.layout.groups[&group];
        let can_lead = |node: &u32| {
            let is_linked = |other| self.damage.are_linked(*node, other);
            group.with_state.contains(node)
                && group.has_majority(is_linked)
                && group.can_learn_members(is_linked)
        };
        match group.leader.filter(can_lead) {
            Some(leader) => vec![leader],
            None => group.voters.iter().copied().filter(can_lead).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::tests::{change_voters, group, layout};

    const PLACES: [&[u32]; 3] = [&[7], &[1, 2, 3], &[4, 5, 6]];

    fn damage(faults: impl IntoIterator<Item = FaultKind>) -> Damage {
        let mut damage = Damage::default();
        damage.set_faults(&(0..).zip(faults).collect());
        damage
    }

    fn reach(faults: impl IntoIterator<Item = FaultKind>) -> Reach {
        let mut reach = Reach::new((1..=7).collect(), layout(&PLACES));
        reach.update(damage(faults), layout(&PLACES));
        reach
    }

    fn cut(node: u32, others: &[u32]) -> FaultKind {
        FaultKind::Sever([node].into(), others.iter().copied().collect())
    }

    fn get() -> Needs {
        Needs { shards: vec![ShardId(0)], ..Needs::default() }
    }

    fn transaction() -> Needs {
        Needs { shards: vec![ShardId(0), ShardId(1)], is_mutual: true, ..Needs::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_must_pass_one_node_but_not_two() {
        assert!(reach([cut(4, &[1, 2])]).must_succeed(Some(4), &transaction()));
        assert!(!reach([cut(1, &[3, 4, 5, 6, 7]), cut(4, &[2])]).must_succeed(Some(4), &get()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_transaction_needs_a_path_between_its_groups() {
        let reach = reach([cut(1, &[3, 4, 5, 6, 7]), cut(4, &[2])]);
        assert!(reach.must_succeed(Some(5), &get()));
        assert!(!reach.must_succeed(Some(5), &transaction()));
    }

    #[tokio::test(start_paused = true)]
    async fn new_voters_are_no_majority_while_only_a_lost_leader_knows_them() {
        let must_succeed = |informed: &[u32]| {
            let mut changed = layout(&PLACES);
            let group = changed.groups.get_mut(&group(1)).unwrap();
            change_voters(group, &[1, 2], informed);
            let mut reach = reach([]);
            reach.update(damage([FaultKind::Crash(1)]), changed);
            reach.must_succeed(Some(2), &get())
        };
        assert!(!must_succeed(&[1]));
        assert!(must_succeed(&[1, 3]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_chooses_its_node_needs_only_one() {
        let reach = reach([cut(REMOTE, &[1, 2, 3, 4, 5, 6])]);
        assert!(reach.must_succeed(None, &get()));
        assert!(!reach.must_succeed(Some(1), &get()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_leader_and_a_dead_shardmaster_are_no_excuse_but_a_lost_majority_is() {
        assert!(reach([FaultKind::FillDisk(1, 0), FaultKind::Crash(7)]).must_succeed(Some(4), &get()));
        assert!(!reach([FaultKind::FillDisk(1, 0), FaultKind::Crash(2)]).must_succeed(None, &get()));
        assert!(!reach([FaultKind::Lossy(5)]).must_succeed(None, &get()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_has_just_left_is_needed_until_the_shardmaster_has_told_the_nodes() {
        let must_succeed = |time_to_tell| async move {
            let mut changed = layout(&PLACES);
            changed.groups.get_mut(&group(2)).unwrap().moved.insert(ShardId(0));
            let mut reach = Reach::new((1..=7).collect(), changed.clone());
            changed.groups.remove(&group(2));
            reach.update(damage([]), changed.clone());
            tokio::time::advance(time_to_tell).await;
            reach.update(damage([]), changed.clone());
            reach.update(damage([4, 5, 7].map(FaultKind::Crash)), changed);
            reach.must_succeed(Some(6), &get())
        };
        assert!(!must_succeed(Duration::ZERO).await);
        assert!(must_succeed(LEARNING_TIME).await);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_change_of_members_a_node_needs_the_shardmaster_or_a_replica() {
        let mut changed = layout(&PLACES);
        changed.groups.get_mut(&group(1)).unwrap().members.insert(4);
        let mut reach = reach([]);
        for _ in 0..2 {
            reach.update(damage([cut(5, &[1, 2, 3, 7]), cut(6, &[1, 2, 3]), cut(4, &[7])]), changed.clone());
            tokio::time::advance(LEARNING_TIME).await;
        }
        assert!(reach.must_succeed(Some(4), &get()));
        assert!(reach.must_succeed(Some(6), &get()));
        assert!(!reach.must_succeed(Some(5), &get()));
    }
}
