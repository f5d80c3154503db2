//! P19: after every chosen entry, the pairs exceed `limits.state` by at most one write for each batch that a group can have
//! in flight, and one for the commits that it has sent to other groups. The checker adds up the pairs itself.
//!
//! If members change, groups may run on different nodes. Then only each group by itself must be within the bound.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::command::ShardId;
use paxos::invariants::Violation;
use shardmaster::ids::GroupRef;

use super::{Checker, serving, violation};
use crate::observation::Observation;
use crate::plan::StateLimit;

/// Memory of a pair beside its key and value, in bytes.
const PAIR_BYTES: usize = 18;

/// The checker of P19.
pub struct P19 {
    limit: StateLimit,
    has_node_with_all: bool,
    groups: BTreeSet<GroupRef>,
    /// The digest and the size of the last owned copy of each shard.
    shards: BTreeMap<ShardId, (u128, u64)>,
}

impl P19 {
    /// A checker for a cluster with this limit. `has_node_with_all` tells whether some node has all groups at all times.
    pub fn new(limit: StateLimit, has_node_with_all: bool) -> P19 {
        P19 { limit, has_node_with_all, groups: BTreeSet::new(), shards: BTreeMap::new() }
    }
}

impl Checker for P19 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Observation::Stored { group, store } = *seen else { return Ok(()) };
        self.groups.insert(group);
        for shard in store.shards() {
            let digest = store.shard_status(shard).map_or(0, |status| status.digest);
            if self.shards.get(&shard).is_none_or(|(known, _)| *known != digest) {
                let sizes =
                    store.copy_pairs(shard).map(|(pair, _)| pair.key.len() + pair.value.len() + PAIR_BYTES);
                self.shards.insert(shard, (digest, sizes.sum::<usize>() as u64));
            }
        }
        // The shards of a secondary may have different rounds.
        if serving(store).next().is_none() {
            return Ok(());
        }
        let stored: u64 = if self.has_node_with_all {
            self.shards.values().map(|(_, bytes)| bytes).sum()
        } else {
            store.shards().map(|shard| self.shards[&shard].1).sum()
        };
        let batches = self.groups.len() as u64 * (self.limit.pipeline + 1);
        let bound = self.limit.bytes + batches * self.limit.write_bytes();
        if stored > bound {
            return violation(
                "P19",
                format!("a node stores {stored} bytes, and limits.state is {}", self.limit.bytes),
            );
        }
        Ok(())
    }
}
