//! Collects the writes of rate-limited tenants into fewer batches while other tenants write, too.
//!
//! A rate limits requests, but the cost of a small request is the sync of its batch. At a modest rate nearly each
//! request has a batch of its own, so the disks are always busy, and the writes of others wait for them.

use paxos::ids::MonotonicTime;

use crate::node::api::WriteFlags;

/// Minimum time between a batch and the next one that has only rate-limited writes, in µs. That is the time of a few
/// syncs, so the disks are idle for most of it.
const LINGER_US: u64 = 2_000;
/// Time for which a group counts as shared after writes in two lanes, in µs. A neighbour that writes less often
/// than this has little to gain.
const SHARED_US: u64 = 1_000_000;

/// Decides when a group may propose its next batch.
#[derive(Default)]
pub(super) struct Linger {
    last_lane: u16,
    shared_until: MonotonicTime,
    until: Option<MonotonicTime>,
}

impl Linger {
    /// Records a new write. One without a rate limit ends the wait.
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

    /// Records a batch that has left `queued` writes in the queue. Those have waited already, so no pause begins for them.
    pub(super) fn on_batch(&mut self, queued: usize, now: MonotonicTime) {
        self.until = (queued == 0 && now < self.shared_until).then(|| now.plus(LINGER_US));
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
        let limited = WriteFlags { lane: 2, rate_limited: true, ..WriteFlags::default() };
        let neighbour = WriteFlags { lane: 3, ..WriteFlags::default() };
        let internal = WriteFlags::default();
        let mut waits = |flags, now_us| {
            let now = MonotonicTime(now_us);
            linger.on_batch(0, now);
            linger.on_write(flags, now);
            let waits = linger.until().is_some();
            linger.expire(now.plus(LINGER_US));
            assert_eq!(linger.until(), None);
            waits
        };
        assert!(!waits(limited, 0));
        assert!(!waits(internal, 1));
        assert!(!waits(limited, 2), "lane 0 is no neighbour");
        assert!(!waits(neighbour, 3));
        assert!(waits(limited, 4));
        assert!(!waits(neighbour, 5));
        assert!(waits(limited, 6));
        assert!(!waits(limited, 6 + SHARED_US), "the neighbour has stopped writing");
    }
}
