//! The models of handoff find each bug in the code around the shipped code, by the property that it violates.

use model::bugs::Bug;
use model::catalog;
use model::handoff::bounds::Bounds;
use model::handoff::properties::{COMPLETES, OWNER, P8, P9, SEALED};
use model::kind::Kind;

use crate::found::found;

/// One operation, the append.
fn of_one() -> Bounds {
    let mut bounds = catalog::handoff();
    bounds.ops.truncate(1);
    bounds
}

fn with(bounds: Bounds, bug: Bug) -> Bounds {
    Bounds { bug: Some(bug), ..bounds }
}

#[test]
fn without_session_rows_the_copy_differs_from_its_seal() {
    found(Kind::Handoff, &with(of_one(), Bug::SessionsLost), SEALED);
}

#[test]
fn a_copy_that_never_agrees_is_moved_forever() {
    // It is given up and ordered anew, at one epoch after the other.
    let trace = found(Kind::Handoff, &with(of_one(), Bug::SessionsLost), COMPLETES);
    assert!(trace.contains("it goes on forever"), "{trace}");
}

#[test]
fn a_release_without_its_epoch_loses_a_returned_shard() {
    let trace = found(Kind::Handoff, &with(of_one(), Bug::ReleasesAnyCopy), P9);
    assert!(trace.contains("g1 <- m Release shard 0 e2"), "{trace}");
}

#[test]
fn a_chunk_taken_anywhere_makes_another_copy() {
    let mut bounds = Bounds { moves: vec![1], ..catalog::handoff() };
    bounds.ops = vec![bounds.ops.remove(1)];
    found(Kind::Handoff, &with(bounds, Bug::NoExpectedPosition), SEALED);
}

#[test]
fn a_refusal_is_no_answer() {
    found(Kind::Handoff, &with(of_one(), Bug::RefusalsAreAnswers), P9);
}

#[test]
fn a_frozen_copy_that_serves_loses_writes() {
    found(Kind::Handoff, &with(of_one(), Bug::FrozenAnswers), P9);
}

#[test]
fn a_source_that_thaws_by_itself_serves_beside_the_destination() {
    found(Kind::Handoff, &with(of_one(), Bug::CancelThaws), P8);
}

#[test]
fn a_destination_that_says_too_early_that_it_serves_is_not_the_owner() {
    found(Kind::Handoff, &with(of_one(), Bug::MovedTooEarly), OWNER);
}

#[test]
fn a_move_without_a_freeze_never_ends() {
    let trace = found(Kind::Handoff, &with(of_one(), Bug::NeverFreezes), COMPLETES);
    assert!(trace.contains("a move never ends"), "{trace}");
}

#[test]
fn a_copy_that_is_never_released_keeps_the_shard_from_coming_back() {
    found(Kind::Handoff, &with(of_one(), Bug::NeverReleases), COMPLETES);
}

#[test]
fn log_time_that_stays_behind_executes_a_retry_again() {
    let trace = found(Kind::Handoff, &with(Bounds { ages: true, ..of_one() }, Bug::TimeLeftBehind), P9);
    assert!(trace.contains("time passes"), "{trace}");
}
