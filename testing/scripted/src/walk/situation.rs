//! Reduces the state of a replica to a few traits. Most compare its knowledge with the truth, because a shortcut of the
//! protocol can only go wrong where the two differ. Numbers of nodes, ballots and slots don't matter.

use paxos::Replica;
use paxos::ids::{NodeId, Slot};
use paxos::io::Timer;
use paxos::message::Entry;

use crate::command::Text;
use crate::group::Group;

/// The role of a replica, and one bit for each trait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Situation {
    role: u32,
    traits: u32,
}

impl Situation {
    /// Returns the classes that contain this situation: that of its role, and one for each trait in this role.
    pub(super) fn classes(self) -> impl Iterator<Item = Situation> {
        let traits = (0..u32::BITS).map(|bit| 1 << bit).filter(move |one| self.traits & one != 0);
        traits.chain([0]).map(move |traits| Situation { traits, ..self })
    }
}

/// Returns the situation of a node, if it is running.
pub(super) fn of(group: &Group, node: NodeId) -> Option<Situation> {
    let replica = group.replica(node)?;
    let traits = log_traits(group, replica)
        .into_iter()
        .chain(member_traits(group, replica))
        .chain(ballot_traits(group, replica))
        .chain(state_traits(group, replica));
    let role = u32::from(replica.is_candidate()) + 2 * u32::from(replica.leading().is_some());
    Some(Situation { role, traits: traits.fold(0, |bits, has| bits << 1 | u32::from(has)) })
}

fn log_traits(group: &Group, replica: &Replica<Text>) -> [bool; 7] {
    let chosen = group.checker.chosen();
    let open = || replica.log().from(replica.chosen_end());
    let is_behind = chosen.contains_key(&replica.chosen_end());
    let has_undecided_vote = open().any(|(slot, _)| !chosen.contains_key(&slot));
    let has_losing_vote =
        open().any(|(slot, held)| held.vote.as_ref().is_some_and(|vote| has_lost(group, slot, &vote.1)));
    let has_hole = open().any(|(_, held)| held.chosen.is_some());
    let catches_up = group.due(replica.node(), Timer::CatchUp).is_some();
    let has_rival_vote =
        open().any(|(slot, held)| held.vote.as_ref().is_some_and(|vote| has_rival(group, slot, &vote.1)));
    let has_several_votes = open().nth(1).is_some();
    [is_behind, has_several_votes, has_undecided_vote, has_rival_vote, has_losing_vote, has_hole, catches_up]
}

fn member_traits(group: &Group, replica: &Replica<Text>) -> [bool; 6] {
    let is_change = |entry: &Entry<Text>| matches!(entry, Entry::Membership(_));
    let mut later = group
        .checker
        .chosen()
        .range(replica.membership().since.next()..)
        .filter(|(_, entry)| is_change(entry));
    let next_change = later.next();
    let has_skipped_change = next_change.is_some_and(|(slot, _)| *slot < replica.chosen_end());
    let mut votes = replica.log().from(replica.chosen_end()).filter_map(|(_, held)| held.vote.as_ref());
    let has_open_change = votes.any(|(_, entry)| is_change(entry));
    let mut on_disk = group.node(replica.node()).disk.durable().votes.iter();
    let has_void_change = on_disk.any(|(slot, (_, entry))| is_void(group, *slot, entry));
    let is_voter = replica.voters().contains(replica.node());
    let newest = group.membership().unwrap_or_default();
    let wrong_voters = group
        .nodes
        .keys()
        .filter(|id| newest.voters().contains(**id) != replica.voters().contains(**id))
        .count();
    [wrong_voters > 0, wrong_voters > 1, has_skipped_change, has_open_change, has_void_change, !is_voter]
}

fn ballot_traits(group: &Group, replica: &Replica<Text>) -> [bool; 3] {
    let node = replica.node();
    let mut replicas = group.nodes.values().filter_map(|node| node.life.as_ref());
    let is_outbid = replicas.any(|other| other.replica.leading() > Some(replica.promised()));
    let has_lease = replica.lease_until().is_some_and(|until| group.clock(node) < until);
    [is_outbid, has_lease, group.reads_waiting(node) > 0]
}

fn state_traits(group: &Group, replica: &Replica<Text>) -> [bool; 3] {
    let durable = group.node(replica.node()).disk.durable();
    let mut skipped =
        durable.votes.range(..replica.chosen_end()).filter(|(slot, _)| !durable.chosen.contains_key(slot));
    let disk_differs = skipped.any(|(slot, (_, entry))| has_lost(group, *slot, entry));
    let wants_snapshot = group.fetches.iter().any(|fetch| fetch.node == replica.node());
    [replica.state_lost(), wants_snapshot, disk_differs]
}

/// Whether a node has voted for another entry.
fn has_rival(group: &Group, slot: Slot, entry: &Entry<Text>) -> bool {
    let mut votes = group.nodes.values().filter_map(|node| node.disk.durable().votes.get(&slot));
    votes.any(|(_, other)| other != entry)
}

/// Whether an entry is a change of members that an earlier slot has replaced.
fn is_void(group: &Group, slot: Slot, entry: &Entry<Text>) -> bool {
    let Entry::Membership(change) = entry else { return false };
    let mut earlier = group.checker.chosen().range(..slot);
    earlier.any(|(_, other)| matches!(other, Entry::Membership(other) if other.after == change.after))
}

fn has_lost(group: &Group, slot: Slot, entry: &Entry<Text>) -> bool {
    group.checker.chosen().get(&slot).is_some_and(|chosen| chosen != entry)
}
