//! Models of the shipped code. A model checker visits all their states.
//!
//! - [`replicas`] has the replicas of one group, and [`lease`] the same with clocks;
//! - [`reduced`] has the runs of [`replicas`] in far fewer states, which makes five replicas affordable;
//! - [`wide`] has four or five replicas with all kinds of messages in fewer orders, and measures its [`coverage`];
//! - [`once`] has one group and its clients, and [`claims`] the same with a lock;
//! - [`expiry`] has a key that expires, while leaders change and its shard moves;
//! - [`watch`] has a client that follows the changes of a shard;
//! - [`handoff`] has two groups and the shardmaster, while a shard moves;
//! - [`txn`] has two groups and transactions over them, and [`bundle`] the same in bundles;
//! - [`cluster_snapshot`] has two groups, of which a cluster snapshot is taken (the models named `cut`);
//! - [`mirror`] has two clusters, and the processes that mirror one to the other;
//! - [`quota`] has two groups, a tenant, and the coordinators that grant its room;
//! - [`ranges`] has two groups, and a client that reads, pins or locks a range of both;
//! - [`pair`] has the two small protocols of the crate `replication`, which aren't shipped.
//!
//! Each is a [`search::World`], which says what a state is and what can happen in it, and has a file with its
//! bounds and one with its properties. [`catalog`] names the models, and [`check`] searches
//! one. [`counterexample`] writes a violation as a golden script. [`hashed`], [`memo`], [`network`] and [`steps`]
//! keep the search fast: states share their parts, and each step of the shipped code runs once.
//!
//! This crate contains no protocol: a replica does what `Replica::step` does, and a group does what `apply`,
//! `query`, `duties` and `txn_duties` of its state machine do. [`bugs`] has bugs in the code around them, to
//! show that the models can fail.

pub mod bugs;
pub mod bundle;
pub mod catalog;
pub mod check;
pub mod claims;
pub mod cluster_snapshot;
pub mod counterexample;
pub mod coverage;
pub mod expiry;
mod explorer;
pub mod groups;
pub mod handoff;
pub mod hashed;
pub mod kind;
pub mod lease;
pub mod memo;
pub mod mirror;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod network;
pub mod once;
pub mod pair;
pub mod quota;
pub mod ranges;
pub mod reduced;
pub mod reference;
pub mod replicas;
pub mod search;
pub mod steps;
pub mod txn;
pub mod watch;
pub mod wide;
