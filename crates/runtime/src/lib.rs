//! The server runtime around the replicas of a node: write-ahead log, checkpoints, peer connections, timers
//! and node identity.
//!
//! One thread runs the network and the steps of all replicas of a node. Another thread syncs the log. Bulk
//! work (checkpoints, snapshots, freeing large values) runs on background threads.

mod checkpoint;
pub mod env;
#[cfg(any(test, feature = "mutants"))]
pub mod fault_tests;
mod file_format;
pub mod fs;
pub mod genesis;
pub mod histogram;
#[cfg(test)]
mod hostile;
pub mod hosting;
pub mod identity;
pub mod log;
pub mod node;
pub mod observe;
pub mod options;
mod peers;
mod record;
mod routing_file;
pub mod salvage;
mod system;
pub mod transport;
pub mod upgrade;

pub use node::api;
