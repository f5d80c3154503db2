//! The replicated state machine of the key-value store. The crate does no I/O and reads no clock, so the same
//! code runs in nodes, in the simulator and in models.
//!
//! The requests, replies and limits are in the package `types`, which clients use, too. The modules here form layers. From the
//! bottom up:
//!
//! - `key`, `btree`: stored keys, and the ordered map of a shard.
//! - `removals`, `pins`: the last removed keys, and the clones of ranges. Reads need them, and they aren't replicated.
//! - `digest`: the incremental state hash.
//! - `pacer`: congestion control for imports, bulk deletes and shard moves. It isn't replicated.
//! - `session`: the session table, which makes requests take effect at most once.
//! - `legacy`: the rules that only old logs need.
//! - `entry`: the log entries that don't come from clients.
//! - `shard`: one shard with its data, sessions and transactions.
//! - `handoff::state`: a group's state for one shard, and the phases of a move.
//! - `store`: the state of a group, with a state for each shard.
//! - `growth`: checks the growth by a write against the room that the leader has measured.
//! - `work`: finds the stored values that a request uses, which bound the size of a batch.
//! - `backlog`: finishes overdue work, such as dropping expired sessions.
//! - `txn::admit`, `txn::bundle`, `txn::commit`, `handoff::apply`: apply transactions and moves to a store.
//! - `scan`, `read_keys`, `read_range`, `snapshot`: answer reads of keys, and convert a store to pages and back.
//! - `prefetch`: loads what the next requests need into the processor's cache.
//! - `apply`: applies the log entries of a shard group.
//! - `concerns`: answers the questions of a node's policies, such as which reads must wait.
//! - `explain`: describes log entries as text.
//! - `machine`: the state machine of any group, either a store or the shardmaster.
//! - `salvage`: finds the records in the last states of groups that lost their majority.
//! - `routing`, `genesis`: the first assignment of shards to groups, and the initial state of a cluster.
//!
//! The optional features are in `extensions`. The modules above use only the hooks that `extensions/mod.rs` lists,
//! and the data that `extensions/types.rs` lists.

mod apply;
mod backlog;
mod btree;
mod concerns;
mod digest;
pub mod entry;
pub mod explain;
mod extensions;
pub mod genesis;
mod growth;
pub mod handoff;
pub mod key;
mod legacy;
pub mod machine;
pub mod pacer;
pub mod pins;
mod prefetch;
mod read_keys;
mod read_range;
mod removals;
pub mod routing;
pub mod salvage;
mod scan;
mod session;
mod shard;
mod snapshot;
pub mod store;
pub mod txn;
mod work;

pub use extensions::watch::resync;
pub use extensions::{backup, cluster_snapshot, mirror, quota};
pub use types::watch::cursor;
pub use types::{command, limits, query, range, reader, usage};
