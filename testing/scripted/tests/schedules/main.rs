//! Random schedules of one group, of shard moves and of transactions.

mod random;
mod shards;
mod transactions;
