//! Exhausts small versions of two models of replicas. `model check all` exhausts the full ones.

use model::catalog::named;
use model::kind::Kind;
use model::replicas::bounds::Bounds;
use paxos::ids::Slot;

fn exhaust(bounds: Bounds) {
    crate::exhaust::exhaust(Kind::Replicas, &bounds);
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
fn followers_learn_from_one_leader() {
    exhaust(small("learning", |b| (b.campaigns, b.last_slot) = ([1, 0, 0], Slot(1))));
}
