//! Handles client calls, as streams and as unary calls: validation, forwarding, sessions, answers and
//! refusals. `feeds` and `watch` serve clients that follow changes, and `relay` those that can't reach all nodes.

pub(crate) mod admission;
pub(crate) mod answers;
pub(crate) mod backlog;
pub(crate) mod feeds;
pub(crate) mod forward;
pub(crate) mod large;
pub(crate) mod page;
pub(crate) mod refusal;
pub(crate) mod relay;
pub(crate) mod sessions;
pub(crate) mod snapshots;
pub(crate) mod stream;
pub(crate) mod unary;
pub(crate) mod unary_txn;
pub(crate) mod watch;
