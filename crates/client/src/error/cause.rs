//! The causes that an [`ErrorKind`] doesn't distinguish. No other code in this crate reads the text of an error.
//!
//! Programs match the kinds that these errors have, and construct [`Error`], so it can't get a further field. A
//! fixed phrase in the message carries the cause instead. The client writes this phrase when a node sends the code of
//! the cause. Nodes of releases 0.1.0 and 0.2.0 have no code for a full memory on streams, but send the same phrase.

use super::{Error, ErrorKind};

/// The cause of an error, where its kind has several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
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
    QuotaExceeded,
    /// A tenant is above its rate.
    Throttled,
}

impl Cause {
    /// Creates an error with this cause. The details follow the phrase, or contain it if they are a whole sentence.
    pub(crate) fn error(self, details: &str) -> Error {
        let phrase = self.phrase();
        let message = match self {
            Cause::AnotherCluster => format!("{phrase} at {details}"),
            Cause::NotPrimary | Cause::OldRelease | Cause::SnapshotGone => format!("{phrase}: {details}"),
            _ if details.contains(phrase) => details.to_owned(),
            Cause::StateFull | Cause::ClusterFull | Cause::QuotaExceeded | Cause::Throttled => {
                format!("{details} ({phrase})")
            }
        };
        Error::not_executed(self.kind(), message)
    }

    /// Whether an error has this cause.
    pub(super) fn explains(self, error: &Error) -> bool {
        let has_phrase = match self {
            Cause::AnotherCluster | Cause::NotPrimary | Cause::OldRelease | Cause::SnapshotGone => {
                error.message.starts_with(self.phrase())
            }
            // The name of a tenant may contain the phrase.
            Cause::StateFull if Cause::QuotaExceeded.explains(error) => false,
            Cause::StateFull | Cause::ClusterFull | Cause::QuotaExceeded | Cause::Throttled => {
                error.message.contains(self.phrase())
            }
        };
        error.kind == self.kind() && has_phrase
    }

    fn kind(self) -> ErrorKind {
        match self {
            Cause::AnotherCluster | Cause::NotPrimary | Cause::OldRelease | Cause::SnapshotGone => {
                ErrorKind::Unavailable
            }
            Cause::StateFull | Cause::ClusterFull | Cause::QuotaExceeded => ErrorKind::TooLarge,
            Cause::Throttled => ErrorKind::Busy,
        }
    }

    fn phrase(self) -> &'static str {
        match self {
            Cause::AnotherCluster => "another cluster answers",
            Cause::NotPrimary => "the cluster isn't the primary of its mirror",
            Cause::OldRelease => "the cluster isn't fully upgraded",
            Cause::SnapshotGone => "the snapshot is gone",
            Cause::StateFull => "limits.state",
            Cause::ClusterFull => "which is the most",
            Cause::QuotaExceeded => "has reached its limit",
            Cause::Throttled => "has exceeded its",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_matches_only_its_own_cause() {
        let all = [
            Cause::AnotherCluster,
            Cause::OldRelease,
            Cause::SnapshotGone,
            Cause::StateFull,
            Cause::ClusterFull,
        ];
        for cause in all {
            let error = cause.error("any text");
            assert_eq!(all.into_iter().filter(|it| it.explains(&error)).collect::<Vec<_>>(), [cause]);
        }
    }

    #[test]
    fn a_full_node_of_an_old_release_is_recognized_without_a_code() {
        let text = "no memory is left for more data on a node of the group (limits.state; `kvctl status` shows which)";
        let error = Error::not_executed(ErrorKind::TooLarge, text);
        assert!(error.is_state_full());
        assert_eq!(Cause::StateFull.error(text), error);
    }
}
