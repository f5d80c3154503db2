//! The log entries that take a cluster snapshot, and their replies. Each may arrive late or several times.

use std::fmt;

use bincode::{Decode, Encode};

/// Identifies a cluster snapshot. The coordinator chooses it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ClusterSnapshotId(pub u128);

impl ClusterSnapshotId {
    /// The upper half of the ids of a mirror's snapshots. They don't count towards the limit on cluster snapshots.
    const MIRROR: u128 = u64::from_be_bytes(*b"mirrored") as u128;

    /// The id for a cluster snapshot of a mirror.
    pub fn of_mirror(random: u64) -> ClusterSnapshotId {
        ClusterSnapshotId(ClusterSnapshotId::MIRROR << 64 | u128::from(random))
    }

    /// Whether this is a cluster snapshot of a mirror.
    pub fn is_of_mirror(self) -> bool {
        self.0 >> 64 == ClusterSnapshotId::MIRROR
    }
}

/// A mirror's request for a cluster snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct MirrorSnapshot {
    /// The ballot of the process. A displaced one must not drop the cluster snapshots of its successor.
    pub ballot: u64,
    /// The earlier cluster snapshot that stays.
    pub base: Option<ClusterSnapshotId>,
}

/// Prints the last eight hexadecimal digits.
impl fmt::Display for ClusterSnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0 as u32)
    }
}

/// A command about a cluster snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum ClusterSnapshotCommand {
    /// Keeps a clone of the state, and closes the group.
    Close {
        /// The cluster snapshot.
        id: ClusterSnapshotId,
        /// Number of times that the group was closed before. With another number the command has no effect,
        /// so a late duplicate can't give the same id to a newer state.
        after: u64,
        /// Maximum time for which the group stays closed, in ms of led time.
        hold_ms: u64,
        /// Whether to record all changes from here on, so that a watch can continue from the cluster
        /// snapshot.
        watch: bool,
    },
    /// Opens the group, and keeps the clone for
    /// [`CLUSTER_SNAPSHOT_FIRST_KEEP_MS`](crate::limits::CLUSTER_SNAPSHOT_FIRST_KEEP_MS).
    Open(ClusterSnapshotId),
    /// Keeps the clone for another [`CLUSTER_SNAPSHOT_KEEP_MS`](crate::limits::CLUSTER_SNAPSHOT_KEEP_MS).
    Keep(ClusterSnapshotId),
    /// Drops the clone. Opens the group if it is closed for this cluster snapshot.
    Release(ClusterSnapshotId),
    /// Like `Close`, but drops the mirror's other snapshots except its base. So a mirror has two at most, however it
    /// fails.
    CloseForMirror {
        /// The cluster snapshot, with an id [of a mirror](ClusterSnapshotId::of_mirror).
        id: ClusterSnapshotId,
        /// As in `Close`.
        after: u64,
        /// As in `Close`.
        hold_ms: u64,
        /// The mirror's request.
        mirror: MirrorSnapshot,
    },
}

/// The reply to a [`ClusterSnapshotCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum ClusterSnapshotReply {
    /// To `Close`: the group has a clone for this cluster snapshot.
    Closed,
    /// To `Close`: another cluster snapshot came first.
    Busy,
    /// To `Close`: the group keeps [`CLUSTER_SNAPSHOTS_MAX`](crate::limits::CLUSTER_SNAPSHOTS_MAX) cluster
    /// snapshots already.
    Full,
    /// To `Open` and `Keep`: the group was closed until the first `Open`, and keeps the clone.
    Kept,
    /// The group doesn't have this cluster snapshot.
    Gone,
    /// To `Close`: the cluster is the secondary of a mirror, so its shards may be in different rounds.
    NotPrimary,
}
