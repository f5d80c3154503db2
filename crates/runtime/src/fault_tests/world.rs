//! A simulated group of three replicas. Each message names the generation of the group in which it was sent.
//! Writes are durable immediately.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::Replica;
use paxos::durable::Durable;
use paxos::ids::{Generation, GroupId, MonotonicTime, NodeId, Slot};
use paxos::io::{Input, Output, Timer};
use paxos::limits::Limits;
use paxos::message::{Entry, Envelope};
use paxos::quorum::Voters;
use paxos::replica::{Config, FIRST_SLOT, Recovered};
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::record::{GroupInstance, is_same};

/// The nodes of the group.
pub(super) const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The first generation of the group.
pub(super) const FIRST: GroupInstance = (GroupId(7), Generation(1));

/// The replica of a node, with its durable state.
struct Hosted {
    life: GroupInstance,
    replica: Replica<u8>,
    durable: Durable<u8>,
}

/// The simulated group.
#[derive(Default)]
pub(super) struct World {
    nodes: BTreeMap<NodeId, Hosted>,
    under_way: Vec<(GroupInstance, Envelope<u8>)>,
    /// The entries applied in each generation, with the node that applied them first.
    applied: BTreeMap<(GroupInstance, Slot), (NodeId, Entry<u8>)>,
    proposed: BTreeMap<u8, GroupInstance>,
}

impl World {
    /// Gives a node a new replica of this generation. It replaces the old one.
    pub(super) fn host(&mut self, node: NodeId, life: GroupInstance) -> Result<(), String> {
        let durable = Durable::default();
        let recovered = Recovered {
            durable: durable.clone(),
            state_end: FIRST_SLOT,
            trimmed_end: FIRST_SLOT,
            restarted: false,
            membership: None,
        };
        let limits = Limits { pre_vote: false, leases: false, ..Limits::default() };
        let config = Arc::new(Config { me: node, voters: Voters::new(NODES), limits });
        let replica = Replica::recover(config, recovered);
        self.nodes.insert(node, Hosted { life, replica, durable });
        self.step(node, Input::Start)
    }

    /// Removes a node and its disk.
    pub(super) fn lose(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// A node campaigns, proposes `value` if it becomes leader, and announces the chosen entries. The node in
    /// `cut` is disconnected meanwhile. After each step, pending messages are delivered in random order.
    pub(super) fn round(
        &mut self,
        node: NodeId,
        cut: Option<NodeId>,
        value: u8,
        rng: &mut SmallRng,
    ) -> Result<(), String> {
        self.step(node, Input::Expired(Timer::Election))?;
        self.deliver(cut, rng)?;
        let life =
            self.nodes.get(&node).filter(|hosted| hosted.replica.can_propose()).map(|hosted| hosted.life);
        if let Some(life) = life {
            self.proposed.insert(value, life);
            self.step(node, Input::Propose(value))?;
            self.deliver(cut, rng)?;
        }
        self.step(node, Input::Expired(Timer::Heartbeat))?;
        self.deliver(cut, rng)
    }

    fn deliver(&mut self, cut: Option<NodeId>, rng: &mut SmallRng) -> Result<(), String> {
        let mut stay = Vec::new();
        while !self.under_way.is_empty() {
            let (life, envelope) = self.under_way.swap_remove(rng.random_range(0..self.under_way.len()));
            let is_cut = cut.is_some_and(|cut| cut == envelope.from || cut == envelope.to);
            let itself = envelope.from == envelope.to;
            if is_cut && !itself {
                // The message is delayed or lost.
                if rng.random_bool(0.3) {
                    stay.push((life, envelope));
                }
            } else if self.nodes.get(&envelope.to).is_some_and(|to| is_same(life, to.life)) {
                self.step(envelope.to, Input::Receive(envelope))?;
            }
        }
        self.under_way = stay;
        Ok(())
    }

    fn step(&mut self, node: NodeId, input: Input<u8>) -> Result<(), String> {
        let Some(hosted) = self.nodes.get_mut(&node) else { return Ok(()) };
        let life = hosted.life;
        let Output { sends, writes, after_sync, chosen, .. } =
            hosted.replica.step(MonotonicTime::default(), input);
        for write in writes {
            hosted.durable.replay(write);
        }
        self.under_way.extend(sends.into_iter().chain(after_sync).map(|envelope| (life, envelope)));
        for (slot, entry) in chosen {
            self.apply(node, life, slot, entry)?;
        }
        Ok(())
    }

    fn apply(
        &mut self,
        node: NodeId,
        life: GroupInstance,
        slot: Slot,
        entry: Entry<u8>,
    ) -> Result<(), String> {
        let (group, generation) = life;
        if let Entry::Batch(value) = &entry
            && self.proposed.get(value) != Some(&life)
        {
            return Err(format!(
                "P4: {node} applies v{value} in {group}.{generation}, where nobody proposed it"
            ));
        }
        let (first, held) = self.applied.entry((life, slot)).or_insert((node, entry.clone()));
        if *held == entry {
            return Ok(());
        }
        let held = held.summary();
        let entry = entry.summary();
        Err(format!("P4: {first} applied {held} at {slot} of {group}.{generation}, {node} {entry}"))
    }
}
