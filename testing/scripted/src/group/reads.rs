//! Runs quorum reads and lease reads, and checks that they see all writes that were acknowledged before they
//! began (P7).

use paxos::ids::{NodeId, Slot};
use paxos::io::{Input, ReadId};

use super::Group;
use crate::command::{State, Text};
use crate::violation::Violation;

/// A pending read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// The node that received it.
    pub(super) node: NodeId,
    /// End of the acknowledged slots when the read began.
    floor: Slot,
    /// Once the read is confirmed: the slots that the state must include.
    pub(super) needs: Option<Slot>,
}

impl Group {
    /// Starts a quorum read at a node.
    ///
    /// # Errors
    /// The first violated property.
    pub fn read(&mut self, node: NodeId) -> Result<(), Violation> {
        self.begin_read(node, Input::Read)
    }

    /// Starts a read at a follower, which asks its leader.
    ///
    /// # Errors
    /// The first violated property.
    pub fn read_at_follower(&mut self, node: NodeId) -> Result<(), Violation> {
        self.begin_read(node, Input::FollowerRead)
    }

    fn begin_read(&mut self, node: NodeId, input: fn(ReadId) -> Input<Text>) -> Result<(), Violation> {
        self.reads_begun += 1;
        let id = ReadId(self.reads_begun);
        let reading = Reading { node, floor: self.checker.acknowledged_end(), needs: None };
        self.reads.insert(id, reading);
        self.step(node, input(id))
    }

    /// Reads under the lease, if the node has a valid one. Reads the state before it checks the clock.
    ///
    /// # Errors
    /// The first violated property.
    pub fn read_lease(&mut self, node: NodeId) -> Result<Option<State>, Violation> {
        let Some(life) = &self.node(node).life else { return Ok(None) };
        let state = life.state.clone();
        if life.replica.lease_until().is_none_or(|until| self.clock(node) >= until) {
            return Ok(None);
        }
        let floor = self.checker.acknowledged_end();
        self.checker.read(node, floor, state.end)?;
        self.reads_answered += 1;
        Ok(Some(state))
    }

    /// Returns the number of pending reads of a node.
    pub fn reads_waiting(&self, node: NodeId) -> usize {
        self.reads.values().filter(|read| read.node == node).count()
    }

    pub(super) fn run_reads(&mut self) -> Result<(), Violation> {
        let ready = |(id, read): (&ReadId, &Reading)| {
            let state = &self.nodes.get(&read.node)?.life.as_ref()?.state;
            (state.end >= read.needs?).then_some((*id, *read, state.end))
        };
        let ready: Vec<_> = self.reads.iter().filter_map(ready).collect();
        for (id, read, end) in ready {
            self.reads.remove(&id);
            self.reads_answered += 1;
            self.checker.read(read.node, read.floor, end)?;
            if self.tracing {
                let value = self.node(read.node).life.as_ref().map(|life| life.state.summary());
                self.lines.push(format!("  read r{} = {}", id.0, value.unwrap_or_default()));
            }
        }
        Ok(())
    }
}
