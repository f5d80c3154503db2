//! Statistics of the calls to this node, for metrics and for rebalancing.

pub(crate) mod counters;
mod latency;

use crate::stats::counters::{Loads, Outcomes, Traffic};
use crate::stats::latency::Latencies;

/// The statistics of a node.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) traffic: Traffic,
    pub(crate) outcomes: Outcomes,
    pub(crate) loads: Loads,
    pub(crate) latencies: Latencies,
}
