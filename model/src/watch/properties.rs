//! The properties of watches, as predicates over one state.

use stateright::Property;

use crate::search::{Reached, Search, World};
use crate::watch::bounds::Bounds;
use crate::watch::replica::Changes;
use crate::watch::watcher::Phase;
use crate::watch::{State, Watch};

/// The shipped code asserts and checks itself; a restored snapshot equals the state that it was taken from.
pub const P0: &str = "P0, P5: no assertion fails, hash and snapshot are those of the state";
/// In each step.
pub const EVENTS: &str = "P11: each event is the next change of its key";
/// In every state.
pub const CURSOR: &str = "P11: a watcher has had all changes up to its cursor, and no others";
/// In every state.
pub const KEPT: &str = "P11: changes are gone only if there was no room for them";
/// From every state.
pub const COMPLETES: &str = "completes: the move ends, and the watcher gets to the last change";

type P = Property<Search<Watch>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| state.fault.is_none() || is_p11(state)),
        P::always(EVENTS, |_, state| !is_p11(state)),
        P::always(CURSOR, |_, state| {
            state.watcher.as_ref().is_none_or(|watcher| watcher.is_consistent(&state.log))
        }),
        P::always(KEPT, |_, state| {
            let (Some(at), Some(floor)) = (state.owner(), state.floor) else { return true };
            state.groups[at].replica.floor().is_some_and(|found| found <= floor)
        }),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
        P::sometimes("a watcher is told that changes are gone", |_, state| {
            next_answer(state) == Some(&Changes::Gap)
        }),
        P::sometimes(
            "an answer has no room for all changes",
            |_, state| matches!(next_answer(state), Some(Changes::Through(through, _)) if *through < state.revision()),
        ),
        P::sometimes("the pages of a resync belong to different revisions", |_, state| {
            let phase = state.watcher.as_ref().map(|watcher| &watcher.phase);
            matches!(phase, Some(Phase::CatchingUp(pages, seen)) if *seen < pages.synced_at())
        }),
    ];
    if bounds.moves {
        all.push(P::sometimes("the new owner answers with a change that the old one made", |_, state| {
            // The old owner keeps its frozen copy.
            let frozen = state.groups[0].store.copies().pop().filter(|_| state.owner() == Some(1));
            let (Some(frozen), Some(Changes::Through(_, changes))) = (frozen, next_answer(state)) else {
                return false;
            };
            changes.iter().any(|change| change.version <= frozen.revision)
        }));
    }
    all
}

fn is_p11(state: &Reached<State>) -> bool {
    state.violates("P11")
}

/// The response of the owner's newest state to the watcher's next query.
fn next_answer(state: &State) -> Option<&Changes> {
    state.watcher.as_ref()?.changes_at(&state.groups[state.owner()?].replica)
}
