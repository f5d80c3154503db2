//! Charges the growth of writes to the allowances of their tenants. Writes that don't grow always pass.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::command::{Refusal, Reply, Request};
use crate::growth::written_length;
use crate::handoff::NotServing;
use crate::key::shard_of;
use crate::session::Head;
use crate::store::Store;
use crate::usage::Usage;
use types::quota::{Allowance, Resource};
use types::quota::{QuotaRefusal, RefusalReason};

/// The growth that a write adds to the tenant with this index.
pub(crate) struct Charge {
    tenant: usize,
    growth: Usage,
}

/// Refuses a request on one key if its tenant has no room for it. Otherwise returns its charge, if it has one.
pub(crate) fn check_request(
    store: &mut Store,
    request: &Request<&[u8]>,
    head: &Head,
) -> Result<Option<Charge>, Refusal> {
    let Some((key, tenant)) = request.op.key().and_then(|key| Some((key, store.quotas.limited(key)?))) else {
        return Ok(None);
    };
    let limits = store.limits.clone();
    let context = store.context(&limits);
    let shard = store.shard(request.shard).map_err(NotServing::refusal)?;
    // The retry of the write that filled the quota must get its stored reply (P9).
    if shard.sessions().check(head, true, &context).is_some() && !mutants::is_on(Mutant::QuotaBeforeSessions)
    {
        return Ok(None);
    }
    let present = shard.data().pairs.get(key).map(|value| value.as_bytes());
    let length = written_length(&request.op, present, limits.value_bytes_max);
    let growth = Usage::of(key, length) - Usage::of(key, present.map(<[u8]>::len));
    if let Err(refusal) = check(store, request.shard, tenant, growth) {
        if mutants::is_on(Mutant::QuotaRefusalRecorded) {
            let reply = Reply::Refused(refusal.clone());
            let recorded = store.open(request.shard, |open| open.record(head, &context, Some(&reply)));
            recorded.map_err(NotServing::refusal)?;
        }
        return Err(refusal);
    }
    Ok(Some(Charge { tenant, growth }))
}

/// Charges all writes of a transaction, or none. `home` is the shard that decides it. `replaced` returns the length of
/// the value that a write replaces. It gets the key, and the length of its value if this group stores one.
pub(crate) fn charge_writes<'a>(
    store: &mut Store,
    home: ShardId,
    writes: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    replaced: impl Fn(&[u8], Option<usize>) -> Option<usize>,
) -> Result<(), Refusal> {
    // Shards install their writes at different times, so a delete makes room only in its own shard.
    let mut changes: BTreeMap<_, (Usage, Usage)> = BTreeMap::new();
    for (key, value) in writes {
        let Some(tenant) = store.quotas.limited(key) else { continue };
        let shard = shard_of(key, store.shard_count());
        let stored = store.shard(shard).ok().and_then(|here| here.data().pairs.get(key));
        let present = replaced(key, stored.map(|value| value.as_bytes().len()));
        let (before, after) = changes.entry((tenant, shard)).or_default();
        *before += Usage::of(key, present);
        *after += Usage::of(key, value.map(<[u8]>::len));
    }
    for (&(tenant, _), &(before, after)) in &changes {
        check(store, home, tenant, after - before)?;
    }
    for ((tenant, _), (before, after)) in changes {
        spend(store, Charge { tenant, growth: after - before });
    }
    Ok(())
}

/// Refuses growth under a limit whose allowance is spent. The last request may overdraw it, or a large one would starve.
fn check(store: &mut Store, home: ShardId, index: usize, growth: Usage) -> Result<(), Refusal> {
    let is_outdated = has_uncounted_round(store, home);
    let mut refused = None;
    for (resource, full) in Resource::ALL.into_iter().zip([RefusalReason::Keys, RefusalReason::Bytes]) {
        let Some(max) = resource.limit(&store.quotas.table.tenants[index]) else { continue };
        let allowance = if is_outdated {
            Allowance::default()
        } else {
            store.quotas.accounts[index].allowances[resource]
        };
        if resource.amount(growth) == 0 || allowance.left() > 0 {
            continue;
        } else if allowance.is_full {
            refused = Some(full(max));
            break;
        }
        Arc::make_mut(&mut store.quotas).accounts[index].allowances[resource].is_starved = true;
        refused = Some(RefusalReason::AllowanceSpent);
    }
    let Some(reason) = refused else { return Ok(()) };
    Err(Refusal::Quota(Box::new(QuotaRefusal {
        tenant: store.quotas.table.tenants[index].name.clone(),
        reason,
    })))
}

/// Whether a mirror has brought data since the usage was measured for the last grant (P16).
fn has_uncounted_round(store: &Store, shard: ShardId) -> bool {
    store.granted_round.zip(store.owned_copy(shard)).is_some_and(|(granted, copy)| copy.rounds() > granted)
        && !mutants::is_on(Mutant::AllowanceOutlivesRound)
}

pub(crate) fn spend(store: &mut Store, Charge { tenant, growth }: Charge) {
    let allowances = &mut Arc::make_mut(&mut store.quotas).accounts[tenant].allowances;
    allowances.keys.spent = allowances.keys.spent.saturating_add(growth.keys);
    allowances.bytes.spent = allowances.bytes.spent.saturating_add(growth.bytes);
}
