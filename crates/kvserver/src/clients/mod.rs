//! Handles client calls, as streams and as unary calls: validation, forwarding, sessions and answers. `feeds`,
//! `watch` and `changelogs` serve clients that follow changes, and `relay` those that can't reach all nodes.

pub(crate) mod admission;
pub(crate) mod answers;
pub(crate) mod changelogs;
pub(crate) mod executor;
pub(crate) mod feeds;
pub(crate) mod forward;
pub(crate) mod large;
pub(crate) mod metering;
pub(crate) mod page;
mod permission;
pub(crate) mod primary;
mod rate_limit;
pub(crate) mod relay;
pub(crate) mod reply_status;
pub(crate) mod sessions;
pub(crate) mod snapshots;
pub(crate) mod stamps;
pub(crate) mod stream;
pub(crate) mod unary;
pub(crate) mod unary_txn;
pub(crate) mod watch;
