//! `group`, `shard`, `config`, `migration` and `rebalance`: manage the assignment of shards to groups, and
//! the moves that it causes.

pub(crate) mod change;
pub(crate) mod config;
pub(crate) mod group;
mod group_add;
pub(crate) mod migration;
pub(crate) mod rebalance;
pub(crate) mod shard;
