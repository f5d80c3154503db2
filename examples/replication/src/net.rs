//! Nodes, and a network that does nothing by itself: a test decides which message arrives next, which is lost
//! and which arrives twice, and when a node crashes. So a test can play through any order of events, and
//! repeat it exactly.

use std::collections::BTreeMap;
use std::fmt::Debug;

/// The name of a node or client, such as `n1` or `c1`.
pub type Name = &'static str;

/// Messages, each with its receiver.
pub type Outbox<M> = Vec<(Name, M)>;

/// A server is a value with one function: a message comes in, messages go out. It has no threads, clocks or
/// sockets.
pub trait Node {
    /// A message between these nodes, or between a node and a client.
    type Message: Clone + Debug;

    /// Takes a message, and returns what the node sends because of it.
    fn receive(&mut self, from: Name, message: Self::Message) -> Outbox<Self::Message>;
}

/// A message that was sent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Envelope<M> {
    /// The sender.
    pub from: Name,
    /// The receiver.
    pub to: Name,
    /// The content.
    pub message: M,
}

/// Nodes, and the messages between them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Net<N: Node> {
    /// The nodes that are up.
    pub nodes: BTreeMap<Name, N>,
    /// The messages that were sent and haven't arrived, oldest first.
    pub queue: Vec<Envelope<N::Message>>,
}

impl<N: Node> Net<N> {
    /// These nodes, before any message.
    pub fn new(nodes: impl IntoIterator<Item = (Name, N)>) -> Net<N> {
        Net { nodes: nodes.into_iter().collect(), queue: Vec::new() }
    }

    /// Queues a message.
    pub fn send(&mut self, from: Name, to: Name, message: N::Message) {
        self.queue.push(Envelope { from, to, message });
    }

    /// Runs an event at a node, and queues the messages that the node sends. A node that is down does
    /// nothing.
    pub fn step(&mut self, name: Name, event: impl FnOnce(&mut N) -> Outbox<N::Message>) {
        let sent = self.nodes.get_mut(name).map(event).unwrap_or_default();
        for (to, message) in sent {
            self.send(name, to, message);
        }
    }

    /// Message number `n` of the queue arrives. Messages to clients arrive at the test: it reads the result.
    pub fn deliver(&mut self, n: usize) -> Envelope<N::Message> {
        let envelope = self.queue.remove(n);
        let Envelope { from, to, message } = envelope.clone();
        self.step(to, |node| node.receive(from, message));
        envelope
    }

    /// The network doubles message number `n`: the copy arrives as the last one.
    pub fn repeat(&mut self, n: usize) {
        self.queue.push(self.queue[n].clone());
    }

    /// Message number `n` is lost.
    pub fn drop(&mut self, n: usize) {
        self.queue.remove(n);
    }

    /// A node loses power, and with it all its data: these nodes have no disks.
    pub fn crash(&mut self, name: Name) {
        self.nodes.remove(name);
    }

    /// A node starts, without any data.
    pub fn start(&mut self, name: Name, node: N) {
        self.nodes.insert(name, node);
    }
}
