//! The data of extensions that the core's state and messages contain. None of these types knows the store, so they are
//! below it, while the hooks are above it.

pub(crate) use super::backup::{Origin, RestoreCommand};
pub(crate) use super::cluster_snapshot::{
    ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotTable, ClusterSnapshots,
};
pub(crate) use super::mirror::{MirrorCommand, MirrorQuery, MirrorState, Mirrored, Progress, Role, Staged};
pub(crate) use super::quota::{Accounts, GrantNumber, QuotaCommand};
pub(crate) use super::watch::changelog::{Change, ChangeKind};
pub(crate) use super::watch::changelog::{Changelog, Previous, Recorded};
