//! Records what the replicas of a node do, for `kvctl trace`, `kvctl explain` and the console. Nothing here influences a
//! replica.

pub(super) mod past;
mod sampler;
mod slot_events;
pub(super) mod steps;
