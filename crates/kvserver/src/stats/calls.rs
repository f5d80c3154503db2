//! Counts and times the calls of clients, by operation and result.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use daemon::refusal::Rejected;
use kvstore::command::{Op, Refusal, Reply};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, KeysAnswer};
use runtime::api::{CallResult, RefusedReason};
use runtime::histogram::Histogram;
use types::quota::RefusalReason;

use crate::stats::counters::count;

/// Defines an enum whose variants are the values of a label.
macro_rules! label_values {
    ($(#[$doc:meta])* $name:ident: $count:literal { $($variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name { $($variant),* }

        impl $name {
            pub(crate) const ALL: [$name; $count] = [$($name::$variant),*];

            pub(crate) fn name(self) -> &'static str {
                [$($text),*][self as usize]
            }
        }
    };
}

label_values! {
    /// The operation of a call. `Other` is the upkeep of sessions, or a call that wasn't decoded.
    Operation: 12 {
        Get = "get", Scan = "scan", Ttl = "ttl", Watch = "watch", Put = "put", Append = "append", Delete = "delete",
        Cas = "cas", Incr = "incr", Expire = "expire", Txn = "txn", Other = "other",
    }
}

label_values! {
    /// The kind of result of a call. docs/reference/metrics.md explains each.
    ResultCode: 13 {
        Ok = "ok", Failed = "failed", Invalid = "invalid", Denied = "denied", Cancelled = "cancelled",
        Redirected = "redirected", NoLeader = "no_leader", Conflict = "conflict", Busy = "busy",
        Full = "full", Unavailable = "unavailable", QuotaExceeded = "quota_exceeded", Throttled = "throttled",
    }
}

impl Operation {
    pub(crate) fn of_write<B>(op: &Op<B>) -> Operation {
        match op {
            Op::Put { .. } | Op::PutFor { .. } => Operation::Put,
            Op::Append { .. } => Operation::Append,
            Op::Delete { .. } => Operation::Delete,
            Op::Cas { .. } | Op::Claim { .. } => Operation::Cas,
            Op::Incr { .. } => Operation::Incr,
            Op::Expire { .. } => Operation::Expire,
            Op::Txn(_) | Op::TxnSince(..) => Operation::Txn,
            Op::Ack => Operation::Other,
        }
    }
}

impl ResultCode {
    /// Whether the call failed through the fault of the cluster.
    pub(crate) fn is_error(self) -> bool {
        matches!(self, ResultCode::Full | ResultCode::Unavailable)
    }

    /// The result of one attempt. A client retries many times during an election, so a missing leader is no error here.
    pub(crate) fn of_result(result: &CallResult<Machine>) -> ResultCode {
        match result {
            CallResult::Reply(machine::Reply::Store(reply)) => ResultCode::of_reply(reply),
            CallResult::Found(machine::Answer::Store(
                Answer::WrongGroup { .. } | Answer::Awaiting { .. },
            )) => ResultCode::Redirected,
            CallResult::Found(machine::Answer::Store(Answer::Invalid)) => ResultCode::Invalid,
            CallResult::Found(machine::Answer::Store(Answer::Keys(answer))) => match answer {
                KeysAnswer::Found { .. } | KeysAnswer::WithRevisions { .. } => ResultCode::Ok,
                KeysAnswer::Contended => ResultCode::Conflict,
                KeysAnswer::TooLarge => ResultCode::Failed,
            },
            CallResult::Reply(_) | CallResult::Found(_) => ResultCode::Ok,
            CallResult::Refused(refused) => match refused.reason {
                RefusedReason::NotLeader if refused.leader.is_none() => ResultCode::NoLeader,
                RefusedReason::NotLeader | RefusedReason::UnknownGroup | RefusedReason::Stopping => {
                    ResultCode::Redirected
                }
                RefusedReason::Busy => ResultCode::Busy,
                RefusedReason::DiskFull | RefusedReason::StateFull => ResultCode::Full,
                RefusedReason::TooLarge | RefusedReason::OldRelease(_) => ResultCode::Invalid,
                RefusedReason::Unreachable(_) | RefusedReason::Disputed(_) => ResultCode::NoLeader,
            },
        }
    }

    fn of_reply(reply: &Reply) -> ResultCode {
        match reply {
            Reply::Mismatch { .. } | Reply::NotANumber | Reply::ValueTooLarge | Reply::TxnFailed { .. } => {
                ResultCode::Failed
            }
            Reply::Refused(Refusal::WrongGroup { .. } | Refusal::Awaiting) => ResultCode::Redirected,
            Reply::Refused(Refusal::Conflict(_)) => ResultCode::Conflict,
            Reply::Refused(Refusal::Busy(_)) => ResultCode::Busy,
            Reply::Refused(Refusal::Quota(refusal)) => match refusal.reason {
                RefusalReason::Keys(_) | RefusalReason::Bytes(_) => ResultCode::QuotaExceeded,
                RefusalReason::AllowanceSpent => ResultCode::Busy,
                RefusalReason::Throttled { .. } => ResultCode::Throttled,
            },
            Reply::Refused(_) => ResultCode::Invalid,
            _ => ResultCode::Ok,
        }
    }

    pub(crate) fn of_rejection(rejected: &Rejected) -> ResultCode {
        match rejected {
            Rejected::TooLarge(_) | Rejected::Invalid(_) => ResultCode::Invalid,
            Rejected::NotAllowed(_) => ResultCode::Denied,
            Rejected::UnknownGroup | Rejected::Stopping => ResultCode::Redirected,
            Rejected::UnknownCluster | Rejected::Unreachable(_) => ResultCode::NoLeader,
            Rejected::Busy => ResultCode::Busy,
        }
    }
}

/// The calls since the start of the node.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    counts: [[AtomicU64; ResultCode::ALL.len()]; Operation::ALL.len()],
    times: [Histogram; Operation::ALL.len()],
}

impl Calls {
    /// Counts a call. Only executed calls are timed, or quick refusals would make an outage look fast.
    pub(crate) fn record(&self, op: Operation, code: ResultCode, duration: Duration) {
        count(&self.counts[op as usize][code as usize], 1);
        if matches!(code, ResultCode::Ok | ResultCode::Failed) {
            self.times[op as usize].observe(duration);
        }
    }

    pub(crate) fn count(&self, op: Operation, code: ResultCode) -> u64 {
        self.counts[op as usize][code as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn times(&self, op: Operation) -> &Histogram {
        &self.times[op as usize]
    }
}
