//! Measures a group. Usage is computed from the trees of the shards, so no move or restore can make it wrong.

use std::collections::BTreeMap;

use crate::handoff::ShardCopy;
use crate::key::shard_of;
use crate::store::Store;
use crate::txn::RecordState;
use crate::usage::Usage;
use types::quota::{Counters, GroupUsage, PendingWrite, Rounds};

/// Maximum size of the list of pending writes, in bytes.
const PENDING_BYTES_MAX: usize = 256 << 10;

/// The accounts, and the committed writes that other groups may still install.
pub(crate) fn counters(store: &Store) -> Counters {
    let accounts = store.quotas.as_ref().clone();
    let mut listed = Vec::new();
    let mut bytes = 0;
    let mut unlisted = vec![Usage::default(); accounts.accounts.len()];
    for (_, record) in store.owned_copies().flat_map(|copy| copy.shard.txns().records()) {
        let RecordState::Decided { pending } = &record.state else { continue };
        for decision in pending.values() {
            // A series is installed in one step, so only the last write of a key counts.
            let mut writes = BTreeMap::new();
            writes.extend(decision.writes().map(|(key, value, _)| (key, value)));
            for (key, value) in writes {
                let Some((tenant, value)) = accounts.limited(key).zip(value) else { continue };
                bytes += key.len() + size_of::<usize>();
                if bytes <= PENDING_BYTES_MAX {
                    listed.push((key.to_vec(), value.len()));
                } else {
                    unlisted[tenant] += Usage::of(key, Some(value.len()));
                }
            }
        }
    }
    let shards = store.owned_copies().map(|copy| (copy.shard.id(), copy.epoch)).collect();
    Counters { accounts, pending: listed, unlisted, shards, demand: Vec::new() }
}

/// The rounds that the shards have installed, and that the allowances are valid for.
pub(crate) fn rounds(store: &Store) -> Rounds {
    Rounds { installed: store.owned_copies().map(ShardCopy::rounds).min(), granted: store.granted_round }
}

/// The usage by tenant and by shard.
pub(crate) fn usage(store: &Store, pending: &[PendingWrite]) -> GroupUsage {
    let table = store.quotas.table.clone();
    let mut tenants = vec![Usage::default(); table.tenants.len()];
    let mut uninstalled = tenants.clone();
    for (key, length) in pending {
        if let Some((tenant, copy)) =
            table.index_of(key).zip(store.owned_copy(shard_of(key, store.shard_count())))
        {
            let present = copy.shard.data().pairs.get(key).map(|value| value.usage(key));
            uninstalled[tenant] += Usage::of(key, Some(*length)) - present.unwrap_or_default();
        }
    }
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
    GroupUsage { table, tenants, uninstalled, shards }
}
