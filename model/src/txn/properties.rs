//! The properties of transactions, as predicates over one state. `ARCHITECTURE.md` defines their ids.

use kvstore::command::{Op, ShardId};
use kvstore::handoff::{CopyPhase, CopyStatus};
use kvstore::txn::{Attempt, Decision, TxnCommand, TxnState, TxnStatus};
use stateright::Property;

use crate::hashed::{Hashed, Shared};
use crate::search::{Search, World};
use crate::txn::bounds::{Bounds, SHARDS, first_owner, shard_of_key};
use crate::txn::machines::Group;
use crate::txn::{Commit, State};

/// The shipped code's own rules.
pub const P0: &str = "P0, P5: no assertion fails, each state holds its invariants and survives a snapshot";
/// Two groups that serve a shard would both vote.
pub const P8: &str = "P8: at most one copy of a shard serves";
/// All or nothing, once, in an order.
pub const SERIAL: &str =
    "P9: what is decided is an order of whole operations, with the answers that were heard";
/// A read never sees half of a transaction.
pub const READS: &str = "a read that needn't wait finds what is decided";
/// No state is a dead end.
pub const COMPLETES: &str =
    "from here, without losses, no lock is left, each operation is executed once and answered as before";

type P = Property<Search<Commit>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| {
            state.fault.is_none() && state.groups.iter().all(|group| group.fault.is_none())
        }),
        P::always(P8, |_, state| {
            let serving = |shard| state.groups.iter().filter(|group| group.serves(shard)).count();
            (0..SHARDS).map(ShardId).all(|shard| serving(shard) < 2)
        }),
        P::always(SERIAL, |model, state| is_serial(model, state)),
        P::always(READS, |model, state| reads_are_decided(model, state)),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
        P::sometimes("all operations are answered", |model, state| all_answered(model, state)),
        P::sometimes("a transaction over two groups commits", |_, state| is_any(state, TxnState::Committed)),
        P::sometimes("an attempt is given up", |_, state| is_any(state, TxnState::Aborted)),
        P::sometimes("a read waits for a transaction", |model, state| read_waits(model, state)),
    ];
    if bounds.late > 0 {
        all.push(P::sometimes("a late Prepare locks keys for an attempt that is over", |_, state| {
            orphans(state).next().is_some()
        }));
        all.push(P::sometimes("such a lock is freed", |model, state| frees_an_orphan(model, state)));
    }
    if bounds.ops.iter().filter(|op| matches!(op.op, Op::Txn(_))).count() > 1 {
        all.push(P::sometimes("an older transaction waits for a younger one", |_, state| {
            is_any(state, TxnState::Waiting)
        }));
    }
    if bounds.queues() {
        all.push(P::sometimes("a transaction waits for the next bundle", |_, state| {
            state.groups.iter().any(|group| group.delays_bundle())
        }));
        all.push(P::sometimes("it begins while the attempt before it is undecided", |_, state| {
            let undecided =
                |group: &Group| group.txns.iter().filter(|txn| txn.state == TxnState::Undecided).count();
            state.groups.iter().any(|group| undecided(group) > 1)
        }));
    }
    if bounds.tries.iter().any(|tries| *tries > 1) {
        all.push(P::sometimes("an attempt is given up and the next one commits", |_, state| {
            next_one_commits(state)
        }));
    }
    if bounds.ops.iter().any(|op| !matches!(op.op, Op::Txn(_))) {
        all.push(P::sometimes("a write waits for a transaction", |model, state| {
            // It had an effect and no answer.
            let mut ops = model.bounds.ops.iter().zip(state.tries).zip(&state.received);
            ops.any(|((op, tries), received)| !matches!(op.op, Op::Txn(_)) && tries > 0 && received.is_none())
        }));
    }
    if bounds.strays() {
        all.push(P::sometimes("a shard waits for transactions to end before it freezes", |_, state| {
            copies(state).any(|copy| copy.phase == CopyPhase::Moving)
        }));
        all.push(P::sometimes("a shard freezes in the step that frees its last lock", |_, state| {
            copies(state).any(|copy| copy.phase == CopyPhase::Frozen)
        }));
        all.push(P::sometimes("a decision moves with its home shard", |_, state| {
            state.groups.iter().enumerate().any(|(at, group)| {
                let mut committed = group.txns.iter().filter(|txn| txn.state == TxnState::Committed);
                committed.any(|txn| first_owner(txn.attempt.home) != at)
            })
        }));
        all.push(P::sometimes("both shards are at one group, and all is answered", |model, state| {
            let both = state.groups.iter().any(|group| group.copies.len() == usize::from(SHARDS));
            both && all_answered(model, state)
        }));
    }
    if bounds.cancels {
        all.push(P::sometimes("a move is cancelled while the shard waits to freeze", |_, state| {
            state.cancelled
        }));
    }
    all
}

fn all_answered(model: &Commit, state: &State) -> bool {
    state.received.iter().flatten().count() == model.bounds.ops.len()
}

fn is_serial(model: &Commit, state: &State) -> bool {
    let explains =
        |values: &_| model.replays.of(values).any(|replay| replay.explains(&model.bounds, &state.received));
    model.decided(&state.groups).is_ok_and(|values| explains(&values))
}

fn reads_are_decided(model: &Commit, state: &State) -> bool {
    let Ok(values) = model.decided(&state.groups) else { return false };
    let keys = model.bounds.keys();
    state.groups.iter().all(|group| {
        let mut reads = keys.iter().zip(&group.reads);
        reads.all(|(key, read)| read.as_ref().is_none_or(|found| found.as_ref() == values.get(key)))
    })
}

fn is_any(state: &State, phase: TxnState) -> bool {
    txns(state).any(|txn| txn.state == phase)
}

fn txns(state: &State) -> impl Iterator<Item = &TxnStatus> + '_ {
    state.groups.iter().flat_map(|group| &group.txns)
}

/// Locks of attempts of which no coordinator knows.
fn orphans(state: &State) -> impl Iterator<Item = &TxnStatus> + '_ {
    let coordinated = |attempt: &Attempt| {
        let coordinates = |txn: &&TxnStatus| !matches!(txn.state, TxnState::Prepared | TxnState::Waiting);
        txns(state).filter(coordinates).any(|txn| txn.attempt == *attempt)
    };
    txns(state).filter(move |txn| txn.state == TxnState::Prepared && !coordinated(&txn.attempt))
}

fn frees_an_orphan(model: &Commit, state: &State) -> bool {
    orphans(state).any(|orphan| {
        let TxnStatus { attempt, shard, .. } = *orphan;
        let abort = Hashed::new(TxnCommand::Decide { attempt, shard, decision: Decision::Abort });
        let frees = |(at, group): (usize, &Shared<Group>)| {
            let done = model.machines.deliver(at, group, &abort);
            group.txns.contains(orphan) && done.is_ok_and(|done| !done.group.txns.contains(orphan))
        };
        state.network.has(&abort) && state.groups.iter().enumerate().any(frees)
    })
}

fn read_waits(model: &Commit, state: &State) -> bool {
    let keys = model.bounds.keys();
    state.groups.iter().any(|group| {
        let mut reads = keys.iter().zip(&group.reads);
        reads.any(|(key, read)| group.serves(shard_of_key(key)) && read.is_none())
    })
}

fn next_one_commits(state: &State) -> bool {
    let decided = |committed: bool| {
        state.network.iter().filter_map(move |message| match &message.value {
            TxnCommand::Decide { attempt, decision, .. } => {
                (committed != (*decision == Decision::Abort)).then_some(*attempt)
            }
            _ => None,
        })
    };
    decided(true).any(|last| decided(false).any(|first| first.age == last.age && first.number < last.number))
}

fn copies(state: &State) -> impl Iterator<Item = &CopyStatus> + '_ {
    state.groups.iter().flat_map(|group| &group.copies)
}
