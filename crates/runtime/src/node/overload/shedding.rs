//! Decides which queued writes a leader refuses, so that it only works for callers that still wait.
//!
//! An expired write is dropped at the next check, unless it is partly proposed or not `sheddable`. That isn't enough
//! under overload: the oldest write that is left would expire while it is replicated. So once a write has expired after
//! a long wait, the queue is kept short until the overload ends. Outside an overload, a burst that meets its deadlines
//! isn't shed.
//!
//! For example, the callers of small writes wait for 2 s, and the queue keeps growing. A large write may wait 2 s
//! longer for each MB.
//!
//! | time | event |
//! |---|---|
//! | 0 s | The oldest write has waited for 2 s, and expires. That is a *sign of overload*. |
//! | 0 to 1 s | Each write that has waited for 250 ms is refused. |
//! | from 1 s | The queue may grow again. A wait of 750 ms is the next sign, and the table begins anew. |
//! | 5 s | Without another sign, the overload has ended. Only expired writes are dropped. |

use paxos::ids::MonotonicTime;

use crate::node::calls::writes::REFUSALS_US;

/// Minimum time between two checks of a queue, and minimum age of the writes that are checked, in µs. A check visits every
/// queued write, so it must be rare, but several must fit into [`WAIT_US_MAX`].
const INTERVAL_US: u64 = 50_000;
/// Maximum time that a small write waits under overload, in µs. It leaves most of a timeout of one second for replication.
const WAIT_US_MAX: u64 = 250_000;
/// Time for which that limit holds after a sign of overload, in µs. Then the leader tries again whether it can do without.
const STRICT_US: u64 = 1_000_000;
/// A wait of this length shows that an overload goes on, in µs. Refusals don't show it: they would never end for a load
/// that needs only a slightly longer queue.
const RELAPSE_US: u64 = 750_000;
/// Time without such a sign after which an overload has ended, in µs. A slight overload needs seconds to fill the queue again.
const CALM_US: u64 = STRICT_US + REFUSALS_US;

/// The decision about a queued write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Keep,
    Refuse,
}

/// The load shedding of one group.
#[derive(Default)]
pub(super) struct Shedding {
    next_check: MonotonicTime,
    /// The last sign of overload.
    last_sign: Option<MonotonicTime>,
}

impl Shedding {
    pub(super) fn is_check_due(&self, now: MonotonicTime) -> bool {
        now >= self.next_check
    }

    /// Records that the queue is being checked.
    pub(super) fn on_check(&mut self, now: MonotonicTime) {
        self.next_check = now.plus(INTERVAL_US);
    }

    /// Decides about a write of this size, and records whether it is a sign of overload.
    pub(super) fn judge(
        &mut self,
        queued_at: MonotonicTime,
        bytes: usize,
        now: MonotonicTime,
        has_expired: impl FnOnce() -> bool,
    ) -> Verdict {
        if now < queued_at.plus(INTERVAL_US) {
            return Verdict::Keep;
        }
        // A large write may wait longer, because it is expensive to send again.
        let has_waited = |us| now >= queued_at.plus(us + wire::transfer_time(bytes).as_micros() as u64);
        let has_sign_within = |us| self.last_sign.is_some_and(|sign| now < sign.plus(us));
        if !has_waited(WAIT_US_MAX) {
            // An impatient caller is no sign of overload.
            return if has_expired() { Verdict::Refuse } else { Verdict::Keep };
        }
        let is_relapse = has_waited(RELAPSE_US) && has_sign_within(CALM_US);
        if is_relapse || has_expired() {
            self.last_sign = Some(now);
            return Verdict::Refuse;
        }
        if has_sign_within(STRICT_US) { Verdict::Refuse } else { Verdict::Keep }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Keep, Refuse};
    use super::*;

    #[derive(PartialEq)]
    enum Caller {
        Waiting,
        Gone,
    }

    #[test]
    fn late_writes_are_refused_only_after_one_of_them_has_expired() {
        let mut shedding = Shedding::default();
        let mut judge = |now_ms: u64, waited_ms: u64, caller| {
            let at = |ms| MonotonicTime(ms * 1000);
            shedding.judge(at(now_ms - waited_ms), 100, at(now_ms), || caller == Caller::Gone)
        };
        assert_eq!(judge(5000, 60, Caller::Gone), Refuse);
        assert_eq!(judge(5000, 4000, Caller::Waiting), Keep, "an impatient caller proves no overload");
        assert_eq!(judge(5000, 4000, Caller::Gone), Refuse);
        assert_eq!(judge(5900, 300, Caller::Waiting), Refuse);
        assert_eq!(judge(5900, 200, Caller::Waiting), Keep);
        assert_eq!(judge(6000, 400, Caller::Waiting), Keep, "refusals don't prolong it");
        assert_eq!(judge(7000, 800, Caller::Waiting), Refuse, "a relapse");
        assert_eq!(judge(7100, 300, Caller::Waiting), Refuse);
        assert_eq!(judge(12_000, 4000, Caller::Waiting), Keep, "the overload has ended");
    }
}
