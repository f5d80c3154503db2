//! The log entries that restore a backup. Each may arrive late or several times.

use base::ids::LogTime;
use bincode::{Decode, Encode};

use crate::backup::Part;
use crate::cluster_snapshot::ClusterSnapshotId;

/// A step of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum RestoreCommand {
    /// Binds a waiting group to a backup. The reply says which shards still wait, so a restore can continue.
    Begin {
        /// The backup.
        backup: ClusterSnapshotId,
        /// The revision at which the shards begin. Only that of the first `Begin` counts.
        revision: u64,
        /// The log time of the backup. The group advances its own to it. Otherwise a retry that the old cluster had
        /// executed and forgotten could run again (P9).
        log_time: LogTime,
    },
    /// Loads the next part of a shard.
    Load {
        /// The backup.
        backup: ClusterSnapshotId,
        /// The part.
        part: Box<Part>,
    },
}

/// The backup from which a group is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Origin {
    /// The snapshot that the backup was made of.
    pub backup: ClusterSnapshotId,
    /// The revision at which the shards begin.
    pub revision: u64,
}
