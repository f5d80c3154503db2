//! Guesses the order of the writes in a part whose keys are linked only by wide reads, such as snapshots.
//!
//! A search may notice late that it has picked the wrong operations with an unknown outcome. It then tries all choices
//! that it has made since, also those for unrelated keys, so the costs of unrelated keys multiply. Here each wide read is
//! *projected* onto each set of keys that other operations link. These sets are searched separately, so their costs add up.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::txn::TxnReply;

use super::op::Op;
use super::part::{self, Part, Sets};
use super::search::Search;
use super::{History, Operation, Outcome, Txn};

/// Returns the numbers of the operations that write, in an order that fits all projections. `None` if there is no such
/// order, or if projections wouldn't help. Subtracts its steps from `steps_left`.
pub(super) fn order_of_writes(part: &Part<'_>, steps_left: &mut u64) -> Option<Vec<usize>> {
    let history = project(part)?;
    let mut order = Vec::new();
    for projection in part::split(&history) {
        let search = Search::guess(&projection, steps_left)?;
        let writes = search.order().map(|op| &projection.ops[op]).filter(|op| !op.observes());
        order.extend(writes.map(|op| op.operation.client as usize));
    }
    Some(order)
}

/// Replaces each read by its projections. The `client` of each operation is the number of its original.
fn project(part: &Part<'_>) -> Option<History> {
    if part.ops.iter().all(|op| op.returned.is_some()) {
        return None;
    }
    let mut sets = Sets::new(part.keys.len());
    for op in part.ops.iter().filter(|op| reply_of_read(op).is_none()) {
        sets.link(&[&op.reads[..], &op.writes[..]].concat());
    }
    let set_of: Vec<usize> = (0..part.keys.len()).map(|key| sets.find(key)).collect();
    if BTreeSet::from_iter(&set_of).len() < 2 {
        return None;
    }
    let mut operations = Vec::new();
    for (client, op) in (0..).zip(&part.ops) {
        let Some(reply) = reply_of_read(op) else {
            operations.push(Operation { client, ..op.operation.clone() });
            continue;
        };
        let mut projections: BTreeMap<usize, (Vec<_>, Vec<_>)> = BTreeMap::new();
        for (step, result) in op.then.iter().zip(&reply.results) {
            projections.entry(set_of[step.key]).or_default().extend([(step.op.clone(), result.clone())]);
        }
        let Operation { invoked, returned, .. } = *op.operation;
        operations.extend(projections.into_values().map(|(then, results)| {
            let outcome = Outcome::Replied(TxnReply { held: true, results });
            Operation { client, invoked, returned, txn: Txn { then, ..Txn::default() }, outcome }
        }));
    }
    let initial = part.keys.iter().zip(&part.initial);
    let initial = initial.filter_map(|(key, value)| Some((key.to_vec(), value.clone()?))).collect();
    Some(History { initial, operations })
}

/// The reply to an operation that has no conditions and only reads.
fn reply_of_read<'a>(op: &Op<'a>) -> Option<&'a TxnReply> {
    let Outcome::Replied(reply) = op.outcome else { return None };
    (op.compares.is_empty() && op.writes.is_empty()).then_some(reply)
}
