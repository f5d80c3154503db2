//! Gives each error its code, its exit code and a hint.

use client::ErrorKind;
use cmdline::failure::{Exit, Failure};
use kvmirror::{Error, Refusal};

/// Converts an error. `file` is the name of the configuration.
pub(crate) fn of(error: &Error, file: &str) -> Failure {
    let failure = |exit, code| Failure::new(exit, code, error.to_string());
    let failure = match error {
        Error::Refused(refusal) => failure(Exit::Precondition, code(*refusal)),
        // The calls of a mirror have no other precondition.
        Error::Call(_, cause) if cause.kind == ErrorKind::Precondition => {
            failure(Exit::Precondition, "OLD_RELEASE")
        }
        Error::Call(_, cause) => failure(Failure::from(cause.clone()).exit(), cause.code()),
        Error::Displaced | Error::Outdated | Error::SnapshotGone => failure(Exit::Unavailable, "BUSY"),
        Error::TooSlow(_) => failure(Exit::Unavailable, "TOO_SLOW"),
        Error::Mismatch(_) => failure(Exit::CheckFailed, "DIFFERENT"),
        Error::Unexpected => failure(Exit::Failed, "PROTOCOL"),
        Error::Io(_) => failure(Exit::Failed, "IO"),
    };
    match hint(error, file) {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

fn code(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::SameCluster | Refusal::ShardCounts(..) | Refusal::Limits => "INCOMPATIBLE",
        Refusal::TargetHasData => "NOT_EMPTY",
        Refusal::SeemSwapped | Refusal::Swapped(_) => "SWAPPED",
        Refusal::AnotherPeer(..) => "ANOTHER_CLUSTER",
        Refusal::NotPaired | Refusal::Removed(_) => "NOT_PAIRED",
        Refusal::NoCopy => "NO_COPY",
        Refusal::Deposed(_) => "DEPOSED",
        Refusal::NoPrimary => "NOT_PRIMARY",
        Refusal::Unprotected(..) => "LESS_PROTECTED",
    }
}

/// The operator's next step.
pub(crate) fn hint(error: &Error, file: &str) -> Option<String> {
    Some(match error {
        Error::Refused(Refusal::ShardCounts(shards, _)) => format!("create the target with {shards} shards"),
        Error::Refused(Refusal::TargetHasData | Refusal::SeemSwapped) => {
            "check that [source] and [target] aren't swapped, and that kvmon hasn't written to the target; no data was changed".into()
        }
        Error::Refused(Refusal::Swapped(_)) => {
            format!("swap the sections back: the file stays the same after a switchover, and `kvmirror run {file}` finds the direction")
        }
        Error::Refused(Refusal::AnotherPeer(..)) => format!(
            "check the endpoints; if that cluster is lost for good, fail over if necessary, and run `kvmirror remove {file}`"
        ),
        Error::Refused(Refusal::NotPaired | Refusal::NoCopy) => {
            format!("`kvmirror run {file}` makes the first copy")
        }
        Error::Refused(Refusal::Removed(_)) => {
            "a new mirror needs that cluster as its source, and a new cluster as its target".into()
        }
        Error::Refused(Refusal::Deposed(_)) => {
            format!("`kvmirror rejoin {file} --lost lost.jsonl` saves them, and mirrors again")
        }
        Error::Refused(Refusal::NoPrimary) => {
            "repeat an unfinished switchover; if the primary is lost, fail over first".into()
        }
        Error::Refused(Refusal::Unprotected(side, kvmirror::Protection::Loopback)) => format!(
            "protect {side} as in docs/how-to/secure.md, or add `allow_less_protection = true` at the top of {file}"
        ),
        Error::Refused(Refusal::Unprotected(side, _)) => format!(
            "give all nodes of {side} the TLS and auth settings of {}, or add `allow_less_protection = true` at the top of {file}",
            side.other()
        ),
        Error::TooSlow(_) => "try again with fewer writes, or with a longer --max-pause".into(),
        Error::Call(side, cause) => match cause.kind {
            ErrorKind::Precondition => "upgrade, start or remove that node; `kvctl upgrade status` shows the releases".into(),
            ErrorKind::NotAuthenticated | ErrorKind::NotAllowed => {
                format!(
                    "check cacert, cert, key and token_file under [{side}]; the user needs the role admin"
                )
            }
            ErrorKind::TooLarge => {
                format!("raise limits.state on the nodes of {side}: a secondary needs room for its data and a whole round")
            }
            _ => return None,
        },
        _ => return None,
    })
}
