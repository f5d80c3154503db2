//! The metrics of tenants: their calls at this node, and their data and limits in the groups that it leads.

use std::fmt;
use std::sync::atomic::Ordering;

use kvstore::quota::GroupUsage;
use monitoring::page::{Counter, Gauge, Page, label};
use paxos::ids::GroupId;
use wire::v1::TenantCalls;

use crate::extensions::tenants::messages::storage_of;
use crate::stats::usage::UsageStats;

pub(crate) fn write_calls(page: &mut Page<'_>, stats: &UsageStats) -> fmt::Result {
    let tenants = stats.by_tenant();
    let series = |name: &'static str, values: [&'static str; 2], counts: fn(&TenantCalls) -> [u64; 2]| {
        tenants.iter().flat_map(move |calls| {
            let counts = values.into_iter().zip(counts(calls));
            counts.map(move |(value, count)| {
                (vec![label("tenant", &calls.tenant), label(name, value)], Counter(count))
            })
        })
    };
    let calls = series("kind", ["read", "write"], |calls| [calls.reads, calls.writes]);
    page.family("tenant_calls", "Calls that this node executed, by tenant", calls)?;
    let units = series("kind", ["read", "write"], |calls| [calls.read_units, calls.write_units]);
    page.family("tenant_units", "Cost of the executed calls, in the units of rate limits", units)?;
    let refusals =
        series("code", ["quota_exceeded", "throttled"], |calls| [calls.quota_exceeded, calls.throttled]);
    page.family("tenant_refusals", "Attempts that were refused because of a tenant's limit", refusals)?;
    let help = "Times that `kvctl usage collect` has stored a sample of this node";
    page.metric("usage_collections", help, Counter(stats.collections.load(Ordering::Relaxed)))
}

pub(crate) fn write_storage(page: &mut Page<'_>, groups: &[(GroupId, GroupUsage)]) -> fmt::Result {
    let mut stored = Vec::new();
    for (group, usage) in groups {
        for tenant in storage_of(&usage.table, &usage.tenants) {
            for (resource, amount) in [("keys", tenant.keys), ("bytes", tenant.bytes)] {
                let labels = vec![
                    label("tenant", &tenant.tenant),
                    label("group", group.0),
                    label("resource", resource),
                ];
                stored.push((labels, Gauge(amount)));
            }
        }
    }
    page.family("tenant_usage", "Keys and bytes of each tenant, in the groups that this node leads", stored)?;
    let newest = groups.iter().map(|(_, usage)| &usage.table).max_by_key(|table| table.version);
    let limits = newest.iter().flat_map(|table| table.tenants.iter()).flat_map(|tenant| {
        let limits = ["keys", "bytes", "read_rate", "write_rate"]
            .into_iter()
            .zip(tenant.storage.into_iter().chain(tenant.rates));
        limits.filter_map(|(resource, max)| {
            Some((vec![label("tenant", &tenant.name), label("resource", resource)], Gauge(max? as f64)))
        })
    });
    page.family(
        "tenant_limit",
        "Limits of each tenant in the whole cluster, if this node leads a group",
        limits,
    )
}
