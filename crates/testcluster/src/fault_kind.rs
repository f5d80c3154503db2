//! The kinds of faults, the set of faults in force, and the part of them that each node must apply.
//!
//! Both ends of a cut link drop its messages. If one of them restarts and hasn't received its faults yet, the
//! other one still keeps the link cut.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use wire::v1::{Faults, SlowLink};

/// The steps of a transaction over several groups at which a node can be made to end. The first four are
/// steps of the node that leads the coordinator's group, the others of a node that leads a participant's
/// group.
pub const TXN_STEPS: [&str; 8] = [
    "begun",
    "prepared",
    "decided",
    "told",
    "prepare-received",
    "prepare-logged",
    "decide-received",
    "decide-logged",
];

/// A fault and the nodes that it hits. The faults in force add up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The node is down. When it crashes, a simulated disk may lose or tear unsynced data.
    Crash(u32),
    /// The node is stopped while its clock keeps running.
    Pause(u32),
    /// The node ends when it reaches this step of a transaction, one of [`TXN_STEPS`].
    CrashAt(u32, String),
    /// The next sync of the node's disk fails, which ends the node.
    FailSync(u32),
    /// No sync of the node's disk completes.
    StallDisk(u32),
    /// The node's disk has only this number of bytes left.
    FillDisk(u32, u64),
    /// The node's clock is fast by this number of parts per million, or slow if it is negative.
    SkewClock(u32, i32),
    /// Messages between the two sides are lost.
    Partition(BTreeSet<u32>, BTreeSet<u32>),
    /// Messages from one node to another are lost.
    OneWay {
        /// The sender.
        from: u32,
        /// The receiver.
        to: u32,
    },
    /// Connections between the two sides break, and new ones can't be made.
    Sever(BTreeSet<u32>, BTreeSet<u32>),
    /// Data from one node to another is held back until the fault ends.
    Clog {
        /// The sender.
        from: u32,
        /// The receiver.
        to: u32,
    },
    /// Messages between two nodes take longer.
    Slow {
        /// One of the nodes.
        a: u32,
        /// The other node.
        b: u32,
        /// The additional delay in each direction.
        delay: Duration,
    },
    /// This percentage of all messages between nodes is lost.
    Lossy(u32),
    /// This percentage of all messages between replicas arrives twice.
    Doubled(u32),
    /// This percentage of all messages between replicas is overtaken by later ones.
    Shuffled(u32),
}

/// The faults in force, by their numbers.
pub type InForce = BTreeMap<u64, FaultKind>;

/// Links from a node to another one.
type Pairs = BTreeSet<(u32, u32)>;

/// The links that the faults in force affect.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links {
    /// The nodes drop messages on these.
    lost: Pairs,
    pub(crate) severed: Pairs,
    pub(crate) clogged: Pairs,
    /// The additional delay.
    pub(crate) slow: BTreeMap<(u32, u32), Duration>,
}

impl Links {
    pub(crate) fn of(faults: &InForce) -> Links {
        let mut links = Links::default();
        for kind in faults.values() {
            match kind {
                FaultKind::Partition(a, b) => links.lost.extend(between(a, b)),
                FaultKind::OneWay { from, to } => links.lost.extend([(*from, *to)]),
                FaultKind::Sever(a, b) => links.severed.extend(between(a, b)),
                FaultKind::Clog { from, to } => links.clogged.extend([(*from, *to)]),
                FaultKind::Slow { a, b, delay } => {
                    for link in [(*a, *b), (*b, *a)] {
                        let slowest = links.slow.entry(link).or_default();
                        *slowest = (*delay).max(*slowest);
                    }
                }
                _ => {}
            }
        }
        links
    }

    /// Whether two nodes can't communicate in at least one direction.
    pub(crate) fn are_cut(&self, a: u32, b: u32) -> bool {
        let cut = [&self.lost, &self.severed, &self.clogged];
        cut.iter().any(|pairs| pairs.contains(&(a, b)) || pairs.contains(&(b, a)))
    }
}

/// Returns all links between two sides, in both directions.
fn between(a: &BTreeSet<u32>, b: &BTreeSet<u32>) -> impl Iterator<Item = (u32, u32)> {
    a.iter().flat_map(|a| b.iter().flat_map(move |b| [(*a, *b), (*b, *a)]))
}

impl FaultKind {
    /// Returns the nodes that the fault names.
    pub fn nodes(&self) -> Vec<u32> {
        match self {
            FaultKind::Crash(node)
            | FaultKind::Pause(node)
            | FaultKind::CrashAt(node, _)
            | FaultKind::FailSync(node)
            | FaultKind::StallDisk(node)
            | FaultKind::FillDisk(node, _)
            | FaultKind::SkewClock(node, _) => vec![*node],
            FaultKind::Partition(a, b) | FaultKind::Sever(a, b) => a.union(b).copied().collect(),
            FaultKind::OneWay { from: a, to: b }
            | FaultKind::Clog { from: a, to: b }
            | FaultKind::Slow { a, b, .. } => vec![*a, *b],
            FaultKind::Lossy(_) | FaultKind::Doubled(_) | FaultKind::Shuffled(_) => Vec::new(),
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FaultKind::Crash(node) => write!(f, "node {node} is down"),
            FaultKind::Pause(node) => write!(f, "node {node} stands still"),
            FaultKind::CrashAt(node, step) => write!(f, "node {node} ends at step {step}"),
            FaultKind::FailSync(node) => write!(f, "a sync of node {node} fails"),
            FaultKind::StallDisk(node) => write!(f, "the disk of node {node} stalls"),
            FaultKind::FillDisk(node, free) => {
                write!(f, "the disk of node {node} has room for {free} bytes")
            }
            FaultKind::SkewClock(node, ppm) => write!(f, "the clock of node {node} is off by {ppm} ppm"),
            FaultKind::Partition(a, b) => write!(f, "{a:?} and {b:?} are cut from each other"),
            FaultKind::OneWay { from, to } => write!(f, "what node {from} says to node {to} is lost"),
            FaultKind::Sever(a, b) => write!(f, "{a:?} and {b:?} can't connect"),
            FaultKind::Clog { from, to } => write!(f, "what node {from} sends to node {to} is held back"),
            FaultKind::Slow { a, b, delay } => write!(f, "{delay:?} of delay between nodes {a} and {b}"),
            FaultKind::Lossy(percent) => write!(f, "{percent} % of all messages between nodes are lost"),
            FaultKind::Doubled(percent) => write!(f, "{percent} % of all messages between nodes come twice"),
            FaultKind::Shuffled(percent) => {
                write!(f, "{percent} % of all messages between nodes are overtaken by others")
            }
        }
    }
}

/// Returns the faults that a node must apply itself.
pub(crate) fn faults_of(node: u32, faults: &InForce) -> Faults {
    let links = Links::of(faults);
    let slow = links.slow.iter().filter(|((from, _), _)| *from == node).map(|((_, to), delay)| SlowLink {
        node: *to,
        delay_ms: u32::try_from(delay.as_millis()).unwrap_or(u32::MAX),
    });
    let mut own = Faults {
        enabled: true,
        mute_to: links.lost.iter().filter(|(from, _)| *from == node).map(|(_, to)| *to).collect(),
        deaf_to: links.lost.iter().filter(|(_, to)| *to == node).map(|(from, _)| *from).collect(),
        slow: slow.collect(),
        ..Faults::default()
    };
    for kind in faults.values() {
        match kind {
            FaultKind::CrashAt(at, step) if *at == node => own.crash_at.clone_from(step),
            FaultKind::Lossy(percent) => own.loss_percent = own.loss_percent.max(*percent),
            FaultKind::Doubled(percent) => own.doubled_percent = own.doubled_percent.max(*percent),
            FaultKind::Shuffled(percent) => own.shuffled_percent = own.shuffled_percent.max(*percent),
            _ => {}
        }
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_force(kinds: &[FaultKind]) -> InForce {
        (0..).zip(kinds.iter().cloned()).collect()
    }

    fn is_reachable(faults: &InForce, from: u32, to: u32) -> bool {
        !faults_of(from, faults).mute_to.contains(&to) && !faults_of(to, faults).deaf_to.contains(&from)
    }

    #[test]
    fn faults_combine_and_heal_independently() {
        let cut = FaultKind::Partition([1].into(), [2, 3].into());
        let mut faults = in_force(&[cut.clone(), FaultKind::Partition([1].into(), [3].into())]);
        assert!(!is_reachable(&faults, 1, 2));
        assert!(!is_reachable(&faults, 3, 1));
        assert!(is_reachable(&faults, 2, 3));
        assert_eq!(faults_of(1, &faults).deaf_to, [2, 3], "each once");
        faults.remove(&0);
        assert!(is_reachable(&faults, 1, 2));
        assert!(!is_reachable(&faults, 1, 3));
    }

    #[test]
    fn one_way_loses_one_direction() {
        let faults = in_force(&[FaultKind::OneWay { from: 1, to: 2 }]);
        assert!(!is_reachable(&faults, 1, 2));
        assert!(is_reachable(&faults, 2, 1));
        assert!(is_reachable(&faults, 1, 3));
        let links = Links::of(&faults);
        assert!(links.are_cut(1, 2));
        assert!(links.are_cut(2, 1));
        assert!(!links.are_cut(1, 3));
    }

    #[test]
    fn of_two_delays_and_two_losses_the_larger_counts() {
        let slow = |ms| FaultKind::Slow { a: 1, b: 2, delay: Duration::from_millis(ms) };
        let faults = in_force(&[slow(50), slow(20), FaultKind::Lossy(5), FaultKind::Lossy(9)]);
        assert_eq!(faults_of(2, &faults).slow, [SlowLink { node: 1, delay_ms: 50 }]);
        assert_eq!((faults_of(3, &faults).loss_percent, faults_of(3, &faults).slow.len()), (9, 0));
    }
}
