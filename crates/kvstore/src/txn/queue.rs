//! The transactions of a group that wait for its next bundle, oldest first. They hold no locks, so the queue neither
//! moves with a shard nor prevents a move.

use std::collections::BTreeMap;

use shardmaster::ids::ShardId;

use crate::digest::{StateDigest, Table, hash_bytes};
use crate::limits::Limits;
use crate::txn::Age;
use crate::txn::bundled::Bundled;
use crate::txn::hashed::Hashed;

/// The queue of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Queue {
    /// The transactions, by [`position`].
    txns: BTreeMap<(Age, u64), Hashed<Bundled>>,
    /// Indexed by home shard. Each shard has its own limits, so that the transactions on a stuck key can't fill the queue.
    loads: Vec<Load>,
    shards: u16,
    digest: StateDigest,
}

/// Number and size of the queued transactions with the same home shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Load {
    txns: u64,
    bytes: u64,
}

impl Queue {
    pub(crate) fn new(shards: u16) -> Queue {
        // A group with an empty queue must have a different state hash than a group without bundles.
        let digest =
            StateDigest { hash: hash_bytes(Table::Queue, ShardId(0), &[]), ..StateDigest::default() };
        Queue { txns: BTreeMap::new(), loads: vec![Load::default(); usize::from(shards)], shards, digest }
    }

    /// The transactions, oldest first.
    pub(crate) fn txns(&self) -> impl ExactSizeIterator<Item = &Hashed<Bundled>> {
        self.txns.values()
    }

    pub(crate) fn digest(&self) -> StateDigest {
        self.digest
    }

    /// Whether a new transaction is within the limits of its home shard. The first one of a shard always is.
    pub(crate) fn has_room(&self, bundled: &Bundled, limits: &Limits) -> bool {
        let load = self.loads[usize::from(bundled.home(self.shards).0)];
        if load.txns == 0 {
            return true;
        }
        load.txns < limits.parked_per_shard
            && load.bytes + bundled.txn.bytes() <= limits.parked_bytes_per_shard
    }

    /// Adds a transaction. A retry shares the place of its original.
    pub(crate) fn push(&mut self, mut bundled: Bundled) {
        if let Some(original) = self.remove(&bundled) {
            bundled.attached = bundled.attached.saturating_add(original.attached);
            bundled.wait.since = bundled.wait.since.min(original.wait.since);
            bundled.wait.runs_alone |= original.wait.runs_alone;
        }
        let home = bundled.home(self.shards);
        let hashed = Hashed::new(Table::Queue, home, 0, bundled);
        hashed.add_to(&mut self.digest);
        let load = &mut self.loads[usize::from(home.0)];
        load.txns += 1;
        load.bytes += hashed.txn.bytes();
        self.txns.insert(position(&hashed), hashed);
    }

    /// Removes and returns the queued transaction with the same request.
    pub(crate) fn remove(&mut self, bundled: &Bundled) -> Option<Hashed<Bundled>> {
        let removed = self.txns.remove(&position(bundled))?;
        removed.remove_from(&mut self.digest);
        let load = &mut self.loads[usize::from(removed.home(self.shards).0)];
        load.txns -= 1;
        load.bytes -= removed.txn.bytes();
        Some(removed)
    }

    /// The queue with all hashes and derived fields recomputed.
    pub(crate) fn recomputed(&self) -> Queue {
        let mut again = Queue::new(self.shards);
        for bundled in self.txns() {
            again.push(Bundled::clone(bundled));
        }
        again
    }
}

/// The place of a transaction in the queue. The hash separates two different requests with the same client and sequence.
fn position(bundled: &Bundled) -> (Age, u64) {
    (bundled.age(), bundled.head.request_hash)
}
