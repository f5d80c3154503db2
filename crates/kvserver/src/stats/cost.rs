//! The cost of a call in units: one for each key, and one for each further 4 KiB. Reads pay for their size afterwards.

use kvstore::command::{Op, Reply, Request, ShardId};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query};
use kvstore::txn::{Clause, Txn, TxnOp, TxnResult};
use runtime::api::{Call, CallResult};

use crate::stats::lock_call::LockCall;

/// Size of a unit, in bytes.
const UNIT_BYTES: usize = 4 << 10;

/// The properties of a call that decide where it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cost {
    /// Whether it counts as a write. A transaction that only reads doesn't.
    pub(crate) writes: bool,
    /// Its home shard. A scan has none.
    pub(crate) shard: Option<ShardId>,
    /// The units of all its keys. Acknowledgements and renewals are free, or a bulk load would cost a tenant its locks.
    pub(crate) units: u32,
    /// Set for a call of the holder of a lock.
    pub(crate) lock: Option<LockCall>,
}

impl Cost {
    pub(crate) fn of_write(request: &Request<&[u8]>) -> Cost {
        let mut units = 0;
        visit_op(&request.op, |_, more| units += more);
        let writes =
            !matches!(&request.op, Op::Txn(txn) | Op::TxnSince(_, txn) if txn.is_read_only() || txn.is_pin());
        Cost { writes, shard: Some(request.shard), units, lock: None }
    }

    pub(crate) fn of_read(shard: Option<ShardId>, query: &Query) -> Cost {
        let units = if let Query::Keys(keys) | Query::KeysAndRevisions(keys, _) = query {
            keys.len() as u32
        } else {
            1
        };
        Cost { writes: false, shard, units, lock: None }
    }

    /// For the calls with which clients look for a leader.
    pub(crate) const FREE: Cost = Cost { writes: false, shard: None, units: 0, lock: None };
}

/// Passes on each key of a call with its units. The key of a scan is its prefix.
pub(crate) fn visit_keys(call: &Call<Machine>, mut visit: impl FnMut(&[u8], u32)) {
    match call {
        Call::Write { request, .. } => {
            if let Ok(request) = Request::read(request) {
                visit_op(&request.op, visit);
            }
        }
        Call::Read { query: machine::Query::Store(query) | machine::Query::SizeLimited(query), .. } => {
            match query {
                Query::Get { key, .. } | Query::Ttl { key, .. } => visit(key, 1),
                Query::Scan { prefix, .. } | Query::ScanTtls { prefix, .. } => visit(prefix, 1),
                Query::Range(query) => visit(query.range.prefix(), 1),
                // The first round has paid for each key.
                Query::Changed(query) => query.subject.names().take(1).for_each(|name| visit(name, 1)),
                Query::Keys(keys) | Query::KeysAndRevisions(keys, _) => {
                    for (_, key) in keys {
                        visit(key, 1);
                    }
                }
                _ => {}
            }
        }
        Call::Read { .. } => {}
    }
}

fn visit_op(op: &Op<&[u8]>, mut visit: impl FnMut(&[u8], u32)) {
    match *op {
        Op::Put { key, value }
        | Op::Append { key, value }
        | Op::PutFor { key, value, .. }
        | Op::Claim { key, value, .. } => {
            visit(key, units(key.len() + value.len()));
        }
        Op::Cas { key, expected, value } => {
            visit(key, units(key.len() + expected.map_or(0, <[u8]>::len) + value.len()))
        }
        Op::Delete { key } | Op::Incr { key, .. } => visit(key, units(key.len())),
        Op::Expire { key, .. } => visit(key, 0),
        Op::Ack => {}
        Op::Txn(ref txn) | Op::TxnSince(_, ref txn) => visit_txn(txn, visit),
    }
}

/// A transaction pays for the operations of both branches. Its clauses pay only for large values, unless they are ranges, or
/// all that it does, or it is large.
fn visit_txn(txn: &Txn, mut visit: impl FnMut(&[u8], u32)) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        let bytes = match op {
            TxnOp::Put { value, .. } | TxnOp::Append { value, .. } => value.len(),
            TxnOp::Cas { expected, value, .. } => expected.as_ref().map_or(0, Vec::len) + value.len(),
            TxnOp::Get { .. } | TxnOp::Delete { .. } | TxnOp::Incr { .. } | TxnOp::Copy { .. } => 0,
        };
        visit(op.key(), units(op.key().len() + bytes));
    }
    let only_compares = txn.then.is_empty() && txn.otherwise.is_empty() && txn.is_read_only();
    let free_units = u32::from(!only_compares && !txn.is_large());
    for (key, clause) in txn.clauses() {
        let is_range = matches!(clause, Clause::Range { .. });
        visit(key, units(clause.value_bytes()) - if is_range { 0 } else { free_units });
    }
}

/// The units of the data in a result, beyond the first one.
pub(crate) fn further_units(result: &CallResult<Machine>) -> u32 {
    let value_bytes =
        |result: &TxnResult| if let TxnResult::Value(Some((value, _))) = result { value.len() } else { 0 };
    let bytes = match result {
        CallResult::Found(machine::Answer::Large { bytes, .. }) => *bytes,
        CallResult::Found(machine::Answer::Store(Answer::Value(Some((value, _))))) => value.len(),
        CallResult::Found(machine::Answer::Store(Answer::Keys(answer))) => answer.value_bytes(),
        CallResult::Found(machine::Answer::Store(answer)) => answer.page_bytes(),
        CallResult::Reply(machine::Reply::Store(Reply::Txn(reply))) => {
            reply.results.iter().map(value_bytes).sum()
        }
        _ => 0,
    };
    units(bytes) - 1
}

fn units(bytes: usize) -> u32 {
    bytes.div_ceil(UNIT_BYTES).max(1) as u32
}
