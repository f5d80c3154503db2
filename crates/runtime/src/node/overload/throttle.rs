//! Limits the rate at which a leader proposes: a token bucket that may go into debt for one batch.
//!
//! `node::flow_control` sets the limit in each turn, and usually there is none. For example, under a limit of 1 MB/s a
//! batch takes at most 20 kB, and the next one follows 20 ms later. A lone put of 500 kB still goes at once, and the
//! leader then pauses for half a second. Beside short writes, it goes in pieces, which may also exceed 20 kB.

use std::time::Duration;

use paxos::ids::{MonotonicTime, NodeId};
use wire::rate_limit::RateLimiter;
use wire::v1;

use crate::node::api::WriteFlags;

/// Minimum write rate for the sake of a catch-up, in bytes per second. Some hundred small writes per second still pass.
pub(crate) const RATE_MIN: u64 = 64 << 10;
/// Maximum time for which unused rate is saved, and the time that one batch may use up, in µs. Short pauses keep the
/// latency even, at the price of 50 syncs per second.
const BURST_US: u64 = 20_000;
/// Maximum pause after a batch, in µs. Locks must still be renewed.
const PAUSE_MAX_US: u64 = 1_000_000;
/// The lane of ordinary writes under a limit. It is the first one that lane 0 overtakes.
const SLOW_LANE: u16 = 1;

/// The reason for a limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    CatchUp(NodeId),
    Memory(NodeId),
}

/// A limit on the writes of a group.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) bytes_per_s: u64,
    pub(crate) cause: Cause,
    /// Whether all writes that may add data are refused. Each would copy a part of a clone that a backup still needs.
    pub(crate) stops_growth: bool,
}

#[derive(Default)]
pub(super) struct Throttle {
    limit: Option<Limit>,
    rate: RateLimiter<BURST_US>,
    is_paused: bool,
    uses_slow_lane: bool,
    /// The end of the last pause.
    paused_until: Option<MonotonicTime>,
}

impl Throttle {
    /// Sets the limit at the beginning of a turn, and ends a pause that is over.
    pub(super) fn set_limit(&mut self, limit: Option<Limit>, now: MonotonicTime) {
        self.limit = limit;
        self.is_paused &= limit.is_some() && self.paused_until.is_some_and(|end| now < end);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.limit.is_some_and(|limit| limit.stops_growth)
    }

    /// The end of the current pause, if there is one.
    pub(super) fn opens_at(&self) -> Option<MonotonicTime> {
        self.paused_until.filter(|_| self.is_paused)
    }

    /// Maximum size of the next batch, in bytes.
    pub(super) fn batch_bytes(&self) -> usize {
        self.limit.map_or(usize::MAX, |limit| (limit.bytes_per_s / (1_000_000 / BURST_US)) as usize)
    }

    /// Whether a request of this size has to be refused: all growth is stopped, or the rate is at its minimum, and the
    /// request exceeds one second of it.
    pub(super) fn refuses(&self, bytes: usize) -> bool {
        let Some(Limit { bytes_per_s, stops_growth, .. }) = self.limit else { return false };
        stops_growth || (bytes_per_s <= RATE_MIN && bytes as u64 > bytes_per_s)
    }

    /// Chooses the lane of a write. Under a limit, renewals of locks and requests between groups overtake the others.
    /// That lasts until the queue is empty, or new writes would overtake those that have waited.
    pub(super) fn assign_lane(&mut self, flags: WriteFlags, queued: usize) -> u16 {
        self.uses_slow_lane = self.limit.is_some() || (self.uses_slow_lane && queued > 0);
        if self.uses_slow_lane && flags.sheddable { flags.lane.max(SLOW_LANE) } else { flags.lane }
    }

    pub(super) fn on_proposed(&mut self, bytes: usize, now: MonotonicTime) {
        let Some(Limit { bytes_per_s, .. }) = self.limit else { return };
        debug_assert!(bytes_per_s > 0, "P10: writes never stop altogether");
        let cost = Duration::from_micros((bytes as u64 * 1_000_000 / bytes_per_s).min(PAUSE_MAX_US));
        // Each pause pays for one batch only.
        self.rate.limit_debt(Duration::ZERO, Duration::from_micros(now.0));
        let pause = self.rate.charge(cost, Duration::from_micros(now.0));
        self.is_paused = !pause.is_zero();
        if self.is_paused {
            self.paused_until = Some(now.plus(pause.as_micros() as u64));
        }
    }

    /// The limit, if writes have had to wait for it lately.
    pub(super) fn status(&self, now: MonotonicTime) -> Option<v1::Slowdown> {
        let Limit { bytes_per_s, cause, stops_growth } = self.limit?;
        let (Cause::CatchUp(node) | Cause::Memory(node)) = cause;
        let slowdown = v1::Slowdown { node: node.0, bytes_per_s, for_memory: cause == Cause::Memory(node) };
        if stops_growth {
            return Some(v1::Slowdown { bytes_per_s: 0, ..slowdown });
        }
        (now < self.paused_until?.plus(PAUSE_MAX_US)).then_some(slowdown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_after_a_limit_queue_behind_its_backlog() {
        let flags = WriteFlags { sheddable: true, ..WriteFlags::default() };
        let mut throttle = Throttle::default();
        let limit = Limit { bytes_per_s: RATE_MIN, cause: Cause::CatchUp(NodeId(2)), stops_growth: false };
        throttle.set_limit(Some(limit), MonotonicTime(0));
        assert_eq!(throttle.assign_lane(flags, 0), SLOW_LANE);
        throttle.set_limit(None, MonotonicTime(1));
        assert_eq!([1, 0, 1].map(|queued| throttle.assign_lane(flags, queued)), [SLOW_LANE, 0, 0]);
    }
}
