//! The time for which a leader may trust its state without asking the other replicas.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use paxos::ids::{MonotonicTime, NodeId};
use paxos::message::Payload;
use paxos::replica::Replica;

/// For each voter, the start number (boot) that sent the value, and how long its acknowledgement of a
/// heartbeat counts for a lease, in µs.
pub(crate) type Grants = BTreeMap<NodeId, (u64, u64)>;

/// The lease of one replica.
#[derive(Default)]
pub(crate) struct Lease {
    /// A copy of the node's grants.
    grants: Grants,
    /// The end of the lease. Only the first read after a step computes it.
    until: OnceCell<Option<MonotonicTime>>,
}

impl Lease {
    pub(crate) fn set_grants(&mut self, grants: &Grants) {
        self.grants.clone_from(grants);
        self.until.take();
    }

    /// Must follow each step of the replica, because a step may extend or end the lease.
    pub(crate) fn on_step(&mut self) {
        self.until.take();
    }

    /// The end of the lease, which the grants of the voters limit. `None` if the replica has no lease.
    pub(crate) fn until(&self, replica: &Replica<Payload>) -> Option<MonotonicTime> {
        let held_us = |node| self.grants.get(&node).map_or(0, |(_, held_us)| *held_us);
        *self.until.get_or_init(|| replica.lease_until_as(held_us))
    }
}
