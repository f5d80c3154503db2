//! Reads the metadata that a node attaches to the gRPC status of a refusal.

use tonic::Status;

use crate::error::Outcome;

/// Metadata key with the reason of a refusal.
const CODE_KEY: &str = "synod-code";
/// Metadata key with the outcome of a refused call.
pub(crate) const OUTCOME_KEY: &str = "synod-outcome";

/// The reasons of refusals that the client distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    AnotherCluster,
    Busy,
    DiskFull,
    /// The maximum number of groups is reached.
    Limit,
    NoLeader,
    NotPrimary,
    OldRelease,
    SnapshotGone,
    StateFull,
    Throttled,
    TooLarge,
    /// A watcher reads too slowly.
    TooSlow,
    Other,
}

/// Returns the reason of a refusal, or `None` if the status doesn't come from a node.
pub(crate) fn reason(status: &Status) -> Option<Reason> {
    Some(match status.metadata().get(CODE_KEY)?.as_bytes() {
        b"ANOTHER_CLUSTER" => Reason::AnotherCluster,
        b"BUSY" => Reason::Busy,
        b"DISK_FULL" => Reason::DiskFull,
        b"LIMIT" => Reason::Limit,
        b"NO_LEADER" => Reason::NoLeader,
        b"NOT_PRIMARY" => Reason::NotPrimary,
        b"OLD_RELEASE" => Reason::OldRelease,
        b"SNAPSHOT_GONE" => Reason::SnapshotGone,
        b"STATE_FULL" => Reason::StateFull,
        b"THROTTLED" => Reason::Throttled,
        b"TOO_LARGE" => Reason::TooLarge,
        b"TOO_SLOW" => Reason::TooSlow,
        _ => Reason::Other,
    })
}

/// Returns the outcome of a refused call, or `None` if the status doesn't come from a node.
pub(crate) fn outcome(status: &Status) -> Option<Outcome> {
    Some(match status.metadata().get(OUTCOME_KEY)?.as_bytes() {
        b"not executed" => Outcome::NotExecuted,
        b"executed" => Outcome::Executed,
        _ => Outcome::Unknown,
    })
}
