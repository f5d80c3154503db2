//! The causes of errors that an [`ErrorKind`] doesn't distinguish.

use super::{Error, ErrorKind};

/// The cause of an [`Error`], where its kind has several.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Another cluster has replaced the client's.
    AnotherCluster,
    /// The cluster is the secondary of a mirror, or was deposed.
    NotPrimary,
    /// A node runs a release that can't read the request.
    OldRelease,
    /// The cluster no longer has the snapshot.
    SnapshotGone,
    /// A node has no memory for more data.
    StateFull,
    /// The cluster has the maximum number of groups.
    ClusterFull,
    /// A tenant is full.
    QuotaExceeded {
        /// The name of the tenant.
        tenant: String,
        /// The limit that it has reached. `None` if the refusal comes from or through a node of release 0.6.0.
        limit: Option<StorageLimit>,
    },
    /// A tenant is above its rate.
    Throttled,
    /// Another client has the lock.
    LockHeld,
    /// The key of a lock has no time to live, so the lock is taken until somebody deletes the key.
    PermanentKey,
}

/// A limit on the data of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StorageLimit {
    /// The number of its keys.
    Keys,
    /// The size of its keys and values.
    Bytes,
}

impl Cause {
    /// Creates the error of a request that had no effect.
    pub(crate) fn error(self, message: impl Into<String>) -> Error {
        let error = Error::not_executed(self.kind(), message);
        Error { cause: Some(self), ..error }
    }

    fn kind(&self) -> ErrorKind {
        match self {
            Cause::AnotherCluster | Cause::NotPrimary | Cause::OldRelease | Cause::SnapshotGone => {
                ErrorKind::Unavailable
            }
            Cause::StateFull | Cause::ClusterFull | Cause::QuotaExceeded { .. } => ErrorKind::TooLarge,
            Cause::Throttled => ErrorKind::Busy,
            Cause::LockHeld | Cause::PermanentKey => ErrorKind::Mismatch { version: 0 },
        }
    }
}
