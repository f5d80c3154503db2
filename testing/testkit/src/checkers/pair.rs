//! The checkers that follow the history of clients from one cluster of a mirror to the other (P15).

use std::collections::BTreeSet;

use paxos::invariants::Violation;
use paxos::rsm::state_machine::RequestId;

use super::{Checker, P9, P11, P12};
use crate::observation::Observation;

/// The checkers that both clusters share.
#[derive(Default)]
pub(super) struct PairCheckers {
    p9: P9,
    pub(super) p11: P11,
    pub(super) p12: P12,
    /// The other cluster answers the retry of an executed request, but doesn't execute it again.
    executed: BTreeSet<RequestId>,
    /// Set by a failover, which drops changes and times to live by design.
    pub(super) has_lost_writes: bool,
}

impl Checker for PairCheckers {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.p9.observe(seen)?;
        if self.has_lost_writes
            || matches!(seen, Observation::Executed { id, .. } if !self.executed.insert(*id))
        {
            return Ok(());
        }
        self.p11.observe(seen)?;
        self.p12.observe(seen)
    }
}
