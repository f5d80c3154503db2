//! The timers of the engine: pauses before retries, deadlines, and the interval at which the ticker looks at all
//! calls. A periodic pass over all calls replaces a timer per call.

use std::task::Waker;
use std::time::Duration;

use kvstore::command::BusyReason;
use kvstore::txn::Conflict;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::router::GroupIndex;
use super::{Call, Kind, Phase, Signal};
use crate::backoff;
use crate::error::{Cause, Error, ErrorKind, Outcome};
use crate::options::ClientOptions;

/// Tick interval while a retry or a search for a leader is pending.
const SOON: Duration = Duration::from_millis(4);
/// Minimum tick interval, and minimum pause before a call to a moving shard is retried.
const SOONEST: Duration = Duration::from_millis(2);
/// Tick interval while calls are in flight and nothing is pending.
const CALM: Duration = Duration::from_millis(20);
/// A tick that is this late means that the process itself was suspended.
const LATE: Duration = Duration::from_millis(150);
/// How long a call waits before the client looks again for the group of its shard.
const UNROUTED: Duration = Duration::from_millis(10);
/// Minimum time before the deadline at which a refused call is retried. A later retry could turn the outcome
/// "not executed" into "unknown".
const LAST_TRY: Duration = Duration::from_millis(50);

/// The interval at which the ticker runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TickRate {
    /// The ticker sleeps until it is woken.
    Parked,
    /// The normal interval.
    Calm,
    /// Every few milliseconds.
    Soon,
}

/// The state of the ticker, the task that calls [`super::Engine::tick`].
#[derive(Debug)]
pub(crate) struct Ticker {
    rate: TickRate,
    last: Instant,
    /// Raised when the ticker should run at once.
    pub(crate) hurry: Signal,
}

impl Ticker {
    pub(super) fn new(now: Instant) -> Ticker {
        Ticker { rate: TickRate::Calm, last: now, hurry: Signal::default() }
    }

    /// Wakes the ticker if it sleeps or runs at the rate `slowest`.
    pub(super) fn hurry_from(&mut self, slowest: TickRate, wakers: &mut Vec<Waker>) {
        if self.rate == TickRate::Parked || self.rate == slowest {
            self.rate = TickRate::Soon;
            self.hurry.raise(wakers);
        }
    }

    pub(super) fn park(&mut self) {
        self.rate = TickRate::Parked;
    }

    /// Begins a tick. Returns whether the process was suspended since the last one.
    pub(super) fn begin(&mut self, now: Instant) -> bool {
        now.saturating_duration_since(std::mem::replace(&mut self.last, now)) > LATE
    }

    /// Ends a tick. `retry` is the time until the next retry. Returns the time until the next tick.
    pub(super) fn end(&mut self, retry: Option<Duration>, searching: bool) -> Duration {
        let is_soon = searching || retry.is_some();
        self.rate = if is_soon { TickRate::Soon } else { TickRate::Calm };
        if is_soon { retry.unwrap_or(SOON).clamp(SOONEST, SOON) } else { CALM }
    }
}

/// The reason why an attempt of a call failed.
#[derive(Debug)]
pub(super) enum Setback {
    /// No node is known that serves the shard.
    Unrouted,
    /// The group doesn't serve the shard, and no other group is known that does.
    WrongGroup,
    /// The shard takes no writes for a moment, since it is moving.
    Moving,
    /// The shard hasn't arrived at the group yet.
    Awaiting,
    /// The node didn't answer in time. The next attempt begins at once and waits longer.
    Silence,
    /// The node is busy.
    Busy,
    /// This limit of the shard is exhausted.
    Full(BusyReason),
    /// A tenant is above its rate, as this message says. The node asks for this pause.
    Throttled(String, Duration),
    /// A tenant waits for room in the group, as this message says.
    NoAllowance(String),
    /// The disk of the node is full.
    DiskFull,
    /// A transaction needs another group that doesn't answer, as this message of the node says.
    GroupUnreachable(String),
    /// A transaction lost against another one. The next attempt keeps the transaction's age, so it eventually
    /// wins.
    Conflict(Conflict),
    /// The node refused with a code that this client doesn't know, and with this message.
    Unspecified(String),
}

/// The failures that a call has met so far.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// Number of members that have refused this stale read, as they do while they load a snapshot.
    pub(super) skipped_members: usize,
    /// Number of refusals.
    refusals: u32,
    /// Number of consecutive redirects.
    pub(super) redirects: u32,
    /// Number of attempts that timed out.
    silences: u32,
    /// Number of attempts that lost against other transactions.
    conflicts: u32,
    /// The first stamp was too old, and the write got a new one.
    pub(super) stamped_again: bool,
    /// Replaces the deadline while the outcome is unknown. See [`crate::resolve_throttled_writes`].
    pub(super) overtime_end: Option<Instant>,
    /// Duration of the last attempt that ended with [`Conflict::TimedOut`].
    lasted: Duration,
    last: Option<Setback>,
    /// Whether a retry has used the retry budget.
    pub(super) took_token: bool,
    /// The group of an unanswered attempt, and the start of its timeout, while the client checks who leads. If the
    /// same node still does, the call isn't sent again.
    pub(super) awaited: Option<(GroupIndex, Instant)>,
}

impl Retries {
    /// Whether the last attempt was refused by a busy node.
    pub(super) fn follows_busy(&self) -> bool {
        matches!(self.last, Some(Setback::Busy))
    }

    /// Whether the last attempt failed for a reason other than load, such as a conflict or a tenant's rate.
    pub(super) fn has_other_cause(&self) -> bool {
        !matches!(self.last, None | Some(Setback::Busy | Setback::Silence))
    }

    /// Records a failure. Returns the pause before the next attempt. `took` is the duration of the last one.
    pub(super) fn pause(&mut self, setback: Setback, took: Duration, random: &mut SmallRng) -> Duration {
        let pause = match &setback {
            Setback::Silence => {
                self.silences += 1;
                Duration::ZERO
            }
            Setback::Unrouted => UNROUTED,
            Setback::Throttled(_, pause) => *pause,
            Setback::WrongGroup | Setback::Moving | Setback::Conflict(Conflict::Moving) => {
                backoff::MOVING.next(&mut self.redirects, random).max(SOONEST)
            }
            Setback::Awaiting => {
                self.redirects = 0;
                backoff::AWAITING.next(&mut 0, random).max(SOONEST)
            }
            Setback::Conflict(conflict) => {
                if *conflict == Conflict::TimedOut {
                    self.lasted = took;
                }
                backoff::CONFLICT.next(&mut self.conflicts, random)
            }
            Setback::Busy
            | Setback::Full(_)
            | Setback::DiskFull
            | Setback::NoAllowance(_)
            | Setback::GroupUnreachable(_)
            | Setback::Unspecified(_) => backoff::CALL.next(&mut self.refusals, random),
        };
        self.last = Some(setback);
        pause
    }
}

/// The work that is due for a call.
pub(super) enum Due {
    /// The call ends without an answer.
    Deadline,
    /// The pause before the next attempt is over.
    Retry,
    /// The retry budget is spent, so another pause follows.
    Pause,
    /// The attempt has timed out.
    Silence,
}

/// The work that is due for this call.
pub(super) fn due(call: &Call, options: &ClientOptions, now: Instant) -> Option<Due> {
    let retries = call.retries.as_deref();
    let overtime_end = retries.and_then(|it| it.overtime_end).filter(|_| call.outcome() == Outcome::Unknown);
    match call.phase {
        Phase::Done(_) => None,
        _ if overtime_end.unwrap_or(call.deadline) <= now => Some(Due::Deadline),
        Phase::Backoff(until) if until <= now => {
            // The next attempt of a transaction may take as long as the last one.
            let lasted = retries.map_or(Duration::ZERO, |retries| retries.lasted);
            let takes = LAST_TRY.min(options.timeout / 8).max(lasted.min(options.timeout / 2));
            let too_late = call.deadline <= now + takes && call.outcome() == Outcome::NotExecuted;
            Some(if too_late { Due::Deadline } else { Due::Retry })
        }
        Phase::Sent(_, at) => {
            let silences = retries.map_or(0, |retries| retries.silences.min(8));
            let timeout = options.attempt_timeout.saturating_add(wire::transfer_time(call.cost));
            let until = at + timeout.saturating_mul(1 << silences);
            (until <= now).then_some(Due::Silence)
        }
        Phase::Waiting
        | Phase::Granted
        | Phase::Held
        | Phase::Leaderless
        | Phase::Queued(_)
        | Phase::Backoff(_) => None,
    }
}

/// The remaining timeout of a write that is sent now. 0 for a read.
pub(super) fn timeout_ms(call: &Call, now: Instant) -> u32 {
    if call.kind != Kind::Write {
        return 0;
    }
    let end = call.retries.as_ref().and_then(|retries| retries.overtime_end).unwrap_or(call.deadline);
    u32::try_from(end.saturating_duration_since(now).as_millis() + 1).unwrap_or(u32::MAX)
}

/// The error of a call that ends at its deadline.
pub(super) fn deadline_error(call: &Call, cluster: &Cluster) -> (ErrorKind, String) {
    if let Some(address) = cluster.replaced_at() {
        let Error { kind, message, .. } = Error::another_cluster(address);
        return (kind, message);
    }
    if cluster.pair.is_passive() {
        let Error { kind, message, .. } = Error::not_primary();
        return (kind, cluster.rejection().map_or(message.clone(), |why| format!("{message}; {why}")));
    }
    let last = call.retries.as_ref().and_then(|retries| retries.last.as_ref()).unwrap_or(&Setback::Silence);
    let group = cluster.router.groups().get(call.group.0).map_or(0, |group| group.id.0);
    match (&call.phase, last) {
        (Phase::Waiting | Phase::Granted, _) => {
            (ErrorKind::Busy, "this client has too many operations in flight".to_string())
        }
        (Phase::Held, _) => (ErrorKind::Busy, format!("group {group} is busy")),
        (Phase::Leaderless, _) => leaderless_error(call.group, cluster),
        (Phase::Queued(link), _) if let Some((kind, why)) = cluster.refusal_at(*link) => {
            (kind, why.to_string())
        }
        (Phase::Queued(link), _) => {
            (ErrorKind::Unavailable, format!("{} can't be reached", cluster.address(*link)))
        }
        // These reasons outlast an attempt, so they are reported even if a retry is in flight.
        (_, Setback::Conflict(why)) => {
            (ErrorKind::Conflict, format!("the transaction couldn't commit: {why}"))
        }
        (_, Setback::GroupUnreachable(message)) => (ErrorKind::NoLeader, message.clone()),
        (_, Setback::Awaiting) => (
            ErrorKind::Busy,
            format!("group {group} is still waiting for the shard, from another group or from a backup"),
        ),
        (_, Setback::Throttled(message, _)) => (ErrorKind::Busy, Cause::Throttled.error(message).message),
        (_, Setback::NoAllowance(message)) => (ErrorKind::Busy, message.clone()),
        (_, Setback::Full(reason)) => (ErrorKind::Busy, reason.to_string()),
        (_, Setback::DiskFull) => {
            (ErrorKind::DiskFull, format!("the disk of the leader of group {group} is full"))
        }
        (Phase::Sent(link, _), _) => {
            (ErrorKind::Timeout, format!("{} didn't answer in time", cluster.address(*link)))
        }
        (_, Setback::Unspecified(message)) if !message.is_empty() => {
            (ErrorKind::Unavailable, message.clone())
        }
        (_, Setback::Unrouted) if let Some(why) = cluster.rejection() => (ErrorKind::NotAuthenticated, why),
        (_, Setback::Unrouted | Setback::WrongGroup | Setback::Unspecified(_)) => {
            (ErrorKind::Unavailable, "no node that serves the shard could be reached".to_string())
        }
        (_, Setback::Moving | Setback::Busy) => (ErrorKind::Busy, format!("group {group} is busy")),
        (_, Setback::Silence) => (ErrorKind::Timeout, format!("group {group} didn't answer in time")),
    }
}

/// The error of a call for which the client found no leader.
fn leaderless_error(index: GroupIndex, cluster: &Cluster) -> (ErrorKind, String) {
    let group = cluster.router.group(index).id.0;
    let (reachable, members) = cluster.responding(index);
    let missing: Vec<String> = cluster.missing(index).iter().map(ToString::to_string).collect();
    if reachable == 0 {
        if let Some(why) = cluster.rejection() {
            return (
                ErrorKind::NotAuthenticated,
                format!("this client can't use any replica of group {group}: {why}"),
            );
        }
        let why = cluster.why_turned_away().map(|why| format!(": {why}")).unwrap_or_default();
        return (ErrorKind::Unavailable, format!("no replica of group {group} can be reached{why}"));
    }
    if cluster.id.is_none() && !missing.is_empty() {
        return (ErrorKind::NoLeader, format!("waiting for the first start of {}", missing.join(", ")));
    }
    if let Some(leader) = cluster.unreachable_leader(index) {
        if let Some((kind, why)) = cluster.refusal_by(leader) {
            return (kind, format!("{leader} leads group {group}, but this client can't use it: {why}"));
        }
        let address = cluster.router.address(leader);
        return (
            ErrorKind::Unavailable,
            format!("{leader} leads group {group}, but can't be reached at {address}"),
        );
    }
    let refusal = cluster.missing(index).into_iter().find_map(|node| cluster.refusal_by(node));
    let why = refusal.map(|(_, why)| format!("; {why}")).unwrap_or_default();
    (
        ErrorKind::NoLeader,
        format!("group {group} has no leader ({reachable} of {members} replicas reachable){why}"),
    )
}
