//! The properties of keys that expire, as predicates over one state.

use stateright::Property;

use crate::expiry::bounds::{Bounds, TTL};
use crate::expiry::{Expiry, State};
use crate::search::{Reached, Search, World};

/// The shipped code asserts and checks itself; a restored snapshot equals the state that it was taken from.
pub const P0: &str = "P0, P5: no assertion fails, hash and snapshot are those of the state";
/// In each step.
pub const COUNTED: &str = "P12: a key is there until its leaders have counted its time";
/// In every state.
pub const EARLY: &str = "P12: leaders count no more time than has passed";
/// From every state.
pub const COMPLETES: &str = "completes: a key whose time is over goes, and the group rests";

type P = Property<Search<Expiry>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| {
            let is_sound = state.groups.iter().all(|group| group.fault.is_none());
            is_sound && (state.fault.is_none() || is_p12(state))
        }),
        P::always(COUNTED, |_, state| !is_p12(state)),
        P::always(EARLY, |_, state| !has(state, |counted, passed| counted > passed)),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
        P::sometimes("a key expires", |_, state| state.expected.is_none() && was_written(state)),
        P::sometimes("a key lives longer, because there was no leader", |_, state| {
            has(state, |counted, passed| counted < TTL && passed > TTL)
        }),
    ];
    if bounds.locks {
        all.push(P::sometimes("a locked key outlives its time", |_, state| {
            state.locked.0 && has(state, |counted, _| counted >= TTL)
        }));
    }
    if bounds.moves {
        all.push(P::sometimes("a key expires in the group that it moved to", |_, state| {
            state.owner == 1 && state.expected.is_none() && was_written(state)
        }));
    }
    all
}

fn is_p12(state: &Reached<State>) -> bool {
    state.violates("P12")
}

/// Whether the key is there, and its time, as counted and as passed, is as wanted.
fn has(state: &State, wanted: fn(u64, u64) -> bool) -> bool {
    state.expected.is_some_and(|it| wanted(it.counted, state.now - it.since))
}

fn was_written(state: &State) -> bool {
    state.executed.contains(&true)
}
