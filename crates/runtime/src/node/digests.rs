//! Detects a replica whose state differs from its leader's (P5).
//!
//! For example, the leader applies slot 1,023, records its state hash, and sends it to the followers. A follower that has
//! applied this slot compares the hash with its own record. A slower one keeps the hash until it gets there.

use std::collections::VecDeque;

use paxos::ids::{NodeId, Slot};

/// Number of slots between two comparisons. A divergence shows soon, and the messages are too few to matter.
const DIGEST_SLOTS: u64 = 1024;
/// Maximum number of recorded hashes. The leader's hash may arrive late, behind the entries of a catch-up.
const RECORDED_MAX: usize = 8;

/// The hash of a state that contains the slots below `applied_end`.
#[derive(Clone, Copy)]
pub(crate) struct Digest {
    pub(crate) applied_end: Slot,
    pub(crate) hash: u128,
}

/// The result of a comparison with the leader's digest.
#[derive(PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    Different,
    /// This replica hasn't applied the slots yet, or has no record of them.
    Unknown,
}

/// The digests of one replica.
#[derive(Default)]
pub(crate) struct Digests {
    /// The replica's own digests, oldest first.
    recorded: VecDeque<Digest>,
    /// A digest from a leader, for slots that aren't applied here yet.
    expected: Option<(NodeId, Digest)>,
}

impl Digests {
    /// Records the hash of the state after `slot`, if a comparison is due there.
    pub(crate) fn on_applied(&mut self, slot: Slot, hash: impl FnOnce() -> u128) {
        let applied_end = slot.next();
        if applied_end.0.is_multiple_of(DIGEST_SLOTS) {
            self.recorded.push_back(Digest { applied_end, hash: hash() });
            if self.recorded.len() > RECORDED_MAX {
                self.recorded.pop_front();
            }
        }
    }

    /// Whether a comparison was due within the last `count` slots below `applied_end`.
    pub(crate) fn is_due(applied_end: Slot, count: u64) -> bool {
        applied_end.0 / DIGEST_SLOTS != applied_end.0.saturating_sub(count) / DIGEST_SLOTS
    }

    pub(crate) fn newest(&self) -> Option<Digest> {
        self.recorded.back().copied()
    }

    /// Compares a leader's digest with the replica's own. Keeps it for later if the replica is behind.
    pub(crate) fn compare(&mut self, from: NodeId, digest: Digest, applied_end: Slot) -> Comparison {
        if applied_end < digest.applied_end {
            self.expected = Some((from, digest));
            return Comparison::Unknown;
        }
        match self.recorded.iter().find(|own| own.applied_end == digest.applied_end) {
            Some(own) if own.hash == digest.hash => Comparison::Equal,
            Some(_) => Comparison::Different,
            None => Comparison::Unknown,
        }
    }

    /// Removes the digest that [`Digests::compare`] has kept, and returns it with its sender.
    pub(crate) fn take_expected(&mut self) -> Option<(NodeId, Digest)> {
        self.expected.take()
    }

    /// Forgets the hashes of a state that a snapshot has replaced.
    pub(crate) fn on_installed(&mut self) {
        self.recorded.clear();
    }
}
