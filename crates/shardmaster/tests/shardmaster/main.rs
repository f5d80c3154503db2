//! Tests of the shardmaster's state machine and of its plans.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod commands;
mod common;
mod fuzz;
mod histories;
mod leaders;
mod members;
mod moves;
mod placement;
mod rebalance;
mod small_moves;
mod snapshots;
mod suspensions;
mod tenants;
