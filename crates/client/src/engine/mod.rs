//! The engine: the state of all calls of a client, as a state machine without I/O. It admits calls, sends
//! them to the leaders of their groups, and handles answers. Callers, streams and the ticker drive it. Each
//! of them holds the engine's lock briefly, and wakes other tasks after releasing it.
//!
//! The path of a call: [`Engine::begin`] -> granted (at once, or when there is room) -> [`Engine::submit`] ->
//! queued at a link, or waiting for its group to have a leader -> sent -> answered, or refused and retried ->
//! done -> collected by its caller.

mod cluster;
mod overload;
mod pair;
mod response;
mod router;
mod session;
mod signal;
mod slab;
#[cfg(test)]
mod tests;
mod timers;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use kvstore::command::{BusyReason, Refusal, Reply, Request, ShardId};
use kvstore::query::{Answer, Query};
use paxos::codec;
use paxos::ids::{ClientId, GroupId, LogTime, NodeId, Sequence};
use paxos::rsm::formats::Formats;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use shardmaster::ids::Owner;
use tokio::time::Instant;
use wire::traceparent::TraceParent;
use wire::v1::{self, Code};

pub(crate) use cluster::{LinkId, NextFrame, Path, cluster_id};
pub(crate) use response::{Refused, Response};
pub(crate) use session::RequestStamp;
pub(crate) use signal::Signal;
pub(crate) use slab::Key;
use slab::{ATTEMPT_MASK, Slab};

use crate::attempt::AttemptReports;
use crate::backoff::Backoff;
use crate::contention::Contention;
use crate::error::{Cause, Error, ErrorKind, Outcome};
use crate::options::{ClientOptions, Consistency};
use crate::routing::Routing;
use cluster::{Cluster, NoRoute};
use overload::Overload;
use router::GroupIndex;
use session::{Attempts, Session};
use timers::{Due, Retries, Setback, TickRate, Ticker};

/// Maximum number of consecutive redirects that are followed without a pause.
const REDIRECTS: u32 = 4;

/// The destination of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The group that serves this shard.
    Shard(ShardId),
    /// This group, whatever it serves.
    Group(GroupId),
}

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A request for the log.
    Write,
    /// A query.
    Read(Consistency),
}

/// The additional fields of a call for a lock or an election.
#[derive(Debug)]
pub(crate) struct LockCall {
    /// The token of the holder, or 0 for the call that takes the lock. No limit of this client and no rate of a tenant
    /// delays the calls of a holder (P13).
    pub(crate) token: u64,
    /// For a write: the lock's own session, and the sequence number in it.
    pub(crate) write: Option<(ClientId, Sequence)>,
}

/// An event for the caller of a call.
#[derive(Debug)]
pub(crate) enum Event {
    /// The caller can submit the call. A write carries this stamp.
    Granted(Option<RequestStamp>),
    /// The call has ended, and its key is no longer valid.
    Done(Result<Response, Error>),
}

/// The state of a call.
#[derive(Debug)]
enum Phase {
    /// Waits for room.
    Waiting,
    /// The caller can encode and submit it.
    Granted,
    /// Waits for room in the congestion window of its group.
    Held,
    /// Waits for its group to have a leader.
    Leaderless,
    /// In the outgoing queue of a link.
    Queued(LinkId),
    /// Sent on this link, at this time.
    Sent(LinkId, Instant),
    /// Refused, to be retried at this time.
    Backoff(Instant),
    /// Finished; the caller hasn't collected the result yet.
    Done(Result<Response, Error>),
}

/// A call in flight.
#[derive(Debug)]
struct Call {
    phase: Phase,
    waker: Option<Waker>,
    target: Target,
    kind: Kind,
    sequence: Option<Sequence>,
    body: Bytes,
    cost: usize,
    deadline: Instant,
    /// The group that the call was last routed to.
    group: GroupIndex,
    attempts: Attempts,
    /// Start of the current attempt, including its retransmissions.
    tried: Instant,
    /// Rarely needed, so boxed to keep this struct small.
    retries: Option<Box<Retries>>,
    trace: Option<Box<TraceParent>>,
    lock: Option<Box<LockCall>>,
}

/// The resources that a call occupies until it ends.
struct Share {
    home: Option<ShardId>,
    sequence: Option<Sequence>,
    /// Bytes in flight. `None` if the call was still waiting for room.
    cost: Option<usize>,
    attempts: Attempts,
}

impl Call {
    /// For a write in the client's session, the shard that keeps the reply.
    fn home(&self) -> Option<ShardId> {
        match (self.kind, self.target) {
            (Kind::Write, Target::Shard(shard)) if self.lock.is_none() => Some(shard),
            (Kind::Write | Kind::Read(_), _) => None,
        }
    }

    fn lock_token(&self) -> u64 {
        self.lock.as_ref().map_or(0, |lock| lock.token)
    }

    fn is_of_holder(&self) -> bool {
        self.lock_token() != 0
    }

    fn lock_write(&self) -> Option<(ClientId, Sequence)> {
        self.lock.as_ref()?.write
    }

    /// The outcome if the call ends now. A read has no effect.
    fn outcome(&self) -> Outcome {
        match self.kind {
            Kind::Write => self.attempts.given_up(),
            Kind::Read(_) => Outcome::NotExecuted,
        }
    }

    /// The formats of the first release that decodes the request. A scan falls back to an older query instead.
    fn formats(&self) -> Formats {
        match self.kind {
            Kind::Write => Request::read(&self.body).map_or(Formats::BASE, |request| request.op.formats()),
            Kind::Read(_) => match codec::decode(&self.body) {
                Ok(Query::Ttl { .. }) => Formats::EXPIRY,
                Ok(Query::Keys(_)) => Formats::DEADLINES,
                _ => Formats::BASE,
            },
        }
    }

    /// The failures so far.
    fn retries(&mut self) -> &mut Retries {
        self.retries.get_or_insert_default()
    }

    fn take_share(&mut self) -> Share {
        let cost = (!matches!(self.phase, Phase::Waiting)).then_some(self.cost);
        let attempts = std::mem::take(&mut self.attempts);
        Share { home: self.home(), sequence: self.sequence, cost, attempts }
    }
}

/// The state of all calls of a client.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) options: ClientOptions,
    pub(crate) session: Session,
    pub(crate) cluster: Cluster,
    pub(crate) ticker: Ticker,
    /// The receivers of reports about sent writes.
    pub(crate) reports: AttemptReports,
    pub(crate) contention: Contention,
    overload: Overload,
    calls: Slab<Call>,
    in_flight: usize,
    in_flight_bytes: usize,
    /// Calls that wait for the limits on calls in flight.
    waiting: VecDeque<Key>,
    /// Calls that wait for room in the window of their home shard.
    waiting_homes: BTreeMap<ShardId, VecDeque<Key>>,
    /// Finished calls whose callers haven't run yet. These callers are likely to submit more calls.
    unclaimed: usize,
    random: SmallRng,
    closed: bool,
    wakers: Vec<Waker>,
}

impl Engine {
    /// Creates an engine that knows only its endpoints. `session` is the session's id and its next sequence
    /// number.
    pub(crate) fn new(
        options: ClientOptions,
        session: (ClientId, Sequence),
        seed: u64,
        now: Instant,
    ) -> Engine {
        let mut random = SmallRng::seed_from_u64(seed);
        let cluster = Cluster::new(&options.endpoints, SmallRng::seed_from_u64(random.random()), now);
        Engine {
            options,
            session: Session::new(session.0, session.1, seed),
            cluster,
            ticker: Ticker::new(now),
            reports: AttemptReports::default(),
            contention: Contention::default(),
            overload: Overload::default(),
            calls: Slab::default(),
            in_flight: 0,
            in_flight_bytes: 0,
            waiting: VecDeque::new(),
            waiting_homes: BTreeMap::new(),
            unclaimed: 0,
            random,
            closed: false,
            wakers: Vec::new(),
        }
    }

    /// Takes the wakers to call after the lock is released.
    pub(crate) fn take_wakers(&mut self) -> impl Iterator<Item = Waker> + use<> {
        std::mem::take(&mut self.cluster.wakers).into_iter().chain(std::mem::take(&mut self.wakers))
    }

    /// Draws a random pause.
    pub(crate) fn pause(&mut self, backoff: Backoff) -> Duration {
        backoff.next(&mut 0, &mut self.random)
    }

    /// Number of calls, including waiting and finished ones.
    pub(crate) fn calls(&self) -> usize {
        self.calls.len()
    }

    /// Ends all calls and streams.
    pub(crate) fn shut(&mut self) {
        self.closed = true;
        self.fail_all(ErrorKind::Cancelled, "the client was closed");
        self.cluster.wake_streams();
    }

    // ------------------------------------------------------------------------------------------ admission

    /// Registers a call. `cost` is its approximate size in bytes.
    pub(crate) fn begin(
        &mut self,
        target: Target,
        kind: Kind,
        cost: usize,
        lock: Option<Box<LockCall>>,
        now: Instant,
    ) -> Result<Key, Error> {
        if self.closed {
            return Err(Error::not_executed(ErrorKind::Cancelled, "the client was closed"));
        }
        self.cluster.pair.check_timeline()?;
        let call = Call {
            phase: Phase::Waiting,
            waker: None,
            target,
            kind,
            sequence: None,
            body: Bytes::new(),
            cost,
            deadline: now + self.options.timeout,
            group: GroupIndex(0),
            attempts: Attempts::default(),
            tried: now,
            retries: None,
            trace: None,
            lock,
        };
        let is_urgent = call.is_of_holder();
        let busy = || Error::not_executed(ErrorKind::Busy, "too many operations at once");
        let key = self.calls.insert(call).ok_or_else(busy)?;
        if self.calls.len() == 1 {
            self.ticker.hurry_from(TickRate::Parked, &mut self.wakers);
        }
        if is_urgent {
            self.waiting.push_front(key)
        } else {
            self.waiting.push_back(key)
        }
        self.admit();
        Ok(key)
    }

    /// Grants waiting calls in order while there is room.
    fn admit(&mut self) {
        while let Some(key) = self.waiting.front().copied() {
            let Some(call) = self.calls.get_mut(key).filter(|c| matches!(c.phase, Phase::Waiting)) else {
                self.waiting.pop_front();
                continue;
            };
            let bytes = self.in_flight_bytes + call.cost;
            let fits =
                self.in_flight < self.options.in_flight_max && bytes <= self.options.in_flight_bytes_max;
            if self.in_flight > 0 && !fits && !call.is_of_holder() {
                return;
            }
            self.waiting.pop_front();
            if let Some(home) = call.home() {
                call.sequence = self.session.open(home);
                if call.sequence.is_none() {
                    self.waiting_homes.entry(home).or_default().push_back(key);
                    continue;
                }
            }
            call.phase = Phase::Granted;
            self.in_flight += 1;
            self.in_flight_bytes = bytes;
            self.wakers.extend(call.waker.take());
        }
    }

    /// Frees what an ended call occupied, so that the calls behind it don't wait for it.
    fn release(&mut self, share: Share) {
        share.attempts.open().for_each(|open| self.cluster.closed(open.link));
        if let Some(cost) = share.cost {
            self.in_flight -= 1;
            self.in_flight_bytes -= cost;
        }
        if let Some(home) = share.home
            && share.sequence.is_none_or(|sequence| self.session.close(home, sequence))
        {
            self.unpark(home);
        }
        self.admit();
    }

    /// Checks that no call counts as in flight when there is none.
    fn check_counts(&self) {
        let counts = || (self.in_flight, self.in_flight_bytes, self.unclaimed, self.cluster.open());
        debug_assert!(self.calls.len() > 0 || counts() == (0, 0, 0, 0), "{:?}", counts());
    }

    /// Moves calls that waited for the window of this home shard to the front of the general queue, as far as
    /// the window has room.
    fn unpark(&mut self, home: ShardId) {
        let Some(mut queue) = self.waiting_homes.remove(&home) else { return };
        let room = self.session.room(home);
        let mut freed = Vec::new();
        while freed.len() < room
            && let Some(key) = queue.pop_front()
        {
            // A call that has ended takes no place in the window.
            let call = self.calls.get_mut(key).filter(|call| matches!(call.phase, Phase::Waiting));
            freed.extend(call.map(|_| key));
        }
        for key in freed.into_iter().rev() {
            self.waiting.push_front(key);
        }
        if !queue.is_empty() {
            self.waiting_homes.insert(home, queue);
        }
    }

    /// The next event of a call, if there is one.
    pub(crate) fn event(&mut self, key: Key) -> Option<Event> {
        let call = self.calls.get_mut(key)?;
        match call.phase {
            Phase::Granted if let Some(write) = call.lock_write() => {
                Some(Event::Granted(Some(self.session.lock_ticket(write))))
            }
            Phase::Granted => {
                let stamp = |(home, sequence)| self.session.ticket(home, sequence);
                Some(Event::Granted(call.home().zip(call.sequence).map(stamp)))
            }
            Phase::Done(_) => {
                let Some(Call { phase: Phase::Done(result), .. }) = self.calls.remove(key) else {
                    return None;
                };
                self.unclaimed -= 1;
                self.check_counts();
                Some(Event::Done(result))
            }
            Phase::Waiting
            | Phase::Held
            | Phase::Leaderless
            | Phase::Queued(_)
            | Phase::Sent(..)
            | Phase::Backoff(_) => None,
        }
    }

    /// Polls for the next event of a call.
    pub(crate) fn poll_call(&mut self, key: Key, context: &mut Context<'_>) -> Poll<Event> {
        if let Some(event) = self.event(key) {
            return Poll::Ready(event);
        }
        if let Some(call) = self.calls.get_mut(key)
            && !call.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker()))
        {
            call.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    /// Removes a call whose caller dropped it. Its write counts as answered, so the session's next
    /// acknowledgement prevents a later execution.
    pub(crate) fn cancel(&mut self, key: Key) {
        let Some(mut call) = self.calls.remove(key) else { return };
        if matches!(call.phase, Phase::Done(_)) {
            self.unclaimed -= 1;
        } else {
            self.release(call.take_share());
        }
        self.check_counts();
    }

    /// Ends a call with a result, unless it already has one.
    fn finish(&mut self, key: Key, result: Result<Response, Error>) {
        let Some(call) = self.calls.get_mut(key) else { return };
        if matches!(call.phase, Phase::Done(_)) {
            return;
        }
        let share = call.take_share();
        call.phase = Phase::Done(result);
        call.body = Bytes::new();
        self.wakers.extend(call.waker.take());
        self.unclaimed += 1;
        self.release(share);
    }

    /// Ends a call that got no answer.
    fn fail(&mut self, key: Key, kind: ErrorKind, message: impl Into<String>) {
        let Some(call) = self.calls.get_mut(key) else { return };
        let outcome = call.outcome();
        self.finish(key, Err(Error { kind, outcome, message: message.into() }));
    }

    fn fail_all(&mut self, kind: ErrorKind, message: &str) {
        for key in self.calls.keys(|_| true) {
            self.fail(key, kind, message);
        }
    }

    // ------------------------------------------------------------------------------------------- dispatch

    /// Stores the encoded request of a granted call and sends it. Retries send the same bytes.
    pub(crate) fn submit(&mut self, key: Key, body: Bytes, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        if !matches!(call.phase, Phase::Granted) {
            return;
        }
        call.body = body;
        call.tried = now;
        self.dispatch(key, now);
    }

    /// Sends a call to its next destination: the leader of its group, any member for a stale read, or the
    /// queue of a group without a leader.
    fn dispatch(&mut self, key: Key, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        let group = match call.target {
            Target::Shard(shard) => self.cluster.router.owner(shard),
            Target::Group(id) => self.cluster.router.serving(id),
        };
        let Some(group) = group else {
            self.cluster.want_refresh();
            return match call.target {
                Target::Shard(_) => self.retry(key, Setback::Unrouted, now),
                // A caller that named a group must learn that the group or its shards are gone.
                Target::Group(_) => self.finish(key, Ok(Response::Elsewhere)),
            };
        };
        call.group = group;
        let skipped = || call.retries.as_ref().map_or(0, |retries| retries.skipped_members);
        match self.cluster.route(group, (call.kind == Kind::Read(Consistency::Stale)).then(skipped)) {
            Ok(_) if self.overload.holds(key, call, now) => call.phase = Phase::Held,
            Ok(link) => match call.retries.as_mut().and_then(|retries| retries.awaited.take()) {
                Some((of, since)) if of == group && call.attempts.is_open_at(link) => {
                    call.phase = Phase::Sent(link, since);
                }
                Some(_) | None => {
                    call.phase = Phase::Queued(link);
                    self.cluster.push(link, key);
                }
            },
            Err(NoRoute::Leaderless) => {
                call.phase = Phase::Leaderless;
                self.cluster.wait_for_leader(key, group, now);
                self.ticker.hurry_from(TickRate::Calm, &mut self.wakers);
            }
            Err(NoRoute::Unreachable) => self.retry(key, Setback::Unrouted, now),
        }
    }

    /// Sends calls elsewhere after a change of leaders or owners: those that waited for a leader, and those
    /// that aren't sent yet but whose group no longer serves their shard.
    fn redispatch(&mut self, now: Instant) {
        if std::mem::take(&mut self.cluster.owners_changed) {
            let router = &self.cluster.router;
            let astray = |call: &Call| match (call.target, &call.phase) {
                (Target::Shard(shard), Phase::Leaderless | Phase::Queued(_)) => {
                    router.owner(shard).is_some_and(|owner| owner != call.group)
                }
                (Target::Group(id), Phase::Leaderless | Phase::Queued(_)) => router.serving(id).is_none(),
                _ => false,
            };
            for key in self.calls.keys(astray) {
                self.dispatch(key, now);
            }
        }
        for key in std::mem::take(&mut self.cluster.resumed) {
            if self.calls.get_mut(key).is_some_and(|call| matches!(call.phase, Phase::Leaderless)) {
                self.dispatch(key, now);
            }
        }
    }

    /// Sends the held calls for which their windows have room.
    fn send_held(&mut self, now: Instant) {
        while let Some(key) = self.overload.next_held(&mut self.calls, now) {
            self.dispatch(key, now);
        }
    }

    /// Retries a call after a pause.
    fn retry(&mut self, key: Key, setback: Setback, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        let took = now.saturating_duration_since(call.tried);
        if let (Setback::Throttled(_, pause), Some(end)) = (&setback, &mut call.retries().overtime_end) {
            *end = now + *pause + self.options.timeout;
        }
        let pause = call.retries().pause(setback, took, &mut self.random);
        call.phase = Phase::Backoff(now + pause);
        self.ticker.hurry_from(TickRate::Calm, &mut self.wakers);
    }

    /// Lets a write outlast its deadline while it is throttled and its outcome is unknown.
    pub(crate) fn allow_overtime(&mut self, key: Key) {
        if let Some(call) = self.calls.get_mut(key) {
            call.retries().overtime_end = Some(call.deadline);
        }
    }

    /// Sets the deadline of a call that is part of a longer operation.
    pub(crate) fn set_deadline(&mut self, key: Key, deadline: Instant) {
        if let Some(call) = self.calls.get_mut(key) {
            call.deadline = deadline;
        }
    }

    /// Makes each attempt of a call part of a trace.
    pub(crate) fn trace(&mut self, key: Key, parent: TraceParent) {
        if let Some(call) = self.calls.get_mut(key) {
            call.trace = Some(Box::new(parent));
        }
    }

    /// Returns the next frame of a stream.
    pub(crate) fn take(
        &mut self,
        link: LinkId,
        epoch: u64,
        now: Instant,
        context: &mut Context<'_>,
    ) -> NextFrame {
        if self.closed {
            return NextFrame::End;
        }
        let (calls, reports) = (&mut self.calls, &mut self.reports);
        let (client, node) = (self.session.position().0, self.cluster.node_at(link));
        let (mut traced, mut has_write) = (Vec::new(), false);
        let mut next = self.cluster.take(link, epoch, self.unclaimed > 0, now, context, |key| {
            let call = calls.get_mut(key)?;
            if !matches!(call.phase, Phase::Queued(at) if at == link) {
                return None;
            }
            call.phase = Phase::Sent(link, now);
            let body = call.body.clone();
            let (consistency, kind) = match call.kind {
                Kind::Write => (Consistency::Linearizable, v1::call::Kind::Write(body)),
                Kind::Read(consistency) => (consistency, v1::call::Kind::Read(body)),
            };
            let number = call.attempts.send(link);
            if let Some((client, sequence)) =
                call.sequence.map(|number| (client, number)).or(call.lock_write())
            {
                reports.record(client, sequence, node, number);
                has_write = true;
            }
            if let Some(parent) = &call.trace {
                traced.push(v1::TracedCall { id: key.wire(number), traceparent: parent.to_string() });
            }
            let mut sent = cluster::encode_call(key.wire(number), consistency, kind);
            sent.lock_token = call.lock_token();
            sent.timeout_ms = timers::timeout_ms(call, now);
            Some((call.group, sent))
        });
        if has_write && !self.cluster.pair.is_passive() {
            // A retry in a newer timeline would execute the write in both clusters.
            self.cluster.pair.keep_timeline();
        }
        if let NextFrame::Frame(frame) = &mut next {
            frame.traced = traced;
        }
        next
    }

    // -------------------------------------------------------------------------------------------- answers

    /// Handles the first frame of a node that [`Cluster::accepts`]. Returns the number of the stream.
    pub(crate) fn hello(
        &mut self,
        link: LinkId,
        hello: v1::Hello,
        path: Path,
        log_time: LogTime,
        now: Instant,
    ) -> u64 {
        if self.cluster.is_up(link) {
            // A direct stream replaces a relayed one.
            self.down(link, None, now);
        }
        let epoch = self.cluster.hello(link, hello, path, now);
        self.session.on_log_time(log_time);
        self.redispatch(now);
        epoch
    }

    /// Handles the role that a node reports for its cluster, which may be the other one of a mirror.
    pub(crate) fn on_role(&mut self, link: LinkId, hello: &v1::Hello) {
        self.cluster.on_role(link, hello);
        if let Err(error) = self.cluster.pair.check_timeline() {
            self.fail_all(error.kind, &error.message);
        }
    }

    /// Goes over to the new primary of a mirror, while no link has a task. The calls keep their bytes, so the session
    /// tables there recognize them (P9).
    pub(crate) fn switch(&mut self, now: Instant) {
        self.cluster.switch(now);
        for (_, call) in self.calls.iter_mut() {
            for link in (0..self.cluster.links()).map(LinkId) {
                call.attempts.broken(link);
            }
        }
        for key in self
            .calls
            .keys(|call| matches!(call.phase, Phase::Leaderless | Phase::Queued(_) | Phase::Sent(..)))
        {
            self.dispatch(key, now);
        }
    }

    /// Applies a routing table from any source. Returns whether it was newer.
    pub(crate) fn learn(&mut self, table: &Routing, now: Instant) -> bool {
        let is_news = self.cluster.learn(table, now);
        self.redispatch(now);
        is_news
    }

    /// Applies a redirect. Returns whether it changes the owner of the shard.
    pub(crate) fn redirected(&mut self, shard: ShardId, owner: &Owner, now: Instant) -> bool {
        let is_news = self.cluster.redirected(shard, owner);
        self.redispatch(now);
        is_news
    }

    /// Handles a frame of answers.
    pub(crate) fn on_answers(
        &mut self,
        link: LinkId,
        answers: Vec<(u64, Response)>,
        log_time: LogTime,
        now: Instant,
    ) {
        self.session.on_log_time(log_time);
        self.cluster.on_frame(link, now);
        for (id, response) in answers {
            match Cluster::probed(id) {
                Some(group) => self.cluster.probe_answered(group, link, response, now),
                None => self.answered(id, link, response, now),
            }
        }
        self.redispatch(now);
        self.send_held(now);
    }

    /// Handles an answer: it ends the call, redirects it, or makes the client retry it later.
    ///
    /// A refusal changes the state of a call only if it answers the newest attempt. For an older attempt, it
    /// only records that this attempt is closed. An answer from the session table concerns the request
    /// itself, whichever attempt it belongs to.
    fn answered(&mut self, id: u64, link: LinkId, response: Response, now: Instant) {
        let (key, number) = Key::from_wire(id);
        let Some(call) = self.calls.get_mut(key) else { return };
        let Some((open, newest)) = call.attempts.answered(number, ATTEMPT_MASK) else { return };
        let acts = newest && matches!(call.phase, Phase::Sent(..));
        self.cluster.closed(open.link);
        match response {
            Response::Reply(Reply::Refused(refusal)) => self.refused_by_log(key, acts, &refusal, now),
            Response::Refused(refused) => self.refused_by_node(key, acts, link, *refused, now),
            Response::Found(Answer::WrongGroup { owner, .. }) if matches!(call.target, Target::Shard(_)) => {
                if acts {
                    self.wrong_group(key, owner, None, now);
                }
            }
            Response::Found(Answer::Awaiting { .. }) => {
                if acts {
                    self.retry(key, Setback::Awaiting, now);
                }
            }
            Response::Reply(_) | Response::Found(_) => {
                let by_leader = call.kind != Kind::Read(Consistency::Stale);
                let group = call.group;
                if let Response::Found(Answer::WrongGroup { shard, .. }) = response {
                    self.cluster.revert_redirect(shard, group);
                }
                self.overload.on_success(call, self.options.timeout, now);
                self.cluster.pair.keep_timeline();
                self.finish(key, Ok(response));
                if by_leader && newest {
                    self.cluster.leads(group, link, now);
                }
            }
            Response::Malformed | Response::Elsewhere => {
                call.attempts.unknown();
                self.fail(key, ErrorKind::Protocol, "a node sent an answer that can't be decoded");
            }
        }
    }

    /// Handles a refusal from the log. The request had no effect there.
    fn refused_by_log(&mut self, key: Key, acts: bool, refusal: &Refusal, now: Instant) {
        let kind = match refusal {
            Refusal::AlreadyAcknowledged => {
                if let Some(call) = self.calls.get_mut(key) {
                    // It isn't known any more whether the request was executed.
                    call.attempts.unknown();
                }
                ErrorKind::AlreadyAcknowledged
            }
            // After a long pause, a write is stamped with an old log time. The refusal came with the current
            // one, so the write gets a new stamp.
            Refusal::SessionExpired if acts && self.stamp_again(key) => return,
            Refusal::SessionExpired => ErrorKind::SessionExpired,
            Refusal::SequenceReused => ErrorKind::SequenceReused,
            Refusal::Invalid => ErrorKind::Invalid,
            // Nodes send this as a refusal of their own.
            Refusal::Quota(_) => ErrorKind::Protocol,
            _ if !acts => return,
            Refusal::WrongGroup { owner } => return self.wrong_group(key, *owner, None, now),
            Refusal::Awaiting => return self.retry(key, Setback::Awaiting, now),
            Refusal::Busy(BusyReason::Moving) => return self.retry(key, Setback::Moving, now),
            Refusal::Busy(reason) => return self.retry(key, Setback::Full(*reason), now),
            Refusal::Conflict(conflict) => return self.retry(key, Setback::Conflict(*conflict), now),
            // The log time passes the stamp while the client waits.
            Refusal::FromTheFuture => return self.retry(key, Setback::Busy, now),
        };
        self.fail(key, kind, refusal.to_string());
    }

    /// Returns a write that had no effect to its caller, to be encoded with a new stamp. This happens at most
    /// once per write. The write keeps its sequence number, since the request with the old stamp can't be
    /// executed any more.
    fn stamp_again(&mut self, key: Key) -> bool {
        let Some(call) = self.calls.get_mut(key) else { return false };
        if call.outcome() != Outcome::NotExecuted
            || std::mem::replace(&mut call.retries().stamped_again, true)
        {
            return false;
        }
        call.phase = Phase::Granted;
        self.wakers.extend(call.waker.take());
        true
    }

    /// Ends a call with an error that has this cause.
    fn fail_with(&mut self, key: Key, cause: Cause, details: &str) {
        let Error { kind, message, .. } = cause.error(details);
        self.fail(key, kind, message);
    }

    /// Handles the refusal of a node.
    fn refused_by_node(&mut self, key: Key, acts: bool, link: LinkId, refused: Refused, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        if refused.unknown {
            call.attempts.unknown();
        }
        let setback = match refused.code {
            // The primary may have room.
            Code::TooLarge if refused.state_full && self.cluster.pair.is_passive() => Setback::Awaiting,
            Code::TooLarge if refused.state_full => {
                return self.fail_with(key, Cause::StateFull, &refused.message);
            }
            // A newer attempt may find room.
            Code::TooLarge if refused.is_of_tenant && !acts => return,
            Code::TooLarge if refused.is_of_tenant => {
                return self.fail_with(key, Cause::QuotaExceeded, &refused.message);
            }
            Code::TooLarge => return self.fail(key, ErrorKind::TooLarge, refused.message),
            // The client has validated the request, so the node doesn't know its kind.
            Code::Invalid if call.formats() > self.cluster.formats_min(link) => {
                let node = self.cluster.node_at(link).unwrap_or_default();
                let message = format!("{node} runs a release that can't read this request");
                return self.fail_with(key, Cause::OldRelease, &message);
            }
            Code::Invalid => return self.fail(key, ErrorKind::Invalid, refused.message),
            Code::NotAllowed => return self.fail(key, ErrorKind::NotAllowed, refused.message),
            Code::OldRelease => return self.fail_with(key, Cause::OldRelease, &refused.message),
            _ if !acts => return,
            Code::WrongGroup => return self.wrong_group(key, refused.owner, refused.leader, now),
            Code::Stopping | Code::NotLeader | Code::NoLeader => {
                if refused.code == Code::Stopping {
                    self.cluster.drains(link);
                } else if call.kind == Kind::Read(Consistency::Stale) {
                    call.retries().skipped_members += 1;
                    return self.retry(key, Setback::Unrouted, now);
                }
                self.cluster.denied(call.group, link, refused.leader, now);
                return self.dispatch(key, now);
            }
            Code::Awaiting => Setback::Awaiting,
            // The holder has another way to check its lock.
            Code::Busy if refused.retry_after_ms > 0 && call.is_of_holder() && call.kind != Kind::Write => {
                return self.fail_with(key, Cause::Throttled, &refused.message);
            }
            Code::Busy if refused.retry_after_ms > 0 => {
                self.contention.throttled += 1;
                Setback::Throttled(refused.message, Duration::from_millis(refused.retry_after_ms.into()))
            }
            Code::Busy if refused.is_of_tenant => Setback::NoAllowance(refused.message),
            Code::Busy => Setback::Busy,
            Code::DiskFull => Setback::DiskFull,
            Code::GroupUnreachable => Setback::GroupUnreachable(refused.message),
            Code::Unspecified => Setback::Unspecified(refused.message),
        };
        self.retry(key, setback, now);
    }

    /// Handles a call that went to the wrong group. This isn't a failure as long as the client learns the new
    /// owner.
    fn wrong_group(
        &mut self,
        key: Key,
        owner: Option<Owner>,
        leader: Option<(NodeId, String)>,
        now: Instant,
    ) {
        let Some(call) = self.calls.get_mut(key) else { return };
        let shard = match call.target {
            Target::Shard(shard) => shard,
            // A caller that named a group must learn that the group doesn't serve the shard.
            Target::Group(_) => {
                // The refusal names no shard.
                for shard in 0..self.cluster.router.shards() {
                    self.cluster.revert_redirect(ShardId(shard), call.group);
                }
                return self.finish(key, Ok(Response::Elsewhere));
            }
        };
        let is_known = self.cluster.wrong_group(shard, call.group, owner, leader, now);
        let redirects = &mut call.retries().redirects;
        if !is_known || *redirects >= REDIRECTS {
            return self.retry(key, Setback::WrongGroup, now);
        }
        *redirects += 1;
        self.dispatch(key, now);
    }

    // ----------------------------------------------------------------------------------------------- time

    /// Puts the ticker to sleep until it is woken. If there are calls, it is woken at once.
    pub(crate) fn park(&mut self) {
        self.ticker.park();
        if self.calls.len() > 0 {
            self.ticker.hurry_from(TickRate::Parked, &mut self.wakers);
        }
    }

    /// Does all work that is due. Returns the time until the next tick, or `None` if there are no calls.
    pub(crate) fn tick(&mut self, now: Instant) -> Option<Duration> {
        let was_suspended = self.ticker.begin(now);
        if self.cluster.pair.is_passive() && self.calls.len() > 0 {
            self.cluster.want_endpoints();
        }
        for link in (0..self.cluster.links()).map(LinkId) {
            let is_unanswered = |call: &Call| call.attempts.open().any(|open| open.link == link);
            let unanswered_bytes = || {
                self.calls.iter_mut().map(|(_, call)| if is_unanswered(call) { call.cost } else { 0 }).sum()
            };
            if self.cluster.suspects(link, self.options.silence, was_suspended, unanswered_bytes, now) {
                self.leave(link, now);
            }
        }
        self.overload.begin_tick(self.calls.len(), now);
        let mut retry: Option<Duration> = None;
        let mut all: Vec<(Key, Due)> = Vec::new();
        for (key, call) in self.calls.iter_mut() {
            if let Phase::Backoff(until) = call.phase {
                let pause = until.saturating_duration_since(now);
                retry = Some(retry.map_or(pause, |retry| retry.min(pause)));
            }
            let due = timers::due(call, &self.options, now);
            all.extend(self.overload.limit(call, due, self.options.timeout, now).map(|due| (key, due)));
        }
        for (key, due) in all {
            let Some(call) = self.calls.get_mut(key) else { continue };
            match due {
                Due::Deadline => {
                    let (kind, message) = timers::deadline_error(call, &self.cluster);
                    self.fail(key, kind, message);
                    continue;
                }
                Due::Pause => {
                    self.retry(key, Setback::Busy, now);
                    continue;
                }
                Due::Retry => call.tried = now,
                Due::Silence => {
                    call.retries().pause(Setback::Silence, Duration::ZERO, &mut self.random);
                    let Phase::Sent(link, at) = call.phase else { continue };
                    self.cluster.unanswered(call.group, link, at);
                }
            }
            self.dispatch(key, now);
        }
        self.send_held(now);
        let calls = &mut self.calls;
        let waits = |key| calls.get_mut(key).is_some_and(|call| matches!(call.phase, Phase::Leaderless));
        let searching = self.cluster.search_leaders(now, waits);
        let next = self.ticker.end(retry, searching);
        (self.calls.len() > 0).then_some(next)
    }

    /// Handles a connection that broke or couldn't be made. `refused` says why the node rejected it, if it
    /// did. Returns the pause before the next attempt.
    pub(crate) fn down(&mut self, link: LinkId, refused: Option<String>, now: Instant) -> Duration {
        let pause = self.cluster.down(link, refused);
        for (_, call) in self.calls.iter_mut() {
            call.attempts.broken(link);
        }
        self.leave(link, now);
        if let Some(why) = self.cluster.locked_out() {
            // Authentication would fail again, so the calls needn't wait for their deadline.
            self.fail_all(ErrorKind::NotAuthenticated, &why);
        }
        pause
    }

    /// Stops using a link and sends its calls elsewhere.
    fn leave(&mut self, link: LinkId, now: Instant) {
        self.cluster.leave(link);
        let is_here =
            |call: &Call| matches!(call.phase, Phase::Queued(at) | Phase::Sent(at, _) if at == link);
        for key in self.calls.keys(is_here) {
            if let Some(call) = self.calls.get_mut(key)
                && let Phase::Sent(_, since) = call.phase
            {
                call.retries().awaited = Some((call.group, since));
            }
            self.dispatch(key, now);
        }
    }
}
