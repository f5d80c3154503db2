//! Explains a wrong result in the terms of clients.

use std::rc::Rc;

use super::history::Call;
use crate::operation::{BALANCE, Operation, Outcome};
use crate::setting::Exercise;
use crate::violation::{Property, Violation};

/// Maximum number of other calls in the evidence.
const CALLS_MAX: usize = 6;
/// Maximum number of right results in the evidence.
const RESULTS_MAX: usize = 4;

/// A result that no single server could have given.
pub(super) struct WrongResult<'a> {
    pub(super) exercise: Exercise,
    pub(super) calls: &'a [Rc<Call>],
    pub(super) call: &'a Call,
    pub(super) outcome: &'a Outcome,
    pub(super) right: &'a [Outcome],
}

impl WrongResult<'_> {
    pub(super) fn violation(&self, step: usize) -> Violation {
        let is_earlier = |call: &&Call| {
            !std::ptr::eq(*call, self.call)
                || call.reply.as_ref().is_some_and(|(first, _)| first != self.outcome)
        };
        let describe = |call: &Call| match &call.reply {
            Some((outcome, step)) => (*step, told(call, outcome)),
            None => (call.step, format!("{} sent `{}`, and has no reply yet.", call.client, call.operation)),
        };
        let mut evidence: Vec<_> = self.related().filter(is_earlier).map(describe).collect();
        evidence.sort_by_key(|(step, _)| *step);
        evidence.drain(..evidence.len().saturating_sub(CALLS_MAX));
        let (property, reason) = self.diagnose();
        evidence.push((step, format!("{} {reason}", told(self.call, self.outcome))));
        Violation { property, evidence }
    }

    fn related(&self) -> impl Iterator<Item = &Call> {
        let key = self.call.operation.key();
        self.calls
            .iter()
            .map(Rc::as_ref)
            .filter(move |call| self.exercise == Exercise::Commit || call.operation.key() == key)
    }

    fn diagnose(&self) -> (Property, String) {
        let mut right: Vec<_> = self.right.iter().take(RESULTS_MAX).map(Outcome::to_string).collect();
        right.extend((self.right.len() > RESULTS_MAX).then(|| "another order of these requests".to_string()));
        let expected = format!("A single server would have answered {}.", right.join(" or "));
        let text = if let Outcome::Value(value) = self.outcome { value.as_str() } else { None };
        if self.exercise == Exercise::Paxos {
            let is_proposed =
                |call: &Call| matches!(&call.operation, Operation::Propose(value) if text == Some(value));
            let reason = if self.related().any(is_proposed) {
                "All clients must be told the same value."
            } else {
                "No client has proposed that value."
            };
            return (Property::Agreement, reason.to_string());
        } else if self.exercise == Exercise::Commit {
            let rule = match self.outcome {
                Outcome::Done => "No balance may fall below 0.",
                Outcome::Aborted => {
                    "An aborted transfer must have no effect, but a client has seen this one."
                }
                Outcome::Value(_) | Outcome::Mismatch => {
                    "A transfer changes both once and at the same moment, or neither."
                }
            };
            return (Property::Atomicity, format!("{expected} Both accounts began with {BALANCE}. {rule}"));
        }
        for call in self.related() {
            let (Operation::Append(_, suffix), Some(text)) = (&call.operation, text) else { continue };
            let is_repeated = text.matches(suffix).count() > 1;
            let is_confirmed = call.reply.as_ref().is_some_and(|(_, step)| *step < self.call.step);
            let has_suffix = |outcome: &Outcome| outcome.to_string().contains(suffix);
            if is_repeated && self.related().filter(|other| other.operation == call.operation).count() == 1 {
                return (
                    Property::ExactlyOnce,
                    format!("`{}` took effect more than once. {expected}", call.operation),
                );
            } else if is_confirmed && !text.contains(suffix) && self.right.iter().all(has_suffix) {
                let reason = format!("`{}` was confirmed before this request began", call.operation);
                return (
                    Property::Linearizability,
                    format!("{reason}, so it was lost, or the reply is stale. {expected}"),
                );
            }
        }
        (Property::Linearizability, expected)
    }
}

fn told(call: &Call, outcome: &Outcome) -> String {
    format!("{} was told {outcome} in reply to `{}`.", call.client, call.operation)
}
