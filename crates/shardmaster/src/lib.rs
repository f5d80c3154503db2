//! The shardmaster. It manages the desired and the actual group of each shard, and the moves between them.
//!
//! It is a deterministic state machine without I/O, and is replicated like the state of any other group.
//! Models and simulations run the same code.

mod apply;
pub mod balance;
mod change;
pub mod command;
mod dedup;
pub mod duties;
pub mod group;
pub mod history;
pub mod ids;
pub mod invariants;
pub mod leaders;
pub mod limits;
pub mod master;
pub mod members;
mod membership;
pub mod moves;
pub mod orders;
pub mod placement;
pub mod query;
pub mod rebalance;
mod reconcile;
pub mod refusal;
mod snapshot;
pub mod tenants;
