//! Statistics of the calls to this node, for metrics, traces and for rebalancing.

mod activity;
pub(crate) mod calls;
pub(crate) mod cost;
pub(crate) mod counters;
mod latency;
pub(crate) mod lock_call;
pub(crate) mod spans;
pub(crate) mod usage;

use crate::stats::activity::Activity;
use crate::stats::calls::Calls;
use crate::stats::counters::{Loads, Outcomes, Traffic};
use crate::stats::latency::Latencies;
use crate::stats::spans::Spans;
use crate::stats::usage::UsageStats;

/// The statistics of a node.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) traffic: Traffic,
    pub(crate) activity: Activity,
    pub(crate) calls: Calls,
    pub(crate) spans: Spans,
    pub(crate) outcomes: Outcomes,
    pub(crate) loads: Loads,
    /// The reads that this node has answered as a follower.
    pub(crate) follower_loads: Loads,
    pub(crate) latencies: Latencies,
    pub(crate) usage: UsageStats,
}
