//! Chooses the events for readers of a *sample* of the live trace.
//!
//! A sample has no heartbeats and no reads. Under load, it has only the events of the slots that are divisible by a power
//! of two, which grows with the load. Each node chooses its own one, without any messages. The slots that are divisible by
//! the largest of them are in the samples of all nodes, so that a reader of several nodes gets all events of these slots.

use paxos::ids::Slot;
use paxos::trace::Topic;

/// Up to this number of slots per second, over all groups, a sample contains all of them. The writes of a person at a
/// demo stay below it.
const COMPLETE_SLOTS: u64 = 128;
/// Maximum number of slots per second in the sample of a busier node. The console draws one write at a time, and
/// each further slot costs the nodes and the console processor time that writes need.
const SAMPLED_SLOTS: u64 = 16;

/// Chooses the events of a sample.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sampler {
    /// The current second on the wall clock. Nodes thus begin to count at the same time.
    second: u64,
    /// Number of slots applied in this second.
    applied: u64,
    pub(super) divisor: u64,
}

impl Default for Sampler {
    fn default() -> Sampler {
        Sampler { second: 0, applied: 0, divisor: 1 }
    }
}

impl Sampler {
    /// Begins a new count with each second, and adapts the sample to the previous one.
    pub(super) fn on_time(&mut self, unix_us: u64) {
        let second = unix_us / 1_000_000;
        if second != self.second {
            let applied = if second == self.second + 1 { self.applied } else { 0 };
            *self = Sampler { second, applied: 0, divisor: divisor_for(applied) };
        }
    }

    /// Counts an applied slot. Every replica applies each slot once, so nodes with the same groups count the
    /// same.
    pub(super) fn on_applied(&mut self) {
        self.applied += 1;
        self.divisor = self.divisor.max(divisor_for(self.applied));
    }

    pub(super) fn includes(&self, topic: Topic) -> bool {
        match topic {
            Topic::Heartbeat | Topic::Read => false,
            Topic::Slot(Slot(slot)) => slot.is_multiple_of(self.divisor),
            Topic::Other => true,
        }
    }
}

/// The smallest power of two with which a sample of so many slots a second is small enough.
fn divisor_for(slots: u64) -> u64 {
    if slots <= COMPLETE_SLOTS { 1 } else { slots.div_ceil(SAMPLED_SLOTS).next_power_of_two() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampler(second: u64, applied: u64) -> Sampler {
        let mut sampler = Sampler::default();
        sampler.on_time(second * 1_000_000);
        for _ in 0..applied {
            sampler.on_applied();
        }
        sampler
    }

    #[test]
    fn a_sample_of_a_busy_second_has_fewer_slots() {
        let max = COMPLETE_SLOTS;
        for (applied, divisor) in
            [(0, 1), (max, 1), (max + 1, 16), (2 * max, 16), (2 * max + 1, 32), (18 * max, 256)]
        {
            assert_eq!(sampler(7, applied).divisor, divisor, "after {applied} slots");
        }
        let mut sampler = sampler(7, 3 * max);
        sampler.on_time(8_100_000);
        assert_eq!(sampler.divisor, 32, "the next second is probably like this one");
        sampler.on_time(8_900_000);
        assert_eq!(sampler.divisor, 32);
        sampler.on_time(9_000_000);
        assert_eq!(sampler.divisor, 1, "nothing was applied for a second");
        for _ in 0..3 * max {
            sampler.on_applied();
        }
        sampler.on_time(12_000_000);
        assert_eq!(sampler.divisor, 1, "the node was idle for more than a second");
    }

    #[test]
    fn nodes_with_different_loads_have_common_slots() {
        let busy = sampler(7, 18 * COMPLETE_SLOTS);
        let calm = sampler(7, 3 * COMPLETE_SLOTS);
        let sampled = |sampler: Sampler| {
            (0..1000).filter(move |slot| sampler.includes(Topic::Slot(Slot(*slot)))).collect::<Vec<_>>()
        };
        assert_eq!((sampled(busy).len(), sampled(calm).len()), (4, 32));
        assert!(sampled(busy).iter().all(|slot| sampled(calm).contains(slot)));
        assert!(busy.includes(Topic::Other));
        assert!(!busy.includes(Topic::Heartbeat));
    }
}
