//! Compares a group with the [specification](crate::specification), if a script asks for that.

use paxos::Replica;
use paxos::ids::{NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Entry, Envelope};
use paxos::replica::FIRST_SLOT;

use super::Group;
use super::recovery::Learnt;
use crate::command::Text;
use crate::specification::members::Shadow;
use crate::specification::{self, Deviation, History, NodeState};
use crate::violation::Violation;

impl Group {
    /// Compares all steps with the specifications. That of agreement ends when a leader proposes other members. No node may
    /// have started yet.
    pub fn compare_with_specification(&mut self) {
        assert!(self.nodes.values().all(|node| node.lives == 0), "the clauses need the whole history");
        self.history = self.nodes.values().next().map(|node| History::new(node.config.voters.clone()));
        self.shadow = Some(Shadow::new(self.checker.membership(FIRST_SLOT)));
        for node in self.nodes.values_mut() {
            node.learnt = Some(Learnt::default());
        }
    }

    pub(super) fn compare_restart(&self, replica: &Replica<Text>) -> Result<(), Violation> {
        if self.history.is_none() {
            return Ok(());
        }
        let disk = &self.node(replica.node()).disk;
        let learnt_end = self.learnt_end(replica.node());
        specification::check_restart(replica, disk.durable(), disk.trimmed_end(), learnt_end)
            .map_err(violation)
    }

    pub(super) fn learnt_end(&self, id: NodeId) -> Slot {
        self.node(id).learnt.as_ref().map_or(Slot::default(), |learnt| learnt.end)
    }

    /// Checks the step that has changed the replica `before`, and records its messages.
    pub(super) fn compare_step(
        &mut self,
        before: &Replica<Text>,
        input: &Input<Text>,
        out: &Output<Text>,
    ) -> Result<(), Violation> {
        if out.writes.iter().any(|write| matches!(write, Write::Accepted { entry: Entry::Membership(_), .. }))
        {
            self.history = None;
        }
        let Some(history) = &mut self.history else { return Ok(()) };
        history.record_messages(&out.sends);
        for write in &out.writes {
            if let Write::Accepted { slot, ballot, entry } = write
                && ballot.node == before.node()
            {
                history.record_proposal(*ballot, *slot, entry);
            }
        }
        let after = self.replica(before.node()).expect("a node is up after its step");
        specification::check_step(before, input, after, out).map_err(violation)
    }

    /// Records writes that have become durable, and the messages that waited for them.
    pub(super) fn compare_sync(
        &mut self,
        id: NodeId,
        writes: &[Write<Text>],
        released: &[Envelope<Text>],
    ) -> Result<(), Violation> {
        let Some(history) = &mut self.history else { return Ok(()) };
        history.record_messages(released);
        for write in writes {
            if let Write::Accepted { slot, ballot, .. } = write {
                history.record_vote(id, *ballot, *slot);
            }
        }
        self.compare_state()
    }

    pub(super) fn compare_state(&self) -> Result<(), Violation> {
        let Some(history) = &self.history else { return Ok(()) };
        for (id, node) in &self.nodes {
            specification::check_trim(*id, node.disk.trimmed_end(), self.learnt_end(*id))
                .map_err(violation)?;
        }
        let nodes = self.nodes.iter().map(|(id, node)| NodeState {
            id: *id,
            replica: node.life.as_ref().map(|life| &life.replica),
            // The group's checker compares each applied entry and each snapshot with the chosen entries.
            applied: &[],
            disk: node.disk.durable(),
            unsynced: node.disk.pending_writes().collect(),
            checkpoint_end: node.disk.checkpoint().end,
            trimmed_end: node.disk.trimmed_end(),
        });
        specification::check_state(&nodes.collect::<Vec<_>>(), history).map_err(violation)
    }
}

fn violation(deviation: Deviation) -> Violation {
    Violation::new("P4", format!("{deviation} So the proof of agreement doesn't cover this run."))
}
