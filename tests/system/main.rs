//! Tests of whole clusters: as processes, in the process of the test, or simulated. They are one binary, because each
//! further one would link the server again.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod backup;
mod batches;
mod bulk;
mod bundles;
mod bursts;
mod calls;
mod check;
mod cli;
mod compatibility;
mod credentials;
mod divergence;
mod embedded;
mod endpoints;
mod endurance;
mod exposure;
mod forwarded_port;
mod full_store;
mod guarantees;
mod holders;
mod interface;
mod large_transactions;
mod large_values;
mod lifecycle;
mod limits;
mod members;
mod metrics;
mod mirror;
mod months;
mod moves;
mod nemesis;
mod non_members;
mod outside;
mod ports;
mod read_keys;
mod relay;
mod replacements;
mod retries;
mod roles;
mod rotation;
mod salvage;
mod scaling;
mod security;
mod sharded;
mod short_terms;
mod situations;
mod small_limits;
mod strangers;
mod tenants;
mod threads;
mod tour;
mod transactions;
mod turns;
mod upgrade;
mod usage;
mod watch;

/// The exit code as a shell reports it: 128 plus the number of a signal that ended the process.
fn exit_code(status: std::process::ExitStatus) -> Option<i32> {
    use std::os::unix::process::ExitStatusExt as _;
    status.code().or(status.signal().map(|signal| 128 + signal))
}
