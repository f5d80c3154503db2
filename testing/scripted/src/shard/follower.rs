//! A second replica of a group. It begins from a snapshot, and applies the log only when a script says so. After each
//! entry it must have the state that the leader had (P5).

use kvstore::store::Store;
use paxos::ids::Slot;
use paxos::rsm::state_machine::StateMachine;

use crate::violation::Violation;

/// A follower.
pub(super) struct Follower {
    snapshot: Store,
    snapshot_end: Slot,
    /// The batches since the snapshot, each with the leader's state hash and number of keys after it.
    log: Vec<(Vec<u8>, u128, u64)>,
    store: Store,
    /// Number of batches that are applied.
    applied: usize,
}

impl Follower {
    /// Begins from a snapshot of a leader that has applied the slots below `snapshot_end`, unless it is rejected.
    pub(super) fn new(leader: &Store, snapshot_end: Slot) -> Option<Follower> {
        let empty = Store::new(leader.limits().clone(), leader.shard_count(), &[]);
        let store = empty.restore(&mut leader.pages()).ok()?;
        Some(Follower { snapshot: store.clone(), snapshot_end, log: Vec::new(), store, applied: 0 })
    }

    pub(super) fn receive(&mut self, batch: Vec<u8>, leader: &Store) {
        self.log.push((batch, leader.state_hash(), leader.keys()));
    }

    /// Applies the next batches, at most `count`.
    pub(super) fn apply(&mut self, count: usize) -> Result<(), Violation> {
        for (batch, state_hash, keys) in self.log[self.applied..].iter().take(count) {
            let slot = self.applied_end();
            self.store.apply(slot, batch, &mut Vec::new());
            self.applied += 1;
            if self.store.state_hash() != *state_hash {
                let text = format!(
                    "Two replicas of one group have executed the same entries, but their states differ: the leader had \
                     {keys} keys at that point, and the other has {}. A client's answer would depend on which one leads.",
                    self.store.keys()
                );
                return Err(Violation::new("P5", text));
            }
        }
        Ok(())
    }

    /// Goes back to the snapshot, and keeps the log.
    pub(super) fn restart(&mut self) {
        self.store = self.snapshot.clone();
        self.applied = 0;
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn applied_end(&self) -> Slot {
        Slot(self.snapshot_end.0 + self.applied as u64)
    }
}
