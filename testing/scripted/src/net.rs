//! A group on a simulated network that delivers single messages on request.
//!
//! Messages wait in one queue, in the order in which they were sent. Links can be cut in one or both
//! directions; messages on a cut link are lost. Disks sync automatically after every step, except for those
//! set to manual with [`Net::set_slow_disk`].

use std::collections::BTreeSet;

use paxos::ids::NodeId;
use paxos::io::Input;
use paxos::message::Envelope;
use paxos::trace;

use crate::command::Text;
use crate::group::Group;
use crate::queue::Queue;
use crate::violation::Violation;

/// Maximum number of deliveries before [`Net::stabilize`] gives up.
const REST_MAX: usize = 10_000;

/// A group and its network.
#[derive(Clone)]
pub struct Net {
    /// The replicas.
    pub group: Group,
    /// The messages in transit.
    pub queue: Queue<Envelope<Text>>,
    cuts: BTreeSet<(NodeId, NodeId)>,
    slow_disks: BTreeSet<NodeId>,
}

impl Net {
    /// Creates a network without messages.
    pub fn new(group: Group) -> Net {
        Net { group, queue: Queue::default(), cuts: BTreeSet::new(), slow_disks: BTreeSet::new() }
    }

    /// Syncs all automatic disks, and collects the messages that the nodes sent.
    ///
    /// # Errors
    /// The first violated property.
    pub fn settle(&mut self) -> Result<(), Violation> {
        let fast: Vec<NodeId> =
            self.group.live().into_iter().filter(|node| !self.slow_disks.contains(node)).collect();
        for node in fast {
            while self.group.node(node).disk.unsynced() > 0 {
                self.group.sync(node, usize::MAX)?;
            }
        }
        self.queue.messages.append(&mut self.group.outbox);
        Ok(())
    }

    /// Sets whether a node's disk syncs only on request.
    pub fn set_slow_disk(&mut self, node: NodeId, slow: bool) {
        if slow {
            self.slow_disks.insert(node);
        } else {
            self.slow_disks.remove(&node);
        }
    }

    /// Cuts a link in one direction.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cuts.insert((from, to));
    }

    /// Whether a link is cut in this direction.
    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Whether a node's disk syncs only on request.
    pub fn has_slow_disk(&self, node: NodeId) -> bool {
        self.slow_disks.contains(&node)
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Delivers the messages that `selector` selects, in order. Returns their number.
    ///
    /// # Errors
    /// The first violated property.
    pub fn deliver(&mut self, selector: impl FnMut(&Envelope<Text>) -> bool) -> Result<usize, Violation> {
        let taken = self.queue.take(selector);
        let count = taken.len();
        for envelope in taken {
            self.carry(envelope)?;
        }
        Ok(count)
    }

    fn carry(&mut self, envelope: Envelope<Text>) -> Result<(), Violation> {
        let from = envelope.from;
        let to = envelope.to;
        if self.is_cut(from, to) || self.group.replica(to).is_none() {
            if self.group.tracing {
                let message = trace::message(&envelope.message);
                self.group.lines.push(format!("{to} lost {from} {message}"));
            }
            return Ok(());
        }
        self.group.step(to, Input::Receive(envelope))?;
        self.settle()
    }

    /// Delivers messages and installs snapshots until no message is in transit.
    ///
    /// # Errors
    /// The first violated property.
    pub fn stabilize(&mut self) -> Result<(), Violation> {
        for _ in 0..REST_MAX {
            if let Some(fetch) = self.group.fetches.pop() {
                self.group.fetch(fetch)?;
                self.settle()?;
            }
            if self.queue.messages.is_empty() {
                return Ok(());
            }
            let first = self.queue.messages.remove(0);
            self.carry(first)?;
        }
        Err(Violation::new("P10", "The nodes never stop sending messages, so clients may wait forever."))
    }

    /// Advances the time, and fires timers when they are due. With `carry`, also delivers all messages
    /// immediately.
    ///
    /// # Errors
    /// The first violated property.
    pub fn pass(&mut self, micros: u64, carry: bool) -> Result<(), Violation> {
        let end = self.group.now + micros;
        while let Some((due, node, timer)) = self.group.next_timer().filter(|(due, _, _)| *due <= end) {
            self.group.now = self.group.now.max(due);
            self.group.expire(node, timer)?;
            self.settle()?;
            if carry {
                self.stabilize()?;
            }
        }
        self.group.now = end;
        Ok(())
    }
}
