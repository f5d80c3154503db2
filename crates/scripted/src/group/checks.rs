//! Checks the running replicas after every step: P2 to P5, and that no leader has a lease while there is a
//! newer leader.

use paxos::invariants::{self, Violation};

use super::Group;

impl Group {
    pub(super) fn check_all(&self) -> Result<(), Violation> {
        let lives = || self.nodes.values().filter_map(|node| node.life.as_ref());
        if let Some(violation) = invariants::violated(lives().map(|life| &life.replica)) {
            return Err(violation);
        }
        for life in lives().filter(|life| !life.replica.state_lost()) {
            if life.state.end != life.replica.applied_end() {
                let detail = format!("{} applied up to another end than it says", life.replica.node());
                return Err(Violation { property: "P5", detail });
            }
            if life.state.membership != *life.replica.membership() {
                let (node, known) = (life.replica.node(), &life.replica.membership().members);
                let detail =
                    format!("{node} knows the members {known}, not {}", life.state.membership.members);
                return Err(Violation { property: "P4", detail });
            }
        }
        self.check_leases()
    }

    /// Checks that there is no leader with a higher ballot while a lease is valid (P7).
    fn check_leases(&self) -> Result<(), Violation> {
        let Some(newest) = self.leader().and_then(|id| self.replica(id)?.leading()) else { return Ok(()) };
        for id in self.nodes.keys() {
            let Some(replica) = self.replica(*id) else { continue };
            let held = replica.lease_until().is_some_and(|until| self.clock(*id) < until);
            if let Some(ballot) = replica.leading()
                && held
                && ballot < newest
            {
                let detail = format!("{id} holds a lease at {ballot} while {newest} leads");
                return Err(Violation { property: "P7", detail });
            }
        }
        Ok(())
    }
}
