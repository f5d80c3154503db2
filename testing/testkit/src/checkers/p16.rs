//! P16: after every chosen entry, each tenant is within its storage limits, apart from one request per group. The checker
//! counts the pairs itself, and compares them with the usage that groups compute.
//!
//! It relies on the clients of a run: their tenants keep their limits, and add at most one key per request near a limit.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::command::ShardId;
use kvstore::query::{Answer, Pair, Query};
use kvstore::usage::Usage;
use paxos::invariants::Violation;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::GroupRef;
use shardmaster::tenants::Tenant;

use super::{Checker, serving, violation};
use crate::observation::Observation;

/// Maximum growth by one request of a run, in bytes.
const REQUEST_BYTES_MAX: u64 = 32;

/// The checker of P16.
#[derive(Default)]
pub struct P16 {
    /// Number of groups in another cluster from which the data may come.
    other_groups: u64,
    groups: BTreeSet<GroupRef>,
    /// By name: each tenant that any group had, and its usage in the last served copy of each shard.
    tenants: BTreeMap<String, (Tenant, BTreeMap<ShardId, Usage>)>,
}

impl P16 {
    /// A checker for a cluster whose data may come from one with this number of groups, by a mirror or a backup.
    pub fn new(other_groups: u64) -> P16 {
        P16 { other_groups, ..P16::default() }
    }
}

impl Checker for P16 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Observation::Stored { group, store } = *seen else { return Ok(()) };
        let Answer::Usage(computed) = store.query(&Query::Usage(Vec::new())) else { return Ok(()) };
        self.groups.insert(group);
        for tenant in computed.table.tenants.iter() {
            self.tenants.entry(tenant.name.clone()).or_insert_with(|| (tenant.clone(), BTreeMap::new()));
        }
        for shard in store.shards() {
            let pairs: Vec<Pair> = store.copy_pairs(shard).map(|(pair, _)| pair).collect();
            for (tenant, shards) in self.tenants.values_mut() {
                let own = pairs.iter().filter(|pair| pair.key.starts_with(&tenant.prefix));
                shards.insert(shard, own.map(|pair| Usage::of(&pair.key, Some(pair.value.len()))).sum());
            }
        }
        for (tenant, computed) in computed.table.tenants.iter().zip(computed.tenants) {
            let scanned: Usage = store.shards().map(|shard| self.tenants[&tenant.name].1[&shard]).sum();
            if scanned != computed {
                return violation(
                    "P16",
                    format!("{group} computes {computed:?} for {}, and has {scanned:?}", tenant.name),
                );
            }
        }
        // The shards of a secondary may have different rounds.
        if serving(store).next().is_none() {
            return Ok(());
        }
        let overdrafts = [0, self.other_groups.max(self.groups.len() as u64) * REQUEST_BYTES_MAX];
        for (tenant, shards) in self.tenants.values() {
            let usage: Usage = shards.values().copied().sum();
            if (0..2).any(|limit| {
                tenant.storage[limit].is_some_and(|max| usage.amounts()[limit] > max + overdrafts[limit])
            }) {
                return violation(
                    "P16",
                    format!("{} has {usage:?}, and the limits {:?}", tenant.name, tenant.storage),
                );
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kvstore::command::{Op, Request};
    use kvstore::limits::Limits;
    use kvstore::store::Store;
    use paxos::codec;
    use paxos::ids::{ClientId, Generation, GroupId, LogTime, Sequence};
    use paxos::rsm::batch::BatchBuilder;

    use super::*;

    #[test]
    fn one_key_above_the_limit_is_a_violation() {
        let tenant = Tenant { prefix: vec![1], storage: [Some(1), None], ..Tenant::default() };
        let mut checker = P16 { tenants: [("t".into(), (tenant, BTreeMap::new()))].into(), ..P16::default() };
        let mut store = Store::new(Limits::default(), 1, &[ShardId(0)]);
        let holds = [1, 2].map(|number: u8| {
            let mut batch = BatchBuilder::default();
            batch.push(&codec::encode(&Request {
                client: ClientId(number.into()),
                sequence: Sequence(1),
                ack_through: Sequence(0),
                sent_at: LogTime(0),
                shard: ShardId(0),
                op: Op::Put { key: vec![1, number], value: Vec::new() },
            }));
            store.apply_each(&batch.finish(LogTime(0)), |_, _| {});
            let group = GroupRef { group: GroupId(1), generation: Generation(1) };
            checker.observe(&Observation::Stored { group, store: &store }).is_ok()
        });
        assert_eq!(holds, [true, false]);
    }
}
