//! The chosen entries of a group, and the state after each of them (P4, P5).

use std::collections::BTreeMap;

use paxos::codec;
use paxos::ids::{LogTime, Slot};
use paxos::message::{Entry, Payload};
use paxos::quorum::Membership;
use paxos::replica::FIRST_SLOT;
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::{
    Description, Duties, Growth, Integrity, Memory, Queries, Replies, Snapshots, Time, Work,
};
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The entries that running replicas have found chosen. Recovery adds none.
pub(super) struct Chosen {
    first: Membership,
    entries: BTreeMap<Slot, Entry<Payload>>,
    /// The state at each `applied_end` up to `end`.
    states: BTreeMap<Slot, BatchedStateMachine<HashChain>>,
    end: Slot,
}

impl Chosen {
    pub(super) fn new(first: Membership) -> Chosen {
        let states = BTreeMap::from([(FIRST_SLOT, BatchedStateMachine::new(HashChain::default()))]);
        Chosen { first, entries: BTreeMap::new(), states, end: FIRST_SLOT }
    }

    pub(super) fn learn(&mut self, slot: Slot, entry: &Entry<Payload>) {
        let known = self.entries.entry(slot).or_insert_with(|| entry.clone());
        check!(known == entry, "P4: two entries are chosen in {slot}");
        while let Some(entry) = self.entries.get(&self.end) {
            let mut state = self.state(self.end).clone();
            match entry {
                Entry::Noop => {}
                Entry::Batch(batch) => state.apply(self.end, &batch.0, &mut Vec::new()),
                Entry::Membership(change) => state.change_members(self.end, change, &self.first),
            }
            self.end = self.end.next();
            self.states.insert(self.end, state);
        }
    }

    pub(super) fn entry(&self, slot: Slot) -> Option<&Entry<Payload>> {
        self.entries.get(&slot)
    }

    pub(super) fn state(&self, end: Slot) -> &BatchedStateMachine<HashChain> {
        check!(end <= self.end, "P5: a state ends at {end}, although {} isn't chosen", self.end);
        &self.states[&end]
    }

    pub(super) fn membership(&self) -> &Membership {
        self.state(self.end).membership().map_or(&self.first, |membership| membership)
    }
}

/// A state machine whose state is a hash of all its batches.
#[derive(Clone, Default)]
pub(super) struct HashChain(u64);

impl StateMachine for HashChain {
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Due = ();

    fn apply(&mut self, slot: Slot, batch: &[u8], _: &mut Vec<(RequestId, ())>) {
        self.0 = xxh3_64_with_seed(batch, self.0 ^ slot.0);
    }

    fn query(&self, (): &()) {}

    fn log_time(&self) -> LogTime {
        LogTime(0)
    }

    fn state_hash(&self) -> u128 {
        self.0.into()
    }

    fn state_bytes(&self) -> u64 {
        8
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        Box::new(std::iter::once(Page { key: vec![0], body: codec::encode(&self.0) }))
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<HashChain, RestoreError> {
        let page = pages.last().ok_or_else(|| RestoreError("no page".to_string()))?;
        codec::decode(&page.body).map(HashChain).map_err(|error| RestoreError(error.to_string()))
    }
}

impl Queries for HashChain {}
impl Replies for HashChain {}
impl Duties for HashChain {}
impl Time for HashChain {}
impl Growth for HashChain {}
impl Work for HashChain {}
impl Memory for HashChain {}
impl Snapshots for HashChain {}
impl Integrity for HashChain {}
impl Description for HashChain {}
