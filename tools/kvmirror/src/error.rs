//! The errors of a mirror.

use kvstore::command::ShardId;
use kvstore::mirror::Side;

/// A state of the clusters in which a command isn't possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Refusal {
    #[error("source and target are the same cluster")]
    SameCluster,
    #[error("source has {0} shards, and target has {1}; create the target with shards = {0}")]
    ShardCounts(usize, usize),
    #[error("source and target have different replicated limits")]
    Limits,
    #[error("target has data, or had some; a mirror begins with a new cluster")]
    TargetHasData,
    #[error("source is empty and target has data: the sections [source] and [target] seem to be swapped")]
    SeemSwapped,
    #[error("the sections [source] and [target] are swapped: the cluster under [{0}] is the {other} of its mirror", other = .0.other())]
    Swapped(Side),
    #[error("{0} is paired with cluster {1:032x}, but another cluster answers as {other}", other = .0.other())]
    AnotherPeer(Side, u128),
    #[error("the clusters aren't paired")]
    NotPaired,
    #[error("the mirror was removed, and {0} serves alone")]
    Removed(Side),
    #[error("target has no complete copy yet")]
    NoCopy,
    #[error("{0} was deposed by a failover, and may have lost writes")]
    Deposed(Side),
    #[error("no cluster that answers is the primary")]
    NoPrimary,
    #[error("{0} would protect the data less than {other} does: {1}", other = .0.other())]
    Unprotected(Side, Protection),
}

/// A protection that one cluster has, and the other lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Protection {
    #[error("it lets callers without credentials do more")]
    Credentials,
    #[error("it has no access file, so every client that it admits is an administrator")]
    Roles,
    #[error("its tls.peers isn't \"require\", so it admits nodes without credentials")]
    PeerTls,
    #[error("its tls.clients isn't \"require\", so credentials and data may travel in plain text")]
    ClientTls,
    #[error(
        "other machines can use it without credentials or without TLS, and the original serves only loopback"
    )]
    Loopback,
}

/// The failure of a command.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[cfg(feature = "network")]
    #[error("{0}: {message}", message = .1.message)]
    Call(Side, client::Error),
    #[error("another kvmirror process is at work")]
    Displaced,
    #[error("the clusters changed while they were being read")]
    Outdated,
    #[error("the primary no longer has the snapshot of this round")]
    SnapshotGone,
    #[error("the copy of shard {} would differ from the primary's, so the round wasn't installed", .0.0)]
    Mismatch(ShardId),
    #[error("a round takes {:.2}s, which is too long for the pause; the primary stays", .0.as_secs_f64())]
    TooSlow(std::time::Duration),
    #[error("a node sent an unexpected answer")]
    Unexpected,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl Error {
    /// Whether a new attempt may succeed without an operator.
    pub fn is_temporary(&self) -> bool {
        match self {
            #[cfg(feature = "network")]
            Error::Call(_, error) => error.is_temporary(),
            Error::Displaced | Error::Outdated | Error::SnapshotGone | Error::Mismatch(_) => true,
            Error::Refused(_) | Error::TooSlow(_) | Error::Unexpected | Error::Io(_) => false,
        }
    }
}
