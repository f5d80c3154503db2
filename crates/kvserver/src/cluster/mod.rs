//! The cluster as a whole: the routing table, the replicas that this node hosts, the shardmaster's service,
//! rebalancing, the distribution of leaders, and changes of members.

pub(crate) mod balance;
pub(crate) mod cuts;
pub(crate) mod directory;
pub(crate) mod hosting;
pub(crate) mod leaders;
pub(crate) mod members;
pub(crate) mod shardmaster;
