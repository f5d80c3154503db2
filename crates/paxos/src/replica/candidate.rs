//! The candidate: first a pre-vote, then phase 1 for all open slots ("Paxos Made Simple", §3).
//!
//! A pre-vote changes no state on other replicas. It prevents a replica that can't win from disturbing a
//! working leader. To keep P4, the new leader adopts the chosen entry of each slot, or else the entry with
//! the highest ballot that a quorum reports.

mod seeded;

use std::collections::{BTreeMap, BTreeSet};

use super::{Replica, Role};
use crate::ids::{Ballot, MonotonicTime, NodeId, Slot};
use crate::io::{Delay, Output, ReadId, Timer};
use crate::limits::PROMISE_AHEAD_SLOTS_MAX;
use crate::message::{Command, Entry, Known, Message};
use crate::mutants::Mutant;
use crate::quorum::{Membership, NodeSet};

/// The state of a pre-vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PreVoteRound {
    ballot: Ballot,
    granted: NodeSet,
}

/// One chunk of a promise.
#[derive(Clone, Debug)]
pub(super) struct PromisePart<C> {
    /// The promiser's `chosen_end`.
    pub(super) chosen_end: Slot,
    /// The reported entries of open slots.
    pub(super) known: Vec<(Slot, Known<C>)>,
    /// Index of this chunk, starting at 0.
    pub(super) chunk: u32,
    /// Number of chunks in the promise.
    pub(super) chunks: u32,
}

impl<C> PromisePart<C> {
    /// Whether the promise reports a slot so far above all chosen ones that the new leader couldn't fill the gap (P10).
    /// The candidate's `chosen_end` counts too, because the sender's falls far back if a crash costs it a snapshot.
    fn is_too_far_ahead(&self, asked_from: Slot) -> bool {
        let end = self.chosen_end.max(asked_from).0.saturating_add(PROMISE_AHEAD_SLOTS_MAX);
        self.known.iter().any(|(slot, _)| slot.0 >= end)
    }
}

/// The promise of one acceptor. Some chunks may be missing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Promised<C> {
    /// The promiser's `chosen_end`.
    pub chosen_end: Slot,
    /// Number of chunks in the promise.
    pub chunks: u32,
    /// The indexes of the chunks that have arrived.
    pub arrived: BTreeSet<u32>,
    /// The reports in these chunks.
    pub known: BTreeMap<Slot, Known<C>>,
}

impl<C> Promised<C> {
    fn new(part: &PromisePart<C>) -> Promised<C> {
        Promised {
            chosen_end: part.chosen_end,
            chunks: part.chunks,
            arrived: BTreeSet::new(),
            known: BTreeMap::new(),
        }
    }

    fn is_complete(&self) -> bool {
        self.arrived.len() == self.chunks as usize
    }
}

/// A replica in phase 1.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Candidate<C> {
    ballot: Ballot,
    asked_from: Slot,
    released: Option<Ballot>,
    pub(super) promises: BTreeMap<NodeId, Promised<C>>,
    /// Reads that wait for this ballot. `None` unless this replica was the leader and only prepares again
    /// because the members changed.
    pub(super) reads: Option<Vec<ReadId>>,
}

/// The result of phase 1: what a quorum of promises requires of the new leader.
#[derive(Debug)]
pub(super) struct Elected<C> {
    /// The largest `chosen_end` in the quorum. The leader proposes nothing below it and requests these slots
    /// instead.
    pub(super) chosen_end: Slot,
    /// An acceptor with that `chosen_end`.
    pub(super) ahead: NodeId,
    /// One entry for every slot from `chosen_end` to the last one reported, or to the first change of the
    /// members. Other voters may have decided on the slots above a change.
    pub(super) adopted: BTreeMap<Slot, Entry<C>>,
}

impl<C: Command> Candidate<C> {
    /// Adds a chunk. Returns the result once a quorum of promises is complete.
    fn on_promise(
        &mut self,
        from: NodeId,
        part: PromisePart<C>,
        membership: &Membership,
    ) -> Option<Elected<C>> {
        seeded::bug!(Mutant::DuplicatePromises if seeded::is_repeated(self, from) => return seeded::win(self, from, part));
        self.add_chunk(from, part);
        let promisers = self.promisers();
        membership.is_quorum(&promisers).then(|| self.adopt(&promisers))
    }

    fn add_chunk(&mut self, from: NodeId, part: PromisePart<C>) {
        let promised = self.promises.entry(from).or_insert_with(|| Promised::new(&part));
        if promised.chosen_end != part.chosen_end || promised.chunks != part.chunks {
            // The acceptor has built its promise again. Chunks of different promises must not be mixed.
            *promised = Promised::new(&part);
        }
        promised.arrived.insert(part.chunk);
        promised.known.extend(part.known);
    }

    /// The nodes whose promises are complete.
    fn promisers(&self) -> NodeSet {
        self.promises.iter().filter(|(_, promise)| promise.is_complete()).map(|(node, _)| *node).collect()
    }

    /// Computes what the new leader must fetch, and what it must propose again.
    fn adopt(&self, quorum: &NodeSet) -> Elected<C> {
        let promises = || self.promises.iter().filter(|(node, _)| quorum.contains(**node));
        // The slots below the highest `chosen_end` are decided. Its promiser hasn't reported its votes for them, so the
        // other reports may show only entries that lost. The leader fetches these slots, and proposes nothing there.
        let (ahead, chosen_end) = promises()
            .map(|(node, p)| (*node, p.chosen_end))
            .max_by_key(|(_, end)| *end)
            .expect("a quorum isn't empty");
        // For the slots from there on, every member of the quorum has reported its vote.
        let reports = promises().flat_map(|(_, p)| p.known.range(chosen_end..));
        let start = chosen_end.max(self.asked_from);
        let adopted = adopted(start, reports.map(|(slot, known)| (*slot, known)));
        Elected { chosen_end, ahead, adopted }
    }

    fn has_promise_of(&self, node: NodeId) -> bool {
        self.promises.get(&node).is_some_and(Promised::is_complete)
    }
}

/// The entries that a new leader adopts: one for every slot from `start` to the last one reported, or to the
/// first change of the members. Slots without a report get a no-op.
pub(crate) fn adopted<'a, C: Command + 'a>(
    start: Slot,
    reports: impl Iterator<Item = (Slot, &'a Known<C>)>,
) -> BTreeMap<Slot, Entry<C>> {
    // Any two quorums share a member. So if an entry was chosen, at least one report has it. Every leader since then
    // has adopted this entry, so it is also the entry of the report with the highest ballot (P4). The new leader
    // can't tell whether it was chosen, and has to propose it in either case.
    let mut best: BTreeMap<Slot, &Known<C>> = BTreeMap::new();
    for (slot, known) in reports {
        seeded::bug!(Mutant::VotesNotAdopted => continue);
        let held = best.entry(slot).or_insert(known);
        seeded::bug!(Mutant::RoundsCompared if seeded::have_same_round(known, held) => *held = known);
        let is_better = rank(known) > rank(held);
        seeded::bug!(Mutant::LowestBallotAdopted => let is_better = !is_better);
        if is_better {
            *held = known;
        }
    }
    // Stop at the first change of the members, because other voters decide on the slots above it.
    let change = best.iter().find(|(_, known)| matches!(entry_of(known), Entry::Membership(_)));
    seeded::bug!(Mutant::EntriesAboveChange => let change = None);
    let end = change.or(best.last_key_value()).map_or(start, |(slot, _)| slot.next());
    // Nothing was chosen in a slot without a report. A no-op fills it, so that the later slots can be applied.
    let adopted = (start.0..end.0)
        .map(Slot)
        .map(|slot| (slot, best.get(&slot).map_or(Entry::Noop, |known| entry_of(known).clone())));
    adopted.collect()
}

fn entry_of<C>(known: &Known<C>) -> &Entry<C> {
    match known {
        Known::Accepted(_, entry) | Known::Chosen(entry) => entry,
    }
}

/// Orders reports of a slot: a chosen entry comes before every vote, and among votes the highest ballot wins.
fn rank<C>(known: &Known<C>) -> (bool, Ballot) {
    match known {
        Known::Accepted(ballot, _) => (false, *ballot),
        Known::Chosen(_) => (true, Ballot::ZERO),
    }
}

impl<C: Command> Replica<C> {
    pub(super) fn on_election_due(&mut self, out: &mut Output<C>) {
        // A candidate whose own promise isn't durable yet would only queue a second ballot behind the first.
        let waits_for_disk = match &self.role {
            Role::Leader(_) => return,
            Role::Candidate(candidate) => !candidate.has_promise_of(self.node()),
            Role::Follower | Role::PreCandidate(_) => false,
        };
        self.arm_election(out);
        self.search_group(out);
        // Run only if this replica could serve as a leader, and no lease forbids a promise to itself (P7).
        if self.voters().contains(self.node())
            && !self.state_lost()
            && !waits_for_disk
            && self.disk_wait.is_none()
            && !self.is_sticky_against(self.node(), None)
        {
            self.start_pre_vote(out);
        }
    }

    fn start_pre_vote(&mut self, out: &mut Output<C>) {
        // Acceptors would refuse any ballot below a promise that this replica knows of.
        let ballot = self.promised.max(self.highest_rejection).next(self.node());
        if !self.limits().pre_vote {
            self.prepare(ballot, None, out);
            return;
        }
        let granted: NodeSet = [self.node()].into_iter().collect();
        if self.membership.is_quorum(&granted) {
            self.prepare(ballot, None, out);
            return;
        }
        // Ask the others without promising the ballot, so that a failed attempt doesn't raise the promise.
        self.follow(out);
        self.role = Role::PreCandidate(PreVoteRound { ballot, granted });
        for to in self.other_voters() {
            out.send(self.node(), to, Message::PreVote { ballot, chosen_end: self.chosen_end });
        }
        // A pre-vote disturbs no other replica, so a failed one is repeated soon.
        let retry_us = self.limits().election_min_us / 4;
        out.arm(Timer::Election, Delay::Between(retry_us, 2 * retry_us));
    }

    pub(super) fn on_pre_vote(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        chosen_end: Slot,
        out: &mut Output<C>,
    ) {
        // Predict the answer to a Prepare. A grant binds nobody, so nothing is written.
        let free = ballot > self.promised && !self.is_sticky_against(from, None);
        let granted = free && self.can_report(chosen_end) && self.knows_members(chosen_end);
        let message = Message::PreVoteResponse {
            ballot,
            granted,
            promised: self.promised,
            leader: self.leading().or(self.followed),
            chosen_end: self.chosen_end,
            compacted_end: self.log.compacted_end(),
        };
        out.send(self.node(), from, message);
        self.report_new_members(from, ballot, chosen_end, out);
    }

    pub(super) fn on_pre_vote_response(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        granted: bool,
        promised: Ballot,
        compacted_end: Slot,
        out: &mut Output<C>,
    ) {
        let Role::PreCandidate(pre_vote) = &mut self.role else { return };
        // An answer about another ballot says nothing about this one.
        if pre_vote.ballot != ballot {
            return;
        }
        if !granted {
            self.note_rejection(promised);
            return;
        }
        if compacted_end > self.chosen_end && !self.deferred {
            // This replica would need a snapshot before it could serve. It lets the more advanced replica run
            // first, but only once.
            self.deferred = true;
            self.follow(out);
            return;
        }
        // Once a quorum would promise, phase 1 is likely to succeed, and is worth its writes.
        pre_vote.granted.insert(from);
        if self.membership.is_quorum(&pre_vote.granted) {
            self.prepare(ballot, None, out);
        }
    }

    /// Phase 1a. The ballot must be durable before it is sent. Otherwise it could be used again after a
    /// crash.
    pub(super) fn prepare(&mut self, ballot: Ballot, released: Option<Ballot>, out: &mut Output<C>) {
        assert!(ballot > self.promised, "P3: a ballot is used once");
        self.follow(out);
        self.set_promised(ballot, out);
        // One Prepare covers all slots that this replica doesn't know to be chosen.
        let asked_from = self.chosen_end;
        let promises = BTreeMap::new();
        self.role = Role::Candidate(Candidate { ballot, asked_from, released, promises, reads: None });
        for to in self.other_voters() {
            let message = Message::Prepare { ballot, chosen_end: asked_from, released };
            out.send_after_sync(self.node(), to, message);
        }
        // The candidate is an acceptor, too. Its own promise arrives as a message, once it is durable.
        self.promise(self.node(), ballot, asked_from, out);
        out.arm(Timer::Resend, Delay::Exactly(self.limits().resend_us));
        self.arm_election(out);
    }

    pub(super) fn resend_prepare(&self, out: &mut Output<C>) {
        let Role::Candidate(candidate) = &self.role else { return };
        if !candidate.has_promise_of(self.node()) {
            // The first Prepare hasn't been sent yet, because the disk is slow.
            return;
        }
        for to in self.other_voters().into_iter().filter(|to| !candidate.has_promise_of(*to)) {
            let message = Message::Prepare {
                ballot: candidate.ballot,
                chosen_end: candidate.asked_from,
                released: candidate.released,
            };
            out.send_after_sync(self.node(), to, message);
        }
    }

    pub(super) fn on_promise(
        &mut self,
        now: MonotonicTime,
        from: NodeId,
        ballot: Ballot,
        part: PromisePart<C>,
        out: &mut Output<C>,
    ) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        // Ignore promises for an earlier ballot, and malformed ones.
        if candidate.ballot != ballot
            || part.chunk >= part.chunks
            || part.is_too_far_ahead(candidate.asked_from)
        {
            return;
        }
        // A promise counts only with all its chunks, because a missing one may report a chosen entry (P4).
        if let Some(elected) = candidate.on_promise(from, part, &self.membership) {
            self.become_leader(now, ballot, elected, out);
        }
    }
}
