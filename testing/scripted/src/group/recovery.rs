//! Compares each node with the [specification of recovery](crate::specification::recovery), if a script asks for that.

use std::collections::BTreeMap;

use paxos::Replica;
use paxos::ids::{NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::Entry;

use super::Group;
use crate::command::Text;
use crate::specification::Deviation;
use crate::specification::recovery::{self, NodeLog};
use crate::violation::Violation;

/// The entries that a node has ever learnt. This history survives its crashes.
#[derive(Clone, Debug, Default)]
pub(super) struct Learnt {
    entries: BTreeMap<Slot, Entry<Text>>,
    /// The highest `chosen_end` so far. Snapshots count here.
    pub(super) end: Slot,
}

impl Group {
    /// Begins a segment, so that the clauses also cover the deletion of the records so far.
    pub(super) fn begin_segment(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        if node.learnt.is_some() {
            node.disk.begin_segment();
        }
    }

    pub(super) fn compare_recovery(&self, replica: &Replica<Text>) -> Result<(), Violation> {
        let node = self.node(replica.node());
        if node.learnt.is_none() {
            return Ok(());
        }
        recovery::check_recovery(replica, node.disk.durable()).map_err(violation)?;
        self.follow_restart(replica)
    }

    /// Checks the step that has changed the replica `before`. The disk doesn't have its writes yet.
    pub(super) fn compare_records(
        &mut self,
        before: &Replica<Text>,
        input: &Input<Text>,
        out: &Output<Text>,
    ) -> Result<(), Violation> {
        let node = self.node_mut(before.node());
        let (Some(learnt), Some(life)) = (&mut node.learnt, &node.life) else { return Ok(()) };
        let after = &life.replica;
        recovery::check_step(before, input, after, out).map_err(violation)?;
        let entries = recovery::newly_known(before, after, out);
        learnt.entries.extend(entries.map(|(slot, entry)| (slot, entry.clone())));
        learnt.end = learnt.end.max(after.chosen_end());
        let is_unchanged = out.writes.is_empty()
            && before.chosen_end() == after.chosen_end()
            && before.log() == after.log()
            && !matches!(input, Input::Start);
        if is_unchanged { Ok(()) } else { self.compare_log(before.node(), &out.writes) }
    }

    /// Checks the log of a node as it is after these new writes.
    pub(super) fn compare_log(&self, id: NodeId, writes: &[Write<Text>]) -> Result<(), Violation> {
        let node = self.node(id);
        let Some(learnt) = &node.learnt else { return Ok(()) };
        let mut replays = node.disk.replays();
        let mut rule = Ok(());
        for replay in &mut replays {
            rule = rule.and(recovery::append(id, replay, writes));
        }
        let log = NodeLog {
            replica: self.replica(id),
            replays: &replays,
            has_learnt: &|slot, entry| learnt.entries.get(&slot) == Some(entry),
        };
        // A false clause shows the harm, so it comes first.
        recovery::check_log(&log).and(rule).map_err(violation)
    }
}

pub(super) fn violation(deviation: Deviation) -> Violation {
    Violation::new("P4", format!("{deviation} So the proof of recovery doesn't cover this run."))
}
