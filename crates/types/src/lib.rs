//! The language of the store: what clients and groups send to a group, and what it answers. A client needs these types,
//! but no state machine. The crate does no I/O and reads no clock.
//!
//! - `ids`, `key`, `range`, `usage`, `limits`: shards, keys, ranges, sizes and their limits.
//! - `command`, `txn`: the writes of clients, and the replies.
//! - `query`: reads and their answers.
//! - `reader`: combines the answers of several groups into a read of one moment. Clients and nodes run it.
//! - `entry`, `orders`, `handoff`, `session`, `pins`: the commands that groups send, such as those of a shard's move.
//! - `watch`, `cluster_snapshot`, `backup`, `mirror`, `tenants`, `quota`: the messages of the optional features.
//!
//! Logs and snapshots store most of these types, so their encoding never changes.

pub mod backup;
pub mod cluster_snapshot;
pub mod command;
pub mod entry;
pub mod handoff;
pub mod ids;
pub mod key;
pub mod limits;
pub mod mirror;
pub mod orders;
pub mod pins;
pub mod query;
pub mod quota;
pub mod range;
pub mod reader;
pub mod session;
pub mod tenants;
pub mod txn;
pub mod usage;
pub mod watch;
