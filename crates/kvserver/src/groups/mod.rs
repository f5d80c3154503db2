//! Communication between the groups of the cluster: their duties, the client that sends messages, and the
//! responder that answers them.

pub(crate) mod answer;
mod bundles;
pub(crate) mod client;
pub(crate) mod duties;
pub(crate) mod failpoints;
pub(crate) mod log_time;
pub(crate) mod members;
mod moves;
mod outbox;
mod responses;
mod search;
mod votes;
