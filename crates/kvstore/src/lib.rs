//! The replicated state machine of the key-value store. The crate does no I/O and reads no clock, so the same
//! code runs in nodes, in the simulator and in models.
//!
//! The modules form layers. From the bottom up:
//!
//! - `limits`: the replicated limits and the maximum sizes.
//! - `key`, `usage`, `btree`: keys, their shards and sizes, and the ordered map of a shard.
//! - `digest`: the incremental state hash.
//! - `pacer`: congestion control for imports, bulk deletes and shard moves. It isn't replicated.
//! - `cursor`: the position of a watching client.
//! - `changelog`: the recent changes of a watched shard.
//! - `txn::language`, `txn::messages`: the transactions that clients send, and the messages of two-phase
//!   commit.
//! - `command`: the write requests of clients, and the replies.
//! - `session`: the session table, which makes requests take effect at most once.
//! - `handoff::messages`: the messages that move a shard between groups.
//! - `entry`: the log entries that don't come from clients.
//! - `query`: reads and their answers.
//! - `resync`: the changes that a watcher needs after it has read a shard page by page.
//! - `shard`: one shard with its data, sessions and transactions.
//! - `handoff::slot`: a group's state for one shard, and the phases of a move.
//! - `store`: the state of a group, with a slot for each shard.
//! - `quota`: the allowances of tenants, and their usage.
//! - `txn::commit`, `handoff::apply`: apply the commands of transactions and of moves to a store.
//! - `expiry`: removes expired keys.
//! - `watch`: turns the changelogs of shards on and off, and answers reads of changes.
//! - `mirror`: the roles of mirrored shards, and the rounds that keep a second cluster up to date.
//! - `cluster_snapshot`: the state of all groups at one moment.
//! - `backup`: the contents of a backup, and how groups load them.
//! - `scan`, `snapshot`: answer reads of keys, and convert a store to pages and back.
//! - `apply`: applies the log entries of a shard group.
//! - `explain`: describes log entries as text.
//! - `machine`: the state machine of any group, either a store or the shardmaster.
//! - `salvage`: finds the records in the last states of groups that lost their majority.
//! - `routing`, `genesis`: the first assignment of shards to groups, and the initial state of a cluster.

mod apply;
pub mod backup;
mod btree;
mod changelog;
pub mod cluster_snapshot;
pub mod command;
pub mod cursor;
mod digest;
pub mod entry;
mod expiry;
pub mod explain;
pub mod genesis;
pub mod handoff;
pub mod key;
pub mod limits;
pub mod machine;
pub mod mirror;
pub mod pacer;
pub mod query;
pub mod quota;
pub mod resync;
pub mod routing;
pub mod salvage;
mod scan;
mod session;
mod shard;
mod snapshot;
pub mod store;
pub mod txn;
pub mod usage;
mod watch;
