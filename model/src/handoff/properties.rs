//! The properties of a handoff, as predicates over one state. `ARCHITECTURE.md` defines their ids.

use std::collections::BTreeSet;

use kvstore::command::{BusyReason, Refusal, Reply};
use kvstore::handoff::{CopyPhase, HandoffCommand};
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::Epoch;
use shardmaster::orders::{Order, Report};
use stateright::Property;

use crate::groups::{GROUPS, index, is_answer};
use crate::handoff::bounds::{Bounds, late};
use crate::handoff::machines::{Group, Message, thawed};
use crate::handoff::{Handoff, State};
use crate::search::{Reached, Search, World};

/// The shipped code's own rules.
pub const P0: &str = "P0, P5: no assertion fails, each state holds its invariants and survives a snapshot";
/// Two groups that serve the shard would both accept writes.
pub const P8: &str = "P8: at most one copy serves, and an epoch belongs to one group";
/// An answered request was executed once, and isn't lost.
pub const P9: &str =
    "P9: the newest copy is a replay of its session table, and whatever was answered is in it";
/// The digest never had to stop anything.
pub const SEALED: &str = "no copy differs from its seal";
/// The owner that the shardmaster names has activated its copy.
pub const OWNER: &str = "who owns the shard for the shardmaster has activated it";
/// No state is a dead end.
pub const COMPLETES: &str = "from here, without losses, all moves end and all operations are answered";

type P = Property<Search<Handoff>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| !has_fault(state)),
        P::always(P8, |_, state| !two_owners(state)),
        P::always(P9, |model, state| holds_what_was_answered(model, state)),
        P::always(SEALED, |_, state| {
            state.groups.iter().filter_map(|group| group.copy.as_ref()).all(|copy| copy.mismatches == 0)
        }),
        P::always(OWNER, |_, state| owner_activated(state)),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
        P::sometimes("the shard goes and comes back", |_, state| {
            came_back(state) && state.master.master.is_at_rest()
        }),
        P::sometimes("a retry is answered from the copied session table", |model, state| {
            retry_is_answered(model, state)
        }),
        P::sometimes("a late Release of the first move finds the shard back", |_, state| {
            let is_first = |order| matches!(order, Order::Release { epoch: Epoch(2), .. });
            let late = || orders(state).any(|(to, order)| to == 0 && is_first(order));
            came_back(state) && state.groups[0].serves() && late()
        }),
        P::sometimes("a Freeze is refused since too much changed", |model, state| {
            refused_freeze(model, state)
        }),
        P::sometimes("a write is refused since too much changed", |model, state| {
            let refusal = Reply::Refused(Refusal::Busy(BusyReason::Moving));
            let mut moving = (0..GROUPS).filter(|at| state.groups[*at].phase() == Some(CopyPhase::Moving));
            moving.any(|at| replies(model, state, at).any(|(_, reply)| reply == refusal))
        }),
        P::sometimes("a frozen copy thaws", |model, state| thaws(model, state)),
        P::sometimes("a move that is to be cancelled ends all the same", |_, state| {
            let cancels = |order| matches!(order, Order::Abandon { epoch: Epoch(2), .. });
            came_back(state) && orders(state).any(|(_, order)| cancels(order))
        }),
    ];
    if bounds.ages {
        all.push(P::sometimes("the destination is as late as the source", |_, state| {
            came_back(state) && state.groups.iter().all(|group| group.store.log_time() == late())
        }));
        all.push(P::sometimes("a retry is refused as too old at the destination", |model, state| {
            let refusal = Reply::Refused(Refusal::SessionExpired);
            state.groups[1].serves()
                && replies(model, state, 1).any(|(n, reply)| state.received[n].is_some() && reply == refusal)
        }));
    }
    all
}

fn has_fault(state: &Reached<State>) -> bool {
    state.fault.is_some()
        || state.master.fault.is_some()
        || state.groups.iter().any(|group| group.fault.is_some())
}

/// All epochs that were ever served, with their groups: each activation was reported in the step that did it.
fn activated(state: &State) -> BTreeSet<(Epoch, usize)> {
    let moved = state.network.iter().filter_map(|message| match message.value {
        Message::Report { from, report: Report::Moved { epoch, .. } } => Some((epoch, from)),
        _ => None,
    });
    std::iter::once((Epoch(1), 0)).chain(moved).collect()
}

fn two_owners(state: &State) -> bool {
    let serving = state.groups.iter().filter(|group| group.serves()).count();
    let owned = (0..GROUPS).filter_map(|at| Some((state.groups[at].owned()?, at)));
    let mut owners = activated(state);
    owners.extend(owned);
    let epochs: BTreeSet<Epoch> = owners.iter().map(|(epoch, _)| *epoch).collect();
    serving > 1 || epochs.len() < owners.len()
}

/// The group with the newest copy that serves or served.
fn newest(state: &State) -> Option<&Group> {
    let group = state.groups.iter().max_by_key(|group| group.owned())?;
    group.owned().and(Some(group))
}

fn holds_what_was_answered(model: &Handoff, state: &State) -> bool {
    let digest = newest(state).and_then(|group| group.digest);
    digest.is_some_and(|digest| {
        model.replays.of(digest).any(|replies| {
            state.received.iter().zip(replies).all(|(received, done)| received.is_none() || received == done)
        })
    })
}

/// Whether the owner that the shardmaster names has reported to serve this epoch, and a copy of it or a newer
/// one is there.
fn owner_activated(state: &State) -> bool {
    let owner = state.master.owner.and_then(|owner| Some((owner.epoch, index(owner.group)?)));
    owner.is_some_and(|(epoch, at)| {
        newest(state).and_then(Group::owned).is_some_and(|newest| newest >= epoch)
            && activated(state).contains(&(epoch, at))
    })
}

fn came_back(state: &State) -> bool {
    state.groups[0].owned().is_some_and(|epoch| epoch > Epoch(1))
}

/// The reply that each operation would get from a group.
fn replies<'a>(model: &'a Handoff, state: &'a State, at: usize) -> impl Iterator<Item = (usize, Reply)> + 'a {
    let done = move |n| model.machines.request(at, &state.groups[at], n).ok();
    (0..model.bounds.ops.len()).filter_map(move |n| Some((n, done(n)?.reply.clone()?)))
}

/// Whether a request that the source executed before it froze is answered at the destination, and changes
/// nothing there.
fn retry_is_answered(model: &Handoff, state: &State) -> bool {
    let Some(to) = (0..GROUPS).find(|at| state.groups[*at].phase() == Some(CopyPhase::Serving)) else {
        return false;
    };
    let source = thawed(&state.groups[1 - to].store).and(state.groups[1 - to].digest);
    let Some(before) = source.and_then(|digest| model.replays.of(digest).next()) else { return false };
    (0..model.bounds.ops.len()).filter(|n| before[*n].is_some()).any(|n| {
        let done = model.machines.request(to, &state.groups[to], n);
        done.is_ok_and(|done| done.group == state.groups[to] && done.reply.as_ref().is_some_and(is_answer))
    })
}

fn orders(state: &State) -> impl Iterator<Item = (usize, Order)> + '_ {
    state.network.iter().filter_map(|message| match &message.value {
        Message::Command { to, command: HandoffCommand::Order(order) } => Some((*to, *order)),
        _ => None,
    })
}

fn refused_freeze(model: &Handoff, state: &State) -> bool {
    state.network.iter().any(|message| {
        let Message::Command { to, command: HandoffCommand::Freeze { epoch, .. } } = message.value else {
            return false;
        };
        let group = &state.groups[to];
        let moves = group.copy.as_ref().and_then(|copy| copy.other).is_some_and(|(move_, _)| move_ == epoch);
        let stays = || model.machines.deliver(to, group, message).map(|done| done.group.phase());
        moves && group.phase() == Some(CopyPhase::Moving) && stays() == Ok(Some(CopyPhase::Moving))
    })
}

fn thaws(model: &Handoff, state: &State) -> bool {
    state.network.iter().any(|message| {
        let Message::Command { to, command: HandoffCommand::Order(Order::Thaw { .. }) } = message.value
        else {
            return false;
        };
        let group = &state.groups[to];
        let done = || model.machines.deliver(to, group, message);
        group.phase() == Some(CopyPhase::Frozen) && done().is_ok_and(|done| done.group.serves())
    })
}
