//! Runs a plan from its start to its end, and checks P10: after the faults, the group comes to rest with all
//! proposals decided.

use paxos::ids::NodeId;

use super::run::{Event, Run};
use crate::violation::Violation;

fn p10<T>(detail: &str) -> Result<T, Violation> {
    Err(Violation::new("P10", detail))
}

impl Run {
    /// Executes the whole run.
    pub(super) fn through(&mut self) -> Result<(), Violation> {
        for node in self.nodes() {
            self.group.start(node)?;
        }
        self.collect();
        self.at(1_000, Event::Client);
        self.at(100_000, Event::Fault);
        self.run_until(self.plan.faults_us)?;
        self.calm_down()?;
        let timeout = self.plan.limits.election_max_us;
        for _ in 0..100 {
            if !self.members_are_settled() {
                self.run_until(self.group.now + timeout)?;
            }
        }
        if !self.members_are_settled() {
            return p10("the group doesn't get the desired members");
        }
        self.desired = None;
        self.run_until(self.group.now + 10 * timeout)?;
        let Some(leader) = self.leading() else {
            return p10("no leader ten election timeouts after the faults");
        };
        // A network may repeat messages at any time. This must not disturb the leader.
        for envelope in std::mem::take(&mut self.late) {
            let delay = self.prng.below(9 * timeout);
            self.at(delay, Event::Deliver(envelope));
        }
        self.run_until(self.group.now + 10 * timeout)?;
        if self.leading() != Some(leader) {
            return p10("a leader that nothing disturbs was replaced");
        }
        self.propose_on(leader.0)?;
        self.run_until(self.group.now + 4 * timeout)?;
        self.check_decided(leader.0)
    }

    /// Checks that all proposals are decided, and that all nodes connected to the leader know.
    fn check_decided(&mut self, leader: NodeId) -> Result<(), Violation> {
        self.events.retain(|_, event| !matches!(event, Event::Client));
        self.run_until(self.group.now + 4 * self.plan.limits.election_max_us)?;
        let end = self.group.replica(leader).map(|r| (r.applied_end(), r.in_flight()));
        let Some((end, 0)) = end else {
            return p10("proposals of the last leader are undecided");
        };
        if self.group.checker.chosen().last_key_value().is_none_or(|(slot, _)| slot.next() != end) {
            return p10("the last leader hasn't applied all that is chosen");
        }
        if self.group.checker.acknowledged_end() != end {
            return p10("what was proposed after the faults wasn't chosen");
        }
        // A node that receives no messages from the leader can't learn the chosen entries. A node whose
        // messages don't reach the leader may have promised a higher ballot.
        let linked = |node: &NodeId| {
            !self.cuts.iter().any(|(a, b)| (leader, *node) == (*a, *b) || (*node, leader) == (*a, *b))
        };
        // A node that has left may still have its replica.
        let members = self.group.membership().unwrap_or_default();
        for node in self.group.live().into_iter().filter(linked).filter(|node| members.contains(*node)) {
            if self.group.replica(node).is_some_and(|r| r.applied_end() != end) {
                return p10(&format!("{node} didn't catch up"));
            }
            if self.group.reads_waiting(node) > 0 {
                return p10(&format!("{node} didn't answer its reads"));
            }
        }
        Ok(())
    }
}
