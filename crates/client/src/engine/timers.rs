//! The timers of the engine: pauses before retries, timeouts of attempts, and deadlines. A call has no timer of its own.
//! Instead, the ticker periodically looks at all calls, so a call that is answered in time never touches a timer.
//!
//! # Example
//!
//! With the default options, a put goes to a leader that answers other calls, but not this one.
//!
//! | time | what is due |
//! |---|---|
//! | 0 s | The client sends attempt 1. |
//! | 1 s | [`Due::Silence`]: the client sends attempt 2, and doubles the timeout. |
//! | 3 s | [`Due::Silence`]: the client sends attempt 3, and doubles the timeout again. |
//! | 5 s | [`Due::Deadline`]: the put fails. Its attempts are unanswered, so the outcome is unknown. |

use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::call_state::{Call, Phase};
use super::retries::MOVE_PAUSE_MIN;
use super::signal::Signal;
use crate::error::Outcome;
use crate::options::ClientOptions;

/// Maximum tick interval while a retry or a search for a leader is pending. It equals the first bound of
/// [`crate::backoff::DISCOVERY`], so the ticker keeps up with the probes.
const SOON: Duration = Duration::from_millis(4);
/// Minimum tick interval. Each tick looks at all calls under the engine's lock, so retries that are due at nearly the
/// same time share a tick. A call to a moving shard needs no shorter one.
const SOONEST: Duration = MOVE_PAUSE_MIN;
/// Tick interval while calls are in flight and nothing is pending. Only timeouts can expire then. By default they are
/// 250 ms or more, so this delay hardly matters.
const CALM: Duration = Duration::from_millis(20);
/// Maximum time between two ticks. After a longer gap, the client assumes that its own process was suspended, and
/// doesn't blame the nodes for the silence. It is several times [`CALM`], and well below the default silence of 500 ms.
const LATE: Duration = Duration::from_millis(150);
/// Minimum time before the deadline at which a refused call is retried, unless an eighth of the timeout is less. The
/// answer to a later retry might miss the deadline, which would turn the outcome "not executed" into "unknown". The
/// value leaves time for a commit, and takes only a hundredth of the default timeout.
const LAST_TRY: Duration = Duration::from_millis(50);
/// Maximum number of times that the timeout of an attempt doubles. It keeps the factor from overflowing. By default, the
/// timeout is then over four minutes, so the deadline comes first.
const DOUBLINGS_MAX: u32 = 8;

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
    /// Time of the last tick.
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
        let gap = now.saturating_duration_since(self.last);
        self.last = now;
        gap > LATE
    }

    /// Ends a tick. `retry` is the time until the next retry. Returns the time until the next tick.
    pub(super) fn end(&mut self, retry: Option<Duration>, is_searching: bool) -> Duration {
        if is_searching || retry.is_some() {
            self.rate = TickRate::Soon;
            retry.unwrap_or(SOON).clamp(SOONEST, SOON)
        } else {
            self.rate = TickRate::Calm;
            CALM
        }
    }
}

/// The work that is due for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    let extra_time_end = call.extra_time_end().filter(|_| call.outcome() == Outcome::Unknown);
    match call.phase {
        Phase::Done(_) => None,
        _ if extra_time_end.unwrap_or(call.deadline) <= now => Some(Due::Deadline),
        Phase::Backoff(until) if until <= now => {
            // The next attempt of a transaction may take as long as the last one.
            let lasted = retries.map_or(Duration::ZERO, |retries| retries.lasted);
            let time_needed = LAST_TRY.min(options.timeout / 8).max(lasted.min(options.timeout / 2));
            let too_late = call.deadline <= now + time_needed && call.outcome() == Outcome::NotExecuted;
            Some(if too_late { Due::Deadline } else { Due::Retry })
        }
        Phase::Sent(_, at) => {
            let silences = retries.map_or(0, |retries| retries.silences.min(DOUBLINGS_MAX));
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
