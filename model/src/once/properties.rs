//! The properties of exactly once, as predicates over one state. An answer is checked in the step that gives
//! it.

use kvstore::command::{BusyReason, Op, Refusal, Reply};
use stateright::Property;

use crate::once::bounds::Bounds;
use crate::once::{Once, Sent, State};
use crate::search::{Reached, Search, World};

/// The shipped code asserts and checks itself; a restored snapshot equals the state that it was taken from.
pub const P0: &str = "P0, P5: no assertion fails, hash and snapshot are those of the state";
/// In the step that answers.
pub const ANSWERS: &str = "P9: an answer is the first one, a refusal has its reason and leaves no trace";
/// In every state.
pub const ONCE: &str = "P9: what is written is what was executed, once each";
/// From every state.
pub const COMPLETES: &str =
    "completes: who asks again is answered, or refused for a reason that only time ends";

type P = Property<Search<Once>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| {
            state.group.fault.is_none() && (state.fault.is_none() || has_wrong_answer(state))
        }),
        P::always(ANSWERS, |_, state| !has_wrong_answer(state)),
        P::always(ONCE, |model, state| written_once(model, state)),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
        P::sometimes("an answer that was lost is given again", |model, state| {
            would(model, state, |sent, reply| {
                sent.received.is_none() && sent.executed.as_deref() == Some(reply)
            })
        }),
        P::sometimes("what was executed is too old to be asked for again", |model, state| {
            would(model, state, |sent, reply| {
                sent.executed.is_some() && refuses(reply, Refusal::SessionExpired)
            })
        }),
        P::sometimes("what was never executed comes too late", |model, state| {
            would(model, state, |sent, reply| {
                sent.executed.is_none() && refuses(reply, Refusal::SessionExpired)
            })
        }),
        P::sometimes("a stamp is too far ahead", |model, state| {
            would(model, state, |_, reply| refuses(reply, Refusal::FromTheFuture))
        }),
        P::sometimes("a client is forgotten", |_, state| {
            let rows = state.group.status.map(|status| status.sessions);
            rows == Some(0) && state.sent.iter().flatten().any(|sent| sent.executed.is_some())
        }),
    ];
    if bounds.gives_up {
        all.push(P::sometimes("what was given up is refused when it comes", |model, state| {
            would(model, state, |sent, reply| {
                sent.executed.is_none() && refuses(reply, Refusal::AlreadyAcknowledged)
            })
        }));
    }
    if bounds.clients < 2 {
        all.push(P::sometimes("there is no room for a client", |model, state| {
            would(model, state, |_, reply| refuses(reply, Refusal::Busy(BusyReason::Sessions)))
        }));
    }
    all
}

fn has_wrong_answer(state: &Reached<State>) -> bool {
    state.violates("P9")
}

fn refuses(reply: &Reply, refusal: Refusal) -> bool {
    *reply == Reply::Refused(refusal)
}

/// Whether a request that was sent would get such an answer if it arrived now.
fn would(model: &Once, state: &State, shows: impl Fn(&Sent, &Reply) -> bool) -> bool {
    let mut sent = state.sent.iter().enumerate().filter_map(|(n, sent)| Some((n, sent.as_ref()?)));
    sent.any(|(n, sent)| model.arrive(&state.group, n, sent.stamp).is_ok_and(|done| shows(sent, &done.1)))
}

/// Each byte of the value is that of one executed append.
fn written_once(model: &Once, state: &State) -> bool {
    let mut bytes: Vec<u8> = Vec::new();
    for (op, sent) in model.bounds.ops.iter().zip(&state.sent) {
        if let (Op::Append { value, .. }, Some(Sent { executed: Some(_), .. })) = (&op.op, sent) {
            bytes.extend(value);
        }
    }
    let mut found = state.group.key_value.clone();
    bytes.sort_unstable();
    found.sort_unstable();
    bytes == found
}
