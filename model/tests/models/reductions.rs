//! The reductions lose no state that a property could tell from the others. `model/tests/mutants.rs` also compares the
//! verdicts with each seeded bug.

use std::collections::HashSet;

use model::bugs::Bug;
use model::catalog;
use model::check::Options;
use model::hashed::hash_of;
use model::reduced::{self, Reduced, Reductions};
use model::replicas::Replicas;
use model::replicas::bounds::Bounds;
use model::replicas::properties::{Observe, View};
use paxos::ids::Slot;

/// Identifies a state by its disks, logs, roles and chosen entries.
fn appearance(view: &View) -> u64 {
    let nodes = view.nodes.iter().map(|node| {
        let replica = &node.replica;
        (
            &node.durable,
            &node.applied,
            node.unsynced(),
            replica.log(),
            replica.promised(),
            replica.role_kind(),
        )
    });
    hash_of(&(nodes.collect::<Vec<_>>(), &view.facts.chosen, view.crashes))
}

/// The number of states of a model, and their appearances.
fn visit<W: Observe>(bounds: W::Bounds) -> (usize, HashSet<u64>) {
    let world = W::new(bounds);
    let mut pending = vec![world.start()];
    let mut seen = HashSet::from([hash_of(&pending[0])]);
    let mut appearances = HashSet::new();
    while let Some(state) = pending.pop() {
        appearances.insert(appearance(&world.view(&state)));
        let mut actions = Vec::new();
        world.actions(&state, &mut actions);
        let next = actions.iter().filter_map(|action| world.after(&state, action).expect("no step fails"));
        pending.extend(next.filter(|next| seen.insert(hash_of(next))));
    }
    (seen.len(), appearances)
}

fn assert_same_appearances(bounds: Bounds) {
    let (plain_states, plain) = visit::<Replicas>(bounds.clone());
    let (reduced_states, reduced) = visit::<Reduced>((bounds.clone(), Reductions::ALL));
    assert_eq!(plain.symmetric_difference(&reduced).count(), 0, "{bounds:?}");
    assert!(reduced_states < plain_states, "{bounds:?}");
}

fn one_leader() -> Bounds {
    Bounds { campaigns: [1, 0, 0], proposals: [1, 0, 0], ..catalog::consensus() }
}

#[test]
fn a_leader_that_crashes_reaches_the_same_disks_and_logs() {
    assert_same_appearances(Bounds { crashes: 1, queue: 1, ..one_leader() });
}

#[test]
#[ignore = "slow: visits many states"]
fn rivals_and_five_replicas_reach_the_same_disks_and_logs() {
    assert_same_appearances(catalog::leader_change());
    assert_same_appearances(catalog::pre_vote());
    assert_same_appearances(Bounds { crashes: 1, ..catalog::recovery() });
    assert_same_appearances(Bounds { campaigns: [2, 1, 0], last_slot: Slot(1), ..catalog::consensus() });
    assert_same_appearances(Bounds { changes: catalog::five_replicas().changes, ..one_leader() });
}

#[test]
fn a_search_starts_again_if_a_dropped_message_has_an_effect_later() {
    let correct = Bounds { campaigns: [2, 0, 0], proposals: [0; 3], crashes: 1, ..one_leader() };
    let wrong = Bounds { bug: Some(Bug::OldPromisesCount), ..correct.clone() };
    let search = |bounds, reductions| reduced::search(bounds, reductions, Options::new(2)).0;
    assert_eq!(search(&correct, Reductions::ALL).restart, None);

    let outcome = search(&wrong, Reductions::ALL);
    assert!(outcome.restart.unwrap().contains("reacts to `Promise"));
    assert_eq!(
        outcome.states,
        search(&wrong, Reductions { drops_obsolete: false, ..Reductions::ALL }).states
    );
}

#[test]
fn the_number_of_states_does_not_depend_on_the_threads() {
    let bounds = Bounds { last_slot: Slot(1), crashes: 1, ..catalog::recovery() };
    let states = |threads| reduced::search(&bounds, Reductions::ALL, Options::new(threads)).0.states;
    assert_eq!(states(1), states(4));
}
