//! The calls of the clients, and the check that their results are linearizable.
//!
//! The check keeps every state in which a single server could be, and drops those that contradict a reply (Lowe's
//! just-in-time linearization, "Testing for Linearizability", 2017). So it fails at the first wrong reply, and knows
//! which replies would have been right.

use std::rc::Rc;

use serde_json::Value;

use crate::operation::{BALANCE, Operation, Outcome};
use crate::setting::{Exercise, Name};

/// A request of a client.
#[derive(Clone)]
pub struct Call {
    /// The client.
    pub client: Name,
    /// The request.
    pub operation: Operation,
    /// Its `msg_id`.
    pub(crate) id: u64,
    /// The step in which it began.
    pub(crate) step: usize,
    /// The result, and the step in which it arrived.
    pub(crate) reply: Option<(Outcome, usize)>,
}

impl Call {
    /// Describes the result.
    pub fn result(&self) -> Option<String> {
        self.reply.as_ref().map(|(outcome, _)| outcome.to_string())
    }
}

/// A state in which a single server could be.
#[derive(Clone, PartialEq)]
struct Candidate {
    values: [Value; 2],
    /// The unanswered calls that have taken effect, by ascending index, with their results.
    executed: Vec<(usize, Outcome)>,
}

impl Candidate {
    fn outcome(&self, call: usize) -> Option<&Outcome> {
        self.executed.iter().find(|(index, _)| *index == call).map(|(_, outcome)| outcome)
    }
}

/// All calls of a run.
#[derive(Clone)]
pub struct History {
    /// The calls, oldest first.
    pub calls: Vec<Rc<Call>>,
    candidates: Rc<[Candidate]>,
}

impl History {
    pub(super) fn new(exercise: Exercise) -> History {
        let value = match exercise {
            Exercise::Paxos => Value::Null,
            Exercise::Commit => BALANCE.into(),
            Exercise::Once | Exercise::Backup | Exercise::Store | Exercise::Move => "".into(),
        };
        let first = Candidate { values: [value.clone(), value], executed: Vec::new() };
        History { calls: Vec::new(), candidates: Rc::new([first]) }
    }

    /// Returns the newest call of a client.
    pub fn newest(&self, client: Name) -> Option<&Rc<Call>> {
        self.calls.iter().rfind(|call| call.client == client)
    }

    /// Returns the call for whose result a client is waiting.
    pub fn pending(&self, client: Name) -> Option<&Rc<Call>> {
        self.newest(client).filter(|call| call.reply.is_none())
    }

    /// Returns values that the keys may have now.
    pub(crate) fn values(&self) -> &[Value; 2] {
        &self.candidates[0].values
    }

    pub(super) fn begin(&mut self, client: Name, operation: Operation, step: usize) {
        let id = self.newest(client).map_or(1, |call| call.id + 1);
        self.calls.push(Rc::new(Call { client, operation, id, step, reply: None }));
    }

    /// Ends a call. If the result is wrong, returns the right ones.
    pub(super) fn end(&mut self, call: usize, outcome: &Outcome, step: usize) -> Result<(), Vec<Outcome>> {
        let all = self.reachable();
        let expected = Some(outcome).filter(|outcome| **outcome != Outcome::Aborted);
        let mut kept = Vec::new();
        for mut candidate in all.iter().filter(|candidate| candidate.outcome(call) == expected).cloned() {
            candidate.executed.retain(|(index, _)| *index != call);
            insert(&mut kept, candidate);
        }
        Rc::make_mut(&mut self.calls[call]).reply = Some((outcome.clone(), step));
        if kept.is_empty() {
            let mut right = Vec::new();
            for outcome in all.iter().filter_map(|candidate| candidate.outcome(call)) {
                insert(&mut right, outcome.clone());
            }
            return Err(right);
        }
        self.candidates = kept.into();
        Ok(())
    }

    /// Returns the states after any of the unanswered calls, in any order.
    fn reachable(&self) -> Vec<Candidate> {
        let mut all = self.candidates.to_vec();
        let mut done = 0;
        while done < all.len() {
            for (index, call) in self.calls.iter().enumerate() {
                if call.reply.is_none() && all[done].outcome(index).is_none() {
                    let mut next = all[done].clone();
                    next.executed.push((index, call.operation.execute(&mut next.values)));
                    next.executed.sort_by_key(|(index, _)| *index);
                    insert(&mut all, next);
                }
            }
            done += 1;
        }
        all
    }
}

fn insert<T: PartialEq>(set: &mut Vec<T>, item: T) {
    if !set.contains(&item) {
        set.push(item);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(value: impl Into<Value>) -> Outcome {
        Outcome::Value(value.into())
    }

    #[test]
    fn an_unanswered_write_may_show_but_never_vanishes_again() {
        let mut history = History::new(Exercise::Store);
        history.begin("c1", Operation::Append(0, "a".into()), 0);
        history.begin("c2", Operation::Read(0), 1);
        history.begin("c3", Operation::Read(0), 2);
        assert_eq!(history.end(1, &value("a"), 3), Ok(()));
        assert_eq!(history.end(2, &value(""), 4), Ok(()));
        history.begin("c3", Operation::Read(0), 5);
        assert_eq!(history.end(3, &value(""), 6), Err(vec![value("a")]));
    }

    #[test]
    fn a_transfer_may_abort_until_a_client_has_seen_it() {
        let mut history = History::new(Exercise::Commit);
        history.begin("c1", Operation::Transfer(0, 30), 0);
        assert_eq!(history.clone().end(0, &Outcome::Aborted, 1), Ok(()));
        history.begin("c2", Operation::Read(1), 1);
        assert_eq!(history.end(1, &value(130), 2), Ok(()));
        assert_eq!(history.end(0, &Outcome::Aborted, 3), Err(vec![Outcome::Done]));
    }
}
