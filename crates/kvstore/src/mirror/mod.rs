//! Finds the differences that bring a copy of a cluster up to date. No write passes through this module.
//!
//! The *records* of a shard are its pairs, with versions and deadlines, and its session rows. There are two ways to find
//! those that differ, and both read cluster snapshots:
//!
//! - [`MirrorQuery::Delta`] compares a group's part of two cluster snapshots. It skips the tree nodes that both share, so
//!   its time depends on the number of changes, and writes need no bookkeeping.
//! - Without a common base, shards with different digests are read as hashes, which a [`Comparison`] matches.
//!
//! Neither includes the writes that a committed transaction hasn't installed yet. The snapshot's
//! [`Manifest`](crate::cluster_snapshot::Manifest) has those.

mod comparison;
mod query;
mod read;

pub use comparison::{Comparison, Difference, Side};
pub use query::{MirrorAnswer, MirrorQuery, RecordKey};

pub(crate) use read::read;
