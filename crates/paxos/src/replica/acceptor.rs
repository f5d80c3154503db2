//! The acceptor. It promises and votes ("Paxos Made Simple", §2.2), and rejects other candidates while it has
//! a live leader.
//!
//! Keeps P1 and P2. Answers that confirm a write are sent only after the write is durable. This includes
//! repeated answers.
//!
//! Keeps P7: a lease grant ends only when it expires, or when its holder gives up its ballot.

use super::{ROUND_JUMP_MAX, Replica, Role, seeded};
use crate::ids::{Ballot, MonotonicTime, NodeId, Slot};
use crate::io::{Delay, Output, Timer};
use crate::message::{Command, Entry, Known, Message};
use crate::mutants::Mutant;

/// The content of a heartbeat, without the ballot.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeartbeatRound {
    /// The leader's `chosen_end`.
    pub(super) chosen_end: Slot,
    /// All voters have applied the slots below.
    pub(super) keep_end: Slot,
    /// The latest round of quorum reads.
    pub(super) round: u64,
    /// The leader's clock when it sent the heartbeat.
    pub(super) sent_at: Option<MonotonicTime>,
}

impl<C: Command> Replica<C> {
    pub(super) fn on_prepare(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        chosen_end: Slot,
        released: Option<Ballot>,
        out: &mut Output<C>,
    ) {
        if ballot.node != from || self.exceeds_round_limit(ballot) {
            return;
        }
        // The promised ballot itself is answered again, because the first answer may have been lost.
        let may_promise = ballot >= self.promised && Some(ballot) != self.unrepeatable;
        let is_free = may_promise && !self.is_sticky_against(from, released);
        // A promise must not break an earlier one (P1) or a lease (P7), or hide a chosen entry (P4).
        if !is_free || !self.can_report(chosen_end) || !self.knows_members(chosen_end) {
            self.preempt(from, ballot, out);
            self.report_new_members(from, ballot, chosen_end, out);
            self.end_released_grant(released);
            return;
        }
        // The new promise ends this replica's own candidacy or leadership, which has a lower ballot.
        if ballot > self.promised {
            self.set_promised(ballot, out);
            self.follow(out);
        }
        self.promise(from, ballot, chosen_end, out);
    }

    /// Whether this replica can report everything it knows about the slots from `asked_from` on. If it lost
    /// its state, it can't report slots that were trimmed from its log. A candidate that lacks these slots
    /// needs a quorum of replicas that still have them.
    pub(super) fn can_report(&self, asked_from: Slot) -> bool {
        !self.state_lost() || asked_from >= self.log.compacted_end()
    }

    /// Whether a node with this `chosen_end` knows the present members. A candidate that doesn't know them would
    /// ask the wrong voters, and might propose another entry where these have already chosen one (P4).
    pub(super) fn knows_members(&self, chosen_end: Slot) -> bool {
        seeded::bug!(Mutant::OldMembershipElected => return true);
        chosen_end > self.membership.since && !self.may_hide_change(chosen_end)
    }

    /// Whether the members may have changed at `start` or later, although `membership` doesn't show it. A replica
    /// without its state can't tell which of the chosen changes took effect, so each one counts.
    fn may_hide_change(&self, start: Slot) -> bool {
        seeded::bug!(Mutant::GuessedMembersTrusted => return false);
        if !self.state_lost() {
            return false;
        }
        let mut slots = self.log.range(start..self.chosen_end);
        slots.any(|(_, held)| matches!(held.chosen, Some(Entry::Membership(_))))
    }

    /// Tells a candidate that there are other members by now, so that it asks for the entries that it lacks.
    pub(super) fn report_new_members(
        &self,
        to: NodeId,
        ballot: Ballot,
        chosen_end: Slot,
        out: &mut Output<C>,
    ) {
        if !self.knows_members(chosen_end) {
            let slot = self.membership.since;
            out.send(self.node(), to, Message::AlreadyChosen { ballot, slot, chosen_end: self.chosen_end });
        }
    }

    /// Sends a promise in chunks (phase 1b). During an election, a repeated Prepare gets the same chunks again, a single
    /// chunk, or another `chosen_end`. The candidate relies on that: it combines chunks of both answers, and no vote may
    /// fall between them (P4). `scripted::checker` checks it.
    pub(super) fn promise(&self, to: NodeId, ballot: Ballot, asked_from: Slot, out: &mut Output<C>) {
        debug_assert_eq!(ballot, self.promised, "the promise is recorded before it is sent");
        let chosen_end = self.chosen_end;
        let compacted_end = self.log.compacted_end();
        let parts = self.promise_chunks(asked_from);
        let chunks = u32::try_from(parts.len()).expect("accept_ahead bounds the slots of a promise");
        for (chunk, known) in (0..chunks).zip(parts) {
            let message = Message::Promise { ballot, chosen_end, compacted_end, known, chunk, chunks };
            out.send_after_sync(self.node(), to, message);
        }
    }

    fn promise_chunks(&self, asked_from: Slot) -> Vec<Vec<(Slot, Known<C>)>> {
        // Slots below either `chosen_end` need no report, because the new leader proposes nothing there.
        let from = self.chosen_end.max(asked_from);
        let mut parts: Vec<Vec<(Slot, Known<C>)>> = vec![Vec::new()];
        let mut bytes = 0;
        for (slot, known) in self.log.known_from(from) {
            let size = match &known {
                Known::Accepted(_, entry) | Known::Chosen(entry) => entry.bytes(),
            };
            if bytes > 0 && bytes + size > self.limits().chunk_bytes {
                parts.push(Vec::new());
                bytes = 0;
            }
            bytes += size;
            if let Some(part) = parts.last_mut() {
                part.push((slot, known));
            }
        }
        parts
    }

    /// Runs after recovery. The previous process may have sent chunks with other boundaries: it may have had another
    /// size limit, or fewer chosen entries above the same `chosen_end`. So this process doesn't repeat its promise,
    /// unless one chunk is enough. A candidate that still needs this replica tries a higher ballot.
    pub(super) fn forbid_repeated_chunks(&mut self) {
        if self.promise_chunks(self.chosen_end).len() > 1 {
            self.unrepeatable = Some(self.promised);
        }
    }

    pub(super) fn on_accept(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        slot: Slot,
        entry: Entry<C>,
        chosen_end: Slot,
        out: &mut Output<C>,
    ) {
        if ballot.node != from || self.exceeds_round_limit(ballot) {
            return;
        }
        if ballot < self.promised {
            seeded::bug!(Mutant::AcceptsBelowPromise => self.follow_leader(ballot, out));
            self.preempt(from, ballot, out);
            return;
        }
        self.follow_leader(ballot, out);
        if slot.0 >= self.chosen_end.0 + self.limits().accept_ahead_slots {
            // The leader's window begins at its own `chosen_end`, which only this message may report (P18).
            self.learn_chosen_end(from, ballot, chosen_end, out);
        }
        // Vote, unless the slot is decided and the leader is behind, or the log is full. A full log sends no answer.
        if slot < self.log.compacted_end() || self.conflicts_with_chosen(slot, &entry) {
            let message = Message::AlreadyChosen { ballot, slot, chosen_end: self.chosen_end };
            out.send(self.node(), from, message);
        } else if self.has_room_for(ballot, slot, chosen_end) {
            self.accept(from, ballot, slot, entry, out);
        }
        // Each Accept also carries a commit notice for earlier slots.
        self.learn_chosen_end(from, ballot, chosen_end, out);
    }

    /// Whether another entry is known to be chosen at this slot. In this case the replica learnt the entry
    /// from others and hasn't promised the ballot at which it was chosen. The proposer uses a lower ballot
    /// and is behind.
    fn conflicts_with_chosen(&self, slot: Slot, entry: &Entry<C>) -> bool {
        self.log.chosen(slot).is_some_and(|chosen| chosen != entry)
    }

    /// Limits votes above `chosen_end`, in slots and in bytes. The replica fetches rejected slots once they
    /// are chosen. The next slot is always accepted, and so are slots that are already in the log. A replica
    /// without its state can't apply entries, so the next slot is no exception there.
    fn has_room_for(&self, ballot: Ballot, slot: Slot, leader_end: Slot) -> bool {
        let ahead = slot.0 < self.chosen_end.0 + self.limits().accept_ahead_slots;
        let next = slot == self.chosen_end && !self.state_lost();
        ahead
            && (next
                || self.log.get(slot).is_some()
                || self.has_memory()
                || self.is_in_window(ballot, slot, leader_end))
    }

    /// Whether this slot continues the votes for a leader's slots in flight, without a hole. Their size is limited by
    /// the leader's window, which may be larger than the limit of the log. The slots below `leader_end` have left it.
    fn is_in_window(&self, ballot: Ballot, slot: Slot, leader_end: Slot) -> bool {
        seeded::bug!(Mutant::WindowIgnored => return false);
        let has_vote = |slot| self.log.vote(Slot(slot)).is_some_and(|(voted_at, _)| *voted_at == ballot);
        let in_flight =
            (leader_end.max(self.chosen_end).0..slot.0).filter_map(|slot| self.log.vote(Slot(slot)));
        !self.state_lost()
            && (self.chosen_end.0..slot.0).all(has_vote)
            && in_flight.map(|(_, entry)| entry.bytes()).sum::<u64>() <= self.limits().window_bytes
    }

    /// Whether the log is within its size limit. The log is reduced after every step, so it exceeds the limit
    /// only by entries that can't be applied yet.
    pub(super) fn has_memory(&self) -> bool {
        self.log.bytes() <= self.limits().keep_bytes_max.max(self.hold_bytes)
    }

    fn accept(&mut self, from: NodeId, ballot: Ballot, slot: Slot, entry: Entry<C>, out: &mut Output<C>) {
        match self.log.vote(slot) {
            Some((held, voted)) if *held == ballot => {
                assert_eq!(*voted, entry, "P3: {ballot} proposes two entries at {slot}");
            }
            Some(_) | None => self.vote(slot, ballot, entry, out),
        }
        out.send_after_sync(self.node(), from, Message::Accepted { ballot, slot });
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        beat: HeartbeatRound,
        out: &mut Output<C>,
    ) {
        if ballot.node != from || self.exceeds_round_limit(ballot) {
            return;
        }
        // An acknowledgement could confirm the reads of a leader that has been replaced (P7).
        if ballot < self.promised {
            self.preempt(from, ballot, out);
            return;
        }
        self.follow_leader(ballot, out);
        self.keep_end = self.keep_end.max(beat.keep_end);
        self.learn_chosen_end(from, ballot, beat.chosen_end, out);
        let HeartbeatRound { round, sent_at, .. } = beat;
        // A replica without its state can neither use its entries nor supply a snapshot, so it doesn't report them.
        let chosen_end = if self.state_lost() { self.applied_end } else { self.chosen_end };
        // This acknowledgement needn't wait for the disk: it says that no higher ballot is promised now, and
        // the wait after a restart covers the lease that it grants.
        out.send(self.node(), from, Message::HeartbeatAck { ballot, round, sent_at, chosen_end });
    }

    /// Handles a message from a live leader: gives up any other role and rejects other candidates for one
    /// lease. The ballot is promised even if this replica didn't vote in the election. Otherwise the next
    /// message of an older leader would replace the leader here, and the current leader's lease relies on
    /// this replica.
    fn follow_leader(&mut self, ballot: Ballot, out: &mut Output<C>) {
        assert!(ballot >= self.promised, "only messages at or above the promise count");
        let other = self.leader().is_none_or(|leader| leader.ballot != ballot);
        assert!(other, "a leader doesn't send Accept or Heartbeat to itself");
        // This comes first, because the higher promise would hide the grant to the previous leader.
        self.keep_grant(ballot.node, out);
        self.set_promised(ballot, out);
        self.follow(out);
        self.deferred = false;
        self.search.end();
        self.arm_election(out);
        if self.limits().pre_vote {
            out.arm(Timer::LeaderSilent, Delay::Exactly(self.limits().lease_us));
            self.followed = Some(ballot);
        }
    }

    /// The ballot of the followed leader, if its lease may rely on this replica. A higher promise shows that this
    /// leader has given up the ballot, because [`Replica::is_sticky_against`] allows no other.
    pub(crate) fn grant(&self) -> Option<Ballot> {
        self.followed.filter(|ballot| self.limits().leases && *ballot == self.promised)
    }

    /// Waits out the grant to the previous leader before any further promise. A new leader doesn't prove that this
    /// lease has ended: former members may have elected it, and they needn't overlap with the lease's quorum.
    fn keep_grant(&mut self, new_leader: NodeId, out: &mut Output<C>) {
        if self.grant().is_some_and(|ballot| ballot.node != new_leader) {
            self.grant_wait = true;
            out.arm(Timer::GrantWait, Delay::Exactly(self.limits().lease_us));
        }
        seeded::bug!(Mutant::GrantForgotten => self.grant_wait = false);
    }

    /// Ends a grant whose holder has released its ballot, so that following the successor causes no wait.
    fn end_released_grant(&mut self, released: Option<Ballot>) {
        if released.is_some() && released == self.grant() {
            self.followed = None;
        }
    }

    /// No leader has sent a message for one lease, so all grants of this process have expired.
    pub(super) fn on_leader_silent(&mut self) {
        self.followed = None;
        self.grant_wait = false;
    }

    /// Returns to the follower role.
    pub(super) fn follow(&mut self, out: &mut Output<C>) {
        if self.role == Role::Follower {
            return;
        }
        self.refuse_reads(out);
        self.role = Role::Follower;
        for timer in [Timer::Heartbeat, Timer::CheckQuorum, Timer::Resend, Timer::DiskStall, Timer::Transfer]
        {
            out.cancel(timer);
        }
        self.arm_election(out);
    }

    fn preempt(&self, to: NodeId, ballot: Ballot, out: &mut Output<C>) {
        let leader = self.leading().or(self.followed);
        out.send(self.node(), to, Message::Preempted { ballot, promised: self.promised, leader });
    }

    /// Whether a lease that this replica granted or holds forbids a promise to `from`. The current leader's lease
    /// allows this leader's Prepares, and those that name its released ballot. Earlier grants allow none.
    pub(crate) fn is_sticky_against(&self, from: NodeId, released: Option<Ballot>) -> bool {
        if !self.limits().pre_vote {
            return false;
        }
        let leads = self.leading().is_some_and(|ballot| ballot.node != from && released != Some(ballot));
        let has_leader = self.followed.is_some_and(|ballot| ballot.node != from && released != Some(ballot));
        leads || has_leader || self.restart_wait || self.grant_wait
    }

    /// Records a ballot from a rejection.
    pub(super) fn note_rejection(&mut self, promised: Ballot) {
        if !self.exceeds_round_limit(promised) {
            self.highest_rejection = self.highest_rejection.max(promised);
        }
    }

    pub(super) fn exceeds_round_limit(&self, ballot: Ballot) -> bool {
        ballot.round > self.promised.round.saturating_add(ROUND_JUMP_MAX)
    }
}
