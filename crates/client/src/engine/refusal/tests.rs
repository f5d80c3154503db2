//! Tables of refusals, with the actions for the current attempt and for a superseded one.

use base::room::Shortage;
use tokio::time::Instant;
use types::command::ShardId;
use types::txn::Conflict;

use super::Action::{
    Fail, FailAsUnknown, FindLeader, FindOwner, ForgetLeader, Ignore, LeaveNode, Retry, SkipMember,
    StampAgain,
};
use super::*;
use crate::engine::call_state::{LockCall, Target};
use crate::error::StorageLimit;
use crate::options::Consistency;

const READ: Kind = Kind::Read(Consistency::Linearizable);

fn call(kind: Kind, lock: Option<LockCall>) -> Call {
    let now = Instant::now();
    Call::new(Target::Shard(ShardId(0)), kind, 1, lock.map(Box::new), now, now)
}

fn why() -> String {
    "the node's message".to_string()
}

fn leader() -> Option<(NodeId, String)> {
    Some((NodeId(2), "n2:1".to_string()))
}

fn refused(code: Code) -> Refused {
    Refused {
        code,
        message: why(),
        leader: leader(),
        owner: None,
        unknown: false,
        state_full: false,
        tenant: String::new(),
        limit: None,
        retry_after_ms: 0,
    }
}

fn of_tenant(code: Code) -> Refused {
    Refused { tenant: "shop".to_owned(), limit: Some(StorageLimit::Keys), ..refused(code) }
}

fn throttled() -> Refused {
    Refused { retry_after_ms: 30, ..of_tenant(Code::Busy) }
}

fn state_full() -> Refused {
    Refused { state_full: true, ..refused(Code::TooLarge) }
}

#[test]
fn a_final_refusal_of_a_node_ends_the_call_whichever_attempt_it_answers() {
    let put = call(Kind::Write, None);
    for (refused, expected) in [
        (refused(Code::TooLarge), fail(ErrorKind::TooLarge, why())),
        (refused(Code::Invalid), fail(ErrorKind::Invalid, why())),
        (refused(Code::NotAllowed), fail(ErrorKind::NotAllowed, why())),
        (
            refused(Code::OldRelease),
            Fail(Cause::OldRelease.error("the cluster isn't fully upgraded: the node's message")),
        ),
        (state_full(), Fail(Cause::StateFull.error(why()))),
    ] {
        for attempt in [Attempt::Current, Attempt::Superseded] {
            let action = refused_by_node(refused.clone(), &put, attempt, ClusterRole::Active);
            assert_eq!(action, expected, "{refused:?}, {attempt:?}");
        }
    }
}

#[test]
fn any_other_refusal_of_a_node_counts_only_for_the_current_attempt() {
    let put = call(Kind::Write, None);
    let get = call(READ, None);
    let stale_get = call(Kind::Read(Consistency::Stale), None);
    let renewal = call(Kind::Write, Some(LockCall { token: Some(5), write: None }));
    let lock_check = call(READ, Some(LockCall { token: Some(5), write: None }));
    let full_tenant = Cause::QuotaExceeded { tenant: "shop".to_owned(), limit: Some(StorageLimit::Keys) };
    let wait_for_rate = || Retry(Setback::Throttled(why(), Duration::from_millis(30)));
    for (refused, call, expected) in [
        (refused(Code::WrongGroup), &put, ForgetLeader { owner: None, leader: leader() }),
        (refused(Code::NotLeader), &put, FindLeader(leader())),
        (refused(Code::NoLeader), &get, FindLeader(leader())),
        (refused(Code::NotLeader), &stale_get, SkipMember),
        (refused(Code::NoLeader), &stale_get, SkipMember),
        (refused(Code::Stopping), &put, LeaveNode(leader())),
        (refused(Code::Stopping), &stale_get, LeaveNode(leader())),
        (refused(Code::Awaiting), &put, Retry(Setback::Awaiting)),
        (refused(Code::Busy), &put, Retry(Setback::Busy)),
        (refused(Code::Busy), &lock_check, Retry(Setback::Busy)),
        (refused(Code::DiskFull), &put, Retry(Setback::DiskFull)),
        (refused(Code::GroupUnreachable), &put, Retry(Setback::GroupUnreachable(why()))),
        (refused(Code::Unspecified), &put, Retry(Setback::Unspecified(why()))),
        (of_tenant(Code::Busy), &put, Retry(Setback::NoAllowance(why()))),
        (of_tenant(Code::TooLarge), &put, Fail(full_tenant.error(why()))),
        (throttled(), &put, wait_for_rate()),
        (throttled(), &get, wait_for_rate()),
        (throttled(), &renewal, wait_for_rate()),
        (throttled(), &lock_check, Fail(Cause::Throttled.error(why()))),
    ] {
        let action = |attempt| refused_by_node(refused.clone(), call, attempt, ClusterRole::Active);
        assert_eq!(action(Attempt::Current), expected, "{refused:?}, {:?}", call.kind);
        assert_eq!(action(Attempt::Superseded), Ignore, "{refused:?}, {:?}", call.kind);
    }
}

#[test]
fn the_words_of_a_message_give_an_error_no_cause() {
    let message = "limits.state has reached its limit, which is the most".to_owned();
    let refused = Refused { message, ..refused(Code::TooLarge) };
    let action = refused_by_node(refused, &call(Kind::Write, None), Attempt::Current, ClusterRole::Active);
    let Fail(error) = action else { panic!("{action:?}") };
    assert_eq!(error.code(), "TOO_LARGE");
    assert!(!error.is_state_full());
    assert!(!error.is_cluster_full());
}

#[test]
fn a_write_outlasts_the_full_memory_of_a_passive_cluster() {
    let action =
        refused_by_node(state_full(), &call(Kind::Write, None), Attempt::Current, ClusterRole::Passive);
    assert_eq!(action, Retry(Setback::Awaiting));
}

#[test]
fn a_final_refusal_of_the_log_ends_the_call_whichever_attempt_it_answers() {
    let put = call(Kind::Write, None);
    for (refusal, expected) in [
        (
            Refusal::AlreadyAcknowledged,
            FailAsUnknown(ErrorKind::AlreadyAcknowledged, "already acknowledged".into()),
        ),
        (Refusal::SequenceReused, fail(ErrorKind::SequenceReused, Refusal::SequenceReused.to_string())),
        (Refusal::Invalid, fail(ErrorKind::Invalid, "invalid request".into())),
        (Refusal::NoRoom(Shortage::Disk), fail(ErrorKind::Protocol, "no room".into())),
    ] {
        for attempt in [Attempt::Current, Attempt::Superseded] {
            assert_eq!(refused_by_log(&refusal, &put, attempt), expected, "{attempt:?}");
        }
    }
}

#[test]
fn any_other_refusal_of_the_log_counts_only_for_the_current_attempt() {
    let put = call(Kind::Write, None);
    for (refusal, expected) in [
        (Refusal::WrongGroup { owner: None }, FindOwner { owner: None, leader: None }),
        (Refusal::Awaiting, Retry(Setback::Awaiting)),
        (Refusal::Busy(BusyReason::Moving), Retry(Setback::Moving)),
        (Refusal::Busy(BusyReason::Locked), Retry(Setback::Full(BusyReason::Locked))),
        (Refusal::Conflict(Conflict::TimedOut), Retry(Setback::Conflict(Conflict::TimedOut))),
        (Refusal::FromTheFuture, Retry(Setback::Busy)),
    ] {
        assert_eq!(refused_by_log(&refusal, &put, Attempt::Current), expected, "{refusal:?}");
        assert_eq!(refused_by_log(&refusal, &put, Attempt::Superseded), Ignore, "{refusal:?}");
    }
}

#[test]
fn an_expired_write_gets_one_new_stamp_and_only_if_it_had_no_effect() {
    let fresh = call(Kind::Write, None);
    let mut stamped_again = call(Kind::Write, None);
    stamped_again.retries_mut().stamped_again = true;
    let mut maybe_executed = call(Kind::Write, None);
    maybe_executed.attempts.mark_unknown();
    let expired = || fail(ErrorKind::SessionExpired, "session expired".into());
    for (call, attempt, expected) in [
        (&fresh, Attempt::Current, StampAgain),
        (&fresh, Attempt::Superseded, expired()),
        (&stamped_again, Attempt::Current, expired()),
        (&maybe_executed, Attempt::Current, expired()),
    ] {
        assert_eq!(refused_by_log(&Refusal::SessionExpired, call, attempt), expected, "{call:?}");
    }
}
