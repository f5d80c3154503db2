//! The properties of locks, as predicates over one state.

use stateright::Property;

use crate::claims::bounds::{Bounds, TTL};
use crate::claims::{Call, Claims, Client, State, held};
use crate::search::{Reached, Search, World};

/// The shipped code asserts and checks itself; a restored snapshot equals the state that it was taken from.
pub const P0: &str = "P0, P5: no assertion fails, hash and snapshot are those of the state";
/// In every state. So there is one holder at a time.
pub const ONE: &str = "P13: who relies on the lock has the token that is in the group";
/// In the step that writes.
pub const WRITES: &str = "P13: nobody writes after a later holder";
/// From every state.
pub const COMPLETES: &str = "completes: a lock that nobody renews ends";

type P = Property<Search<Claims>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| state.group.fault.is_none() && (state.fault.is_none() || is_p13(state))),
        P::always(ONE, |_, state| {
            let mut claims = state.clients.iter().filter_map(|client| client.held(state.now));
            claims.all(|claim| state.group.token == Some(claim.token))
        }),
        P::always(WRITES, |_, state| !is_p13(state)),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
        P::sometimes("both have the lock, one after the other", |_, state| {
            let has_released =
                |client: &Client| client.sent.iter().any(|(call, _)| matches!(call, Call::Release(_)));
            let holds = |client: &Client| client.held(state.now).is_some();
            state.clients.iter().any(has_released) && state.clients.iter().any(holds)
        }),
        P::sometimes("a renewal keeps a lock that would be over", |_, state| {
            let renewed = |client: &Client| client.held(state.now).is_some_and(|it| it.since > 0);
            state.now > TTL && state.clients.iter().any(renewed)
        }),
    ];
    if bounds.pauses {
        all.push(P::sometimes("a paused holder relies on the lock of another one", |_, state| {
            state.clients.iter().any(|client| is_late(client, state))
        }));
        all.push(P::sometimes("a late renewal is refused", |model, state| {
            would_be_refused(model, state, |call| matches!(call, Call::Renew(_)))
        }));
        all.push(P::sometimes("a late release is refused", |model, state| {
            would_be_refused(model, state, |call| matches!(call, Call::Release(_)))
        }));
        all.push(P::sometimes("a late write is refused", |model, state| {
            would_be_refused(model, state, |call| matches!(call, Call::Write(_)))
        }));
    }
    all
}

fn is_p13(state: &Reached<State>) -> bool {
    state.violates("P13")
}

/// Whether a client believes that it has the lock, while another one has it.
fn is_late(client: &Client, state: &State) -> bool {
    let others = state.clients.iter().filter_map(|other| other.held(state.now));
    client.claim.is_some_and(|claim| others.into_iter().any(|other| other.token > claim.token))
}

/// Whether the last request of a client would be refused now because another client has the lock.
fn would_be_refused(model: &Claims, state: &State, wanted: fn(&Call) -> bool) -> bool {
    state.clients.iter().enumerate().any(|(by, client)| {
        let Some((call, _)) = client.sent.last().filter(|(call, _)| client.waits && wanted(call)) else {
            return false;
        };
        let answer = model.arrive(&state.group, by, client.sent.len() - 1, *call);
        state.group.token.is_some() && answer.is_ok_and(|done| !held(&done.1))
    })
}
