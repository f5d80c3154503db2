//! Compares a group with the [specifications of members, learning and reads](crate::specification::members), if a
//! script asks for that.

use paxos::Replica;
use paxos::io::{Input, Output};

use super::Group;
use crate::command::Text;
use crate::specification::members::{Shadow, Step};
use crate::specification::{self, Deviation};
use crate::violation::Violation;

/// The laboratory's page does without this comparison, to keep its download small.
const IS_AVAILABLE: bool = !cfg!(target_family = "wasm");

impl Group {
    /// Follows the step that has changed the replica `before`.
    pub(super) fn follow_step(
        &mut self,
        before: &Replica<Text>,
        input: &Input<Text>,
        out: &Output<Text>,
    ) -> Result<(), Violation> {
        let shadow = self.shadow.as_mut().filter(|_| IS_AVAILABLE);
        let (Some(shadow), Some(life)) = (shadow, &self.nodes[&before.node()].life) else {
            return Ok(());
        };
        let step = Step { before, input, after: &life.replica, out };
        shadow.step(&step).map_err(members_violation)?;
        shadow.step_reads(&step).map_err(|deviation| {
            Violation::new("P7", format!("{deviation} So the proof of reads doesn't cover this run."))
        })
    }

    /// Checks the action `restart` of learning, and the State record that recovery needs after a start.
    pub(super) fn follow_restart(&self, replica: &Replica<Text>) -> Result<(), Violation> {
        if !IS_AVAILABLE || self.shadow.is_none() {
            return Ok(());
        }
        let node = replica.node();
        let disk = &self.node(node).disk;
        if replica.log().compacted_end() > disk.trimmed_end() {
            let guard = "the skipped slots are logged";
            return Err(super::recovery::violation(Deviation::Action {
                node,
                name: "write_chosen_end",
                guard,
            }));
        }
        if self.history.is_some() {
            return Ok(());
        }
        // A node that joins begins after the change that names it.
        let saved_end = self.learnt_end(node).max(replica.membership().since.next());
        specification::check_restart(replica, disk.durable(), disk.trimmed_end(), saved_end)
            .map_err(members_violation)
    }

    /// Follows an event that isn't a step.
    pub(super) fn follow(
        &mut self,
        event: impl FnOnce(&mut Shadow<Text>) -> Result<(), Deviation>,
    ) -> Result<(), Violation> {
        match &mut self.shadow {
            Some(shadow) if IS_AVAILABLE => event(shadow).map_err(members_violation),
            _ => Ok(()),
        }
    }
}

fn members_violation(deviation: Deviation) -> Violation {
    Violation::new("P4", format!("{deviation} So the proof of members doesn't cover this run."))
}
