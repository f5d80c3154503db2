//! The values that a cluster snapshot may have (P14).
//!
//! A cluster snapshot has everything that was executed before it began, and some of the later steps, each as
//! a whole. With a step it has all earlier steps that wrote one of the same keys, and all that clients had
//! received answers for by then.

use std::collections::{BTreeMap, BTreeSet};

use paxos::rsm::state_machine::RequestId;

/// Keys with their values.
pub(super) type Values = BTreeMap<Vec<u8>, Vec<u8>>;

/// The steps since a cluster snapshot began.
#[derive(Debug)]
pub(super) struct Moments {
    first: Values,
    last: Values,
    steps: Vec<Step>,
}

#[derive(Debug)]
struct Step {
    /// `None` if keys expired.
    request: Option<RequestId>,
    is_acknowledged: bool,
    /// The new values; `None` removes a key.
    writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The steps that a cluster snapshot must have if it has this one.
    needs: BTreeSet<usize>,
}

impl Moments {
    pub(super) fn new(values: Values) -> Moments {
        Moments { first: values.clone(), last: values, steps: Vec::new() }
    }

    /// Records the values after a step.
    pub(super) fn record(&mut self, request: Option<RequestId>, values: Values) {
        let changed =
            self.last.keys().chain(values.keys()).filter(|key| self.last.get(*key) != values.get(*key));
        let writes: BTreeMap<_, _> = changed.map(|key| (key.clone(), values.get(key).cloned())).collect();
        if writes.is_empty() {
            return;
        }
        let is_needed =
            |step: &Step| step.is_acknowledged || step.writes.keys().any(|key| writes.contains_key(key));
        let needs = (0..self.steps.len()).filter(|at| is_needed(&self.steps[*at])).collect();
        self.steps.push(Step { request, is_acknowledged: false, writes, needs });
        self.last = values;
    }

    /// Records that a client has received the answer to a request.
    pub(super) fn acknowledge(&mut self, request: RequestId) {
        for step in &mut self.steps {
            step.is_acknowledged |= step.request == Some(request);
        }
    }

    /// Whether a cluster snapshot may have these values.
    pub(super) fn contains(&self, values: &Values) -> bool {
        let mut moments = vec![(BTreeSet::new(), self.first.clone())];
        for (at, step) in self.steps.iter().enumerate() {
            let ready: Vec<_> =
                moments.iter().filter(|(taken, _)| step.needs.is_subset(taken)).cloned().collect();
            for (mut taken, mut next) in ready {
                taken.insert(at);
                next.retain(|key, _| !step.writes.contains_key(key));
                next.extend(
                    step.writes.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))),
                );
                moments.push((taken, next));
            }
        }
        moments.iter().any(|(_, moment)| moment == values)
    }
}

#[cfg(test)]
mod tests {
    use paxos::ids::{ClientId, Sequence};

    use super::*;

    fn values(keys: &str) -> Values {
        keys.bytes().map(|key| (vec![key], Vec::new())).collect()
    }

    #[test]
    fn half_a_step_and_a_step_without_an_acknowledged_earlier_one_are_noticed() {
        let request = RequestId { client: ClientId(1), sequence: Sequence(1) };
        let mut moments = Moments::new(values("a"));
        moments.record(Some(request), values("abc"));
        moments.record(None, values("abcd"));
        moments.acknowledge(request);
        moments.record(None, values("abcde"));
        for right in ["a", "abc", "ad", "abce", "abcde"] {
            assert!(moments.contains(&values(right)), "{right}");
        }
        for wrong in ["", "ab", "ae", "ade"] {
            assert!(!moments.contains(&values(wrong)), "{wrong}");
        }
    }
}
