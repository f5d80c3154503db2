//! The state of one call: its request, its phase, and its attempts so far.
//!
//! Without failures, a call passes through five phases. The other three are detours:
//!
//! ```text
//! Waiting -> Granted -> Queued -> Sent -> Done
//!
//! Held        the client is overloaded, and the congestion window of the group is full
//! Leaderless  the client knows no leader of the group
//! Backoff     a node has refused the call, or the client knows no node to ask
//! ```
//!
//! A call can end in any phase, because its deadline passes or its caller drops it. It never returns to `Waiting`.

use std::task::Waker;

use base::ids::{ClientId, GroupId, Sequence};
use bytes::Bytes;
use tokio::time::Instant;
use types::command::ShardId;
use wire::traceparent::TraceParent;
use wire::v1;

use super::attempts::Attempts;
use super::cluster::{LinkId, encode_call};
use super::response::Response;
use super::retries::Retries;
use super::router::GroupIndex;
use crate::error::{Error, Outcome};
use crate::options::Consistency;

/// A call, from its start until its caller collects the result.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) phase: Phase,
    /// Wakes the caller when the call is granted or done.
    pub(super) waker: Option<Waker>,
    pub(super) target: Target,
    pub(super) kind: Kind,
    /// The number of a write in the client's session. Admission sets it when it grants the call.
    pub(super) sequence: Option<Sequence>,
    /// The encoded request. Empty until the caller submits it.
    pub(super) body: Bytes,
    /// Approximate size of the request, in bytes.
    pub(super) cost: usize,
    pub(super) deadline: Instant,
    /// The group that the call was last routed to.
    pub(super) group: GroupIndex,
    pub(super) attempts: Attempts,
    /// Start of the current attempt, including its retransmissions. Before the first attempt, start of the wait.
    pub(super) tried: Instant,
    // Few calls need the last three fields, so they are boxed to keep this struct small.
    pub(super) retries: Option<Box<Retries>>,
    pub(super) trace: Option<Box<TraceParent>>,
    lock: Option<Box<LockCall>>,
}

/// The phase of a call.
#[derive(Debug)]
pub(super) enum Phase {
    /// Waits for admission.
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
    /// To be retried at this time.
    Backoff(Instant),
    /// Finished; the caller hasn't collected the result yet.
    Done(Result<Response, Error>),
}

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
    /// The token of the holder, or `None` for the call that takes the lock. No limit of this client and no rate of a tenant
    /// delays the calls of a holder (P13).
    pub(crate) token: Option<u64>,
    /// For a write: the lock's own session, and the sequence number in it.
    pub(crate) write: Option<(ClientId, Sequence)>,
}

/// The resources that a call occupies until it ends.
pub(super) struct Share {
    pub(super) home: Option<ShardId>,
    pub(super) sequence: Option<Sequence>,
    /// Bytes in flight. `None` if the call was still waiting for admission.
    pub(super) cost: Option<usize>,
    pub(super) attempts: Attempts,
}

impl Call {
    /// Creates a call that waits for admission.
    pub(super) fn new(
        target: Target,
        kind: Kind,
        cost: usize,
        lock: Option<Box<LockCall>>,
        deadline: Instant,
        now: Instant,
    ) -> Call {
        Call {
            phase: Phase::Waiting,
            waker: None,
            target,
            kind,
            sequence: None,
            body: Bytes::new(),
            cost,
            deadline,
            group: GroupIndex(0),
            attempts: Attempts::default(),
            tried: now,
            retries: None,
            trace: None,
            lock,
        }
    }

    /// Whether the call waits for admission.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting)
    }

    /// Whether the call waits for its group to have a leader.
    pub(super) fn is_leaderless(&self) -> bool {
        matches!(self.phase, Phase::Leaderless)
    }

    /// Whether the call has a result.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done(_))
    }

    /// Whether any member of the group may answer the call, not only the leader.
    pub(super) fn is_stale_read(&self) -> bool {
        self.kind == Kind::Read(Consistency::Stale)
    }

    /// Whether the caller holds a lock, and makes this call to check, renew or release it.
    pub(super) fn is_of_holder(&self) -> bool {
        self.holder_token().is_some()
    }

    /// The token of the lock that the caller holds.
    fn holder_token(&self) -> Option<u64> {
        self.lock.as_ref()?.token
    }

    /// For a write in the session of a lock, the session's id and the sequence number.
    pub(super) fn lock_write(&self) -> Option<(ClientId, Sequence)> {
        self.lock.as_ref()?.write
    }

    /// For a write in the client's session, the shard that keeps the reply.
    pub(super) fn home(&self) -> Option<ShardId> {
        match (self.kind, self.target) {
            (Kind::Write, Target::Shard(shard)) if self.lock.is_none() => Some(shard),
            (Kind::Write | Kind::Read(_), _) => None,
        }
    }

    /// The outcome if the call ends now. A read has no effect.
    pub(super) fn outcome(&self) -> Outcome {
        match self.kind {
            Kind::Write => self.attempts.outcome(),
            Kind::Read(_) => Outcome::NotExecuted,
        }
    }

    /// The end of the extra time, if the write may outlast its deadline. See [`crate::resolve_throttled_writes`].
    pub(super) fn extra_time_end(&self) -> Option<Instant> {
        self.retries.as_ref()?.extra_time_end
    }

    /// The failures so far. Allocates their record at the first use.
    pub(super) fn retries_mut(&mut self) -> &mut Retries {
        self.retries.get_or_insert_default()
    }

    /// The message for an attempt that is sent now, with this id. The cluster adds the id of the group.
    pub(super) fn to_wire(&self, id: u64, now: Instant) -> v1::Call {
        let body = self.body.clone();
        let mut message = match self.kind {
            Kind::Write => encode_call(id, Consistency::Linearizable, v1::call::Kind::Write(body)),
            Kind::Read(consistency) => encode_call(id, consistency, v1::call::Kind::Read(body)),
        };
        message.lock_token = self.holder_token().unwrap_or_default();
        message.timeout_ms = self.timeout_ms(now);
        message
    }

    /// The remaining timeout of a write, after which the leader may drop it from its queue. It is rounded up,
    /// because 0 means that there is no timeout, as for a read.
    fn timeout_ms(&self, now: Instant) -> u32 {
        if self.kind != Kind::Write {
            return 0;
        }
        let end = self.extra_time_end().unwrap_or(self.deadline);
        u32::try_from(end.saturating_duration_since(now).as_millis() + 1).unwrap_or(u32::MAX)
    }

    /// Takes the resources out of a call that is about to end.
    pub(super) fn take_share(&mut self) -> Share {
        debug_assert!(!self.is_done(), "a call releases its resources only once");
        let cost = (!self.is_waiting()).then_some(self.cost);
        let attempts = std::mem::take(&mut self.attempts);
        Share { home: self.home(), sequence: self.sequence, cost, attempts }
    }
}
