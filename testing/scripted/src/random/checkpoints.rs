//! Checkpoints that take time. Until one is complete, a snapshot that its node has installed is only in memory.

use paxos::ids::NodeId;

use super::run::{Checkpoint, Event, Log, Run};

impl Run {
    /// Begins a checkpoint of a node's present state, unless the node is writing one.
    pub(super) fn begin_checkpoint(&mut self, node: NodeId, log: Log) {
        let life = self.group.node(node).lives;
        let Some(running) = &self.group.node(node).life else { return };
        if running.replica.state_lost() || self.writes_checkpoint(node) {
            return;
        }
        let checkpoint = Checkpoint { node, life, state: running.state.clone(), log };
        let (min, max) = if self.calm { (0, 1_000) } else { self.plan.checkpoint_us };
        let duration = self.prng.between(min, max);
        self.at(duration, Event::Checkpointed(checkpoint));
    }

    pub(super) fn writes_checkpoint(&self, node: NodeId) -> bool {
        let life = self.group.node(node).lives;
        self.events
            .values()
            .any(|event| matches!(event, Event::Checkpointed(it) if (it.node, it.life) == (node, life)))
    }

    pub(super) fn end_checkpoint(&mut self, Checkpoint { node: id, life, state, log }: Checkpoint) {
        let Some(node) = self.group.nodes.get_mut(&id) else { return };
        if node.life.is_none() || node.lives != life {
            return;
        }
        let end = state.end;
        node.disk.set_checkpoint(state);
        if log == Log::Trimmed {
            node.disk.trim();
        }
        self.trace_line(|_| format!("{id} has a checkpoint at {end}"));
    }
}
