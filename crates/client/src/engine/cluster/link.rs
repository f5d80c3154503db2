//! The state of the connection to one node.
//!
//! A link is down, connecting or up. Besides, it is *suspect* while its node has been silent for too long. A suspect
//! link stays connected but gets no new calls, and the next frame from the node clears the suspicion. Meanwhile,
//! [`crate::stream`] looks for another path to the node.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use base::ids::NodeId;
use tokio::time::Instant;
use wire::hedge;

use crate::engine::router::GroupIndex;
use crate::engine::signal::Signal;
use crate::engine::slab::Key;

/// Maximum time for which a call waits for a connection before it goes elsewhere. It is half of the default of
/// [`crate::ClientOptions::silence`]: the call isn't sent yet, so leaving too early causes no duplicate attempt.
const SUSPECT_CONNECT_AFTER: Duration = Duration::from_millis(250);
/// Maximum additional silence for each MiB of unanswered requests. A node can't answer before the bytes have arrived,
/// and this allows for a connection that carries 10 MiB/s.
const SILENCE_PER_MIB: Duration = Duration::from_millis(100);
/// Minimum time before an unanswered probe is repeated on the same stream. A stream loses nothing, so probes in each
/// round would only pile up at a slow node. By default, a call waits equally long before its first retry.
const PROBE_AGAIN: Duration = Duration::from_secs(1);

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
    state: State,
    /// The number of the current stream.
    pub(super) epoch: u64,
    /// Number of connections that have ended or failed since the node last accepted one.
    pub(super) failures: u32,
    /// Whether the last connection worked before it ended.
    pub(super) was_up: bool,
    /// The reason why the node rejected the last connection, if it did.
    pub(super) refused: Option<String>,
    /// The reason why the node turned the last connection away for now, if it gave a reason.
    pub(super) busy: Option<String>,
    /// Whether the last node that answered belonged to another cluster.
    pub(super) foreign: bool,
    /// Whether it may have belonged to one of the two clusters of the client's mirror.
    pub(super) is_of_pair: bool,
    /// The node has been silent for too long.
    pub(super) suspect: bool,
    /// Raised when the link becomes suspect.
    pub(super) suspected: Signal,
    /// Number of silent streams that were replaced since a call last succeeded here.
    pub(super) replacements: u32,
    /// The node is shutting down.
    pub(super) draining: bool,
    /// Raised when the link should connect.
    pub(super) wanted: Signal,
    /// Wakes the sending side of the stream.
    pub(super) writer: Option<Waker>,
    /// The stream has yielded to callers before this frame.
    pub(super) yielded: bool,
    pub(super) outbox: VecDeque<Item>,
    /// Since when the stream has taken nothing from a filled outbox, as far as it was noticed.
    pub(super) blocked_since: Option<Instant>,
    /// Number of unanswered attempts, without probes, since no caller waits for a probe.
    pub(super) open: usize,
    /// Start of the node's silence: its last frame, or the first call or probe that was sent while no other
    /// was unanswered.
    pub(super) quiet_since: Instant,
    /// The unanswered probes, each with its group and the time at which it was queued.
    pub(super) probes: Vec<(GroupIndex, Instant)>,
}

/// Identifies a link. Links are never removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkId(pub(crate) usize);

/// An outgoing item.
#[derive(Clone, Copy, Debug)]
pub(super) enum Item {
    Call(Key),
    Probe(GroupIndex),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Connecting(Instant),
    Up,
}

/// The route of a stream to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Path {
    /// At the link's address.
    Direct,
    /// Through another node.
    Relayed,
}

/// The result of a look at the silence of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    /// The node has just become suspect, so its calls must go elsewhere.
    NewlySuspected,
    /// The node isn't suspect, or already was.
    Unchanged,
}

/// The silence of a connected node, and the time for which it may still be harmless.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Suspicion {
    /// The start of the silence.
    pub(crate) since: Instant,
    /// How long the stream may be silent before another one replaces it.
    pub(crate) patience: Duration,
    /// The additional time that its unanswered requests may need to reach the node.
    pub(crate) transfer_time: Duration,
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
            suspected: Signal::default(),
            replacements: 0,
            draining: false,
            wanted: Signal::default(),
            writer: None,
            yielded: false,
            outbox: VecDeque::new(),
            blocked_since: None,
            open: 0,
            quiet_since: now,
            probes: Vec::new(),
        }
    }

    /// Forgets the node and the connection, when the client switches to another cluster.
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

    /// Records that a new stream is being opened.
    pub(super) fn on_connecting(&mut self, now: Instant) {
        self.state = State::Connecting(now);
        self.epoch += 1;
    }

    /// Records that the client has accepted the first frame of `node`.
    pub(super) fn on_hello(&mut self, node: NodeId, path: Path, now: Instant, wakers: &mut Vec<Waker>) {
        self.node = Some(node);
        self.path = Some(path);
        self.busy = None;
        self.state = State::Up;
        self.failures = 0;
        self.refused = None;
        self.suspect = false;
        self.draining = false;
        self.quiet_since = now;
        self.blocked_since = None;
        wakers.extend(self.writer.take());
    }

    /// Records that the connection broke or couldn't be made. `refused` says why the node rejected it, if it did.
    pub(super) fn on_down(&mut self, refused: Option<String>, wakers: &mut Vec<Waker>) {
        self.was_up = self.is_up();
        self.state = State::Down;
        self.epoch += 1;
        self.open = 0;
        self.suspect = false;
        self.refused = refused;
        self.outbox.clear();
        self.probes.clear();
        wakers.extend(self.writer.take());
    }

    /// Suspects a node that takes too long to connect or to answer, so that the link isn't used. `unanswered_bytes`
    /// returns the size of its unanswered requests. It looks at all calls, so it runs only after `silence` has passed.
    pub(super) fn suspect_if_silent(
        &mut self,
        silence: Duration,
        unanswered_bytes: impl FnOnce() -> usize,
        now: Instant,
    ) -> Silence {
        if self.suspect {
            return Silence::Unchanged;
        }
        let quiet = now.saturating_duration_since(self.quiet_since);
        let is_blocked = !self.outbox.is_empty() && *self.blocked_since.get_or_insert(now) + silence <= now;
        self.suspect = match self.state {
            State::Down => false,
            State::Connecting(since) => since + SUSPECT_CONNECT_AFTER <= now,
            // A node may hold a probe during an election. But if all members are silent, only probes can show that.
            State::Up if self.open == 0 => (!self.probes.is_empty() || is_blocked) && quiet >= 2 * silence,
            State::Up if quiet < silence => false,
            State::Up => {
                let mebibytes = u32::try_from(unanswered_bytes() >> 20).unwrap_or(u32::MAX);
                quiet >= silence + SILENCE_PER_MIB.saturating_mul(mebibytes)
            }
        };
        if self.suspect { Silence::NewlySuspected } else { Silence::Unchanged }
    }

    /// Describes the silence of a suspect link. Its limits grow with each replacement that didn't help.
    pub(super) fn suspicion(
        &self,
        silence: Duration,
        unanswered_bytes: impl FnOnce() -> usize,
    ) -> Option<Suspicion> {
        self.suspect.then(|| Suspicion {
            since: self.quiet_since,
            patience: hedge::grown(silence, self.replacements),
            transfer_time: hedge::grown(wire::transfer_time(unanswered_bytes()), self.replacements),
        })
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
        self.path == Some(Path::Direct)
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
        // The end of a connection that worked isn't held against the link.
        let failures = self.failures.saturating_sub(u32::from(self.path.is_some()));
        (!self.is_usable(), !self.is_up(), !self.is_direct(), failures)
    }

    /// Requests a connection, unless there is one or it is being made.
    pub(super) fn want(&mut self, wakers: &mut Vec<Waker>) {
        if self.state == State::Down {
            self.wanted.raise(wakers);
        }
    }

    /// Asks the node whether it leads a group, unless a recent probe is unanswered. Only requests a connection if there
    /// is none.
    pub(super) fn probe(&mut self, group: GroupIndex, now: Instant, wakers: &mut Vec<Waker>) {
        if !self.is_up() {
            return self.want(wakers);
        }
        if self.open == 0 && self.probes.is_empty() {
            self.quiet_since = now;
        }
        match self.probes.iter_mut().find(|(of, _)| *of == group) {
            Some((_, asked)) if now.duration_since(*asked) < PROBE_AGAIN => return,
            Some((_, asked)) => *asked = now,
            None => self.probes.push((group, now)),
        }
        self.push(Item::Probe(group), wakers);
    }

    /// Queues an item, and wakes the stream or requests one.
    pub(super) fn push(&mut self, item: Item, wakers: &mut Vec<Waker>) {
        self.outbox.push_back(item);
        match self.state {
            State::Up => wakers.extend(self.writer.take()),
            State::Down | State::Connecting(_) => self.want(wakers),
        }
    }
}
