//! The fast path of clients: one long-lived stream per client, with many calls or answers in each frame.
//!
//! One task per stream reads the calls. It never waits for a group: it submits all calls of a frame to the
//! node at once, and refuses those that it can't submit. The node adds its answers to [`Answers`], which is
//! the source of the response stream.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use daemon::config::Serving;
use daemon::lifecycle::Phase;
use daemon::ports::access::restricted_caller;
use daemon::ports::backlog::BacklogPermit;
use daemon::ports::connections::Connection;
use daemon::refusal::{Rejected, refusal_of, status_of};
use kvstore::command::{Refusal, Reply};
use kvstore::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, LARGE_BYTES, PinAnswer, Query};
use parking_lot::Mutex;
use paxos::codec;
use paxos::ids::GroupId;
use runtime::api::{Call, CallResult, Grace, Sink};
use security::caller::Caller;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic::{Request, Response, Status, Streaming};
use wire::client_faults::ClientFaults;
use wire::v1;
use wire::v1::client_server::Client;

use crate::clients::admission::{Admitted, admit};
use crate::clients::answers::{Answers, Kind, Outgoing};
use crate::clients::faults::{self, DelayedFrames};
use crate::clients::metering::{MeteredCall, MeteredSink};
use crate::clients::ticket::{Denial, Gate};
use crate::extensions::quota_refusal;
use crate::node::Numbered;
use crate::node::context::{NodeContext, cluster_bytes};
use crate::node::large::{COPIES, LargeAnswers, bytes_of, connection_of, large_read};
use crate::node::rate_limit::Large;
use crate::stats::Stats;
use crate::stats::calls::{Operation, ResultCode};
use crate::stats::counters::count;
use crate::stats::spans::CallSpan;

/// How often the log time is sent on an idle stream.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// Maximum number of calls of a frame that are handled before other tasks may run. Synod's own clients send
/// no more per frame.
const CALLS_AT_ONCE: usize = 4096;
/// Maximum number of calls that share a sink. One slow call keeps the memory of the whole sink.
const CALLS_PER_SINK: usize = 256;

/// The streaming service for clients.
#[derive(Clone)]
pub(crate) struct Streams {
    gate: Gate,
    large: Arc<LargeAnswers>,
    /// Maximum number of calls in flight per stream and group.
    calls_max: u32,
    /// Maximum size of the queued answers of a stream, in bytes.
    answer_bytes: usize,
    faults: Option<ClientFaults>,
}

impl Streams {
    pub(crate) fn new(gate: Gate, large: Arc<LargeAnswers>, serving: &Serving) -> Streams {
        Streams {
            gate,
            large,
            calls_max: serving.stream_calls,
            answer_bytes: serving.answer_bytes,
            faults: None,
        }
    }

    pub(crate) fn with_faults(self, faults: Option<ClientFaults>) -> Streams {
        Streams { faults, ..self }
    }
}

#[tonic::async_trait]
impl Client for Streams {
    type ConnectStream = Outgoing;

    async fn connect(
        &self,
        request: Request<Streaming<v1::ClientFrame>>,
    ) -> Result<Response<Outgoing>, Status> {
        let context = &self.gate.groups.context;
        if context.lifecycle.phase() > Phase::Serving {
            return Err(status_of(&refusal_of(&Rejected::Stopping)));
        }
        let hello = hello(context).await?;
        let answers = Arc::new(Answers::new(self.answer_bytes));
        let sent = (!hello.cluster.is_empty(), hello.mirror.clone());
        answers.hello(hello, context.log_time());
        let outgoing = Outgoing::new(answers.clone(), self.gate.stats.clone());
        let connection = connection_of(&request);
        let restricted = restricted_caller(request.extensions()).cloned();
        let incoming = Incoming { connection, restricted, ..Incoming::new(self.clone(), answers) };
        context.env.spawn(read(incoming, DelayedFrames::new(request, self.faults.clone()), sent));
        Ok(Response::new(outgoing))
    }
}

/// The first message of a stream.
async fn hello(context: &NodeContext) -> Result<v1::Hello, Status> {
    let status = context.status_or_unavailable().await?;
    context.read_mirror_role().await;
    let max = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
    Ok(v1::Hello {
        node: context.directory.node.0,
        cluster: cluster_bytes(status.cluster),
        routing: Some(context.directory.table().routing(&context.node.leaders())),
        key_bytes_max: max(KEY_BYTES_MAX),
        value_bytes_max: max(VALUE_BYTES_MAX),
        mirror: context.mirror_role.to_wire(),
    })
}

/// Reads a stream to its end. `sent` says whether its first message had the cluster's id, and which role.
async fn read(mut incoming: Incoming, mut frames: DelayedFrames, sent: (bool, Option<v1::MirrorRole>)) {
    let (mut is_named, mut role) = sent;
    let context = incoming.context.clone();
    let answers = incoming.answers.clone();
    let closed = context.lifecycle.reached(Phase::Closed);
    tokio::pin!(closed);
    let mut keepalive = interval(KEEPALIVE);
    keepalive.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut version = context.directory.version();
    while !answers.has_ended() || frames.has_delayed() {
        tokio::select! {
            biased;
            () = &mut closed => return answers.close(),
            now = context.directory.newer_than(version) => {
                version = now;
                answers.routing(context.directory.table().routing(&context.node.leaders()));
                // The client connected before the cluster was founded. It needs the id to tell other clusters apart.
                if !is_named && let Ok(hello) = hello(&context).await {
                    is_named = !hello.cluster.is_empty();
                    answers.hello(hello, context.log_time());
                }
            }
            () = context.mirror_role.wait_for(|known| known.to_wire() != role) => {
                match hello(&context).await {
                    Ok(hello) => {
                        role.clone_from(&hello.mirror);
                        answers.hello(hello, context.log_time());
                    }
                    Err(status) => return answers.fail(status),
                }
            },
            _ = keepalive.tick() => answers.raise_log_time(context.log_time()),
            // This is the last branch, since there may always be another frame.
            frame = frames.next() => match frame {
                Ok(Some(frame)) => {
                    incoming.reply_loss = frames.reply_loss();
                    incoming.on_any_frame(frame).await;
                }
                Ok(None) => return answers.no_more_calls(),
                Err(status) => return answers.fail(status),
            },
        }
    }
}

/// The reading half of a stream.
struct Incoming {
    gate: Gate,
    context: Arc<NodeContext>,
    stats: Arc<Stats>,
    large: Arc<LargeAnswers>,
    calls_max: u32,
    answers: Arc<Answers>,
    connection: Option<Arc<Connection>>,
    /// The user, unless it may do everything.
    restricted: Option<Arc<Caller>>,
    /// The calls to each group that the stream has called so far.
    by_group: Vec<GroupCalls>,
    /// Set if an injected fault may drop replies to the current frame.
    reply_loss: Option<ClientFaults>,
}

/// Calls of one stream to one group.
struct GroupCalls {
    group: GroupId,
    sink: Arc<GroupSink>,
    /// The calls of the current frame. The vector is kept for its capacity.
    calls: Vec<Numbered>,
    /// Their ids, operations and tickets.
    ids: Vec<MeteredCall>,
}

impl Incoming {
    fn new(service: Streams, answers: Arc<Answers>) -> Incoming {
        let Streams { gate, large, calls_max, .. } = service;
        Incoming {
            context: gate.groups.context.clone(),
            stats: gate.stats.clone(),
            gate,
            large,
            calls_max,
            answers,
            connection: None,
            restricted: None,
            by_group: Vec::new(),
            reply_loss: None,
        }
    }

    /// The calls to `group`; `None` if this node doesn't know the group.
    fn calls_to(&mut self, group: GroupId) -> Option<&mut GroupCalls> {
        if let Some(known) = self.by_group.iter().position(|calls| calls.group == group) {
            return self.by_group.get_mut(known);
        }
        let table = self.context.directory.table();
        // Removed groups are dropped, so the list is never longer than the number of groups in the cluster.
        self.by_group.retain(|calls| table.groups.contains_key(&calls.group) || !calls.calls.is_empty());
        table.groups.get(&group)?;

        let sink = Arc::new_cyclic(|myself| GroupSink {
            myself: myself.clone(),
            group,
            context: self.context.clone(),
            stats: self.stats.clone(),
            large: self.large.clone(),
            answers: self.answers.clone(),
            connection: self.connection.clone(),
            grace: Grace::default(),
            in_flight: AtomicU32::new(0),
            sample: Mutex::default(),
            sampling: AtomicBool::new(false),
        });
        self.by_group.push(GroupCalls { group, sink, calls: Vec::new(), ids: Vec::new() });
        self.by_group.last_mut()
    }

    /// Handles a frame, in several parts if it has very many calls.
    async fn on_any_frame(&mut self, mut frame: v1::ClientFrame) {
        if let Some(connection) = &self.connection {
            connection.used();
        }
        while frame.calls.len() > CALLS_AT_ONCE {
            let rest = frame.calls.split_off(CALLS_AT_ONCE);
            self.on_frame(std::mem::replace(&mut frame, v1::ClientFrame { calls: rest, traced: Vec::new() }));
            tokio::task::yield_now().await;
        }
        self.on_frame(frame);
    }

    /// Submits the calls of a frame to the node, and refuses those that can't be executed.
    fn on_frame(&mut self, frame: v1::ClientFrame) {
        count(&self.stats.traffic.frames_received, 1);
        // In this order, the writer on another thread never takes the stream's calls for those of other clients.
        count(&self.answers.calls, frame.calls.len() as u64);
        self.stats.traffic.calls.fetch_add(frame.calls.len() as u64, Ordering::Release);
        let stopping = self.context.lifecycle.phase() > Phase::Serving;
        let mut traced = frame.traced.into_iter().peekable();
        // Check each call, and collect it with the others for its group. A bad call is refused alone.
        for call in frame.calls {
            let id = call.id;
            let group = GroupId(call.group);
            let timeout_ms = call.timeout_ms;
            let admitted =
                if stopping { Err(Rejected::Stopping) } else { admit(self.context.directory.shards(), call) };
            let op = admitted.as_ref().map_or(Operation::Other, |admitted| admitted.op);
            let trace = traced.next_if(|trace| trace.id == id);
            let span =
                trace.and_then(|trace| self.stats.spans.begin(&self.context.env, op, &trace.traceparent));
            let admitted = admitted.map_err(Denial::Rejected);
            let taken =
                admitted.and_then(|admitted| self.take(id, group, timeout_ms, admitted, span.as_ref()));
            if let Err(denial) = taken {
                self.reject(id, op, span.as_ref(), &denial);
            }
        }
        // Submit them together, so that the node isn't woken for each call.
        for group in &mut self.by_group {
            group.submit(None);
        }
    }

    fn take(
        &mut self,
        id: u64,
        group: GroupId,
        timeout_ms: u32,
        mut admitted: Admitted,
        span: Option<&Arc<CallSpan>>,
    ) -> Result<(), Denial> {
        // Check the caller's permissions and its tenant's rate.
        let ticket = self.gate.check(self.restricted.as_deref(), id, group, &mut admitted)?;
        let Admitted { call, op, about, cost } = admitted;
        let reply_loss = self.reply_loss.clone().filter(|_| faults::is_counted(op, cost));
        let calls_max = self.calls_max;
        let of = self.calls_to(group).ok_or(Denial::Rejected(Rejected::UnknownGroup))?;
        // The limit is per group, so that a stuck group doesn't block the stream's calls to others.
        if of.sink.in_flight.load(Ordering::Relaxed) >= calls_max {
            return Err(Denial::Rejected(Rejected::Busy));
        }
        of.sink.in_flight.fetch_add(1, Ordering::Relaxed);
        if matches!(call, Call::Write { .. }) {
            of.sink.begin_sample(id);
        }
        of.push(MeteredCall { id, op, ticket, timeout_ms, reply_loss }, call, span);
        about.count(&self.stats.loads);
        Ok(())
    }

    fn reject(&self, id: u64, op: Operation, span: Option<&Arc<CallSpan>>, denial: &Denial) {
        let (code, refusal) = match denial {
            Denial::Rejected(rejected) => (ResultCode::of_rejection(rejected), refusal_of(rejected)),
            Denial::Throttled(refusal) => (ResultCode::Throttled, quota_refusal(refusal)),
        };
        self.stats.calls.record(op, code, Duration::ZERO);
        if let Some(span) = span {
            span.end(code);
        }
        count(&self.stats.traffic.calls_rejected, 1);
        if self.answers.rejected(id, refusal) {
            count(&self.stats.traffic.streams_too_slow, 1);
        }
    }
}

impl GroupCalls {
    /// Adds a call. A traced call is submitted alone, but keeps its place in the order.
    fn push(&mut self, metered: MeteredCall, call: Call<Machine>, span: Option<&Arc<CallSpan>>) {
        if span.is_some() || self.calls.len() >= CALLS_PER_SINK {
            self.submit(None);
        }
        self.calls.push((self.group, call, self.ids.len() as u64));
        self.ids.push(metered);
        if span.is_some() {
            self.submit(span);
        }
    }

    fn submit(&mut self, span: Option<&Arc<CallSpan>>) {
        if self.calls.is_empty() {
            return;
        }
        debug_assert_eq!(self.calls.len(), self.ids.len(), "the number of a call is its index in `ids`");
        debug_assert!(self.calls.len() <= CALLS_PER_SINK, "`push` submits before a sink is overfull");
        // Nothing waits for the answers. The node passes each to this sink, which adds it to the response stream.
        let mut sink: Arc<dyn Sink<Machine>> = Arc::new(MeteredSink {
            sink: self.sink.clone(),
            stats: self.sink.stats.clone(),
            answers: self.sink.answers.clone(),
            calls: self.ids.drain(..).collect(),
            began: Instant::now(),
            span: span.cloned(),
        });
        if let Some(span) = span {
            sink = span.clone().around(self.group, sink);
        }
        self.sink.answers.submitted(self.calls.len());
        self.sink.context.node.submit(&mut self.calls, &sink);
        self.calls.clear();
    }
}

/// Receives the answers of one group for one stream.
struct GroupSink {
    myself: Weak<GroupSink>,
    group: GroupId,
    context: Arc<NodeContext>,
    stats: Arc<Stats>,
    large: Arc<LargeAnswers>,
    answers: Arc<Answers>,
    connection: Option<Arc<Connection>>,
    grace: Grace,
    in_flight: AtomicU32,
    sample: Mutex<Option<(u64, Instant)>>,
    /// Whether the latency of a write is being measured.
    sampling: AtomicBool,
}

impl Sink<Machine> for GroupSink {
    fn has_expired(&self, _call: u64) -> bool {
        self.answers.has_ended() && self.grace.is_over()
    }

    fn answer(&self, call: u64, result: CallResult<Machine>, log_time: u64) {
        if let CallResult::Found(machine::Answer::Large { query, bytes }) = result {
            // The caller holds a reference, so this succeeds.
            if let Some(sink) = self.myself.upgrade() {
                self.context.env.spawn(read_large(sink, call, query, bytes));
            }
            return;
        }
        if let CallResult::Reply(machine::Reply::Store(Reply::Txn(reply))) = &result
            && let bytes = bytes_of(reply)
            && bytes > LARGE_BYTES
            && let wait = self.large.delay_of(Large::Txn, bytes)
            && !wait.is_zero()
            && let Some(held) = self.large.backlog.try_hold(bytes, self.connection.clone())
            && let Some(sink) = self.myself.upgrade()
        {
            return self.context.env.spawn(async move {
                sleep(wait).await;
                drop(held);
                sink.send_answer(call, result, log_time);
            });
        }
        self.send_answer(call, result, log_time);
    }
}

impl GroupSink {
    fn send_answer(&self, call: u64, result: CallResult<Machine>, log_time: u64) {
        self.answered(call);
        // The node passes the highest log time on to its clients, which stamp their writes with it (P9).
        self.context.raise_log_time(log_time);
        let too_slow = match result {
            CallResult::Reply(machine::Reply::Store(Reply::Refused(Refusal::Quota(refusal)))) => {
                self.answers.refused(call, log_time, quota_refusal(&refusal))
            }
            CallResult::Reply(machine::Reply::Store(reply)) => {
                self.stats.outcomes.count(&reply);
                let size = size_of_reply(&reply);
                self.answers
                    .answer(call, Kind::Reply, size, log_time, |buffer| codec::encode_into(&reply, buffer))
            }
            CallResult::Found(machine::Answer::Store(answer)) => {
                let size = size_of_answer(&answer);
                self.answers
                    .answer(call, Kind::Found, size, log_time, |buffer| codec::encode_into(&answer, buffer))
            }
            CallResult::Refused(refused) => {
                self.answers.refused(call, log_time, self.context.directory.refused(refused))
            }
            // Clients only call groups of shards.
            CallResult::Reply(machine::Reply::Master(_)) | CallResult::Found(_) => {
                self.answers.refused(call, log_time, refusal_of(&Rejected::UnknownGroup))
            }
        };
        self.ended_if(too_slow);
    }

    /// Counts a call as answered.
    fn answered(&self, call: u64) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.end_sample(call);
    }

    /// Counts a stream that was ended because its answers weren't read.
    fn ended_if(&self, too_slow: bool) {
        if too_slow {
            count(&self.stats.traffic.streams_too_slow, 1);
        }
    }

    /// Starts to measure the latency of this write, unless another write of the same stream and group is
    /// being measured.
    fn begin_sample(&self, id: u64) {
        if !self.sampling.load(Ordering::Relaxed) {
            *self.sample.lock() = Some((id, Instant::now()));
            self.sampling.store(true, Ordering::Relaxed);
        }
    }

    fn end_sample(&self, id: u64) {
        if !self.sampling.load(Ordering::Relaxed) {
            return;
        }
        let mut sample = self.sample.lock();
        if let Some((_, began)) = sample.take_if(|(sampled, _)| *sampled == id) {
            self.sampling.store(false, Ordering::Relaxed);
            self.stats.latencies.add(began.elapsed());
        }
    }
}

/// Reserves memory for a large value, reads the value, and answers the call through `sink`.
async fn read_large(sink: Arc<GroupSink>, call: u64, query: Query, bytes: usize) {
    let context = sink.context.clone();
    let group = sink.group;
    let large = &sink.large;
    let held = large.backlog.hold(COPIES * bytes, sink.connection.clone()).await;
    sleep(large.delay_of(Large::Value, bytes)).await;
    let turn = large.backlog.turn().await;
    if sink.answers.has_ended() {
        return;
    }
    let sink: Arc<dyn Sink<Machine>> = Arc::new(LargeSink { sink, held: Mutex::new(Some((held, turn))) });
    context.node.submit(&mut vec![(group, large_read(query), call)], &sink);
}

/// Receives a large value on the thread that copied it.
struct LargeSink {
    sink: Arc<GroupSink>,
    held: Mutex<Option<(BacklogPermit, Option<OwnedSemaphorePermit>)>>,
}

impl Sink<Machine> for LargeSink {
    fn answer(&self, call: u64, result: CallResult<Machine>, log_time: u64) {
        let held = self.held.lock().take();
        match (result, held) {
            (
                CallResult::Found(machine::Answer::Store(answer @ (Answer::Value(_) | Answer::Keys(_)))),
                Some((held, _turn)),
            ) => {
                let encoded = codec::encode(&answer);
                drop(answer);
                self.sink.answered(call);
                self.sink.ended_if(self.sink.answers.answer_large(call, encoded, held, log_time));
            }
            (result, _) => self.sink.answer(call, result, log_time),
        }
    }
}

/// Approximate size of a reply in bytes, without the fixed overhead per answer.
fn size_of_reply(reply: &Reply) -> usize {
    match reply {
        Reply::Txn(reply) => bytes_of(reply),
        _ => 0,
    }
}

/// Approximate size of an answer, in bytes.
fn size_of_answer(answer: &Answer) -> usize {
    match answer {
        Answer::Value(value) => value.as_ref().map_or(0, |(value, _)| value.len()),
        Answer::Keys(answer) => answer.value_bytes() + 16 * answer.states().len(),
        Answer::Page(shards) | Answer::PageWithTtls { pages: shards, .. } => {
            let pairs = shards.iter().flat_map(|shard| &shard.pairs);
            pairs.map(|pair| pair.key.len() + pair.value.len() + 8).sum()
        }
        Answer::Range(answer) | Answer::Pin(PinAnswer::Found { answer, .. }) => {
            answer.bytes() + 8 * (answer.entries.len() + answer.revisions.len())
        }
        Answer::WrongGroup { .. }
        | Answer::Awaiting { .. }
        | Answer::Invalid
        | Answer::Pin(_)
        | Answer::Changed(_)
        | Answer::Pulled(_)
        | Answer::Duties(_)
        | Answer::Copies(_)
        | Answer::TxnDuties(_)
        | Answer::Txns(_)
        | Answer::Activity { .. }
        | Answer::Ttl(_)
        | Answer::Changes(_)
        | Answer::State { .. }
        | Answer::States(_)
        | Answer::ClusterSnapshotCount(_)
        | Answer::Mirror(_)
        | Answer::QuotaCounters(_)
        | Answer::QuotaCountersAndRounds(..)
        | Answer::Usage(_)
        | Answer::Accounts(_)
        | Answer::InClusterSnapshot(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context as TaskContext, Poll, Waker};

    use daemon::config::Config;
    use kvstore::command::{Op, Request as Write, ShardId};
    use paxos::ids::{ClientId, LogTime, NodeId, Sequence};
    use runtime::api::{Refused, RefusedReason};

    use super::*;
    use crate::fake::FakeNode;
    use crate::parts::Parts;

    struct Rig {
        node: Arc<FakeNode>,
        context: Arc<NodeContext>,
        answers: Arc<Answers>,
        incoming: Incoming,
    }

    fn rig(stream_calls: u32) -> Rig {
        let node = Arc::new(FakeNode::default());
        let Parts { context, gate, large, .. } = FakeNode::parts(&node, |_| {});
        let service = Streams::new(gate, large, &Serving { stream_calls, ..Config::example().serving });
        let answers = Arc::new(Answers::new(1 << 20));
        let incoming = Incoming::new(service, answers.clone());
        Rig { node, context, answers, incoming }
    }

    fn call(id: u64, group: u32, shard: u16) -> v1::Call {
        let request = Write {
            client: ClientId(1),
            sequence: Sequence(id),
            ack_through: Sequence(0),
            sent_at: LogTime(0),
            shard: ShardId(shard),
            op: Op::<Vec<u8>>::Ack,
        };
        let kind = Some(v1::call::Kind::Write(codec::encode(&request).into()));
        v1::Call { id, group, kind, consistency: 0, lock_token: 0, timeout_ms: 0 }
    }

    /// Returns the ids and refusal codes of the queued answers. Code 0 stands for an answer that isn't a
    /// refusal.
    fn answered(answers: &Answers) -> Vec<(u64, i32)> {
        let mut all = Vec::new();
        while let Poll::Ready(Some(Ok(frame))) = answers.poll(&mut TaskContext::from_waker(Waker::noop())) {
            all.extend(frame.answers.into_iter().map(|answer| match answer.result.unwrap() {
                v1::answer::Result::Refusal(refusal) => (answer.id, refusal.code),
                v1::answer::Result::Reply(_) | v1::answer::Result::Found(_) => (answer.id, 0),
            }));
        }
        all
    }

    #[test]
    fn the_calls_of_a_frame_go_out_once_a_group() {
        let mut rig = rig(10);
        let calls = vec![call(1, 1, 0), call(2, 2, 255), call(3, 1, 1), call(4, 9, 0)];
        rig.incoming.on_frame(v1::ClientFrame { calls, traced: Vec::new() });
        assert_eq!(rig.node.submitted_numbers(), [vec![0, 1], vec![0]]);
        assert_eq!(answered(&rig.answers), [(4, v1::Code::WrongGroup as i32)]);
        rig.node.answer_all(|| CallResult::Reply(machine::Reply::Store(Reply::Acked)));
        assert_eq!(answered(&rig.answers), [(1, 0), (3, 0), (2, 0)]);
    }

    #[test]
    fn a_full_group_is_busy_without_blocking_others() {
        let mut rig = rig(2);
        let calls = vec![call(1, 1, 0), call(2, 1, 0), call(3, 1, 0), call(4, 2, 255)];
        rig.incoming.on_frame(v1::ClientFrame { calls, traced: Vec::new() });
        assert_eq!(answered(&rig.answers), [(3, v1::Code::Busy as i32)]);
        rig.node.answer_all(|| CallResult::Reply(machine::Reply::Store(Reply::Acked)));
        rig.incoming.on_frame(v1::ClientFrame { calls: vec![call(5, 1, 0)], traced: Vec::new() });
        assert_eq!(answered(&rig.answers), [(1, 0), (2, 0), (4, 0)]);
    }

    #[test]
    fn a_draining_node_refuses_new_calls_and_answers_old_ones() {
        let mut rig = rig(10);
        rig.incoming.on_frame(v1::ClientFrame { calls: vec![call(1, 1, 0)], traced: Vec::new() });
        rig.context.lifecycle.enter(Phase::Draining);
        rig.incoming.on_frame(v1::ClientFrame { calls: vec![call(2, 1, 0)], traced: Vec::new() });
        rig.node.answer_all(|| CallResult::Reply(machine::Reply::Store(Reply::Acked)));
        assert_eq!(answered(&rig.answers), [(2, v1::Code::Stopping as i32), (1, 0)]);
    }

    #[test]
    fn a_refusal_by_the_node_reaches_the_client() {
        let mut rig = rig(10);
        rig.incoming.on_frame(v1::ClientFrame { calls: vec![call(1, 1, 0)], traced: Vec::new() });
        let reason = RefusedReason::NotLeader;
        let refused = Refused { reason, leader: Some(NodeId(2)), outcome_unknown: true };
        rig.node.answer_all(|| CallResult::Refused(refused));
        assert_eq!(answered(&rig.answers), [(1, v1::Code::NotLeader as i32)]);
    }
}
