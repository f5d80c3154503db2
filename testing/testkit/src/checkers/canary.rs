//! A property that never holds. It proves that a run can fail, and that the failure is reported.

use paxos::invariants::Violation;

use super::{Checker, violation};
use crate::observation::Observation;

/// Reports a violation at the end of each run.
#[derive(Default)]
pub struct Canary;

impl Checker for Canary {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Ended(_) => violation("canary", "this property never holds".to_string()),
            _ => Ok(()),
        }
    }
}
