//! Removes events and client steps from a plan as long as it still fails. It removes large pieces first, then
//! smaller ones, until no single part can be removed (A. Zeller and R. Hildebrandt, "Simplifying and
//! Isolating Failure-Inducing Input", 2002).

use crate::plan::Plan;

/// The smallest plan found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Minimized {
    /// The plan. It doesn't fail any more without any one of its parts.
    pub plan: Plan,
    /// Number of plans that were tried.
    pub tried: u64,
}

/// Minimizes a plan that fails. `still_fails` tells whether a smaller plan fails, too.
pub fn minimize(plan: &Plan, mut still_fails: impl FnMut(&Plan) -> bool) -> Minimized {
    let mut plan = plan.clone();
    let mut tried = 0;
    let mut pieces = 2;
    while plan.parts() > 0 {
        pieces = pieces.min(plan.parts());
        let size = plan.parts().div_ceil(pieces);
        let smaller = (0..plan.parts()).step_by(size).find_map(|first| {
            let candidate = plan.with_parts(|part| !(first..first + size).contains(&part));
            tried += 1;
            still_fails(&candidate).then_some(candidate)
        });
        match smaller {
            Some(smaller) => {
                plan = smaller;
                pieces = pieces.saturating_sub(1).max(2);
            }
            None if size == 1 => break,
            None => pieces *= 2,
        }
    }
    Minimized { plan, tried }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Action, Step, draw};

    /// A plan "fails" here if a crash follows an append, and nothing was healed before.
    fn loses_an_append(plan: &Plan) -> bool {
        let appends = plan.clients.values().flatten().filter(|step| matches!(step, Step::Append(_))).count();
        let mut healed = false;
        let crashes = plan.events.iter().filter(|event| match event.action {
            Action::Heal => {
                healed = true;
                false
            }
            Action::Crash(_) => !healed,
            _ => false,
        });
        appends >= 2 && crashes.count() >= 1
    }

    #[test]
    fn a_failing_plan_shrinks_to_its_minimum() {
        let mut found = 0;
        for plan in (0..50).map(draw).filter(loses_an_append) {
            let smallest = minimize(&plan, loses_an_append);
            assert!(loses_an_append(&smallest.plan));
            assert_eq!(smallest.plan.parts(), 3, "{}", smallest.plan);
            assert!(smallest.tried < 400, "{} tries", smallest.tried);
            found += 1;
        }
        assert!(found > 5);
    }

    #[test]
    fn a_failure_that_needs_nothing_leaves_nothing() {
        let smallest = minimize(&draw(3), |_| true);
        assert_eq!(smallest.plan.parts(), 0);
        assert_eq!(smallest.plan.seed, 3);
    }

    #[test]
    fn a_failure_that_needs_all_leaves_all() {
        let plan = draw(3);
        let smallest = minimize(&plan, |smaller| smaller.parts() == plan.parts());
        assert_eq!(smallest.plan, plan);
    }
}
