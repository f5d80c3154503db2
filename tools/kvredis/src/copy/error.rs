//! Tells the errors of one key from those of the run.

use cmdline::failure::{Exit, Failure};
use redis::{FromRedisValue, Value};

use super::interrupt;

#[derive(Clone)]
pub(super) enum Error {
    /// A retry may succeed. A write may have been executed.
    Temporary(String),
    /// It concerns only this command, so the run goes on with other keys.
    Refused(String),
    /// Another node of a Redis Cluster has the key's slot.
    Moved(String),
    /// The server has no database with this number.
    NoDatabase(String),
    /// The key was changed or deleted while it was read or written.
    Changed,
    /// It ends the run.
    Fatal(Fatal),
}

#[derive(Clone)]
pub(super) struct Fatal {
    pub(super) exit: Exit,
    code: &'static str,
    reason: String,
    hint: Option<String>,
}

impl Error {
    pub(super) fn fatal(exit: Exit, code: &'static str, reason: String) -> Error {
        Error::Fatal(Fatal { exit, code, reason, hint: None })
    }

    /// Makes the error end the run, and names the next step unless it has one.
    pub(super) fn or_hint(self, hint: impl Into<String>) -> Error {
        let mut fatal = self.into_fatal();
        fatal.hint.get_or_insert(hint.into());
        Error::Fatal(fatal)
    }

    pub(super) fn into_failure(self) -> Failure {
        let Fatal { exit, code, reason, hint } = self.into_fatal();
        hint.into_iter().fold(Failure::new(exit, code, reason), Failure::hint)
    }

    fn into_fatal(self) -> Fatal {
        let (exit, code, reason) = match self {
            Error::Temporary(reason) => (Exit::Unavailable, "UNAVAILABLE", reason),
            Error::Refused(reason) | Error::Moved(reason) | Error::NoDatabase(reason) => {
                (Exit::Failed, "REFUSED", reason)
            }
            Error::Changed => (Exit::Failed, "CONFLICT", "a key keeps changing".to_owned()),
            Error::Fatal(fatal) => return fatal,
        };
        Fatal { exit, code, reason, hint: None }
    }
}

/// Fails after the first signal.
pub(super) fn check_interrupt() -> Result<(), Error> {
    if interrupt::has_happened() {
        return Err(Error::fatal(Exit::Interrupted, "INTERRUPTED", "the copy was interrupted".to_owned()));
    }
    Ok(())
}

pub(super) type Reply = Result<Value, Error>;

pub(super) fn parse<T: FromRedisValue>(value: Value) -> Result<T, Error> {
    T::from_redis_value(value).map_err(|_| Error::Refused("a reply has an unexpected form".to_owned()))
}
