//! One replica on a node: the protocol state, the state machine, and the parts that connect them with callers and peers.
//! Each part owns its state. The methods here are those that involve several parts.

use paxos::ids::{Ballot, LogTime, MonotonicTime, NodeId, Slot};
use paxos::io::{Delay, Input, MembersProgress, Output, ReadId, Timer, TimerUpdate};
use paxos::message::{Entry, Envelope, Message, Payload};
use paxos::replica::Replica;
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::formats::Formats;
use paxos::rsm::room::Room;
use paxos::rsm::state_machine::StateMachine;
use rand::Rng;

use crate::env::Env;
use crate::node::api::{CallResult, Divergence, LeaderChanges, Refused, RefusedReason};
use crate::node::calls::caller::Caller;
use crate::node::calls::follower_reads::FollowerReads;
use crate::node::calls::lease::Lease;
use crate::node::calls::queue::QueuedBatch;
use crate::node::calls::reads::{PendingRead, ReadHandler, Reads};
use crate::node::calls::writes::{Writer, Writes};
use crate::node::catch_up::CatchUp;
use crate::node::clock::Clock;
use crate::node::digests::{Digests, Standing};
use crate::node::overload::Overload;
use crate::node::succession::Succession;
use crate::node::timers::Timers;
use crate::options::Bounds;
use crate::record::{GroupInstance, LogRecord};

/// A replica and all data that belongs to it alone.
pub(crate) struct GroupReplica<S: NodeMachine> {
    env: Env,
    pub(crate) instance: GroupInstance,
    pub(crate) replica: Replica<Payload>,
    pub(crate) machine: BatchedStateMachine<S>,
    pub(crate) timers: Timers,
    pub(crate) positions: LogPositions,
    pub(crate) writes: Writes<S>,
    pub(crate) reads: Reads<S>,
    pub(crate) follower_reads: FollowerReads<S>,
    pub(crate) lease: Lease,
    pub(crate) overload: Overload,
    pub(crate) catch_up: CatchUp,
    pub(crate) clock: Clock,
    pub(crate) backlog: Backlog,
    pub(crate) digests: Digests,
    /// The result of the last comparison.
    pub(crate) standing: Standing,
    /// Why the replica has stopped, if a majority has another state.
    pub(crate) verdict: Option<Divergence>,
    /// The last known change of the members.
    pub(crate) members_since: Slot,
    /// The answer to the last request to change the members.
    pub(crate) members_progress: Option<MembersProgress>,
    /// The ballot at which the replica led after its last step, if it did.
    pub(crate) was_leading: Option<Ballot>,
    pub(crate) leader_changes: LeaderChanges,
    pub(crate) succession: Succession,
}

/// The result of a leader's last check for a backlog. A check may take long, so not every turn has one.
#[derive(Default)]
pub(crate) struct Backlog {
    pub(crate) exists: bool,
    pub(crate) next_check_at: MonotonicTime,
}

/// The parts of a batch that the node decides for all its replicas.
#[derive(Clone, Copy, Default)]
pub(crate) struct BatchHeader {
    /// The lowest log time of the batch.
    pub(crate) time: LogTime,
    /// The formats of the batch, which select the rules of the state machine.
    pub(crate) formats: Formats,
    pub(crate) room: Option<Room>,
}

/// How far the node's log and checkpoint cover the slots of a replica.
#[derive(Default)]
pub(crate) struct LogPositions {
    /// Slots below aren't needed from the log: the checkpoint on disk contains them, or the replica joined the
    /// group after them.
    pub(crate) durable_end: Slot,
    /// `applied_end` of the checkpoint on disk; 0 if it doesn't contain the group.
    pub(crate) checkpoint_end: Slot,
}

impl<S: NodeMachine> GroupReplica<S> {
    pub(crate) fn new(
        env: Env,
        instance: GroupInstance,
        replica: Replica<Payload>,
        machine: BatchedStateMachine<S>,
        durable_end: Slot,
    ) -> Self {
        GroupReplica {
            clock: Clock::new(machine.log_time(), env.now()),
            writes: Writes::new(env.clone()),
            env,
            instance,
            replica,
            machine,
            timers: Timers::default(),
            positions: LogPositions { durable_end, ..LogPositions::default() },
            reads: Reads::default(),
            follower_reads: FollowerReads::default(),
            lease: Lease::default(),
            overload: Overload::default(),
            catch_up: CatchUp::default(),
            backlog: Backlog::default(),
            digests: Digests::default(),
            standing: Standing::default(),
            verdict: None,
            members_since: Slot::default(),
            members_progress: None,
            was_leading: None,
            leader_changes: LeaderChanges::default(),
            succession: Succession::default(),
        }
    }

    /// The state machine, without the membership and the pieces of a long request.
    pub(crate) fn state(&self) -> &S {
        self.machine.machine()
    }

    pub(crate) fn is_outvoted(&self) -> bool {
        self.verdict.is_some()
    }

    /// The verdict on this replica, or else its dispute with a peer.
    pub(crate) fn divergence(&self) -> Option<Divergence> {
        self.verdict.clone().or_else(|| self.digests.dispute(self.env.now()))
    }

    /// Steps the replica. The caller carries out the output.
    pub(crate) fn step(&mut self, now: MonotonicTime, input: Input<Payload>) -> Output<Payload> {
        let role = self.replica.role_kind();
        let is_transfer = matches!(input, Input::Receive(Envelope { message: Message::Transfer { .. }, .. }));
        if let Input::Receive(envelope) = &input {
            self.catch_up.own.on_message(&envelope.message, self.replica.applied_end());
        }
        let out = self.replica.step(now, input);
        self.lease.on_step();
        self.leader_changes.on_step(role, self.replica.role_kind(), is_transfer);
        out
    }

    /// Registers a write, which must then be queued or refused. Returns `None` if it needs no log entry: its reply is
    /// known, or it is a retry of an unanswered write.
    pub(crate) fn begin_write(
        &mut self,
        request: &[u8],
        caller: Caller<S>,
        now: MonotonicTime,
    ) -> Option<Writer<S>> {
        let time = self.machine.log_time();
        if let Some(reply) = self.foresee(request) {
            caller.answer(CallResult::Reply(reply), time);
            return None;
        }
        self.writes.begin(request, caller, now, time)
    }

    /// The reply to this request, if the state machine can predict it and the lease still holds afterwards.
    fn foresee(&self, request: &[u8]) -> Option<S::Reply> {
        // Nearly always `None`.
        let reply = self.state().foresee(request)?;
        (self.env.now() < self.lease.until(&self.replica)?).then_some(reply)
    }

    /// Whether a request is known to exceed the room. Without a lease, the state may lack the data that it replaces.
    pub(crate) fn exceeds_room(&self, request: &[u8], room: &Room) -> bool {
        self.lease.until(&self.replica).is_some() && self.state().exceeds_room(request, room)
    }

    /// Builds a batch of about `bytes_max` bytes or less from the queue, and assigns its log time. Its
    /// callers then wait for their replies. Returns the batch and the number of its requests, or `None` if this
    /// replica doesn't lead.
    pub(crate) fn next_batch(
        &mut self,
        bytes_max: usize,
        bounds: &Bounds,
        BatchHeader { time, formats, room }: BatchHeader,
        now: MonotonicTime,
    ) -> Option<(Payload, usize)> {
        let ballot = self.replica.leading()?;
        let slot = self.replica.next_slot()?;
        let place = (ballot, slot);
        debug_assert!(self.may_read_clock(), "P12: the first tick of a ballot follows all earlier ones");
        let needs_clock = self.needs_clock();
        let QueuedBatch { mut batch, sent_at } = self.writes.take_batch(place, bytes_max, bounds, now);
        batch.need(formats);
        // Replicas read no clock when they apply a batch. Keys expire by the leader's ticks in the log (P5, P12).
        if needs_clock {
            batch.tick(self.clock.tick(place, self.replica.applied_end(), now));
        }
        if let Some(room) = room {
            batch.limit(room);
        }
        let requests = batch.requests();
        if let Some(request) = self.state().first_request() {
            batch.push_first(&request);
        }
        let stamp = self.clock.stamp(sent_at, time, now);
        let batch = Payload(batch.finish(stamp).into());
        // Another leader may still fill this slot. `apply` finds that out by comparing the chosen entry with this
        // batch.
        self.writes.on_proposed(place, batch.clone(), now);
        Some((batch, requests))
    }

    /// Whether the next batch must have a tick: something in the state ends by itself, or might after this
    /// batch. After its first tick, a leader adds one to every batch.
    fn needs_clock(&self) -> bool {
        self.clock.has_ticked(&self.replica)
            || self.state().counts_time()
            || self.writes.queue.formats() >= Formats::EXPIRY
    }

    /// Whether the next batch may be proposed now, as far as the leader's clock is concerned. The first tick
    /// of a ballot waits until everything below it has been applied.
    pub(crate) fn may_read_clock(&self) -> bool {
        self.clock.has_ticked(&self.replica)
            || self.replica.next_slot() == Some(self.replica.applied_end())
            || !self.needs_clock()
    }

    /// When this leader must propose an empty batch, unless requests arrive before. `None` if it needn't, or
    /// if other batches are on their way.
    pub(crate) fn empty_batch_at(&self) -> Option<MonotonicTime> {
        let ballot = self.replica.leading()?;
        let ends_in_ms = self.state().wakes_in_ms()?;
        let is_idle =
            self.writes.queue.is_empty() && self.replica.in_flight() == 0 && self.replica.can_propose();
        is_idle.then(|| self.clock.next_tick_at(ballot, ends_in_ms))
    }

    /// Whether this leader must propose a batch so that log time goes on.
    pub(crate) fn must_log_time(&self, now: MonotonicTime) -> bool {
        self.clock.is_batch_due(now) && self.replica.can_propose() && self.replica.in_flight() == 0
    }

    /// Applies chosen entries and answers the callers that wait for the replies. Also answers blocked reads
    /// that have become free, and returns their number.
    pub(crate) fn apply(&mut self, chosen: &[(Slot, Entry<Payload>)], now: MonotonicTime) -> u64 {
        debug_assert!(chosen.is_sorted_by(|a, b| a.0.next() == b.0), "P5: slots are applied without gaps");
        debug_assert!(self.catch_up.own.unloaded.is_none(), "P5: entries are applied to a whole state");
        let mut replies = Vec::new();
        let mut answered_reads = 0;
        self.catch_up.own.advanced_at = now;
        for (slot, entry) in chosen {
            self.catch_up.applied_bytes += entry.bytes();
            // If this replica proposed something else for the slot, those callers would never get a reply.
            self.writes.on_chosen(*slot, entry, self.replica.leader_hint(), self.machine.log_time());
            match entry {
                Entry::Noop => {}
                Entry::Membership(change) => {
                    self.machine.change_members(*slot, change, &self.replica.first_membership());
                }
                Entry::Batch(payload) => {
                    self.machine.apply(*slot, &payload.0, &mut replies);
                    // No caller may get an answer from a state that lacks an entry (P7).
                    if self.state().trouble().is_some() {
                        break;
                    }
                    // Every replica computes the replies, but only the one that proposed the batch has callers for
                    // them.
                    self.writes.send_replies(*slot, &mut replies, self.machine.machine(), now);
                    answered_reads += self.read_handler().serve_unblocked();
                }
            }
            // Replicas compare hashes of their states at the same slots, to detect a divergence (P5).
            let pending_bytes = || self.machine.incomplete_bytes();
            self.digests.on_applied(*slot, pending_bytes, || self.machine.state_hash());
        }
        self.clock.on_applied(self.machine.log_time(), now);
        answered_reads
    }

    /// Starts a round of heartbeats if reads wait for one, or watchers at the followers do.
    pub(crate) fn begin_round(&mut self) -> Option<ReadId> {
        let chosen_end = self.replica.chosen_end();
        // The next proposal would name the chosen slots anyway.
        let is_idle =
            self.replica.can_propose() && self.replica.in_flight() == 0 && self.writes.queue.is_empty();
        if is_idle
            && self.replica.voters().len() > 1
            && self.state().is_watched()
            && let Some(round) = self.reads.begin_announcement(chosen_end)
        {
            return Some(round);
        }
        self.reads.begin_round(chosen_end)
    }

    pub(crate) fn read_handler(&mut self) -> ReadHandler<'_, S> {
        let GroupReplica { reads, env, replica, machine, clock, lease, .. } = self;
        ReadHandler { reads, env, replica, machine: machine.machine(), clock, lease }
    }

    /// Answers from the current state, ignoring locks. Refuses the read while the replica waits for a state.
    pub(crate) fn serve_stale(&mut self, read: PendingRead<S>) {
        if !self.has_state() {
            return self.refuse(&read.caller, RefusedReason::NotLeader);
        }
        self.read_handler().answer(read);
    }

    /// Rejects a call that has had no effect.
    pub(crate) fn refuse(&self, caller: &Caller<S>, reason: RefusedReason) {
        caller.refuse(Refused::not_executed(reason, self.replica.leader_hint()), self.machine.log_time());
    }

    /// Rejects all waiting callers, because this replica doesn't lead any more. Proposed requests may still
    /// be chosen.
    pub(crate) fn refuse_all(&mut self, reason: RefusedReason, leader: Option<NodeId>) {
        let time = self.machine.log_time();
        self.writes.refuse_all(reason, leader, time);
        self.reads.refuse_waiting(Refused::not_executed(reason, leader), time);
    }

    /// Rejects all waiting callers, because nothing will be chosen or applied here any more.
    pub(crate) fn dismiss(&mut self, reason: RefusedReason) {
        self.refuse_all(reason, None);
        for read in self.follower_reads.take_all() {
            read.caller.refuse(Refused::not_executed(reason, None), self.machine.log_time());
        }
        self.reads.refuse_begun(Refused::not_executed(reason, None), self.machine.log_time());
    }

    /// Rejects the callers that would get an answer from the present state, although the replica goes on. They retry.
    pub(crate) fn refuse_admitted(&mut self) {
        let time = self.machine.log_time();
        let refused = Refused::not_executed(RefusedReason::NotLeader, None);
        for writer in self.writes.queue.take_flagged(|_| true) {
            self.writes.refuse(writer, refused, time);
        }
        self.writes.refuse_proposed(refused.reason, None, time);
        self.reads.refuse_waiting(refused, time);
        self.reads.refuse_begun(refused, time);
    }

    pub(crate) fn has_callers(&self) -> bool {
        !self.writes.is_empty() || self.reads.needs_leader()
    }

    /// Replaces the state by a snapshot, and returns the old state. The replies to skipped requests are unknown.
    pub(crate) fn install(
        &mut self,
        machine: BatchedStateMachine<S>,
        now: MonotonicTime,
    ) -> BatchedStateMachine<S> {
        let leader = self.replica.leader_hint();
        // The snapshot may contain this replica's proposals. Their callers retry, and get the stored replies (P9).
        self.writes.refuse_proposed(RefusedReason::NotLeader, leader, self.machine.log_time());
        self.clock.on_installed(machine.log_time(), now);
        self.digests.on_installed();
        self.catch_up.begin_replay();
        self.catch_up.own.on_installed(now);
        self.reads.on_installed();
        std::mem::replace(&mut self.machine, machine)
    }

    /// Whether `machine` is the state at `applied_end`, and the log continues it.
    pub(crate) fn has_state(&self) -> bool {
        !self.replica.state_lost() && self.catch_up.own.unloaded.is_none()
    }

    /// The log record that summarizes the earlier records of this replica.
    pub(crate) fn state_record(&self) -> LogRecord {
        LogRecord::State {
            promised: self.replica.promised(),
            chosen_end: Slot::default(),
            trimmed_end: self.positions.durable_end,
        }
    }

    /// Whether this replica leads a group in which another voter can take over.
    pub(crate) fn can_hand_over(&self) -> bool {
        self.replica.leading().is_some() && self.replica.voters().len() > 2
    }

    /// Extends the wait after a restart: leases granted by an earlier process may last longer than those of
    /// this one.
    pub(crate) fn wait_out(&mut self, lease_us: u64, now: MonotonicTime, rng: &mut impl Rng) {
        self.timers.apply(TimerUpdate::Set(Timer::RestartWait, Delay::Exactly(lease_us)), now, rng);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Arc;

    use parking_lot::Mutex;
    use paxos::ids::{ClientId, Generation, GroupId, Sequence};
    use paxos::limits::Limits;
    use paxos::quorum::Voters;
    use paxos::replica::Config;
    use paxos::rsm::batch::BatchView;
    use paxos::rsm::concerns::{
        Description, Duties, Growth, Integrity, Memory, Queries, Replies, Snapshots, Time, Work,
    };
    use paxos::rsm::led_time::LedTime;
    use paxos::rsm::state_machine::{Page, RequestId, RestoreError};

    use super::*;
    use crate::checkpoint::tests::Machine;
    use crate::node::api::{Sink, WriteFlags};
    use crate::node::calls::queue::Queued;
    use crate::node::calls::reads::{PendingRead, SHORT_TRIES_MAX};

    const ME: NodeId = NodeId(1);

    /// Records the callers whose requests have an unknown outcome.
    #[derive(Default)]
    struct Lost(Mutex<Vec<u64>>);

    impl<S: NodeMachine> Sink<S> for Lost {
        fn answer(&self, call: u64, result: CallResult<S>, _log_time: u64) {
            assert!(matches!(result, CallResult::Refused(refused) if refused.outcome_unknown));
            self.0.lock().push(call);
        }
    }

    /// Steps the only replica of a group, and delivers all messages that it sends to itself. Returns the
    /// chosen entries.
    fn react<S: NodeMachine>(
        hosted: &mut GroupReplica<S>,
        input: Input<Payload>,
    ) -> Vec<(Slot, Entry<Payload>)> {
        let mut inputs = VecDeque::from([input]);
        let mut all = Vec::new();
        while let Some(input) = inputs.pop_front() {
            let Output { sends, after_sync, chosen, .. } = hosted.replica.step(MonotonicTime(0), input);
            inputs.extend(sends.into_iter().chain(after_sync).map(Input::Receive));
            all.extend(chosen);
        }
        all
    }

    /// The leader of a group with one replica.
    fn leader<S: NodeMachine + Default>() -> GroupReplica<S> {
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

    fn queue<S: NodeMachine>(hosted: &mut GroupReplica<S>, lost: &Arc<Lost>, number: u64, formats: Formats) {
        let caller = Caller { sink: lost.clone(), number };
        let caller = hosted.begin_write(&number.to_le_bytes(), caller, MonotonicTime(0)).unwrap();
        let flags = WriteFlags { formats, ..WriteFlags::default() };
        let queued = Queued { id: id(number), request: vec![0; 8].into(), sent_at: 0, flags, caller };
        assert!(hosted.writes.queue.push(queued, &Bounds::default()).is_ok());
    }

    /// Proposes one caller's request. It isn't durable yet.
    fn propose(hosted: &mut GroupReplica<Machine>, lost: &Arc<Lost>, number: u64) -> (Slot, Entry<Payload>) {
        queue(hosted, lost, number, Formats::BASE);
        let slot = hosted.replica.next_slot().unwrap();
        let (batch, _) = hosted
            .next_batch(usize::MAX, &Bounds::default(), BatchHeader::default(), MonotonicTime(0))
            .unwrap();
        let _sent = hosted.replica.step(MonotonicTime(0), Input::Propose(batch.clone()));
        (slot, Entry::Batch(batch))
    }

    #[test]
    fn a_lost_slot_releases_its_callers() {
        let mut hosted = leader::<Machine>();
        let lost = Arc::new(Lost::default());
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

    /// Keeps only times and one lock. From the first batch with a tick on, something in it ends after 5 s.
    #[derive(Clone, Default)]
    struct Times {
        log_time: LogTime,
        led: LedTime,
        /// Whether the latest batch took the lock.
        is_locked: bool,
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

    impl Queries for Times {
        fn is_blocked(&self, (): &(), waits_already: bool) -> bool {
            self.is_locked && !waits_already
        }

        fn is_long((): &()) -> bool {
            true
        }

        fn query_if_short(&self, (): &()) -> Option<()> {
            Some(())
        }
    }

    impl Replies for Times {}
    impl Duties for Times {}
    impl Time for Times {
        fn wakes_in_ms(&self) -> Option<u64> {
            self.led.runs.then_some(5_000)
        }
    }

    impl Growth for Times {}
    impl Work for Times {}
    impl Memory for Times {}
    impl Snapshots for Times {}
    impl Integrity for Times {}
    impl Description for Times {}

    #[test]
    fn both_times_keep_pace_however_long_batches_take() {
        let mut hosted = leader::<Times>();
        hosted.clock = Clock::new(LogTime(0), MonotonicTime(0));
        let lost = Arc::new(Lost::default());
        let at = |ms: u64| MonotonicTime(ms * 1000);
        for round in 0..=20 {
            queue(&mut hosted, &lost, round, Formats::EXPIRY);
            let now = at(round * 100);
            let time = hosted.clock.log_time(now);
            assert!(hosted.may_read_clock());
            let header = BatchHeader { time, ..BatchHeader::default() };
            let (batch, _) = hosted.next_batch(usize::MAX, &Bounds::default(), header, now).unwrap();
            let chosen = react(&mut hosted, Input::Propose(batch));
            // The disk takes nearly all the time.
            hosted.apply(&chosen, now.plus(99_000));
        }
        let Times { log_time, led, .. } = hosted.machine.machine();
        assert_eq!((log_time.0, led.ms), (2_000, 2_000));
        assert_eq!(hosted.empty_batch_at(), Some(at(3_000)), "an idle group has a batch each second");
    }

    #[test]
    fn an_idle_leader_logs_the_time_each_minute() {
        let mut hosted = leader::<Times>();
        hosted.clock = Clock::new(LogTime(0), MonotonicTime(0));
        assert!(!hosted.must_log_time(MonotonicTime(59_000_000)));
        assert!(hosted.must_log_time(MonotonicTime(60_000_000)));
    }

    #[test]
    fn the_first_tick_waits_until_everything_below_is_applied() {
        let mut hosted = leader::<Times>();
        let lost = Arc::new(Lost::default());
        assert_eq!(hosted.empty_batch_at(), None, "nothing ends by itself");
        queue(&mut hosted, &lost, 1, Formats::BASE);
        assert!(hosted.may_read_clock());
        let now = MonotonicTime(0);
        let (batch, _) =
            hosted.next_batch(usize::MAX, &Bounds::default(), BatchHeader::default(), now).unwrap();
        assert_eq!(batch.0[0], 1, "the batch has no tick");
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

    #[test]
    fn a_blocked_read_waits_for_the_locks_of_a_snapshot() {
        let locked = || BatchedStateMachine::new(Times { is_locked: true, ..Times::default() });
        let mut hosted = leader::<Times>();
        hosted.install(locked(), MonotonicTime(0));
        let caller = Caller { sink: Arc::new(Lost::default()), number: 1 };
        assert!(hosted.reads.push(PendingRead { query: (), caller }, 1).is_ok());
        let round = hosted.begin_round().unwrap();
        hosted.read_handler().end_round(round, Slot(0));
        hosted.read_handler().serve_confirmed(1, &Default::default());
        assert!(hosted.reads.needs_leader(), "the read is blocked");

        hosted.install(locked(), MonotonicTime(0));
        assert_eq!(hosted.read_handler().serve_unblocked(), 0);
    }

    /// Records for each answer whether it has a result.
    #[derive(Default)]
    struct Found(Mutex<Vec<bool>>);

    impl Sink<Times> for Found {
        fn answer(&self, _call: u64, result: CallResult<Times>, _log_time: u64) {
            self.0.lock().push(matches!(result, CallResult::Found(())));
        }
    }

    /// A lock may arrive after a read was admitted, so each way checks the state from which it would answer.
    #[test]
    fn p17_no_way_answers_a_linearizable_read_of_a_locked_key() {
        for is_locked in [false, true] {
            let mut hosted = leader::<Times>();
            let sink = Arc::new(Found::default());
            let read = || PendingRead { query: (), caller: Caller { sink: sink.clone(), number: 1 } };
            assert!(hosted.reads.push(read(), 1).is_ok());
            let round = hosted.begin_round().unwrap();
            hosted.read_handler().end_round(round, Slot(0));
            hosted.machine.machine_mut().is_locked = is_locked;

            let has_found = || sink.0.lock().drain(..).any(|found| found);
            hosted.read_handler().serve_confirmed(1, &Default::default());
            assert_eq!(has_found(), !is_locked, "after a round");
            hosted.read_handler().serve_at_follower(vec![read()]);
            assert_eq!(has_found(), !is_locked, "at a follower");
            let _unanswered = hosted.read_handler().serve_by_lease(read());
            assert_eq!(has_found(), !is_locked, "under a lease");
        }
    }

    /// Counts the answers that one thread gives.
    struct AnswersOf(std::thread::ThreadId, Mutex<usize>);

    impl Sink<Times> for AnswersOf {
        fn answer(&self, _call: u64, _result: CallResult<Times>, _log_time: u64) {
            *self.1.lock() += usize::from(std::thread::current().id() == self.0);
        }
    }

    #[tokio::test]
    async fn the_node_thread_limits_short_queries_per_pass() {
        let mut hosted = leader::<Times>();
        let sink = Arc::new(AnswersOf(std::thread::current().id(), Mutex::default()));
        for number in 0..SHORT_TRIES_MAX as u64 + 5 {
            let caller = Caller { sink: sink.clone(), number };
            assert!(hosted.reads.push(PendingRead { query: (), caller }, usize::MAX).is_ok());
        }
        let round = hosted.begin_round().unwrap();
        hosted.read_handler().end_round(round, Slot(0));
        hosted.read_handler().serve_confirmed(1, &Default::default());
        assert_eq!(*sink.1.lock(), SHORT_TRIES_MAX);
    }

    fn id(sequence: u64) -> RequestId {
        RequestId { client: ClientId(1), sequence: Sequence(sequence) }
    }
}
