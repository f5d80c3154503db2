//! Measures a group. Usage is computed from the trees of the shards, so no move or restore can make it wrong.

use super::messages::{Counters, GroupUsage};
use crate::store::Store;
use crate::txn::{Decision, RecordState};
use crate::usage::Usage;

/// The accounts, and the committed writes that other groups may still install. Each of those counts as a new key.
pub(crate) fn counters(store: &Store) -> Counters {
    let accounts = store.quotas.as_ref().clone();
    let mut uninstalled = vec![Usage::default(); accounts.accounts.len()];
    for (_, record) in store.owned_copies().flat_map(|copy| copy.shard.txns().records()) {
        let RecordState::Decided { pending } = &record.state else { continue };
        for decision in pending.values() {
            let (Decision::Commit { writes, .. } | Decision::Install { writes, .. }) = decision else {
                continue;
            };
            for (key, value) in writes {
                if let Some(tenant) = accounts.limited(key) {
                    uninstalled[tenant] += Usage::of(key, value.as_ref().map(Vec::len));
                }
            }
        }
    }
    let shards = store.owned_copies().map(|copy| (copy.shard.id(), copy.epoch)).collect();
    Counters { accounts, uninstalled, shards, demand: Vec::new() }
}

/// The usage by tenant and by shard.
pub(crate) fn usage(store: &Store) -> GroupUsage {
    let table = store.quotas.table.clone();
    let mut tenants = vec![Usage::default(); table.tenants.len()];
    let mut shards = Vec::new();
    for copy in store.owned_copies() {
        let pairs = &copy.shard.data().pairs;
        for (usage, tenant) in tenants.iter_mut().zip(table.tenants.iter()) {
            *usage += pairs.usage(&tenant.prefix);
        }
        shards.push((copy.shard.id(), copy.epoch, pairs.usage(b"")));
    }
    let all: Usage = shards.iter().map(|(.., usage)| *usage).sum();
    tenants.push(all - tenants.iter().copied().sum());
    GroupUsage { table, tenants, shards }
}
