//! An operation with numbered keys, and what follows from its outcome: the keys that it reads and writes, the
//! values that it needs before it, and the values that it leaves.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::txn::{FirstCondition as Condition, Relation, TxnOp, TxnResult};

use super::need::{Make, Need};
use super::{Operation, Outcome};

type Needs<'a> = Vec<(usize, Need<'a>)>;
type Makes<'a> = Vec<(usize, Make<'a>)>;

/// An operation, with keys replaced by their numbers.
#[derive(Clone, Debug)]
pub(super) struct Op<'a> {
    /// The operation in the history.
    pub(super) operation: &'a Operation,
    /// The assumed outcome. It can be less certain than the one in the history.
    pub(super) outcome: &'a Outcome,
    /// The time by which it must have taken effect. `None` if it may never do so.
    pub(super) returned: Option<u64>,
    pub(super) compares: Vec<(usize, &'a Condition)>,
    pub(super) then: Vec<Step<'a>>,
    pub(super) otherwise: Vec<Step<'a>>,
    /// Keys whose values affect the result, ascending.
    pub(super) reads: Vec<usize>,
    /// Keys that may change, ascending.
    pub(super) writes: Vec<usize>,
    /// The values that it needs for its recorded result. A key can occur more than once.
    pub(super) needs: Needs<'a>,
    /// The value that it leaves in each key that it may change, ascending.
    pub(super) makes: Makes<'a>,
}

/// A step, with keys replaced by their numbers.
#[derive(Clone, Debug)]
pub(super) struct Step<'a> {
    pub(super) op: &'a TxnOp,
    pub(super) key: usize,
    /// The source of a copy. For other steps the same as `key`.
    pub(super) from: usize,
}

impl<'a> Op<'a> {
    pub(super) fn new(operation: &'a Operation, numbers: &BTreeMap<&'a [u8], usize>) -> Op<'a> {
        let number = |key: &[u8]| numbers[key];
        let step = |op: &'a TxnOp| {
            let from = match op {
                TxnOp::Copy { from, .. } => from,
                _ => op.key(),
            };
            Step { op, key: number(op.key()), from: number(from) }
        };
        let txn = &operation.txn;
        let mut op = Op {
            operation,
            outcome: &operation.outcome,
            returned: (operation.outcome != Outcome::Unknown).then_some(operation.returned),
            compares: txn.compares.iter().map(|c| (number(&c.key), &c.condition)).collect(),
            then: txn.then.iter().map(step).collect(),
            otherwise: txn.otherwise.iter().map(step).collect(),
            reads: Vec::new(),
            writes: Vec::new(),
            needs: Vec::new(),
            makes: Vec::new(),
        };
        op.learn();
        op
    }

    /// Derives the remaining fields from the outcome.
    fn learn(&mut self) {
        let mut reads = BTreeSet::new();
        let mut writes = BTreeSet::new();
        reads.extend(self.compares.iter().map(|(key, _)| *key));
        for step in self.ways().into_iter().flat_map(|held| self.steps(held)) {
            let (reading, writing) = match step.op {
                TxnOp::Get { .. } => (true, false),
                TxnOp::Put { .. } => (false, true),
                TxnOp::Copy { .. } => (step.from != step.key, true),
                TxnOp::Append { .. } | TxnOp::Delete { .. } | TxnOp::Incr { .. } | TxnOp::Cas { .. } => {
                    (true, true)
                }
            };
            reads.extend(reading.then_some(step.from));
            writes.extend(writing.then_some(step.key));
        }
        if matches!(self.outcome, Outcome::Failed { .. } | Outcome::NotExecuted) {
            reads.append(&mut writes);
        }
        self.reads = reads.into_iter().collect();
        self.writes = writes.into_iter().collect();
        (self.needs, self.makes) = self.infer();
    }

    /// The needs and the resulting values, as far as they follow from the outcome.
    fn infer(&self) -> (Needs<'a>, Makes<'a>) {
        match self.outcome {
            Outcome::Replied(reply) => {
                let mut needs = self.needs_of_compares(reply.held);
                let mut after = BTreeMap::new();
                for (step, result) in self.steps(reply.held).iter().zip(&reply.results) {
                    after_step(step, result, &mut needs, &mut after);
                }
                needs.sort_by_key(|(key, _)| *key);
                let makes =
                    self.writes.iter().map(|key| (*key, after.get(key).copied().unwrap_or(Make::Any)));
                (needs, makes.collect())
            }
            Outcome::Failed { .. } | Outcome::NotExecuted => (Vec::new(), Vec::new()),
            Outcome::Unknown => {
                let alone = self.compares.is_empty() && self.then.len() == 1;
                let make = |key| match self.then.first().map(|step| step.op) {
                    Some(TxnOp::Put { value, .. } | TxnOp::Cas { value, .. }) if alone => {
                        (key, Make::Is(Some(value)))
                    }
                    Some(TxnOp::Append { value, .. }) if alone => (key, Make::End(value)),
                    Some(TxnOp::Delete { .. }) if alone => (key, Make::Is(None)),
                    _ => (key, Make::Any),
                };
                (Vec::new(), self.writes.iter().map(|key| make(*key)).collect())
            }
        }
    }

    fn needs_of_compares(&self, held: bool) -> Needs<'a> {
        let sole = self.compares.len() == 1;
        let need = |condition: &&'a Condition| match condition {
            Condition::Present(present) if held || sole => Some(Need::Present(*present == held)),
            Condition::Value(Relation::Equal, value) if held => Some(Need::Is(Some(value))),
            Condition::Value(Relation::NotEqual, value) if sole && !held => Some(Need::Is(Some(value))),
            _ => None,
        };
        self.compares.iter().filter_map(|(key, condition)| Some((*key, need(condition)?))).collect()
    }

    /// A copy of this operation with an unknown outcome: it may take effect at any time after its call, with
    /// any result, or never.
    pub(super) fn freed(&self) -> Op<'a> {
        let mut op = Op { outcome: &Outcome::Unknown, returned: None, ..self.clone() };
        op.learn();
        op
    }

    pub(super) fn steps(&self, held: bool) -> &[Step<'a>] {
        if held { &self.then } else { &self.otherwise }
    }

    /// The possible results of the conditions.
    pub(super) fn ways(&self) -> Vec<bool> {
        match self.outcome {
            Outcome::Replied(reply) => vec![reply.held],
            _ if self.compares.is_empty() => vec![true],
            _ => vec![true, false],
        }
    }

    /// Whether it was answered and certainly changed nothing.
    pub(super) fn observes(&self) -> bool {
        self.returned.is_some() && self.writes.is_empty()
    }
}

/// Adds the needs of a step. `after` contains the values that the previous steps left, and is updated.
fn after_step<'a>(
    step: &Step<'a>,
    result: &'a TxnResult,
    needs: &mut Needs<'a>,
    after: &mut BTreeMap<usize, Make<'a>>,
) {
    let written = after.contains_key(&step.key);
    let mut need = |needed| needs.extend((!written).then_some((step.key, needed)));
    match (step.op, result) {
        (TxnOp::Get { .. }, TxnResult::Value(found)) => {
            need(Need::Is(found.as_ref().map(|(value, _)| &value[..])));
        }
        (TxnOp::Put { value, .. }, _) => {
            after.insert(step.key, Make::Is(Some(value)));
        }
        (TxnOp::Append { value, .. }, TxnResult::Written { length }) => {
            need(Need::Length(length.saturating_sub(value.len() as u64)));
            after.insert(step.key, Make::Length(*length));
        }
        (TxnOp::Delete { .. }, TxnResult::Deleted { existed }) => {
            need(Need::Present(*existed));
            after.insert(step.key, Make::Is(None));
        }
        (TxnOp::Incr { by, .. }, TxnResult::Number { value }) => {
            if let Some(before) = value.checked_sub(*by) {
                need(Need::Number(before));
            }
            after.insert(step.key, Make::Number(*value));
        }
        (TxnOp::Cas { expected, value, .. }, _) => {
            need(Need::Is(expected.as_deref()));
            after.insert(step.key, Make::Is(Some(value)));
        }
        (TxnOp::Copy { .. }, TxnResult::Copied { existed }) => {
            // A copy reads the value from before the transaction.
            needs.push((step.from, Need::Present(*existed)));
            let absent = Make::Is(None);
            after.insert(step.key, if *existed { Make::Any } else { absent });
        }
        // A result of the wrong kind never matches.
        _ => {}
    }
}
