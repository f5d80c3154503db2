//! Finds the records of a cluster in the last states of its groups, when groups have lost their majority for
//! good and no longer agree with each other.
//!
//! The states may be from different moments. So a shard may have several copies, of which the one with the
//! highest epoch counts, or none. And a transaction may be committed in one group and unknown in another. Its
//! writes are installed here, as the coordinator would have them installed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use paxos::ids::NodeId;
use shardmaster::ids::{GroupRef, Owner, ShardId};

use crate::extensions;
use crate::machine::Machine;
use crate::query::CopyPhase;
use crate::shard::Shard;
use crate::store::Store;
use crate::txn::{Attempt, Decision, RecordState};

/// The shards of a cluster, as far as they were found.
#[derive(Debug)]
pub struct Salvage {
    /// The newest copy of each shard, indexed by shard.
    copies: Vec<Option<FoundCopy>>,
    /// The last known owner of each shard, indexed by shard.
    owners: Vec<Option<Owner>>,
    /// The nodes of each group that the shardmaster knows.
    members: BTreeMap<GroupRef, Vec<NodeId>>,
}

#[derive(Debug)]
struct FoundCopy {
    /// The group that served the copy, and its epoch.
    owner: Owner,
    /// The time that the leaders of this group have counted, in ms.
    led_ms: u64,
    shard: Shard,
}

/// A shard whose newest copy wasn't found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostShard {
    /// The shard.
    pub shard: ShardId,
    /// The group with an older copy, which is used instead. `None` if there is no copy at all.
    pub used: Option<GroupRef>,
    /// The group that the shard belonged to or was moving to.
    pub owner: Option<GroupRef>,
    /// The nodes of that group, if they are known.
    pub nodes: Vec<NodeId>,
}

impl Salvage {
    /// Nothing has been found yet, in a cluster with this number of shards.
    pub fn new(shards: u16) -> Salvage {
        let shards = usize::from(shards);
        let copies = std::iter::repeat_with(|| None).take(shards).collect();
        Salvage { copies, owners: vec![None; shards], members: BTreeMap::new() }
    }

    /// Adds the last state of a group. Copies that aren't the newest ones are freed.
    pub fn add(&mut self, group: GroupRef, state: Machine) {
        match state {
            Machine::Master(master) => {
                for shard in (0..master.shard_count()).map(ShardId) {
                    self.note_owner(shard, master.owner(shard));
                }
                let nodes = |group: &shardmaster::group::Group| {
                    (group.group_ref, group.members.iter().map(|member| member.node).collect())
                };
                self.members.extend(master.groups().map(nodes));
            }
            Machine::Store(store) => self.add_store(group, *store),
        }
    }

    fn add_store(&mut self, group: GroupRef, store: Store) {
        let led_ms = store.led_time.ms;
        for (shard, state) in store.into_shard_states() {
            self.note_owner(shard, state.gone);
            let Some(status) = state.status(shard) else { continue };
            match status.phase {
                CopyPhase::Serving | CopyPhase::Moving => {}
                // The destination may have begun to serve.
                CopyPhase::Frozen => {
                    self.note_owner(shard, status.other.map(|(epoch, group)| Owner { group, epoch }));
                }
                CopyPhase::Staging => continue,
            }
            let owner = Owner { group, epoch: status.epoch };
            self.note_owner(shard, Some(owner));
            let Some(found) = self.copies.get_mut(usize::from(shard.0)) else { continue };
            let is_newest = found.as_ref().is_none_or(|found| found.owner.epoch < owner.epoch);
            if let Some(mut copy) = state.copy.filter(|_| is_newest) {
                extensions::finish_mirror_round(&mut copy, led_ms);
                *found = Some(FoundCopy { owner, led_ms, shard: Arc::unwrap_or_clone(copy.shard) });
            }
        }
    }

    fn note_owner(&mut self, shard: ShardId, owner: Option<Owner>) {
        let Some(known) = self.owners.get_mut(usize::from(shard.0)) else { return };
        let epoch = |owner: &Option<Owner>| owner.map(|owner| owner.epoch);
        if epoch(&owner) > epoch(known) {
            *known = owner;
        }
    }

    /// Completes the transactions that are known to be committed. Returns the keys that other transactions
    /// have locked, in order. It isn't known whether these were committed. Call this once, after the last
    /// [`Salvage::add`].
    pub fn finish_transactions(&mut self) -> Vec<Vec<u8>> {
        let records = self.copies.iter().flatten().flat_map(|copy| copy.shard.txns().records());
        let mut decided: Vec<(ShardId, Attempt, Decision)> = Vec::new();
        for (_, record) in records {
            if let RecordState::Decided { pending } = &record.state {
                decided.extend(pending.iter().map(|(to, it)| (*to, record.attempt, it.clone())));
            }
        }
        // Of two transactions with the same key, the one that locked it later has the newer value.
        decided.sort_by_key(|(shard, _, decision)| (*shard, decision.lock()));
        for (shard, attempt, decision) in decided {
            if let Some(Some(copy)) = self.copies.get_mut(usize::from(shard.0)) {
                copy.take_decision(&attempt, decision);
            }
        }
        let locks = self.copies.iter().flatten().flat_map(|copy| copy.shard.txns().locks().all());
        let granted = locks.filter(|(_, lock)| lock.granted);
        let keys: BTreeSet<&Vec<u8>> =
            granted.flat_map(|(_, lock)| lock.single_keys().iter().map(|(key, _)| key)).collect();
        keys.into_iter().cloned().collect()
    }

    /// The shards whose newest copy wasn't found.
    pub fn lost_shards(&self) -> Vec<LostShard> {
        let mut lost = Vec::new();
        for ((shard, copy), owner) in (0..).map(ShardId).zip(&self.copies).zip(&self.owners) {
            let used = copy.as_ref().map(|copy| copy.owner);
            if used.is_some() && used == *owner {
                continue;
            }
            let owner = owner.map(|owner| owner.group);
            let nodes = owner.and_then(|owner| self.members.get(&owner)).cloned().unwrap_or_default();
            lost.push(LostShard { shard, used: used.map(|used| used.group), owner, nodes });
        }
        lost
    }

    /// Number of records.
    pub fn len(&self) -> u64 {
        self.copies.iter().flatten().map(|copy| copy.shard.data().pairs.len() as u64).sum()
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All keys and values, in key order. Keys that expire have the remaining time in ms.
    pub fn records(&self) -> impl Iterator<Item = (&[u8], &[u8], Option<u64>)> {
        let copies = self.copies.iter().flatten();
        let with_time = copies.map(|copy| (copy.shard.time_ms(copy.led_ms), copy.shard.data().pairs.iter()));
        let mut rest: Vec<_> = with_time.collect();
        // A key belongs to one shard, so all keys differ.
        let mut next = BinaryHeap::with_capacity(rest.len());
        let mut fetch = move |next: &mut BinaryHeap<_>, at: usize| {
            let Some((time_ms, pairs)) = rest.get_mut(at) else { return };
            if let Some((key, value)) = pairs.next() {
                // A key that was due has a moment left, because it hadn't been removed.
                let ttl_ms = value.deadline().map(|deadline| deadline.saturating_sub(*time_ms).max(1));
                next.push(Reverse((key, value.as_bytes(), ttl_ms, at)));
            }
        };
        for at in 0..self.copies.len() {
            fetch(&mut next, at);
        }
        std::iter::from_fn(move || {
            let Reverse((key, value, ttl_ms, at)) = next.pop()?;
            fetch(&mut next, at);
            Some((key, value, ttl_ms))
        })
    }
}

impl FoundCopy {
    /// Applies the decision about a transaction, unless this was done before. Numbers of locks come from a
    /// counter. If the lock has a higher number, it was granted after the copy's last entry, so the writes are
    /// newer than the copy.
    fn take_decision(&mut self, attempt: &Attempt, decision: Decision) {
        let txns = self.shard.txns();
        let held = txns.locks().of_attempt(attempt);
        let tickets = txns.tickets();
        let is_missing = decision.lock().is_some_and(|lock| held == Some(lock) || lock > tickets);
        for changes in decision.changes().filter(|_| is_missing) {
            for (key, value, expiry) in changes.writes() {
                self.shard.install_write(key, value, expiry, self.led_ms);
            }
            for (key, expiry) in changes.other_expiries() {
                self.shard.expire(key, expiry, self.led_ms);
            }
        }
        if let Some(held) = held {
            self.shard.change_txns(|_, txns, digest| txns.unlock(held, digest));
        }
    }
}
