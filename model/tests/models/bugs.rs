//! The models of replicas find each bug in the code around the replica, by the property that it violates.

use model::bugs::Bug;
use model::catalog::named;
use model::kind::Kind;
use model::replicas::bounds::Bounds;
use model::replicas::properties::{P0, P1, P2, P3, P4, P6};
use paxos::io::Timer;

fn with(name: &str, bug: Bug, change: impl FnOnce(&mut Bounds)) -> Bounds {
    let mut bounds = named(name).and_then(|m| m.kind.replicas()).expect("a model of replicas");
    bounds.bug = Some(bug);
    change(&mut bounds);
    bounds
}

/// Searches until the property is violated. Returns the run that violates it, as trace lines.
fn found(name: &str, bug: Bug, property: &'static str) -> String {
    crate::found::found(Kind::Replicas, &with(name, bug, |_| {}), property)
}

#[test]
fn sending_before_the_sync_takes_back_a_promise() {
    let trace = found("recovery", Bug::SendsBeforeSync, P1);
    assert!(trace.contains("Promise"), "{trace}");
}

#[test]
fn sending_before_the_sync_loses_a_chosen_value() {
    found("recovery", Bug::SendsBeforeSync, P6);
}

#[test]
fn sending_before_the_sync_uses_a_ballot_twice() {
    let bounds = with("recovery-queue", Bug::SendsBeforeSync, |bounds| bounds.proposals = [2, 0, 0]);
    crate::found::found(Kind::Replicas, &bounds, P3);
}

#[test]
fn promises_without_entries_are_seen_in_the_promise() {
    found("consensus", Bug::PromisesForgetEntries, P2);
}

#[test]
fn promises_without_entries_choose_two_values() {
    found("consensus", Bug::PromisesForgetEntries, P4);
}

#[test]
fn an_assertion_of_the_replica_becomes_a_counterexample() {
    let trace = found("consensus", Bug::AcceptsComeBack, P0);
    assert!(trace.lines().last().unwrap().contains("!! a leader doesn't send Accept"), "{trace}");
}

#[test]
fn votes_lost_at_a_restart_lose_a_chosen_value() {
    let trace = found("recovery", Bug::VotesLostAtRestart, P6);
    assert!(trace.contains("crash, restart"), "{trace}");
}

#[test]
fn a_promise_lost_at_a_restart_is_taken_back() {
    found("recovery", Bug::PromiseLostAtRestart, P1);
}

#[test]
#[ignore = "slow: visits many states"]
fn a_bug_that_needs_a_crash_is_not_seen_without_one() {
    let without = |bounds: &mut Bounds| (bounds.crashes, bounds.proposals) = (0, [1, 0, 0]);
    crate::exhaust::exhaust(Kind::Replicas, &with("recovery", Bug::VotesLostAtRestart, without));
}

#[test]
fn trimming_before_the_checkpoint_loses_a_chosen_value() {
    found("snapshot", Bug::TrimsAhead, P6);
}

#[test]
fn a_promise_trimmed_with_the_votes_is_taken_back() {
    found("snapshot", Bug::TrimDropsPromise, P1);
}

#[test]
#[ignore = "slow: visits many states"]
fn a_snapshot_that_the_log_does_not_say_makes_an_old_vote_the_chosen_entry() {
    let bounds = with("snapshot", Bug::SnapshotNotLogged, |bounds| {
        bounds.timers = &[Timer::Heartbeat, Timer::CatchUp];
        bounds.lost = &["HeartbeatAck", "Preempted"];
    });
    let trace = crate::found::found(Kind::Replicas, &bounds, P4);
    assert!(trace.contains("installed snapshot"), "{trace}");
}
