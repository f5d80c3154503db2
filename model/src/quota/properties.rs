//! The properties of quotas, as predicates over one state.

use kvstore::command::ShardId;
use stateright::Property;

use super::bounds::{Bounds, LIMIT, Write, key};
use super::{Quota, State, accounts};
use crate::search::{Search, World};

/// The shipped code asserts and checks itself.
pub const P0: &str = "P0, P5: no assertion fails, hash and snapshot are those of the state";
/// In every state.
pub const BOUND: &str = "P16: a tenant exceeds its limit by at most one request per group";
/// In every step.
pub const RETRIES: &str = "P9: a refusal leaves no trace, and a retry gets the stored reply";
/// In every state without a transaction in progress.
pub const ATOMIC: &str = "P7: a committed transaction has taken effect";
/// From every state.
pub const RECOVERS: &str = "P10: a tenant with room can write, and a full one is told so";

type P = Property<Search<Quota>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| state.fault.is_none() || state.violates("P9")),
        P::always(RETRIES, |_, state| !state.violates("P9")),
        P::always(BOUND, |model, state| state.cluster.keys().len() <= model.bounds.keys_max()),
        P::always(ATOMIC, |model, state| is_atomic(&model.bounds, state)),
        P::always(RECOVERS, |model, state| model.completes(state).is_ok()),
        P::sometimes("the tenant reaches the bound", |model, state| {
            state.cluster.keys().len() == model.bounds.keys_max()
        }),
        P::sometimes("one group spends the whole limit", |_, state| {
            let mut accounts = state.cluster.stores.iter().flat_map(|store| accounts(store).accounts);
            accounts.any(|account| account.allowances.keys.spent >= LIMIT as u64)
        }),
    ];
    if bounds.moves > 0 || bounds.joins {
        all.push(P::sometimes("all moves end", |model, state| {
            state.moves == model.bounds.moves && state.cluster.master.is_at_rest()
        }));
    }
    all
}

fn is_atomic(bounds: &Bounds, state: &State) -> bool {
    let cluster = &state.cluster;
    bounds.writes.iter().enumerate().all(|(number, write)| match *write {
        Write::PutFrom(home) | Write::BundleFrom(home)
            if cluster.owner(ShardId(home)).is_some_and(|at| cluster.stores[at].is_idle()) =>
        {
            state.stored_reply(*write, number).is_some() == cluster.keys().contains(&key(1 - home, number))
        }
        _ => true,
    })
}
