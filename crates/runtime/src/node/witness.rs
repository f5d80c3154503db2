//! The knowledge that this node and its peers have of each other: the votes on this node's disk, the duration of
//! the leases that peers grant, and the hashes of the states. Votes and leases survive a restart.

use std::collections::BTreeSet;

use bytes::Bytes;
use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::message::{Envelope, Payload};
use paxos::replica::Replica;
use paxos::rsm::state_machine::StateMachine;
use wire::v1;

use crate::hosting::Peer;
use crate::node::Node;
use crate::node::group_replica::{DIGEST_SLOTS, Grants, GroupReplica};
use crate::peers::memory::Vouched;
use crate::peers::{encode_promise, granted_us, joined, vouched_for};
use crate::record::GroupInstance;

/// Minimum interval between writes of the file with data about peers, in µs.
const WRITE_US: u64 = 5_000_000;
/// Minimum interval between reports to peers about new votes on this node's disk, in µs.
const REPORT_US: u64 = 100_000;

/// The reports that the node has received from its peers, and those that it has yet to send.
#[derive(Default)]
pub(crate) struct Witness {
    pub(crate) grants: Grants,
    /// The nodes that joined later, as last written to disk.
    pub(crate) joined: Vec<Peer>,
    /// Replicas with new durable votes that weren't reported to peers yet.
    unreported: BTreeSet<GroupInstance>,
    /// When the next report may be sent.
    report_due: MonotonicTime,
    /// When the file with data about peers may be written again.
    write_due: MonotonicTime,
}

impl Witness {
    /// `joined` are the nodes that joined later, according to the disk.
    pub(crate) fn new(joined: Vec<Peer>) -> Witness {
        Witness { joined, ..Witness::default() }
    }
}

/// Whether a replica has a slot: as a vote, as a chosen entry, or covered by its state.
fn has_slot(replica: &Replica<Payload>, slot: Slot) -> bool {
    slot < replica.log().compacted_end() || replica.log().get(slot).is_some()
}

impl<S: StateMachine> Node<S> {
    /// Records the votes and promises that these messages confirm. They are durable.
    pub(crate) fn record_votes(&mut self, instance: GroupInstance, envelopes: &[Envelope<Payload>]) {
        let mut held = self.network.held.lock();
        for claim in envelopes.iter().filter_map(|envelope| vouched_for(&envelope.message)) {
            let known = held.entry(instance).or_default();
            let highest = known.with(claim);
            if *known != highest {
                *known = highest;
                self.witness.unreported.insert(instance);
            }
        }
    }

    /// Like [`Node::record_votes`], for the votes and promises that were recovered from disk.
    pub(crate) fn record_recovered_votes(&self) {
        let mut held = self.network.held.lock();
        for GroupReplica { instance, replica, .. } in &self.hosted {
            let votes = replica.log().from(Slot::default()).filter(|(_, held)| held.vote.is_some());
            let accepted = votes.map(|(slot, _)| slot).last().unwrap_or_default();
            held.insert(*instance, Vouched { promised: replica.promised(), accepted });
        }
    }

    pub(crate) fn on_votes(&self, from: NodeId, instance: GroupInstance, claim: Vouched, votes: bool) {
        let mut memory = self.network.memory.lock();
        if !self.instances.is_hosted(instance) {
            return;
        }
        if votes {
            memory.vouch(from, instance, claim);
        } else {
            memory.remember(from, instance, claim);
        }
    }

    /// Reports new durable votes and promises to all peers. Otherwise no other node would know the leader's
    /// own votes, and only the leader would know those of a follower.
    pub(crate) fn report_votes(&mut self) {
        if self.witness.unreported.is_empty() || self.env().now() < self.witness.report_due {
            return;
        }
        self.witness.report_due = self.env().now().plus(REPORT_US);
        let unreported = std::mem::take(&mut self.witness.unreported);
        let held = self.network.held.lock();
        let new_votes = held.iter().filter(|(instance, _)| unreported.contains(instance));
        let promises: Vec<v1::HeardPromise> = new_votes.map(encode_promise).collect();
        drop(held);
        self.links.report_votes(&promises);
    }

    /// Compares what a peer remembers about this node's votes with this node's disk. Votes are durable before
    /// they are sent. If one is missing here, the data directory is an older copy.
    pub(crate) fn on_remembered_votes(&mut self, from: NodeId, instance: GroupInstance, claim: Vouched) {
        if self.stop_reason.is_some() {
            return;
        }
        let (group, ballot, slot) = (instance.0, claim.promised, claim.accepted);
        // This node has left the group, and perhaps joined it again. Its votes of before are gone, but not its
        // promise.
        let departure = self.instances.departure(instance);
        let dropped_votes_end = self.instances.dropped_votes_end(instance);
        let proof = match self.index_of_instance(instance).map(|index| &self.hosted[index].replica) {
            None if self.instances.is_hosted(instance) || self.instances.is_over(instance) => return,
            None if departure.is_some_and(|departure| departure.promised >= ballot) => return,
            None => format!("{from} heard this node vote in {group}, of which it knows nothing"),
            Some(replica) if replica.promised() < ballot => {
                let promised = replica.promised();
                format!("{from} heard {ballot} from this node in {group}, but its disk remembers {promised}")
            }
            Some(replica) if slot >= dropped_votes_end && !has_slot(replica, slot) => {
                format!(
                    "{from} heard that this node accepted {slot} in {group}, but its disk doesn't have it"
                )
            }
            Some(_) => return,
        };
        self.network.report_copy(&proof);
        self.check_for_copy();
    }

    /// Records how long a peer's lease grants last. A lease counts only that long.
    pub(crate) fn on_lease(&mut self, from: NodeId, boot: u64, held_us: u64) {
        let held_us = match self.witness.grants.get(&from) {
            // This message comes from an earlier process of the peer and arrived late. It isn't certain which
            // process is running, so the shorter duration counts.
            Some((later, known)) if *later > boot => held_us.min(*known),
            Some(_) | None => held_us,
        };
        self.witness.grants.insert(from, (boot, held_us));
        for hosted in &mut self.hosted {
            hosted.grants.clone_from(&self.witness.grants);
            hosted.lease.set(None);
        }
    }

    /// Writes new data about peers to disk on a background thread. Also discards the longer lease duration of
    /// earlier processes once their leases have expired.
    pub(crate) fn write_peer_memory(&mut self) {
        let now = self.env().now();
        let mut memory = self.network.memory.lock();
        if now < self.witness.write_due && !memory.has_new_formats() {
            return;
        }
        self.witness.write_due = now.plus(WRITE_US);
        if now >= self.started.plus(memory.lease_us()) {
            memory.set_lease_us(granted_us(&self.options.limits));
        }
        let has_news = memory.has_news();
        drop(memory);
        let joined = self.network.joined();
        let has_joined = joined != self.witness.joined;
        if !(has_news || has_joined) || self.network.memory_file.is_locked() {
            return;
        }
        self.witness.joined.clone_from(&joined);
        let (network, dir, lock) =
            (self.network.clone(), self.options.data_dir.clone(), self.identity.lock());
        let work = move || {
            // The lock prevents another process from using the directory in the meantime.
            let _held = lock;
            if has_joined {
                joined::write(&*network.env.fs(), &dir, &joined);
            }
            network.write_memory(&dir);
        };
        if let Err(error) = self.env().spawn_background_thread("peers", work) {
            tracing::warn!(%error, "failed to start a thread that saves the peer records");
        }
    }

    /// Sends the leader's state hash to the followers at certain slots. A follower with a different hash has
    /// diverged (P5).
    pub(crate) fn send_digest(&mut self, index: usize, applied: u64) {
        let hosted = &self.hosted[index];
        let end = hosted.replica.applied_end().0;
        let crossed = end / DIGEST_SLOTS != end.saturating_sub(applied) / DIGEST_SLOTS;
        if !crossed {
            return;
        }
        if let Some((from, applied_end, hash)) = hosted.expected {
            let instance = hosted.instance;
            self.hosted[index].expected = None;
            self.compare_digest(from, instance, applied_end, hash);
            return;
        }
        if hosted.replica.leading().is_none() {
            return;
        }
        let Some((applied_end, hash)) = hosted.digests.back().copied() else { return };
        let digest = v1::StateDigest { applied_end, hash: hash.to_be_bytes().to_vec().into() };
        let me = self.options.node;
        let peers: Vec<NodeId> = hosted.replica.membership().nodes().filter(|node| *node != me).collect();
        for peer in peers {
            // Sent on the bulk stream, after the entries that it covers. Otherwise it could arrive before
            // they are applied.
            self.push(index, peer, true, Bytes::new(), None, Some(digest.clone()));
        }
    }

    pub(crate) fn compare_digest(
        &mut self,
        from: NodeId,
        instance: GroupInstance,
        applied_end: u64,
        hash: u128,
    ) {
        let Some(index) = self.index_of_instance(instance) else { return };
        let group = instance.0;
        let hosted = &mut self.hosted[index];
        if hosted.replica.applied_end().0 < applied_end {
            // This replica hasn't applied the slot yet. The comparison follows once it has.
            hosted.expected = Some((from, applied_end, hash));
            return;
        }
        let own = hosted.digests.iter().find(|(end, _)| *end == applied_end);
        if own.is_some_and(|(_, own)| *own != hash) {
            self.stop_voting(format!(
                "P5: the state of {group} at s{applied_end} differs from that of {from}"
            ));
        }
    }
}
