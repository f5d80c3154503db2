//! The properties of cluster snapshots, as predicates over one state.

use kvstore::cluster_snapshot::{Action, ClusterSnapshotFailure, Entry};
use kvstore::query::CopyPhase;
use stateright::Property;

use crate::cluster_snapshot::bounds::{Bounds, KEYS, Operation};
use crate::cluster_snapshot::machines::snapshot_id;
use crate::cluster_snapshot::{ClusterSnapshot, State};
use crate::search::{Reached, Search, World};

/// The shipped code asserts and checks itself; a restored snapshot equals the state that it was taken from.
pub const P0: &str = "P0, P5: no assertion fails, hash and snapshot are those of the state";
/// In the step that completes a cluster snapshot.
pub const P14: &str = "P14: a snapshot that counts is one moment of what clients saw";
/// From every state.
pub const COMPLETES: &str =
    "completes: without coordinators, all groups open, answer, and drop their snapshots";

type P = Property<Search<ClusterSnapshot>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| state.fault.is_none() || is_p14(state)),
        P::always(P14, |_, state| !is_p14(state)),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
        P::sometimes("a snapshot has writes of both keys", |_, state| {
            entries(state).is_some_and(|entries| entries.len() == KEYS.len())
        }),
        P::sometimes("a snapshot lacks a write that was applied before it ended", |_, state| {
            entries(state).is_some_and(|entries| entries.is_empty()) && state.groups[0].store.keys() > 0
        }),
    ];
    if bounds.timeouts {
        all.push(P::sometimes("a snapshot fails, since a group opened by itself", |_, state| {
            matches!(action(state, 0), Some(Action::Failed(ClusterSnapshotFailure::TooSlow(_))))
        }));
    }
    if bounds.coordinators > 1 {
        all.push(P::sometimes("two coordinators stop each other", |_, state| {
            (0..2).all(|number| {
                matches!(action(state, number), Some(Action::Failed(ClusterSnapshotFailure::Busy(_))))
            })
        }));
        all.push(P::sometimes("both snapshots count", |_, state| {
            (0..2).all(|number| action(state, number) == Some(Action::Done))
        }));
    }
    if bounds.ops.contains(&Operation::AppendBoth) {
        all.push(P::sometimes("a snapshot has a write that was decided but not installed", |_, state| {
            entries(state).is_some_and(|entries| entries.iter().any(|entry| entry.version == 0))
        }));
    }
    if bounds.joins {
        all.push(P::sometimes("a snapshot fails, since a group joined", |_, state| {
            matches!(action(state, 0), Some(Action::Failed(ClusterSnapshotFailure::Joined(_))))
        }));
    }
    if bounds.moves.is_some() {
        all.push(P::sometimes("a snapshot finds a shard that nobody serves", |_, state| {
            let phases = phases(state);
            phases.contains(&CopyPhase::Frozen) && phases.contains(&CopyPhase::Staging)
        }));
        all.push(P::sometimes("a snapshot finds a whole copy of a shard in both groups", |_, state| {
            phases(state).into_iter().filter(|phase| *phase != CopyPhase::Staging).count() > KEYS.len()
        }));
    }
    all
}

fn is_p14(state: &Reached<State>) -> bool {
    state.violates("P14")
}

fn action(state: &State, number: usize) -> Option<Action> {
    state.attempts.get(number).map(|attempt| attempt.coordinator.action())
}

/// The keys of the first cluster snapshot, if it counts.
fn entries(state: &State) -> Option<Vec<Entry>> {
    (action(state, 0)? == Action::Done).then(|| state.entries(0).ok())?
}

/// The phases of all copies in the first cluster snapshot, if it counts.
fn phases(state: &State) -> Vec<CopyPhase> {
    let groups = state.groups.iter().filter(|_| action(state, 0) == Some(Action::Done));
    let clones = groups.filter_map(|group| group.store.cluster_snapshot_state(snapshot_id(0)));
    clones.flat_map(|clone| clone.copies()).map(|copy| copy.phase).collect()
}
