//! The members of a group, their quorums, and how the members change.
//!
//! Votes are sets of members, not counters, so a vote by a non-member or a second vote by the same member has
//! no effect.
//!
//! A change of the members is a log entry that names all members of the next [`Membership`], which governs the
//! slots above the entry. [`Membership::next`] decides whether the entry takes effect, and
//! [`Membership::plan`] which entry a leader proposes. Everything here is a pure function.

mod seeded;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bincode::{Decode, Encode};

use crate::ids::{Incarnation, NodeId, Slot};
use crate::mutants::Mutant;

/// Maximum number of voters in a group. A group that begins with more is **oversized**, and can only shrink.
pub const VOTERS_MAX: usize = 7;

/// An ordered set of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct NodeSet(BTreeSet<NodeId>);

impl NodeSet {
    /// Adds a node.
    pub fn insert(&mut self, node: NodeId) {
        self.0.insert(node);
    }

    /// Removes a node.
    pub fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Removes all nodes.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether `node` is in the set.
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.contains(&node)
    }

    /// The nodes, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.0.iter().copied()
    }

    /// Number of nodes in the set.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The nodes that aren't in `others`.
    #[must_use]
    pub fn without(&self, others: &NodeSet) -> NodeSet {
        NodeSet(self.0.difference(&others.0).copied().collect())
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        NodeSet(nodes.into_iter().collect())
    }
}

impl fmt::Display for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (i, node) in self.iter().enumerate() {
            write!(f, "{}{node}", if i == 0 { "" } else { "," })?;
        }
        f.write_str("}")
    }
}

/// The voting members of a group. Any two quorums have a member in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Voters(NodeSet);

impl Voters {
    /// Creates the voters of a group. An empty set has no quorum.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Voters {
        Voters(nodes.into_iter().collect())
    }

    /// Whether `nodes` contains a majority of the voters. Nodes that aren't voters don't count.
    pub fn is_quorum(&self, nodes: &NodeSet) -> bool {
        let members = nodes.iter().filter(|n| self.0.contains(*n)).count();
        !self.0.is_empty() && members >= self.quorum_size()
    }

    /// Number of voters in a quorum.
    pub fn quorum_size(&self) -> usize {
        seeded::bug!(Mutant::MinorityQuorum => return self.0.len() / 2);
        self.0.len() / 2 + 1
    }

    /// The highest value that a quorum has reached. `value` returns the value of a voter.
    pub(crate) fn reached_by_quorum<T: Ord>(&self, value: impl Fn(NodeId) -> T) -> Option<T> {
        let mut values: Vec<T> = self.iter().map(value).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.into_iter().nth(self.quorum_size() - 1)
    }

    /// Whether `node` is a voter.
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.contains(node)
    }

    /// The voters, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.0.iter()
    }

    /// Number of voters.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no voters.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The voters as a set.
    pub fn nodes(&self) -> &NodeSet {
        &self.0
    }

    /// Number of voters in `able` that can fail before they are no quorum any more. Negative if they are none
    /// now.
    fn spare(&self, able: &NodeSet) -> isize {
        self.iter().filter(|node| able.contains(*node)).count() as isize - self.quorum_size() as isize
    }

    /// The voters with `node` added, or removed if it is one of them.
    fn toggled(&self, node: NodeId) -> Voters {
        let mut nodes = self.0.clone();
        if nodes.contains(node) {
            nodes.remove(node);
        } else {
            nodes.insert(node);
        }
        Voters(nodes)
    }

    /// Number of nodes that are voters in only one of the two.
    fn differences(&self, other: &Voters) -> usize {
        self.0.0.symmetric_difference(&other.0.0).count()
    }
}

/// The members that a log entry names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Members {
    /// The members whose votes count.
    pub voters: Voters,
    /// The members that get all entries, but whose votes don't count yet.
    pub standbys: NodeSet,
    /// The data directories of the members that a change has named. Another directory isn't this member.
    pub directories: BTreeMap<NodeId, Incarnation>,
    /// The number of the [`DesiredMembers`] that these members follow; 0 before the first.
    pub desired: u64,
}

impl Members {
    /// Whether a group can have these members: it has voters, but not too many, and nobody is both a voter and a
    /// standby.
    pub(crate) fn are_valid(&self) -> bool {
        self.are_valid_with(VOTERS_MAX)
    }

    fn are_valid_with(&self, voters_max: usize) -> bool {
        let is_both = |node| self.voters.contains(node);
        (1..=voters_max).contains(&self.voters.len()) && !self.standbys.iter().any(is_both)
    }
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.voters.0)?;
        if self.standbys.is_empty() { Ok(()) } else { write!(f, "+{}", self.standbys) }
    }
}

/// A log entry that replaces the members of the group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct MembershipChange {
    /// [`Membership::since`] of the membership for which the change was proposed. It replaces no other one.
    pub after: Slot,
    /// The next members, all of them.
    pub members: Members,
}

impl fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "members {} after {}", self.members, self.after)
    }
}

/// The members of a group, as the entries below some slot have made them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Membership {
    /// The slot of the entry that made this membership, which governs the slots above; 0 for the first one.
    pub since: Slot,
    /// The members.
    pub members: Members,
}

impl Membership {
    /// The membership with which a group begins.
    pub fn first(voters: Voters) -> Membership {
        Membership { since: Slot::default(), members: Members { voters, ..Members::default() } }
    }

    /// The voters.
    pub fn voters(&self) -> &Voters {
        &self.members.voters
    }

    /// Whether the group has more than [`VOTERS_MAX`] voters.
    pub fn is_oversized(&self) -> bool {
        self.voters().len() > VOTERS_MAX
    }

    /// Whether `node` is a voter or a standby.
    pub fn contains(&self, node: NodeId) -> bool {
        self.members.voters.contains(node) || self.members.standbys.contains(node)
    }

    /// The voters and standbys.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.voters.iter().chain(self.members.standbys.iter())
    }

    /// Whether the votes of `nodes` decide.
    pub fn is_quorum(&self, nodes: &NodeSet) -> bool {
        seeded::bug!(Mutant::StandbyCounts => return seeded::is_quorum_with_standbys(self, nodes));
        self.voters().is_quorum(nodes)
    }

    /// The membership after a change that was chosen in `slot`. `None` if the change has no effect.
    ///
    /// A change that was proposed for an earlier membership has no effect. A new leader may find such a change
    /// in the votes of one acceptor, long after others have replaced it.
    ///
    /// At most one voter changes, so that each quorum has a member in common with each quorum of the next
    /// membership. A leader of the next membership thus finds everything that may have been chosen above
    /// `slot` before (P4).
    ///
    /// A change of an oversized group must remove a voter. Logs of formats 11 have changes that keep all voters of
    /// such a group. They had no effect there, and must have none here (P5).
    pub fn next(&self, slot: Slot, change: &MembershipChange) -> Option<Membership> {
        let MembershipChange { after, members } = change;
        let next = || Membership { since: slot, members: members.clone() };
        seeded::bug!(Mutant::ChangeUnconditional => return Some(next()));
        let is_one_voter = self.voters().differences(&members.voters) <= 1;
        seeded::bug!(Mutant::TwoVotersAtOnce => let is_one_voter = true);
        let voters_max = VOTERS_MAX.max(self.voters().len().saturating_sub(1));
        (*after == self.since && is_one_voter && members.are_valid_with(voters_max)).then(next)
    }

    /// The next step of `leader` towards the desired members. `able` are the members that answer and have
    /// nearly everything applied, including the leader.
    ///
    /// New members are standbys first, so that they don't count before they have the state. Then the voters
    /// change one by one. Of the possible changes, the best one leaves most able voters beyond a quorum. So a
    /// dead voter goes before others come, and a living one after that. A group of three that gets three other
    /// members can always lose as many voters as before.
    pub fn plan(&self, desired: &DesiredMembers, able: &NodeSet, leader: NodeId) -> Plan {
        let voters = self.voters();
        let wanted = desired.nodes();
        if desired.number < self.members.desired {
            return Plan::Outdated;
        }
        let waiting = wanted.without(voters.nodes());
        let is_new = desired.number > self.members.desired || waiting != self.members.standbys;
        if is_new && !self.is_oversized() {
            return Plan::Propose(self.change(voters.clone(), desired));
        }
        seeded::bug!(Mutant::TwoVotersAtOnce if *voters.nodes() != wanted => return seeded::jump(self, desired));
        let leaving = voters.nodes().without(&wanted);
        let (ready, behind): (Vec<NodeId>, Vec<NodeId>) =
            waiting.iter().partition(|node| able.contains(*node));
        // A voter goes only if the standbys that are ready can take all free places.
        let may_leave = voters.len() - 1 + ready.len() >= wanted.len();
        let changes = ready.iter().copied().filter(|_| voters.len() < VOTERS_MAX);
        let changes = changes.chain(leaving.iter().filter(|_| may_leave));
        let rank = |node: &NodeId| {
            (voters.toggled(*node).spare(able), !able.contains(*node), *node != leader, Reverse(*node))
        };
        match changes.max_by_key(rank) {
            Some(node) if voters.toggled(node).spare(able) < 0 => Plan::Wait(voters.nodes().without(able)),
            Some(node) if node == leader => Plan::HandOver,
            Some(node) => Plan::Propose(self.change(voters.toggled(node), desired)),
            None if behind.is_empty() => Plan::Done,
            None => Plan::Wait(behind.into_iter().collect()),
        }
    }

    /// The entry that gives the group these voters, and the other desired members as standbys.
    fn change(&self, voters: Voters, desired: &DesiredMembers) -> MembershipChange {
        let standbys = desired.nodes().without(voters.nodes());
        // The directory of a member never changes. So what is known already comes last, and counts.
        let known = self.members.directories.iter().filter(|(node, _)| self.contains(**node));
        let mut directories = desired.directories.clone();
        directories.extend(known.map(|(node, directory)| (*node, *directory)));
        directories.retain(|node, _| voters.contains(*node) || standbys.contains(*node));
        MembershipChange {
            after: self.since,
            members: Members { voters, standbys, directories, desired: desired.number },
        }
    }
}

/// The members that a group should have. Each request to change them has a higher number.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DesiredMembers {
    number: u64,
    directories: BTreeMap<NodeId, Incarnation>,
}

impl DesiredMembers {
    /// Creates a request. `None` unless the number is above 0, and there are 1 to [`VOTERS_MAX`] members.
    pub fn new(
        number: u64,
        members: impl IntoIterator<Item = (NodeId, Incarnation)>,
    ) -> Option<DesiredMembers> {
        let directories: BTreeMap<NodeId, Incarnation> = members.into_iter().collect();
        let is_valid = number > 0 && (1..=VOTERS_MAX).contains(&directories.len());
        is_valid.then_some(DesiredMembers { number, directories })
    }

    /// The number of the request.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The members.
    pub fn nodes(&self) -> NodeSet {
        self.directories.keys().copied().collect()
    }
}

/// The next step of a leader towards the desired members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// The group has the desired members.
    Done,
    /// Propose this change.
    Propose(MembershipChange),
    /// Hand leadership over, because the next voter to leave is the leader.
    HandOver,
    /// Wait until these members answer and have applied nearly everything.
    Wait(NodeSet),
    /// Nothing: the group already follows a later request.
    Outdated,
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    fn set(nodes: &[u32]) -> NodeSet {
        nodes.iter().map(|n| NodeId(*n)).collect()
    }

    #[test]
    fn strangers_and_duplicates_make_no_quorum() {
        let voters = Voters::new([1, 2, 3].map(NodeId));
        assert!(!voters.is_quorum(&set(&[1, 1, 1])));
        assert!(!voters.is_quorum(&set(&[1, 7, 8, 9])));
        assert!(voters.is_quorum(&set(&[1, 3])));
    }

    /// All sets of nodes with numbers up to `most`.
    fn subsets(most: u32) -> impl Iterator<Item = Vec<u32>> {
        (0..1_u32 << most).map(move |bits| (1..=most).filter(|i| bits & (1 << (i - 1)) != 0).collect())
    }

    fn group(voters: &[u32]) -> Membership {
        Membership::first(Voters::new(voters.iter().copied().map(NodeId)))
    }

    fn desired(number: u64, nodes: &[u32]) -> DesiredMembers {
        let members = nodes.iter().map(|node| (NodeId(*node), Incarnation(u64::from(*node))));
        DesiredMembers::new(number, members).unwrap()
    }

    /// A change to these voters.
    fn change(after: u64, voters: &[u32]) -> MembershipChange {
        MembershipChange { after: Slot(after), members: group(voters).members }
    }

    #[test]
    fn any_two_quorums_share_a_member() {
        for n in 1..=7_u32 {
            let voters = Voters::new((1..=n).map(NodeId));
            let quorums: Vec<NodeSet> =
                subsets(n).map(|nodes| set(&nodes)).filter(|s| voters.is_quorum(s)).collect();
            assert!(!quorums.is_empty());
            for a in &quorums {
                assert!(quorums.iter().all(|b| a.iter().any(|m| b.contains(m))));
            }
        }
    }

    #[test]
    fn quorums_of_successive_memberships_share_a_member() {
        let mut taken = 0;
        for before in subsets(5).filter(|voters| !voters.is_empty()).map(|voters| group(&voters)) {
            for after in subsets(5).filter_map(|voters| before.next(Slot(1), &change(0, &voters))) {
                taken += 1;
                let quorums = |of: &Membership| {
                    subsets(5).map(|nodes| set(&nodes)).filter(|s| of.is_quorum(s)).collect::<Vec<_>>()
                };
                let old = quorums(&before);
                let new = quorums(&after);
                assert!(old.iter().all(|a| new.iter().all(|b| a.iter().any(|m| b.contains(m)))));
            }
        }
        // Each of 31 memberships with itself, and with all that differ in one voter and have any.
        assert_eq!(taken, 31 + 2 * 75);
    }

    #[test]
    fn a_change_takes_effect_in_the_membership_for_which_it_was_proposed() {
        let first = group(&[1, 2, 3]);
        let second = first.next(Slot(5), &change(0, &[1, 2])).unwrap();
        assert_eq!((second.since, second.voters()), (Slot(5), &Voters::new([1, 2].map(NodeId))));
        assert_eq!(second.next(Slot(6), &change(0, &[1, 2, 3])), None, "proposed for the first membership");
        assert_eq!(second.next(Slot(6), &change(5, &[1])).unwrap().since, Slot(6));
    }

    #[test]
    fn a_change_of_two_voters_or_to_too_few_or_many_has_no_effect() {
        let seven = group(&[1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(seven.next(Slot(5), &change(0, &[1, 2, 3, 4, 5, 6, 7, 8])), None);
        assert_eq!(group(&[1]).next(Slot(5), &change(0, &[])), None);
        for two in [&[1, 2, 4][..], &[1], &[1, 2, 3, 4, 5]] {
            assert_eq!(group(&[1, 2, 3]).next(Slot(5), &change(0, two)), None, "{two:?}");
        }
        let mut both = change(0, &[1, 2]);
        both.members.standbys = set(&[2]);
        assert_eq!(group(&[1, 2]).next(Slot(5), &both), None, "nobody is both voter and standby");
    }

    #[test]
    fn an_oversized_group_can_only_lose_a_voter() {
        let first = |count: u32| (1..=count).collect::<Vec<u32>>();
        for size in [8, 9, 15] {
            let takes_effect = |count| group(&first(size)).next(Slot(5), &change(0, &first(count))).is_some();
            assert_eq!([size - 2, size - 1, size, size + 1].map(takes_effect), [false, true, false, false]);
        }
    }

    #[test]
    fn a_standby_is_a_member_and_no_part_of_a_quorum() {
        let mut with_standby = change(0, &[1, 2]);
        with_standby.members.standbys = set(&[3]);
        let membership = group(&[1, 2]).next(Slot(5), &with_standby).unwrap();
        assert!(membership.contains(NodeId(3)));
        assert!(!membership.is_quorum(&set(&[1, 3])));
        assert_eq!(with_standby.to_string(), "members {n1,n2}+{n3} after s0");
    }

    #[test]
    fn a_member_keeps_its_directory() {
        let first = group(&[1]);
        let named = |number, directory| {
            let members = [(NodeId(1), Incarnation(1)), (NodeId(2), Incarnation(directory))];
            DesiredMembers::new(number, members).unwrap()
        };
        let second = first.next(Slot(5), &first.change(first.voters().clone(), &named(1, 7))).unwrap();
        let third = second.change(second.voters().clone(), &named(2, 8));
        assert_eq!(third.members.directories[&NodeId(2)], Incarnation(7));
        let gone = second.next(Slot(6), &second.change(first.voters().clone(), &desired(2, &[1]))).unwrap();
        assert!(!gone.members.directories.contains_key(&NodeId(2)));
        assert!(gone.members.directories.contains_key(&NodeId(1)));
    }

    #[test]
    fn no_voters_are_left_after_clearing() {
        let mut voters = Voters(set(&[1]));
        assert!(!voters.is_empty());
        voters.0.clear();
        assert!(voters.is_empty());
    }

    #[test]
    fn a_request_has_a_number_and_as_many_members_as_a_group() {
        let members = |most: u32| (1..=most).map(|node| (NodeId(node), Incarnation(1)));
        assert_eq!(DesiredMembers::new(0, members(3)), None);
        assert_eq!(DesiredMembers::new(1, members(0)), None);
        assert!(DesiredMembers::new(1, members(7)).is_some());
        assert_eq!(DesiredMembers::new(1, members(8)), None);
    }

    /// Members in the middle of a change towards request 1.
    fn towards(voters: &[u32], standbys: &[u32]) -> Membership {
        let mut membership = group(voters);
        membership.members.standbys = set(standbys);
        membership.members.desired = 1;
        membership
    }

    /// A name, the members, the desired ones, the able ones, and the next step.
    type Step = (&'static str, Membership, &'static [u32], &'static [u32], &'static str);

    #[test]
    fn the_next_step_is_the_one_that_leaves_most_able_voters() {
        let steps: &[Step] = &[
            ("standbys come first", group(&[1, 2, 3]), &[1, 2, 3, 4, 5], &[1, 2, 3], "{n1,n2,n3}+{n4,n5}"),
            ("the number is recorded", group(&[1, 2, 3]), &[1, 2, 3], &[1, 2, 3], "{n1,n2,n3}"),
            ("a missing standby is added", towards(&[1], &[]), &[1, 2], &[1], "{n1}+{n2}"),
            ("all is done", towards(&[1, 2, 3], &[]), &[1, 2, 3], &[1, 2, 3], "done"),
            ("a standby catches up", towards(&[1, 2, 3], &[4]), &[1, 2, 4], &[1, 2, 3], "wait {n4}"),
            ("the dead go first", towards(&[1, 2, 3], &[4]), &[1, 2, 4], &[1, 2, 4], "{n1,n2}+{n4}"),
            ("then others come", towards(&[1, 2], &[4]), &[1, 2, 4], &[1, 2, 4], "{n1,n2,n4}"),
            ("the living go last", towards(&[1, 2, 3], &[4]), &[1, 2, 4], &[1, 2, 3, 4], "{n1,n2,n3,n4}"),
            (
                "a group shrinks",
                towards(&[1, 2, 3, 4, 5], &[]),
                &[1, 2, 3],
                &[1, 2, 3, 4, 5],
                "{n1,n2,n3,n5}",
            ),
            ("the leader goes last", towards(&[1, 2, 3], &[]), &[3], &[1, 2, 3], "{n1,n3}"),
            ("and is replaced before", towards(&[1, 3], &[]), &[3], &[1, 3], "hand over"),
            ("a place stays taken", towards(&[1, 2, 3], &[4]), &[1, 2, 4], &[1, 2], "wait {n4}"),
            (
                "one of two can come",
                towards(&[1, 2, 3, 4, 5], &[6, 7]),
                &[1, 2, 3, 6, 7],
                &[1, 2, 3, 6],
                "{n1,n2,n3,n5}+{n6,n7}",
            ),
            ("half of them are no quorum", towards(&[1, 2, 3], &[]), &[1, 2], &[1], "wait {n2,n3}"),
            (
                "seven are the most",
                towards(&[1, 2, 3, 4, 5, 6, 7], &[8]),
                &[1, 2, 3, 4, 5, 6, 8],
                &[1, 2, 3, 4, 5, 6, 7, 8],
                "{n1,n2,n3,n4,n5,n6}+{n8}",
            ),
        ];
        for (name, membership, wanted, able, expected) in steps {
            let found = match membership.plan(&desired(1, wanted), &set(able), NodeId(1)) {
                Plan::Done => "done".to_string(),
                Plan::Propose(change) => change.members.to_string(),
                Plan::HandOver => "hand over".to_string(),
                Plan::Wait(nodes) => format!("wait {nodes}"),
                Plan::Outdated => "outdated".to_string(),
            };
            assert_eq!(found, *expected, "{name}");
        }
    }

    #[test]
    fn a_late_request_is_outdated() {
        let mut membership = group(&[1, 2, 3]);
        membership.members.desired = 4;
        assert_eq!(membership.plan(&desired(3, &[1, 2]), &set(&[1, 2, 3]), NodeId(1)), Plan::Outdated);
    }

    /// Follows the plans of leaders until the group has the desired members. Returns all memberships.
    fn carry_out(voters: &[u32], wanted: &[u32], able: &NodeSet) -> Vec<Membership> {
        let mut leader = voters.iter().copied().map(NodeId).find(|node| able.contains(*node)).unwrap();
        let mut all = vec![group(voters)];
        for step in 1..40 {
            let present = all.last().unwrap();
            match present.plan(&desired(1, wanted), able, leader) {
                Plan::Done => return all,
                Plan::Propose(change) => {
                    assert!(change.members.voters.contains(leader), "no leader leaves by itself");
                    let next = present.next(Slot(step), &change).expect("what is proposed takes effect");
                    all.push(next);
                }
                Plan::HandOver => {
                    let others =
                        present.voters().iter().filter(|node| able.contains(*node) && *node != leader);
                    leader = others.max_by_key(|node| wanted.contains(&node.0)).expect("another able voter");
                }
                other @ (Plan::Wait(_) | Plan::Outdated) => panic!("{other:?} in {present:?}"),
            }
        }
        panic!("{voters:?} never become {wanted:?}")
    }

    proptest! {
        /// While all answer, a group never tolerates fewer failures than before or after the change. Only if
        /// it has the maximum size, one less.
        #[test]
        fn a_group_gets_any_members_and_stays_as_safe(
            voters in btree_set(1_u32..12, 1..=VOTERS_MAX + 3),
            wanted in btree_set(1_u32..12, 1..=VOTERS_MAX),
        ) {
            let (voters, wanted): (Vec<u32>, Vec<u32>) = (voters.into_iter().collect(), wanted.into_iter().collect());
            let able = set(&(1..12).collect::<Vec<_>>());
            let all = carry_out(&voters, &wanted, &able);
            let spare = |membership: &Membership| membership.voters().spare(&able);
            prop_assert_eq!(all.last().unwrap().voters().nodes(), &set(&wanted));
            let least = spare(&all[0]).min(spare(all.last().unwrap())).min(VOTERS_MAX as isize / 2 - 1);
            prop_assert!(all.iter().all(|membership| spare(membership) >= least), "{:?}", all);
        }

        /// Voters that don't answer are replaced, and the others are a quorum all the time.
        #[test]
        fn dead_voters_are_replaced_by_others(
            voters in btree_set(1_u32..8, 1..=VOTERS_MAX),
            dead in btree_set(1_u32..8, 0..=3),
            new in btree_set(8_u32..12, 0..=3),
        ) {
            let voters: Vec<u32> = voters.into_iter().collect();
            let able: Vec<u32> = (1..12).filter(|node| !dead.contains(node)).collect();
            prop_assume!(group(&voters).is_quorum(&set(&able)));
            let mut wanted: Vec<u32> = voters.iter().copied().filter(|node| !dead.contains(node)).collect();
            wanted.extend(&new);
            wanted.truncate(VOTERS_MAX);
            let able = set(&able);
            let all = carry_out(&voters, &wanted, &able);
            prop_assert!(all.iter().all(|membership| membership.is_quorum(&able)), "{:?}", all);
        }
    }
}
