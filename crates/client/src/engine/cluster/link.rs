//! The state of the connection to one node.

use std::collections::VecDeque;
use std::task::Waker;

use paxos::ids::NodeId;
use tokio::time::Instant;

use super::{Item, Path, State};
use crate::engine::Signal;
use crate::engine::router::GroupIndex;

/// The connection to one node.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) address: String,
    /// New address for the next connection, if the node has moved.
    pub(super) moved: Option<String>,
    /// The user gave this address.
    pub(super) endpoint: bool,
    /// The node that last answered at this address, or that the routing table places there.
    pub(super) node: Option<NodeId>,
    /// The path of the last connection that succeeded.
    pub(super) path: Option<Path>,
    pub(super) state: State,
    pub(super) epoch: u64,
    pub(super) failures: u32,
    /// Whether the last connection worked before it ended.
    pub(super) was_up: bool,
    /// The reason why the node rejected the last connection, if it did.
    pub(super) refused: Option<String>,
    /// The reason why the node turned the last connection away for now, if it gave a reason.
    pub(super) busy: Option<String>,
    /// Whether the last node that answered belonged to another cluster.
    pub(super) foreign: bool,
    /// Whether it belonged to one of the two clusters of the client's mirror.
    pub(super) is_of_pair: bool,
    /// The node has been silent for too long.
    pub(super) suspect: bool,
    /// The node is shutting down.
    pub(super) draining: bool,
    pub(super) wanted: Signal,
    pub(super) writer: Option<Waker>,
    /// The stream has yielded to callers before this frame.
    pub(super) yielded: bool,
    pub(super) outbox: VecDeque<Item>,
    /// Number of unanswered attempts, without probes, since no caller waits for a probe.
    pub(super) open: usize,
    /// Start of the node's silence: its last frame, or the first call that was sent while no other was
    /// unanswered.
    pub(super) quiet_since: Instant,
    pub(super) probes: Vec<(GroupIndex, Instant)>,
}

impl Link {
    pub(super) fn new(address: &str, node: Option<NodeId>, now: Instant) -> Link {
        Link {
            address: address.to_string(),
            moved: None,
            endpoint: node.is_none(),
            node,
            path: None,
            state: State::Down,
            epoch: 0,
            failures: 0,
            was_up: false,
            refused: None,
            busy: None,
            foreign: false,
            is_of_pair: false,
            suspect: false,
            draining: false,
            wanted: Signal::default(),
            writer: None,
            yielded: false,
            outbox: VecDeque::new(),
            open: 0,
            quiet_since: now,
            probes: Vec::new(),
        }
    }

    /// Forgets the node and the connection, when the client goes over to another cluster.
    pub(super) fn reset(&mut self, now: Instant, wakers: &mut Vec<Waker>) {
        wakers.extend(self.writer.take());
        let Link { endpoint, epoch, .. } = *self;
        let foreign = self.node.is_some();
        *self = Link {
            endpoint,
            epoch: epoch + 1,
            foreign,
            is_of_pair: true,
            ..Link::new(&self.address, None, now)
        };
    }

    /// Whether the link belongs to the cluster that the client has left.
    pub(super) fn is_unused(&self) -> bool {
        !self.endpoint && self.node.is_none()
    }

    pub(super) fn is_up(&self) -> bool {
        self.state == State::Up
    }

    /// Whether the link's address led to its node at the last connection.
    pub(super) fn was_direct(&self) -> bool {
        matches!(self.path, Some(Path::Direct | Path::DirectToOld))
    }

    /// Whether the link is connected at its own address.
    pub(super) fn is_direct(&self) -> bool {
        self.is_up() && self.was_direct()
    }

    /// Whether a rejection at this address concerns the client. Any other address may only be valid inside the
    /// cluster's network, and lead to a stranger from here.
    pub(super) fn is_trusted(&self) -> bool {
        self.endpoint || self.was_direct()
    }

    /// Whether the link is connected and the node responds.
    pub(super) fn is_usable(&self) -> bool {
        self.is_up() && !self.suspect && !self.draining
    }

    /// Whether calls may be queued here: the link works, or it isn't connected yet and hasn't failed.
    pub(super) fn may_queue(&self) -> bool {
        self.is_usable() || (!self.is_up() && self.failures == 0 && !self.suspect)
    }

    /// Sort key for choosing among the links to one node. The lowest one is the best.
    pub(super) fn demerits(&self) -> (bool, bool, bool, u32) {
        let failures = self.failures.saturating_sub(u32::from(self.path.is_some()));
        (!self.is_usable(), !self.is_up(), !self.is_direct(), failures)
    }

    pub(super) fn want(&mut self, wakers: &mut Vec<Waker>) {
        if self.state == State::Down {
            self.wanted.raise(wakers);
        }
    }

    pub(super) fn push(&mut self, item: Item, wakers: &mut Vec<Waker>) {
        self.outbox.push_back(item);
        match self.state {
            State::Up => wakers.extend(self.writer.take()),
            State::Down | State::Connecting(_) => self.want(wakers),
        }
    }
}
