//! The writes that a leader has accepted, from their arrival to their replies.
//!
//! For example, a client sends a put, times out, and sends it again:
//!
//! 1. [`Writes::begin`] registers the first attempt, which then waits in the [`Queue`].
//! 2. [`Writes::take_batch`] puts it into the batch for slot 7. Its caller now waits for the reply.
//! 3. The second attempt arrives. `begin` recognizes its bytes, so it joins the first one and takes no place in the queue.
//! 4. Slot 7 is chosen and applied. [`Writes::send_replies`] sends the reply to both attempts.
//!
//! A write that is refused in the queue wasn't executed by this leader. From step 2 on, a refusal says that the outcome is
//! unknown: the batch may still be chosen. Only the state machine's own refusal for lack of room is definite then.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeBounds;
use std::time::Duration;

use paxos::ids::{Ballot, LogTime, MonotonicTime, NodeId, Slot};
use paxos::message::{Entry, Payload};
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::state_machine::RequestId;
use paxos::rsm::work::ValueUse;

use crate::env::Env;
use crate::node::api::{CallResult, Refusals, Refused, RefusedReason};
use crate::node::calls::caller::Caller;
use crate::node::calls::queue::{Queue, Queued, QueuedBatch};
use crate::node::calls::retries::{Attempt, Fingerprint, Retries};
use crate::node::calls::waiters::Waiters;
use crate::node::calls::work::GrowingValues;
use crate::options::Bounds;

/// Maximum time between two refusals that count as one overload, in µs. Load shedding relaxes its limit for this long, to
/// see whether the overload has ended.
pub(crate) const REFUSALS_US: u64 = 4_000_000;

/// The caller of a write's first attempt at this leader.
pub(crate) struct Writer<S: NodeMachine> {
    caller: Caller<S>,
    write: Fingerprint,
    pub(crate) queued_at: MonotonicTime,
    /// The values that this write may make large.
    enlarged: Vec<ValueUse>,
}

/// A batch that this replica has proposed.
struct Proposal {
    ballot: Ballot,
    batch: Payload,
    at: MonotonicTime,
}

/// The unanswered writes of a replica.
pub(crate) struct Writes<S: NodeMachine> {
    env: Env,
    /// Writes that wait to be proposed.
    pub(crate) queue: Queue<Writer<S>>,
    /// Writes that were proposed, and wait for their replies.
    waiters: Waiters<Writer<S>>,
    /// Replies that the state machine doesn't allow to be sent yet, oldest first.
    withheld: VecDeque<(Writer<S>, S::Reply)>,
    /// The later attempts of the writes in the three places above.
    retries: Retries<Caller<S>>,
    /// Batches that this replica proposed and that aren't applied yet.
    proposed: BTreeMap<Slot, Proposal>,
    growing: GrowingValues,
    /// The writes that were refused as busy, and the time at which they stop being recent.
    refusals: (Refusals, MonotonicTime),
}

impl<S: NodeMachine> Writes<S> {
    pub(crate) fn new(env: Env) -> Self {
        Writes {
            env,
            queue: Queue::default(),
            waiters: Waiters::default(),
            withheld: VecDeque::new(),
            retries: Retries::default(),
            proposed: BTreeMap::new(),
            growing: GrowingValues::default(),
            refusals: Default::default(),
        }
    }

    /// Registers a write, which must then be queued or refused. Returns `None` for a retry of an unanswered write.
    pub(crate) fn begin(
        &mut self,
        request: &[u8],
        caller: Caller<S>,
        now: MonotonicTime,
        time: LogTime,
    ) -> Option<Writer<S>> {
        let write = Fingerprint::of(request);
        match self.retries.begin(write, caller) {
            Attempt::First(caller) => Some(Writer { caller, write, queued_at: now, enlarged: Vec::new() }),
            Attempt::Retry { displaced } => {
                if let Some(older) = displaced {
                    older.refuse(Refused::unknown_outcome(RefusedReason::Busy, None), time);
                }
                None
            }
        }
    }

    /// Sets the work of a new write. Most states have no large value, and then their writes needn't be decoded.
    pub(crate) fn estimate_work(&mut self, write: &mut Queued<Writer<S>>, machine: &S) {
        if write.flags.may_be_costly || machine.has_large_values() || !self.growing.is_empty() {
            let uses = machine.value_uses(&write.request);
            write.flags.work_bytes = self.growing.work_bytes(&uses);
            write.caller.enlarged = self.growing.begin(&uses);
        }
    }

    /// Removes the queued writes that `selects` chooses. Its second argument tells whether all attempts have expired.
    pub(crate) fn take_queued(
        &mut self,
        mut selects: impl FnMut(&Queued<Writer<S>>, &dyn Fn() -> bool) -> bool,
    ) -> Vec<Writer<S>> {
        self.queue.take_if(|queued| {
            let Writer { caller, write, .. } = &queued.caller;
            let has_expired =
                || caller.has_expired() && self.retries.callers(*write).all(Caller::has_expired);
            selects(queued, &has_expired)
        })
    }

    /// Takes a batch of about `bytes_max` bytes or less from the queue. Its callers then wait for their replies.
    pub(crate) fn take_batch(
        &mut self,
        (ballot, slot): (Ballot, Slot),
        bytes_max: usize,
        bounds: &Bounds,
        now: MonotonicTime,
    ) -> QueuedBatch {
        let wait = |id, writer: Writer<S>| {
            writer.caller.sink.proposed(slot, now);
            self.waiters.wait(id, slot, writer);
        };
        self.queue.take_batch((ballot, slot), bytes_max, bounds, wait).unwrap_or_default()
    }

    /// Remembers a batch, to compare it with the entry that is chosen for its slot.
    pub(crate) fn on_proposed(&mut self, (ballot, slot): (Ballot, Slot), batch: Payload, now: MonotonicTime) {
        self.proposed.insert(slot, Proposal { ballot, batch, at: now });
    }

    /// Rejects callers whose batch lost its slot. While this replica prepared again, another one may have led
    /// and proposed something else for the slot. These callers would wait forever, and so might those of
    /// later batches at the same ballot, because a long request spans several batches.
    pub(crate) fn on_chosen(
        &mut self,
        slot: Slot,
        chosen: &Entry<Payload>,
        leader: Option<NodeId>,
        time: LogTime,
    ) {
        let Some(Proposal { ballot, batch, .. }) = self.proposed.remove(&slot) else { return };
        if !matches!(chosen, Entry::Batch(chosen) if *chosen == batch) {
            let next_ballot = self.proposed.iter().find(|(_, later)| later.ballot != ballot);
            let end = next_ballot.map_or(Slot(u64::MAX), |(slot, _)| *slot);
            self.refuse_waiters(slot..end, Refused::unknown_outcome(RefusedReason::NotLeader, leader), time);
        }
    }

    /// Passes the replies of this slot to the waiting callers, and earlier ones that are no longer withheld.
    pub(crate) fn send_replies(
        &mut self,
        slot: Slot,
        replies: &mut Vec<(RequestId, S::Reply)>,
        machine: &S,
        chosen_at: MonotonicTime,
    ) {
        let time = machine.log_time();
        while let Some((writer, reply)) = self.withheld.pop_front_if(|(_, reply)| !machine.withholds(reply)) {
            self.reply(writer, reply, time);
        }
        // A follower has no callers.
        if self.waiters.is_empty() {
            return replies.clear();
        }
        for (id, reply) in replies.drain(..) {
            // Nobody waits here for a request that another leader proposed.
            let Some(writer) = self.waiters.next(&id, slot) else { continue };
            writer.caller.sink.chosen(chosen_at);
            if machine.withholds(&reply) {
                self.withheld.push_back((writer, reply));
            } else {
                self.reply(writer, reply, time);
            }
        }
    }

    /// Passes a reply to all attempts of a write, oldest first. Otherwise a client couldn't tell that a refusal is final.
    fn reply(&mut self, writer: Writer<S>, reply: S::Reply, time: LogTime) {
        if let Some(shortage) = S::shortage(&reply) {
            return self.refuse(writer, Refused::not_executed(shortage.into(), None), time);
        }
        let retries = self.finish(&writer);
        let replies = std::iter::repeat_n(reply, 1 + retries.len());
        for (caller, reply) in std::iter::once(&writer.caller).chain(&retries).zip(replies) {
            caller.answer(CallResult::Reply(reply), time);
        }
    }

    /// Rejects all attempts of a write, oldest first.
    pub(crate) fn refuse(&mut self, writer: Writer<S>, refused: Refused, time: LogTime) {
        writer.caller.refuse(refused, time);
        for retry in self.finish(&writer) {
            retry.refuse(refused, time);
        }
        if refused.reason == RefusedReason::Busy {
            let now = self.env.now();
            let Refusals { total, recent } = self.refusals(now);
            self.refusals = (Refusals { total: total + 1, recent: recent + 1 }, now.plus(REFUSALS_US));
        }
    }

    /// Forgets a write, and returns the callers of its retries.
    fn finish(&mut self, writer: &Writer<S>) -> VecDeque<Caller<S>> {
        self.growing.end(&writer.enlarged);
        self.retries.finish(writer.write)
    }

    /// Rejects all writes, because this replica doesn't lead any more.
    pub(crate) fn refuse_all(&mut self, reason: RefusedReason, leader: Option<NodeId>, time: LogTime) {
        for writer in std::mem::take(&mut self.queue).into_callers() {
            self.refuse(writer, Refused::not_executed(reason, leader), time);
        }
        self.refuse_proposed(reason, leader, time);
        debug_assert!(self.retries.is_empty(), "a retry is answered together with its first attempt");
        debug_assert!(self.growing.is_empty(), "an answered write enlarges no value");
    }

    /// Rejects the writes that have left the queue. Their callers learn the outcome by a retry.
    pub(crate) fn refuse_proposed(&mut self, reason: RefusedReason, leader: Option<NodeId>, time: LogTime) {
        let refused = Refused::unknown_outcome(reason, leader);
        self.refuse_waiters(.., refused, time);
        for (writer, _) in std::mem::take(&mut self.withheld) {
            self.refuse(writer, refused, time);
        }
        self.proposed.clear();
    }

    fn refuse_waiters(&mut self, slots: impl RangeBounds<Slot>, refused: Refused, time: LogTime) {
        debug_assert!(refused.outcome_unknown, "a proposed write may still be chosen");
        for writer in self.waiters.take(slots) {
            self.refuse(writer, refused, time);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.waiters.is_empty() && self.withheld.is_empty()
    }

    /// Size of the requests that were accepted and aren't applied yet, in bytes.
    pub(crate) fn pending_bytes(&self) -> u64 {
        let proposed: usize = self.proposed.values().map(|proposal| proposal.batch.0.len()).sum();
        (self.queue.bytes() + proposed) as u64
    }

    /// The time since this replica proposed a batch for a slot that isn't applied yet.
    pub(crate) fn age_of_proposal(&self, slot: Slot, now: MonotonicTime) -> Option<Duration> {
        self.proposed.get(&slot).map(|proposal| Duration::from_micros(now.0.saturating_sub(proposal.at.0)))
    }

    /// The writes that were refused as busy, except displaced retries and those that the inbox has refused.
    pub(crate) fn refusals(&self, now: MonotonicTime) -> Refusals {
        let (refusals, recent_until) = self.refusals;
        if now < recent_until { refusals } else { Refusals { recent: 0, ..refusals } }
    }
}
