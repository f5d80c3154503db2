//! Exhausts small versions of the models of transactions, with their exact numbers of states. The models find
//! each bug in the code around the shipped code, by the property that it violates. Without the bug, all
//! properties hold.

use model::bugs::Bug;
use model::catalog;
use model::check::{Options, Verdict};
use model::kind::Kind;
use model::txn::bounds::Bounds;
use model::txn::bounds::{append_to, get, transaction};
use model::txn::properties::{COMPLETES, P0, READS, SERIAL};

use crate::exhaust::exhaust;

/// The older of the two transactions alone, which may take too long.
fn one() -> Bounds {
    let mut bounds = Bounds { expires: 1, ..catalog::two_phase_commit() };
    bounds.ops.truncate(1);
    bounds
}

/// Both, each with one try.
fn two() -> Bounds {
    Bounds { tries: [1; 3], ..catalog::two_phase_commit() }
}

/// One transaction with one try, while a shard moves.
fn moving() -> Bounds {
    Bounds { tries: [1; 3], expires: 1, late: 1, cancels: false, ..catalog::move_during_commit() }
}

/// The run that violates the property. Checks that without the bug all properties hold within the same
/// bounds.
fn found(bounds: Bounds, bug: Bug, property: &'static str) -> String {
    let trace = crate::found::found(Kind::Commit, &Bounds { bug: Some(bug), ..bounds.clone() }, property);
    let options = Options::new(2);
    let without = Kind::Commit(bounds).check(options);
    assert!(without.exhausted);
    assert!(without.verdicts.iter().all(|(_, verdict)| *verdict != Verdict::Violated));
    trace
}

#[test]
fn one_transaction_is_doubled_given_up_and_tried_again() {
    exhaust(Kind::Commit, &one());
}

#[test]
fn an_abort_is_forgotten_before_the_participant_has_received_it() {
    exhaust(Kind::Commit, &Bounds { forgets: true, ..one() });
}

#[test]
fn an_abort_is_forgotten_while_a_shard_moves() {
    exhaust(Kind::Commit, &Bounds { forgets: true, ..moving() });
}

#[test]
fn one_transaction_while_a_shard_moves() {
    exhaust(Kind::Commit, &moving());
}

#[test]
fn a_commit_sent_before_it_is_applied_is_half_a_transaction() {
    let trace = found(one(), Bug::CommitsEarly, SERIAL);
    assert!(trace.contains("commit lock 1"), "{trace}");
}

#[test]
#[ignore = "slow: visits many states"]
fn locks_that_a_new_leader_forgets_let_others_in() {
    let trace = found(two(), Bug::LocksLost, SERIAL);
    assert!(trace.contains("doesn't know the locks"), "{trace}");
}

#[test]
fn a_stranger_that_acknowledges_lets_a_decision_be_forgotten() {
    let trace = found(moving(), Bug::StrangerAcknowledges, SERIAL);
    assert!(trace.contains("Acked"), "{trace}");
}

#[test]
#[ignore = "slow: visits many states"]
fn aborting_an_unknown_transaction_breaks_atomicity() {
    found(moving(), Bug::StrangerAborts, SERIAL);
}

#[test]
fn a_commit_under_another_lock_is_installed_twice() {
    let trace = found(one(), Bug::LockIgnored, SERIAL);
    assert!(trace.contains("lock 2"), "{trace}");
}

#[test]
fn a_record_left_behind_leaves_a_half_undone() {
    let trace = found(moving(), Bug::RecordLeftBehind, SERIAL);
    assert!(trace.contains("moves to"), "{trace}");
}

#[test]
fn a_refused_attempt_in_the_session_table_keeps_the_next_one_out() {
    found(one(), Bug::ConflictRecorded, COMPLETES);
}

#[test]
fn a_conflict_stored_in_the_session_table_reaches_the_client() {
    found(one(), Bug::ConflictRecorded, P0);
}

#[test]
fn a_prepare_that_locks_some_keys_loses_a_write() {
    let bounds = Bounds {
        ops: vec![
            transaction(2, vec![get("d"), append_to("a", b'1'), append_to("b", b'1')]),
            transaction(3, vec![append_to("a", b'2'), get("d")]),
        ],
        ..two()
    };
    found(bounds, Bug::LocksOneKey, SERIAL);
}

#[test]
fn a_decision_forgotten_when_it_is_sent_is_done_by_halves() {
    found(one(), Bug::ForgottenWhenSent, SERIAL);
}

#[test]
fn a_decision_forgotten_when_it_is_sent_never_ends_right() {
    found(one(), Bug::ForgottenWhenSent, COMPLETES);
}

#[test]
fn a_read_that_does_not_wait_for_a_writer_sees_half_a_transaction() {
    found(one(), Bug::WritersShare, READS);
}
