//! The failures of one call, and the pause that follows each of them.
//!
//! The pause depends on the reason, because the reasons last differently long. Refusals, conflicts and redirects are
//! counted separately, so that one kind doesn't lengthen the pauses of another.
//!
//! # Example
//!
//! A busy node refuses a transaction three times. It pauses for at most 2, 4 and 8 ms ([`backoff::CALL`]). The fourth
//! attempt loses a conflict. This is its first conflict, so it pauses for at most 1 ms ([`backoff::CONFLICT`]).

use std::time::Duration;

use rand::rngs::SmallRng;
use tokio::time::Instant;
use types::command::BusyReason;
use types::txn::Conflict;

use super::router::GroupIndex;
use crate::backoff;

/// Minimum pause before a call to a moving shard is retried. A move needs entries in the logs of two groups, so an
/// immediate retry would only be refused again.
pub(super) const MOVE_PAUSE_MIN: Duration = Duration::from_millis(2);
/// Pause of a call for which the client knows no node to ask. It doesn't grow, because looking for a route again sends
/// nothing to the group. It is half of the pause between two fetches of the routing table.
const UNROUTED_PAUSE: Duration = Duration::from_millis(10);

/// The reason why an attempt of a call failed.
#[derive(Debug, PartialEq, Eq)]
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
    /// Number of times that members of its current group have refused this stale read, as they do while they load a
    /// snapshot.
    pub(super) skipped_members: usize,
    /// Number of refusals.
    refusals: u32,
    /// Number of redirects and of pauses for a move, since a group last awaited the shard.
    pub(super) redirects: u32,
    /// Number of attempts that timed out.
    pub(super) silences: u32,
    /// Number of attempts that lost against other transactions.
    conflicts: u32,
    /// The first stamp was too old, and the write got a new one.
    pub(super) stamped_again: bool,
    /// Replaces the deadline while the outcome is unknown. See [`crate::resolve_throttled_writes`].
    pub(super) extra_time_end: Option<Instant>,
    /// Duration of the last attempt that ended with [`Conflict::TimedOut`].
    pub(super) lasted: Duration,
    /// The reason why the last attempt failed.
    pub(super) last: Option<Setback>,
    /// Whether a test cluster makes the call lose its reply.
    pub(super) loses_reply: bool,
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
    pub(super) fn record(&mut self, setback: Setback, took: Duration, random: &mut SmallRng) -> Duration {
        let pause = match &setback {
            Setback::Silence => {
                self.silences += 1;
                Duration::ZERO
            }
            Setback::Unrouted => UNROUTED_PAUSE,
            Setback::Throttled(_, pause) => *pause,
            Setback::WrongGroup | Setback::Moving | Setback::Conflict(Conflict::Moving) => {
                backoff::MOVING.next(&mut self.redirects, random).max(MOVE_PAUSE_MIN)
            }
            Setback::Awaiting => {
                self.redirects = 0;
                backoff::AWAITING.next(&mut 0, random).max(MOVE_PAUSE_MIN)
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
