//! Operations: status, readiness, metrics, the trace, and faults for tests.

mod activity;
pub(crate) mod admin;
pub(crate) mod counters;
pub(crate) mod failpoints;
mod last_write;
pub(crate) mod latency;
pub(crate) mod metrics;
pub(crate) mod readiness;
pub(crate) mod trace;
