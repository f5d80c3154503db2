//! One replica on a node: the protocol state, the state machine, its timers, and the waiting clients.
//!
//! Reads are answered under a lease, after a round of heartbeats, or from the current state without
//! confirmation. Reads of locked data wait until the locks are released.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use paxos::ids::{Ballot, LogTime, MonotonicTime, NodeId, Slot};
use paxos::io::{Delay, Input, MembersProgress, Output, ReadId, Timer, TimerUpdate};
use paxos::message::{Command, Entry, Envelope, Message, Payload};
use paxos::replica::{FIRST_SLOT, Replica};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::formats::Formats;
use paxos::rsm::led_time::LeaderClock;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use rand::Rng;
use wire::v1;

use crate::env::Env;
use crate::node::api::{
    CallResult, Counters, LogView, Refused, RefusedReason, ReplicaStatus, Sink, SlotView,
};
use crate::node::catch_up::CatchUp;
use crate::node::laggards::Laggards;
use crate::node::leader_changes::LeaderChanges;
use crate::node::linger::Linger;
use crate::node::queue::{Queue, QueuedBatch};
use crate::node::retries::{Attempt, Fingerprint, Retries};
use crate::node::shedding::Shedding;
use crate::node::supply::Supplier;
use crate::node::throttle::Throttle;
use crate::node::timers::Timers;
use crate::node::waiters::Waiters;
use crate::options::Bounds;
use crate::record::{GroupInstance, LogRecord};

/// Maximum amount by which a client's timestamp may raise the log time of a batch, in ms.
const AHEAD_MAX_MS: u64 = 60_000;
/// Maximum time between two batches while something in the state ends by itself, in ms. Well below
/// [`STEP_MS_MAX`](paxos::rsm::led_time::STEP_MS_MAX), so that led time doesn't fall behind.
const PAUSE_MS_MAX: u64 = 1_000;
/// A new leader begins with this time between two batches, in ms, and doubles it. The time after its last batch never
/// counts, so at least half of a short term does.
const PAUSE_MS_MIN: u64 = 50;
/// Replicas compare their state hashes at multiples of this number of slots.
pub(crate) const DIGEST_SLOTS: u64 = 1024;
/// Maximum number of slots in a `LogView`.
const VIEW_SLOTS: u64 = 1000;

/// For each voter, the start number (boot) that sent the value, and how long its acknowledgement of a
/// heartbeat counts for a lease, in µs.
pub(crate) type Grants = BTreeMap<NodeId, (u64, u64)>;

/// The sink of a client and the number of its call.
pub(crate) struct Caller<S: StateMachine> {
    pub(crate) sink: Arc<dyn Sink<S>>,
    pub(crate) number: u64,
}

/// The caller of a write's first attempt at this leader.
pub(crate) struct Writer<S: StateMachine> {
    caller: Caller<S>,
    write: Fingerprint,
    queued_at: MonotonicTime,
}

/// A read that waits for a round of heartbeats, for its required state, or for locks.
pub(crate) struct PendingRead<S: StateMachine> {
    pub(crate) query: S::Query,
    pub(crate) caller: Caller<S>,
}

/// A batch that this replica has proposed.
struct Proposal {
    ballot: Ballot,
    batch: Payload,
    at: MonotonicTime,
}

/// A replica and all data that belongs to it alone.
pub(crate) struct GroupReplica<S: StateMachine> {
    env: Env,
    pub(crate) instance: GroupInstance,
    pub(crate) replica: Replica<Payload>,
    pub(crate) machine: BatchedStateMachine<S>,
    pub(crate) timers: Timers,
    /// Slots below aren't needed from the log: the checkpoint on disk contains them, or the replica joined the
    /// group after them.
    pub(crate) durable_end: Slot,
    /// `applied_end` of the checkpoint on disk; 0 if it doesn't contain the group.
    pub(crate) checkpoint_end: Slot,
    /// The last `ChosenEnd` written to the log. A State record repeats this value, which must not be ahead of
    /// the writes it covers.
    pub(crate) written_chosen_end: Slot,
    /// The longest wait in the queue at its last check, in µs.
    queue_wait_us: u64,
    pub(crate) catch_up: CatchUp,
    pub(crate) laggards: Laggards,
    pub(crate) throttle: Throttle,
    /// The last [`Input::HoldBytes`].
    pub(crate) hold_bytes: u64,
    /// Size of all entries that were applied since the start, in bytes.
    pub(crate) applied_bytes: u64,
    /// The slot for whose entry the disk last had no room, and since when.
    no_room: Option<(Slot, MonotonicTime)>,
    /// The last known change of the members.
    pub(crate) members_since: Slot,
    /// The answer to the last request to change the members.
    pub(crate) members_progress: Option<MembersProgress>,
    pub(crate) queue: Queue<Writer<S>>,
    waiters: Waiters<Writer<S>>,
    retries: Retries<Caller<S>>,
    shedding: Shedding,
    pub(super) linger: Linger,
    pub(super) supplier: Supplier,
    /// Replies that the state machine doesn't allow to be sent yet, oldest first.
    withheld: VecDeque<(Writer<S>, S::Reply)>,
    /// Batches that this replica proposed and that aren't applied yet.
    proposed: BTreeMap<Slot, Proposal>,
    /// Quorum reads that wait for the next round of heartbeats.
    pub(crate) reads: Vec<PendingRead<S>>,
    rounds: Vec<(ReadId, Vec<PendingRead<S>>)>,
    /// Confirmed reads that wait until the slots below this end are applied.
    unapplied: Vec<(Slot, Vec<PendingRead<S>>)>,
    /// Confirmed reads that wait for locks.
    blocked: Vec<PendingRead<S>>,
    next_read: u64,
    /// The highest log time that this replica has applied or stamped, and the time on this node's clock at
    /// which it did.
    time_base: (LogTime, MonotonicTime),
    clock: LeaderClock,
    pub(crate) was_leading: Option<Ballot>,
    leader_changes: LeaderChanges,
    /// State hashes at the last multiples of [`DIGEST_SLOTS`].
    pub(crate) digests: VecDeque<(u64, u128)>,
    /// A state hash from the leader, for a slot that isn't applied here yet.
    pub(crate) expected: Option<(NodeId, u64, u128)>,
    /// A copy of the node's grants, used by reads.
    pub(crate) grants: Grants,
    /// The end of the lease, computed by the first read since the last step.
    pub(crate) lease: Cell<Option<Option<MonotonicTime>>>,
}

impl<S: StateMachine> GroupReplica<S> {
    pub(crate) fn new(
        env: Env,
        instance: GroupInstance,
        replica: Replica<Payload>,
        machine: BatchedStateMachine<S>,
        durable_end: Slot,
    ) -> Self {
        let now = env.now();
        let time_base = (machine.log_time(), now);
        GroupReplica {
            env,
            instance,
            replica,
            machine,
            timers: Timers::default(),
            durable_end,
            checkpoint_end: Slot::default(),
            written_chosen_end: Slot::default(),
            queue_wait_us: 0,
            catch_up: CatchUp::default(),
            laggards: Laggards::default(),
            throttle: Throttle::default(),
            hold_bytes: 0,
            applied_bytes: 0,
            no_room: None,
            members_since: Slot::default(),
            members_progress: None,
            queue: Queue::default(),
            waiters: Waiters::default(),
            retries: Retries::default(),
            shedding: Shedding::default(),
            linger: Linger::default(),
            supplier: Supplier::default(),
            withheld: VecDeque::new(),
            proposed: BTreeMap::new(),
            reads: Vec::new(),
            rounds: Vec::new(),
            unapplied: Vec::new(),
            blocked: Vec::new(),
            next_read: 0,
            time_base,
            clock: LeaderClock::default(),
            was_leading: None,
            leader_changes: LeaderChanges::default(),
            digests: VecDeque::new(),
            expected: None,
            grants: Grants::new(),
            lease: Cell::default(),
        }
    }

    /// Steps the replica. The caller carries out the output.
    pub(crate) fn step(&mut self, now: MonotonicTime, input: Input<Payload>) -> Output<Payload> {
        let role = self.replica.role_kind();
        let is_transfer = matches!(input, Input::Receive(Envelope { message: Message::Transfer { .. }, .. }));
        if let Input::Receive(envelope) = &input {
            self.catch_up.on_message(&envelope.message, self.replica.applied_end());
        }
        let out = self.replica.step(now, input);
        self.lease.set(None);
        self.leader_changes.on_step(role, self.replica.role_kind(), is_transfer);
        out
    }

    /// The time since this replica proposed a batch for a slot that isn't applied yet.
    pub(crate) fn age_of_proposal(&self, slot: Slot, now: MonotonicTime) -> Option<Duration> {
        self.proposed.get(&slot).map(|proposal| Duration::from_micros(now.0.saturating_sub(proposal.at.0)))
    }

    /// Applies chosen entries and answers the callers that wait for the replies. Also answers blocked reads
    /// that have become free, and returns their number.
    pub(crate) fn apply(&mut self, chosen: &[(Slot, Entry<Payload>)], now: MonotonicTime) -> u64 {
        let (mut replies, mut reads) = (Vec::new(), 0);
        self.catch_up.advanced_at = now;
        for (slot, entry) in chosen {
            self.applied_bytes += entry.bytes();
            self.refuse_if_lost(*slot, entry);
            match entry {
                Entry::Noop => {}
                Entry::Membership(change) => {
                    self.machine.change_members(*slot, change, &self.replica.first_membership());
                }
                Entry::Batch(payload) => {
                    self.machine.apply(*slot, &payload.0, &mut replies);
                    // No caller may get an answer from a state that lacks an entry (P7).
                    if self.machine.trouble().is_some() {
                        break;
                    }
                    self.hand_out(*slot, &mut replies, now);
                    reads += if self.blocked.is_empty() { 0 } else { self.ask_again() };
                }
            }
            let end = slot.next().0;
            if end.is_multiple_of(DIGEST_SLOTS) {
                self.digests.push_back((end, self.machine.state_hash()));
                if self.digests.len() > 8 {
                    self.digests.pop_front();
                }
            }
        }
        let time = self.machine.log_time();
        if time > self.time_base.0 {
            self.time_base = (time, now);
        }
        reads
    }

    /// Rejects callers whose batch lost its slot. While this replica prepared again, another one may have led
    /// and proposed something else for the slot. These callers would wait forever, and so might those of
    /// later batches at the same ballot, because a long request spans several batches.
    fn refuse_if_lost(&mut self, slot: Slot, chosen: &Entry<Payload>) {
        let Some(Proposal { ballot, batch, .. }) = self.proposed.remove(&slot) else { return };
        if !matches!(chosen, Entry::Batch(chosen) if *chosen == batch) {
            let next_ballot = self.proposed.iter().find(|(_, later)| later.ballot != ballot);
            let end = next_ballot.map_or(Slot(u64::MAX), |(slot, _)| *slot);
            self.refuse_proposed(slot..end, RefusedReason::NotLeader, self.replica.leader_hint());
        }
    }

    /// Rejects the callers whose requests were proposed in these slots. The outcome of their requests is
    /// unknown.
    fn refuse_proposed(
        &mut self,
        slots: impl RangeBounds<Slot>,
        reason: RefusedReason,
        leader: Option<NodeId>,
    ) {
        for writer in self.waiters.take(slots) {
            self.refuse_write(&writer, reason, leader, true);
        }
    }

    /// Rejects the callers whose replies are withheld. They learn the outcome by a retry.
    fn refuse_withheld(&mut self, reason: RefusedReason, leader: Option<NodeId>) {
        for (writer, _) in std::mem::take(&mut self.withheld) {
            self.refuse_write(&writer, reason, leader, true);
        }
    }

    /// Passes the replies of this slot to the waiting callers, and earlier ones that are no longer withheld.
    fn hand_out(&mut self, slot: Slot, replies: &mut Vec<(RequestId, S::Reply)>, chosen_at: MonotonicTime) {
        let time = self.machine.log_time();
        while let Some((writer, reply)) =
            self.withheld.pop_front_if(|(_, reply)| !self.machine.withholds(reply))
        {
            self.reply(&writer, reply, time);
        }
        if self.waiters.is_empty() {
            return replies.clear();
        }
        for (id, reply) in replies.drain(..) {
            let Some(writer) = self.waiters.next(&id, slot) else { continue };
            writer.caller.sink.chosen(chosen_at);
            if self.machine.withholds(&reply) {
                self.withheld.push_back((writer, reply));
            } else {
                self.reply(&writer, reply, time);
            }
        }
    }

    /// Passes a reply to all attempts of a write, oldest first. Otherwise a client couldn't tell that a refusal is final.
    fn reply(&mut self, writer: &Writer<S>, reply: S::Reply, time: LogTime) {
        let retries = self.retries.finish(writer.write);
        let replies = std::iter::repeat_n(reply, 1 + retries.len());
        for (caller, reply) in std::iter::once(&writer.caller).chain(&retries).zip(replies) {
            caller.sink.answer(caller.number, CallResult::Reply(reply), time.0);
        }
    }

    /// Rejects all attempts of a write, oldest first.
    pub(crate) fn refuse_write(
        &mut self,
        writer: &Writer<S>,
        reason: RefusedReason,
        leader: Option<NodeId>,
        unknown: bool,
    ) {
        self.refuse(&writer.caller, reason, leader, unknown);
        for retry in self.retries.finish(writer.write) {
            self.refuse(&retry, reason, leader, unknown);
        }
    }

    /// Registers a write, which must then be queued or refused. Returns `None` if it needs no log entry: its reply is
    /// known, or it is a retry of an unanswered write.
    pub(crate) fn begin_write(
        &mut self,
        request: &[u8],
        caller: Caller<S>,
        now: MonotonicTime,
    ) -> Option<Writer<S>> {
        if let Some(reply) = self.foresee(request) {
            caller.sink.answer(caller.number, CallResult::Reply(reply), self.machine.log_time().0);
            return None;
        }
        let write = Fingerprint::of(request);
        match self.retries.begin(write, caller) {
            Attempt::First(caller) => return Some(Writer { caller, write, queued_at: now }),
            Attempt::Retry { displaced: Some(older) } => self.refuse(&older, RefusedReason::Busy, None, true),
            Attempt::Retry { displaced: None } => {}
        }
        None
    }

    /// Removes the queued writes that have expired, or have waited too long under overload.
    pub(crate) fn shed(&mut self, now: MonotonicTime) -> Vec<Writer<S>> {
        if self.queue.is_empty() || !self.shedding.begin_check(now) {
            return Vec::new();
        }
        self.queue_wait_us = 0;
        self.queue.take_if(|queued| {
            let Writer { caller, write, queued_at } = &queued.caller;
            self.queue_wait_us = self.queue_wait_us.max(now.0.saturating_sub(queued_at.0));
            let has_left = |caller: &Caller<S>| caller.sink.has_expired(caller.number);
            let has_expired = || has_left(caller) && self.retries.callers(*write).all(has_left);
            queued.flags.sheddable && self.shedding.sheds(*queued_at, queued.request.len(), now, has_expired)
        })
    }

    /// Builds a batch of about `bytes_max` bytes or less from the queue, and assigns its log time. Its
    /// callers then wait for their replies. The batch is empty if the queue is. Returns `None` if this
    /// replica doesn't lead.
    pub(crate) fn next_batch(
        &mut self,
        bytes_max: usize,
        bounds: &Bounds,
        time: LogTime,
        now: MonotonicTime,
    ) -> Option<(Payload, usize)> {
        let (ballot, slot) = (self.replica.leading()?, self.replica.next_slot()?);
        let needs_clock = self.needs_clock();
        let wait = |id, writer: Writer<S>| {
            writer.caller.sink.proposed(slot, now);
            self.waiters.wait(id, slot, writer);
        };
        let built = self.queue.take_batch((ballot, slot), bytes_max, bounds, wait);
        self.linger.on_batch(self.queue.is_empty(), now);
        let QueuedBatch { mut batch, sent_at } = built.unwrap_or_default();
        if needs_clock {
            batch.tick(self.clock.read(ballot, now));
        }
        let requests = batch.requests();
        let stamp = self.stamp(sent_at, time, now);
        let batch = Payload(batch.finish(stamp).into());
        self.proposed.insert(slot, Proposal { ballot, batch: batch.clone(), at: now });
        Some((batch, requests))
    }

    /// The current log time. It advances with this node's monotonic clock, starting from the last batch.
    pub(crate) fn time(&self, now: MonotonicTime) -> LogTime {
        let elapsed = now.0.saturating_sub(self.time_base.1.0) / 1000;
        LogTime(self.time_base.0.0 + elapsed)
    }

    /// The log time for a batch. It is at least that of the previous batch and `time`, and is raised to the
    /// clients' timestamps within limits. The next one counts from here, not from the time at which the batch
    /// is applied, so log time keeps pace however long that takes.
    fn stamp(&mut self, sent_at: u64, time: LogTime, now: MonotonicTime) -> LogTime {
        let time = time.max(self.time_base.0).0;
        let stamp = LogTime(time.max(sent_at.min(time + AHEAD_MAX_MS)));
        self.time_base = (stamp, now);
        stamp
    }

    /// Whether the next batch must have a tick: something in the state ends by itself, or might after this
    /// batch. After its first tick, a leader adds one to every batch.
    fn needs_clock(&self) -> bool {
        self.has_read_clock() || self.machine.counts_time() || self.queue.formats() >= Formats::EXPIRY
    }

    fn has_read_clock(&self) -> bool {
        self.replica.leading().is_some_and(|ballot| self.clock.last(ballot).is_some())
    }

    /// Whether the next batch may be proposed now, as far as the leader's clock is concerned. The first tick
    /// of a ballot waits until everything below it has been applied.
    pub(crate) fn may_read_clock(&self) -> bool {
        self.has_read_clock()
            || self.replica.next_slot() == Some(self.replica.applied_end())
            || !self.needs_clock()
    }

    /// The log record that summarizes the earlier records of this replica.
    pub(crate) fn state_record(&self) -> LogRecord {
        LogRecord::State {
            promised: self.replica.promised(),
            chosen_end: self.written_chosen_end,
            trimmed_end: self.durable_end,
        }
    }

    /// When this leader must propose an empty batch, unless requests arrive before. `None` if it needn't, or
    /// if other batches are on their way.
    pub(crate) fn wakes_at(&self) -> Option<MonotonicTime> {
        let ballot = self.replica.leading()?;
        let pause_ms = self.clock.counted_ms().clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        let wakes_in_ms = self.machine.wakes_in_ms()?.min(pause_ms);
        let is_idle = self.queue.is_empty() && self.replica.in_flight() == 0 && self.replica.can_propose();
        let last = self.clock.last(ballot);
        is_idle.then(|| last.map_or(MonotonicTime(0), |last| last.plus(wakes_in_ms * 1000)))
    }

    /// Rejects all waiting callers, because nothing will be chosen or applied here any more.
    pub(crate) fn dismiss(&mut self, reason: RefusedReason) {
        self.refuse_all(reason, None);
        let rounds = std::mem::take(&mut self.rounds).into_iter().flat_map(|(_, reads)| reads);
        let unapplied = std::mem::take(&mut self.unapplied).into_iter().flat_map(|(_, reads)| reads);
        for read in rounds.chain(unapplied).collect::<Vec<_>>() {
            self.refuse(&read.caller, reason, None, false);
        }
    }

    /// Rejects all waiting callers, because this replica doesn't lead any more. Proposed requests may still
    /// be chosen.
    pub(crate) fn refuse_all(&mut self, reason: RefusedReason, leader: Option<NodeId>) {
        for writer in std::mem::take(&mut self.queue).into_callers() {
            self.refuse_write(&writer, reason, leader, false);
        }
        self.refuse_proposed(.., reason, leader);
        self.refuse_withheld(reason, leader);
        self.proposed.clear();
        let reads = std::mem::take(&mut self.reads);
        for read in reads.into_iter().chain(std::mem::take(&mut self.blocked)) {
            self.refuse(&read.caller, reason, leader, false);
        }
    }

    /// Size of the requests that were accepted and aren't applied yet, in bytes.
    pub(crate) fn pending_bytes(&self) -> u64 {
        let proposed: usize = self.proposed.values().map(|proposal| proposal.batch.0.len()).sum();
        (self.queue.bytes() + proposed) as u64
    }

    /// Notes that the disk has no room for an entry. Returns true once in `wait_us` while nothing is applied.
    pub(crate) fn stays_blocked(&mut self, now: MonotonicTime, wait_us: u64) -> bool {
        let end = self.replica.applied_end();
        self.no_room.take_if(|(slot, _)| *slot != end);
        self.no_room.get_or_insert((end, now));
        self.no_room.take_if(|(_, since)| now >= since.plus(wait_us)).is_some()
    }

    /// Whether this replica leads a group in which another voter can take over.
    pub(crate) fn can_hand_over(&self) -> bool {
        self.replica.leading().is_some() && self.replica.voters().len() > 2
    }

    pub(crate) fn has_callers(&self) -> bool {
        let reads = self.reads.len() + self.blocked.len();
        !(self.queue.is_empty() && self.waiters.is_empty() && self.withheld.is_empty() && reads == 0)
    }

    pub(crate) fn refuse(
        &self,
        caller: &Caller<S>,
        reason: RefusedReason,
        leader: Option<NodeId>,
        unknown: bool,
    ) {
        let refused = Refused { reason, leader, outcome_unknown: unknown };
        caller.sink.answer(caller.number, CallResult::Refused(refused), self.machine.log_time().0);
    }

    /// Replaces the state by a snapshot. The replies to skipped requests are unknown.
    pub(crate) fn install(
        &mut self,
        machine: BatchedStateMachine<S>,
        now: MonotonicTime,
    ) -> BatchedStateMachine<S> {
        self.refuse_proposed(.., RefusedReason::NotLeader, self.replica.leader_hint());
        self.refuse_withheld(RefusedReason::NotLeader, self.replica.leader_hint());
        self.proposed.clear();
        self.time_base = (machine.log_time(), now);
        self.digests.clear();
        std::mem::replace(&mut self.machine, machine)
    }

    /// Whether `machine` is the state at `applied_end`, and the log continues it.
    pub(crate) fn has_state(&self) -> bool {
        !self.replica.state_lost() && self.catch_up.unloaded.is_none()
    }

    pub(crate) fn catch_up_report(&self) -> Option<v1::CatchUp> {
        let (group, generation) = (self.instance.0.0, self.instance.1.0);
        Some(v1::CatchUp { group, generation, ..self.catch_up.report(self.applied_bytes)? })
    }

    pub(crate) fn status(&self, stopped: bool) -> ReplicaStatus {
        let reachable = self.replica.reachable_members();
        let is_reachable = |voter: &NodeId| *voter == self.replica.node() || reachable.contains(*voter);
        ReplicaStatus {
            group: self.instance.0,
            generation: self.instance.1,
            role: if stopped { "stopped" } else { self.replica.role_name() },
            leads: !stopped && self.replica.leading().is_some(),
            leader: self.replica.leader_hint(),
            waits_after_restart: self.replica.waits_after_restart(),
            promised: self.replica.promised(),
            chosen_end: self.replica.chosen_end(),
            applied_end: if self.catch_up.unloaded.is_some() {
                FIRST_SLOT
            } else {
                self.replica.applied_end()
            },
            compacted_end: self.replica.log().compacted_end(),
            durable_end: self.durable_end,
            checkpoint_end: self.checkpoint_end,
            log_bytes: self.replica.log().bytes(),
            state_bytes: self.machine.state_bytes(),
            reclaimable_bytes: 0,
            room_bytes: None,
            log_time: self.machine.log_time().0,
            idle_ms: self.env.now().0.saturating_sub(self.time_base.1.0) / 1000,
            voters: self.replica.voters().iter().collect(),
            reachable_voters: self.replica.voters().iter().filter(is_reachable).count(),
            queued_requests: self.queue.len(),
            leader_changes: self.leader_changes,
            membership: self.replica.membership().clone(),
            state_hash: self.machine.state_hash(),
            counts: self.machine.counts(),
            catch_up: self.catch_up_report().filter(|report| report.phase() != v1::CatchUpPhase::Done),
            not_gaining: self.catch_up.is_losing,
            slowdown: self.throttle.status(self.env.now()),
            queue_wait_ms: if self.queue.is_empty() { 0 } else { self.queue_wait_us / 1000 },
        }
    }

    pub(crate) fn view(&self, from: Slot, to: Slot, with_batches: bool, events: Vec<String>) -> LogView {
        let to = Slot(to.0.min(from.0.saturating_add(VIEW_SLOTS)));
        let slots = (from.0..to.0).map(|slot| self.view_slot(Slot(slot), with_batches)).collect();
        LogView {
            chosen_end: self.replica.chosen_end(),
            applied_end: self.replica.applied_end(),
            compacted_end: self.replica.log().compacted_end(),
            slots,
            events,
        }
    }

    fn view_slot(&self, slot: Slot, with_batch: bool) -> SlotView {
        let held = self.replica.log().get(slot);
        let vote = held.and_then(|h| h.vote.as_ref());
        let entry = held.and_then(|h| h.chosen.as_ref()).or(vote.map(|(_, entry)| entry));
        let state = if slot < self.replica.log().compacted_end() {
            "COMPACTED"
        } else if slot < self.replica.applied_end() {
            "APPLIED"
        } else if held.is_some_and(|h| h.chosen.is_some()) {
            "CHOSEN"
        } else if vote.is_some() {
            "ACCEPTED"
        } else {
            "EMPTY"
        };
        SlotView {
            slot,
            state,
            ballot: vote.map(|(ballot, _)| *ballot),
            entry: entry.map_or(String::new(), Entry::summary),
            bytes: entry.map_or(0, Entry::bytes),
            batch: match entry {
                Some(Entry::Batch(payload)) if with_batch && payload.bytes() > 0 => Some(payload.0.clone()),
                Some(Entry::Batch(_) | Entry::Noop | Entry::Membership(_)) | None => None,
            },
        }
    }
    /// Answers blocked reads after a batch was applied, if they aren't blocked any more. Returns their
    /// number.
    fn ask_again(&mut self) -> u64 {
        let waiting = std::mem::take(&mut self.blocked);
        let (blocked, free): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|read| self.machine.is_blocked(&read.query, true));
        self.blocked = blocked;
        let answered = free.len() as u64;
        for read in free {
            self.answer(read);
        }
        answered
    }

    /// Answers confirmed reads whose required state has been applied, and counts them. Blocked reads wait, at
    /// most `blocked_max` of them, and are checked again after each batch.
    ///
    /// A delayed answer is still linearizable. A confirmed read may be answered from any chosen prefix of the
    /// log that reaches `needs`, at any time. `needs` covers everything that was acknowledged before the read
    /// was called. Everything that this replica has applied is chosen, so every later read sees it as well.
    /// It doesn't matter which replica leads at that time.
    pub(crate) fn serve_confirmed(&mut self, blocked_max: usize, counter: &AtomicU64) {
        let end = self.replica.applied_end();
        let mut ready = Vec::new();
        self.unapplied.retain_mut(|(needs, reads)| {
            let waits = *needs > end;
            if !waits {
                ready.append(reads);
            }
            waits
        });
        for read in ready {
            if !self.machine.is_blocked(&read.query, false) {
                Counters::add(counter, 1);
                self.answer(read);
            } else if self.blocked.len() < blocked_max {
                self.blocked.push(read);
            } else {
                self.refuse(&read.caller, RefusedReason::Busy, None, false);
            }
        }
    }

    /// Answers from the current state, either immediately or from a clone on another thread.
    fn answer(&self, read: PendingRead<S>) {
        if S::is_long(&read.query) {
            let machine = self.machine.machine().clone();
            self.env.spawn_blocking(move || answer_from(&machine, &read));
        } else {
            answer_from(self.machine.machine(), &read);
        }
    }

    /// Answers a read under the leader's lease. Reads the state first and the clock afterwards: the answer is
    /// valid only if the lease still holds then. Returns the read if there is no lease or if it is blocked.
    /// It then waits for a round of heartbeats.
    pub(crate) fn serve_by_lease(&self, query: S::Query, caller: Caller<S>) -> Result<(), PendingRead<S>> {
        let read = PendingRead { query, caller };
        let Some(until) = self.lease_until() else { return Err(read) };
        if self.machine.is_blocked(&read.query, false) {
            return Err(read);
        }
        let long = S::is_long(&read.query);
        let found = (!long).then(|| self.machine.query(&read.query));
        if self.env.now() >= until {
            return Err(read);
        }
        let PendingRead { query, caller } = read;
        match found {
            Some(found) => {
                caller.sink.answer(caller.number, CallResult::Found(found), self.machine.log_time().0);
            }
            // The read uses a clone of the current state.
            None => self.answer(PendingRead { query, caller }),
        }
        Ok(())
    }

    /// The reply to this request, if the state machine can predict it and the lease still holds afterwards.
    fn foresee(&self, request: &[u8]) -> Option<S::Reply> {
        // Nearly always `None`.
        let reply = self.machine.foresee(request)?;
        (self.env.now() < self.lease_until()?).then_some(reply)
    }

    /// Answers from the current state, ignoring locks.
    pub(crate) fn serve_stale(&self, query: S::Query, caller: Caller<S>) {
        if self.catch_up.unloaded.is_some() {
            return self.refuse(&caller, RefusedReason::NotLeader, self.replica.leader_hint(), false);
        }
        self.answer(PendingRead { query, caller });
    }

    /// Starts a round of heartbeats for the waiting reads, unless two rounds are in progress.
    pub(crate) fn begin_round(&mut self) -> Option<ReadId> {
        if self.reads.is_empty() || self.rounds.len() >= 2 {
            return None;
        }
        self.next_read += 1;
        let id = ReadId(self.next_read);
        self.rounds.push((id, std::mem::take(&mut self.reads)));
        Some(id)
    }

    /// Ends a round. Its reads may run once `needs` is applied, or are rejected if it is `None`.
    pub(crate) fn end_round(&mut self, id: ReadId, needs: Option<Slot>, leader: Option<NodeId>) {
        let Some(at) = self.rounds.iter().position(|(round, _)| *round == id) else { return };
        let (_, reads) = self.rounds.swap_remove(at);
        match needs {
            Some(needs) => self.unapplied.push((needs, reads)),
            None => {
                for read in reads {
                    self.refuse(&read.caller, RefusedReason::NotLeader, leader, false);
                }
            }
        }
    }

    /// Extends the wait after a restart: leases granted by an earlier process may last longer than those of
    /// this one.
    pub(crate) fn wait_out(&mut self, lease_us: u64, now: MonotonicTime, rng: &mut impl Rng) {
        self.timers.apply(TimerUpdate::Set(Timer::RestartWait, Delay::Exactly(lease_us)), now, rng);
    }

    /// The time until which this replica may answer reads without asking other replicas. It is limited by the
    /// leases that the voters grant.
    fn lease_until(&self) -> Option<MonotonicTime> {
        self.lease.get().unwrap_or_else(|| {
            let held_us = |node| self.grants.get(&node).map_or(0, |(_, held_us)| *held_us);
            let until = self.replica.lease_until_as(held_us);
            self.lease.set(Some(until));
            until
        })
    }
}

fn answer_from<S: StateMachine>(machine: &S, read: &PendingRead<S>) {
    let found = machine.query(&read.query);
    read.caller.sink.answer(read.caller.number, CallResult::Found(found), machine.log_time().0);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use paxos::ids::{ClientId, Generation, GroupId, Sequence};
    use paxos::limits::Limits;
    use paxos::quorum::Voters;
    use paxos::replica::Config;
    use paxos::rsm::batch::BatchView;
    use paxos::rsm::led_time::LedTime;
    use paxos::rsm::state_machine::{Page, RestoreError};

    use super::*;
    use crate::checkpoint::tests::Machine;
    use crate::node::api::WriteFlags;
    use crate::node::queue::Queued;

    const ME: NodeId = NodeId(1);

    /// Records the callers whose requests have an unknown outcome.
    #[derive(Default)]
    struct Lost(Mutex<Vec<u64>>);

    impl<S: StateMachine> Sink<S> for Lost {
        fn answer(&self, call: u64, result: CallResult<S>, _log_time: u64) {
            assert!(matches!(result, CallResult::Refused(refused) if refused.outcome_unknown));
            self.0.lock().push(call);
        }
    }

    /// Steps the only replica of a group, and delivers all messages that it sends to itself. Returns the
    /// chosen entries.
    fn react<S: StateMachine>(
        hosted: &mut GroupReplica<S>,
        input: Input<Payload>,
    ) -> Vec<(Slot, Entry<Payload>)> {
        let (mut inputs, mut all) = (VecDeque::from([input]), Vec::new());
        while let Some(input) = inputs.pop_front() {
            let Output { sends, after_sync, chosen, .. } = hosted.replica.step(MonotonicTime(0), input);
            inputs.extend(sends.into_iter().chain(after_sync).map(Input::Receive));
            all.extend(chosen);
        }
        all
    }

    /// The leader of a group with one replica.
    fn leader<S: StateMachine + Default>() -> GroupReplica<S> {
        let config = Config { me: ME, voters: Voters::new([ME]), limits: Limits::default() };
        let instance = (GroupId(1), Generation(1));
        let machine = BatchedStateMachine::new(S::default());
        let mut hosted = GroupReplica::new(
            Env::default(),
            instance,
            Replica::new(Arc::new(config)),
            machine,
            Slot::default(),
        );
        react(&mut hosted, Input::Start);
        react(&mut hosted, Input::Expired(Timer::Election));
        assert!(hosted.replica.can_propose());
        hosted
    }

    fn queue<S: StateMachine>(hosted: &mut GroupReplica<S>, lost: &Arc<Lost>, number: u64, formats: Formats) {
        let caller = Caller { sink: lost.clone(), number };
        let caller = hosted.begin_write(&number.to_le_bytes(), caller, MonotonicTime(0)).unwrap();
        let flags = WriteFlags { formats, ..WriteFlags::default() };
        let queued = Queued { id: id(number), request: vec![0; 8].into(), sent_at: 0, flags, caller };
        assert!(hosted.queue.push(queued, &Bounds::default()).is_ok());
    }

    /// Proposes one caller's request. It isn't durable yet.
    fn propose(hosted: &mut GroupReplica<Machine>, lost: &Arc<Lost>, number: u64) -> (Slot, Entry<Payload>) {
        queue(hosted, lost, number, Formats::BASE);
        let slot = hosted.replica.next_slot().unwrap();
        let (batch, _) =
            hosted.next_batch(usize::MAX, &Bounds::default(), LogTime(0), MonotonicTime(0)).unwrap();
        let _sent = hosted.replica.step(MonotonicTime(0), Input::Propose(batch.clone()));
        (slot, Entry::Batch(batch))
    }

    #[test]
    fn who_waits_for_a_batch_whose_slot_another_leader_filled_is_let_go() {
        let (mut hosted, lost) = (leader::<Machine>(), Arc::new(Lost::default()));
        let mut proposed: Vec<_> = (1..=3).map(|number| propose(&mut hosted, &lost, number)).collect();

        let ballot = hosted.replica.leading().unwrap();
        let message = Message::Preempted { ballot, promised: ballot.next(NodeId(2)), leader: None };
        react(&mut hosted, Input::Receive(Envelope { from: ME, to: ME, message }));
        react(&mut hosted, Input::Expired(Timer::Heartbeat));
        assert!(hosted.replica.leading().unwrap() > ballot, "it prepared again");
        proposed.push(propose(&mut hosted, &lost, 4));

        // The reply comes later, like that of a transaction.
        hosted.apply(&proposed[..1], MonotonicTime(0));
        assert!(lost.0.lock().is_empty());
        hosted.apply(&[(proposed[1].0, Entry::Noop)], MonotonicTime(0));
        assert_eq!(
            *lost.0.lock(),
            [2, 3],
            "those of the ballot that lost a slot, where replies may yet come"
        );
        hosted.apply(&proposed[2..], MonotonicTime(0));
        hosted.refuse_all(RefusedReason::NotLeader, None);
        assert_eq!(*lost.0.lock(), [2, 3, 1, 4]);
    }

    /// Keeps only times. From the first batch with a tick on, something in it ends after 5 s.
    #[derive(Clone, Default)]
    struct Times {
        log_time: LogTime,
        led: LedTime,
    }

    impl StateMachine for Times {
        type Reply = ();
        type Query = ();
        type Answer = ();
        type Due = ();

        fn apply(&mut self, _: Slot, batch: &[u8], _: &mut Vec<(RequestId, ())>) {
            let view = BatchView::new(batch).unwrap();
            self.log_time = self.log_time.max(view.time);
            self.led.add(view.tick);
        }

        fn query(&self, (): &()) {}

        fn wakes_in_ms(&self) -> Option<u64> {
            self.led.runs.then_some(5_000)
        }

        fn log_time(&self) -> LogTime {
            self.log_time
        }

        fn state_hash(&self) -> u128 {
            0
        }

        fn state_bytes(&self) -> u64 {
            0
        }

        fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
            Box::new(std::iter::empty())
        }

        fn restore(self, _: &mut dyn Iterator<Item = Page>) -> Result<Times, RestoreError> {
            Ok(self)
        }
    }

    #[test]
    fn both_times_keep_pace_however_long_batches_take() {
        let (mut hosted, lost) = (leader::<Times>(), Arc::new(Lost::default()));
        let at = |ms: u64| MonotonicTime(ms * 1000);
        for round in 0..=20 {
            queue(&mut hosted, &lost, round, Formats::EXPIRY);
            let now = at(round * 100);
            let time = hosted.time(now);
            assert!(hosted.may_read_clock());
            let (batch, _) = hosted.next_batch(usize::MAX, &Bounds::default(), time, now).unwrap();
            let chosen = react(&mut hosted, Input::Propose(batch));
            // The disk takes nearly all the time.
            hosted.apply(&chosen, now.plus(99_000));
        }
        let Times { log_time, led } = hosted.machine.machine();
        assert_eq!((log_time.0, led.ms), (2_000, 2_000));
        assert_eq!(hosted.wakes_at(), Some(at(3_000)), "an idle group has a batch each second");
    }

    #[test]
    fn the_first_tick_waits_until_everything_below_is_applied() {
        let (mut hosted, lost) = (leader::<Times>(), Arc::new(Lost::default()));
        assert_eq!(hosted.wakes_at(), None, "nothing ends by itself");
        queue(&mut hosted, &lost, 1, Formats::BASE);
        assert!(hosted.may_read_clock());
        let now = MonotonicTime(0);
        let (batch, _) = hosted.next_batch(usize::MAX, &Bounds::default(), LogTime(0), now).unwrap();
        assert_eq!(batch.0[0], 1, "every release can read the batch");
        let Output { sends, after_sync, .. } = hosted.replica.step(now, Input::Propose(batch));
        queue(&mut hosted, &lost, 2, Formats::BASE);
        assert!(hosted.may_read_clock());
        queue(&mut hosted, &lost, 3, Formats::EXPIRY);
        assert!(!hosted.may_read_clock());
        for message in sends.into_iter().chain(after_sync) {
            react(&mut hosted, Input::Receive(message));
        }
        assert!(hosted.may_read_clock());
    }

    fn id(sequence: u64) -> RequestId {
        RequestId { client: ClientId(1), sequence: Sequence(sequence) }
    }
}
