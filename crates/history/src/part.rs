//! Splits a history into parts without common keys, and numbers the keys of each part.
//!
//! Linearizability is local (M. Herlihy, J. Wing, 1990): a history is linearizable if the history of each
//! object is. An object here is a set of keys that are linked by transactions.

use std::collections::BTreeMap;

use kvstore::txn::TxnOp;

use super::op::Op;
use super::{History, Operation, Outcome};

/// Operations that must be ordered together.
#[derive(Clone, Debug)]
pub(super) struct Part<'a> {
    /// The keys, indexed by key number.
    pub(super) keys: Vec<&'a [u8]>,
    /// The initial values, indexed by key number.
    pub(super) initial: Vec<Option<Vec<u8>>>,
    /// For each key, whether it is only appended to and read.
    pub(super) grows: Vec<bool>,
    /// The operations, sorted by their calls.
    pub(super) ops: Vec<Op<'a>>,
}

/// A union-find structure: each member points towards the first member of its set.
pub(super) struct Sets(Vec<usize>);

impl Sets {
    pub(super) fn new(members: usize) -> Sets {
        Sets((0..members).collect())
    }

    pub(super) fn find(&mut self, mut member: usize) -> usize {
        while self.0[member] != member {
            self.0[member] = self.0[self.0[member]];
            member = self.0[member];
        }
        member
    }

    /// Unites the sets of these members.
    pub(super) fn link(&mut self, members: &[usize]) {
        for pair in members.windows(2) {
            let a = self.find(pair[0]);
            let b = self.find(pair[1]);
            self.0[a.max(b)] = a.min(b);
        }
    }
}

/// Splits a history into parts. Operations that certainly weren't executed are left out.
pub(super) fn split(history: &History) -> Vec<Part<'_>> {
    let executed: Vec<&Operation> =
        history.operations.iter().filter(|op| op.outcome != Outcome::NotExecuted).collect();
    let mut numbers: BTreeMap<&[u8], usize> = BTreeMap::new();
    for key in executed.iter().flat_map(|op| op.txn.accesses().into_keys()) {
        let next = numbers.len();
        numbers.entry(key).or_insert(next);
    }
    let mut sets = Sets::new(numbers.len());
    for operation in &executed {
        let keys: Vec<usize> = operation.txn.accesses().keys().map(|key| numbers[key]).collect();
        sets.link(&keys);
    }
    // Operations without any key form a part of their own.
    let mut keys = BTreeMap::new();
    let mut operations = BTreeMap::new();
    for (key, number) in &numbers {
        keys.entry(Some(sets.find(*number))).or_insert_with(Vec::new).push(*key);
    }
    for operation in executed {
        let set = operation.txn.first_key().map(|key| sets.find(numbers[key]));
        operations.entry(set).or_insert_with(Vec::new).push(operation);
    }
    let part_of = |(set, operations)| part(history, keys.remove(&set).unwrap_or_default(), operations);
    operations.into_iter().map(part_of).collect()
}

fn part<'a>(history: &'a History, keys: Vec<&'a [u8]>, mut operations: Vec<&'a Operation>) -> Part<'a> {
    operations.sort_by_key(|operation| operation.invoked);
    let numbers: BTreeMap<&[u8], usize> = keys.iter().enumerate().map(|(n, key)| (*key, n)).collect();
    let initial = keys.iter().map(|key| history.initial.get(*key).cloned()).collect();
    let idle = |op: &Operation| op.outcome == Outcome::Unknown && op.txn.is_read_only();
    let ops: Vec<Op<'_>> =
        operations.into_iter().filter(|op| !idle(op)).map(|op| Op::new(op, &numbers)).collect();
    let mut grows = vec![true; keys.len()];
    for step in ops.iter().flat_map(|op| op.then.iter().chain(&op.otherwise)) {
        grows[step.key] &= matches!(step.op, TxnOp::Get { .. } | TxnOp::Append { .. });
    }
    Part { keys, initial, grows, ops }
}
