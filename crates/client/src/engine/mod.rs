//! The engine: the state of all calls of a client, as a state machine without I/O. It admits calls, sends
//! them to the leaders of their groups, and handles answers. Callers, streams and the ticker drive it. Each
//! of them holds the engine's lock briefly, and wakes other tasks after releasing it.
//!
//! # Example: a put whose reply is lost
//!
//! 1. The caller registers the put with [`Engine::begin`]. There is room, so the put is granted at once, with the
//!    sequence number 7.
//! 2. The caller encodes the request with this number, and passes the bytes to [`Engine::submit`].
//!    [`Engine::dispatch`] finds that group 1 serves the shard and that n1 leads it. It queues the put for n1.
//! 3. The stream to n1 calls [`Engine::take`], and sends the put in its next frame. This is attempt 1.
//! 4. The group executes the put, and stores the reply. n1 crashes before it has sent the reply.
//! 5. The stream reports the broken connection to [`Engine::on_down`]. The client can't tell whether the put was
//!    executed: if it gave up now, the outcome would be *unknown*. The put waits, and the client probes the members of
//!    the group for a leader.
//! 6. n2 wins the election, and answers a probe. The engine queues the same bytes for n2. This is attempt 2.
//! 7. The shard finds number 7 in its session table. It returns the stored reply, and executes nothing (property P9 of
//!    ARCHITECTURE.md).
//! 8. [`Engine::on_answers`] finishes the call and wakes the caller, which collects the reply with
//!    [`Engine::poll_call`]. The next write to this shard acknowledges number 7.
//!
//! If n1 hangs instead and its connection stays open, [`Engine::tick`] notices the silence and starts the same search.
//!
//! # Reading order
//!
//! Begin with the diagram of phases in [`call_state`]. Then read this file, which moves calls from phase to
//! phase. Its numbered sections follow the life of a call: admission, sending, answers, retries and the end.
//! The sections after them handle events that affect many calls: connections, routes and time.
//!
//! The modules keep the state and make the decisions. Read them in this order:
//!
//! | question | module |
//! |---|---|
//! | Which phases does a call have? | [`call_state`] |
//! | May the call start? | [`admission`] |
//! | Which number does a write get, and what does it acknowledge? | [`session`] |
//! | Which group serves the shard? | [`router`] |
//! | Which connection leads to the group's leader? | [`cluster`] |
//! | Which call does an answer belong to? | [`slab`] |
//! | What follows a refusal? | [`refusal`] |
//! | How long is the pause before a retry? | [`retries`] |
//! | Is a retry or a timeout due? | [`timers`] |
//! | Does the load allow the call, or its retry? | [`overload`], [`window`] |
//! | May a failed write have been executed? | [`attempts`] |
//! | Which error explains a missed deadline? | [`deadline`] |
//! | Which cluster of a mirror is the primary? | [`pair`] |

mod admission;
mod attempts;
mod call_state;
mod cluster;
mod deadline;
mod overload;
mod pair;
mod refusal;
mod response;
mod retries;
mod router;
mod session;
mod signal;
mod slab;
#[cfg(test)]
mod tests;
mod timers;
mod window;

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::ids::{ClientId, LogTime, NodeId, Sequence};
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;
use types::command::{Reply, ShardId};
use types::ids::Owner;
use types::query::Answer;
use wire::traceparent::TraceParent;
use wire::v1;

pub(crate) use call_state::{Kind, LockCall, Target};
pub(crate) use cluster::{LinkId, NextFrame, Path, Suspicion, Verdict, cluster_id};
pub(crate) use pair::decode_id;
pub(crate) use response::{Refused, Response};
pub(crate) use session::RequestStamp;
pub(crate) use signal::Signal;
pub(crate) use slab::Key;

use crate::attempt::AttemptReports;
use crate::backoff::Backoff;
use crate::contention::Contention;
use crate::error::{Error, ErrorKind};
use crate::options::ClientOptions;
use crate::routing::Routing;
use admission::Admission;
use call_state::{Call, Phase, Share};
use cluster::{Cluster, NoRoute, Silence};
use overload::{Entry, Overload};
use refusal::{Action, Attempt, ClusterRole};
use retries::Setback;
use session::Session;
use slab::{ATTEMPT_MASK, Slab};
use timers::{Due, TickRate, Ticker};

/// Maximum number of redirects that a call follows without a pause. The count includes its pauses for a move. A call
/// needs one redirect for each move that the client has missed, so a few are enough. A longer chain suggests that
/// groups name each other during a move.
const REDIRECTS_MAX: u32 = 4;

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
    calls: Slab<Call>,
    admission: Admission,
    overload: Overload,
    /// Draws the pauses before retries.
    random: SmallRng,
    closed: bool,
    /// The tasks to wake after the lock is released.
    wakers: Vec<Waker>,
}

/// An event for the caller of a call.
#[derive(Debug)]
pub(crate) enum Event {
    /// The caller can submit the call. A write carries this stamp.
    Granted(Option<RequestStamp>),
    /// The call has ended, and its key is no longer valid.
    Done(Result<Response, Error>),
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
            calls: Slab::default(),
            admission: Admission::default(),
            overload: Overload::default(),
            random,
            closed: false,
            wakers: Vec::new(),
        }
    }

    // ---------------------------------------------------------------------------------------- 1. admission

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
        let call = Call::new(target, kind, cost, lock, now + self.options.timeout, now);
        let is_urgent = call.is_of_holder();
        let Some(key) = self.calls.insert(call) else {
            return Err(Error::not_executed(ErrorKind::Busy, "too many operations at once"));
        };
        if self.calls.len() == 1 {
            self.ticker.hurry_from(TickRate::Parked, &mut self.wakers);
        }
        // Each call passes the admission queue, which grants it room and gives a write its sequence number. The calls
        // of a lock's holder go first, so that other calls can't make it lose the lock.
        if is_urgent {
            self.admission.push_urgent(key);
        } else {
            self.admission.push(key);
        }
        self.grant_waiting();
        Ok(key)
    }

    /// Lets a write outlast its deadline while it is throttled and its outcome is unknown.
    pub(crate) fn allow_extra_time(&mut self, key: Key, extra: Duration) {
        if let Some(call) = self.calls.get_mut(key) {
            call.retries_mut().extra_time_end = Some(call.deadline + extra);
        }
    }

    /// Makes a write ignore its reply, as if the network had lost that in each attempt.
    pub(crate) fn lose_reply(&mut self, key: Key) {
        if let Some(call) = self.calls.get_mut(key) {
            call.retries_mut().loses_reply = true;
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

    /// Polls for the next event of a call.
    pub(crate) fn poll_call(&mut self, key: Key, context: &mut Context<'_>) -> Poll<Event> {
        if let Some(event) = self.take_event(key) {
            return Poll::Ready(event);
        }
        if let Some(call) = self.calls.get_mut(key)
            && !call.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker()))
        {
            call.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    /// Takes the next event of a call, if there is one. Taking the result removes the call.
    pub(crate) fn take_event(&mut self, key: Key) -> Option<Event> {
        let call = self.calls.get(key)?;
        match call.phase {
            Phase::Granted if let Some(write) = call.lock_write() => {
                Some(Event::Granted(Some(self.session.lock_ticket(write))))
            }
            Phase::Granted => {
                let stamp = |(home, sequence)| self.session.ticket(home, sequence);
                Some(Event::Granted(call.home().zip(call.sequence).map(stamp)))
            }
            Phase::Done(_) => {
                let Phase::Done(result) = self.calls.remove(key)?.phase else { return None };
                self.admission.on_collected();
                self.debug_assert_no_leak();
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

    // ------------------------------------------------------------------------------------------ 2. sending

    /// Stores the encoded request of a granted call and sends it. Retries send the same bytes.
    pub(crate) fn submit(&mut self, key: Key, body: Bytes, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        if !matches!(call.phase, Phase::Granted) {
            // The call has ended while its caller encoded the request.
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
        debug_assert!(!call.is_waiting(), "no call bypasses admission");
        debug_assert!(!call.is_done(), "a finished call isn't sent again");
        // First find the group. The routing table may be outdated, but then the group refuses the call (P8).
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
        if let Some(retries) = call.retries.as_mut().filter(|_| call.group != group) {
            retries.skipped_members = 0;
        }
        call.group = group;
        // Then find the node. The leader is only a guess, too, which a redirect corrects.
        let route = if call.is_stale_read() {
            let skipped = call.retries.as_ref().map_or(0, |retries| retries.skipped_members);
            self.cluster.route_to_member(group, skipped)
        } else {
            self.cluster.route_to_leader(group)
        };
        match route {
            Ok(link) => self.enqueue(key, link, now),
            Err(NoRoute::Leaderless) => {
                call.phase = Phase::Leaderless;
                self.cluster.wait_for_leader(key, group, now);
                self.ticker.hurry_from(TickRate::Calm, &mut self.wakers);
            }
            Err(NoRoute::Unreachable) => self.retry(key, Setback::Unrouted, now),
        }
    }

    /// Queues a call at a link, unless the congestion window is full or the node already has the call.
    fn enqueue(&mut self, key: Key, link: LinkId, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        if self.overload.enter_window(key, call, now) == Entry::Held {
            call.phase = Phase::Held;
            return;
        }
        let awaited = call.retries.as_mut().and_then(|retries| retries.awaited.take());
        if let Some((group, since)) = awaited
            && group == call.group
            && call.attempts.is_open_at(link)
        {
            // The node was only slow, and still leads. The call goes on waiting for the attempt that it has sent.
            call.phase = Phase::Sent(link, since);
            return;
        }
        call.phase = Phase::Queued(link);
        self.cluster.push(link, key);
    }

    /// Returns the next frame of a stream. Each call in it counts as a new attempt.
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
        let (client, _) = self.session.position();
        let node = self.cluster.node_at(link);
        let more_to_come = self.admission.expects_more_calls();
        let mut traced = Vec::new();
        let mut has_write = false;
        let mut next = self.cluster.take(link, epoch, more_to_come, now, context, |key| {
            let call = self.calls.get_mut(key)?;
            if !matches!(call.phase, Phase::Queued(at) if at == link) {
                // The call has ended or gone elsewhere since it was queued here.
                return None;
            }
            debug_assert_eq!(call.sequence.is_some(), call.home().is_some(), "a session numbers its writes");
            call.phase = Phase::Sent(link, now);
            let number = call.attempts.send(link);
            let id = key.wire(number);
            let write = call.sequence.map(|sequence| (client, sequence)).or(call.lock_write());
            if let Some((client, sequence)) = write {
                self.reports.record(client, sequence, node, number);
                has_write = true;
            }
            if let Some(parent) = &call.trace {
                traced.push(v1::TracedCall { id, traceparent: parent.to_string() });
            }
            Some((call.group, call.to_wire(id, now)))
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

    // ------------------------------------------------------------------------------------------ 3. answers

    /// Handles a frame of answers.
    pub(crate) fn on_answers(
        &mut self,
        link: LinkId,
        answers: Vec<(u64, Response)>,
        log_time: LogTime,
        now: Instant,
    ) {
        // Any frame shows that the node is alive, and brings the time with which new writes are stamped.
        self.session.on_log_time(log_time);
        self.cluster.on_frame(link, now);
        for (id, response) in answers {
            match cluster::probed_group(id) {
                Some(group) => self.cluster.on_probe_answer(group, link, response, now),
                None => self.on_answer(id, link, response, now),
            }
        }
        // The answers may have named leaders and owners, and made room in congestion windows.
        self.redispatch(now);
        self.send_held(now);
    }

    /// Handles an answer: it ends the call, redirects it, or makes the client retry it later.
    ///
    /// A result ends the call, whichever attempt it belongs to. For refusals, see [`refusal`].
    fn on_answer(&mut self, id: u64, link: LinkId, response: Response, now: Instant) {
        // The id names the call and the attempt. The call may have ended meanwhile.
        let (key, number) = Key::from_wire(id);
        let Some(call) = self.calls.get_mut(key) else { return };
        if call.retries.as_ref().is_some_and(|retries| retries.loses_reply)
            && matches!(&response, Response::Reply(reply) if !matches!(reply, Reply::Refused(_)))
        {
            return;
        }
        // Most refusals of a superseded attempt are ignored below, because a newer one may still succeed.
        let Some((open, is_newest)) = call.attempts.close(number, ATTEMPT_MASK) else { return };
        self.cluster.close_attempt(open.link);
        let is_current = is_newest && matches!(call.phase, Phase::Sent(..));
        let attempt = if is_current { Attempt::Current } else { Attempt::Superseded };
        let lacks_shard =
            matches!(response, Response::Found(Answer::WrongGroup { .. } | Answer::Awaiting { .. }));
        if is_current && lacks_shard && call.is_stale_read() {
            self.cluster.on_lacking_shard(call.group, link);
            // The order of the members has changed, so the count of skipped ones no longer applies.
            call.retries_mut().skipped_members = 0;
        }
        let action = match response {
            Response::Reply(Reply::Refused(refused)) => refusal::refused_by_log(&refused, call, attempt),
            Response::Refused(refused) => {
                // This attempt may still be executed. If the call fails later, its error must say so.
                if refused.unknown {
                    call.attempts.mark_unknown();
                }
                let cluster =
                    if self.cluster.pair.is_passive() { ClusterRole::Passive } else { ClusterRole::Active };
                refusal::refused_by_node(*refused, call, attempt, cluster)
            }
            // A caller that named a group gets this answer as its result instead.
            Response::Found(Answer::WrongGroup { owner, .. }) if matches!(call.target, Target::Shard(_)) => {
                if is_current {
                    Action::FindOwner { owner, leader: None }
                } else {
                    Action::Ignore
                }
            }
            Response::Found(Answer::Awaiting { .. }) => {
                if is_current {
                    Action::Retry(Setback::Awaiting)
                } else {
                    Action::Ignore
                }
            }
            Response::Malformed | Response::Elsewhere => {
                let message = "a node sent an answer that can't be decoded";
                Action::FailAsUnknown(ErrorKind::Protocol, message.to_string())
            }
            Response::Reply(_) | Response::Found(_) => {
                // An older attempt may have gone to another group, and any member answers a stale read.
                let confirms_leader = is_newest && !call.is_stale_read();
                let group = call.group;
                self.succeed(key, response, now);
                self.cluster.on_success(link);
                if confirms_leader {
                    self.cluster.confirm_leader(group, link, now);
                }
                return;
            }
        };
        self.carry_out(action, key, link, now);
    }

    /// Takes the next step for a call that the node at `link` has refused.
    fn carry_out(&mut self, action: Action, key: Key, link: LinkId, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        match action {
            Action::Ignore => {}
            Action::Fail(error) => self.fail(key, error),
            Action::FailAsUnknown(kind, message) => {
                call.attempts.mark_unknown();
                self.fail(key, Error::not_executed(kind, message));
            }
            Action::Retry(setback) => {
                if matches!(setback, Setback::Throttled(..)) {
                    self.contention.throttled += 1;
                }
                self.retry(key, setback, now);
            }
            // The write keeps its sequence number, since the request with the old stamp can't be executed any more.
            Action::StampAgain => {
                call.retries_mut().stamped_again = true;
                call.phase = Phase::Granted;
                self.wakers.extend(call.waker.take());
            }
            Action::FindOwner { owner, leader } => self.find_owner(key, owner, leader, now),
            // The table may have listed the new members while this node still led, so no newer table need follow.
            Action::ForgetLeader { owner, leader } => {
                self.cluster.on_denial(call.group, link, None, now);
                // The table also lists a new member before that node has created its replica.
                if call.is_stale_read() {
                    let retries = call.retries_mut();
                    retries.skipped_members += 1;
                    if retries.skipped_members <= self.cluster.router.group(call.group).members.len() {
                        self.cluster.want_refresh();
                        return self.retry(key, Setback::Unrouted, now);
                    }
                }
                self.find_owner(key, owner, leader, now);
            }
            Action::FindLeader(hint) => {
                self.cluster.on_denial(call.group, link, hint, now);
                self.dispatch(key, now);
            }
            Action::LeaveNode(hint) => {
                self.cluster.on_stopping(link);
                self.cluster.on_denial(call.group, link, hint, now);
                self.dispatch(key, now);
            }
            Action::SkipMember => {
                call.retries_mut().skipped_members += 1;
                self.retry(key, Setback::Unrouted, now);
            }
        }
    }

    /// Handles a call that went to the wrong group. This isn't a failure as long as the client learns the new
    /// owner.
    fn find_owner(&mut self, key: Key, owner: Option<Owner>, leader: Option<(NodeId, String)>, now: Instant) {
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
        self.cluster.on_wrong_group(shard, call.group, owner, leader, now);
        let knows_other_group = self.cluster.router.owner(shard).is_some_and(|owner| owner != call.group);
        let retries = call.retries_mut();
        // Without a better guess, or after too many redirects, an immediate attempt would only be refused again.
        if !knows_other_group || retries.redirects >= REDIRECTS_MAX {
            return self.retry(key, Setback::WrongGroup, now);
        }
        retries.redirects += 1;
        self.dispatch(key, now);
    }

    // ------------------------------------------------------------------------------------------ 4. retries

    /// Retries a call after a pause.
    fn retry(&mut self, key: Key, setback: Setback, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        debug_assert!(!call.is_waiting(), "no call bypasses admission");
        debug_assert!(!call.is_done(), "a finished call isn't retried");
        let took = now.saturating_duration_since(call.tried);
        let retries = call.retries_mut();
        if let Setback::Throttled(_, pause) = &setback
            && let Some(end) = &mut retries.extra_time_end
        {
            *end = (*end).max(now + *pause + self.options.timeout);
        }
        let pause = retries.record(setback, took, &mut self.random);
        call.phase = Phase::Backoff(now + pause);
        self.ticker.hurry_from(TickRate::Calm, &mut self.wakers);
    }

    /// Sends calls elsewhere after a change of leaders or owners: those that waited for a leader, and those
    /// that aren't sent yet but whose group no longer serves their shard.
    fn redispatch(&mut self, now: Instant) {
        if std::mem::take(&mut self.cluster.owners_changed) {
            for key in self.calls.keys(|call| self.is_misrouted(call)) {
                self.dispatch(key, now);
            }
        }
        for key in std::mem::take(&mut self.cluster.resumed) {
            if self.calls.get(key).is_some_and(Call::is_leaderless) {
                self.dispatch(key, now);
            }
        }
    }

    /// Whether a call waits to be sent to a group that no longer serves it.
    fn is_misrouted(&self, call: &Call) -> bool {
        if !matches!(call.phase, Phase::Leaderless | Phase::Queued(_)) {
            return false;
        }
        match call.target {
            Target::Shard(shard) => self.cluster.router.owner(shard).is_some_and(|owner| owner != call.group),
            Target::Group(id) => self.cluster.router.serving(id).is_none(),
        }
    }

    /// Sends the held calls for which their congestion windows have room.
    fn send_held(&mut self, now: Instant) {
        while let Some(key) = self.overload.take_held(&mut self.calls, now) {
            self.dispatch(key, now);
        }
    }

    // -------------------------------------------------------------------------------- 5. the end of a call

    /// Ends a call with the answer of a node.
    fn succeed(&mut self, key: Key, response: Response, now: Instant) {
        let Some(call) = self.calls.get(key) else { return };
        if let Response::Found(Answer::WrongGroup { shard, .. }) = response {
            self.cluster.revert_redirect(shard, call.group);
        }
        self.overload.on_success(call, self.options.timeout, now);
        self.cluster.pair.keep_timeline();
        self.finish(key, Ok(response));
    }

    /// Ends all calls and streams.
    pub(crate) fn shut(&mut self) {
        self.closed = true;
        self.fail_all(&Error::not_executed(ErrorKind::Cancelled, "the client was closed"));
        self.cluster.wake_streams();
    }

    fn fail_all(&mut self, error: &Error) {
        for key in self.calls.keys(|call| !call.is_done()) {
            self.fail(key, error.clone());
        }
    }

    /// Ends a call with an error. Its attempts determine the outcome.
    fn fail(&mut self, key: Key, error: Error) {
        let Some(call) = self.calls.get(key) else { return };
        let outcome = call.outcome();
        self.finish(key, Err(Error { outcome, ..error }));
    }

    /// Ends a call with a result, unless it already has one.
    fn finish(&mut self, key: Key, result: Result<Response, Error>) {
        let Some(call) = self.calls.get_mut(key) else { return };
        if call.is_done() {
            return;
        }
        // Only the result stays until the caller collects it.
        let share = call.take_share();
        call.phase = Phase::Done(result);
        call.body = Bytes::new();
        self.wakers.extend(call.waker.take());
        self.admission.on_finished();
        self.release(&share);
    }

    /// Removes a call whose caller dropped it. Its write counts as answered, so the session's next
    /// acknowledgement prevents a later execution.
    pub(crate) fn cancel(&mut self, key: Key) {
        let Some(mut call) = self.calls.remove(key) else { return };
        if call.is_done() {
            self.admission.on_collected();
        } else {
            self.release(&call.take_share());
        }
        self.debug_assert_no_leak();
    }

    /// Frees what an ended call occupied. The calls behind it don't wait until its caller collects the result.
    fn release(&mut self, share: &Share) {
        for open in share.attempts.open() {
            self.cluster.close_attempt(open.link);
        }
        self.admission.release(share, &self.calls, &mut self.session);
        self.grant_waiting();
    }

    fn grant_waiting(&mut self) {
        self.admission.grant(&mut self.calls, &mut self.session, &self.options, &mut self.wakers);
    }

    /// Asserts that nothing counts as in flight once the last call is gone.
    fn debug_assert_no_leak(&self) {
        if self.calls.is_empty() {
            self.admission.debug_assert_idle();
            debug_assert_eq!(self.cluster.open_attempts(), 0, "an idle client waits for no answer");
        }
    }

    // ------------------------------------------------------------------------------ connections and routes

    /// Handles the first frame of a node, after [`Cluster::screen_hello`] has accepted it. Returns the number of the
    /// stream.
    pub(crate) fn on_hello(
        &mut self,
        link: LinkId,
        hello: v1::Hello,
        path: Path,
        log_time: LogTime,
        now: Instant,
    ) -> u64 {
        if self.cluster.is_up(link) {
            // The new stream replaces a relayed or silent one.
            self.on_down(link, None, now);
        }
        let epoch = self.cluster.on_hello(link, hello, path, now);
        self.session.on_log_time(log_time);
        self.redispatch(now);
        epoch
    }

    /// Handles a connection that broke or couldn't be made. `refused` says why the node rejected it, if it
    /// did. Returns the pause before the next attempt.
    pub(crate) fn on_down(&mut self, link: LinkId, refused: Option<String>, now: Instant) -> Duration {
        let pause = self.cluster.on_down(link, refused);
        // Attempts on this link will never be answered, but may have been executed.
        for (_, call) in self.calls.iter_mut() {
            call.attempts.on_broken(link);
        }
        self.leave(link, now);
        if let Some(why) = self.cluster.locked_out() {
            // Authentication would fail again, so the calls needn't wait for their deadline.
            self.fail_all(&Error::not_executed(ErrorKind::NotAuthenticated, why));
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
                call.retries_mut().awaited = Some((call.group, since));
            }
            self.dispatch(key, now);
        }
    }

    /// Applies a routing table from any source. Returns whether it was newer.
    pub(crate) fn learn(&mut self, table: &Routing, now: Instant) -> bool {
        let is_newer = self.cluster.learn(table, now);
        self.redispatch(now);
        is_newer
    }

    /// Applies a redirect. Returns whether it changes the owner of the shard.
    pub(crate) fn apply_redirect(&mut self, shard: ShardId, owner: &Owner, now: Instant) -> bool {
        let has_changed = self.cluster.apply_redirect(shard, owner);
        self.redispatch(now);
        has_changed
    }

    /// Handles the role that a node reports for its cluster, which may be the other one of a mirror.
    pub(crate) fn on_role(&mut self, link: LinkId, hello: &v1::Hello) {
        self.cluster.on_role(link, hello);
        if let Err(error) = self.cluster.pair.check_timeline() {
            self.fail_all(&error);
        }
    }

    /// Switches to the new primary of a mirror, while no link has a task. The calls keep their bytes, so the session
    /// tables there recognize them (P9).
    pub(crate) fn switch(&mut self, now: Instant) {
        self.cluster.switch(now);
        for (_, call) in self.calls.iter_mut() {
            for link in (0..self.cluster.links()).map(LinkId) {
                call.attempts.on_broken(link);
            }
        }
        let is_routed =
            |call: &Call| matches!(call.phase, Phase::Leaderless | Phase::Queued(_) | Phase::Sent(..));
        for key in self.calls.keys(is_routed) {
            self.dispatch(key, now);
        }
    }

    // ------------------------------------------------------------------------------------------------ time

    /// Does all work that is due. Returns the time until the next tick, or `None` if there are no calls.
    pub(crate) fn tick(&mut self, now: Instant) -> Option<Duration> {
        let was_suspended = self.ticker.begin(now);
        if self.cluster.pair.is_passive() && !self.calls.is_empty() {
            self.cluster.want_endpoints();
        }
        for link in (0..self.cluster.links()).map(LinkId) {
            if was_suspended {
                // Frames from the node may not have been read yet.
                self.cluster.restart_silence(link, now);
            }
            self.leave_if_silent(link, now);
        }
        // Handle deadlines and retries first, so that the search is only for calls that still need a leader.
        let next_retry = self.run_timers(now);
        self.send_held(now);
        let is_leaderless = |key| self.calls.get(key).is_some_and(Call::is_leaderless);
        let is_searching = self.cluster.search_leaders(now, is_leaderless);
        let next = self.ticker.end(next_retry, is_searching);
        (!self.calls.is_empty()).then_some(next)
    }

    /// Stops using a link whose node takes too long to connect or to answer.
    fn leave_if_silent(&mut self, link: LinkId, now: Instant) {
        let unanswered_bytes = || unanswered_bytes(&self.calls, link);
        match self.cluster.suspect_if_silent(link, self.options.silence, unanswered_bytes, now) {
            Silence::NewlySuspected => self.leave(link, now),
            Silence::Unchanged => {}
        }
    }

    /// Does the work that is due for each call. Returns the shortest pause that a call had left before this work.
    fn run_timers(&mut self, now: Instant) -> Option<Duration> {
        self.overload.begin_tick(self.calls.len(), now);
        let mut next_retry: Option<Duration> = None;
        let mut work = Vec::new();
        for (key, call) in self.calls.iter_mut() {
            if let Phase::Backoff(until) = call.phase {
                let pause = until.saturating_duration_since(now);
                next_retry = Some(next_retry.map_or(pause, |shortest| shortest.min(pause)));
            }
            let due = timers::due(call, &self.options, now);
            if let Some(due) = self.overload.limit(call, due, self.options.timeout, now) {
                work.push((key, due));
            }
        }
        for (key, due) in work {
            self.on_due(key, due, now);
        }
        next_retry
    }

    fn on_due(&mut self, key: Key, due: Due, now: Instant) {
        let Some(call) = self.calls.get_mut(key) else { return };
        match due {
            Due::Deadline => {
                let error = deadline::explain(call, &self.cluster);
                self.fail(key, error);
            }
            Due::Pause => self.retry(key, Setback::Busy, now),
            Due::Retry => {
                call.tried = now;
                self.dispatch(key, now);
            }
            Due::Silence => {
                debug_assert!(matches!(call.phase, Phase::Sent(..)), "only a sent attempt times out");
                call.retries_mut().record(Setback::Silence, Duration::ZERO, &mut self.random);
                let Phase::Sent(link, at) = call.phase else { return };
                self.cluster.on_timeout(call.group, link, at);
                self.dispatch(key, now);
            }
        }
    }

    /// Describes the silence of a link, if it is suspect.
    pub(crate) fn suspicion(&self, link: LinkId) -> Option<Suspicion> {
        self.cluster.suspicion(link, self.options.silence, || unanswered_bytes(&self.calls, link))
    }

    /// Puts the ticker to sleep until it is woken. If there are calls, it is woken at once.
    pub(crate) fn park(&mut self) {
        self.ticker.park();
        if !self.calls.is_empty() {
            self.ticker.hurry_from(TickRate::Parked, &mut self.wakers);
        }
    }

    // --------------------------------------------------------------------------------- helpers for drivers

    /// Takes the wakers to call after the lock is released.
    pub(crate) fn take_wakers(&mut self) -> impl Iterator<Item = Waker> + use<> {
        std::mem::take(&mut self.cluster.wakers).into_iter().chain(std::mem::take(&mut self.wakers))
    }

    /// Draws a random pause.
    pub(crate) fn pause(&mut self, backoff: Backoff) -> Duration {
        self.pause_after(backoff, &mut 0)
    }

    /// Draws a pause that grows with the number of failures, and counts one more.
    pub(crate) fn pause_after(&mut self, backoff: Backoff, failures: &mut u32) -> Duration {
        backoff.next(failures, &mut self.random)
    }

    /// Number of calls, including waiting and finished ones.
    pub(crate) fn calls(&self) -> usize {
        self.calls.len()
    }
}

/// The size of the requests that a link has sent, and that have no answer.
fn unanswered_bytes(calls: &Slab<Call>, link: LinkId) -> usize {
    let is_unanswered = |call: &&Call| call.attempts.open().any(|open| open.link == link);
    calls.values().filter(is_unanswered).map(|call| call.cost).sum()
}
