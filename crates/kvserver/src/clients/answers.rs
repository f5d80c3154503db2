//! The queue of answers for one client stream. The node adds answers, and the stream's writer sends them in
//! frames with many answers each. All answers of a frame are encoded into one buffer, so an answer needs no
//! allocation of its own.
//!
//! The size of the queue is limited. If the answer to a read doesn't fit, the read is refused as busy, since
//! the client can repeat it. If a client doesn't read at all, its stream is ended and its answers are
//! dropped.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context as TaskContext, Poll, Waker};

use bytes::Bytes;
use daemon::ports::backlog::BacklogPermit;
use daemon::refusal::{Rejected, refusal_of};
use parking_lot::Mutex;
use tokio_stream::Stream;
use tonic::Status;
use wire::v1;

use crate::stats::Stats;
use crate::stats::counters::count;

/// Approximate maximum size of a frame, in bytes.
const FRAME_BYTES: usize = 1 << 20;
/// Answers of at least this size, in bytes, get a frame of their own.
const LARGE_BYTES: usize = FRAME_BYTES / 4;
/// Minimum capacity of a new frame's buffer, in bytes.
const BUFFER_BYTES: usize = 1024;
/// Maximum number of answers in a frame.
const FRAME_ANSWERS: usize = 16_384;
/// Estimated memory that an answer takes in addition to its body, in bytes.
const ANSWER_BYTES: usize = 64;

/// The kind of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Answer to a write.
    Reply,
    /// Answer to a read.
    Found,
}

enum Body {
    Encoded(Kind, Range<usize>),
    Refusal(Box<v1::Refusal>),
}

/// The answers of one frame.
#[derive(Default)]
struct Chunk {
    buffer: Vec<u8>,
    answers: Vec<(u64, Body)>,
    /// Size of the refusals' texts, in bytes.
    text: usize,
    hello: Option<Box<v1::Hello>>,
    routing: Option<Box<v1::Routing>>,
    /// Memory permit of a large answer.
    held: Option<BacklogPermit>,
}

/// The end of a stream.
enum End {
    /// No error, or the client has disconnected.
    Done,
    /// An error that is sent to the client.
    Failed(Status),
}

impl End {
    fn last_item(self) -> Option<Result<v1::ServerFrame, Status>> {
        match self {
            End::Done => None,
            End::Failed(status) => Some(Err(status)),
        }
    }
}

#[derive(Default)]
struct Queue {
    /// Full chunks, oldest first.
    full: VecDeque<Chunk>,
    open: Chunk,
    bytes: usize,
    in_flight: usize,
    log_time: u64,
    log_time_sent: u64,
    no_more_calls: bool,
    end: Option<End>,
    reader: Option<Waker>,
    buffer_hint: usize,
    answers_hint: usize,
    /// Memory permit of the answer that is being sent. It is released when the next frame is polled, since
    /// the client has taken the answer by then.
    leaving: Option<BacklogPermit>,
}

/// The answer queue of one stream.
pub(crate) struct Answers {
    queue: Mutex<Queue>,
    bytes_max: usize,
    /// Number of calls that the stream has received.
    pub(crate) calls: AtomicU64,
}

impl Chunk {
    fn size(&self) -> usize {
        self.buffer.len() + self.text + self.answers.len() * ANSWER_BYTES
    }

    fn is_empty(&self) -> bool {
        self.answers.is_empty() && self.hello.is_none() && self.routing.is_none()
    }

    fn is_full(&self) -> bool {
        self.buffer.len() >= FRAME_BYTES || self.answers.len() >= FRAME_ANSWERS
    }

    fn into_frame(self, log_time: u64) -> v1::ServerFrame {
        let bytes = Bytes::from(self.buffer);
        let result = |body| match body {
            Body::Encoded(Kind::Reply, range) => v1::answer::Result::Reply(bytes.slice(range)),
            Body::Encoded(Kind::Found, range) => v1::answer::Result::Found(bytes.slice(range)),
            Body::Refusal(refusal) => v1::answer::Result::Refusal(*refusal),
        };
        let answers =
            self.answers.into_iter().map(|(id, body)| v1::Answer { id, result: Some(result(body)) });
        v1::ServerFrame {
            answers: answers.collect(),
            log_time,
            hello: self.hello.map(|hello| *hello),
            routing: self.routing.map(|routing| *routing),
            other_calls: None,
        }
    }
}

impl Queue {
    fn push_encoded(&mut self, id: u64, kind: Kind, size: usize, encode: impl FnOnce(&mut Vec<u8>)) {
        let large = size >= LARGE_BYTES;
        if large && !self.open.is_empty() {
            self.seal();
        }
        if self.open.is_empty() && !large {
            self.open.buffer.reserve(self.buffer_hint.max(BUFFER_BYTES));
            self.open.answers.reserve(self.answers_hint);
        }
        let start = self.open.buffer.len();
        encode(&mut self.open.buffer);
        let end = self.open.buffer.len();
        self.open.answers.push((id, Body::Encoded(kind, start..end)));
        self.bytes += end - start + ANSWER_BYTES;
        if large {
            let alone = mem::take(&mut self.open);
            self.full.push_back(alone);
        } else if self.open.is_full() {
            self.seal();
        }
    }

    fn push_refusal(&mut self, id: u64, refusal: v1::Refusal) {
        let text = refusal.message.len() + refusal.leader_address.len();
        self.open.answers.push((id, Body::Refusal(Box::new(refusal))));
        self.open.text += text;
        self.bytes += text + ANSWER_BYTES;
        if self.open.is_full() {
            self.seal();
        }
    }

    /// Closes the open chunk. The next chunk is allocated with about the capacity that this one needed.
    fn seal(&mut self) {
        self.buffer_hint = self.open.buffer.len().max(self.buffer_hint / 2);
        self.answers_hint = self.open.answers.len().max(self.answers_hint / 2);
        let sealed = mem::take(&mut self.open);
        self.full.push_back(sealed);
    }

    /// Ends the stream and drops the queued answers.
    fn drop_all(&mut self, end: End) {
        if self.end.is_none() {
            self.end = Some(end);
        }
        self.full = VecDeque::new();
        self.open = Chunk::default();
        self.leaving = None;
        self.bytes = 0;
    }

    fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.end.is_none() && !self.no_more_calls
    }

    fn next_frame(&mut self) -> Option<v1::ServerFrame> {
        if self.full.is_empty() && !self.open.is_empty() {
            self.seal();
        }
        let chunk = match self.full.pop_front() {
            Some(chunk) => chunk,
            None if self.is_idle() && self.log_time > self.log_time_sent => Chunk::default(),
            None => return None,
        };
        self.bytes = self.bytes.saturating_sub(chunk.size());
        self.leaving.clone_from(&chunk.held);
        self.log_time_sent = self.log_time;
        Some(chunk.into_frame(self.log_time))
    }
}

impl Answers {
    pub(crate) fn new(bytes_max: usize) -> Answers {
        Answers { queue: Mutex::default(), bytes_max, calls: AtomicU64::new(0) }
    }

    /// Changes the queue and wakes the writer of the stream.
    fn update<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue.lock();
        let result = change(&mut queue);
        let reader = queue.reader.take();
        drop(queue);
        if let Some(reader) = reader {
            reader.wake();
        }
        result
    }

    /// Adds the first frame.
    pub(crate) fn hello(&self, hello: v1::Hello, log_time: u64) {
        self.update(|queue| {
            queue.log_time = queue.log_time.max(log_time);
            queue.open.hello = Some(Box::new(hello));
            queue.seal();
        });
    }

    /// Adds a newer routing table to the next frame.
    pub(crate) fn routing(&self, routing: v1::Routing) {
        self.update(|queue| {
            if queue.end.is_none() {
                queue.open.routing = Some(Box::new(routing));
            }
        });
    }

    /// Notes that this number of calls was submitted to the node.
    pub(crate) fn submitted(&self, calls: usize) {
        self.queue.lock().in_flight += calls;
    }

    /// Adds an answer of about `size` bytes. If the answer to a read doesn't fit, the read is refused as
    /// busy. Returns whether the queue overflowed, which ends the stream.
    pub(crate) fn answer(
        &self,
        id: u64,
        kind: Kind,
        size: usize,
        log_time: u64,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        self.finish(log_time, |queue| {
            let has_room = queue.bytes == 0 || queue.bytes + size <= self.bytes_max;
            match kind {
                Kind::Found if !has_room => queue.push_refusal(id, refusal_of(&Rejected::Busy)),
                Kind::Found | Kind::Reply => queue.push_encoded(id, kind, size, encode),
            }
        })
    }

    /// Adds a large answer to a read, with its memory permit. Returns the same as [`Answers::answer`].
    pub(crate) fn answer_large(&self, id: u64, answer: Vec<u8>, held: BacklogPermit, log_time: u64) -> bool {
        let size = answer.len();
        self.finish(log_time, |queue| {
            if queue.bytes > 0 && queue.bytes + size > self.bytes_max {
                return queue.push_refusal(id, refusal_of(&Rejected::Busy));
            }
            if !queue.open.is_empty() {
                queue.seal();
            }
            let answers = vec![(id, Body::Encoded(Kind::Found, 0..size))];
            let chunk = Chunk { buffer: answer, answers, held: Some(held), ..Chunk::default() };
            queue.bytes += chunk.size();
            queue.full.push_back(chunk);
        })
    }

    /// Adds a refusal by the node. Returns the same as [`Answers::answer`].
    pub(crate) fn refused(&self, id: u64, log_time: u64, refusal: v1::Refusal) -> bool {
        self.finish(log_time, |queue| queue.push_refusal(id, refusal))
    }

    fn finish(&self, log_time: u64, push: impl FnOnce(&mut Queue)) -> bool {
        self.update(|queue| {
            queue.in_flight = queue.in_flight.saturating_sub(1);
            queue.log_time = queue.log_time.max(log_time);
            self.push_bounded(queue, push)
        })
    }

    /// Adds the refusal of a call that never reached the node. Returns the same as [`Answers::answer`].
    pub(crate) fn rejected(&self, id: u64, refusal: v1::Refusal) -> bool {
        self.update(|queue| self.push_bounded(queue, |queue| queue.push_refusal(id, refusal)))
    }

    fn push_bounded(&self, queue: &mut Queue, push: impl FnOnce(&mut Queue)) -> bool {
        if queue.end.is_some() {
            return false;
        }
        let waited = queue.bytes;
        push(queue);
        // A single answer may exceed the limit.
        let too_slow = waited > 0 && queue.bytes > self.bytes_max;
        if too_slow {
            let status = Status::resource_exhausted("answers weren't read fast enough");
            queue.drop_all(End::Failed(status));
        }
        too_slow
    }

    /// Sends the log time to the client: in the next frame, or in a frame of its own if the stream is idle.
    pub(crate) fn raise_log_time(&self, time: u64) {
        self.update(|queue| queue.log_time = queue.log_time.max(time));
    }

    /// Ends the stream after the last answer, since the client sends no more calls.
    pub(crate) fn no_more_calls(&self) {
        self.update(|queue| queue.no_more_calls = true);
    }

    /// Ends the stream after the queued answers.
    pub(crate) fn close(&self) {
        self.update(|queue| {
            queue.end.get_or_insert(End::Done);
        });
    }

    /// Ends the stream with an error, and drops the queued answers.
    pub(crate) fn fail(&self, status: Status) {
        self.update(|queue| queue.drop_all(End::Failed(status)));
    }

    /// Drops the queued answers, since the client has disconnected.
    pub(crate) fn abandon(&self) {
        self.update(|queue| queue.drop_all(End::Done));
    }

    /// Whether the stream has ended, so that further answers are useless.
    pub(crate) fn has_ended(&self) -> bool {
        self.queue.lock().end.is_some()
    }

    /// Polls for the next frame, or the end of the stream.
    pub(crate) fn poll(&self, cx: &mut TaskContext<'_>) -> Poll<Option<Result<v1::ServerFrame, Status>>> {
        let mut queue = self.queue.lock();
        queue.leaving = None;
        if let Some(frame) = queue.next_frame() {
            return Poll::Ready(Some(Ok(frame)));
        }
        if let Some(end) = queue.end.replace(End::Done) {
            return Poll::Ready(end.last_item());
        }
        queue.end = None;
        if queue.no_more_calls && queue.in_flight == 0 {
            return Poll::Ready(None);
        }
        queue.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// The response stream that gRPC polls for frames. It is dropped when the client disconnects.
pub(crate) struct Outgoing {
    answers: Arc<Answers>,
    stats: Arc<Stats>,
    /// Number of calls that the node had received before the stream began.
    calls_before: u64,
    /// Number of calls of other clients since then. It never decreases.
    other_calls: u64,
}

impl Outgoing {
    pub(crate) fn new(answers: Arc<Answers>, stats: Arc<Stats>) -> Outgoing {
        count(&stats.traffic.streams_opened, 1);
        Outgoing { answers, calls_before: stats.traffic.client_calls(), other_calls: 0, stats }
    }
}

impl Stream for Outgoing {
    type Item = Result<v1::ServerFrame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        let mut next = self.answers.poll(cx);
        if let Poll::Ready(Some(Ok(frame))) = &mut next {
            let all = self.stats.traffic.client_calls();
            let known = self.calls_before + self.answers.calls.load(Ordering::Relaxed);
            self.other_calls = self.other_calls.max(all.saturating_sub(known));
            frame.other_calls = Some(self.other_calls);
            count(&self.stats.traffic.frames_sent, 1);
        }
        next
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        count(&self.stats.traffic.streams_closed, 1);
        self.answers.abandon();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(answers: &Answers) -> Poll<Option<Result<v1::ServerFrame, Status>>> {
        answers.poll(&mut TaskContext::from_waker(Waker::noop()))
    }

    fn frame(answers: &Answers) -> v1::ServerFrame {
        match take(answers) {
            Poll::Ready(Some(Ok(frame))) => frame,
            other => panic!("{other:?} instead of a frame"),
        }
    }

    fn reply(answers: &Answers, id: u64, size: usize) -> bool {
        answers.answer(id, Kind::Reply, size, id, |buffer| buffer.resize(buffer.len() + size, id as u8))
    }

    #[test]
    fn many_answers_make_one_frame_each_with_its_own_bytes() {
        let answers = Answers::new(1 << 20);
        answers.submitted(3);
        reply(&answers, 1, 3);
        answers.refused(2, 5, v1::Refusal::default());
        reply(&answers, 3, 0);
        let frame = frame(&answers);
        assert_eq!(frame.log_time, 5);
        let results: Vec<_> = frame.answers.into_iter().map(|a| (a.id, a.result.unwrap())).collect();
        assert_eq!(results[0], (1, v1::answer::Result::Reply(Bytes::from_static(&[1, 1, 1]))));
        assert_eq!(results[1], (2, v1::answer::Result::Refusal(v1::Refusal::default())));
        assert_eq!(results[2], (3, v1::answer::Result::Reply(Bytes::new())));
        assert!(take(&answers).is_pending());
    }

    #[test]
    fn a_large_answer_has_a_frame_of_its_own_and_order_stays() {
        let answers = Answers::new(64 << 20);
        for (id, size) in [(1, 10), (2, LARGE_BYTES), (3, 10), (4, 10)] {
            reply(&answers, id, size);
        }
        let ids = |frame: v1::ServerFrame| frame.answers.iter().map(|a| a.id).collect::<Vec<_>>();
        assert_eq!(ids(frame(&answers)), [1]);
        assert_eq!(ids(frame(&answers)), [2]);
        assert_eq!(ids(frame(&answers)), [3, 4]);
    }

    #[test]
    fn a_full_buffer_refuses_a_read_and_keeps_the_stream() {
        let answers = Answers::new(1 << 20);
        let found = |id, size| {
            answers.answer(id, Kind::Found, size, id, |buffer| buffer.resize(buffer.len() + size, id as u8))
        };
        let codes = |frame: v1::ServerFrame| {
            let code = |answer: v1::Answer| match answer.result {
                Some(v1::answer::Result::Refusal(refusal)) => (answer.id, Some(refusal.code)),
                _ => (answer.id, None),
            };
            frame.answers.into_iter().map(code).collect::<Vec<_>>()
        };
        let busy = Some(v1::Code::Busy as i32);
        assert!(!found(1, 700_000));
        assert!(!found(2, 700_000));
        assert!(!found(3, 10));
        assert_eq!(codes(frame(&answers)), [(1, None)]);
        assert_eq!(codes(frame(&answers)), [(2, busy), (3, None)]);
        assert!(!found(4, 700_000), "there is room again");
        assert_eq!(codes(frame(&answers)), [(4, None)]);
        assert!(!found(5, 1 << 19), "what was executed is told");
        assert!(!reply(&answers, 6, 1 << 18), "what was executed is told");
        assert!(reply(&answers, 7, 1 << 19), "and ends the stream where there is no room");
    }

    #[test]
    fn an_oversized_response_is_sent_alone() {
        for kind in [Kind::Found, Kind::Reply] {
            let answers = Answers::new(1 << 20);
            assert!(!answers.answer(1, kind, 2 << 20, 1, |buffer| buffer.resize(2 << 20, 1)));
            assert_eq!(frame(&answers).answers.len(), 1);
        }
    }

    #[test]
    fn frames_are_cut_near_their_size() {
        let answers = Answers::new(64 << 20);
        for id in 0..40 {
            assert!(!reply(&answers, id, FRAME_BYTES / 10));
        }
        let mut answered = 0;
        while let Poll::Ready(Some(Ok(frame))) = take(&answers) {
            assert!(frame.answers.len() <= 11);
            answered += frame.answers.len();
        }
        assert_eq!(answered, 40);
        assert_eq!(answers.queue.lock().bytes, 0, "what went out no longer counts");
    }

    #[test]
    fn a_client_that_doesnt_read_loses_its_stream() {
        let answers = Answers::new(10_000);
        answers.submitted(3);
        assert!(!reply(&answers, 1, 5000));
        assert!(reply(&answers, 2, 5000), "the one too many");
        assert!(!reply(&answers, 3, 5000), "later ones are dropped");
        assert!(answers.has_ended());
        let Poll::Ready(Some(Err(status))) = take(&answers) else { panic!("no error") };
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert!(matches!(take(&answers), Poll::Ready(None)));
        assert!(matches!(take(&answers), Poll::Ready(None)), "stays ended");
    }

    #[test]
    fn the_stream_ends_after_the_last_answer_when_no_more_calls_come() {
        let answers = Answers::new(10_000);
        answers.submitted(1);
        answers.no_more_calls();
        assert!(take(&answers).is_pending());
        reply(&answers, 1, 1);
        assert_eq!(frame(&answers).answers.len(), 1);
        assert!(matches!(take(&answers), Poll::Ready(None)));
    }

    #[test]
    fn closing_delivers_queued_responses() {
        let answers = Answers::new(10_000);
        answers.submitted(2);
        reply(&answers, 1, 1);
        answers.close();
        reply(&answers, 2, 1);
        assert_eq!(frame(&answers).answers.len(), 1);
        assert!(matches!(take(&answers), Poll::Ready(None)));
    }

    #[test]
    fn an_idle_stream_gets_the_log_time_once() {
        let answers = Answers::new(10_000);
        answers.hello(v1::Hello::default(), 7);
        let first = frame(&answers);
        assert_eq!((first.hello.is_some(), first.log_time), (true, 7));
        assert!(take(&answers).is_pending());
        answers.raise_log_time(9);
        assert_eq!(frame(&answers).log_time, 9);
        answers.raise_log_time(9);
        assert!(take(&answers).is_pending());
    }
}
