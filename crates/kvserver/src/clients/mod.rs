//! Handles client calls, as streams, unary calls and batches: validation, forwarding, sessions and answers.
//! `relay` serves clients that can't reach all nodes.

pub(crate) mod admission;
pub(crate) mod answers;
pub(crate) mod cluster_time;
pub(crate) mod executor;
pub(crate) mod faults;
pub(crate) mod forward;
mod forward_queue;
#[cfg(test)]
mod forward_tests;
pub(crate) mod metering;
pub(crate) mod other_tables;
pub(crate) mod relay;
pub(crate) mod reply_status;
pub(crate) mod results;
pub(crate) mod sessions;
pub(crate) mod stream;
pub(crate) mod ticket;
pub(crate) mod unary;
pub(crate) mod unary_txn;
