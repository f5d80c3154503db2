//! Creates and drops the replicas of nodes that join or leave the group, as the driver of a real node does.

use std::sync::Arc;

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::quorum::{Membership, NodeSet};
use paxos::replica::Recovered;
use paxos::trace;

use super::Group;
use crate::disk::Disk;
use crate::violation::Violation;

/// The state that a node keeps of the replica that it dropped last.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Left {
    /// The promise.
    promised: Ballot,
    /// The membership that didn't name the node any more. Only a later one lets it join again.
    since: Slot,
}

/// The statement of a leader that a node isn't a member. It may arrive at any later time.
#[derive(Clone, Copy, Debug)]
pub struct Dismissal {
    /// The node.
    pub node: NodeId,
    /// The leader's ballot.
    ballot: Ballot,
    /// The leader's membership.
    since: Slot,
}

impl Group {
    /// Returns the newest membership that a running replica knows.
    pub fn membership(&self) -> Option<Arc<Membership>> {
        let known = self.nodes.keys().filter_map(|id| Some(self.replica(*id)?.membership()));
        known.max_by_key(|membership| membership.since).cloned()
    }

    /// Creates the replica of a node that joins the group. `membership` names the node, and is chosen. Does nothing
    /// if the node has a replica, or has left the group after that.
    ///
    /// # Errors
    /// The first violated property.
    pub fn join(&mut self, id: NodeId, membership: Arc<Membership>) -> Result<(), Violation> {
        let node = self.node_mut(id);
        if node.hosts || !membership.contains(id) || membership.since <= node.left.since {
            return Ok(());
        }
        let joining = Recovered::joining(membership, node.left.promised);
        node.disk.join(&joining);
        node.hosts = true;
        self.begin(id, joining)
    }

    /// Returns the voters of a membership whose disks don't hold the state with which it began. While they are too
    /// many, nobody may leave: the failure of one more disk could lose what is chosen (P6).
    pub fn unsafe_voters(&self, membership: &Membership) -> Option<NodeSet> {
        let is_safe = |node: &NodeId| self.node(*node).disk.checkpoint().end > membership.since;
        let safe: NodeSet = membership.voters().iter().filter(is_safe).collect();
        (!membership.is_quorum(&safe)).then(|| membership.voters().nodes().without(&safe))
    }

    /// Returns what a leader says to a node that isn't a member.
    pub fn dismissal(&self, leader: NodeId, node: NodeId) -> Option<Dismissal> {
        let replica = self.replica(leader)?;
        let ballot = replica.dismisses_at()?;
        let membership = replica.membership();
        let may_leave = !membership.contains(node) && self.unsafe_voters(membership).is_none();
        may_leave.then_some(Dismissal { node, ballot, since: membership.since })
    }

    /// Drops the replica of a running node that was dismissed, if it may. Only its promise remains. Otherwise the
    /// node answers the leader. Returns whether it left.
    ///
    /// # Errors
    /// The first violated property.
    pub fn leave(&mut self, dismissal: Dismissal) -> Result<bool, Violation> {
        let Dismissal { node: id, ballot, since } = dismissal;
        let Some(replica) = self.replica(id) else { return Ok(false) };
        match replica.leave(ballot) {
            Ok(promised) => {
                self.trace_line(|| format!("{id} leaves, promised={promised}"));
                self.follow(|shadow| shadow.leave(id, ballot))?;
                let node = self.node_mut(id);
                node.left = Left { promised, since };
                node.disk = Disk::new(node.disk.first().clone());
                node.life = None;
                node.hosts = false;
                self.reads.retain(|_, read| read.node != id);
                self.fetches.retain(|fetch| fetch.node != id);
                Ok(true)
            }
            Err(answer) => {
                self.trace_line(|| {
                    format!("{id} stays\n  -> {} {}", answer.to, trace::message(&answer.message))
                });
                let life = (id, self.node(id).lives);
                self.send(life, vec![answer])?;
                Ok(false)
            }
        }
    }
}
