//! The groups around the node. Its peers are replicas that never crash, and whose messages and writes take no time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use paxos::Replica;
use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::io::{Input, Output, Reply, Write};
use paxos::limits::Limits;
use paxos::message::{Entry, Envelope, Payload};
use paxos::quorum::{DesiredMembers, Membership, NodeSet, Voters};
use paxos::replica::Config;
use paxos::rsm::state_machine::StateMachine;

use super::ME;
use super::chosen::Chosen;
use super::history::Setup;
use super::ledger::{Ledger, Presence};
use crate::observe::{GroupInstance, Observer};

/// One generation of a group.
pub(super) struct Group {
    pub(super) peers: BTreeMap<NodeId, Replica<Payload>>,
    pub(super) chosen: Chosen,
    pub(super) ledger: Ledger,
    /// One side of the partition.
    pub(super) side: NodeSet,
    pub(super) desired: Option<DesiredMembers>,
    /// The messages for the node's next turn.
    pub(super) arrivals: Vec<Envelope<Payload>>,
}

/// All generations of all groups.
#[derive(Default)]
pub(super) struct Groups(pub(super) Mutex<BTreeMap<GroupInstance, Group>>);

/// Without pre-votes and leases, any replica may run for leader at any time.
pub(super) fn limits(keep_bytes: u64) -> Limits {
    Limits {
        pre_vote: false,
        leases: false,
        keep_bytes_min: keep_bytes,
        keep_bytes_max: keep_bytes,
        ..Limits::default()
    }
}

impl Group {
    pub(super) fn new(setup: Setup, presence: Presence) -> Group {
        let voters = Voters::new(setup.nodes());
        let start = |me| {
            let config = Config { me, voters: voters.clone(), limits: limits(setup.peer_keep_bytes) };
            let mut peer = Replica::new(Arc::new(config));
            let _timers = peer.step(MonotonicTime(0), Input::Start);
            (me, peer)
        };
        Group {
            peers: setup.nodes().filter(|node| *node != ME).map(start).collect(),
            chosen: Chosen::new(Membership::first(voters)),
            ledger: Ledger::new(presence),
            side: NodeSet::default(),
            desired: None,
            arrivals: Vec::new(),
        }
    }

    /// Steps a peer, and delivers messages until all peers are quiet.
    pub(super) fn step(&mut self, peer: NodeId, input: Input<Payload>) {
        let mut inputs = VecDeque::from([(peer, input)]);
        while let Some((peer, input)) = inputs.pop_front() {
            let replica = self.peers.get_mut(&peer).expect("only peers get inputs here");
            let out = replica.step(MonotonicTime(0), input);
            for (slot, entry) in &out.chosen {
                self.chosen.learn(*slot, entry);
            }
            for reply in out.replies {
                if let Reply::FetchSnapshot { at_least, .. } = reply {
                    let membership = self.chosen.state(at_least).membership().cloned();
                    inputs.push_front((peer, Input::Installed(at_least, membership)));
                }
            }
            for envelope in out.sends.into_iter().chain(out.after_sync) {
                if self.is_cut(&envelope) {
                    continue;
                }
                if envelope.to == ME {
                    self.arrivals.push(envelope);
                } else {
                    inputs.push_back((envelope.to, Input::Receive(envelope)));
                }
            }
        }
    }

    /// Delivers messages of the node. It handles those to itself.
    fn deliver(&mut self, envelopes: &[Envelope<Payload>]) {
        for envelope in envelopes {
            self.ledger.on_sent(&envelope.message);
            if envelope.to != ME && !self.is_cut(envelope) {
                self.step(envelope.to, Input::Receive(envelope.clone()));
            }
        }
    }

    pub(super) fn cut_leaders(&mut self) {
        let leaders = self.peers.values().filter_map(Replica::leading).map(|ballot| ballot.node);
        self.side = leaders.chain([ME]).collect();
    }

    fn is_cut(&self, envelope: &Envelope<Payload>) -> bool {
        self.side.contains(envelope.from) != self.side.contains(envelope.to)
    }

    pub(super) fn check_state(&self, end: Slot, hash: u128) {
        check!(hash == self.chosen.state(end).state_hash(), "P5: the node has another state at {end}");
    }
}

impl Groups {
    /// Locks a group. The node must not run meanwhile.
    pub(super) fn get(&self, instance: GroupInstance) -> MappedMutexGuard<'_, Group> {
        MutexGuard::map(self.0.lock(), |groups| groups.get_mut(&instance).expect("groups are never removed"))
    }
}

impl Observer for Groups {
    fn recovered(&self, _: NodeId, instance: GroupInstance, replica: &Replica<Payload>, _: bool) {
        let Group { ledger, chosen, .. } = &mut *self.get(instance);
        ledger.check_recovered(replica, chosen);
    }

    fn checkpointed(&self, _: NodeId, instance: GroupInstance, end: Slot) {
        self.get(instance).ledger.on_checkpoint(end);
    }

    fn stopped_voting(&self, _: NodeId, reason: &str) {
        panic!("P10: the node stops voting: {reason}");
    }

    fn stepped(
        &self,
        _: NodeId,
        instance: GroupInstance,
        _: MonotonicTime,
        _: &Input<Payload>,
        replica: &Replica<Payload>,
        output: &Output<Payload>,
    ) {
        let mut group = self.get(instance);
        for (slot, entry) in &output.chosen {
            group.chosen.learn(*slot, entry);
        }
        // A leader may know of chosen entries above a hole.
        for (slot, held) in replica.log().from(replica.applied_end()) {
            if let Some(entry) = &held.chosen {
                group.chosen.learn(slot, entry);
            }
        }
        group.ledger.on_step(replica, &output.writes);
        group.deliver(&output.sends);
    }

    fn durable(&self, _: NodeId, instance: GroupInstance, writes: &[Write<Payload>]) {
        for write in writes {
            self.get(instance).ledger.on_durable(write);
        }
    }

    fn released(&self, _: NodeId, instance: GroupInstance, envelopes: &[Envelope<Payload>]) {
        self.get(instance).deliver(envelopes);
    }

    fn applied(
        &self,
        _: NodeId,
        instance: GroupInstance,
        first: Slot,
        entries: &[(Slot, Entry<Payload>)],
        hash: u128,
    ) {
        self.get(instance).check_state(Slot(first.0 + entries.len() as u64), hash);
    }
}
