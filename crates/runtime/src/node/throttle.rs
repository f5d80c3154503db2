//! Limits the rate at which a leader proposes: a token bucket that may go into debt for one batch.

use paxos::ids::{MonotonicTime, NodeId};
use wire::v1;

use crate::node::api::WriteFlags;
use crate::node::laggards::RATE_MIN;

/// Maximum time for which unused rate is saved, and the time that one batch may use up, in µs.
const BURST_US: u64 = 20_000;
/// Maximum pause after a batch, in µs. Locks must still be renewed.
const PAUSE_MAX_US: u64 = 1_000_000;
/// The lane of ordinary writes under a limit.
const SLOW_LANE: u16 = 1;

/// The reason for a limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    CatchUp(NodeId),
    Memory(NodeId),
}

#[derive(Default)]
pub(crate) struct Throttle {
    /// The maximum rate, in bytes per second.
    limit: Option<(u64, Cause)>,
    opens_at: MonotonicTime,
    is_paused: bool,
    uses_slow_lane: bool,
    /// The end of the last pause.
    paused_until: Option<MonotonicTime>,
}

impl Throttle {
    /// Sets the limit at the beginning of a turn, and ends a pause that is over.
    pub(crate) fn set_limit(&mut self, limit: Option<(u64, Cause)>, now: MonotonicTime) {
        self.limit = limit;
        self.is_paused &= limit.is_some() && now < self.opens_at;
    }

    /// The end of the current pause, if there is one.
    pub(crate) fn opens_at(&self) -> Option<MonotonicTime> {
        self.is_paused.then_some(self.opens_at)
    }

    /// Maximum size of the next batch, in bytes.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.limit.map_or(usize::MAX, |(rate, _)| (rate / (1_000_000 / BURST_US)) as usize)
    }

    /// Whether a request of this size has to be refused, because no pause would make up for it.
    pub(crate) fn refuses(&self, bytes: usize) -> bool {
        self.limit.is_some_and(|(rate, _)| rate <= RATE_MIN && bytes as u64 > rate)
    }

    /// The lane of a write. Under a limit, renewals of locks and requests between groups overtake the others.
    /// That lasts until the queue is empty, or new writes would overtake those that have waited.
    pub(crate) fn lane_of(&mut self, flags: WriteFlags, queued: usize) -> u16 {
        self.uses_slow_lane = self.limit.is_some() || (self.uses_slow_lane && queued > 0);
        if self.uses_slow_lane && flags.sheddable { flags.lane.max(SLOW_LANE) } else { flags.lane }
    }

    pub(crate) fn on_proposed(&mut self, bytes: usize, now: MonotonicTime) {
        let Some((rate, _)) = self.limit else { return };
        let start = self.opens_at.clamp(MonotonicTime(now.0.saturating_sub(BURST_US)), now);
        self.opens_at = start.plus((bytes as u64 * 1_000_000 / rate).min(PAUSE_MAX_US));
        self.is_paused = self.opens_at > now;
        if self.is_paused {
            self.paused_until = Some(self.opens_at);
        }
    }

    /// The limit, if writes have had to wait for it lately.
    pub(crate) fn status(&self, now: MonotonicTime) -> Option<v1::Slowdown> {
        let (bytes_per_s, cause @ (Cause::CatchUp(node) | Cause::Memory(node))) = self.limit?;
        let slowdown = v1::Slowdown { node: node.0, bytes_per_s, for_memory: cause == Cause::Memory(node) };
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
        throttle.set_limit(Some((RATE_MIN, Cause::CatchUp(NodeId(2)))), MonotonicTime(0));
        assert_eq!(throttle.lane_of(flags, 0), SLOW_LANE);
        throttle.set_limit(None, MonotonicTime(1));
        assert_eq!([1, 0, 1].map(|queued| throttle.lane_of(flags, queued)), [SLOW_LANE, 0, 0]);
    }
}
