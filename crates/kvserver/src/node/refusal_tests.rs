//! Tests the way from a replica's refusal to a gRPC status.

use daemon::refusal::*;
use paxos::ids::{GroupId, NodeId};
use runtime::api::{Refused, RefusedReason};
use runtime::hosting::TransferError;
use tonic::Code;
use wire::v1;

use crate::fake::meta;
use crate::node::directory::{Directory, NodeEntry, Table};

fn directory() -> Directory {
    let entry = |client: &str| NodeEntry { client: client.to_string(), ..NodeEntry::default() };
    let nodes = [(NodeId(1), entry("a:1")), (NodeId(2), entry("b:2"))];
    Directory::with(NodeId(1), Table::configured(4, 2, nodes))
}

fn refused(reason: RefusedReason, leader: Option<u32>, outcome_unknown: bool) -> v1::Refusal {
    directory().refused(Refused { reason, leader: leader.map(NodeId), outcome_unknown })
}

#[test]
fn a_follower_names_the_leader_and_its_address() {
    let refusal = refused(RefusedReason::NotLeader, Some(2), false);
    assert_eq!((refusal.code(), refusal.leader), (v1::Code::NotLeader, 2));
    assert_eq!(refusal.leader_address, "b:2");
    assert_eq!(refusal.outcome(), v1::Outcome::NotExecuted);
    let status = status_of(&refusal);
    assert_eq!((status.code(), meta(&status, LEADER_KEY)), (Code::Unavailable, "b:2".to_string()));
    assert_eq!(meta(&status, OUTCOME_KEY), "not executed");
    assert_eq!(meta(&status, CODE_KEY), "NOT_LEADER");
}

#[test]
fn a_no_leader_error_has_no_hint() {
    assert_eq!(refused(RefusedReason::NotLeader, None, false).code(), v1::Code::NoLeader);
    let own = refused(RefusedReason::NotLeader, Some(1), false);
    assert_eq!((own.code(), own.leader), (v1::Code::NoLeader, 0), "never sends a client back to itself");
}

#[test]
fn each_reason_has_a_code() {
    let cases = [
        (RefusedReason::UnknownGroup, v1::Code::WrongGroup, Code::Unavailable),
        (RefusedReason::Busy, v1::Code::Busy, Code::Unavailable),
        (RefusedReason::DiskFull, v1::Code::DiskFull, Code::ResourceExhausted),
        (RefusedReason::TooLarge, v1::Code::TooLarge, Code::InvalidArgument),
        (RefusedReason::StateFull, v1::Code::TooLarge, Code::ResourceExhausted),
        (RefusedReason::Stopping, v1::Code::Stopping, Code::Unavailable),
        (RefusedReason::OldRelease(NodeId(3)), v1::Code::OldRelease, Code::FailedPrecondition),
    ];
    for (reason, code, grpc) in cases {
        let refusal = refused(reason, None, false);
        assert_eq!((refusal.code(), status_of(&refusal).code()), (code, grpc));
    }
}

#[test]
fn full_memory_is_recognized_by_its_flag() {
    let full = refused(RefusedReason::StateFull, None, false);
    let reworded = v1::Refusal { message: "full".to_string(), ..full.clone() };
    assert_eq!(meta(&status_of(&reworded), CODE_KEY), "STATE_FULL");
    assert_eq!(meta(&status_of(&v1::Refusal { state_full: false, ..full }), CODE_KEY), "TOO_LARGE");
    assert!(!refused(RefusedReason::TooLarge, None, false).state_full);
}

#[test]
fn a_refused_transfer_has_a_code_and_a_message() {
    let error = TransferError::NotLeader { node: NodeId(1), group: GroupId(2), leader: Some(NodeId(3)) };
    let response = transfer_response(Err(error));
    assert_eq!((response.started, response.code()), (false, v1::Code::NotLeader));
    assert_eq!(response.message, "n1 doesn't lead g2; its leader is n3");
    assert!(transfer_response(Ok(())).started);
}

#[test]
fn an_unknown_outcome_is_never_retried_by_itself() {
    let refusal = refused(RefusedReason::NotLeader, Some(2), true);
    assert_eq!(refusal.outcome(), v1::Outcome::Unknown);
    let status = status_of(&refusal);
    assert_eq!((status.code(), meta(&status, OUTCOME_KEY)), (Code::Unknown, "unknown".to_string()));
}

#[test]
fn rejected_calls_are_not_executed() {
    let unknown = refusal_of(&Rejected::UnknownGroup);
    assert_eq!((unknown.code(), unknown.outcome()), (v1::Code::WrongGroup, v1::Outcome::NotExecuted));
    assert_eq!(status_of(&refusal_of(&Rejected::Invalid("no"))).code(), Code::InvalidArgument);
}
