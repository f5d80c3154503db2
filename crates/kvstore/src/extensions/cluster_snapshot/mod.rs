//! Cluster snapshots: the state of all groups at one moment (P14). In the literature, such a state is a
//! *consistent cut*.
//!
//! Groups have no common clock, so messages establish the moment:
//!
//! 1. A [`Coordinator`] *closes* every group. The group keeps a clone of its state at that log entry. It goes on
//!    applying entries, but nothing that they produce leaves it: no reply, no read, no message to another group.
//! 2. When all groups are closed, the coordinator checks that no further group has become active.
//! 3. It *opens* the groups. A group that stays closed for too long opens itself, and drops its clone.
//!
//! If every group was still closed when it was opened, there was an instant at which all were closed. Whatever
//! anybody had seen by then is in the clones, and nothing in them depends on something that isn't.
//!
//! A shard may be moving at that instant, and a transaction may be committed but not yet installed everywhere. The
//! [`Manifest`] resolves both, and a [`Reader`] returns the resulting keys.

mod apply;
mod coordinator;
mod read;
mod table;

pub use coordinator::{Action, ClusterSnapshotFailure, Coordinator};
pub use types::cluster_snapshot::Reader;
pub use types::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotQuery, Commit, CopySummary, Entry, Summary,
};
pub use types::cluster_snapshot::{
    ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotReply, MirrorSnapshot,
};
pub use types::cluster_snapshot::{Manifest, MissingShard};

pub(crate) use apply::{apply, end_overdue};
pub(crate) use read::read;
pub(crate) use table::{ClusterSnapshotTable, ClusterSnapshots};
