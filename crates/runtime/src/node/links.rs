//! The links of a node to its peers, and the faults that are injected into them.

use std::sync::Arc;
use std::time::Duration;

use paxos::ids::{GroupId, Incarnation, NodeId};
use paxos::rsm::formats::Formats;
use wire::v1;

use crate::peers::Network;
use crate::peers::outbound::Link;
use crate::peers::transit::MessageId;

/// The two streams of a link. Each keeps its order.
#[derive(Clone, Copy)]
pub(super) enum Stream {
    /// For short messages, such as heartbeats, which must not wait behind entries.
    Control,
    /// For messages with entries.
    Bulk,
}

/// One link for each peer.
pub(crate) struct Links {
    pub(super) network: Arc<Network>,
    pub(super) all: Vec<Link>,
    /// Whether network faults are injected.
    pub(super) has_faults: bool,
}

impl Links {
    pub(super) fn get(&self, peer: NodeId) -> Option<&Link> {
        self.all.iter().find(|link| link.peer == peer)
    }

    pub(super) fn is_connected(&self, peer: NodeId) -> bool {
        self.get(peer).is_some_and(Link::is_connected)
    }

    /// Accepts a node as a peer, unless its id belongs to another data directory. Returns whether it is one.
    pub(super) fn admit(&mut self, node: NodeId, incarnation: Incarnation) -> bool {
        if node == self.network.myself.node {
            return false;
        }
        match self.network.incarnation_of(node) {
            Some(known) if known != incarnation => {
                tracing::error!(target: "runtime::node::group_lifecycle", %node, "ignoring a peer: its data directory differs from the one known for this node id");
                return false;
            }
            Some(_) => {}
            None => {
                self.network.later.lock().insert(node, incarnation);
            }
        }
        if self.get(node).is_none() {
            let link = Link::new(node);
            if self.network.genesis.lock().is_some() {
                link.open(&self.network);
            }
            self.all.push(link);
        }
        true
    }

    /// Disconnects from a node that is gone for good.
    pub(super) fn remove(&mut self, peer: NodeId) {
        self.network.addresses.forget(peer);
        for link in self.all.extract_if(.., |link| link.peer == peer) {
            link.close();
        }
    }

    /// The peer whose turn comes after `peer`. It is `peer` itself if there is no other.
    pub(super) fn peer_after(&self, peer: NodeId) -> NodeId {
        self.all.iter().map(|link| link.peer).min_by_key(|other| (*other <= peer, *other)).unwrap_or(peer)
    }

    /// Queues a message. Returns `false` if it is dropped, and `None` if the peer has no link.
    pub(super) fn push(
        &self,
        to: NodeId,
        stream: Stream,
        envelope: v1::PeerEnvelope,
        id: Option<MessageId>,
        bytes_max: usize,
    ) -> Option<bool> {
        let link = self.get(to)?;
        let outbox = match stream {
            Stream::Control => &link.control,
            Stream::Bulk => &link.bulk,
        };
        let queued = match self.delay_ms(to) {
            None => false,
            Some(0) => outbox.push(envelope, id, bytes_max),
            Some(ms) => {
                let outbox = outbox.clone();
                self.network.env.spawn(async move {
                    tokio::time::sleep(Duration::from_millis(u64::from(ms))).await;
                    outbox.push(envelope, id, bytes_max);
                });
                true
            }
        };
        Some(queued)
    }

    pub(super) fn report_votes(&self, promises: &[v1::HeardPromise]) {
        for link in self.all.iter().filter(|link| self.delay_ms(link.peer).is_some()) {
            link.control.report_votes(promises);
        }
    }

    pub(super) fn report_supply(&self, to: NodeId, group: GroupId) {
        if let Some(link) = self.get(to).filter(|_| self.delay_ms(to).is_some()) {
            link.control.report_supply(group);
        }
    }

    pub(super) fn report_catch_up(&self, report: v1::CatchUp) {
        for link in self.all.iter().filter(|link| self.delay_ms(link.peer).is_some()) {
            link.control.report_catch_up(report);
        }
    }

    pub(super) fn saturated(&self) -> Vec<v1::SaturatedLink> {
        let of =
            |link: &Link| Some(v1::SaturatedLink { peer: link.peer.0, queued_bytes: link.bulk.backlog()? });
        self.all.iter().filter_map(of).collect()
    }

    pub(super) fn close(&self) {
        for link in &self.all {
            link.close();
        }
    }

    /// The node that keeps the cluster from using these formats, if there is one: it has a hold, or isn't known to read them.
    ///
    /// Nodes that aren't voters of a group count too, because one group's decisions may be passed to others. A node that is
    /// being replaced counts only while it is connected: nobody could upgrade one that is gone. A node that only the
    /// configuration names doesn't count.
    pub(super) fn blocker_of(&self, formats: Formats) -> Option<NodeId> {
        // The handshake refuses a peer that can't read the previous release's formats, or those in use.
        if formats <= self.network.myself.previous_formats || formats <= self.network.upgrade().in_use {
            return None;
        }
        if formats > self.network.allowed_formats() {
            return Some(self.network.myself.node);
        }
        let counts = |link: &&Link| link.is_connected() || !self.network.replaced.lock().contains(&link.peer);
        let mut peers = self.all.iter().filter(counts).map(|link| link.peer);
        let is_member = |peer| self.network.incarnation_of(peer).is_some();
        peers.find(|peer| self.network.formats_of(*peer) < formats && is_member(*peer))
    }

    /// The injected delay for messages to a peer, in ms; `None` if they are dropped.
    fn delay_ms(&self, to: NodeId) -> Option<u32> {
        if !self.has_faults {
            return Some(0);
        }
        let faults = self.network.faults.lock();
        if faults.drop_to.contains(&to) {
            return None;
        }
        Some(faults.slow.iter().find(|(node, _)| *node == to).map_or(0, |(_, ms)| *ms))
    }
}
