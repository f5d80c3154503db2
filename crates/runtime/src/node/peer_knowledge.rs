//! The knowledge that this node and its peers have of each other: the votes on this node's disk, and the duration of
//! the leases that peers grant. The votes and the duration of this node's own leases survive a restart.

use std::collections::BTreeSet;
use std::sync::Arc;

use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::message::{Envelope, Payload};
use paxos::replica::Replica;
use paxos::rsm::concerns::NodeMachine;
use wire::v1;

use crate::hosting::Peer;
use crate::identity::Identity;
use crate::node::calls::lease::Grants;
use crate::node::group_replica::GroupReplica;
use crate::node::links::Links;
use crate::options::NodeOptions;
use crate::peers::memory::DurableVotes;
use crate::peers::{Network, durable_votes_in, encode_promise, granted_us, joined};
use crate::record::{GroupInstance, GroupInstances};

/// Minimum interval between writes of the file with data about peers, in µs. Each write needs syncs that compete with
/// those of the log, and a file that lags only misses a very recent copy of a data directory.
const WRITE_US: u64 = 5_000_000;
/// Minimum interval between reports to peers about new votes on this node's disk, in µs. Under load there are new votes in
/// every turn, and a report for each would double the messages.
const REPORT_US: u64 = 100_000;

/// The reports that the node has received from its peers, and those that it has yet to send.
pub(crate) struct PeerKnowledge {
    network: Arc<Network>,
    pub(crate) grants: Grants,
    /// The nodes that joined later, as last written to disk.
    joined: Vec<Peer>,
    /// Replicas with new durable votes that weren't reported to peers yet.
    unreported: BTreeSet<GroupInstance>,
    /// When the next report may be sent.
    report_due: MonotonicTime,
    /// When the file with data about peers may be written again.
    write_due: MonotonicTime,
}

impl PeerKnowledge {
    /// `joined` are the nodes that joined later, according to the disk.
    pub(crate) fn new(network: Arc<Network>, joined: Vec<Peer>) -> PeerKnowledge {
        PeerKnowledge {
            network,
            grants: Grants::default(),
            joined,
            unreported: BTreeSet::new(),
            report_due: MonotonicTime::default(),
            write_due: MonotonicTime::default(),
        }
    }

    /// Records the votes and promises that these messages confirm. They are durable.
    pub(crate) fn record_votes(&mut self, instance: GroupInstance, envelopes: &[Envelope<Payload>]) {
        let mut held = self.network.held.lock();
        for claim in envelopes.iter().filter_map(|envelope| durable_votes_in(&envelope.message)) {
            let known = held.entry(instance).or_default();
            let highest = known.with(claim);
            if *known != highest {
                *known = highest;
                self.unreported.insert(instance);
            }
        }
    }

    /// Like [`PeerKnowledge::record_votes`], for the votes and promises that were recovered from disk.
    pub(crate) fn record_recovered_votes<S: NodeMachine>(&self, replicas: &[GroupReplica<S>]) {
        let mut held = self.network.held.lock();
        for GroupReplica { instance, replica, .. } in replicas {
            let votes = replica.log().from(Slot::default()).filter(|(_, held)| held.vote.is_some());
            let accepted = votes.map(|(slot, _)| slot).last().unwrap_or_default();
            held.insert(*instance, DurableVotes { promised: replica.promised(), accepted });
        }
    }

    pub(crate) fn on_votes(&self, from: NodeId, instance: GroupInstance, claim: DurableVotes, votes: bool) {
        let mut memory = self.network.memory.lock();
        if votes {
            memory.record_live_votes(from, instance, claim);
        } else {
            memory.remember(from, instance, claim);
        }
    }

    /// Reports new durable votes and promises to all peers. Otherwise no other node would know the leader's
    /// own votes, and only the leader would know those of a follower.
    pub(super) fn report_votes(&mut self, links: &Links) {
        if self.unreported.is_empty() || self.network.env.now() < self.report_due {
            return;
        }
        self.report_due = self.network.env.now().plus(REPORT_US);
        let unreported = std::mem::take(&mut self.unreported);
        let held = self.network.held.lock();
        let new_votes = held.iter().filter(|(instance, _)| unreported.contains(instance));
        let promises: Vec<v1::HeardPromise> = new_votes.map(encode_promise).collect();
        drop(held);
        links.report_votes(&promises);
    }

    /// Records how long a peer's lease grants last. A lease counts only that long.
    pub(crate) fn on_lease<S: NodeMachine>(
        &mut self,
        replicas: &mut [GroupReplica<S>],
        from: NodeId,
        boot: u64,
        held_us: u64,
    ) {
        self.grants.record(from, boot, held_us, self.network.env.now());
        for hosted in replicas {
            hosted.lease.set_grants(&self.grants);
        }
    }

    /// Makes a write due if there are new peers. After a restart, they may have the only state of a group.
    pub(crate) fn on_peers(&mut self, options: &NodeOptions) {
        if self.peers_to_save(options) != self.joined {
            self.write_due = MonotonicTime::default();
        }
    }

    /// The nodes that joined later, and the founders that the configuration doesn't name.
    fn peers_to_save(&self, options: &NodeOptions) -> Vec<Peer> {
        let mut peers = self.network.joined();
        let founders = self.network.genesis.lock().as_ref().map_or_else(Vec::new, |it| it.voters.clone());
        for (node, incarnation) in founders {
            let is_named =
                options.nodes.iter().any(|it| it.id == node) || peers.iter().any(|it| it.node == node);
            let address = self.network.addresses.of(node).into_iter().next().filter(|_| !is_named);
            peers.extend(address.map(|address| Peer { node, incarnation, address }));
        }
        peers
    }

    /// Writes new data about peers to disk on a background thread. Also discards the longer lease duration of
    /// earlier processes once their leases have expired.
    pub(crate) fn write_peer_memory(
        &mut self,
        options: &NodeOptions,
        identity: &Identity,
        started: MonotonicTime,
    ) {
        let now = self.network.env.now();
        let mut memory = self.network.memory.lock();
        if now < self.write_due && !memory.has_new_formats() {
            return;
        }
        self.write_due = now.plus(WRITE_US);
        if now >= started.plus(memory.lease_us()) {
            memory.set_lease_us(granted_us(&options.limits));
        }
        let has_news = memory.has_news();
        drop(memory);
        let joined = self.peers_to_save(options);
        let has_joined = joined != self.joined;
        if !(has_news || has_joined) || self.network.memory_file.is_locked() {
            return;
        }
        self.joined.clone_from(&joined);
        let network = self.network.clone();
        let dir = options.data_dir.clone();
        let lock = identity.lock();
        let work = move || {
            // The lock prevents another process from using the directory in the meantime.
            let _held = lock;
            if has_joined {
                joined::write(&*network.env.fs(), &dir, &joined);
            }
            network.write_memory(&dir);
        };
        if let Err(error) = self.network.env.spawn_background_thread("peers", work) {
            // Operators filter the log by this target, so it keeps its released name.
            tracing::warn!(target: "runtime::node::witness", %error, "failed to start a thread that saves the peer records");
        }
    }
}

/// Compares what a peer remembers about this node's votes with this node's disk. Votes are durable before they are
/// sent. If one is missing here, the data directory is an older copy, and the result describes the evidence.
pub(crate) fn proof_of_copy(
    instances: &GroupInstances,
    instance: GroupInstance,
    replica: Option<&Replica<Payload>>,
    from: NodeId,
    claim: DurableVotes,
) -> Option<String> {
    let group = instance.0;
    let DurableVotes { promised: ballot, accepted: slot } = claim;
    // This node has left the group, and perhaps joined it again. Its votes of before are gone, but not its
    // promise.
    let departure = instances.departure(instance);
    let dropped_votes_end = instances.dropped_votes_end(instance);
    let proof = match replica {
        None if instances.is_hosted(instance) || instances.is_over(instance) => return None,
        None if departure.is_some_and(|departure| departure.promised >= ballot) => return None,
        None => format!("{from} heard this node vote in {group}, of which it knows nothing"),
        Some(replica) if replica.promised() < ballot => {
            let promised = replica.promised();
            format!("{from} heard {ballot} from this node in {group}, but its disk remembers {promised}")
        }
        Some(replica) if slot >= dropped_votes_end && !has_slot(replica, slot) => {
            format!("{from} heard that this node accepted {slot} in {group}, but its disk doesn't have it")
        }
        Some(_) => return None,
    };
    Some(proof)
}

/// Whether a replica has a slot: as a vote, as a chosen entry, or covered by its state.
fn has_slot(replica: &Replica<Payload>, slot: Slot) -> bool {
    slot < replica.log().compacted_end() || replica.log().get(slot).is_some()
}
