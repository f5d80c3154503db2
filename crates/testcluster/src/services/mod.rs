//! Tests of a [`service::App`] on simulated machines, which run the same nodes and clients as production.

mod audited;
mod check;
mod cluster;
mod determinism;
mod faults;

pub use check::{ServiceCheck, ServiceReport, Violation};
pub use cluster::TestService;
