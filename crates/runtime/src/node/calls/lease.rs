//! The time for which a leader may trust its state without asking the other replicas.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use paxos::ids::{MonotonicTime, NodeId};
use paxos::message::Payload;
use paxos::replica::Replica;

/// The duration of each peer's lease grants.
#[derive(Clone, Default)]
pub(crate) struct Grants(BTreeMap<NodeId, Grant>);

#[derive(Clone, Copy)]
struct Grant {
    /// The highest start number that the peer has announced.
    boot: u64,
    /// The time for which its acknowledgement of a heartbeat counts for a lease, in µs.
    held_us: u64,
    /// Earlier heartbeats don't count, because a process with shorter grants may have acknowledged them (P7).
    since: MonotonicTime,
}

impl Grants {
    /// Records the duration that a process of a peer has announced.
    pub(crate) fn record(&mut self, peer: NodeId, boot: u64, held_us: u64, now: MonotonicTime) {
        let known = self.0.entry(peer).or_insert(Grant { boot, held_us, since: MonotonicTime::default() });
        if boot >= known.boot && held_us > known.held_us {
            *known = Grant { boot, held_us, since: now };
        }
        // After a late message of an earlier process, it isn't certain which one runs. The shorter duration counts.
        known.held_us = known.held_us.min(held_us);
        known.boot = known.boot.max(boot);
    }

    fn held_us(&self, peer: NodeId, sent_at: MonotonicTime) -> u64 {
        self.0.get(&peer).filter(|grant| sent_at >= grant.since).map_or(0, |grant| grant.held_us)
    }
}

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
        let held_us = |node, sent_at| self.grants.held_us(node, sent_at);
        *self.until.get_or_init(|| replica.lease_until_as(held_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    #[test]
    fn a_longer_grant_extends_no_earlier_acknowledgement() {
        let mut grants = Grants::default();
        grants.record(PEER, 1, 300, MonotonicTime(10));
        assert_eq!(grants.held_us(PEER, MonotonicTime(20)), 300);
        grants.record(PEER, 2, 3_000, MonotonicTime(1_000));
        assert_eq!(grants.held_us(PEER, MonotonicTime(20)), 0);
        assert_eq!(grants.held_us(PEER, MonotonicTime(1_000)), 3_000);
    }

    #[test]
    fn late_messages_of_an_earlier_process_extend_no_grant() {
        let mut grants = Grants::default();
        grants.record(PEER, 2, 300, MonotonicTime(10));
        grants.record(PEER, 1, 3_000, MonotonicTime(20));
        grants.record(PEER, 1, 3_000, MonotonicTime(30));
        assert_eq!(grants.held_us(PEER, MonotonicTime(40)), 300);
    }

    #[test]
    fn a_grant_of_a_newer_process_replaces_older_grants() {
        let mut grants = Grants::default();
        grants.record(PEER, 1, 3_000, MonotonicTime(10));
        grants.record(PEER, 2, 300, MonotonicTime(20));
        assert_eq!(grants.held_us(PEER, MonotonicTime(25)), 300);
        grants.record(PEER, 1, 3_000, MonotonicTime(30));
        assert_eq!(grants.held_us(PEER, MonotonicTime(40)), 300);
    }

    #[test]
    fn a_repeated_grant_keeps_earlier_acknowledgements() {
        let mut grants = Grants::default();
        grants.record(PEER, 1, 300, MonotonicTime(10));
        grants.record(PEER, 1, 300, MonotonicTime(30));
        assert_eq!(grants.held_us(PEER, MonotonicTime(20)), 300);
    }
}
