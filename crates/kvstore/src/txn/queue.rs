//! The transactions of a group that wait for its next bundle, oldest first. They hold no locks, so the queue neither
//! moves with a shard nor prevents a move.

use std::collections::BTreeMap;

use shardmaster::ids::ShardId;

use crate::digest::{StateDigest, Table, hash_bytes};
use crate::limits::Limits;
use crate::txn::Age;
use crate::txn::hashed::Hashed;
use crate::txn::member::Member;

/// The queue of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Queue {
    /// By age and hash of the request.
    members: BTreeMap<(Age, u64), Hashed<Member>>,
    /// Number and bytes of the transactions, indexed by home shard. Each shard has its own limits, so that the
    /// transactions on a stuck key can't fill the queue.
    homes: Vec<(u64, u64)>,
    shards: u16,
    digest: StateDigest,
}

impl Queue {
    pub(crate) fn new(shards: u16) -> Queue {
        // An empty queue differs from none.
        let digest =
            StateDigest { hash: hash_bytes(Table::Queue, ShardId(0), &[]), ..StateDigest::default() };
        Queue { members: BTreeMap::new(), homes: vec![(0, 0); usize::from(shards)], shards, digest }
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = &Hashed<Member>> {
        self.members.values()
    }

    pub(crate) fn digest(&self) -> StateDigest {
        self.digest
    }

    /// Whether a new transaction is within the limits of its home shard.
    pub(crate) fn has_room(&self, member: &Member, limits: &Limits) -> bool {
        let (count, bytes) = self.homes[usize::from(member.home(self.shards).0)];
        count == 0
            || (count < limits.parked_per_shard
                && bytes + member.txn.bytes() <= limits.parked_bytes_per_shard)
    }

    /// Adds a transaction. A retry shares the place of its original.
    pub(crate) fn push(&mut self, mut member: Member) {
        if let Some(original) = self.remove(&member) {
            member.attached = member.attached.saturating_add(original.attached);
            member.wait.since = member.wait.since.min(original.wait.since);
            member.wait.runs_alone |= original.wait.runs_alone;
        }
        let home = member.home(self.shards);
        let member = Hashed::new(Table::Queue, home, 0, member);
        member.add_to(&mut self.digest);
        let (count, bytes) = &mut self.homes[usize::from(home.0)];
        *count += 1;
        *bytes += member.txn.bytes();
        self.members.insert((member.age(), member.head.request_hash), member);
    }

    /// Removes the transaction with the same request.
    pub(crate) fn remove(&mut self, member: &Member) -> Option<Hashed<Member>> {
        let member = self.members.remove(&(member.age(), member.head.request_hash))?;
        member.remove_from(&mut self.digest);
        let (count, bytes) = &mut self.homes[usize::from(member.home(self.shards).0)];
        *count -= 1;
        *bytes -= member.txn.bytes();
        Some(member)
    }

    /// The queue with all hashes and derived fields recomputed.
    pub(crate) fn recomputed(&self) -> Queue {
        let mut again = Queue::new(self.shards);
        for member in self.members() {
            again.push(Member::clone(member));
        }
        again
    }
}
