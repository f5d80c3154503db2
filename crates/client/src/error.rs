//! Errors of operations: a kind and a cause that a program can match, the outcome, and a message for people.
//!
//! The outcome covers all attempts of a request, not only the last one.

mod cause;

use std::fmt;

use types::txn::TxnError;

pub use cause::{Cause, StorageLimit};

/// The result of an operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of a failed operation. It has changed nothing, unless its outcome is [`Outcome::Unknown`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Error {
    /// Kind of the error.
    pub kind: ErrorKind,
    /// The cause, if the kind has several that need different remedies.
    pub cause: Option<Cause>,
    /// Whether the request took effect.
    pub outcome: Outcome,
    /// One sentence for people. It doesn't repeat the outcome.
    pub message: String,
}

impl Error {
    /// Creates an error without a [`Cause`].
    pub fn new(kind: ErrorKind, outcome: Outcome, message: impl Into<String>) -> Error {
        Error { kind, cause: None, outcome, message: message.into() }
    }

    /// An error of a request that certainly had no effect.
    pub(crate) fn not_executed(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error::new(kind, Outcome::NotExecuted, message)
    }

    /// The error of a client whose cluster was replaced by the one at this address.
    pub(crate) fn another_cluster(address: &str) -> Error {
        Cause::AnotherCluster.error(format!(
            "another cluster answers at {address}; it may lack writes that this client has seen"
        ))
    }

    /// The error of a client whose endpoints lead to clusters that aren't the two sides of a mirror.
    pub(crate) fn unrelated_clusters(one: &str, other: &str) -> Error {
        Cause::AnotherCluster.error(format!(
            "another cluster answers at {other} than at {one}; the endpoints belong to several clusters that aren't one mirror"
        ))
    }

    /// Checks the size of a key or a value before anything is sent.
    pub(crate) fn check_size(bytes: &[u8], most: usize, what: &str) -> Result<(), Error> {
        if bytes.len() <= most {
            return Ok(());
        }
        let message = format!("{what} has {} bytes; the limit is {most}", bytes.len());
        Err(Error::not_executed(ErrorKind::TooLarge, message))
    }

    /// The stable name of the error: that of its cause, such as `"QUOTA_EXCEEDED"`, or else that of its kind,
    /// such as `"NO_LEADER"`.
    pub fn code(&self) -> &'static str {
        match self.cause {
            Some(Cause::AnotherCluster) => "ANOTHER_CLUSTER",
            Some(Cause::NotPrimary) => "NOT_PRIMARY",
            Some(Cause::SnapshotGone) => "SNAPSHOT_GONE",
            Some(Cause::QuotaExceeded { .. }) => "QUOTA_EXCEEDED",
            Some(Cause::Throttled) => "THROTTLED",
            Some(
                Cause::OldRelease
                | Cause::StateFull
                | Cause::ClusterFull
                | Cause::LockHeld
                | Cause::PermanentKey,
            )
            | None => self.kind.code(),
        }
    }

    /// Whether another cluster has replaced this client's, after a restore or the failover of a mirror. It may
    /// lack writes that this client has seen, so the client never uses it. A new client does. Connecting fails in
    /// this way if the endpoints lead to unrelated clusters.
    pub fn is_another_cluster(&self) -> bool {
        self.cause == Some(Cause::AnotherCluster)
    }

    /// Whether the cluster is the secondary of a mirror, and the primary doesn't answer at any endpoint.
    pub fn is_not_primary(&self) -> bool {
        self.cause == Some(Cause::NotPrimary)
    }

    pub(crate) fn not_primary() -> Error {
        Cause::NotPrimary
            .error("the cluster isn't the primary of its mirror: no primary answers at the endpoints")
    }

    /// Whether a node runs a release that can't read the request, or has never connected. A retry fails until that node
    /// is upgraded or started.
    pub fn is_old_release(&self) -> bool {
        self.cause == Some(Cause::OldRelease)
    }

    /// Whether the cluster no longer has the snapshot that was being read.
    pub fn is_snapshot_gone(&self) -> bool {
        self.cause == Some(Cause::SnapshotGone)
    }

    /// Whether a write is [too large](ErrorKind::TooLarge) only because a node has no memory for more data.
    pub fn is_state_full(&self) -> bool {
        self.cause == Some(Cause::StateFull)
    }

    /// Whether a write is [too large](ErrorKind::TooLarge) only because its tenant is full.
    pub fn is_quota_exceeded(&self) -> bool {
        matches!(self.cause, Some(Cause::QuotaExceeded { .. }))
    }

    /// Whether a call failed as [busy](ErrorKind::Busy) because its tenant was above its rate until the deadline.
    pub fn is_throttled(&self) -> bool {
        self.cause == Some(Cause::Throttled)
    }

    /// Whether a change is [too large](ErrorKind::TooLarge) because the cluster has the maximum number of groups.
    pub fn is_cluster_full(&self) -> bool {
        self.cause == Some(Cause::ClusterFull)
    }

    /// Whether a wait for a lock has ended because another client has it.
    pub fn is_lock_held(&self) -> bool {
        matches!(self.cause, Some(Cause::LockHeld | Cause::PermanentKey))
    }

    /// Whether the error can go away by itself, so that a caller that waits should try again. Before a write is
    /// repeated, check its [`outcome`](Error::outcome).
    pub fn is_temporary(&self) -> bool {
        match self.kind {
            // A node also counts as an old release until it has connected for the first time.
            ErrorKind::Unavailable => !self.is_another_cluster() && !self.is_snapshot_gone(),
            // `lead` can win again, but the claim of a guard stays lost.
            ErrorKind::LockLost => self.outcome == Outcome::Unknown,
            ErrorKind::Timeout
            | ErrorKind::NoLeader
            | ErrorKind::Busy
            | ErrorKind::DiskFull
            | ErrorKind::Conflict
            | ErrorKind::SessionExpired => true,
            ErrorKind::NotAuthenticated
            | ErrorKind::NotAllowed
            | ErrorKind::TooLarge
            | ErrorKind::Invalid
            | ErrorKind::Decode
            | ErrorKind::Mismatch { .. }
            | ErrorKind::NotANumber
            | ErrorKind::TxnFailed { .. }
            | ErrorKind::SequenceReused
            | ErrorKind::AlreadyAcknowledged
            | ErrorKind::Precondition
            | ErrorKind::Cancelled
            | ErrorKind::Protocol => false,
        }
    }

    /// The step that failed and the reason, if the request was executed without a change. The step of a plain
    /// operation is 0.
    pub fn failed_step(&self) -> Option<(u32, TxnError)> {
        match self.kind {
            ErrorKind::TxnFailed { op, error } => Some((op, error)),
            ErrorKind::Mismatch { .. } => Some((0, TxnError::Mismatch)),
            ErrorKind::NotANumber => Some((0, TxnError::NotANumber)),
            ErrorKind::TooLarge if self.outcome == Outcome::Executed => Some((0, TxnError::TooLarge)),
            _ => None,
        }
    }
}

/// Whether a request took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// It didn't, and never will.
    NotExecuted,
    /// Unknown. A write may still take effect until the session's next write to the same shard. For a transaction, that is
    /// any one of its shards, so it may take a write to each.
    Unknown,
    /// The cluster ran it, but it changed nothing, like a `cas` that found another value.
    Executed,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Outcome::NotExecuted => "not executed",
            Outcome::Unknown => "unknown",
            Outcome::Executed => "executed",
        })
    }
}

/// Kind of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No node that could answer was reachable before the deadline.
    Unavailable,
    /// Authentication failed: a node rejected the token or the client certificate, or the client doesn't
    /// trust the node's certificate. Not retried.
    NotAuthenticated,
    /// Nodes were reachable, but none answered before the deadline.
    Timeout,
    /// The group had no leader until the deadline.
    NoLeader,
    /// A limit of a node, of the session table or of this client was exhausted until the deadline.
    Busy,
    /// The leader's disk was full until the deadline.
    DiskFull,
    /// A key, a value or a transaction exceeds its size limit.
    TooLarge,
    /// The request is malformed.
    Invalid,
    /// A value isn't the text or the JSON that the program expects.
    Decode,
    /// A compare-and-set found another value than expected, or a lock [is held](Error::is_lock_held).
    Mismatch {
        /// Version of the present value, 0 if the key is absent.
        version: u64,
    },
    /// An increment found a value that isn't a decimal i64, or the result would overflow. It was executed,
    /// without a change.
    NotANumber,
    /// An operation of a transaction failed. The transaction was executed, without a change.
    TxnFailed {
        /// Index of the operation in the branch that ran, from 0.
        op: u32,
        /// Reason of the failure.
        error: TxnError,
    },
    /// Other transactions, or a moving shard, blocked a transaction until the deadline.
    Conflict,
    /// The request is older than the period that the session table covers.
    SessionExpired,
    /// Another request already used this sequence number: two processes use the same session.
    SequenceReused,
    /// The session has already acknowledged the reply to this request, so the shard no longer has it.
    AlreadyAcknowledged,
    /// The lock of a [guarded](crate::Claim::guard) transaction is lost, so neither branch ran. Or
    /// [`Client::lead`](crate::Client::lead) has stopped its work.
    LockLost,
    /// The shardmaster refused the request because it doesn't fit the current configuration.
    Precondition,
    /// This client doesn't have the permission.
    NotAllowed,
    /// The client was closed before an answer arrived.
    Cancelled,
    /// A node sent an answer that this client can't decode or didn't expect.
    Protocol,
}

impl ErrorKind {
    /// The stable name, such as `"NO_LEADER"`.
    pub fn code(self) -> &'static str {
        match self {
            ErrorKind::Unavailable => "UNAVAILABLE",
            ErrorKind::NotAuthenticated => "NOT_AUTHENTICATED",
            ErrorKind::Timeout => "TIMEOUT",
            ErrorKind::NoLeader => "NO_LEADER",
            ErrorKind::Busy => "BUSY",
            ErrorKind::DiskFull => "DISK_FULL",
            ErrorKind::TooLarge => "TOO_LARGE",
            ErrorKind::Invalid => "INVALID",
            ErrorKind::Decode => "DECODE",
            ErrorKind::Mismatch { .. } => "MISMATCH",
            ErrorKind::NotANumber => "NOT_A_NUMBER",
            ErrorKind::TxnFailed { error: TxnError::Mismatch, .. } => "MISMATCH",
            ErrorKind::TxnFailed { error: TxnError::NotANumber, .. } => "NOT_A_NUMBER",
            ErrorKind::TxnFailed { error: TxnError::TooLarge, .. } => "TOO_LARGE",
            ErrorKind::Conflict => "CONFLICT",
            ErrorKind::SessionExpired => "SESSION_EXPIRED",
            ErrorKind::SequenceReused => "SEQUENCE_REUSED",
            ErrorKind::AlreadyAcknowledged => "ALREADY_ACKNOWLEDGED",
            ErrorKind::LockLost => "LOCK_LOST",
            ErrorKind::Precondition => "PRECONDITION",
            ErrorKind::NotAllowed => "NOT_ALLOWED",
            ErrorKind::Cancelled => "CANCELLED",
            ErrorKind::Protocol => "PROTOCOL",
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}
