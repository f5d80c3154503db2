//! Backups: the contents of a [cluster snapshot](crate::extensions::cluster_snapshot), shard by shard, and how a new
//! cluster loads them.
//!
//! A backup is a [`Header`] followed by [`Part`]s. It has the keys with their versions and remaining times, and the
//! session tables, so a write that is retried in the restored cluster still takes effect only once.
//!
//! A cluster that is created to receive a backup begins with a staging copy of each shard, so no client can write before
//! the data is there. The parts pass through the groups' logs, and the last part of a shard makes it serve.

mod apply;

pub use crate::command::{RestoreRefusal, RestoreReply};
pub use types::backup::Export;
pub use types::backup::RestoreCommand;
pub use types::backup::{Header, Part, Position, revision_after_failover};

pub(crate) use apply::apply;
pub(crate) use types::backup::Origin;
