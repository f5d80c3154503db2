//! The actions of `model/proof/members/actions.py`, with the same guards. That file explains them.
//!
//! Guards that count votes don't use the shipped code, since it may have a bug.

use paxos::Replica;
use paxos::ids::{Ballot, NodeId, Slot};
use paxos::message::{Command, Entry};
use paxos::quorum::{Membership, MembershipChange, NodeSet, VOTERS_MAX};

use super::Guards;
use super::state::{Prepared, Proposal, State};
use crate::specification::Deviation;

/// The names of the actions of the specification of members.
pub const ACTIONS: [&str; 13] = [
    "raise_promise",
    "campaign",
    "promise",
    "promise_without_state",
    "elect",
    "catch_up",
    "adopt_vote",
    "adopt_decided",
    "propose",
    "vote",
    "decide",
    "pass_slot",
    "rejoin",
];

type Allowed = Result<(), Deviation>;

impl<C: Command> State<C> {
    pub(super) fn has_log(&self, guards: Guards, membership: &Membership, end: Slot) -> Allowed {
        guards.require(end <= self.passed_end(), "its slots are chosen")?;
        let index = self.begun.iter().position(|begun| begun == membership && begun.since < end);
        let index = index.ok_or(guards.missing("its members have begun"))?;
        guards.require(!self.ends_below(index, end), "its members haven't ended")
    }

    pub(super) fn raise_promise(&mut self, node: NodeId, ballot: Ballot) {
        let promised = self.promised.entry(node).or_insert(ballot);
        *promised = ballot.max(*promised);
    }

    /// The candidate had the membership of the slot `end`, because `has_log` was true after its step.
    pub(super) fn campaign(&mut self, ballot: Ballot, end: Slot) -> Allowed {
        let guards = Guards(ballot.node, "campaign");
        guards.require(!self.ballots.contains_key(&ballot), "the ballot is new")?;
        let membership = self.begun.iter().rposition(|begun| begun.since < end);
        let membership = membership.ok_or(guards.missing("its members have begun"))?;
        let promises = NodeSet::default();
        self.ballots
            .insert(ballot, Prepared { membership, promises, elected: None, skipped_end: end, last: None });
        Ok(())
    }

    pub(super) fn promise(&self, replica: &Replica<C>, asked_from: Slot) -> Allowed {
        let guards = Guards(replica.node(), "promise");
        self.has_log(guards, replica.membership(), replica.chosen_end())?;
        guards.require(replica.membership().since < asked_from, "the candidate knows its members")
    }

    pub(super) fn promise_without_state(&self, replica: &Replica<C>, asked_from: Slot) -> Allowed {
        let guards = Guards(replica.node(), "promise_without_state");
        let hidden = asked_from..replica.chosen_end();
        guards.require(hidden.end <= self.passed_end(), "its slots are chosen")?;
        guards
            .require(replica.log().compacted_end() <= asked_from, "its log has the candidate's open slots")?;
        let hides_change = self.log().any(|(slot, _, chosen)| hidden.contains(&slot) && chosen.is_change());
        guards.require(!hides_change, "it hides no change")
    }

    pub(super) fn answer_prepare(&mut self, node: NodeId, ballot: Ballot, end: Slot) -> Allowed {
        let guards = Guards(node, "promise");
        guards.require(!self.has_left(node, ballot), "it has promised no higher ballot")?;
        let prepared = self.ballots.get_mut(&ballot).ok_or(guards.missing("the ballot is prepared"))?;
        prepared.promises.insert(node);
        prepared.skipped_end = prepared.skipped_end.max(end);
        self.raise_promise(node, ballot);
        Ok(())
    }

    pub(super) fn elect(&mut self, ballot: Ballot, quorum: NodeSet) -> Allowed {
        let guards = Guards(ballot.node, "elect");
        let prepared = self.ballots.get(&ballot).ok_or(guards.missing("it is a candidate"))?;
        guards.require(self.has_quorum(ballot, &quorum), "it counts its own voters")?;
        guards.require(quorum.without(&prepared.promises).is_empty(), "a quorum has promised")?;
        self.ballots.entry(ballot).and_modify(|prepared| prepared.elected = Some(quorum));
        Ok(())
    }

    pub(super) fn catch_up(&mut self, ballot: Ballot, end: Slot) -> Allowed {
        let guards = Guards(ballot.node, "catch_up");
        let prepared = self.ballots.get(&ballot).ok_or(guards.missing("the ballot is prepared"))?;
        guards.require(end <= self.passed_end(), "its slots are chosen")?;
        guards.require(!self.ends_below(prepared.membership, end), "its members haven't ended")?;
        self.ballots
            .entry(ballot)
            .and_modify(|prepared| prepared.skipped_end = prepared.skipped_end.max(end));
        Ok(())
    }

    /// One of `adopt_decided`, `adopt_vote` and `propose`.
    pub(super) fn fill(&mut self, ballot: Ballot, slot: Slot, entry: &Entry<C>) -> Allowed {
        let guards = self.find_source(ballot, slot, entry)?;
        let (prepared, _) = self.leader(ballot).ok_or(guards.missing("it leads"))?;
        guards.require(self.begun[prepared.membership].since < slot, "its members have begun")?;
        guards.require(prepared.last < Some(slot), "the slot is above its proposals")?;
        guards.require(self.is_filled_below(ballot, slot), "it leaves no gap")?;
        guards.require(self.change_of(ballot).is_none(), "it stops at a change")?;
        let nobody = NodeSet::default;
        let proposal = Proposal { entry: entry.clone(), voted: nobody(), dropped: nobody(), decided: None };
        self.proposed.insert((slot, ballot), proposal);
        self.ballots.entry(ballot).and_modify(|prepared| prepared.last = Some(slot));
        Ok(())
    }

    /// Finds the action that allows a leader this entry, and checks the guards that only this action has.
    fn find_source(&self, ballot: Ballot, slot: Slot, entry: &Entry<C>) -> Result<Guards, Deviation> {
        let equal = || self.proposals_for(slot).filter(|(_, proposal)| proposal.entry == *entry);
        // "the entry is decided"
        if equal().any(|(_, proposal)| proposal.decided.is_some()) {
            return Ok(Guards(ballot.node, "adopt_decided"));
        }
        let reports = || self.reports(ballot, slot);
        let highest = reports().take_while(|(other, _)| *other == slot).map(|(_, lower)| lower).max();
        // "a lower ballot has proposed the entry"
        let source = equal().map(|(lower, _)| lower).filter(|lower| *lower < ballot).max();
        if source.is_some() && highest.is_some() {
            let guards = Guards(ballot.node, "adopt_vote");
            return guards.require(highest <= source, "no report is higher").map(|()| guards);
        }
        let guards = Guards(ballot.node, "propose");
        guards.require(highest.is_none(), "the slot has no report")?;
        if let (Entry::Membership(change), Some((prepared, _))) = (entry, self.leader(ballot)) {
            guards.require(
                change.after == self.begun[prepared.membership].since,
                "a change names its members",
            )?;
            guards.require(reports().next().is_none(), "a change is above all reports")?;
        }
        Ok(guards)
    }

    pub(super) fn vote(&mut self, node: NodeId, ballot: Ballot, slot: Slot, entry: &Entry<C>) -> Allowed {
        let guards = Guards(node, "vote");
        let has_left = self.has_left(node, ballot);
        let proposal = self.proposed.get_mut(&(slot, ballot)).filter(|proposal| proposal.entry == *entry);
        let proposal = proposal.ok_or(guards.missing("the entry is proposed"))?;
        // A copy of a vote, which frees an old segment of the log, is no new vote.
        guards.require(!has_left || proposal.voted.contains(node), "it has promised no higher ballot")?;
        proposal.voted.insert(node);
        self.raise_promise(node, ballot);
        Ok(())
    }

    pub(super) fn decide(&mut self, ballot: Ballot, slot: Slot, quorum: NodeSet) -> Allowed {
        let guards = Guards(ballot.node, "decide");
        let proposal = self.proposed.get(&(slot, ballot));
        guards
            .require(proposal.is_some_and(|it| quorum.without(&it.voted).is_empty()), "a quorum has voted")?;
        guards.require(self.has_quorum(ballot, &quorum), "it counts its own voters")?;
        self.proposed.entry((slot, ballot)).and_modify(|proposal| proposal.decided = Some(quorum));
        Ok(())
    }

    /// The node passes the slot `passed_end`, so "it is the first", and its membership is the last one.
    pub(super) fn pass_slot(&mut self, node: NodeId, entry: Option<&Entry<C>>) -> Allowed {
        let slot = self.passed_end();
        let is_own = |(ballot, proposal): &(Ballot, &Proposal<C>)| {
            ballot.node == node && proposal.decided.is_some() && Some(&proposal.entry) == entry
        };
        let own = self.proposals_for(slot).filter(is_own).last();
        let (ballot, _) = own.ok_or(Guards(node, "pass_slot").missing("it has decided the entry"))?;
        self.chosen.push(ballot);
        if let Some(Entry::Membership(change)) = entry
            && self.begun.last().is_some_and(|last| replaces(change, last))
        {
            self.begun.push(Membership { since: slot, members: change.members.clone() });
        }
        Ok(())
    }

    /// The guards of `rejoin` that concern the dismissal. They stay true while the node has no replica.
    pub(super) fn leave(&mut self, node: NodeId, ballot: Ballot) -> Allowed {
        let guards = Guards(node, "rejoin");
        let (prepared, _) = self.leader(ballot).ok_or(guards.missing("a leader has dismissed it"))?;
        guards.require(!self.voters_of(ballot).contains(node), "it is no voter of the leader")?;
        // The highest end at which "its members haven't ended".
        let end = self.ended(prepared.membership).map_or(self.passed_end(), |(slot, _)| slot);
        guards.require(self.reports(ballot, end).next().is_none(), "the leader has passed all reports")?;
        guards.require(!self.has_left(node, ballot), "it has promised no higher ballot")?;
        self.dismissed.insert(node, ballot);
        Ok(())
    }

    /// A node that joins for the first time has no votes, and needs no action.
    pub(super) fn rejoin(&mut self, replica: &Replica<C>) -> Allowed {
        let (node, since) = (replica.node(), replica.membership().since);
        let Some(ballot) = self.dismissed.remove(&node) else { return Ok(()) };
        let guards = Guards(node, "rejoin");
        let later = &self.begun[self.membership_of(ballot) + 1..];
        guards.require(later.contains(replica.membership()), "it joins later members")?;
        guards.require(!self.has_left(node, replica.promised()), "it has kept its promise")?;
        // The action `join` of recovery. The replica is a copy of the replay, which `Recovered::joining` has begun.
        let is_new = replica.log().first().is_none() && replica.chosen_end() == since.next();
        Guards(node, "join").require(is_new, "it begins empty, after the change")?;
        for (_, proposal) in self.proposed.range_mut((since.next(), Ballot::ZERO)..) {
            if proposal.voted.contains(node) {
                proposal.dropped.insert(node);
            }
        }
        Ok(())
    }
}

/// Whether a change has an effect on a membership. It has none unless "at most one voter changes".
pub(super) fn replaces(change: &MembershipChange, membership: &Membership) -> bool {
    let (old, new) = (membership.voters().nodes(), change.members.voters.nodes());
    let is_valid = !new.is_empty()
        && (new.len() <= VOTERS_MAX || new.len() < old.len())
        && change.members.standbys.iter().all(|standby| !new.contains(standby));
    change.after == membership.since && is_valid && old.without(new).len() + new.without(old).len() <= 1
}
