//! The calls of ordinary clients, and their translation into operations that the checker knows.
//!
//! The checker's map has no deadlines and compares no numbers. The translation never adds a constraint that a correct
//! store could violate:
//! - A time to live becomes a delete with an unknown outcome, which is called shortly before the deadline. It is left out
//!   if another write has certainly replaced that deadline in time.
//! - A condition on a number or a deadline may hold or not, so only the effect of the transaction is checked.

use std::collections::{BTreeMap, BTreeSet};

use client::{Condition as Known, Error, TxnError, TxnOp, TxnReply, TxnResult};
use history::{Operation, Outcome};
use kvstore::command::{Op, Reply};
use kvstore::range::KeyRange;
use kvstore::txn::{Compare, Condition, Txn};

use super::outcome_of;
use super::ranges::WriteTimes;

/// Maximum memory of the calls of one cluster, in bytes. It keeps a test of large values or long times from using up the
/// machine's memory.
pub(crate) const BYTES_MAX: u64 = 128 << 20;
/// The memory of a call, or of one of its steps, without keys and values.
const STEP_BYTES: u64 = 128;
/// Minimum time by which a key may expire early, in µs. Locks make the same assumption: a leader's clock jumps by at most
/// two seconds, and a quarter of the time to live covers that and its drift.
const CLOCK_ERROR_MIN: u64 = 2_250_000;
/// The number of the client that stands for the cluster when it removes an expired key.
const EXPIRY: u64 = 0;

/// One call, as a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) client: u64,
    pub(crate) invoked: u64,
    pub(crate) returned: u64,
    pub(crate) txn: Txn,
    pub(crate) outcome: Outcome,
    /// The ranges in which the call has found no other keys than those of its transaction.
    pub(crate) ranges: Vec<KeyRange>,
}

impl From<Operation> for Call {
    fn from(Operation { client, invoked, returned, txn, outcome }: Operation) -> Call {
        Call { client, invoked, returned, txn: txn.into(), outcome, ranges: Vec::new() }
    }
}

/// All calls of a cluster's ordinary clients.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    list: Vec<Call>,
    bytes: u64,
}

impl Calls {
    /// Adds a call, and returns its number. Past the limit, all calls are forgotten.
    pub(super) fn push(&mut self, call: Call) -> usize {
        let steps = 1 + call.txn.compares.len() + call.txn.then.len() + call.txn.otherwise.len();
        let bytes = steps as u64 * STEP_BYTES + call.txn.bytes() + bytes_of(&call.outcome);
        let number = self.list.len();
        self.list.push(call);
        self.count(bytes);
        number
    }

    /// Sets the result of a write.
    pub(super) fn end(&mut self, number: usize, returned: u64, result: &Result<Reply, Error>) {
        let Some(call) = self.list.get_mut(number) else { return };
        call.returned = returned;
        call.outcome = result.as_ref().map_or_else(outcome_of, outcome_of_reply);
        let bytes = bytes_of(&call.outcome);
        self.count(bytes);
    }

    fn count(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.has_overflowed() {
            self.list = Vec::new();
        }
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    pub(crate) fn list(&self) -> &[Call] {
        &self.list
    }

    /// The calls, as operations of the checker.
    pub(super) fn operations(&self) -> Vec<Operation> {
        let times = WriteTimes::of(&self.list);
        let operations_of = |call: &Call| {
            if call.ranges.is_empty() { call.operations() } else { times.with_absent_keys(call).operations() }
        };
        self.list.iter().flat_map(operations_of).collect()
    }

    /// A delete for each deadline that may have passed.
    pub(super) fn expiries(&self) -> Vec<Operation> {
        let mut replacing: BTreeMap<&[u8], Vec<&Call>> = BTreeMap::new();
        for call in &self.list {
            for key in call.replaced_deadlines() {
                replacing.entry(key).or_default().push(call);
            }
        }
        let mut expiries = Vec::new();
        for call in &self.list {
            for (key, ttl_ms) in call.new_ttls() {
                let ttl = ttl_ms.saturating_mul(1000);
                let due = call.invoked.saturating_add(ttl.saturating_sub(CLOCK_ERROR_MIN.max(ttl / 4)));
                // Writes are listed in the order of their calls.
                let others = replacing.get(key).map_or(&[][..], Vec::as_slice);
                let next = others.get(others.partition_point(|other| other.invoked <= call.returned));
                let is_replaced =
                    call.outcome != Outcome::Unknown && next.is_some_and(|next| next.returned < due);
                if !is_replaced {
                    expiries.push(Operation::unknown(EXPIRY, due, TxnOp::Delete { key: key.to_vec() }));
                }
            }
        }
        expiries
    }

    /// Describes each lock that a client failed to take at its last attempt.
    pub(crate) fn awaited_locks(&self) -> Vec<String> {
        let mut holders = BTreeMap::new();
        let mut waiters = BTreeSet::new();
        for call in &self.list {
            let Some(key) = call.claimed_key() else { continue };
            if matches!(call.outcome, Outcome::Replied(_)) {
                holders.insert(key, call.client);
                waiters.remove(&(key, call.client));
            } else {
                waiters.insert((key, call.client));
            }
        }
        let describe = |(key, client): (&[u8], u64)| {
            let holder = holders.get(key).map(|holder| format!(", which client {holder} took last"));
            format!(
                "client {client} didn't get the lock \"{}\"{}",
                key.escape_ascii(),
                holder.unwrap_or_default()
            )
        };
        waiters.into_iter().map(describe).collect()
    }
}

impl Call {
    /// The operations that stand for this call. Usually that is one.
    pub(super) fn operations(&self) -> Vec<Operation> {
        let mut is_undecidable = false;
        let mut compares = Vec::new();
        for Compare { key, condition } in self.txn.compares.iter().cloned() {
            let condition = match condition {
                Condition::Present(present) => Known::Present(present),
                Condition::Value(relation, value) => Known::Value(relation, value),
                Condition::Version(relation, version) => Known::Version(relation, version),
                Condition::Number(..) | Condition::Deadline(_) | Condition::Range { .. } => {
                    is_undecidable = true;
                    continue;
                }
                Condition::ThenExpires { .. } | Condition::ThenKeepsDeadline { .. } | Condition::Large => {
                    continue;
                }
            };
            compares.push(Compare { key, condition });
        }
        let whole = Txn { compares, then: self.txn.then.clone(), otherwise: self.txn.otherwise.clone() };
        let second_branch = || Txn { then: self.txn.otherwise.clone(), ..Txn::default() };
        let Call { client, invoked, returned, .. } = *self;
        let operation = |txn, outcome| Operation { client, invoked, returned, txn, outcome };
        match self.outcome.clone() {
            Outcome::Replied(reply) if is_undecidable && !reply.held && self.txn.otherwise.is_empty() => {
                Vec::new()
            }
            Outcome::Replied(reply) if is_undecidable && !reply.held => {
                vec![operation(second_branch(), Outcome::Replied(TxnReply { held: true, ..reply }))]
            }
            Outcome::Unknown if is_undecidable => {
                vec![operation(whole, Outcome::Unknown), operation(second_branch(), Outcome::Unknown)]
            }
            Outcome::Failed { .. } if is_undecidable => Vec::new(),
            // An empty scan of keys that nobody writes says nothing.
            _ if whole.first_key().is_none() => Vec::new(),
            outcome => vec![operation(whole, outcome)],
        }
    }

    /// The times to live that it may have set, in ms.
    fn new_ttls(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let may_have_run = |held: bool| match &self.outcome {
            Outcome::Replied(reply) => reply.held == held,
            Outcome::Unknown => true,
            Outcome::Failed { .. } | Outcome::NotExecuted => false,
        };
        self.txn.compares.iter().filter_map(move |compare| match compare.condition {
            Condition::ThenExpires { held, ttl_ms } if may_have_run(held) => {
                Some((&compare.key[..], ttl_ms?))
            }
            _ => None,
        })
    }

    /// The keys whose earlier deadlines it has certainly ended.
    fn replaced_deadlines(&self) -> BTreeSet<&[u8]> {
        let mut keys = BTreeSet::new();
        let Outcome::Replied(reply) = &self.outcome else { return keys };
        for step in if reply.held { &self.txn.then } else { &self.txn.otherwise } {
            if let TxnOp::Put { key, .. } | TxnOp::Delete { key } = step {
                keys.insert(&key[..]);
            }
        }
        // Of several changes of one key, the last one counts.
        for Compare { key, condition } in &self.txn.compares {
            match *condition {
                Condition::ThenExpires { held, .. } if held == reply.held => keys.insert(key),
                Condition::ThenKeepsDeadline { held } if held == reply.held => keys.remove(&key[..]),
                _ => continue,
            };
        }
        keys
    }

    pub(super) fn claimed_key(&self) -> Option<&[u8]> {
        match (&self.txn.compares[..], &self.txn.then[..]) {
            ([Compare { condition: Condition::ThenExpires { .. }, .. }], [TxnOp::Cas { key, .. }]) => {
                Some(key)
            }
            _ => None,
        }
    }
}

/// Converts a write into a transaction with the same effect. An acknowledgement has none.
pub(super) fn txn_of(op: &Op<&[u8]>) -> Option<Txn> {
    let key = op.key().unwrap_or_default().to_vec();
    let compare = |condition| Compare { key: key.clone(), condition };
    let expires = |ttl_ms| compare(Condition::ThenExpires { held: true, ttl_ms });
    let (compares, step) = match *op {
        Op::Ack => return None,
        Op::Txn(ref txn) | Op::TxnSince(_, ref txn) => return Some(Txn::clone(txn)),
        Op::Expire { ttl_ms, .. } => (vec![compare(Condition::Present(true)), expires(ttl_ms)], None),
        Op::Put { value, .. } => (Vec::new(), Some(TxnOp::Put { key, value: value.to_vec() })),
        Op::Append { value, .. } => (Vec::new(), Some(TxnOp::Append { key, value: value.to_vec() })),
        Op::Delete { .. } => (Vec::new(), Some(TxnOp::Delete { key })),
        Op::Incr { by, .. } => (Vec::new(), Some(TxnOp::Incr { key, by })),
        Op::Cas { expected, value, .. } => {
            let expected = expected.map(<[u8]>::to_vec);
            (Vec::new(), Some(TxnOp::Cas { key, expected, value: value.to_vec() }))
        }
        Op::PutFor { value, ttl_ms, .. } => {
            (vec![expires(Some(ttl_ms))], Some(TxnOp::Put { key, value: value.to_vec() }))
        }
        Op::Claim { value, ttl_ms, .. } => {
            (vec![expires(Some(ttl_ms))], Some(TxnOp::Cas { key, expected: None, value: value.to_vec() }))
        }
    };
    Some(Txn { compares, then: step.into_iter().collect(), otherwise: Vec::new() })
}

fn outcome_of_reply(reply: &Reply) -> Outcome {
    let replied = |result| Outcome::Replied(TxnReply { held: true, results: vec![result] });
    let failed = |error| Outcome::Failed { op: 0, error };
    match *reply {
        Reply::Written { length, .. } => replied(TxnResult::Written { length }),
        Reply::Deleted { existed } => replied(TxnResult::Deleted { existed }),
        Reply::Number { value, .. } => replied(TxnResult::Number { value }),
        Reply::Expires { exists } => Outcome::Replied(TxnReply { held: exists, results: Vec::new() }),
        Reply::Txn(ref reply) => Outcome::Replied(TxnReply::clone(reply)),
        Reply::Mismatch { .. } => failed(TxnError::Mismatch),
        Reply::NotANumber => failed(TxnError::NotANumber),
        Reply::ValueTooLarge => failed(TxnError::TooLarge),
        Reply::TxnFailed { op, error } => Outcome::Failed { op, error },
        // The client reports these as errors with an unknown outcome.
        Reply::Acked
        | Reply::Refused(_)
        | Reply::Handoff(_)
        | Reply::CrossGroup(_)
        | Reply::CrossGroupEach(_)
        | Reply::ClusterSnapshot(_)
        | Reply::Restore(_)
        | Reply::Mirror(_) => Outcome::Unknown,
    }
}

/// The memory of an outcome. The checker also keeps a copy of each value that was written, even by a small append.
fn bytes_of(outcome: &Outcome) -> u64 {
    let Outcome::Replied(reply) = outcome else { return 0 };
    let bytes = |result: &TxnResult| match result {
        TxnResult::Value(Some((value, _))) => value.len() as u64,
        TxnResult::Written { length } => *length,
        _ => 0,
    };
    reply.results.iter().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use client::Relation;
    use history::{History, check};

    use super::*;

    const SECOND: u64 = 1_000_000;
    const KEY: &[u8] = b"k";
    const WRITTEN: Reply = Reply::Written { length: 1, version: 1 };
    const CLAIM: Op<&[u8]> = Op::Claim { key: KEY, value: b"v", ttl_ms: 12_000 };

    /// The second at which a write is called, the write, and its reply, if it gets one.
    type Write<'a> = (u64, Op<&'a [u8]>, Option<Reply>);

    /// Records these writes. Those with a reply are answered at once.
    fn calls(writes: Vec<Write<'_>>) -> Calls {
        let mut calls = Calls::default();
        for (client, (second, op, reply)) in (1..).zip(writes) {
            let invoked = second * SECOND;
            let txn = txn_of(&op).unwrap();
            let number = calls.push(Call {
                client,
                invoked,
                returned: u64::MAX,
                txn,
                outcome: Outcome::Unknown,
                ranges: Vec::new(),
            });
            if let Some(reply) = reply {
                calls.end(number, invoked + 1, &Ok(reply));
            }
        }
        calls
    }

    fn is_valid(writes: Vec<Write<'_>>) -> bool {
        let calls = calls(writes);
        let operations = [calls.operations(), calls.expiries()].concat();
        check(&History { operations, ..History::default() }).ordered().is_ok()
    }

    fn claim(second: u64) -> Write<'static> {
        (second, CLAIM, Some(WRITTEN))
    }

    #[test]
    fn a_lock_can_be_taken_over_only_near_its_deadline() {
        assert!(!is_valid(vec![claim(0), claim(8)]));
        assert!(is_valid(vec![claim(0), claim(10)]));
        assert!(
            is_valid(vec![claim(0), (100, CLAIM, Some(Reply::Mismatch { version: 1 }))]),
            "keys may expire late"
        );
    }

    #[test]
    fn a_renewal_counts_only_if_it_was_answered_in_time() {
        let renewal = || Op::Expire { key: KEY, ttl_ms: Some(12_000) };
        let renewed = || Some(Reply::Expires { exists: true });
        assert!(!is_valid(vec![claim(0), (6, renewal(), renewed()), claim(13)]));
        assert!(is_valid(vec![claim(0), (6, renewal(), renewed()), claim(16)]));
        assert!(is_valid(vec![claim(0), (6, renewal(), None), claim(13)]));
    }

    #[test]
    fn a_put_ends_the_deadline_and_an_append_keeps_it() {
        assert!(!is_valid(vec![claim(0), (1, Op::Put { key: KEY, value: b"w" }, Some(WRITTEN)), claim(20)]));
        let appended = Some(Reply::Written { length: 2, version: 2 });
        assert!(is_valid(vec![claim(0), (1, Op::Append { key: KEY, value: b"w" }, appended), claim(20)]));
    }

    #[test]
    fn a_condition_on_a_number_selects_either_branch() {
        let txn = || {
            Op::Txn(Box::new(Txn {
                compares: vec![Compare {
                    key: KEY.to_vec(),
                    condition: Condition::Number(Relation::Greater, 5),
                }],
                then: Vec::new(),
                otherwise: vec![TxnOp::Put { key: KEY.to_vec(), value: b"v".to_vec() }],
            }))
        };
        let results = vec![TxnResult::Written { length: 1 }];
        let second_branch = || Some(Reply::Txn(Box::new(TxnReply { held: false, results: results.clone() })));
        let taken = || (9, CLAIM, Some(Reply::Mismatch { version: 1 }));
        assert!(is_valid(vec![(0, txn(), second_branch()), taken()]));
        assert!(is_valid(vec![(0, txn(), None), taken()]));
        assert!(!is_valid(vec![(0, txn(), second_branch()), claim(9)]));
    }

    #[test]
    fn calls_past_the_limit_are_forgotten() {
        let long = || {
            (0, Op::Append { key: KEY, value: b"v" }, Some(Reply::Written { length: 8 << 20, version: 1 }))
        };
        assert!(!calls(vec![long(); 15]).has_overflowed());
        let calls = calls(vec![long(); 17]);
        assert!(calls.has_overflowed());
        assert_eq!(calls.list(), []);
    }
}
