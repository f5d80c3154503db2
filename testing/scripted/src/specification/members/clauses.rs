//! The central clauses of `model/proof/members/invariant.py`. That file explains them.
//!
//! They follow from the guards, unless a guard here differs from that of the proof.

use paxos::ids::{Ballot, Slot};
use paxos::message::{Command, Entry};
use paxos::quorum::NodeSet;
use paxos::replica::FIRST_SLOT;

use super::actions::replaces;
use super::state::{Proposal, State};
use crate::specification::{Deviation, is_majority};

/// The clauses that aren't evaluated. They only repeat the guards and the shape of the state.
pub const IMPLIED_CLAUSES: [&str; 7] = [
    "ballots_have_one_membership",
    "leaders_are_elected",
    "leaders_fill_slots_in_order",
    "decisions_have_votes",
    "the_log_is_decided",
    "memberships_form_a_chain",
    "leaders_skip_no_change",
];

type Clause<C> = (&'static str, fn(&State<C>) -> bool);

fn clauses<C: Command>() -> [Clause<C>; 5] {
    [
        ("ballots_grow_with_memberships", ballots_grow_with_memberships),
        ("former_members_stop", former_members_stop),
        ("changes_are_above_the_past", changes_are_above_the_past),
        ("dropped_votes_have_lost", dropped_votes_have_lost),
        ("proposals_are_safe", proposals_are_safe),
    ]
}

/// The names of the clauses that are evaluated.
pub fn clause_names() -> Vec<&'static str> {
    clauses::<u8>().map(|(name, _)| name).to_vec()
}

pub(super) fn check<C: Command>(state: &State<C>) -> Result<(), Deviation> {
    let broken = clauses().into_iter().find(|(_, holds)| !holds(state));
    broken.map_or(Ok(()), |(name, _)| Err(Deviation::Clause(name)))
}

fn ballots_grow_with_memberships<C: Command>(state: &State<C>) -> bool {
    state.ballots.iter().all(|(ballot, prepared)| {
        (0..prepared.membership).filter_map(|earlier| state.ended(earlier)).all(|(slot, ending)| {
            let mut deciders = state.proposed[&(slot, ending)].decided.iter().flat_map(NodeSet::iter);
            let has_promise = deciders.any(|node| prepared.promises.contains(node));
            ending < *ballot || (!has_promise && prepared.elected.is_none())
        })
    })
}

fn former_members_stop<C: Command>(state: &State<C>) -> bool {
    state.ballots.iter().all(|(ballot, prepared)| {
        state
            .ended(prepared.membership)
            .is_none_or(|(slot, ending)| *ballot < ending || prepared.last <= Some(slot))
    })
}

fn changes_are_above_the_past<C: Command>(state: &State<C>) -> bool {
    // Whether no membership before this one can decide a slot from `start` on.
    let is_above = |membership: usize, start: Slot| {
        let mut earlier = state.proposals_from(start).filter(|it| state.membership_of(it.1) < membership);
        !earlier.any(|(_, ballot, proposal)| is_choosable(state, ballot, proposal))
    };
    let is_in_place = |(slot, _, proposal): (Slot, Ballot, &Proposal<C>)| {
        let Entry::Membership(change) = &proposal.entry else { return true };
        let replaced = state.begun.iter().position(|begun| replaces(change, begun));
        replaced.is_none_or(|index| state.begun[index].since < slot && is_above(index, slot))
    };
    state.proposals_from(FIRST_SLOT).all(is_in_place)
        && state
            .begun
            .iter()
            .enumerate()
            .skip(2)
            .all(|(index, begun)| is_above(index - 1, begun.since.next()))
}

fn dropped_votes_have_lost<C: Command>(state: &State<C>) -> bool {
    state.proposals_from(FIRST_SLOT).all(|(_, ballot, proposal)| {
        let is_missed = proposal.dropped.iter().any(|node| state.voters_of(ballot).contains(node));
        !is_missed || !is_choosable(state, ballot, proposal)
    })
}

fn proposals_are_safe<C: Command>(state: &State<C>) -> bool {
    state.proposals_from(FIRST_SLOT).all(|(slot, ballot, proposal)| {
        let has_rival =
            state.proposals_for(slot).any(|(other, it)| other > ballot && it.entry != proposal.entry);
        !has_rival || !is_choosable(state, ballot, proposal)
    })
}

fn is_choosable<C: Command>(state: &State<C>, ballot: Ballot, proposal: &Proposal<C>) -> bool {
    is_majority(state.voters_of(ballot), |node| {
        !state.has_left(node, ballot) || proposal.voted.contains(node)
    })
}

#[cfg(test)]
mod tests {
    use paxos::ids::NodeId;
    use paxos::quorum::{Membership, Voters};

    use super::super::state::Prepared;
    use super::*;

    /// The guards prevent this state, so no run can show it.
    #[test]
    fn a_voter_of_a_change_promises_no_lower_ballot_of_the_next_members() {
        let node = NodeId(1);
        let [lower, ending] = [1, 2].map(|round| Ballot { round, node });
        let alone: NodeSet = [node].into_iter().collect();
        let first = Membership::first(Voters::new([node]));
        let mut state = State::<u8>::new(first.clone());
        let nobody = NodeSet::default;
        let change =
            Proposal { entry: Entry::Noop, voted: nobody(), dropped: nobody(), decided: Some(alone) };
        state.proposed.insert((FIRST_SLOT, ending), change);
        state.chosen.push(ending);
        state.begun.push(Membership { since: FIRST_SLOT, ..first });
        let candidate =
            Prepared { membership: 1, promises: nobody(), elected: None, skipped_end: Slot(2), last: None };
        state.ballots.insert(lower, candidate);
        assert!(ballots_grow_with_memberships(&state));

        state.answer_prepare(node, lower, Slot(2)).unwrap();
        assert!(!ballots_grow_with_memberships(&state));
    }
}
