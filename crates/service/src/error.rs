//! The error of a call. It travels between nodes and clients as JSON.

use std::error::Error as _;
use std::fmt;

use serde::{Deserialize, Serialize};
use tonic::{Code, ConnectError, Status};

/// Maximum number of characters in a message, which may quote a request.
const MESSAGE_CHARS_MAX: usize = 1000;
/// The message of a call that found no leader.
pub(crate) const NO_LEADER: &str =
    "there is no leader; a majority of the members must be up, and all of them at the first start";

/// The error of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message} (outcome: {outcome})")]
#[non_exhaustive]
pub struct Error {
    /// The kind of the error.
    #[serde(rename = "code")]
    pub kind: ErrorKind,
    /// Whether any attempt of the call took effect.
    pub outcome: Outcome,
    /// A description for people.
    pub message: String,
}

/// The kind of an [`Error`]. It is displayed as its stable code, such as `TOO_LARGE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[non_exhaustive]
pub enum ErrorKind {
    /// No leader answered in time.
    Unavailable,
    /// A queue or the table of sessions stayed full.
    Busy,
    /// Memory or disk are full.
    Full,
    /// A value exceeds its size limit.
    TooLarge,
    /// The request can't be read, or went to another service.
    Invalid,
    /// The members can't change in this way, or the command's version isn't active yet.
    Precondition,
    /// The service no longer knows whether it executed the command.
    SessionExpired,
    /// A certificate or token is missing or isn't trusted.
    NotAuthenticated,
    /// No role of the user allows the call.
    NotAllowed,
    /// The service's own code failed: a query panicked, or a result can't be written or read.
    #[serde(other)]
    Failed,
}

/// Whether a command took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It didn't, and never will.
    #[serde(rename = "not executed")]
    NotExecuted,
    /// It did, but its reply isn't available.
    Executed,
    /// It may have, or still may.
    Unknown,
}

impl Error {
    /// Creates the error of a call that had no effect.
    pub(crate) fn new(kind: ErrorKind, message: impl AsRef<str>) -> Error {
        Error { kind, outcome: Outcome::NotExecuted, message: printable(message.as_ref()) }
    }

    /// Creates the error of a call that was sent, but has no answer.
    pub(crate) fn unanswered(message: impl AsRef<str>) -> Error {
        Error::new(ErrorKind::Unavailable, message).with_outcome(Outcome::Unknown)
    }

    pub(crate) fn with_outcome(self, outcome: Outcome) -> Error {
        Error { outcome, ..self }
    }

    /// Converts the failure of a gRPC call to this address.
    pub(crate) fn of_call(address: &str, status: &Status) -> Error {
        let message = format!("{address}: {}", status.message());
        let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
        match status.code() {
            Code::Unauthenticated => Error::new(ErrorKind::NotAuthenticated, message),
            Code::PermissionDenied => Error::new(ErrorKind::NotAllowed, message),
            Code::Unimplemented => {
                Error::new(ErrorKind::Unavailable, format!("{address} belongs to another port or program"))
            }
            _ if causes.any(|cause| cause.is::<ConnectError>()) => {
                Error::new(ErrorKind::Unavailable, message)
            }
            _ => Error::unanswered(message),
        }
    }

    /// Whether another attempt may succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Busy)
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Shortens a text to one line that is safe in logs and terminals.
pub(crate) fn printable(text: &str) -> String {
    text.chars().take(MESSAGE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
