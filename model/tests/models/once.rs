//! Exhausts small versions of the models of exactly once, with their exact numbers of states. The models find
//! each bug in the code around the shipped code, by the property that it violates.

use kvstore::command::Op;
use model::bugs::Bug;
use model::catalog;
use model::groups::request;
use model::kind::Kind;
use model::once::bounds::Bounds;
use model::once::properties::ANSWERS;

use crate::exhaust::exhaust;
use crate::found::found;

/// One client with two requests.
fn two() -> Bounds {
    let mut bounds = catalog::exactly_once();
    bounds.ops.truncate(2);
    bounds
}

fn with(bounds: Bounds, bug: Bug) -> Bounds {
    Bounds { bug: Some(bug), ..bounds }
}

#[test]
fn two_requests_of_one_client() {
    exhaust(Kind::Once, &two());
}

#[test]
#[ignore = "slow: visits many states"]
fn an_acknowledgement_between_two_requests() {
    let mut bounds = two();
    bounds.ops[1].sequence = paxos::ids::Sequence(3);
    bounds.ops.insert(1, request(2, 2, Op::Ack));
    exhaust(Kind::Once, &bounds);
}

#[test]
fn a_retry_that_is_stamped_anew_is_executed_again() {
    let trace = found(Kind::Once, &with(two(), Bug::StampedAnew), ANSWERS);
    assert!(trace.contains("time passes"), "{trace}");
}

#[test]
fn a_retry_under_another_number_is_executed_again() {
    found(Kind::Once, &with(two(), Bug::NumberedAnew), ANSWERS);
}

#[test]
fn a_request_that_is_acknowledged_without_an_answer_is_lost() {
    found(Kind::Once, &with(two(), Bug::AcknowledgesUnheard), ANSWERS);
}

#[test]
fn a_client_that_sends_more_than_is_remembered_is_refused() {
    found(Kind::Once, &with(Bounds { window: 1, ..two() }, Bug::IgnoresWindow), ANSWERS);
}

#[test]
fn a_snapshot_without_session_rows_executes_a_retry_again() {
    let trace = found(Kind::Once, &with(two(), Bug::SessionsLost), ANSWERS);
    assert!(trace.contains("continues from a snapshot"), "{trace}");
}
