//! Failures of commands, reported as text or JSON: a code, a message, a hint, the outcome and the exit code.

use std::io;

use client::{ErrorKind, Outcome, TxnError};
use serde_json::{Value, json};

/// Exit codes. Scripts rely on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// The command definitely failed.
    Failed = 1,
    /// Wrong usage or configuration.
    Usage = 2,
    /// The key or object was not found.
    NotFound = 3,
    /// A precondition didn't hold.
    Precondition = 4,
    /// The cluster is unavailable. The operation was definitely not executed.
    Unavailable = 5,
    /// The operation may or may not have been executed.
    Unknown = 6,
    /// Not authenticated or not allowed.
    NotAllowed = 7,
    /// A limit or quota was exceeded.
    Limit = 8,
    /// A check failed.
    CheckFailed = 9,
    /// A check was inconclusive.
    Undecided = 10,
    /// Interrupted by Ctrl-C.
    Interrupted = 130,
}

/// The failure of a command.
#[derive(Clone, Debug)]
pub struct Failure {
    exit: Exit,
    code: String,
    message: String,
    hint: Option<String>,
    outcome: Option<Outcome>,
    /// Exit code of a command that `kvctl` ran, or of a signal. It replaces `exit`.
    command: Option<u8>,
    is_temporary: bool,
    wrong_cluster: Option<WrongCluster>,
    /// Whether a file with credentials doesn't exist.
    lacks_credentials: bool,
}

/// The reason why a whole cluster rejects a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrongCluster {
    /// It is the secondary of a mirror, or was deposed.
    NotPrimary,
    /// A restore or a failover has replaced the cluster that the client knew.
    Replaced,
}

impl Exit {
    /// All exit codes.
    pub const ALL: [Exit; 12] = [
        Exit::Done,
        Exit::Failed,
        Exit::Usage,
        Exit::NotFound,
        Exit::Precondition,
        Exit::Unavailable,
        Exit::Unknown,
        Exit::NotAllowed,
        Exit::Limit,
        Exit::CheckFailed,
        Exit::Undecided,
        Exit::Interrupted,
    ];
}

impl Failure {
    /// Creates a failure without a hint or an outcome.
    pub fn new(exit: Exit, code: impl Into<String>, message: impl Into<String>) -> Failure {
        let code = code.into();
        let message = message.into();
        let is_temporary = exit == Exit::Unavailable;
        Failure {
            exit,
            code,
            message,
            hint: None,
            outcome: None,
            command: None,
            is_temporary,
            wrong_cluster: None,
            lacks_credentials: false,
        }
    }

    /// Creates a failure for wrong usage or configuration.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, "USAGE", message)
    }

    /// Creates a failure for an I/O error on this machine, for instance with a file or a process.
    pub fn local(what: impl std::fmt::Display, error: &io::Error) -> Failure {
        Failure::new(Exit::Failed, "IO", format!("{what}: {error}"))
    }

    /// Creates a failure for a client that the nodes reject, or that doesn't trust the nodes.
    pub fn not_authenticated(message: &str) -> Failure {
        Failure::from(client::Error::new(ErrorKind::NotAuthenticated, Outcome::NotExecuted, message))
    }

    /// Converts the error of an admin call to the node at this address.
    pub fn of_call(address: &str, access: &client::Access, status: tonic::Status) -> Failure {
        access.refusal(address, &status).map_or_else(|| Failure::from(status), Failure::from)
    }

    /// Ends a command without a message, because it was interrupted or its output is closed.
    pub fn silent(exit: Exit) -> Failure {
        Failure::new(exit, "", "")
    }

    /// Ends `kvctl` with the exit code of a command that it ran.
    pub fn of_command(code: u8) -> Result<(), Failure> {
        match code {
            0 => Ok(()),
            code => Err(Failure { command: Some(code), ..Failure::silent(Exit::Failed) }),
        }
    }

    /// Replaces the exit code by the one that a shell reports for the signal with this number.
    #[must_use]
    pub fn by_signal(mut self, signal: i32) -> Failure {
        self.command = u8::try_from(128 + signal).ok();
        self
    }

    /// Adds advice on what to do.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Failure {
        self.hint = Some(hint.into());
        self
    }

    /// Drops the advice to check the endpoints, because one of them has answered.
    #[must_use]
    pub fn after_connecting(self) -> Failure {
        if self.hint.as_deref() == Some(NO_CLUSTER_HINT) { self.hint(OUTAGE_HINT) } else { self }
    }

    /// Puts the place of the failure before the message.
    #[must_use]
    pub fn at(mut self, place: impl std::fmt::Display) -> Failure {
        self.message = format!("{place}: {}", self.message);
        self
    }

    /// Notes whether the cause is a file with credentials that doesn't exist.
    pub(crate) fn with_missing_credentials(self, lacks_credentials: bool) -> Failure {
        Failure { lacks_credentials, ..self }
    }

    /// Adapts the failure for a program that a service manager runs, which doesn't retry after [`Exit::Usage`].
    /// Another service may still write missing credentials, so they get another code.
    #[must_use]
    pub fn of_service(self) -> Failure {
        if self.lacks_credentials {
            Failure { exit: Exit::Failed, code: "IO".to_owned(), ..self }
        } else {
            self
        }
    }

    /// Reports that the operation had no effect.
    #[must_use]
    pub fn not_executed(mut self) -> Failure {
        self.outcome = Some(Outcome::NotExecuted);
        self
    }

    /// Reports the outcome as unknown: the command may have taken effect.
    #[must_use]
    pub fn unknown(mut self) -> Failure {
        self.outcome = Some(Outcome::Unknown);
        self
    }

    /// Reports the outcome as executed: the operation ran, but the command failed.
    #[must_use]
    pub fn executed(mut self) -> Failure {
        self.outcome = Some(Outcome::Executed);
        self
    }

    /// Reports that one of several steps failed. Earlier ones may have taken effect.
    #[must_use]
    pub fn partly(mut self) -> Failure {
        if self.exit == Exit::Unavailable {
            self.exit = Exit::Unknown;
        }
        self.unknown()
    }

    /// Corrects the claim that nothing was executed, because earlier steps have written something.
    #[must_use]
    pub fn after_writes(self) -> Failure {
        let denies_writes = self.outcome == Some(Outcome::NotExecuted) || self.exit == Exit::Unavailable;
        if denies_writes { self.partly() } else { self }
    }

    /// Whether the cluster has lost the snapshot that the command was reading.
    pub fn is_snapshot_gone(&self) -> bool {
        self.code == "SNAPSHOT_GONE"
    }

    /// The error code, such as `USAGE`.
    pub fn code(&self) -> &str {
        &self.code
    }

    /// The message, without the hint.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Whether no response arrived in time.
    pub fn is_timeout(&self) -> bool {
        self.code == "TIMEOUT"
    }

    /// Whether a command that waits should try again. [`client::Error::is_temporary`] decides for each error code.
    pub fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// The reason, if the client library has reached a cluster that it can't use.
    pub fn wrong_cluster(&self) -> Option<WrongCluster> {
        self.wrong_cluster
    }

    /// The kind of failure.
    pub fn exit(&self) -> Exit {
        self.exit
    }

    /// Returns the lines for stderr. They are empty for a silent failure.
    pub fn report(&self) -> String {
        if self.code.is_empty() {
            return String::new();
        }
        let mut text = format!("error[{}]: {}\n", self.code, self.message);
        if let Some(hint) = &self.hint {
            text += &format!("hint: {hint}\n");
        }
        match self.outcome {
            // The comparison was executed, but wrote nothing. JSON output contains `executed`. The general code belongs to
            // changes of the cluster that were made, and whose wait has failed.
            Some(Outcome::Executed) if self.exit == Exit::Precondition && self.code != "PRECONDITION" => {
                text += "outcome: nothing was written\n"
            }
            Some(outcome) => text += &format!("outcome: {outcome}\n"),
            None => {}
        }
        text
    }

    /// Returns the exit code of the process.
    pub fn exit_code(&self) -> u8 {
        self.command.unwrap_or(self.exit as u8)
    }

    /// Returns the failure as a JSON object, or `None` if it is silent.
    pub fn json(&self) -> Option<Value> {
        let Failure { code, message, hint, outcome, .. } = self;
        let outcome = outcome.map(|outcome| outcome.to_string());
        let error = json!({ "code": code, "message": message, "hint": hint, "outcome": outcome });
        (!code.is_empty()).then(|| json!({ "error": error }))
    }
}

/// Converts an error from writing to stdout. A closed pipe (`kvctl scan | head`) is not a failure.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Failure::silent(Exit::Done);
        }
        Failure::local("cannot write the output", &error)
    }
}

/// Converts the error of an operation, including its outcome.
impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Failure {
        // The hint about the sizes of keys and values fits neither of two errors: a node without memory for
        // more data says itself what to do, and the maximum number of groups is unrelated to sizes.
        let is_about_sizes = !error.is_state_full() && !error.is_cluster_full();
        let hint = if error.is_another_cluster() {
            Some(
                "check --endpoints; if the cluster was restored from a backup or has failed over, start kvctl again",
            )
        } else if error.is_not_primary() {
            Some("list nodes of both clusters in --endpoints; `kvmirror status FILE` shows the roles")
        } else if error.is_old_release() {
            Some("upgrade and start all nodes first; see docs/how-to/upgrade.md")
        } else if error.is_quota_exceeded() {
            Some("raise the limit with `kvctl tenant set`, or delete keys and retry after a second")
        } else if error.is_throttled() {
            Some("try again with fewer calls at once, or raise the rate with `kvctl tenant set`")
        } else if error.is_snapshot_gone() {
            Some("the output is incomplete; the same command takes a new snapshot")
        } else {
            hint_of(error.kind, error.outcome).filter(|_| is_about_sizes)
        };
        let replaced = error.is_another_cluster().then_some(WrongCluster::Replaced);
        Failure {
            exit: exit_of(error.kind, error.outcome),
            code: error.code().to_owned(),
            hint: hint.map(str::to_owned),
            outcome: Some(error.outcome),
            is_temporary: error.is_temporary(),
            lacks_credentials: false,
            wrong_cluster: replaced.or(error.is_not_primary().then_some(WrongCluster::NotPrimary)),
            message: error.message,
            command: None,
        }
    }
}

/// The hint if no node may have answered.
pub const NO_CLUSTER_HINT: &str = "is the cluster running, and are the --endpoints right? `kvctl demo` starts one; one with TLS needs --cacert";
const OUTAGE_HINT: &str = "`kvctl status` shows which replicas are up";

fn exit_of(kind: ErrorKind, outcome: Outcome) -> Exit {
    match (kind, outcome) {
        (ErrorKind::TxnFailed { error: TxnError::TooLarge, .. }, _) => Exit::Limit,
        (ErrorKind::Mismatch { .. } | ErrorKind::NotANumber | ErrorKind::TxnFailed { .. }, _) => {
            Exit::Precondition
        }
        (ErrorKind::TooLarge, _) => Exit::Limit,
        (_, Outcome::Unknown) => Exit::Unknown,
        (ErrorKind::Precondition, _) => Exit::Precondition,
        (ErrorKind::NotAllowed, _) => Exit::NotAllowed,
        (ErrorKind::Invalid, _) => Exit::Usage,
        (ErrorKind::NotAuthenticated, _) => Exit::NotAllowed,
        (
            ErrorKind::Unavailable
            | ErrorKind::Timeout
            | ErrorKind::NoLeader
            | ErrorKind::Busy
            | ErrorKind::DiskFull
            | ErrorKind::Conflict
            | ErrorKind::SessionExpired
            | ErrorKind::Cancelled,
            Outcome::NotExecuted,
        ) => Exit::Unavailable,
        (_, Outcome::NotExecuted | Outcome::Executed) => Exit::Failed,
    }
}

fn hint_of(kind: ErrorKind, outcome: Outcome) -> Option<&'static str> {
    match (kind, outcome) {
        (_, Outcome::Unknown) => Some("it may still take effect, even if a read doesn't show it yet"),
        (ErrorKind::Unavailable, _) => Some(NO_CLUSTER_HINT),
        (ErrorKind::NotAuthenticated, _) => {
            Some("check --token-file, --cacert, --cert and --key; see docs/how-to/secure.md")
        }
        (ErrorKind::NotAllowed, _) => {
            Some("`kvctl whoami` shows your roles, and docs/reference/security.md what each allows")
        }
        (ErrorKind::Timeout | ErrorKind::NoLeader, _) => Some(OUTAGE_HINT),
        (ErrorKind::Busy, _) => Some("try again later, or with a longer --timeout"),
        (ErrorKind::DiskFull, _) => Some(
            "the leader's disk is full: `kvctl status` shows which node, and `kvctl node drain` moves its leaderships",
        ),
        (ErrorKind::Conflict, _) => Some("`kvctl txn list` shows the conflicting transactions"),
        (ErrorKind::TooLarge | ErrorKind::TxnFailed { error: TxnError::TooLarge, .. }, _) => Some(
            "the limits are 16 KiB for a key, 8 MiB for a value, and 4,096 keys and 8 MiB for a transaction",
        ),
        (ErrorKind::NotANumber | ErrorKind::TxnFailed { error: TxnError::NotANumber, .. }, _) => {
            Some("incr works on 64-bit integers, written in decimal")
        }
        _ => None,
    }
}

/// Converts the error of an admin call to a node.
impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Failure {
        use tonic::Code;
        let (exit, code) = match status.code() {
            Code::Unavailable => (Exit::Unavailable, "UNAVAILABLE"),
            Code::DeadlineExceeded | Code::Cancelled => (Exit::Unavailable, "TIMEOUT"),
            Code::InvalidArgument | Code::OutOfRange => (Exit::Usage, "INVALID"),
            Code::NotFound => (Exit::NotFound, "NOT_FOUND"),
            Code::FailedPrecondition | Code::AlreadyExists => (Exit::Precondition, "PRECONDITION"),
            Code::Unauthenticated => return Failure::not_authenticated(status.message()),
            Code::PermissionDenied => (Exit::NotAllowed, "NOT_ALLOWED"),
            Code::ResourceExhausted => (Exit::Limit, "LIMIT"),
            // A node's client port names the code of each refusal.
            Code::Unimplemented if !status.metadata().contains_key("synod-code") => {
                let message =
                    "the server doesn't know this call; the address may not be a node's client port";
                return Failure::new(Exit::Failed, "UNIMPLEMENTED", message);
            }
            Code::Unimplemented => (Exit::Failed, "UNIMPLEMENTED"),
            _ => (Exit::Failed, "FAILED"),
        };
        let message = match status.message() {
            // An empty message doesn't come from a node, but from something in between, such as a proxy.
            "" => status.code().description(),
            message => message,
        };
        Failure::new(exit, code, message)
    }
}

/// Makes a panic end the process. Otherwise the bug of one task or thread could leave the others waiting forever.
pub fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(kind: ErrorKind, outcome: Outcome) -> Failure {
        Failure::from(client::Error::new(kind, outcome, "group 2 has no leader"))
    }

    #[test]
    fn a_failure_names_code_hint_and_outcome() {
        let text = failure(ErrorKind::NoLeader, Outcome::NotExecuted).report();
        let expected = "error[NO_LEADER]: group 2 has no leader\n\
            hint: `kvctl status` shows which replicas are up\noutcome: not executed\n";
        assert_eq!(text, expected);
        assert_eq!(Failure::silent(Exit::Interrupted).report(), "");
        assert_eq!(Failure::usage("no").report(), "error[USAGE]: no\n");
    }

    #[test]
    fn a_script_gets_the_same_as_json() {
        let json = failure(ErrorKind::NoLeader, Outcome::NotExecuted).json().unwrap();
        let error: serde_json::Value = serde_json::from_str(&crate::output::versioned(json)).unwrap();
        assert_eq!((error["v"].as_u64(), error["error"]["code"].as_str()), (Some(1), Some("NO_LEADER")));
        assert_eq!(error["error"]["outcome"], "not executed");
    }

    #[test]
    fn the_exit_code_follows_kind_and_outcome() {
        let code = |kind, outcome| failure(kind, outcome).exit() as u8;
        assert_eq!(code(ErrorKind::Mismatch { version: 1 }, Outcome::Executed), 4);
        assert_eq!(code(ErrorKind::NotANumber, Outcome::Executed), 4);
        assert_eq!(code(ErrorKind::TooLarge, Outcome::NotExecuted), 8);
        assert_eq!(code(ErrorKind::Timeout, Outcome::NotExecuted), 5);
        assert_eq!(code(ErrorKind::Timeout, Outcome::Unknown), 6);
        assert_eq!(code(ErrorKind::Busy, Outcome::Unknown), 6);
        assert_eq!(code(ErrorKind::Conflict, Outcome::NotExecuted), 5);
        assert_eq!(code(ErrorKind::Conflict, Outcome::Unknown), 6);
        let failed = |error| code(ErrorKind::TxnFailed { op: 0, error }, Outcome::Executed);
        assert_eq!([TxnError::Mismatch, TxnError::NotANumber, TxnError::TooLarge].map(failed), [4, 4, 8]);
        assert_eq!(code(ErrorKind::NotAuthenticated, Outcome::NotExecuted), 7);
        assert_eq!(code(ErrorKind::NotAuthenticated, Outcome::Unknown), 6);
        assert_eq!(code(ErrorKind::Protocol, Outcome::NotExecuted), 1);
        assert_eq!(Failure::from(tonic::Status::unavailable("x")).exit() as u8, 5);
        assert_eq!(Failure::from(tonic::Status::permission_denied("x")).exit() as u8, 7);
    }

    #[test]
    fn a_reader_that_went_away_is_no_failure() {
        let failure = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((failure.exit(), failure.report().as_str()), (Exit::Done, ""));
        assert_eq!(Failure::from(io::Error::from(io::ErrorKind::StorageFull)).exit(), Exit::Failed);
    }

    #[test]
    fn every_exit_code_is_listed_once() {
        let codes: std::collections::BTreeSet<u8> = Exit::ALL.iter().map(|exit| *exit as u8).collect();
        assert_eq!(codes, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 130].into());
    }
}
