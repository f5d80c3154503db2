//! The clauses of `model/proof/agreement/invariant.py`, evaluated on shipped replicas. That file explains each one.
//!
//! The specification keeps all votes of a slot, and a replica only the highest. So here a higher vote also counts as
//! keeping or reporting a vote.

use paxos::Replica;
use paxos::durable::Durable;
use paxos::ids::{Ballot, NodeId, Slot};
use paxos::io::Write;
use paxos::message::{Command, Entry, Known};
use paxos::replica::FIRST_SLOT;

use super::history::{History, Promise, Proposal};
use super::{Deviation, is_majority};

/// The parts of a node that the clauses read.
pub struct NodeState<'a, C: Command> {
    /// The node.
    pub id: NodeId,
    /// Its replica, unless it is down.
    pub replica: Option<&'a Replica<C>>,
    /// The entries in its state machine, from [`FIRST_SLOT`] on. Empty if the caller checks them.
    pub applied: &'a [Entry<C>],
    /// The durable part of its log.
    pub disk: &'a Durable<C>,
    /// The writes that aren't durable yet.
    pub unsynced: Vec<&'a Write<C>>,
    /// Recovery ignores the log below this slot.
    pub checkpoint_end: Slot,
    /// The disk has dropped the slots below.
    pub trimmed_end: Slot,
}

impl<C: Command> NodeState<'_, C> {
    fn unsynced_votes(&self) -> impl Iterator<Item = (Slot, Ballot, &Entry<C>)> {
        self.unsynced.iter().filter_map(|write| match write {
            Write::Accepted { slot, ballot, entry } => Some((*slot, *ballot, entry)),
            Write::Promised(_) | Write::Chosen { .. } | Write::ChosenEnd(_) | Write::Installed(_) => None,
        })
    }
}

/// Evaluates all clauses. `nodes` has every node of the group, ordered by their ids from 1 on.
///
/// # Errors
/// The first clause that is false.
pub fn check_state<C: Command>(nodes: &[NodeState<C>], history: &History<C>) -> Result<(), Deviation> {
    let state = State { nodes, history };
    let broken = State::CLAUSES.into_iter().find(|(_, holds)| !holds(&state));
    broken.map_or(Ok(()), |(name, _)| Err(Deviation::Clause(name)))
}

/// The names of the clauses.
pub fn clause_names() -> Vec<&'static str> {
    State::<u8>::CLAUSES.map(|(name, _)| name).to_vec()
}

struct State<'a, C: Command> {
    nodes: &'a [NodeState<'a, C>],
    history: &'a History<C>,
}

type Clause<S> = (&'static str, fn(&S) -> bool);

impl<C: Command> State<'_, C> {
    const CLAUSES: [Clause<Self>; 14] = [
        ("ballots_are_durable", Self::ballots_are_durable),
        ("ballots_are_owned", Self::ballots_are_owned),
        ("one_proposal", Self::one_proposal),
        ("votes_are_proposed", Self::votes_are_proposed),
        ("promises_are_kept", Self::promises_are_kept),
        ("memory_keeps_votes", Self::memory_keeps_votes),
        ("disk_keeps_votes", Self::disk_keeps_votes),
        ("reports_are_complete", Self::reports_are_complete),
        ("proposals_are_safe", Self::proposals_are_safe),
        ("leaders_have_won", Self::leaders_have_won),
        ("notices_are_true", Self::notices_are_true),
        ("announcements_are_true", Self::announcements_are_true),
        ("learnt_is_chosen", Self::learnt_is_chosen),
        ("passed_is_chosen", Self::passed_is_chosen),
    ];

    fn ballots_are_durable(&self) -> bool {
        let history = self.history;
        let is_prepared = |ballot| history.asked_from(ballot).is_some();
        history.prepares.iter().all(|(ballot, _)| self.node(ballot.node).disk.promised >= *ballot)
            && history.promises.iter().all(|promise| is_prepared(promise.ballot))
            && history.proposed.iter().all(|proposal| is_prepared(proposal.ballot))
            && history.notices.iter().all(|(ballot, _)| is_prepared(*ballot))
            && self.leaders().all(|(ballot, _)| is_prepared(ballot))
    }

    fn ballots_are_owned(&self) -> bool {
        let is_unused = |ballot| {
            self.proposals_of(ballot).next().is_none()
                && self.history.notices.iter().all(|(other, _)| *other != ballot)
        };
        let mut candidates = self.replicas().filter(|replica| replica.is_candidate());
        candidates.all(|it| it.promised().node == it.node() && is_unused(it.promised()))
            && self.leaders().all(|(ballot, leader)| ballot.node == leader.node())
    }

    fn one_proposal(&self) -> bool {
        let may_propose = |leader: &Replica<C>, slot| {
            leader.next_slot() <= Some(slot) || leader.adopted_entries().any(|(other, _)| other == slot)
        };
        self.history.proposed.iter().all(|it| self.is_proposed(it.ballot, it.slot, &it.entry))
            && self
                .leaders()
                .all(|(ballot, leader)| self.proposals_of(ballot).all(|it| !may_propose(leader, it.slot)))
    }

    fn votes_are_proposed(&self) -> bool {
        let history = self.history;
        let is_proposed = |slot, (ballot, entry): &(Ballot, Entry<C>)| self.is_proposed(*ballot, slot, entry);
        let mut in_memory = self.replicas().flat_map(|replica| replica.log().from(FIRST_SLOT));
        let mut on_disk = self.nodes.iter().flat_map(|node| &node.disk.votes);
        let mut unsynced = self.nodes.iter().flat_map(NodeState::unsynced_votes);
        let mut reported = history.promises.iter().flat_map(|promise| &promise.known);
        history.voted.iter().all(|(slot, ballot, _)| history.proposal(*ballot, *slot).is_some())
            && in_memory.all(|(slot, held)| held.vote.as_ref().is_none_or(|vote| is_proposed(slot, vote)))
            && on_disk.all(|(slot, vote)| is_proposed(*slot, vote))
            && unsynced.all(|(slot, ballot, entry)| self.is_proposed(ballot, slot, entry))
            && reported.all(|(slot, known)| match known {
                Known::Accepted(ballot, entry) => self.is_proposed(*ballot, *slot, entry),
                Known::Chosen(_) => true,
            })
    }

    fn promises_are_kept(&self) -> bool {
        self.replicas().all(|replica| replica.promised() >= self.node(replica.node()).disk.promised)
            && self
                .history
                .promises
                .iter()
                .all(|promise| self.node(promise.from).disk.promised >= promise.ballot)
    }

    fn memory_keeps_votes(&self) -> bool {
        self.replicas().all(|replica| {
            let mut open = self.cast_by(replica.node()).filter(|(slot, _)| *slot >= replica.chosen_end());
            open.all(|(slot, ballot)| replica.log().vote(slot).is_some_and(|(held, _)| *held >= ballot))
        })
    }

    fn disk_keeps_votes(&self) -> bool {
        self.history.voted.iter().all(|(slot, ballot, node)| {
            let node = self.node(*node);
            *slot < node.trimmed_end || node.disk.votes.get(slot).is_some_and(|(held, _)| held >= ballot)
        })
    }

    fn reports_are_complete(&self) -> bool {
        self.history.promises.iter().all(|promise| {
            let start = promise.chosen_end.max(self.history.asked_from(promise.ballot).unwrap_or_default());
            let mut covered = self
                .cast_by(promise.from)
                .filter(|(slot, ballot)| *slot >= start && *ballot < promise.ballot);
            covered.all(|(slot, ballot)| reports(promise, slot, ballot))
        })
    }

    fn proposals_are_safe(&self) -> bool {
        let proposed = &self.history.proposed;
        // Every entry is choosable at a ballot that a quorum hasn't left. So no such ballot may be below an offer.
        let offering = proposed.iter().map(|it| it.ballot).chain(self.leaders().map(|(ballot, _)| ballot));
        let Some(highest) = offering.max() else { return true };
        !is_majority(&self.history.voters, |node| self.node(node).disk.promised < highest)
            && proposed.iter().all(|proposal| !self.has_rival(proposal) || !self.is_choosable(proposal))
    }

    fn leaders_have_won(&self) -> bool {
        self.leaders().all(|(ballot, leader)| self.has_won_below(ballot, leader.chosen_end()))
    }

    fn notices_are_true(&self) -> bool {
        self.history.notices.iter().all(|(ballot, end)| {
            let leader = self.node(ballot.node).replica.filter(|replica| replica.leading() == Some(*ballot));
            self.has_won_below(*ballot, *end) && leader.is_none_or(|leader| leader.chosen_end() >= *end)
        })
    }

    fn announcements_are_true(&self) -> bool {
        let history = self.history;
        let has_won =
            |ballot, slot| history.proposal(ballot, slot).is_some_and(|it| history.is_chosen(slot, it));
        history.announced.iter().all(|(slot, entry)| history.is_chosen(*slot, entry))
            && history.same.iter().all(|(slot, ballot)| has_won(*ballot, *slot))
    }

    fn learnt_is_chosen(&self) -> bool {
        let history = self.history;
        let mut in_memory = self.replicas().flat_map(|replica| replica.log().from(FIRST_SLOT));
        let mut applied = self.nodes.iter().flat_map(|node| (FIRST_SLOT.0..).map(Slot).zip(node.applied));
        let mut on_disk = self.nodes.iter().flat_map(|node| node.disk.chosen.range(node.checkpoint_end..));
        in_memory.all(|(slot, held)| held.chosen.as_ref().is_none_or(|entry| history.is_chosen(slot, entry)))
            && applied.all(|(slot, entry)| history.is_chosen(slot, entry))
            && on_disk.all(|(slot, entry)| history.is_chosen(*slot, entry))
    }

    /// The history doesn't say who has learnt an entry. So this only checks that one is chosen.
    fn passed_is_chosen(&self) -> bool {
        let trimmed = self.nodes.iter().map(|node| node.trimmed_end);
        let end = self.replicas().map(Replica::chosen_end).chain(trimmed).fold(FIRST_SLOT, Slot::max);
        (FIRST_SLOT.0..end.0).all(|slot| self.history.is_decided(Slot(slot)))
    }

    /// Whether a higher ballot has proposed another entry for the slot, or still may.
    fn has_rival(&self, Proposal { ballot, slot, entry }: &Proposal<C>) -> bool {
        let may_differ = |leader: &Replica<C>| {
            leader.next_slot() <= Some(*slot)
                || leader.adopted_entries().any(|(other, adopted)| other == *slot && adopted != entry)
        };
        self.history.proposed.iter().any(|it| it.slot == *slot && it.ballot > *ballot && it.entry != *entry)
            || self.leaders().any(|(higher, leader)| higher > *ballot && may_differ(leader))
    }

    fn is_choosable(&self, Proposal { ballot, slot, .. }: &Proposal<C>) -> bool {
        is_majority(&self.history.voters, |node| {
            self.node(node).disk.promised <= *ballot
                || self.cast_by(node).any(|vote| vote == (*slot, *ballot))
        })
    }

    /// Whether all proposals of a ballot below `end` are chosen.
    fn has_won_below(&self, ballot: Ballot, end: Slot) -> bool {
        self.proposals_of(ballot).all(|it| it.slot >= end || self.history.is_chosen(it.slot, &it.entry))
    }

    fn is_proposed(&self, ballot: Ballot, slot: Slot, entry: &Entry<C>) -> bool {
        self.history.proposal(ballot, slot) == Some(entry)
    }

    fn proposals_of(&self, ballot: Ballot) -> impl Iterator<Item = &Proposal<C>> {
        self.history.proposed.iter().filter(move |proposal| proposal.ballot == ballot)
    }

    /// The votes of a node that have become durable, or still may.
    fn cast_by(&self, node: NodeId) -> impl Iterator<Item = (Slot, Ballot)> {
        let durable = self.history.voted.iter().filter(move |(_, _, voter)| *voter == node);
        let unsynced = self.node(node).unsynced_votes().map(|(slot, ballot, _)| (slot, ballot));
        durable.map(|(slot, ballot, _)| (*slot, *ballot)).chain(unsynced)
    }

    fn node(&self, id: NodeId) -> &NodeState<'_, C> {
        let node = &self.nodes[id.0 as usize - 1];
        assert_eq!(node.id, id, "the nodes are ordered by their ids");
        node
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica<C>> {
        self.nodes.iter().filter_map(|node| node.replica)
    }

    fn leaders(&self) -> impl Iterator<Item = (Ballot, &Replica<C>)> {
        self.replicas().filter_map(|replica| Some((replica.leading()?, replica)))
    }
}

/// Whether a promise reports a vote at this ballot or a higher one, or the chosen entry.
fn reports<C>(promise: &Promise<C>, slot: Slot, ballot: Ballot) -> bool {
    let mut reports = promise.known.iter().filter(|(other, _)| *other == slot);
    reports.any(|(_, known)| match known {
        Known::Accepted(reported, _) => *reported >= ballot,
        Known::Chosen(_) => true,
    })
}
