//! Collects the writes of rate-limited tenants into fewer batches while other tenants write, too.
//!
//! A rate limits requests, but the cost of a small request is the sync of its batch. At a modest rate nearly each
//! request has a batch of its own, so the disks are always busy, and the writes of others wait for them.

use paxos::ids::MonotonicTime;

use crate::node::api::WriteFlags;

/// Minimum time between a batch and the next one that has only rate-limited writes, in µs.
const LINGER_US: u64 = 2_000;
/// Time for which a group counts as shared after writes in two lanes, in µs.
const SHARED_US: u64 = 1_000_000;

/// Decides when a group may propose its next batch.
#[derive(Default)]
pub(super) struct Linger {
    last_lane: u16,
    shared_until: MonotonicTime,
    until: Option<MonotonicTime>,
}

impl Linger {
    pub(super) fn on_write(&mut self, flags: WriteFlags, now: MonotonicTime) {
        if !flags.rate_limited {
            self.until = None;
        }
        if flags.lane != 0 && flags.lane != self.last_lane {
            if self.last_lane != 0 {
                self.shared_until = now.plus(SHARED_US);
            }
            self.last_lane = flags.lane;
        }
    }

    /// Records a batch. Writes for which it had no room don't wait.
    pub(super) fn on_batch(&mut self, queue_is_empty: bool, now: MonotonicTime) {
        self.until = (queue_is_empty && now < self.shared_until).then(|| now.plus(LINGER_US));
    }

    /// Ends the wait if it is over.
    pub(super) fn expire(&mut self, now: MonotonicTime) {
        self.until.take_if(|until| *until <= now);
    }

    /// The time until which queued writes wait.
    pub(super) fn until(&self) -> Option<MonotonicTime> {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rate_limited_tenant_with_a_neighbour_waits() {
        let mut linger = Linger::default();
        let mut waits = |lane, rate_limited, now_us| {
            let now = MonotonicTime(now_us);
            linger.on_batch(true, now);
            linger.on_write(WriteFlags { lane, rate_limited, ..WriteFlags::default() }, now);
            let waits = linger.until().is_some();
            linger.expire(now.plus(LINGER_US));
            assert_eq!(linger.until(), None);
            waits
        };
        assert!(!waits(2, true, 0) && !waits(0, false, 1) && !waits(2, true, 2));
        assert!(!waits(3, false, 3) && waits(2, true, 4) && !waits(3, false, 5) && waits(2, true, 6));
        assert!(!waits(2, true, 6 + SHARED_US));
    }
}
