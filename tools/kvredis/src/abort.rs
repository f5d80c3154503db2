//! The failures that end a whole round, and their replies.

use client::{ErrorKind, Outcome};

use crate::resp::Reply;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Abort {
    /// Nothing was executed, and a later attempt may succeed.
    TryAgain(String),
    /// The writes may have been executed, or may still be. Clients repeat `TRYAGAIN`, so this needs a code of its own.
    Unknown(String),
    /// Nothing was executed, because of a right, a quota, a size or an upgrade.
    Refused(Refusal),
    /// Nothing was executed, because another client has changed a key. The round begins again.
    Conflict,
}

/// The reason why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    cause: Cause,
    /// The reply, which begins with its code.
    pub(crate) text: String,
}

/// The causes that the gateway reacts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    StoreFull,
    UpgradeUnfinished,
    RoundTooLarge,
    CommitTooLarge,
    Other,
}

impl Cause {
    fn refuse(self, text: &str) -> Abort {
        Abort::Refused(Refusal { cause: self, text: text.to_owned() })
    }
}

impl Abort {
    pub(crate) fn refused(text: &str) -> Abort {
        Cause::Other.refuse(text)
    }

    fn has_cause(&self, cause: Cause) -> bool {
        matches!(self, Abort::Refused(refusal) if refusal.cause == cause)
    }

    pub(crate) fn timeout() -> Abort {
        Abort::TryAgain(
            "the cluster didn't answer in time, the tenant is above its rate, or other clients kept changing the keys".to_owned(),
        )
    }

    pub(crate) fn buffers_full() -> Abort {
        Cause::RoundTooLarge.refuse("OOM the gateway's buffers are full; see --memory")
    }

    /// Whether the cluster or the tenant had no room.
    pub(crate) fn is_store_full(&self) -> bool {
        self.has_cause(Cause::StoreFull)
    }

    /// Whether the nodes or an upgrade hold allow no such request yet.
    pub(crate) fn needs_upgrade(&self) -> bool {
        self.has_cause(Cause::UpgradeUnfinished)
    }

    /// Adds a hint for a removal that has found no room for its stage.
    pub(crate) fn advise_smaller_steps(self) -> Abort {
        if !self.is_store_full() {
            return self;
        }
        Cause::StoreFull.refuse(&format!(
            "{}; a command of this size needs room, so change fewer elements at a time",
            self.text()
        ))
    }

    /// Whether a round couldn't hold all its pages in memory.
    pub(crate) fn exceeds_round(&self) -> bool {
        self.has_cause(Cause::RoundTooLarge)
    }

    /// Whether the changes don't fit into one transaction.
    pub(crate) fn exceeds_commit(&self) -> bool {
        self.has_cause(Cause::CommitTooLarge)
    }

    pub(crate) fn reply_too_large() -> Abort {
        Abort::refused("ERR the reply would be larger than 64 MiB")
    }

    pub(crate) fn too_many_keys() -> Abort {
        Abort::refused("ERR a command, MULTI or script may use at most 130000 keys")
    }

    pub(crate) fn too_many_pages() -> Abort {
        Cause::RoundTooLarge.refuse(
            "ERR a command, MULTI or script may read at most 32768 pages, with 64 MiB or 2 million elements",
        )
    }

    pub(crate) fn too_many_elements() -> Abort {
        Abort::refused(
            "ERR a command may read at most 1048576 elements or 64 MiB; read the collection in parts",
        )
    }

    pub(crate) fn too_many_bytes() -> Abort {
        Abort::refused("ERR a command, MULTI or script may read 64 MiB and write 64 MiB at most")
    }

    pub(crate) fn commit_too_large() -> Abort {
        Cause::CommitTooLarge.refuse(
            "ERR a command, MULTI or script may write at most 16 MiB of names, strings and small collections; \
             see --split-large-writes",
        )
    }

    pub(crate) fn too_many_page_bytes() -> Abort {
        Cause::RoundTooLarge
            .refuse("ERR a command, MULTI or script may write at most 64 MiB to large collections")
    }

    pub(crate) fn reply(&self) -> Reply {
        Reply::error(self.text())
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Abort::TryAgain(reason) => format!("TRYAGAIN not executed: {reason}"),
            Abort::Unknown(reason) => format!("UNKNOWN the command may or may not take effect: {reason}"),
            Abort::Refused(refusal) => refusal.text.clone(),
            Abort::Conflict => Abort::timeout().text(),
        }
    }
}

impl From<client::Error> for Abort {
    fn from(error: client::Error) -> Abort {
        let (cause, code) = match error.kind {
            _ if error.outcome == Outcome::Unknown => return Abort::Unknown(error.message),
            ErrorKind::NotAllowed => (Cause::Other, "NOPERM"),
            ErrorKind::NotAuthenticated => (Cause::Other, "NOAUTH"),
            ErrorKind::DiskFull => (Cause::StoreFull, "OOM"),
            _ if error.is_quota_exceeded() || error.is_state_full() => (Cause::StoreFull, "OOM"),
            _ if error.is_snapshot_gone() => return Abort::TryAgain(format!("{error}, as SCAN does")),
            // The gateway doesn't wait for an upgrade.
            _ if error.is_old_release() => {
                return Cause::UpgradeUnfinished.refuse(&Abort::TryAgain(error.message).text());
            }
            _ if error.is_temporary() || error.is_another_cluster() => return Abort::TryAgain(error.message),
            _ => (Cause::Other, "ERR"),
        };
        cause.refuse(&format!("{code} {error}"))
    }
}
