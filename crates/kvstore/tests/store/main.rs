//! Tests of a single store through its public interface: operations, sessions, snapshots, scans and
//! transactions. Several groups are tested by the scripts in `tests/golden/shard` and by the random ones in
//! `testing/scripted`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod common;

mod backlog;
mod backups;
mod bundles;
mod closed_groups;
mod deadlines;
mod decoders;
mod draining;
mod exactly_once;
mod expiry;
mod large_transactions;
mod mirror;
mod moves;
mod operations;
mod quotas;
mod ranges;
mod read_keys;
mod read_only;
mod room;
mod salvage;
mod scan;
mod scan_reference;
mod snapshots;
mod transactions;
mod watching;
mod work;
