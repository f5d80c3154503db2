//! The shipped core under scripts: replicas, groups and the shardmaster on networks, disks and clocks that a
//! test controls.
//!
//! - [`group`] runs the replicas of one group, and checks P0 to P7 after every step;
//! - [`net`] carries their messages one by one, for [`script`], the language of the golden scripts about
//!   consensus;
//! - [`random`] generates whole runs of a group from a seed: faults, clients, clocks;
//! - [`walk`] searches for scripts that violate a property, with short runs that resume from rare situations;
//! - [`shard`] does all this for groups whose shards move, with a language of its own, and checks P7 to P10;
//! - [`replication`] is the language of scripts about the two small protocols of the package `replication`;
//! - [`specification`] compares replicas with the specification that `model/proof` proves correct;
//! - [`violation`] is the result of a failed check, with its evidence;
//! - [`mutants`] and [`budget`] are for command lines that switch seeded bugs on or limit the time of a
//!   search.
//!
//! Nothing here has a protocol of its own. Every effect comes from [`paxos::Replica::step`], or from a state
//! machine that applies an entry.

pub mod budget;
pub mod checker;
pub mod command;
pub mod disk;
pub mod golden;
pub mod group;
pub mod mutants;
pub mod net;
pub mod queue;
pub mod random;
pub mod replication;
pub mod script;
pub mod shard;
pub mod specification;
pub mod violation;
pub mod walk;
mod words;

// The types of both appear in the interface of this crate.
pub use ::history::{self, prng};
