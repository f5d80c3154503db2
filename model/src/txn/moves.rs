//! A move of a shard to another group, with the shipped commands of the handoff, in one step. The models of
//! the handoff show what may happen between them. If locks keep the shard from freezing, the move stops and
//! continues in a later step.

use kvstore::command::{Reply, ShardId};
use kvstore::handoff::HandoffCommand;
use kvstore::store::Store;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::ids::Epoch;
use shardmaster::orders::Order;

use crate::groups::{GROUPS, apply, enter_command, group};
use crate::txn::bounds::first_owner;

/// Epoch of the only move.
const EPOCH: Epoch = Epoch(2);
/// More messages than a move takes.
const MESSAGES_MAX: usize = 100;

/// Moves a shard between the groups with the indices `from` and `to`, as far as possible. Returns the replies of all entries.
pub(crate) fn advance_move(
    [source, destination]: [&mut Store; 2],
    shard: ShardId,
    [from, to]: [usize; 2],
) -> Vec<(RequestId, Reply)> {
    let mut replies = Vec::new();
    let mut apply =
        |store: &mut Store, command: HandoffCommand| replies.extend(enter_command(store, command.into()));
    let order = |order| HandoffCommand::Order(order);
    apply(destination, order(Order::Stage { shard, epoch: EPOCH, from: group(from) }));
    for _ in 0..MESSAGES_MAX {
        let Some(duty) = destination.duties().into_iter().find(|duty| duty.shard == shard) else { break };
        let before = (source.state_hash(), destination.state_hash());
        for command in duty.messages(group(to)) {
            apply(source, command);
        }
        if let Some(chunk) = duty.take(source.query(&duty.pull())) {
            apply(destination, chunk);
        }
        if before == (source.state_hash(), destination.state_hash()) {
            break;
        }
    }
    if destination.shards().any(|served| served == shard) {
        apply(source, order(Order::Release { shard, epoch: EPOCH }));
    }
    replies
}

/// Cancels the move, unless the shard is frozen already.
pub(super) fn cancel(stores: &mut [Store; GROUPS], shard: ShardId) {
    let from = first_owner(shard);
    let cancelled = apply(&mut stores[from], HandoffCommand::Order(Order::Cancel { shard, epoch: EPOCH }));
    if cancelled.applied {
        apply(&mut stores[1 - from], HandoffCommand::Order(Order::Abandon { shard, epoch: EPOCH }));
    }
}
