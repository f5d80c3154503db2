//! The free memory and disk space of this node and its peers. Each frame to a peer carries this node's report.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use paxos::ids::{MonotonicTime, NodeId};
use wire::v1;

/// Free memory of a node without a limit.
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// For each node, how much its state may still grow, in bytes, and whether its disk is full.
pub(crate) struct Rooms {
    memory: AtomicU64,
    disk_full: AtomicBool,
    /// The memory that this node may still allocate, in bytes. [`UNLIMITED`] unless it is scarce.
    headroom: AtomicU64,
    /// Number of groups in the cluster, or 0 if it is unknown.
    groups: AtomicU64,
    /// Contains only connected peers that have reported their free space.
    peers: Mutex<BTreeMap<NodeId, v1::PeerRoom>>,
    /// The peers that have lately sent a pre-vote, each with the time until which this node reports that.
    pre_voters: Mutex<BTreeMap<NodeId, MonotonicTime>>,
}

impl Default for Rooms {
    fn default() -> Rooms {
        let memory = AtomicU64::new(UNLIMITED);
        let disk_full = AtomicBool::new(false);
        let headroom = AtomicU64::new(UNLIMITED);
        let groups = AtomicU64::new(0);
        Rooms { memory, disk_full, headroom, groups, peers: Mutex::default(), pre_voters: Mutex::default() }
    }
}

impl Rooms {
    /// The free space of this node.
    pub(crate) fn own(&self) -> (u64, bool) {
        (self.memory.load(Ordering::Relaxed), self.disk_full.load(Ordering::Relaxed))
    }

    pub(crate) fn set_own(&self, memory: u64, disk_full: bool) {
        self.memory.store(memory, Ordering::Relaxed);
        self.disk_full.store(disk_full, Ordering::Relaxed);
    }

    /// The memory that this node may still allocate, in bytes, if it is scarce.
    pub(crate) fn headroom(&self) -> Option<u64> {
        Some(self.headroom.load(Ordering::Relaxed)).filter(|bytes| *bytes != UNLIMITED)
    }

    pub(crate) fn set_headroom(&self, bytes: Option<u64>) {
        self.headroom.store(bytes.unwrap_or(UNLIMITED), Ordering::Relaxed);
    }

    pub(crate) fn groups(&self) -> u64 {
        self.groups.load(Ordering::Relaxed)
    }

    pub(crate) fn set_groups(&self, count: u64) {
        self.groups.store(count, Ordering::Relaxed);
    }

    /// The nodes whose memory is scarce, with their headroom.
    pub(crate) fn scarce(&self, me: NodeId) -> Vec<(NodeId, u64)> {
        let peers = self.peers.lock();
        let all = peers.iter().map(|(peer, room)| (*peer, room.headroom)).chain([(me, self.headroom())]);
        all.filter_map(|(node, headroom)| Some((node, headroom?))).collect()
    }

    /// The free space as reported to peers.
    pub(crate) fn encode_own(&self) -> v1::PeerRoom {
        let (memory, disk_full) = self.own();
        let mut pre_voters: Vec<u32> = self.pre_voters.lock().keys().map(|peer| peer.0).collect();
        pre_voters.retain(|peer| !self.has_full_disk(NodeId(*peer)));
        v1::PeerRoom {
            memory: (memory != UNLIMITED).then_some(memory),
            disk_full,
            headroom: self.headroom(),
            pre_voters,
        }
    }

    /// Records a pre-vote. It shows that the peer is linked to this node, even if it has lost its link to a leader.
    pub(crate) fn on_pre_vote(&self, peer: NodeId, until: MonotonicTime) {
        self.pre_voters.lock().insert(peer, until);
    }

    pub(crate) fn expire_pre_votes(&self, now: MonotonicTime) {
        self.pre_voters.lock().retain(|_, until| now < *until);
    }

    /// Whether `peer` reports a recent pre-vote of `voter`, and knows of no full disk there.
    pub(crate) fn has_pre_vote(&self, peer: NodeId, voter: NodeId) -> bool {
        self.peers.lock().get(&peer).is_some_and(|room| room.pre_voters.contains(&voter.0))
    }

    pub(crate) fn has_full_disk(&self, peer: NodeId) -> bool {
        self.peers.lock().get(&peer).is_some_and(|room| room.disk_full)
    }

    /// Records the free space of a peer. With `None`, it is unknown.
    pub(crate) fn record(&self, peer: NodeId, room: Option<v1::PeerRoom>) {
        let mut peers = self.peers.lock();
        match room {
            Some(room) => {
                peers.insert(peer, room);
            }
            None => {
                peers.remove(&peer);
            }
        }
    }

    /// Removes a peer after its connection ended. Its last report may be outdated, and a dead node must not
    /// block the others.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.peers.lock().remove(&peer);
    }

    /// The smallest free memory among the peers selected by `counts`.
    pub(crate) fn least(&self, counts: impl Fn(NodeId) -> bool) -> u64 {
        let peers = self.peers.lock();
        let rooms = peers.iter().filter(|(peer, _)| counts(**peer)).filter_map(|(_, room)| room.memory);
        rooms.min().unwrap_or(UNLIMITED)
    }

    /// Number of peers selected by `counts` that have a full disk.
    pub(crate) fn full_disks(&self, counts: impl Fn(NodeId) -> bool) -> usize {
        self.peers.lock().iter().filter(|(peer, room)| room.disk_full && counts(**peer)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_free_space_of_connected_voters_counts() {
        let rooms = Rooms::default();
        assert_eq!((rooms.encode_own(), rooms.least(|_| true)), (v1::PeerRoom::default(), UNLIMITED));
        rooms.set_own(7, false);
        let large = Rooms::default();
        let full = Rooms::default();
        large.set_own(100, true);
        full.set_own(0, true);
        rooms.record(NodeId(2), Some(large.encode_own()));
        rooms.record(NodeId(3), Some(full.encode_own()));
        assert_eq!((rooms.least(|_| true), rooms.full_disks(|_| true)), (0, 2));
        let voters = |peer| peer != NodeId(3);
        assert_eq!(
            (rooms.least(voters), rooms.full_disks(voters)),
            (100, 1),
            "node 3 doesn't vote in the group"
        );
        rooms.forget(NodeId(3));
        assert_eq!(rooms.least(|_| true), 100, "node 3 is gone");
        rooms.record(NodeId(2), None);
        assert_eq!((rooms.least(|_| true), rooms.full_disks(|_| true)), (UNLIMITED, 0));
    }

    #[test]
    fn a_peer_with_space_is_reported_for_a_while_after_its_pre_vote() {
        let (own, leader) = (Rooms::default(), Rooms::default());
        own.record(NodeId(4), Some(v1::PeerRoom { disk_full: true, ..v1::PeerRoom::default() }));
        own.on_pre_vote(NodeId(3), MonotonicTime(10));
        own.on_pre_vote(NodeId(4), MonotonicTime(10));
        let reported_at = |now| {
            own.expire_pre_votes(MonotonicTime(now));
            leader.record(NodeId(2), Some(own.encode_own()));
            [3, 4, 5].map(|voter| leader.has_pre_vote(NodeId(2), NodeId(voter)))
        };
        assert_eq!(reported_at(9), [true, false, false]);
        assert_eq!(reported_at(10), [false, false, false]);
    }
}
