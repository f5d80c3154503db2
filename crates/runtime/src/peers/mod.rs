//! Connections between nodes: who may connect, and what all connections share.
//!
//! Each peer has one stream for control messages and one for bulk data, so that a heartbeat never waits
//! behind a large batch. Both sides of a stream identify themselves first. This handshake checks whether the
//! peer belongs to this cluster, and whether this node's data directory is an older copy, according to what
//! the peer remembers. A node uses what a peer remembers about it only if the hello is addressed to this
//! node. A hello for another node may arrive at an address that this node has taken over.

pub(crate) mod addresses;
pub(crate) mod dialing;
pub(crate) mod hashes;
pub(crate) mod inbound;
pub(crate) mod joined;
pub(crate) mod memory;
pub(crate) mod outbound;
pub(crate) mod rooms;
mod silence;
pub(crate) mod snapshot;
pub(crate) mod spool;
pub(crate) mod transit;
pub(crate) mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use paxos::ids::{Ballot, Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::limits::Limits;
use paxos::message::{Message, Payload};
use paxos::mutants::{self, Mutant};
use paxos::rsm::formats::Formats;
use tokio::sync::Notify;
use tonic::metadata::MetadataMap;
use wire::ordered_watch;
use wire::v1;

use crate::env::Env;
use crate::genesis::Genesis;
use crate::hosting::Peer;
use crate::peers::addresses::{AddressSource, PeerAddresses};
use crate::peers::inbound::{Arrival, Arrivals};
use crate::peers::memory::{DurableVotes, Memory, Start};
use crate::peers::rooms::Rooms;
use crate::record::GroupInstance;
use crate::upgrade::{PREVIOUS_RELEASE, Upgrade};

/// Data shared by all connections of a node.
pub(crate) struct Network {
    pub(crate) env: Env,
    pub(crate) myself: LocalNode,
    pub(crate) limits: Limits,
    pub(crate) genesis: Mutex<Option<Genesis>>,
    /// Incarnations of nodes that aren't in Genesis and were added later. The incarnation of an id never
    /// changes.
    pub(crate) later: Mutex<BTreeMap<NodeId, Incarnation>>,
    /// Nodes that are being replaced by others.
    pub(crate) replaced: Mutex<Vec<NodeId>>,
    pub(crate) addresses: PeerAddresses,
    pub(crate) arrivals: Arrivals,
    pub(crate) faults: Mutex<LinkFaults>,
    /// The record that this node keeps of its peers.
    pub(crate) memory: Mutex<Memory>,
    /// Locked while the file is written.
    pub(crate) memory_file: Mutex<()>,
    /// Locked while the file with the routing table is in use.
    pub(crate) routing_file: Arc<tokio::sync::Mutex<()>>,
    /// The durable votes of this node, as reported to peers.
    pub(crate) held: Mutex<BTreeMap<GroupInstance, DurableVotes>>,
    /// The state of the upgrade. The node saves it a little later.
    upgrade: Mutex<Upgrade>,
    /// Makes the streams to peers begin again.
    pub(crate) upgrade_changed: Notify,
    /// The peers that were last refused because their release is too old.
    too_old: Mutex<BTreeSet<NodeId>>,
    /// The free space of this node and its peers.
    pub(crate) rooms: Arc<Rooms>,
    /// Set when a peer proves that this node's data directory is an older copy.
    pub(crate) forgot: Mutex<Option<String>>,
    /// Notified when a peer opens a stream to this node.
    pub(crate) greetings: ordered_watch::Sender<()>,
    /// Set once when the node stops. All streams then end.
    pub(crate) stopping: ordered_watch::Sender<bool>,
}

/// The data with which this node identifies itself to its peers.
#[derive(Clone, Debug)]
pub(crate) struct LocalNode {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) start: Start,
    /// `host:port` of its peer port according to its configuration; empty if unknown.
    pub(crate) address: String,
    /// Whether it joins an existing cluster, according to its configuration.
    pub(crate) joins: bool,
    /// The formats that every peer must read.
    pub(crate) previous_formats: Formats,
}

/// Metadata key with which a joining node answers `Identify`. A new Genesis leaves such a node out.
pub(crate) const JOINS_KEY: &str = "synod-joins";

/// Network faults that a demo cluster injects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    /// Messages from these nodes are dropped on arrival.
    pub drop_from: Vec<NodeId>,
    /// Messages to these nodes are dropped before sending.
    pub drop_to: Vec<NodeId>,
    /// Percentage of messages dropped on arrival.
    pub loss_percent: u32,
    /// Percentage of messages that are delivered twice.
    pub doubled_percent: u32,
    /// Percentage of messages that are delayed, so that later ones overtake them.
    pub shuffled_percent: u32,
    /// Delay of messages to these nodes, in ms.
    pub slow: Vec<(NodeId, u32)>,
}

/// The reason why a hello was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    /// The hello is for another node, or the sender doesn't belong to this cluster, or its release is too old.
    #[error("{0}")]
    Stranger(String),
    /// The peer's data directory is an older copy of the one seen before, or the other way round.
    #[error("{node} {why}: its data directory, or the one that was here, is a copy of the other")]
    Copy {
        /// The peer.
        node: NodeId,
        /// The contradiction between its hello and an earlier one.
        why: String,
    },
}

impl Network {
    /// `wake` is called when a message for the node arrives.
    pub(crate) fn new(
        env: Env,
        myself: LocalNode,
        limits: Limits,
        memory: Memory,
        upgrade: Upgrade,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> Network {
        Network {
            env,
            myself,
            limits,
            genesis: Mutex::default(),
            later: Mutex::default(),
            replaced: Mutex::default(),
            addresses: PeerAddresses::default(),
            arrivals: Arrivals::new(wake),
            faults: Mutex::default(),
            memory: Mutex::new(memory),
            memory_file: Mutex::default(),
            routing_file: Arc::default(),
            held: Mutex::default(),
            upgrade: Mutex::new(upgrade),
            upgrade_changed: Notify::new(),
            too_old: Mutex::default(),
            rooms: Arc::default(),
            forgot: Mutex::default(),
            greetings: ordered_watch::Sender::default(),
            stopping: ordered_watch::Sender::default(),
        }
    }

    /// The hello at the beginning of a stream to or from `peer`.
    pub(crate) fn hello(&self, peer: Option<NodeId>) -> v1::PeerHello {
        let genesis = self.genesis.lock();
        let memory = self.memory.lock();
        let remembered = peer.and_then(|peer| memory.of(peer));
        let other =
            |(node, formats): (&NodeId, &u8)| v1::PeerFormats { node: node.0, formats: (*formats).into() };
        v1::PeerHello {
            protocol: wire::PEER_PROTOCOL,
            cluster: genesis.as_ref().map_or(Vec::new(), |g| g.cluster.to_be_bytes().to_vec()).into(),
            node: self.myself.node.0,
            incarnation: self.myself.incarnation.0,
            boot: self.myself.start.boot,
            genesis: bytes::Bytes::new(),
            heard_boot: remembered.map_or(0, |h| h.start.boot),
            heard: remembered.map_or(Vec::new(), |h| h.votes.iter().map(encode_promise).collect()),
            address: self.myself.address.clone(),
            to: peer.map_or(0, |peer| peer.0),
            start: self.myself.start.number,
            heard_start: remembered.map(|h| h.start.number),
            lease_us: Some(granted_us(&self.limits)),
            drift_ppm: self.limits.drift_ppm,
            formats: self.allowed_formats().0.into(),
            // Only the previous release reads these.
            others: memory.formats().iter().map(other).collect(),
            receipt: Some(0),
        }
    }

    pub(crate) fn upgrade(&self) -> Upgrade {
        *self.upgrade.lock()
    }

    /// The newest formats that this node lets its cluster use.
    pub(crate) fn allowed_formats(&self) -> Formats {
        self.upgrade().allowed(self.myself.previous_formats)
    }

    /// Adds to the state of the upgrade, and wakes the node if it has to save anything.
    pub(crate) fn learn_upgrade(&self, other: &Upgrade) {
        let has_changed = self.upgrade.lock().merge(other);
        if has_changed {
            self.upgrade_changed.notify_waiters();
            self.arrivals.extend(Vec::new(), 0);
        }
    }

    /// Fails if a node runs a release before the previous one. Logs the first such refusal.
    pub(crate) fn check_age(&self, hello: &v1::PeerHello, metadata: &MetadataMap) -> Result<(), String> {
        let peer = NodeId(hello.node);
        if readable_formats(hello, metadata) >= self.myself.previous_formats {
            self.too_old.lock().remove(&peer);
            return Ok(());
        }
        let reason = format!(
            "{peer} runs a release before {PREVIOUS_RELEASE}, which can't work with that of {me}: run {PREVIOUS_RELEASE} \
             on all nodes first, or stop all nodes and upgrade them together",
            me = self.myself.node
        );
        if self.too_old.lock().insert(peer) {
            tracing::error!(%peer, %reason, "refused a peer");
        }
        Err(reason)
    }

    /// Learns the state of the upgrade from a peer of this cluster. Fails if its release is too old, or can't read the
    /// formats in use. It would skip their entries, and so ruin its data directory.
    pub(crate) fn check_release(&self, hello: &v1::PeerHello, metadata: &MetadataMap) -> Result<(), String> {
        self.check_age(hello, metadata)?;
        if let Some(upgrade) = Upgrade::read_from(metadata) {
            self.learn_upgrade(&upgrade);
        }
        let in_use = self.upgrade().in_use;
        if readable_formats(hello, metadata) < in_use {
            let peer = NodeId(hello.node);
            return Err(format!("{peer} runs a release that can't read the cluster's {in_use}: upgrade it"));
        }
        Ok(())
    }

    /// The log entry formats that a peer can read. Only the oldest ones if it hasn't sent its formats.
    pub(crate) fn formats_of(&self, node: NodeId) -> Formats {
        self.memory.lock().formats_of(node)
    }

    /// Records the formats that a peer can read.
    pub(crate) fn record_formats(&self, node: NodeId, formats: u32) {
        let formats = Formats(u8::try_from(formats).unwrap_or(u8::MAX));
        if self.memory.lock().set_formats(node, formats) {
            tracing::info!(%node, formats = formats.0, "the peer reported the log formats that it can read");
        }
    }

    /// The incarnation of a node, from Genesis or from the nodes added later.
    pub(crate) fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        let founder = self.genesis.lock().as_ref().and_then(|genesis| genesis.incarnation_of(node));
        founder.or_else(|| self.later.lock().get(&node).copied())
    }

    /// The nodes that joined later, with the addresses at which they are reached first.
    pub(crate) fn joined(&self) -> Vec<Peer> {
        let later = self.later.lock().clone();
        let peer = |(node, incarnation)| {
            let address = self.addresses.first(node)?;
            Some(Peer { node, incarnation, address })
        };
        later.into_iter().filter_map(peer).collect()
    }

    /// Checks whether `hello` comes from a node of this cluster with a known data directory and a suitable release, and is
    /// addressed to this node. `metadata` is that of its call.
    pub(crate) fn admit(&self, hello: &v1::PeerHello, metadata: &MetadataMap) -> Result<NodeId, Refused> {
        let node = NodeId(hello.node);
        self.recognise(hello).map_err(Refused::Stranger)?;
        self.check_release(hello, metadata).map_err(Refused::Stranger)?;
        self.record_formats(node, hello.formats);
        let claim = Start { boot: hello.boot, number: hello.start };
        let mut memory = self.memory.lock();
        if let Some(known) = memory.of(node).map(|known| known.start) {
            let boot = claim.boot;
            let known_boot = known.boot;
            if known_boot > boot {
                let why = format!("says boot {boot}, but boot {known_boot} was here");
                return Err(Refused::Copy { node, why });
            }
            if known_boot == boot && known.number != claim.number {
                let why = format!("says boot {boot}, but another process with that boot was here");
                return Err(Refused::Copy { node, why });
            }
        }
        memory.greet(node, claim);
        Ok(node)
    }

    fn recognise(&self, hello: &v1::PeerHello) -> Result<(), String> {
        let node = NodeId(hello.node);
        let me = self.myself.node;
        if hello.protocol != wire::PEER_PROTOCOL {
            return Err(format!(
                "{node} speaks peer protocol {}, not {}",
                hello.protocol,
                wire::PEER_PROTOCOL
            ));
        }
        let cluster = self.genesis.lock().as_ref().map(|genesis| genesis.cluster);
        let Some(cluster) = cluster else { return Err("no Genesis yet".to_string()) };
        if hello.cluster.as_ref() != cluster.to_be_bytes() {
            return Err(format!("{node} belongs to another cluster"));
        }
        if hello.to != me.0 {
            return Err(format!("this is {me}, not {}", NodeId(hello.to)));
        }
        if node == me {
            // A node never sends messages to itself through a link, and trusts messages from itself.
            return Err(format!("{node} is this node"));
        }
        if self.incarnation_of(node).is_none() {
            return Err(format!("{node} isn't known here"));
        }
        self.check_directory(node, hello)
    }

    /// Checks whether the node that answered at an address of `peer` is that node, with its known data
    /// directory and in this cluster.
    pub(crate) fn is_peer(&self, peer: NodeId, hello: &v1::PeerHello) -> Result<(), String> {
        if hello.node != peer.0 {
            return Err(format!("{} answers there", NodeId(hello.node)));
        }
        let cluster = self.genesis.lock().as_ref().map(|genesis| genesis.cluster.to_be_bytes());
        if !hello.cluster.is_empty() && cluster.is_some_and(|cluster| hello.cluster.as_ref() != cluster) {
            return Err(format!("{peer} of another cluster answers there"));
        }
        self.check_directory(peer, hello)
    }

    fn check_directory(&self, node: NodeId, hello: &v1::PeerHello) -> Result<(), String> {
        let is_other = self.incarnation_of(node).is_some_and(|known| known.0 != hello.incarnation);
        if is_other && !mutants::is_on(Mutant::WipedNodeVotes) {
            Err(format!("{node} has a different data directory from the one that votes under this id"))
        } else {
            Ok(())
        }
    }

    /// Handles the hello of an admitted peer that opens a stream to this node: its address, its lease
    /// duration, and what it remembers about this node.
    pub(crate) fn greeted(&self, hello: &v1::PeerHello) {
        let peer = NodeId(hello.node);
        self.addresses.learn(peer, AddressSource::Peer, &hello.address);
        let held_us = held_us(&self.limits, hello);
        self.arrivals.extend(vec![Arrival::Grants { from: peer, boot: hello.boot, held_us }], 0);
        self.greetings.send_replace(());
        let lease_us = granted_us(&self.limits);
        if let Some(theirs) = hello.lease_us.filter(|theirs| *theirs != lease_us) {
            let theirs_ms = theirs / 1000;
            let ours_ms = lease_us / 1000;
            tracing::warn!(%peer, theirs_ms, ours_ms, "timing.lease differs between nodes: the shorter one applies");
        }
        self.check_own_start(hello);
    }

    /// Checks what the peer remembers about this node. `hello` must be addressed to this node. If the peer
    /// remembers more than this node does, this data directory is an older copy.
    pub(crate) fn check_own_start(&self, hello: &v1::PeerHello) {
        let peer = NodeId(hello.node);
        let heard = hello.heard_boot;
        let mine = self.myself.start;
        if heard > mine.boot {
            self.report_copy(&format!(
                "{peer} heard boot {heard} of this node, which is at boot {}",
                mine.boot
            ));
        } else if heard == mine.boot && hello.heard_start.is_some_and(|number| number != mine.number) {
            self.report_copy(&format!("{peer} heard boot {heard} of this node from another process"));
        }
        let promises = hello.heard.iter().map(|heard| {
            let (instance, claim) = decode_promise(heard);
            Arrival::Remembered { from: peer, instance, claim }
        });
        self.arrivals.extend(promises.collect(), 0);
    }

    /// Writes new data about peers to the data directory, for the next process.
    pub(crate) fn write_memory(&self, dir: &Path) {
        let _one_at_a_time = self.memory_file.lock();
        let content = self.memory.lock().take_unsaved();
        if let Some(content) = content
            && !memory::write(&*self.env.fs(), dir, &content)
        {
            self.memory.lock().keep_news();
        }
    }

    /// Records the proof that this data directory is an older copy. The node must not vote any more.
    pub(crate) fn report_copy(&self, proof: &str) {
        *self.forgot.lock() = Some(format!(
            "this data directory is an older copy: {proof}. Start the node with its newest data directory, or wipe it and join under a \
             new node id"
        ));
        // Wakes the node.
        self.arrivals.extend(Vec::new(), 0);
    }
}

/// The newest formats that the sender of a hello can read. The hello itself names only those that its hold allows.
fn readable_formats(hello: &v1::PeerHello, metadata: &MetadataMap) -> Formats {
    let allowed = Formats(u8::try_from(hello.formats).unwrap_or(u8::MAX));
    Upgrade::read_from(metadata).map_or(allowed, |upgrade| upgrade.readable)
}

/// Decodes the votes of one replica.
pub(crate) fn decode_promise(heard: &v1::HeardPromise) -> (GroupInstance, DurableVotes) {
    let instance = (GroupId(heard.group), Generation(heard.generation));
    let promised = Ballot { round: heard.round, node: NodeId(heard.node) };
    (instance, DurableVotes { promised, accepted: Slot(heard.accepted) })
}

/// Encodes the votes of one replica.
pub(crate) fn encode_promise(
    ((group, generation), claim): (&GroupInstance, &DurableVotes),
) -> v1::HeardPromise {
    v1::HeardPromise {
        group: group.0,
        generation: generation.0,
        round: claim.promised.round,
        node: claim.promised.node.0,
        accepted: claim.accepted.0,
    }
}

/// How long a node with these limits rejects other candidates after a heartbeat, in µs.
pub(crate) fn granted_us(limits: &Limits) -> u64 {
    if limits.leases { limits.lease_us } else { 0 }
}

/// How long the peer's acknowledgement counts for a lease of this node, in µs. The shorter lease of the two
/// nodes counts.
fn held_us(own: &Limits, hello: &v1::PeerHello) -> u64 {
    let lease_us = granted_us(own).min(hello.lease_us.unwrap_or(0));
    let drift_ppm = hello.drift_ppm.min(1_000_000);
    Limits { lease_us, drift_ppm: own.drift_ppm.max(drift_ppm), ..Limits::default() }.lease_held_us()
}

/// The votes and promises that a message proves to be durable on its sender.
pub(crate) fn durable_votes_in(message: &Message<Payload>) -> Option<DurableVotes> {
    match message {
        Message::Promise { ballot, .. } | Message::Prepare { ballot, .. } => {
            Some(DurableVotes { promised: *ballot, accepted: Slot(0) })
        }
        Message::Accepted { ballot, slot } => Some(DurableVotes { promised: *ballot, accepted: *slot }),
        Message::PreVote { .. }
        | Message::PreVoteResponse { .. }
        | Message::Accept { .. }
        | Message::Preempted { .. }
        | Message::AlreadyChosen { .. }
        | Message::Heartbeat { .. }
        | Message::HeartbeatAck { .. }
        | Message::CatchUp { .. }
        | Message::CatchUpResponse { .. }
        | Message::ReadIndex { .. }
        | Message::ReadIndexResponse { .. }
        | Message::Transfer { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hostile::network;
    use crate::upgrade::Hold;

    /// A hello from node 2 to node 1.
    fn hello(boot: u64, start: u64) -> v1::PeerHello {
        let own = network().hello(Some(NodeId(1)));
        let node = 2;
        let incarnation = 200;
        let address = "b:1".to_string();
        v1::PeerHello { node, incarnation, address, boot, start, ..own }
    }

    fn proof(network: &Network) -> Option<String> {
        network.forgot.lock().take()
    }

    #[test]
    fn a_hello_for_another_node_is_refused_and_not_believed() {
        let network = network();
        let for_node_3 = v1::PeerHello { to: 3, heard_boot: 99, ..hello(5, 55) };
        assert_eq!(
            network.admit(&for_node_3, &MetadataMap::new()).unwrap_err().to_string(),
            "this is n1, not n3"
        );
        assert_eq!(proof(&network), None);
    }

    #[test]
    fn a_peer_that_saw_another_boot_proves_stale_data() {
        let network = network();
        let check = |heard_boot, heard_start| {
            network.check_own_start(&v1::PeerHello { heard_boot, heard_start, ..hello(5, 55) });
            proof(&network)
        };
        assert_eq!(
            [check(0, None), check(2, Some(1)), check(3, Some(33)), check(3, None)],
            [const { None }; 4]
        );
        assert!(check(4, Some(44)).unwrap().contains("n2 heard boot 4 of this node, which is at boot 3"));
        assert!(check(3, Some(34)).unwrap().contains("from another process"));
    }

    #[test]
    fn an_old_or_duplicate_boot_is_rejected_as_a_copy() {
        let network = network();
        let first = hello(5, 55);
        let second = hello(6, 66);
        for seen in [&first, &second] {
            network.admit(seen, &MetadataMap::new()).unwrap();
            network.memory.lock().settle(NodeId(2), Start { boot: seen.boot, number: seen.start });
        }
        assert!(network.admit(&second, &MetadataMap::new()).is_ok(), "a second stream of the same process");
        for copy in [&first, &hello(6, 67)] {
            assert!(matches!(
                network.admit(copy, &MetadataMap::new()),
                Err(Refused::Copy { node: NodeId(2), .. })
            ));
        }
        assert!(network.admit(&hello(7, 77), &MetadataMap::new()).is_ok());
    }

    #[test]
    fn a_peer_before_the_previous_release_is_refused_with_advice_and_changes_nothing() {
        let network = network();
        let before = network.upgrade();
        let held = |readable| {
            let mut metadata = MetadataMap::new();
            let hold = Hold { number: 1, is_held: true };
            Upgrade { readable, in_use: Formats::BUNDLES, hold }.write_to(&mut metadata);
            metadata
        };
        // A hold lowers the formats in the hello. Releases with formats 10 and less send no metadata.
        let hello = v1::PeerHello { formats: Formats::BUNDLES.0.into(), ..hello(5, 55) };
        for metadata in [MetadataMap::new(), held(Formats::ROOM)] {
            assert_eq!(
                network.admit(&hello, &metadata).unwrap_err().to_string(),
                "n2 runs a release before 0.6.0, which can't work with that of n1: run 0.6.0 on all nodes first, or stop \
                 all nodes and upgrade them together"
            );
        }
        assert_eq!(network.upgrade(), before);
        assert_eq!(network.admit(&hello, &held(Formats::PREVIOUS)).unwrap(), NodeId(2));
    }

    #[test]
    fn a_lease_is_as_short_as_the_shorter_of_both_says() {
        let own = Limits { lease_us: 5_000_000, ..Limits::default() };
        let held =
            |lease_us| held_us(&own, &v1::PeerHello { lease_us, drift_ppm: 0, ..v1::PeerHello::default() });
        let of = |lease_us| Limits { lease_us, ..Limits::default() }.lease_held_us();
        assert_eq!(held(Some(300_000)), of(300_000));
        assert_eq!(held(Some(9_000_000)), of(5_000_000));
        assert_eq!(held(Some(0)), 0, "no lease is granted there");
        assert_eq!(held_us(&Limits { leases: false, ..own.clone() }, &v1::PeerHello::default()), 0);
    }
}
