//! The cluster as a whole: the routing table, the replicas that this node hosts, the shardmaster's service,
//! rebalancing, the distribution of leaders and replicas, changes of members, and the size of histories.

pub(crate) mod balance;
pub(crate) mod cuts;
pub(crate) mod directory;
pub(crate) mod histories;
pub(crate) mod hosting;
pub(crate) mod leaders;
mod member_requests;
pub(crate) mod members;
pub(crate) mod placement;
pub(crate) mod shardmaster;
