//! Estimates how much the clocks of nodes differ.
//!
//! Two nodes that exchange messages measure each way by both clocks. If the shortest ways there and back take
//! equally long, half the difference of the two measurements is the difference of the clocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long a shortest way counts. Clocks drift, and delays change.
const WINDOW_US: u64 = 30_000_000;
/// An event that arrives after at most this time may come from a clock that is right.
const NEAR_US: i64 = 100_000;
/// Smaller differences between nodes are noise.
const CLOSE_US: i64 = 500;
/// Minimum change that is reported.
const REPORTED_US: i64 = 1000;

/// The clocks of all nodes, compared with that of this machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Clocks {
    /// From the time of an event by the clock of its node, to its arrival here.
    arrivals: BTreeMap<u32, Least>,
    /// From the sender's time of a message to the receiver's time, by sender and receiver.
    ways: BTreeMap<(u32, u32), Least>,
    /// The offset of each clock.
    ahead: BTreeMap<u32, i64>,
    /// The same, as reported.
    reported: BTreeMap<u32, i64>,
    is_new: bool,
}

/// The smallest value of the last one or two windows.
#[derive(Clone, Copy, Debug)]
struct Least {
    since: u64,
    now: i64,
    before: i64,
}

impl Least {
    /// Adds a value. Returns whether it is a new minimum.
    fn add(&mut self, time: u64, value: i64) -> bool {
        if time >= self.since.saturating_add(WINDOW_US) {
            *self = Least { since: time, now: value, before: self.now };
            return true;
        }
        let is_new = value < self.get();
        self.now = self.now.min(value);
        is_new
    }

    fn get(&self) -> i64 {
        self.now.min(self.before)
    }
}

fn add<K: Ord>(to: &mut BTreeMap<K, Least>, key: K, time: u64, value: i64) -> bool {
    let mut is_new = false;
    to.entry(key)
        .or_insert_with(|| {
            is_new = true;
            Least { since: time, now: value, before: i64::MAX }
        })
        .add(time, value)
        || is_new
}

/// `a - b`.
fn difference(a: u64, b: u64) -> i64 {
    i64::try_from(i128::from(a) - i128::from(b)).unwrap_or(if a > b { i64::MAX / 4 } else { i64::MIN / 4 })
}

impl Clocks {
    /// Returns the time of an event by the clock of this machine.
    pub(super) fn correct(&mut self, now_us: u64, node: u32, unix_us: u64) -> u64 {
        if add(&mut self.arrivals, node, now_us, difference(now_us, unix_us)) {
            self.is_new = true;
            if !self.ahead.contains_key(&node) {
                self.ahead.insert(node, self.by_arrival(node));
            }
        }
        let ahead = self.ahead.get(&node).copied().unwrap_or(0);
        unix_us.saturating_add_signed(-ahead)
    }

    /// Learns from a message, with both times as the clocks of the nodes show them.
    pub(super) fn message(&mut self, time: u64, from: u32, to: u32, sent: u64, got: u64) {
        if from != to {
            self.is_new |= add(&mut self.ways, (from, to), time, difference(got, sent));
        }
    }

    /// Estimates all clocks again. Returns the nodes whose difference has changed noticeably.
    pub(super) fn settle(&mut self) -> Vec<(u32, i64)> {
        if !std::mem::take(&mut self.is_new) {
            return Vec::new();
        }
        let mut ahead: BTreeMap<u32, i64> = BTreeMap::new();
        let nodes: BTreeSet<u32> = self.arrivals.keys().copied().collect();
        for first in &nodes {
            if ahead.contains_key(first) {
                continue;
            }
            // The clock of one node is compared with that of this machine, and all others with their neighbours.
            ahead.insert(*first, self.by_arrival(*first));
            let mut known = VecDeque::from([*first]);
            while let Some(node) = known.pop_front() {
                for other in &nodes {
                    if !ahead.contains_key(other)
                        && let Some(difference) = self.between(node, *other)
                    {
                        ahead.insert(*other, ahead[&node] + difference);
                        known.push_back(*other);
                    }
                }
            }
        }
        self.ahead = ahead;
        let is_reported =
            |node: &u32, ahead: i64| (self.reported.get(node).unwrap_or(&0) - ahead).abs() < REPORTED_US;
        let changed: Vec<(u32, i64)> = self
            .ahead
            .iter()
            .filter(|(node, ahead)| !is_reported(node, **ahead))
            .map(|(n, a)| (*n, *a))
            .collect();
        self.reported.extend(changed.iter().copied());
        changed
    }

    /// Estimates a difference from the arrival of events. A delay up to `NEAR_US` may be a real one.
    fn by_arrival(&self, node: u32) -> i64 {
        let delay = self.arrivals.get(&node).map_or(0, Least::get);
        if (0..=NEAR_US).contains(&delay) { 0 } else { -delay }
    }

    /// The offset of the clock of `b` from that of `a`, if they have exchanged messages.
    fn between(&self, a: u32, b: u32) -> Option<i64> {
        let there = self.ways.get(&(a, b))?.get();
        let back = self.ways.get(&(b, a))?.get();
        let half = (there - back) / 2;
        Some(if there >= 0 && back >= 0 && half.abs() < CLOSE_US { 0 } else { half })
    }
}
