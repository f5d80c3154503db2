//! Decides which queued writes a leader refuses, so that it only works for callers that still wait.
//!
//! An expired write is always dropped. That isn't enough under overload: the oldest write that is left would expire
//! while it is replicated. So once a write has expired after a long wait, the queue is kept short until the overload
//! ends. A burst that meets its deadlines is never refused.

use std::sync::OnceLock;
use std::time::Duration;

use paxos::ids::MonotonicTime;
use tokio::time::Instant;

/// Minimum time between two checks of a queue, and minimum age of the writes that are checked, in µs.
const INTERVAL_US: u64 = 50_000;
/// Maximum time that a small write waits under overload, in µs.
const WAIT_US_MAX: u64 = 250_000;
/// Time for which that limit holds after a sign of overload, in µs.
const STRICT_US: u64 = 1_000_000;
/// A wait of this length shows that an overload goes on, in µs. Refusals don't show it: they would never end for a load
/// that needs only a slightly longer queue.
const RELAPSE_US: u64 = 750_000;
/// Time without such a sign after which an overload has ended, in µs.
const CALM_US: u64 = 5_000_000;
/// Time in which a caller that has cancelled an attempt may send the next one.
const GRACE: Duration = Duration::from_millis(250);

/// The load shedding of one group.
#[derive(Default)]
pub(super) struct Shedding {
    next_check: MonotonicTime,
    /// The last sign of overload.
    last_sign: Option<MonotonicTime>,
}

impl Shedding {
    /// Begins a check of the queue. Returns false if none is due.
    pub(super) fn begin_check(&mut self, now: MonotonicTime) -> bool {
        let is_due = now >= self.next_check;
        if is_due {
            self.next_check = now.plus(INTERVAL_US);
        }
        is_due
    }

    /// Decides whether to refuse a write of this size.
    pub(super) fn sheds(
        &mut self,
        queued_at: MonotonicTime,
        bytes: usize,
        now: MonotonicTime,
        has_expired: impl FnOnce() -> bool,
    ) -> bool {
        if now < queued_at.plus(INTERVAL_US) {
            return false;
        }
        // A large write may wait longer, because it is expensive to send again.
        let has_waited = |us| now >= queued_at.plus(us + wire::transfer_time(bytes).as_micros() as u64);
        let is_within = |us| self.last_sign.is_some_and(|sign| now < sign.plus(us));
        if !has_waited(WAIT_US_MAX) {
            return has_expired();
        }
        if (has_waited(RELAPSE_US) && is_within(CALM_US)) || has_expired() {
            self.last_sign = Some(now);
            return true;
        }
        is_within(STRICT_US)
    }
}

/// Delays the expiry of a cancelled attempt, so that a retry finds the write still queued.
#[derive(Default)]
pub struct Grace(OnceLock<Instant>);

impl Grace {
    /// Whether the time for a retry has passed. It begins with the first call.
    pub fn is_over(&self) -> bool {
        self.0.get_or_init(Instant::now).elapsed() >= GRACE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_writes_are_refused_only_after_one_of_them_has_expired() {
        let mut shedding = Shedding::default();
        let mut sheds = |now_ms: u64, waited_ms: u64, has_expired| {
            let at = |ms| MonotonicTime(ms * 1000);
            shedding.sheds(at(now_ms - waited_ms), 100, at(now_ms), || has_expired)
        };
        assert!(sheds(5000, 60, true));
        assert!(!sheds(5000, 4000, false), "an impatient caller proves no overload");
        assert!(sheds(5000, 4000, true));
        assert!(sheds(5900, 300, false) && !sheds(5900, 200, false));
        assert!(!sheds(6000, 400, false), "refusals don't prolong it");
        assert!(sheds(7000, 800, false) && sheds(7100, 300, false));
        assert!(!sheds(12_000, 4000, false), "the overload has ended");
    }
}
