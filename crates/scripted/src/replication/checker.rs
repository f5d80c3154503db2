//! Checks the replies that the clients of the small protocols receive.
//!
//! The history of all calls must be linearizable (P7). If it isn't, and no running server has an acknowledged
//! value, that write is lost (P6). All replies to one request must be the same (P9).

use history::{History, Operation, Outcome, Verdict};
use kvstore::txn::{TxnOp, TxnReply, TxnResult};
use replication::store::{Op, Request, Store};

/// Maximum number of steps in the search for an order. Scripts are short, so they need far fewer.
const STEPS_MAX: u64 = 100_000;

/// A request, as its client sees it.
#[derive(Clone, Debug)]
pub struct Call {
    /// The request.
    pub request: Request,
    /// The values of its replies, oldest first.
    pub replies: Vec<String>,
    /// The time of the first attempt, counted in events.
    pub(super) invoked: u64,
    /// The time of the first reply.
    pub(super) returned: u64,
}

impl Call {
    /// Returns the key that the request reads or changes.
    pub fn key(&self) -> &str {
        let (Op::Get(key) | Op::Append(key, _)) = &self.request.op;
        key
    }

    /// Whether this is an acknowledged write, and a store lacks its result.
    pub fn is_missing_in(&self, store: &Store) -> bool {
        matches!(self.request.op, Op::Append(..))
            && self.replies.first().is_some_and(|value| !store.get(self.key()).starts_with(value))
    }

    /// A reply has the whole value, so an append counts as a transaction that also reads.
    fn operation(&self, client: u64) -> Operation {
        let key = self.key().as_bytes().to_vec();
        let value = self.replies.first().map_or(&[][..], String::as_bytes);
        let mut then = Vec::new();
        let mut results = Vec::new();
        if let Op::Append(_, text) = &self.request.op {
            then.push(TxnOp::Append { key: key.clone(), value: text.as_bytes().to_vec() });
            results.push(TxnResult::Written { length: value.len() as u64 });
        }
        then.push(TxnOp::Get { key });
        results.push(TxnResult::Value((!value.is_empty()).then(|| (value.to_vec(), 0))));
        let outcome = if self.replies.is_empty() {
            Outcome::Unknown
        } else {
            Outcome::Replied(TxnReply { held: true, results })
        };
        let txn = history::Txn { then, ..history::Txn::default() };
        Operation { client, invoked: self.invoked, returned: self.returned, txn, outcome }
    }
}

/// Checks all calls against each other. `stores` are those of the running servers.
pub(super) fn check(calls: &[Call], stores: &[&Store]) -> Result<(), String> {
    for Call { request, replies, .. } in calls {
        if let Some(other) = replies.iter().find(|reply| **reply != replies[0]) {
            return Err(format!("P9: {request:?} was answered {:?}, and then {other:?}", replies[0]));
        }
    }
    // A client may have several calls open, so each call counts as a client of its own.
    let operations = (0..).zip(calls).map(|(client, call)| call.operation(client)).collect();
    let verdict = history::check_within(&History { operations, ..History::default() }, STEPS_MAX);
    let Verdict::Violation(_) = verdict else { return Ok(()) };
    let answered = || calls.iter().filter(|call| !call.replies.is_empty());
    if let Some(lost) = answered().rfind(|call| stores.iter().all(|store| call.is_missing_in(store))) {
        let (client, key, value) = (lost.request.client, lost.key(), &lost.replies[0]);
        return Err(format!(
            "P6: {client} was told that {key} is {value:?}, but no running server has this write"
        ));
    }
    let Some(last) = answered().max_by_key(|call| call.returned) else { return Ok(()) };
    let (client, key, value) = (last.request.client, last.key(), &last.replies[0]);
    Err(format!("P7: {client} was told that {key} is {value:?}, which contradicts an earlier reply"))
}
