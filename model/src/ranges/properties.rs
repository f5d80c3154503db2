//! The properties of ranges, as predicates over one state.

use kvstore::command::Reply;
use stateright::Property;

use super::bounds::{Bounds, Observer, Write};
use super::observer::Stage;
use super::{Ranges, State};
use crate::search::{Search, World};

pub use super::observer::MOMENT;

/// In every step.
pub const STEPS: &str =
    "P0, P5, P9: no assertion fails, states survive a snapshot, and a retry gets the first reply";
/// At the reply to a commit.
pub const PHANTOM: &str = "P7: a commit holds exactly if all that its function has read is unchanged";
/// In every step.
pub const LOCKED: &str = "P7, P12: nothing changes under the granted lock of a range";
/// In every state.
pub const VALUES: &str = "P7, P9: each write has one effect, and a key without a lock has the decided value";
/// From every state.
pub const COMPLETES: &str = "P10, P22: without losses, all requests end, and no lock or pin remains";

type P = Property<Search<Ranges>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(STEPS, |_, state| {
            state.fault.is_none() || state.violates(MOMENT) || state.violates(PHANTOM)
        }),
        P::always(MOMENT, |_, state| !state.violates(MOMENT)),
        P::always(VALUES, |_, state| has_values(state)),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
    ];
    let locked = P::always(LOCKED, |_, state| !state.has_changed_under_lock);
    let fails = |name| P::sometimes(name, |_, state| state.progress.stage == Stage::Failed);
    // A read notices each transaction over both groups, but a put may come before its group is asked.
    let has_put = bounds.writers.concat().iter().any(|write| matches!(write, Write::Put(_)));
    let shows = if bounds.observer == Observer::Pin || (has_put && bounds.observer != Observer::Pages) {
        P::sometimes("a result is accepted although keys have changed during its read", |_, state| {
            state.progress.stage == Stage::Shown { has_overlapped: true }
        })
    } else {
        P::sometimes("a result is accepted", |_, state| matches!(state.progress.stage, Stage::Shown { .. }))
    };
    match bounds.observer {
        Observer::Read(_) | Observer::Pages => all.extend([shows, fails("a read fails")]),
        Observer::Pin => {
            all.extend([locked, shows]);
            all.extend(
                (bounds.faults.waits + bounds.faults.restarts > 0).then(|| fails("a pin lacks a shard")),
            );
        }
        Observer::Run { .. } => all.extend([
            locked,
            P::always(PHANTOM, |_, state| !state.violates(PHANTOM)),
            P::sometimes("a commit holds", |_, state| has_held(state) == Some(true)),
            P::sometimes("a commit doesn't hold", |_, state| has_held(state) == Some(false)),
        ]),
    }
    if bounds.moves.is_some() {
        all.push(P::sometimes("one group has both shards", |_, state| {
            state.groups.iter().any(|group| group.served.len() > 1)
        }));
    }
    all
}

pub(super) fn has_values(state: &State) -> bool {
    let mut unlocked = state.groups.iter().flat_map(|group| &group.keys).filter(|stored| !stored.is_locked);
    unlocked.all(|stored| stored.found.as_ref().map(|(value, _)| value) == state.values.get(&stored.key))
}

/// Whether the compares of the observer's transaction have held, once it has its reply.
fn has_held(state: &State) -> Option<bool> {
    let Reply::Txn(reply) = state.calls.last()?.answer.as_deref()? else { return None };
    Some(reply.held)
}
