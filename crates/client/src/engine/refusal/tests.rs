//! Tables of refusals, with the actions for the current attempt and for a superseded one.

use kvstore::command::ShardId;
use kvstore::query::Query;
use kvstore::txn::Conflict;
use paxos::rsm::room::Shortage;
use tokio::time::Instant;

use super::Action::{
    Fail, FailAsUnknown, FindLeader, FindOwner, ForgetLeader, Ignore, LeaveNode, Retry, SkipMember,
    StampAgain,
};
use super::*;
use crate::engine::call_state::{LockCall, Target};
use crate::options::Consistency;

const NODE: Refuser = Refuser { node: Some(NodeId(1)), formats_min: Formats::TENANTS, is_passive: false };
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
        is_of_tenant: false,
        retry_after_ms: 0,
    }
}

fn of_tenant(code: Code) -> Refused {
    Refused { is_of_tenant: true, ..refused(code) }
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
        (refused(Code::TooLarge), Fail(ErrorKind::TooLarge, why())),
        (refused(Code::Invalid), Fail(ErrorKind::Invalid, why())),
        (refused(Code::NotAllowed), Fail(ErrorKind::NotAllowed, why())),
        (refused(Code::OldRelease), fail_with(Cause::OldRelease, &why())),
        (state_full(), fail_with(Cause::StateFull, &why())),
    ] {
        for attempt in [Attempt::Current, Attempt::Superseded] {
            let action = refused_by_node(refused.clone(), &put, attempt, NODE);
            assert_eq!(action, expected, "{refused:?}, {attempt:?}");
        }
    }
}

#[test]
fn any_other_refusal_of_a_node_counts_only_for_the_current_attempt() {
    let put = call(Kind::Write, None);
    let get = call(READ, None);
    let stale_get = call(Kind::Read(Consistency::Stale), None);
    let renewal = call(Kind::Write, Some(LockCall { token: 5, write: None }));
    let lock_check = call(READ, Some(LockCall { token: 5, write: None }));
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
        (of_tenant(Code::TooLarge), &put, fail_with(Cause::QuotaExceeded, &why())),
        (throttled(), &put, wait_for_rate()),
        (throttled(), &get, wait_for_rate()),
        (throttled(), &renewal, wait_for_rate()),
        (throttled(), &lock_check, fail_with(Cause::Throttled, &why())),
    ] {
        let action = |attempt| refused_by_node(refused.clone(), call, attempt, NODE);
        assert_eq!(action(Attempt::Current), expected, "{refused:?}, {:?}", call.kind);
        assert_eq!(action(Attempt::Superseded), Ignore, "{refused:?}, {:?}", call.kind);
    }
}

#[test]
fn a_write_outlasts_the_full_memory_of_a_passive_cluster() {
    let passive = Refuser { is_passive: true, ..NODE };
    let action = refused_by_node(state_full(), &call(Kind::Write, None), Attempt::Current, passive);
    assert_eq!(action, Retry(Setback::Awaiting));
}

#[test]
fn a_request_that_is_newer_than_the_node_is_not_called_invalid() {
    let mut ttl = call(READ, None);
    ttl.body = paxos::codec::encode(&Query::Ttl { shard: ShardId(0), key: vec![1] }).into();
    let old = Refuser { formats_min: Formats::BASE, ..NODE };
    let action = |refuser| refused_by_node(refused(Code::Invalid), &ttl, Attempt::Current, refuser);
    assert_eq!(action(old), fail_with(Cause::OldRelease, "n1 runs a release that can't read this request"));
    assert_eq!(action(NODE), Fail(ErrorKind::Invalid, why()));
}

#[test]
fn a_final_refusal_of_the_log_ends_the_call_whichever_attempt_it_answers() {
    let put = call(Kind::Write, None);
    for (refusal, expected) in [
        (
            Refusal::AlreadyAcknowledged,
            FailAsUnknown(ErrorKind::AlreadyAcknowledged, "already acknowledged".into()),
        ),
        (Refusal::SequenceReused, Fail(ErrorKind::SequenceReused, Refusal::SequenceReused.to_string())),
        (Refusal::Invalid, Fail(ErrorKind::Invalid, "invalid request".into())),
        (Refusal::NoRoom(Shortage::Disk), Fail(ErrorKind::Protocol, "no room".into())),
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
    let expired = || Fail(ErrorKind::SessionExpired, "session expired".into());
    for (call, attempt, expected) in [
        (&fresh, Attempt::Current, StampAgain),
        (&fresh, Attempt::Superseded, expired()),
        (&stamped_again, Attempt::Current, expired()),
        (&maybe_executed, Attempt::Current, expired()),
    ] {
        assert_eq!(refused_by_log(&Refusal::SessionExpired, call, attempt), expected, "{call:?}");
    }
}
