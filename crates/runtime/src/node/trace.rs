//! The live trace: reports what the replicas of a node do. Nothing is described while nobody reads.
//!
//! A reader gets all events, or a *sample*: no heartbeats, no reads and, under load, only the events of some
//! slots. These are the slots that are divisible by a power of two, which grows with the load. Each node
//! chooses its own one, without any messages. The slots that are divisible by the largest of them are in the
//! samples of all nodes, so that a reader of several nodes gets all events of these slots.

use std::fmt;
use std::sync::{Arc, OnceLock};

use paxos::ids::{GroupId, NodeId, Slot};
use paxos::trace::{Event, Topic};
use tokio::sync::broadcast::{self, error::RecvError};

/// Up to this number of slots per second, over all groups, a sample contains all of them.
const COMPLETE_SLOTS: u64 = 128;
/// Maximum number of slots per second in the sample of a busier node. The console draws one write at a time, and
/// each further slot costs the nodes and the console processor time that writes need.
const SAMPLED_SLOTS: u64 = 16;

/// An event of a replica on this node. Its text is `g1 n2 write Accepted b1.3 s4 put "a" (1 B)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceLine {
    /// The node's wall clock, in µs since 1970.
    pub unix_us: u64,
    /// The group of the replica.
    pub group: GroupId,
    /// This node.
    pub node: NodeId,
    /// The subject of the event.
    pub topic: Topic,
    /// The event.
    pub event: Arc<Event>,
    /// The sample contains only the slots that are divisible by this number.
    pub slot_divisor: u64,
}

impl fmt::Display for TraceLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.group, self.node, self.event)
    }
}

/// Sends the lines of a trace to its readers.
#[derive(Debug)]
pub struct Trace {
    /// The first reader creates a channel, because its buffer takes more than a MiB.
    all: OnceLock<broadcast::Sender<TraceLine>>,
    sample: OnceLock<broadcast::Sender<TraceLine>>,
    lines_max: usize,
    /// Every reader has a clone. Counting them takes no lock, and is done in every step.
    readers: Arc<()>,
}

impl Trace {
    /// Creates a trace without readers. A reader that falls behind by more than `lines_max` lines loses some.
    pub fn new(lines_max: usize) -> Trace {
        Trace { all: OnceLock::new(), sample: OnceLock::new(), lines_max, readers: Arc::default() }
    }

    /// Adds a reader of all lines or of the sample.
    pub fn read(&self, sampled: bool) -> TraceReader {
        let lines = if sampled { &self.sample } else { &self.all };
        let lines = lines.get_or_init(|| broadcast::Sender::new(self.lines_max));
        TraceReader { lines: lines.subscribe(), _counted: self.readers.clone() }
    }

    /// Whether there are readers.
    pub(super) fn is_read(&self) -> bool {
        Arc::strong_count(&self.readers) > 1
    }

    /// Sends a line to the readers that want it. Doesn't create the line if there is none.
    pub fn send(&self, in_sample: bool, line: impl FnOnce() -> TraceLine) {
        let is_read = |lines: &&broadcast::Sender<TraceLine>| lines.receiver_count() > 0;
        let all = self.all.get().filter(is_read);
        let sample = self.sample.get().filter(|lines| in_sample && is_read(lines));
        if all.is_some() || sample.is_some() {
            let line = line();
            // It is no error if the last reader has just left.
            let _readers = sample.map(|lines| lines.send(line.clone()));
            let _readers = all.map(|lines| lines.send(line));
        }
    }
}

/// A reader of a trace.
#[derive(Debug)]
pub struct TraceReader {
    lines: broadcast::Receiver<TraceLine>,
    /// By the number of clones, the node sees that somebody reads.
    _counted: Arc<()>,
}

impl TraceReader {
    /// Waits for the next line.
    ///
    /// # Errors
    /// [`RecvError::Lagged`] with the number of lines that this reader has lost because it was too slow,
    /// [`RecvError::Closed`] once the node has ended.
    pub async fn next(&mut self) -> Result<TraceLine, RecvError> {
        self.lines.recv().await
    }
}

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
        let (busy, calm) = (sampler(7, 18 * COMPLETE_SLOTS), sampler(7, 3 * COMPLETE_SLOTS));
        let sampled = |sampler: Sampler| {
            (0..1000).filter(move |slot| sampler.includes(Topic::Slot(Slot(*slot)))).collect::<Vec<_>>()
        };
        assert_eq!((sampled(busy).len(), sampled(calm).len()), (4, 32));
        assert!(sampled(busy).iter().all(|slot| sampled(calm).contains(slot)));
        assert!(busy.includes(Topic::Other) && !busy.includes(Topic::Heartbeat));
    }

    #[test]
    fn lines_are_made_only_for_those_who_want_them() {
        let trace = Trace::new(16);
        let line = || TraceLine {
            unix_us: 1,
            group: GroupId(1),
            node: NodeId(2),
            topic: Topic::Other,
            event: Arc::new(Event::Other("start".to_string())),
            slot_divisor: 1,
        };
        let never = || -> TraceLine { panic!("nobody wants it") };
        assert!(!trace.is_read());
        trace.send(true, never);
        let mut sample = trace.read(true);
        assert!(trace.is_read());
        trace.send(false, never);
        trace.send(true, line);
        assert_eq!(sample.lines.try_recv().unwrap().to_string(), "g1 n2 start");
        let mut all = trace.read(false);
        trace.send(false, line);
        assert!(all.lines.try_recv().is_ok() && sample.lines.try_recv().is_err());
        drop((all, sample));
        assert!(!trace.is_read());
        trace.send(true, never);
    }
}
