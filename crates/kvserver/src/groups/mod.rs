//! Communication between the groups of the cluster: their duties, the client that sends messages, and the
//! service that answers them.

pub(crate) mod answer;
pub(crate) mod client;
pub(crate) mod duties;
pub(crate) mod members;
mod moves;
mod search;
pub(crate) mod service;
mod votes;
