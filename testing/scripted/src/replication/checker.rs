//! Checks the replies that the clients of the small protocols receive.
//!
//! The history of all calls must be linearizable (P7). If it isn't, and no running server has an acknowledged
//! value, that write is lost (P6). All replies to one request must be the same (P9).

use history::{History, Operation, Outcome, Verdict};
use kvstore::txn::{TxnOp, TxnReply, TxnResult};
use replication::store::{Op, Request, Store};

use crate::violation::{Statement, Step, Violation};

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
    /// The step of the first reply.
    pub(super) step: Step,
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

    fn told(&self) -> Statement {
        let value =
            self.replies.first().filter(|it| !it.is_empty()).map_or("empty".into(), |it| format!("`{it}`"));
        Statement {
            text: format!("{} was told that `{}` is {value}.", self.request.client, self.key()),
            step: self.step,
        }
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
pub(super) fn check(calls: &[Call], stores: &[&Store]) -> Result<(), Violation> {
    for call @ Call { replies, .. } in calls {
        if let Some(other) = replies.iter().find(|reply| **reply != replies[0]) {
            let text = format!(
                "The same request ran again, and the second reply says `{other}`. A retry must get the first reply, \
                 and change nothing."
            );
            return Err(Violation::new("P9", text).after([call.told()]));
        }
    }
    // A client may have several calls open, so each call counts as a client of its own.
    let operations = (0..).zip(calls).map(|(client, call)| call.operation(client)).collect();
    let verdict = history::check_within(&History { operations, ..History::default() }, STEPS_MAX);
    let Verdict::Violation(_) = verdict else { return Ok(()) };
    let answered = || calls.iter().filter(|call| !call.replies.is_empty());
    let Some(last) = answered().max_by_key(|call| call.returned) else { return Ok(()) };
    let earlier = || answered().filter(|call| call.returned < last.returned && call.key() == last.key());
    let lost = earlier().rfind(|call| stores.iter().all(|store| call.is_missing_in(store)));
    let (property, reason) = match lost {
        Some(_) => ("P6, P7", "No running server has the confirmed write any more."),
        None => ("P7", "No order of the requests explains all replies."),
    };
    let contradicts = |call: &Call| !last.replies[0].starts_with(&call.replies[0]);
    let first = lost
        .or(earlier().max_by_key(|call| (contradicts(call), call.returned < last.invoked, call.returned)));
    Err(Violation::new(property, format!("Later, {} {reason}", last.told().text))
        .after(first.map(Call::told)))
}
