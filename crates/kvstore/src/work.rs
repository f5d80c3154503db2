//! Finds the stored values that a request uses. Their size decides its [work](paxos::rsm::work).
//!
//! The leader bounds the work of the requests in a batch. But one entry can also release requests that have waited for a
//! lock, and let keys expire. `apply` bounds that work itself, if the batch follows the rules of `backlog`.

use paxos::rsm::work::{BATCH_WORK_BYTES, Effect, LARGE_VALUE_BYTES, ValueUse};

use crate::command::{Op, Request, is_group_request};
use crate::entry::{GroupCommand, GroupRequest};
use crate::key::shard_of;
use crate::store::Store;
use crate::txn::{Txn, TxnCommand, TxnOp};

/// The uses of values by a log entry. The values of other groups count as empty.
pub(crate) fn value_uses(store: &Store, bytes: &[u8]) -> Vec<ValueUse> {
    let value_use = |(key, effect): (&[u8], Effect)| ValueUse::new(key, stored_bytes(store, key), effect);
    if is_group_request(bytes) {
        let commands = match GroupRequest::decode(bytes).map(|request| request.command) {
            Ok(GroupCommand::Txn(command)) => vec![command],
            Ok(GroupCommand::Txns(commands)) => commands,
            Ok(_) | Err(_) => Vec::new(),
        };
        return commands.iter().flat_map(locked_keys).map(|key| value_use((key, Effect::Keeps))).collect();
    }
    match Request::read(bytes).map(|request| request.op) {
        Ok(Op::Txn(txn) | Op::TxnSince(_, txn)) => effects_of_txn(store, &txn).map(value_use).collect(),
        Ok(op) => op.key().map(|key| value_use((key, effect_of(&op)))).into_iter().collect(),
        Err(_) => Vec::new(),
    }
}

/// The keys of a Prepare. They stand for the work of its vote and of its decision.
fn locked_keys(command: &TxnCommand) -> impl Iterator<Item = &[u8]> {
    let keys = if let TxnCommand::Prepare { keys, .. } = command { &keys[..] } else { &[] };
    keys.iter().filter(|(_, access)| !access.is_range).map(|(key, _)| &key[..])
}

fn effect_of(op: &Op<&[u8]>) -> Effect {
    match *op {
        Op::Put { value, .. }
        | Op::PutFor { value, .. }
        | Op::Cas { value, .. }
        | Op::Claim { value, .. } => Effect::Replaces(value.len() as u64),
        Op::Append { value, .. } => Effect::Appends(value.len() as u64),
        Op::Delete { .. } | Op::Incr { .. } => Effect::Replaces(0),
        Op::Expire { .. } | Op::Ack | Op::Txn(_) | Op::TxnSince(..) => Effect::Keeps,
    }
}

/// The effects of the clauses, and of both branches.
fn effects_of_txn<'a>(store: &Store, txn: &'a Txn) -> impl Iterator<Item = (&'a [u8], Effect)> {
    let mut effects: Vec<_> = txn.clauses().map(|(key, _)| (key, Effect::Keeps)).collect();
    for op in txn.then.iter().chain(&txn.otherwise) {
        let effect = match op {
            TxnOp::Put { value, .. } | TxnOp::Cas { value, .. } => Effect::Replaces(value.len() as u64),
            TxnOp::Append { value, .. } => Effect::Appends(value.len() as u64),
            TxnOp::Delete { .. } | TxnOp::Incr { .. } => Effect::Replaces(0),
            TxnOp::Get { .. } => Effect::Keeps,
            TxnOp::Copy { from, .. } => {
                effects.push((from, Effect::Keeps));
                Effect::Replaces(stored_bytes(store, from))
            }
        };
        effects.push((op.key(), effect));
    }
    effects.into_iter()
}

fn stored_bytes(store: &Store, key: &[u8]) -> u64 {
    let Ok(shard) = store.shard(shard_of(key, store.shard_count())) else { return 0 };
    shard.data().pairs.get(key).map_or(0, |value| value.as_bytes().len() as u64)
}

/// Charges a request on these keys to the present batch, after it has waited for a lock. Returns `false` if other such
/// requests have used up the batch.
pub(crate) fn may_resume<'a>(store: &mut Store, keys: impl IntoIterator<Item = &'a [u8]>) -> bool {
    if store.large_values() == 0 || store.rules().ignores_large_values() {
        return true;
    }
    let sizes = keys.into_iter().map(|key| stored_bytes(store, key));
    let bytes: u64 = sizes.filter(|bytes| *bytes >= LARGE_VALUE_BYTES).sum();
    if bytes > 0 && store.last_batch.resumed_bytes() >= BATCH_WORK_BYTES {
        return false;
    }
    store.last_batch.add_resumed(bytes);
    true
}
