//! Decides which queued writes a leader refuses, so that it only works for callers that still wait.
//!
//! An expired write is always dropped. That isn't enough under overload: the oldest write that is left would expire
//! while it is replicated. So once a write has expired after a long wait, the queue is kept short until the overload
//! ends. A burst that meets its deadlines is never refused.

use paxos::ids::MonotonicTime;

/// Minimum time between two checks of a queue, and minimum age of the writes that are checked, in µs.
const INTERVAL_US: u64 = 50_000;
/// Maximum time that a small write waits under overload, in µs.
const WAIT_US_MAX: u64 = 250_000;
/// Time without a late write after which an overload has ended, in µs.
const CALM_US: u64 = 1_000_000;

/// The load shedding of one group.
#[derive(Default)]
pub(super) struct Shedding {
    next_check: MonotonicTime,
    overload_end: MonotonicTime,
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
        let is_late = now >= queued_at.plus(WAIT_US_MAX + wire::transfer_time(bytes).as_micros() as u64);
        let sheds = (is_late && now < self.overload_end) || has_expired();
        if sheds && is_late {
            self.overload_end = now.plus(CALM_US);
        }
        sheds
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
        assert!(sheds(5900, 300, false) && sheds(6800, 300, false) && !sheds(6800, 200, false));
        assert!(!sheds(7800, 300, false), "the overload has ended");
    }
}
