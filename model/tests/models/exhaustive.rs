//! Exhausts small versions of the models of replicas. `leader-change`, `recovery-learning` and `snapshot`
//! have no small version; `model check all` exhausts them.

use model::catalog::named;
use model::replicas::Replicas;
use model::replicas::bounds::Bounds;
use paxos::ids::Slot;
use paxos::io::Timer;

fn exhaust(bounds: Bounds) {
    crate::exhaust::exhaust::<Replicas>(&bounds);
}

/// The bounds of a model of the catalog, made smaller.
fn small(name: &str, change: impl FnOnce(&mut Bounds)) -> Bounds {
    let mut bounds = named(name).and_then(|m| m.kind.replicas()).expect("a model of replicas");
    change(&mut bounds);
    bounds
}

#[test]
fn two_candidates_choose_one_value_for_one_slot() {
    exhaust(small("consensus", |b| b.last_slot = Slot(1)));
}

#[test]
#[ignore = "slow: visits many states"]
fn a_second_leader_adopts_the_only_value() {
    exhaust(small("leader-change-back", |b| b.proposals = [1, 0, 0]));
}

#[test]
fn followers_learn_from_one_leader() {
    exhaust(small("learning", |b| (b.campaigns, b.last_slot) = ([1, 0, 0], Slot(1))));
}

#[test]
#[ignore = "slow: visits many states"]
fn two_slots_of_one_leader_are_learnt_in_order() {
    let timers = &[Timer::CatchUp];
    exhaust(small("consensus", |b| (b.campaigns, b.proposals, b.timers) = ([1, 0, 0], [2, 0, 0], timers)));
}

#[test]
#[ignore = "slow: visits many states"]
fn pre_votes_and_stickiness_change_nothing_of_what_is_chosen() {
    exhaust(small("canvass", |b| b.proposals = [1, 0, 0]));
}

#[test]
#[ignore = "slow: visits many states"]
fn a_chosen_value_survives_a_crash_anywhere() {
    exhaust(small("recovery", |b| (b.crashes, b.proposals) = (1, [1, 0, 0])));
}

#[test]
#[ignore = "slow: visits many states"]
fn a_ballot_forgotten_in_a_crash_is_not_used_twice() {
    exhaust(small("recovery-ballot", |b| b.crashes = 1));
}

#[test]
#[ignore = "slow: visits many states"]
fn two_steps_may_wait_for_the_disk() {
    exhaust(small("recovery-queue", |b| b.campaigns = [1, 0, 0]));
}
