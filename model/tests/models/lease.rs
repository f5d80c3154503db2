//! Exhausts small versions of the models of leases, with their exact numbers of states. The models find each
//! bug in the code around the shipped code, by the property that it violates. A clock beyond the drift bound
//! is such a bug.

use model::bugs::Bug;
use model::catalog;
use model::kind::Kind;
use model::lease::bounds::{Bounds, DRIFT_PPM, FAST, LEASE, RIGHT, SLOW, limits};
use model::lease::properties::{ONE_LEASE, P7_LEASE, P7_ROUND, P8};

use crate::exhaust::exhaust;
use crate::found::found;

/// The worst clocks for a leader that is cut off, and no heartbeats but the first.
fn worst() -> Bounds {
    Bounds { rates: catalog::worst(), heartbeats: [0; 3], ..catalog::lease() }
}

fn with(bounds: Bounds, bug: Bug) -> Bounds {
    Bounds { bug: Some(bug), ..bounds }
}

#[test]
fn no_lease_outlives_the_grants_that_it_relies_on() {
    exhaust(Kind::Lease, &worst());
}

#[test]
fn a_lease_grant_survives_a_restart() {
    exhaust(Kind::Lease, &Bounds { ticks: 2, crashes: [0, 1, 0], ..worst() });
}

#[test]
fn leadership_goes_over_before_the_lease_ends() {
    exhaust(Kind::Lease, &Bounds { ticks: 0, transfers: 1, ..worst() });
}

#[test]
fn a_leader_slower_than_the_bound_serves_stale_reads() {
    let slower = Bounds { rates: [&[SLOW - 1], &[FAST], &[FAST]], ..worst() };
    let trace = found(Kind::Lease, &slower, P7_LEASE);
    assert!(trace.contains("acknowledged below"), "{trace}");
}

#[test]
fn followers_faster_than_the_bound_elect_beside_a_lease() {
    let faster = Bounds { rates: [&[SLOW], &[2 * FAST], &[2 * FAST]], ..worst() };
    found(Kind::Lease, &faster, ONE_LEASE);
}

#[test]
fn ignoring_drift_causes_stale_reads() {
    found(Kind::Lease, &with(worst(), Bug::DriftIgnored), P7_LEASE);
}

#[test]
fn a_paused_source_answers_after_the_freeze() {
    let trace = found(Kind::Lease, &with(worst(), Bug::DriftIgnored), P8);
    assert!(trace.contains("the Freeze is acknowledged"), "{trace}");
}

#[test]
fn a_lease_counted_from_the_acknowledgement_lasts_too_long() {
    found(Kind::Lease, &with(worst(), Bug::CountsFromAck), P7_LEASE);
}

#[test]
fn a_refused_heartbeat_renews_no_lease() {
    found(Kind::Lease, &with(catalog::lease(), Bug::RefusalRenews), P7_LEASE);
}

#[test]
fn a_vote_right_after_a_restart_breaks_the_lease_granted_before_it() {
    let bounds = Bounds { ticks: 0, crashes: [0, 1, 1], ..worst() };
    let trace = found(Kind::Lease, &with(bounds, Bug::VotesAfterRestart), P7_LEASE);
    assert!(trace.contains("crash, restart"), "{trace}");
}

#[test]
fn a_read_before_the_barrier_misses_acknowledged_writes() {
    let bounds = Bounds { ticks: 2, proposals: [1, 0, 0], reads: [0, 1, 0], ..worst() };
    found(Kind::Lease, &with(bounds, Bug::NoBarrier), P7_ROUND);
}

#[test]
fn a_follower_must_ask_anew_for_each_read() {
    let bounds = Bounds { ticks: 0, proposals: [1, 0, 0], follower_reads: [0, 0, 2], ..worst() };
    found(Kind::Lease, &with(bounds, Bug::EarlierAnswerCounts), P7_ROUND);
}

#[test]
fn a_follower_may_not_know_of_an_acknowledged_write() {
    let bounds = Bounds { ticks: 0, proposals: [1, 0, 0], follower_reads: [0, 0, 1], ..worst() };
    found(Kind::Lease, &with(bounds, Bug::FollowerTrustsItself), P7_ROUND);
}

#[test]
fn a_follower_that_times_out_early_elects_beside_a_lease() {
    found(Kind::Lease, &with(worst(), Bug::ImpatientFollower), ONE_LEASE);
}

#[test]
fn a_lease_that_is_only_said_to_be_given_up_still_answers() {
    found(Kind::Lease, &with(Bounds { ticks: 0, ..worst() }, Bug::AlwaysReleased), P7_LEASE);
}

#[test]
fn a_node_would_start_with_these_limits() {
    assert_eq!(limits().validate(), Ok(()));
}

#[test]
fn a_lease_ends_with_the_grant_it_relies_on() {
    // The slowest leader and the fastest follower, in ticks.
    assert_eq!((limits().lease_held_us() / SLOW, limits().lease_held_us() % SLOW), (2, 0));
    assert_eq!((LEASE / FAST, LEASE % FAST), (2, 0));
    let drift = |rate: u64| rate.abs_diff(RIGHT) * 1_000_000 / RIGHT;
    assert_eq!((drift(SLOW), drift(FAST)), (DRIFT_PPM, DRIFT_PPM));
}
