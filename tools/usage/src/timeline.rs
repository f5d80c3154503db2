//! Gives each sample its time. The uptimes of the nodes decide the order and the distances, so a collector's clock that
//! jumps changes no total. The median of that clock only dates each chain of samples that uptimes connect.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use crate::sample::Identity;

pub(crate) const MINUTE_MS: i64 = 60_000;
/// Number of equal parts of a period, each of which is a point in the charts.
pub(crate) const POINTS: usize = 120;

/// Times with the indexes of their samples, in order.
type Chain = Vec<(i64, usize)>;

/// Orders samples of one cluster.
pub(crate) fn order(samples: &[Identity]) -> Chain {
    let mut chains = chains(samples);
    chains.sort();
    // Only the numbers of boots order the samples around a restart of all nodes.
    let precedes = |a: &Chain, b: &Chain| {
        let a = &samples[a[0].1].nodes;
        let b = &samples[b[0].1].nodes;
        a.iter().any(|a| b.iter().any(|b| a.node == b.node && a.boot < b.boot))
    };
    for mut at in 1..chains.len() {
        while at > 0 && precedes(&chains[at], &chains[at - 1]) {
            chains.swap(at, at - 1);
            at -= 1;
        }
    }
    let mut ordered = Chain::new();
    for (at, chain) in chains.iter().enumerate() {
        let (first_ms, first) = chain[0];
        let uptime_ms = samples[first].nodes.iter().map(|node| node.uptime_ms).min().unwrap_or(0);
        let before = ordered.last().filter(|_| precedes(&chains[at - 1], chain));
        let shift_ms = before.map_or(0, |(last_ms, _)| (last_ms + uptime_ms - first_ms).max(0));
        ordered.extend(chain.iter().map(|(ms, index)| (ms + shift_ms, *index)));
    }
    ordered.sort_unstable();
    ordered
}

/// Follows the uptime of the lowest node. Distances of hours come last, because the nodes' clocks drift apart.
fn chains(samples: &[Identity]) -> Vec<Chain> {
    let neighbours = neighbours(samples);
    let mut is_placed = vec![false; samples.len()];
    let mut chains = Vec::new();
    for first in 0..samples.len() {
        let mut chain = Chain::new();
        let mut next = BinaryHeap::from([(Reverse((0, 0)), 0, first)]);
        while let Some((_, ms, index)) = next.pop() {
            if !std::mem::replace(&mut is_placed[index], true) {
                chain.push((ms, index));
                let open = neighbours[index].iter().filter(|(_, _, other)| !is_placed[*other]);
                for &(node, step_ms, other) in open {
                    let hours = step_ms.abs() / (60 * MINUTE_MS);
                    next.push((Reverse((hours, node)), ms + step_ms, other));
                }
            }
        }
        if let Some(offset_ms) = quantile(chain.iter().map(|(ms, index)| samples[*index].taken_ms - ms), 50) {
            chain.sort_unstable();
            chains.push(chain.into_iter().map(|(ms, index)| (ms + offset_ms, index)).collect());
        }
    }
    chains
}

/// The neighbours of each sample within a boot: the node, the distance in ms, and the index.
fn neighbours(samples: &[Identity]) -> Vec<Vec<(u32, i64, usize)>> {
    let mut boots: BTreeMap<(u32, u64), Chain> = BTreeMap::new();
    for (index, sample) in samples.iter().enumerate() {
        for node in &sample.nodes {
            boots.entry((node.node, node.boot)).or_default().push((node.uptime_ms, index));
        }
    }
    let mut neighbours = vec![Vec::new(); samples.len()];
    for ((node, _), mut boot) in boots {
        boot.sort_unstable();
        for &[(a_ms, a), (b_ms, b)] in boot.array_windows() {
            neighbours[a].push((node, b_ms - a_ms, b));
            neighbours[b].push((node, a_ms - b_ms, a));
        }
    }
    neighbours
}

fn quantile(values: impl Iterator<Item = i64>, percent: usize) -> Option<i64> {
    let mut values: Vec<i64> = values.collect();
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) * percent / 100).copied()
}

/// The time from the first sample of a report to the last.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Period {
    pub(crate) start_ms: i64,
    pub(crate) end_ms: i64,
    /// Maximum distance of two samples without a gap.
    pub(crate) step_ms_max: i64,
}

impl Period {
    /// Returns `None` if no time passes between the samples.
    pub(crate) fn of(ordered: &[(i64, usize)]) -> Option<Period> {
        let start_ms = ordered.first()?.0;
        let end_ms = ordered.last()?.0;
        // With a second collector, half of the steps may be very short.
        let usual_ms = quantile(ordered.array_windows().map(|[a, b]| b.0 - a.0), 75)?;
        let step_ms_max = usual_ms.clamp(MINUTE_MS, 15 * MINUTE_MS) * 3 / 2;
        (start_ms < end_ms).then_some(Period { start_ms, end_ms, step_ms_max })
    }

    pub(crate) fn length_ms(&self) -> i64 {
        self.end_ms - self.start_ms
    }

    /// The points that a time overlaps, each with the overlap in ms.
    pub(crate) fn overlaps(&self, time: Range<i64>) -> impl Iterator<Item = (usize, f64)> {
        let width = self.length_ms() as f64 / POINTS as f64;
        let [from, to] = [time.start, time.end].map(|ms| (ms - self.start_ms) as f64 / width);
        let points = from as usize..(to.ceil() as usize).min(POINTS);
        points.map(move |point| (point, (to.min(point as f64 + 1.0) - from.max(point as f64)) * width))
    }
}
