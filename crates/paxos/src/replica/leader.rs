//! The leader: phase 2 for many slots at a time ("Paxos Made Simple", §3), heartbeats, and the check that a
//! quorum still answers.
//!
//! Keeps P3: one entry per slot at its ballot. Its own vote counts like any other, as soon as it is durable.
//!
//! Its `chosen_end` tells the followers that their votes at its ballot are chosen. To keep P4, it therefore leads
//! only while each of its proposals below `chosen_end` is the chosen entry.

use std::collections::BTreeMap;

use super::candidate::Elected;
use super::reader::WaitingRead;
use super::transfer::Transferring;
use super::{Config, Replica, Role, seeded};
use crate::ids::{Ballot, MonotonicTime, NodeId, Slot};
use crate::io::{Delay, Output, Reply, Timer};
use crate::limits::Limits;
use crate::message::{Command, Entry, Message};
use crate::mutants::Mutant;
use crate::quorum::{Membership, NodeSet};

/// The newest values that a voter acknowledged at this ballot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Ack {
    /// The round of quorum reads.
    pub(super) round: u64,
    /// The leader's clock when it sent the heartbeat.
    pub(super) sent_at: Option<MonotonicTime>,
    /// The voter's `chosen_end`.
    pub(super) chosen_end: Slot,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Proposal<C> {
    pub(super) entry: Entry<C>,
    pub(super) votes: NodeSet,
}

/// The state of a leader (phase 2).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader<C> {
    pub(super) ballot: Ballot,
    /// Reads wait until all slots below are applied. An earlier leader may have answered requests that depend
    /// on them.
    pub(super) barrier_end: Slot,
    /// A voter that knew all slots below this end to be chosen. The leader requests them from it. `None` once the voter
    /// has reported a lower end, because it has no state, or has forgotten these slots in a crash.
    ahead: (Option<NodeId>, Slot),
    /// Adopted entries that aren't proposed yet.
    pub(super) adopted: BTreeMap<Slot, Entry<C>>,
    /// The first slot without a proposal.
    next_slot: Slot,
    pub(super) in_flight: BTreeMap<Slot, Proposal<C>>,
    in_flight_bytes: u64,
    /// Own votes that aren't durable yet, with the size of their entries.
    own_unsynced: BTreeMap<Slot, u64>,
    /// Slots below were already in flight when the resend timer last expired.
    resend_end: Slot,
    /// Members that answered at this ballot since the last quorum check.
    pub(super) responded: NodeSet,
    /// Members that answered between the two last quorum checks.
    pub(super) responded_before: NodeSet,
    /// The slot of a proposed or adopted change of the members. Nothing is proposed above it, and the ballot
    /// ends once it is chosen.
    pub(super) change: Option<Slot>,
    pub(super) acks: BTreeMap<NodeId, Ack>,
    pub(super) round: u64,
    pub(super) reads: Vec<WaitingRead>,
    pub(super) transferring: Option<Transferring>,
    /// Whether the lease of this ballot was released permanently.
    pub(super) released: bool,
    /// Whether no heartbeat interval has passed at this ballot yet.
    fresh: bool,
    /// Whether a voter with a higher promise rejected this ballot. The leader then prepares again above it.
    refused: bool,
}

impl<C: Command> Leader<C> {
    fn new(ballot: Ballot, elected: Elected<C>) -> Leader<C> {
        let next_slot = elected.adopted.last_key_value().map_or(elected.chosen_end, |(slot, _)| slot.next());
        // An earlier leader may have acknowledged any adopted entry, so reads wait for all of them.
        let barrier_end = next_slot;
        seeded::bug!(Mutant::ReadsBeforeBarrier => let barrier_end = elected.chosen_end);
        let is_change = |(_, entry): &(&Slot, &Entry<C>)| matches!(entry, Entry::Membership(_));
        Leader {
            change: elected.adopted.iter().find(is_change).map(|(slot, _)| *slot),
            ballot,
            barrier_end,
            ahead: (Some(elected.ahead), elected.chosen_end),
            adopted: elected.adopted,
            next_slot,
            in_flight: BTreeMap::new(),
            in_flight_bytes: 0,
            own_unsynced: BTreeMap::new(),
            resend_end: Slot::default(),
            responded: NodeSet::default(),
            responded_before: NodeSet::default(),
            acks: BTreeMap::new(),
            round: 0,
            reads: Vec::new(),
            transferring: None,
            released: false,
            fresh: true,
            refused: false,
        }
    }

    /// Whether a new slot may be proposed: the window has room, and acceptors accept slots that far above
    /// `chosen_end`.
    pub(super) fn has_room(&self, chosen_end: Slot, limits: &Limits) -> bool {
        let is_in_reach = self.next_slot.0 < chosen_end.0 + limits.accept_ahead_slots;
        let awaits_change = self.change.is_some();
        seeded::bug!(Mutant::EntriesAboveChange => let awaits_change = false);
        let is_paused = awaits_change || self.transferring.is_some();
        is_in_reach && self.adopted.is_empty() && !is_paused && self.window_is_open(limits)
    }

    /// Whether this ballot answers no reads, because it has adopted a change of the members. The next members
    /// may have decided on later slots already, and acknowledged them (P7).
    pub(super) fn blocks_reads(&self) -> bool {
        seeded::bug!(Mutant::ReadsBesideChange => return false);
        self.change.is_some_and(|slot| slot < self.barrier_end)
    }

    fn window_is_open(&self, limits: &Limits) -> bool {
        let slots = self.in_flight.len().max(self.own_unsynced.len()) as u64;
        let bytes = self.in_flight_bytes.max(self.own_unsynced.values().sum());
        slots == 0 || (slots < limits.window_slots && bytes < limits.window_bytes)
    }

    pub(super) fn next_slot(&self) -> Slot {
        self.next_slot
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether all adopted and proposed entries are chosen.
    pub(super) fn is_quiet(&self) -> bool {
        self.adopted.is_empty() && self.in_flight.is_empty()
    }

    /// Counts a vote. Returns the entry once a quorum has voted for it.
    fn on_vote(&mut self, from: NodeId, slot: Slot, me: NodeId, membership: &Membership) -> Option<Entry<C>> {
        if from == me {
            self.own_unsynced.remove(&slot);
        } else {
            self.responded.insert(from);
        }
        let proposal = self.in_flight.get_mut(&slot)?;
        seeded::bug!(Mutant::VotesOfOtherSlots => seeded::add_other_slots(&mut proposal.votes, from, &self.responded, membership));
        seeded::bug!(Mutant::DuplicateVotes if proposal.votes.contains(from) => return self.close(slot));
        proposal.votes.insert(from);
        if !membership.is_quorum(&proposal.votes) {
            return None;
        }
        self.close(slot)
    }

    /// Removes a slot from the slots in flight.
    fn close(&mut self, slot: Slot) -> Option<Entry<C>> {
        let proposal = self.in_flight.remove(&slot)?;
        self.in_flight_bytes -= proposal.entry.bytes();
        Some(proposal.entry)
    }

    /// Removes slots that are known to be chosen by other means.
    fn forget_below(&mut self, chosen_end: Slot) {
        self.adopted = self.adopted.split_off(&chosen_end);
        while let Some(slot) = self.in_flight.keys().next().copied().filter(|slot| *slot < chosen_end) {
            let _entry = self.close(slot);
        }
        self.next_slot = self.next_slot.max(chosen_end);
    }

    pub(super) fn oldest_unsynced(&self) -> Option<Slot> {
        self.own_unsynced.keys().next().copied()
    }

    /// The voter with the highest `chosen_end`, other than `me`.
    pub(super) fn most_advanced(&self, me: NodeId, membership: &Membership) -> Option<NodeId> {
        let others = membership.voters().iter().filter(|node| *node != me);
        others.max_by_key(|node| (self.acks.get(node).map(|ack| ack.chosen_end), std::cmp::Reverse(*node)))
    }

    /// The end of the slots that all members have applied, as far as they reported it at this ballot.
    fn keep_end(&self, me: NodeId, membership: &Membership, own: Slot) -> Slot {
        let others = membership.nodes().filter(|node| *node != me);
        others.map(|node| self.acks.get(&node).map_or(Slot::default(), |a| a.chosen_end)).fold(own, Slot::min)
    }

    /// The members that have answered lately and have applied nearly everything, and this leader. A member that
    /// hasn't applied the last change isn't able. So one that was removed and came back knows that it did, and
    /// one without state doesn't count, however short the log is.
    pub(super) fn able(&self, config: &Config, membership: &Membership, chosen_end: Slot) -> NodeSet {
        let near = Slot(chosen_end.0.saturating_sub(config.limits.accept_ahead_slots / 2));
        let is_able = |node: &NodeId| {
            let answers = self.responded.contains(*node) || self.responded_before.contains(*node);
            let applied = self.acks.get(node).map(|ack| ack.chosen_end);
            answers && applied.is_some_and(|end| end > membership.since && end >= near)
        };
        membership.nodes().filter(|node| *node == config.me || is_able(node)).collect()
    }
}

impl<C: Command> Replica<C> {
    /// Begins phase 2 with the result of phase 1.
    pub(super) fn become_leader(
        &mut self,
        now: MonotonicTime,
        ballot: Ballot,
        elected: Elected<C>,
        out: &mut Output<C>,
    ) {
        debug_assert_eq!(ballot, self.promised, "a higher promise ends a candidacy");
        self.followed = None;
        self.deferred = false;
        self.search.end();
        let reads = self.kept_reads();
        let Elected { ahead, chosen_end, .. } = elected;
        // `resume_proposals` proposes the adopted entries, beginning at the end of this step.
        self.role = Role::Leader(Leader::new(ballot, elected));
        // Commit notices of earlier leaders are useless now, since these leaders may be gone.
        self.commit_notice = None;
        out.cancel(Timer::Election);
        out.cancel(Timer::LeaderSilent);
        out.cancel(Timer::Resend);
        out.arm(Timer::CheckQuorum, Delay::Exactly(self.limits().check_quorum_us));
        self.beat(now, out);
        // Fetch the slots that a member of the quorum knows to be chosen, if this replica lacks them.
        self.on_ahead(ahead, chosen_end, out);
        for id in reads {
            self.on_read(now, id, out);
        }
    }

    pub(super) fn on_propose(&mut self, batch: C, out: &mut Output<C>) {
        if !self.can_propose() {
            out.replies.push(Reply::NotProposed { batch, leader: self.leader_hint() });
            return;
        }
        self.propose_next(Entry::Batch(batch), out);
    }

    /// Proposes an entry for the next slot.
    pub(super) fn propose_next(&mut self, entry: Entry<C>, out: &mut Output<C>) {
        let Role::Leader(leader) = &mut self.role else { return };
        debug_assert!(leader.adopted.is_empty(), "adopted entries are proposed before new ones");
        let slot = leader.next_slot;
        leader.next_slot = slot.next();
        if matches!(entry, Entry::Membership(_)) {
            leader.change = Some(slot);
        }
        self.propose(slot, entry, out);
    }

    /// Phase 2a. Sends the entry to the other members immediately. The leader's own vote counts once it is
    /// durable.
    fn propose(&mut self, slot: Slot, entry: Entry<C>, out: &mut Output<C>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let ballot = leader.ballot;
        // The timers watch the oldest slots, so a further proposal must not restart them.
        if leader.in_flight.is_empty() {
            out.arm(Timer::Resend, Delay::Exactly(self.config.limits.resend_us));
        }
        if leader.own_unsynced.is_empty() {
            out.arm(Timer::DiskStall, Delay::Exactly(self.config.limits.disk_stall_us));
        }
        leader.own_unsynced.insert(slot, entry.bytes());
        leader.in_flight_bytes += entry.bytes();
        let proposal = Proposal { entry: entry.clone(), votes: NodeSet::default() };
        let twice = leader.in_flight.insert(slot, proposal);
        assert!(twice.is_none(), "P3: {slot} proposed twice at {ballot}");
        // The Accepts needn't wait for this disk: the ballot is durable, so it is never used again (P3).
        for to in self.others() {
            let entry = entry.clone();
            let chosen_end = self.chosen_end;
            out.send(self.node(), to, Message::Accept { ballot, slot, entry, chosen_end });
        }
        self.vote(slot, ballot, entry, out);
        out.send_after_sync(self.node(), self.node(), Message::Accepted { ballot, slot });
    }

    pub(super) fn on_accepted(&mut self, from: NodeId, ballot: Ballot, slot: Slot, out: &mut Output<C>) {
        if from == self.node() && self.disk_wait == Some((ballot, slot)) {
            self.disk_wait = None;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.ballot != ballot {
            return;
        }
        // With a quorum of votes, the entry is chosen. The followers get no message of their own for that: the next
        // Accept or heartbeat carries the new `chosen_end`.
        if let Some(entry) = leader.on_vote(from, slot, self.config.me, &self.membership)
            && slot >= self.log.compacted_end()
        {
            self.log.set_chosen(slot, entry);
        }
        if from == self.config.me {
            if leader.own_unsynced.is_empty() {
                out.cancel(Timer::DiskStall);
            } else {
                out.arm(Timer::DiskStall, Delay::Exactly(self.config.limits.disk_stall_us));
            }
        }
    }

    /// Steps down if a catch-up or a snapshot has decided a slot in flight, unless the proposal is known to have won.
    /// Otherwise the next commit notice could make a follower apply a proposal that lost (P4).
    pub(super) fn end_overtaken_ballot(&mut self, out: &mut Output<C>) {
        let Some(leader) = self.leader() else { return };
        for (slot, proposal) in leader.in_flight.range(..self.chosen_end) {
            // The slot was decided without a quorum for this proposal, perhaps at a higher ballot. A catch-up has put
            // the winner into the log. A snapshot hasn't, so the leader must assume that its proposal lost.
            let chosen = self.log.chosen(*slot);
            seeded::bug!(Mutant::LostProposalAnnounced if chosen.is_some() => continue);
            seeded::bug!(Mutant::SkippedProposalAnnounced if chosen.is_none() => continue);
            if chosen != Some(&proposal.entry) {
                return self.follow(out);
            }
        }
    }

    /// Continues proposals and transfers that waited for room in the window or for slots to be chosen.
    pub(super) fn resume_proposals(&mut self, out: &mut Output<C>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.forget_below(self.chosen_end);
        while let Some((slot, entry)) = self.next_adopted() {
            self.propose(slot, entry, out);
        }
        self.continue_transfer(out);
        if let Role::Leader(leader) = &self.role {
            if leader.in_flight.is_empty() {
                out.cancel(Timer::Resend);
            }
            let keep_end = leader.keep_end(self.config.me, &self.membership, self.applied_end);
            self.keep_end = self.keep_end.max(keep_end);
        }
    }

    fn next_adopted(&mut self) -> Option<(Slot, Entry<C>)> {
        let Role::Leader(leader) = &mut self.role else { return None };
        if leader.window_is_open(&self.config.limits) { leader.adopted.pop_first() } else { None }
    }

    pub(super) fn on_resend(&mut self, out: &mut Output<C>) {
        self.resend_prepare(out);
        let others = self.others();
        let me = self.node();
        let resend_us = self.limits().resend_us;
        match &mut self.role {
            Role::Follower | Role::PreCandidate(_) => return,
            Role::Candidate(_) => {}
            Role::Leader(leader) => {
                // Resend only the proposals that have waited for a whole interval, to the members that haven't voted.
                let ballot = leader.ballot;
                for (slot, proposal) in leader.in_flight.range(..leader.resend_end) {
                    for to in others.iter().filter(|to| !proposal.votes.contains(**to)) {
                        let entry = proposal.entry.clone();
                        let message =
                            Message::Accept { ballot, slot: *slot, entry, chosen_end: self.chosen_end };
                        out.send(me, *to, message);
                    }
                }
                leader.resend_end = leader.next_slot;
            }
        }
        out.arm(Timer::Resend, Delay::Exactly(resend_us));
    }

    pub(super) fn on_heartbeat_due(&mut self, now: MonotonicTime, out: &mut Output<C>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.fresh = false;
        if leader.refused {
            self.prepare_again(out);
        } else {
            self.beat(now, out);
        }
    }

    /// Sends heartbeats to all members and sets the timer for the next ones.
    pub(super) fn beat(&mut self, now: MonotonicTime, out: &mut Output<C>) {
        out.arm(Timer::Heartbeat, Delay::Exactly(self.limits().heartbeat_us));
        self.send_heartbeats(now, out);
    }

    pub(super) fn send_heartbeats(&self, now: MonotonicTime, out: &mut Output<C>) {
        for to in self.others() {
            self.send_heartbeat(now, to, out);
        }
    }

    pub(super) fn send_heartbeat(&self, now: MonotonicTime, to: NodeId, out: &mut Output<C>) {
        let Some(leader) = self.leader() else { return };
        let message = Message::Heartbeat {
            ballot: leader.ballot,
            chosen_end: self.chosen_end,
            keep_end: self.keep_end,
            round: leader.round,
            sent_at: self.limits().leases.then_some(now),
        };
        out.send(self.node(), to, message);
    }

    pub(super) fn on_heartbeat_ack(&mut self, from: NodeId, ballot: Ballot, ack: Ack, out: &mut Output<C>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.ballot != ballot || from == self.config.me {
            return;
        }
        leader.responded.insert(from);
        let (ahead, end) = &mut leader.ahead;
        if *ahead == Some(from) && ack.chosen_end < *end {
            *ahead = None;
        }
        // Acknowledgements may arrive out of order, so each value only grows.
        let held = leader.acks.entry(from).or_default();
        held.round = held.round.max(ack.round);
        held.sent_at = held.sent_at.max(ack.sent_at);
        held.chosen_end = held.chosen_end.max(ack.chosen_end);
        self.confirm_reads(out);
    }

    pub(super) fn on_check_quorum(&mut self, out: &mut Output<C>) {
        let me = self.node();
        let Role::Leader(leader) = &mut self.role else { return };
        // A leader that no quorum answers can't commit. It steps down, so that its clients look elsewhere.
        let mut responded = std::mem::take(&mut leader.responded);
        responded.insert(me);
        leader.responded_before.clone_from(&responded);
        let (ahead, end) = leader.ahead;
        if !self.membership.is_quorum(&responded) {
            self.follow(out);
        } else if self.chosen_end < end && !ahead.is_some_and(|node| responded.contains(node)) {
            // The replica that knew these slots to be chosen is silent, or has forgotten them. The votes of the
            // answering quorum contain the same entries, so phase 1 at a new ballot finds them.
            self.prepare_again(out);
        } else {
            out.arm(Timer::CheckQuorum, Delay::Exactly(self.config.limits.check_quorum_us));
        }
    }

    /// A voter promised a higher ballot although a quorum still answers this leader. The leader repeats phase
    /// 1 above that ballot, at most once per heartbeat interval. Otherwise the voter couldn't vote until the
    /// next election. If the voter follows a leader with a higher ballot, this leader has most likely
    /// been replaced, and steps down.
    pub(super) fn on_preempted(
        &mut self,
        ballot: Ballot,
        promised: Ballot,
        voter_follows: Option<Ballot>,
        out: &mut Output<C>,
    ) {
        if self.exceeds_round_limit(promised) {
            return;
        }
        self.note_rejection(promised);
        let Role::Leader(leader) = &mut self.role else { return };
        let is_late = leader.ballot != ballot;
        seeded::bug!(Mutant::LateRejection => let is_late = false);
        if is_late || promised <= ballot {
            return;
        }
        if voter_follows.is_some_and(|other| other > ballot) {
            self.follow(out);
            return;
        }
        // The successor has begun to take over. If it fails, the timer of the transfer makes this leader go on.
        if leader.released && leader.transferring.as_ref().is_some_and(|it| it.to == promised.node) {
            return;
        }
        leader.refused = true;
        if !leader.fresh {
            self.prepare_again(out);
        }
    }

    pub(super) fn prepare_again(&mut self, out: &mut Output<C>) {
        let ballot = self.promised.max(self.highest_rejection).next(self.node());
        self.prepare(ballot, None, out);
    }
}
