//! Answers reads: under a lease, after a round of heartbeats, or from the current state without confirmation.
//!
//! For example, two quorum reads arrive at a leader that has applied the slots below 7, while slot 7 is in flight:
//!
//! 1. Both are *waiting*. At the end of the turn, [`Reads::begin_round`] starts one round of heartbeats for both.
//! 2. A majority answers, so this replica still led after the reads had arrived. The replica names the slots that the
//!    reads must see, and [`ReadHandler::end_round`] records them. The reads are now *confirmed*.
//! 3. Once those slots are applied, [`ReadHandler::serve_confirmed`] answers the first read.
//! 4. A transaction has locked the key of the second one, so it is *blocked*. [`ReadHandler::serve_unblocked`] checks it
//!    after each batch, and answers it when the lock is gone.
//!
//! A read under a lease skips all four steps. If the lease has ended or the key is locked, it becomes a quorum read.
//!
//! Heartbeats also name the chosen slots. So a round without reads lets watchers at the followers see a write at once.

use std::sync::atomic::AtomicU64;

use paxos::ids::{LogTime, NodeId, Slot};
use paxos::io::ReadId;
use paxos::message::Payload;
use paxos::replica::Replica;
use paxos::rsm::concerns::NodeMachine;

use crate::env::Env;
use crate::node::api::{CallResult, Counters, Refused, RefusedReason};
use crate::node::calls::caller::Caller;
use crate::node::calls::lease::Lease;
use crate::node::clock::Clock;

/// Maximum number of rounds of heartbeats in progress. With a second round, a new read needn't wait for the end of the
/// first. More rounds would only split the same reads over more messages.
pub(super) const ROUNDS_MAX: usize = 2;
/// Maximum number of long queries that the node's thread tries itself, among the reads that become ready together. A round
/// may confirm thousands of scans, which must not delay heartbeats and writes.
pub(crate) const SHORT_TRIES_MAX: usize = 128;

/// A read that hasn't been answered yet.
pub(crate) struct PendingRead<S: NodeMachine> {
    pub(crate) query: S::Query,
    pub(crate) caller: Caller<S>,
}

/// The unanswered reads of a replica, in the order of their stages.
pub(crate) struct Reads<S: NodeMachine> {
    /// Reads that wait for the next round of heartbeats.
    waiting: Vec<PendingRead<S>>,
    /// The rounds in progress.
    rounds: Vec<(ReadId, Vec<PendingRead<S>>)>,
    /// Confirmed reads that wait until the slots below this end are applied.
    confirmed: Vec<(Slot, Vec<PendingRead<S>>)>,
    /// Confirmed reads that wait for locks.
    blocked: Vec<PendingRead<S>>,
    last_round: u64,
    /// The end of the chosen slots when the last round began.
    announced_end: Slot,
}

impl<S: NodeMachine> Default for Reads<S> {
    fn default() -> Self {
        Reads {
            waiting: Vec::new(),
            rounds: Vec::new(),
            confirmed: Vec::new(),
            blocked: Vec::new(),
            last_round: 0,
            announced_end: Slot::default(),
        }
    }
}

impl<S: NodeMachine> Reads<S> {
    /// Adds a read to the next round. Returns the read if `waiting_max` others are waiting already.
    pub(crate) fn push(&mut self, read: PendingRead<S>, waiting_max: usize) -> Result<(), PendingRead<S>> {
        if self.waiting.len() >= waiting_max {
            return Err(read);
        }
        self.waiting.push(read);
        Ok(())
    }

    /// Starts a round of heartbeats for the waiting reads, unless too many rounds are in progress.
    pub(crate) fn begin_round(&mut self, chosen_end: Slot) -> Option<ReadId> {
        let may_begin = !self.waiting.is_empty() && self.rounds.len() < ROUNDS_MAX;
        may_begin.then(|| self.push_round(chosen_end))
    }

    /// Starts a round for the chosen slots that no round has announced, unless one is in progress.
    pub(crate) fn begin_announcement(&mut self, chosen_end: Slot) -> Option<ReadId> {
        let may_begin = self.announced_end < chosen_end && self.rounds.is_empty();
        may_begin.then(|| self.push_round(chosen_end))
    }

    fn push_round(&mut self, chosen_end: Slot) -> ReadId {
        self.announced_end = chosen_end;
        self.last_round += 1;
        let id = ReadId(self.last_round);
        // Later reads can't join this round. Its heartbeats prove nothing about the time after they were sent (P7).
        self.rounds.push((id, std::mem::take(&mut self.waiting)));
        id
    }

    fn take_round(&mut self, id: ReadId) -> Option<Vec<PendingRead<S>>> {
        let at = self.rounds.iter().position(|(round, _)| *round == id)?;
        Some(self.rounds.swap_remove(at).1)
    }

    /// Lets the blocked reads check their locks anew. They rely on seeing each batch, and a snapshot has skipped some.
    pub(crate) fn on_installed(&mut self) {
        self.confirmed.push((Slot::default(), std::mem::take(&mut self.blocked)));
    }

    /// Whether a read waits for something that only a leader can provide.
    pub(crate) fn needs_leader(&self) -> bool {
        !self.waiting.is_empty() || !self.blocked.is_empty()
    }

    /// Rejects the reads that need a leader. The replica itself ends the rounds in progress.
    pub(crate) fn refuse_waiting(&mut self, refused: Refused, time: LogTime) {
        let waiting = std::mem::take(&mut self.waiting);
        let blocked = std::mem::take(&mut self.blocked);
        for read in waiting.into_iter().chain(blocked) {
            read.caller.refuse(refused, time);
        }
    }

    /// Rejects the reads whose rounds have begun or ended.
    pub(crate) fn refuse_begun(&mut self, refused: Refused, time: LogTime) {
        let in_rounds = std::mem::take(&mut self.rounds).into_iter().flat_map(|(_, reads)| reads);
        let confirmed = std::mem::take(&mut self.confirmed).into_iter().flat_map(|(_, reads)| reads);
        for read in in_rounds.chain(confirmed) {
            read.caller.refuse(refused, time);
        }
    }
}

/// Borrows the reads of a replica, and the parts that it needs to answer them.
pub(crate) struct ReadHandler<'a, S: NodeMachine> {
    pub(crate) reads: &'a mut Reads<S>,
    pub(crate) env: &'a Env,
    pub(crate) replica: &'a Replica<Payload>,
    pub(crate) machine: &'a S,
    pub(crate) clock: &'a Clock,
    pub(crate) lease: &'a Lease,
}

impl<S: NodeMachine> ReadHandler<'_, S> {
    /// Answers a read under the leader's lease. Reads the state first and the clock afterwards: the answer is
    /// valid only if the lease still holds then. Returns the read if there is no lease or if it is blocked.
    /// It then waits for a round of heartbeats.
    pub(crate) fn serve_by_lease(&self, read: PendingRead<S>) -> Result<(), PendingRead<S>> {
        let Some(until) = self.lease.until(self.replica) else { return Err(read) };
        // The transaction that has locked the key may have committed in another group already (P17).
        if self.machine.is_blocked(&read.query, false) {
            return Err(read);
        }
        let found = self.query_here(&read.query);
        // The process may have been paused since the lease was granted, and another leader may have written since (P7).
        if self.env.now() >= until {
            return Err(read);
        }
        match found {
            Some(found) => self.deliver(found, &read.caller),
            // A clone is the state of this moment, so the answer may take longer than the lease lasts.
            None => self.answer_from_clone(read),
        }
        Ok(())
    }

    /// Ends a round that a majority has answered. Its reads may run once the slots below `needs` are applied.
    pub(crate) fn end_round(&mut self, id: ReadId, needs: Slot) {
        if let Some(reads) = self.reads.take_round(id) {
            self.reads.confirmed.push((needs, reads));
        }
    }

    /// Ends a round that has failed, because the replica doesn't lead.
    pub(crate) fn refuse_round(&mut self, id: ReadId, leader: Option<NodeId>) {
        let refused = Refused::not_executed(RefusedReason::NotLeader, leader);
        for read in self.reads.take_round(id).into_iter().flatten() {
            read.caller.refuse(refused, self.machine.log_time());
        }
    }

    /// Answers confirmed reads whose required state has been applied, and counts them. Blocked reads wait, at
    /// most `blocked_max` of them, and are checked again after each batch.
    ///
    /// A delayed answer is still linearizable. A confirmed read may be answered from any chosen prefix of the
    /// log that reaches `needs`, at any time. `needs` covers everything that was acknowledged before the read
    /// was called. Everything that this replica has applied is chosen, so every later read sees it as well.
    /// It doesn't matter which replica leads at that time.
    pub(crate) fn serve_confirmed(&mut self, blocked_max: usize, counter: &AtomicU64) {
        // Take the rounds whose slots are all applied. The others wait for later batches.
        let end = self.replica.applied_end();
        let mut ready = Vec::new();
        for (_, mut reads) in self.reads.confirmed.extract_if(.., |(needs, _)| *needs <= end) {
            ready.append(&mut reads);
        }
        // Answer each read, unless a transaction has locked one of its keys (P17).
        let mut tries_left = SHORT_TRIES_MAX;
        for read in ready {
            if !self.machine.is_blocked(&read.query, false) {
                Counters::add(counter, 1);
                self.answer_one_of_many(read, false, &mut tries_left);
            } else if self.reads.blocked.len() < blocked_max {
                self.reads.blocked.push(read);
            } else {
                read.caller.refuse(Refused::not_executed(RefusedReason::Busy, None), self.machine.log_time());
            }
        }
    }

    /// Answers confirmed reads at a follower, and returns their number. The leader gets those that meet a lock, and
    /// those that the entries since their arrival have made its own.
    pub(crate) fn serve_at_follower(&self, reads: Vec<PendingRead<S>>) -> u64 {
        let mut tries_left = SHORT_TRIES_MAX;
        let mut answered = 0;
        for read in reads {
            if self.machine.is_blocked(&read.query, false) || self.machine.is_for_leader(&read.query) {
                let refused = Refused::not_executed(RefusedReason::NotLeader, self.replica.leader_hint());
                read.caller.refuse(refused, self.machine.log_time());
            } else {
                answered += 1;
                self.answer_one_of_many(read, false, &mut tries_left);
            }
        }
        answered
    }

    /// Answers the blocked reads whose locks a batch has released. Returns their number.
    pub(crate) fn serve_unblocked(&mut self) -> u64 {
        if self.reads.blocked.is_empty() {
            return 0;
        }
        let is_free = |read: &mut PendingRead<S>| !self.machine.is_blocked(&read.query, true);
        let free: Vec<_> = self.reads.blocked.extract_if(.., is_free).collect();
        let answered = free.len() as u64;
        let mut tries_left = SHORT_TRIES_MAX;
        for read in free {
            self.answer_one_of_many(read, true, &mut tries_left);
        }
        answered
    }

    /// Answers from the current state, either immediately or from a clone on another thread. Ignores locks.
    pub(crate) fn answer(&self, read: PendingRead<S>) {
        match self.query_here(&read.query) {
            Some(found) => self.deliver(found, &read.caller),
            None => self.answer_from_clone(read),
        }
    }

    /// Like [`ReadHandler::answer`], but a long query is tried on this thread only while tries are left.
    fn answer_one_of_many(&self, read: PendingRead<S>, waits_already: bool, tries_left: &mut usize) {
        // This fails sooner than the check of a history, which needs the transaction to be acknowledged already.
        debug_assert!(!self.machine.is_blocked(&read.query, waits_already), "P17: no read passes a lock");
        if S::is_long(&read.query) {
            if *tries_left == 0 {
                return self.answer_from_clone(read);
            }
            *tries_left -= 1;
        }
        self.answer(read);
    }

    /// The answer to a query, unless it would take this thread too long.
    fn query_here(&self, query: &S::Query) -> Option<S::Answer> {
        if S::is_long(query) { self.machine.query_if_short(query) } else { Some(self.machine.query(query)) }
    }

    fn deliver(&self, mut found: S::Answer, caller: &Caller<S>) {
        S::age(&mut found, self.unapplied_ms());
        caller.answer(CallResult::Found(found), self.machine.log_time());
    }

    fn answer_from_clone(&self, read: PendingRead<S>) {
        let unapplied_ms = self.unapplied_ms();
        let machine = self.machine.clone();
        self.env.spawn_blocking(move || answer_from(&machine, &read, unapplied_ms));
    }

    fn unapplied_ms(&self) -> u64 {
        self.clock.unapplied_ms(self.replica, || self.env.now())
    }
}

/// Answers a read. Times to live are reduced by `unapplied_ms`, which has passed but isn't in the state yet.
fn answer_from<S: NodeMachine>(machine: &S, read: &PendingRead<S>, unapplied_ms: u64) {
    let mut found = machine.query(&read.query);
    S::age(&mut found, unapplied_ms);
    read.caller.answer(CallResult::Found(found), machine.log_time());
}
