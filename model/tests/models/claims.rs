//! The model of locks finds each bug in the code around the shipped code, by the property that it violates.

use model::bugs::Bug;
use model::catalog;
use model::claims::bounds::Bounds;
use model::claims::properties::{ONE, WRITES};
use model::kind::Kind;

use crate::found::found;

fn with(bug: Bug) -> Bounds {
    Bounds { bug: Some(bug), ..catalog::claims() }
}

#[test]
fn a_holder_that_counts_from_the_answer_stops_too_late() {
    found(Kind::Claims, &with(Bug::CountsFromAnswer), ONE);
}

#[test]
fn a_clock_that_jumps_too_far_takes_a_lock_too_early() {
    found(Kind::Claims, &Bounds { jump: 2, ..catalog::claims() }, ONE);
}

#[test]
#[ignore = "slow: visits many states"]
fn a_release_without_the_token_frees_the_lock_of_another_client() {
    let trace = found(Kind::Claims, &with(Bug::ReleasesAnyClaim), ONE);
    assert!(trace.contains("sends Release"), "{trace}");
}

#[test]
#[ignore = "slow: visits many states"]
fn a_renewal_without_the_token_renews_the_lock_of_another_client() {
    found(Kind::Claims, &with(Bug::RenewsAnyClaim), ONE);
}

#[test]
#[ignore = "slow: visits many states"]
fn a_paused_holder_writes_unless_its_token_is_checked() {
    found(Kind::Claims, &Bounds { jump: 0, last_time: 3, ..with(Bug::WritesUnchecked) }, WRITES);
}
