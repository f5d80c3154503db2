//! Encodes the failures of the store's state machine as the gRPC status of a unary call.

use crate::extensions::quota_refusal;
use daemon::refusal::{insert_text, status, status_of};
use kvstore::command::{BusyReason, Refusal, Reply};
use kvstore::txn::TxnError;
use tonic::{Code, Status};
use wire::v1;

/// Metadata key of the index (from 0) of the operation for which a transaction failed.
const OPERATION_KEY: &str = "synod-operation";

/// Metadata key of the version of the value that a cas found.
const VERSION_KEY: &str = "synod-version";

/// Metadata key of the log time with which the caller can stamp a write.
const LOG_TIME_KEY: &str = "synod-log-time";

const AWAITING: &str = "the group is still waiting for the shard, from another group or from a backup";

/// Returns the status of a write that failed in the state machine. `only_try` means that this request was
/// never sent before. Then the outcome is certain even if the session table refused the request.
pub(crate) fn status_of_reply(reply: &Reply, only_try: bool) -> Status {
    let executed = v1::Outcome::Executed;
    match reply {
        Reply::Mismatch { version } => {
            let message = format!("the value differs (version {version})");
            let mut status = status(Code::FailedPrecondition, &message, "MISMATCH", executed);
            insert_text(status.metadata_mut(), VERSION_KEY, &version.to_string());
            status
        }
        Reply::NotANumber => {
            let message = "the value or the result is not a 64-bit integer";
            status(Code::FailedPrecondition, message, "NOT_A_NUMBER", executed)
        }
        Reply::ValueTooLarge => {
            status(Code::FailedPrecondition, "the value would be too large", "TOO_LARGE", executed)
        }
        Reply::TxnFailed { op, error } => {
            let (code, name) = match error {
                TxnError::NotANumber => (Code::FailedPrecondition, "NOT_A_NUMBER"),
                TxnError::Mismatch => (Code::FailedPrecondition, "MISMATCH"),
                TxnError::TooLarge => (Code::FailedPrecondition, "TOO_LARGE"),
            };
            let message = format!("operation {op}: {error}; the transaction had no effect");
            let mut status = status(code, &message, name, executed);
            insert_text(status.metadata_mut(), OPERATION_KEY, &op.to_string());
            status
        }
        Reply::Refused(refusal) => status_of_session(refusal, only_try),
        Reply::Written { .. }
        | Reply::Deleted { .. }
        | Reply::Number { .. }
        | Reply::Acked
        | Reply::Txn(_)
        | Reply::Expires { .. }
        | Reply::ClusterSnapshot(_)
        | Reply::Restore(_)
        | Reply::CrossGroupEach(_)
        | Reply::Mirror(_)
        | Reply::CrossGroup(_)
        | Reply::Handoff(_) => status(
            Code::Internal,
            "the reply doesn't match the operation",
            "MISMATCHED_REPLY",
            v1::Outcome::Unknown,
        ),
    }
}

/// The status of a request that the state machine refused.
pub(crate) fn status_of_session(refusal: &Refusal, only_try: bool) -> Status {
    let forgotten = if only_try { v1::Outcome::NotExecuted } else { v1::Outcome::Unknown };
    let not = v1::Outcome::NotExecuted;
    let (code, name, outcome) = match refusal {
        Refusal::AlreadyAcknowledged => (Code::FailedPrecondition, "ALREADY_ACKNOWLEDGED", forgotten),
        Refusal::SessionExpired => (Code::FailedPrecondition, "SESSION_EXPIRED", forgotten),
        Refusal::FromTheFuture => (Code::FailedPrecondition, "FROM_THE_FUTURE", not),
        Refusal::SequenceReused => (Code::InvalidArgument, "SEQUENCE_REUSED", not),
        Refusal::Busy(BusyReason::Sessions | BusyReason::Window) => (Code::ResourceExhausted, "BUSY", not),
        Refusal::Busy(_) => (Code::Unavailable, "BUSY", not),
        Refusal::WrongGroup { .. } => (Code::Unavailable, "WRONG_GROUP", not),
        Refusal::Awaiting => (Code::Unavailable, "AWAITING", not),
        Refusal::Conflict(_) => (Code::Aborted, "CONFLICT", not),
        Refusal::Quota(refusal) => return status_of(&quota_refusal(refusal)),
        // The leader has replaced this reply by its own refusal.
        Refusal::NoRoom(_) => (Code::Internal, "MISMATCHED_REPLY", not),
        Refusal::Invalid => (Code::InvalidArgument, "INVALID", not),
    };
    let message = if *refusal == Refusal::Awaiting { AWAITING.to_string() } else { refusal.to_string() };
    status(code, &message, name, outcome)
}

/// The status of a write whose session has no timestamp.
pub(crate) fn status_no_sent_at() -> Status {
    let message = "session.sent_at is 0: set it to the metadata synod-log-time of this error, and keep it in all retries. \
        If you use the Python client, upgrade it to 0.7.0 or later";
    status(Code::FailedPrecondition, message, "NO_SENT_AT", v1::Outcome::NotExecuted)
}

/// Adds the node's log time to the status of a write. The time is never 0, so it is a valid timestamp.
pub(crate) fn with_log_time(mut status: Status, log_time: u64) -> Status {
    insert_text(status.metadata_mut(), LOG_TIME_KEY, &log_time.max(1).to_string());
    status
}

#[cfg(test)]
mod tests {
    use daemon::refusal::{CODE_KEY, OUTCOME_KEY};

    use super::*;
    use crate::fake::meta;

    #[test]
    fn a_new_cluster_returns_a_valid_timestamp() {
        assert_eq!(meta(&with_log_time(status_no_sent_at(), 0), LOG_TIME_KEY), "1");
    }

    #[test]
    fn a_failed_compare_returns_the_version() {
        let status = status_of_reply(&Reply::Mismatch { version: 9 }, true);
        assert_eq!((status.code(), meta(&status, VERSION_KEY)), (Code::FailedPrecondition, "9".to_string()));
        assert_eq!(meta(&status, OUTCOME_KEY), "executed");
    }

    #[test]
    fn a_transaction_that_failed_names_the_operation() {
        let status = status_of_reply(&Reply::TxnFailed { op: 3, error: TxnError::Mismatch }, true);
        assert_eq!(
            (status.code(), meta(&status, CODE_KEY)),
            (Code::FailedPrecondition, "MISMATCH".to_string())
        );
        assert_eq!(
            (meta(&status, OPERATION_KEY), meta(&status, OUTCOME_KEY)),
            ("3".into(), "executed".into())
        );
        let conflict = Reply::Refused(Refusal::Conflict(kvstore::txn::Conflict::Older));
        let status = status_of_reply(&conflict, true);
        assert_eq!((status.code(), meta(&status, OUTCOME_KEY)), (Code::Aborted, "not executed".to_string()));
    }

    #[test]
    fn a_session_that_expired_is_certain_only_on_the_only_try() {
        let expired = Reply::Refused(Refusal::SessionExpired);
        assert_eq!(meta(&status_of_reply(&expired, true), OUTCOME_KEY), "not executed");
        assert_eq!(meta(&status_of_reply(&expired, false), OUTCOME_KEY), "unknown");
        let busy = status_of_reply(&Reply::Refused(Refusal::Busy(BusyReason::Window)), false);
        assert_eq!((busy.code(), meta(&busy, CODE_KEY)), (Code::ResourceExhausted, "BUSY".to_string()));
    }
}
