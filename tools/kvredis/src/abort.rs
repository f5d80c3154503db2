//! The failures that end a whole round, and their replies.

use client::{ErrorKind, Outcome};

use crate::resp::Reply;

const BUFFERS_FULL: &str = "OOM the gateway's buffers are full; see --memory";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Abort {
    /// Nothing was executed, and a later attempt may succeed.
    TryAgain(String),
    /// The writes may have been executed, or may still be. Clients repeat `TRYAGAIN`, so this needs a code of its own.
    Unknown(String),
    /// Nothing was executed, because of a right, a quota, a size or an old node. The text begins with its code.
    Refused(String),
    /// Nothing was executed, because another client has changed a key. The round begins again.
    Conflict,
}

impl Abort {
    pub(crate) fn refused(text: &str) -> Abort {
        Abort::Refused(text.to_owned())
    }

    pub(crate) fn timeout() -> Abort {
        Abort::TryAgain(
            "the cluster didn't answer in time, the tenant is above its rate, or other clients kept changing the keys".to_owned(),
        )
    }

    pub(crate) fn buffers_full() -> Abort {
        Abort::refused(BUFFERS_FULL)
    }

    /// Whether the cluster or the tenant had no room.
    pub(crate) fn is_store_full(&self) -> bool {
        matches!(self, Abort::Refused(text) if text.starts_with("OOM") && text != BUFFERS_FULL)
    }

    /// Whether the nodes or an upgrade hold allow no such request yet.
    pub(crate) fn needs_upgrade(&self) -> bool {
        matches!(self, Abort::Refused(text) if text.starts_with("TRYAGAIN"))
    }

    /// Adds a hint for a removal that has found no room for its stage.
    pub(crate) fn advise_smaller_steps(self) -> Abort {
        if !self.is_store_full() {
            return self;
        }
        Abort::Refused(format!(
            "{}; a command of this size needs room, so change fewer elements at a time",
            self.text()
        ))
    }

    /// Whether a round couldn't hold all its pages in memory.
    pub(crate) fn exceeds_round(&self) -> bool {
        [Abort::too_many_pages(), Abort::too_many_page_bytes(), Abort::buffers_full()].contains(self)
    }

    pub(crate) fn reply_too_large() -> Abort {
        Abort::refused("ERR the reply would be larger than 64 MiB")
    }

    pub(crate) fn too_many_keys() -> Abort {
        Abort::refused("ERR a command, MULTI or script may use at most 130000 keys")
    }

    pub(crate) fn too_many_pages() -> Abort {
        Abort::refused(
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
        Abort::refused(
            "ERR a command, MULTI or script may write at most 16 MiB of names, strings and small collections; \
             see --split-large-writes",
        )
    }

    pub(crate) fn too_many_page_bytes() -> Abort {
        Abort::refused("ERR a command, MULTI or script may write at most 64 MiB to large collections")
    }

    pub(crate) fn reply(&self) -> Reply {
        Reply::error(self.text())
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Abort::TryAgain(reason) => format!("TRYAGAIN not executed: {reason}"),
            Abort::Unknown(reason) => format!("UNKNOWN the command may or may not take effect: {reason}"),
            Abort::Refused(text) => text.clone(),
            Abort::Conflict => Abort::timeout().text(),
        }
    }
}

impl From<client::Error> for Abort {
    fn from(error: client::Error) -> Abort {
        let code = match error.kind {
            _ if error.outcome == Outcome::Unknown => return Abort::Unknown(error.message),
            ErrorKind::NotAllowed => "NOPERM",
            ErrorKind::NotAuthenticated => "NOAUTH",
            ErrorKind::DiskFull => "OOM",
            _ if error.is_quota_exceeded() || error.is_state_full() => "OOM",
            // The gateway doesn't wait for an upgrade.
            _ if error.is_old_release() => return Abort::Refused(Abort::TryAgain(error.message).text()),
            _ if error.is_temporary() || error.is_another_cluster() => return Abort::TryAgain(error.message),
            _ => "ERR",
        };
        Abort::Refused(format!("{code} {error}"))
    }
}
