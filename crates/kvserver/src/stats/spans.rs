//! Records the spans of calls that are part of a caller's trace, while somebody reads them.
//!
//! A call has one span, with a child for each of its stages. The task of a unary call carries its span, see
//! [`CallSpan::scope`]. The stages in the node are timed by a sink around the call's own.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use kvstore::machine::Machine;
use parking_lot::Mutex;
use paxos::ids::{GroupId, MonotonicTime, Slot};
use rand::RngExt as _;
use runtime::api::{CallResult, Sink};
use runtime::env::Env;
use tokio::sync::broadcast;
use wire::traceparent::TraceParent;
use wire::v1;

use crate::stats::calls::{Operation, ResultCode};
use crate::stats::counters::count;

/// Maximum number of traced calls per second.
const CALLS_PER_SECOND: u32 = 100;
/// Maximum number of calls whose spans wait for a reader.
const QUEUED_CALLS: usize = 512;
/// Maximum number of children of a call, which may be retried often.
const CHILDREN_MAX: usize = 32;

tokio::task_local! {
    static CURRENT: Option<Arc<CallSpan>>;
}

/// Starts spans, and passes finished ones to the readers.
#[derive(Debug)]
pub(crate) struct Spans {
    readers: broadcast::Sender<Vec<v1::Span>>,
    /// The current second, and the number of traced calls in it.
    rate: Mutex<(u64, u32)>,
    pub(crate) calls_dropped: AtomicU64,
}

impl Default for Spans {
    fn default() -> Spans {
        Spans {
            readers: broadcast::Sender::new(QUEUED_CALLS),
            rate: Mutex::default(),
            calls_dropped: AtomicU64::new(0),
        }
    }
}

impl Spans {
    /// Returns a reader, which gets the spans of one call at a time.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Vec<v1::Span>> {
        self.readers.subscribe()
    }

    /// Starts the span of a call with this header, if the call should be traced.
    pub(crate) fn begin(&self, env: &Env, op: Operation, traceparent: &str) -> Option<Arc<CallSpan>> {
        let parent = TraceParent::parse(traceparent)
            .filter(|it| it.is_sampled && self.readers.receiver_count() > 0)?;
        let began = env.now();
        if !self.admit(began) {
            count(&self.calls_dropped, 1);
            return None;
        }
        Some(Arc::new(CallSpan {
            env: env.clone(),
            readers: self.readers.clone(),
            parent,
            id: new_id(env),
            op,
            began,
            began_unix_us: env.unix_us(),
            children: Mutex::default(),
        }))
    }

    fn admit(&self, now: MonotonicTime) -> bool {
        let second = now.0 / 1_000_000;
        let mut rate = self.rate.lock();
        *rate = (second, if rate.0 == second { rate.1.saturating_add(1) } else { 1 });
        rate.1 <= CALLS_PER_SECOND
    }
}

fn new_id(env: &Env) -> u64 {
    env.rng().random_range(1..=u64::MAX)
}

/// The span of a call in progress.
pub(crate) struct CallSpan {
    env: Env,
    readers: broadcast::Sender<Vec<v1::Span>>,
    parent: TraceParent,
    id: u64,
    op: Operation,
    began: MonotonicTime,
    /// The wall clock is read only once, so that its steps can't distort durations.
    began_unix_us: u64,
    children: Mutex<Vec<v1::Span>>,
}

impl CallSpan {
    /// Makes `span` the current one while `work` runs.
    pub(crate) fn scope<F: Future>(span: Option<Arc<CallSpan>>, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(span, work)
    }

    pub(crate) fn current() -> Option<Arc<CallSpan>> {
        CURRENT.try_with(Option::clone).ok().flatten()
    }

    /// Returns a sink for one call to `group`, which records the call's stages and passes its answer on.
    pub(crate) fn around(
        self: Arc<Self>,
        group: GroupId,
        sink: Arc<dyn Sink<Machine>>,
    ) -> Arc<dyn Sink<Machine>> {
        let stage = Mutex::new((self.env.now(), None));
        Arc::new(StageSink { span: self, group, sink, stage })
    }

    /// Starts the child for a try at another node.
    pub(crate) fn forward(self: Arc<Self>, group: GroupId) -> Forward {
        Forward { id: new_id(&self.env), began: self.env.now(), span: self, group }
    }

    /// Ends the span, and sends it with its children.
    pub(crate) fn end(&self, code: ResultCode) {
        let mut spans = std::mem::take(&mut *self.children.lock());
        let (group, slot) = spans.last().map_or((0, None), |last| (last.group, last.slot));
        let span = self.encode(self.op.name(), (self.id, self.parent.span_id), self.began, self.env.now());
        spans.push(v1::Span { group, slot, code: code.name().to_owned(), is_error: code.is_error(), ..span });
        let _no_reader = self.readers.send(spans);
    }

    fn add_child(&self, child: v1::Span) {
        let mut children = self.children.lock();
        // The last stage has the group and the slot of the call.
        children.truncate(CHILDREN_MAX - 1);
        children.push(child);
    }

    fn encode(
        &self,
        name: &str,
        (id, parent): (u64, u64),
        start: MonotonicTime,
        end: MonotonicTime,
    ) -> v1::Span {
        let unix_us = |time: MonotonicTime| self.began_unix_us + time.0.saturating_sub(self.began.0);
        v1::Span {
            trace_id: Bytes::copy_from_slice(&self.parent.trace_id.to_be_bytes()),
            span_id: Bytes::copy_from_slice(&id.to_be_bytes()),
            parent_span_id: Bytes::copy_from_slice(&parent.to_be_bytes()),
            name: name.to_owned(),
            start_unix_us: unix_us(start),
            end_unix_us: unix_us(end.max(start)),
            ..v1::Span::default()
        }
    }
}

/// A try at another node. Its span ends when this is dropped.
pub(crate) struct Forward {
    span: Arc<CallSpan>,
    id: u64,
    group: GroupId,
    began: MonotonicTime,
}

impl Forward {
    /// The parent of the other node's span.
    pub(crate) fn traceparent(&self) -> TraceParent {
        TraceParent::sampled(self.span.parent.trace_id, self.id)
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        let child = self.span.encode("forward", (self.id, self.span.id), self.began, self.span.env.now());
        self.span.add_child(v1::Span { group: self.group.0, ..child });
    }
}

struct StageSink {
    span: Arc<CallSpan>,
    group: GroupId,
    sink: Arc<dyn Sink<Machine>>,
    /// The start of the current stage, and the slot once the call is proposed.
    stage: Mutex<(MonotonicTime, Option<Slot>)>,
}

impl StageSink {
    fn end_stage(&self, name: &str, at: MonotonicTime) {
        let (began, slot) = &mut *self.stage.lock();
        let child = self.span.encode(name, (new_id(&self.span.env), self.span.id), *began, at);
        self.span.add_child(v1::Span { group: self.group.0, slot: slot.map(|slot| slot.0), ..child });
        *began = at;
    }
}

impl Sink<Machine> for StageSink {
    fn has_expired(&self, call: u64) -> bool {
        self.sink.has_expired(call)
    }

    fn proposed(&self, slot: Slot, at: MonotonicTime) {
        self.end_stage("queue", at);
        self.stage.lock().1 = Some(slot);
    }

    fn chosen(&self, at: MonotonicTime) {
        self.end_stage("replicate", at);
    }

    fn answer(&self, call: u64, result: CallResult<Machine>, log_time: u64) {
        match result {
            CallResult::Reply(_) => self.end_stage("apply", self.span.env.now()),
            CallResult::Found(_) => self.end_stage("read", self.span.env.now()),
            CallResult::Refused(_) => {}
        }
        self.sink.answer(call, result, log_time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_traced_only_if_it_is_sampled_and_somebody_reads() {
        let spans = Spans::default();
        let header = TraceParent::sampled(1, 2).to_string();
        let begin = |header: &str| spans.begin(&Env::default(), Operation::Put, header);
        assert!(begin(&header).is_none());
        let mut reader = spans.subscribe();
        assert!(begin(&header.replace("-01", "-00")).is_none());

        let span = begin(&header).unwrap();
        for group in 1..=100 {
            drop(span.clone().forward(GroupId(group)));
        }
        span.end(ResultCode::Unavailable);
        let sent = reader.try_recv().unwrap();
        let (call, children) = sent.split_last().unwrap();
        assert_eq!((children.len(), call.group, call.is_error), (CHILDREN_MAX, 100, true));
    }

    #[test]
    fn each_second_has_its_own_limit() {
        let spans = Spans::default();
        assert_eq!((0..3000).filter(|ms| spans.admit(MonotonicTime(ms * 1000))).count(), 300);
    }
}
