//! The relations of `model/proof/members/state.py`, as maps.

use std::collections::BTreeMap;

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::message::{Command, Entry};
use paxos::quorum::{Membership, NodeSet, Voters};
use paxos::replica::FIRST_SLOT;

use crate::specification::is_majority;

/// The state of the specification. A membership is an index of `begun`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State<C> {
    /// The promise of each node. It has left all lower ballots.
    pub(super) promised: BTreeMap<NodeId, Ballot>,
    pub(super) ballots: BTreeMap<Ballot, Prepared>,
    pub(super) proposed: BTreeMap<(Slot, Ballot), Proposal<C>>,
    /// For each passed slot, the ballot by whose decision the first node passed it.
    pub(super) chosen: Vec<Ballot>,
    /// The memberships that have taken effect. The `since` of each is the slot that ended the one before.
    pub(super) begun: Vec<Membership>,
    /// The nodes that have left the group and not joined it again, each with the ballot that dismissed it.
    pub(super) dismissed: BTreeMap<NodeId, Ballot>,
}

/// The relations about one ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Prepared {
    pub(super) membership: usize,
    pub(super) promises: NodeSet,
    pub(super) elected: Option<NodeSet>,
    pub(super) skipped_end: Slot,
    /// The slot of the highest proposal.
    pub(super) last: Option<Slot>,
}

/// The relations about one slot of a ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Proposal<C> {
    pub(super) entry: Entry<C>,
    pub(super) voted: NodeSet,
    pub(super) dropped: NodeSet,
    pub(super) decided: Option<NodeSet>,
}

impl<C> Proposal<C> {
    pub(super) fn is_change(&self) -> bool {
        matches!(self.entry, Entry::Membership(_))
    }
}

impl<C: Command> State<C> {
    pub(super) fn new(first: Membership) -> State<C> {
        State {
            promised: BTreeMap::new(),
            ballots: BTreeMap::new(),
            proposed: BTreeMap::new(),
            chosen: Vec::new(),
            begun: vec![first],
            dismissed: BTreeMap::new(),
        }
    }

    /// The numbers of proposals, memberships and leaders.
    pub(super) fn size(&self) -> [usize; 3] {
        [
            self.proposed.len(),
            self.begun.len(),
            self.ballots.values().filter(|it| it.elected.is_some()).count(),
        ]
    }

    pub(super) fn has_left(&self, node: NodeId, ballot: Ballot) -> bool {
        self.promised.get(&node).is_some_and(|promised| *promised > ballot)
    }

    pub(super) fn passed_end(&self) -> Slot {
        Slot(FIRST_SLOT.0 + self.chosen.len() as u64)
    }

    /// The passed slots, each with its ballot and proposal.
    pub(super) fn log(&self) -> impl Iterator<Item = (Slot, Ballot, &Proposal<C>)> {
        let slots = (FIRST_SLOT.0..).map(Slot).zip(&self.chosen);
        slots.map(|(slot, ballot)| (slot, *ballot, &self.proposed[&(slot, *ballot)]))
    }

    /// The slot and the ballot of the change that has replaced a membership.
    pub(super) fn ended(&self, membership: usize) -> Option<(Slot, Ballot)> {
        let slot = self.begun.get(membership + 1)?.since;
        Some((slot, self.chosen[usize::try_from(slot.0 - FIRST_SLOT.0).ok()?]))
    }

    pub(super) fn ends_below(&self, membership: usize, end: Slot) -> bool {
        self.ended(membership).is_some_and(|(slot, _)| slot < end)
    }

    /// The membership of a prepared ballot.
    pub(super) fn membership_of(&self, ballot: Ballot) -> usize {
        self.ballots[&ballot].membership
    }

    pub(super) fn voters_of(&self, ballot: Ballot) -> &Voters {
        self.begun[self.membership_of(ballot)].voters()
    }

    /// Whether the nodes contain a quorum of the ballot's membership.
    pub(super) fn has_quorum(&self, ballot: Ballot, nodes: &NodeSet) -> bool {
        is_majority(self.voters_of(ballot), |node| nodes.contains(node))
    }

    /// The ballot and its quorum, if it was elected.
    pub(super) fn leader(&self, ballot: Ballot) -> Option<(&Prepared, &NodeSet)> {
        let prepared = self.ballots.get(&ballot)?;
        Some((prepared, prepared.elected.as_ref()?))
    }

    /// The proposals for the slots from `start` on, ordered by slot and ballot.
    pub(super) fn proposals_from(&self, start: Slot) -> impl Iterator<Item = (Slot, Ballot, &Proposal<C>)> {
        let proposals = self.proposed.range((start, Ballot::ZERO)..);
        proposals.map(|((slot, ballot), proposal)| (*slot, *ballot, proposal))
    }

    pub(super) fn proposals_for(&self, slot: Slot) -> impl Iterator<Item = (Ballot, &Proposal<C>)> {
        let proposals = self.proposals_from(slot).take_while(move |(other, _, _)| *other == slot);
        proposals.map(|(_, ballot, proposal)| (ballot, proposal))
    }

    /// The lower votes of a leader's quorum, in the slots from `start` on.
    pub(super) fn reports(&self, ballot: Ballot, start: Slot) -> impl Iterator<Item = (Slot, Ballot)> {
        let quorum = self.leader(ballot).map(|(_, quorum)| quorum);
        let is_reported = move |proposal: &Proposal<C>| {
            quorum.is_some_and(|quorum| {
                quorum.iter().any(|node| proposal.voted.contains(node) && !proposal.dropped.contains(node))
            })
        };
        let reported =
            self.proposals_from(start).filter(move |(_, lower, it)| *lower < ballot && is_reported(it));
        reported.map(|(slot, lower, _)| (slot, lower))
    }

    /// Whether a ballot has skipped or filled all slots below `end`.
    pub(super) fn is_filled_below(&self, ballot: Ballot, end: Slot) -> bool {
        (self.ballots[&ballot].skipped_end.0..end.0)
            .all(|slot| self.proposed.contains_key(&(Slot(slot), ballot)))
    }

    /// The slot of a ballot's change. Only its last proposal can be one.
    pub(super) fn change_of(&self, ballot: Ballot) -> Option<Slot> {
        self.ballots[&ballot].last.filter(|slot| self.proposed[&(*slot, ballot)].is_change())
    }
}
