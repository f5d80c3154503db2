//! The calls that a replica has accepted and not answered yet. Each call gets exactly one answer.

pub(super) mod caller;
pub(super) mod follower_reads;
mod lanes;
pub(super) mod lease;
pub(super) mod queue;
pub(super) mod reads;
mod retries;
mod waiters;
mod work;
pub(super) mod writes;
