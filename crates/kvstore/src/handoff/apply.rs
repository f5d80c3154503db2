//! Applies handoff commands to the shard states of a store. A command may arrive late, twice or at the wrong group,
//! so its effect depends on the state of the shard.

use paxos::mutants::{self, Mutant};
use shardmaster::ids::{Epoch, ShardId};
use shardmaster::orders::{Order, Report};

use crate::command::HandoffReply;
use crate::handoff::state::OutgoingMove;
use crate::handoff::{Chunk, HandoffCommand};
use crate::store::Store;
use crate::txn::{Step, refuse_waiters};

/// Applies a handoff command.
pub(crate) fn apply(store: &mut Store, command: HandoffCommand, step: &mut Step<'_>) -> HandoffReply {
    match command {
        HandoffCommand::Order(order) => apply_order(store, order),
        HandoffCommand::Start { shard, epoch, to } => {
            let reply = store.change(shard, |state| state.start(OutgoingMove { epoch, to }));
            reply.unwrap_or(HandoffReply::NOTHING)
        }
        HandoffCommand::Freeze { shard, epoch, staged } => {
            let reply = freeze(store, shard, epoch, staged);
            // If transactions delay the freeze, those that only wait for locks give up, so that it comes
            // sooner.
            refuse_waiters(store, shard, step);
            reply
        }
        HandoffCommand::Chunk(chunk) => take_chunk(store, *chunk),
    }
}

fn apply_order(store: &mut Store, order: Order) -> HandoffReply {
    match order {
        Order::Greet => HandoffReply::holds(Report::Active),
        Order::Stage { .. } if store.retired => HandoffReply::NOTHING,
        Order::Stage { shard, epoch, from } => {
            let done = store.change(shard, |state| state.stage(shard, epoch, from));
            discard(store, done)
        }
        Order::Abandon { shard, epoch } => {
            let done = store.change(shard, |state| state.abandon(shard, epoch));
            discard(store, done)
        }
        Order::Release { shard, epoch } => {
            let done = store.change(shard, |state| state.release(shard, epoch));
            discard(store, done)
        }
        Order::Cancel { shard, epoch } => {
            let done = store.change(shard, |state| state.cancel(shard, epoch));
            discard(store, done)
        }
        Order::Thaw { shard, epoch } => {
            let done = store.change(shard, |state| state.thaw(shard, epoch));
            discard(store, done)
        }
        Order::Retire => retire(store),
    }
}

fn freeze(store: &mut Store, shard: ShardId, epoch: Epoch, staged: u64) -> HandoffReply {
    let limits = store.limits.clone();
    let log_time = store.log_time;
    let reply = store.change(shard, |state| state.freeze(epoch, staged, &limits, log_time));
    reply.unwrap_or(HandoffReply::NOTHING)
}

fn take_chunk(store: &mut Store, chunk: Chunk) -> HandoffReply {
    let limits = store.limits.clone();
    let shards = store.shard_count();
    let led_ms = store.led_time.ms;
    let taken = store.change(chunk.shard, |state| state.take_chunk(chunk, &limits, shards, led_ms));
    let Some((reply, log_time, dropped)) = taken else { return HandoffReply::NOTHING };
    // A request that has expired at the source must be expired here, too (P9).
    if !mutants::is_on(Mutant::LogTimeLeftBehind) {
        store.log_time = store.log_time.max(log_time.unwrap_or_default());
    }
    store.discarded.put(dropped);
    reply
}

fn retire(store: &mut Store) -> HandoffReply {
    // A group that still has a copy must stay. Once retired, it stages no new one.
    if !store.is_empty() {
        return HandoffReply::NOTHING;
    }
    let applied = !store.retired;
    store.retired = true;
    HandoffReply { applied, report: Some(Report::Retired) }
}

/// Keeps what was dropped, so that it can be freed later.
fn discard<T: Send + Sync + 'static>(
    store: &mut Store,
    done: Option<(HandoffReply, Option<T>)>,
) -> HandoffReply {
    let Some((reply, dropped)) = done else { return HandoffReply::NOTHING };
    store.discarded.put(dropped);
    reply
}
