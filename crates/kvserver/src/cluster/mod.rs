//! The cluster as a whole: the replicas that this node hosts, the shardmaster's service, rebalancing, the
//! distribution of leaders and replicas, and changes of members.

pub(crate) mod balance;
pub(crate) mod hosting;
pub(crate) mod leaders;
mod member_requests;
pub(crate) mod members;
pub(crate) mod placement;
pub(crate) mod saved_routing;
pub(crate) mod shardmaster;
pub(crate) mod small_moves;
pub(crate) mod suspensions;
