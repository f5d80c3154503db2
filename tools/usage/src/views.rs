//! The tables by tenant, group, node and shard. Scripts rely on the names of their columns.

use std::collections::{BTreeMap, BTreeSet};

use wire::v1::Tenant;

use crate::costs::{Costs, IDLE, UNMEASURED};
use crate::counters::{Calls, Storage};
use crate::money::Money;
use crate::node::state_bytes;
use crate::table::Cell::{self, Bytes, Count, Empty, Id, Rate, Share};
use crate::table::{Field, Table};
use crate::totals::{Load, Totals};

pub(crate) fn tenants(totals: &Totals, costs: Option<&Costs>) -> Table {
    let stored = totals.state.stored();
    let cost_of = |name: &str| cost(costs, |costs| costs.tenants.get(name));
    let rows = totals.tenant_names().into_iter().map(|name| {
        let tenant = totals.state.tenants.iter().find(|tenant| tenant.name == name);
        let limit = |of: fn(&Tenant) -> Option<u64>| tenant.and_then(of).map_or(Empty, Count);
        let load = totals.load(|node| node.tenants.get(name));
        let Calls { read_units, write_units, quota_exceeded, throttled, .. } = load.counts;
        let head = [
            ("tenant", "Tenant", Cell::text(name)),
            ("prefix", "", tenant.map_or(Empty, |it| Cell::text(&it.prefix))),
        ];
        let details = [
            ("write_units", "", Count(write_units)),
            ("read_units", "", Count(read_units)),
            ("refused", "Refused", Count(quota_exceeded.saturating_add(throttled))),
            ("quota_exceeded", "", Count(quota_exceeded)),
            ("throttled", "", Count(throttled)),
            ("max_keys", "", limit(|it| it.max_keys)),
            ("max_bytes", "", limit(|it| it.max_bytes)),
            ("write_rate", "", limit(|it| it.write_rate)),
            ("read_rate", "", limit(|it| it.read_rate)),
        ];
        [
            &head[..],
            &storage(Some(stored.get(name).copied().unwrap_or_default())),
            &calls(Some(load)),
            &details,
            &cost_of(name),
        ]
        .concat()
    });
    let rest = [IDLE, UNMEASURED]
        .into_iter()
        .filter(|name| costs.is_some_and(|costs| costs.tenants.contains_key(*name)));
    Table::of(
        rows.chain(rest.map(|name| [&[("tenant", "", Cell::Label(name))][..], &cost_of(name)].concat())),
    )
}

pub(crate) fn groups(totals: &Totals) -> Table {
    let groups = totals.state.groups();
    let ids: BTreeSet<_> =
        totals.nodes.values().flat_map(|node| node.groups.keys()).chain(groups.keys()).collect();
    Table::of(ids.into_iter().map(|id| {
        let replica = groups.get(id).map(|(_, replica)| replica);
        let head = [
            ("group", "Group", Id('g', *id)),
            ("replicas", "Replicas", replica.map_or(Empty, |it| Count(it.voters.len() as u64))),
            ("shards", "Shards", replica.map_or(Empty, |it| Count(it.shards.len() as u64))),
        ];
        let stored = replica
            .map(|it| it.shards.iter().fold(Storage::default(), |sum, it| sum.plus(it.keys, it.bytes)));
        [&head[..], &storage(stored), &calls(Some(totals.load(|node| node.groups.get(id))))].concat()
    }))
}

pub(crate) fn nodes(totals: &Totals, costs: Option<&Costs>) -> Table {
    Table::of(totals.nodes.iter().map(|(id, node)| {
        let last = node.last.as_ref();
        let head = [
            ("node", "Node", Id('n', *id)),
            ("zone", "Zone", last.filter(|it| !it.zone.is_empty()).map_or(Empty, |it| Cell::text(&it.zone))),
            ("memory_bytes", "Memory", last.map_or(Empty, |it| Bytes(state_bytes(it)))),
            (
                "memory_max_bytes",
                "",
                last.map(|it| it.state_bytes_max).filter(|max| *max > 0).map_or(Empty, Bytes),
            ),
            ("memory_peak_ratio", "Peak memory", node.memory_peak.map_or(Empty, Share)),
            ("busy_ratio", "Busy", node.busy_mean().map_or(Empty, Share)),
            ("busy_peak_ratio", "Peak busy", node.busy_peak().map_or(Empty, Share)),
        ];
        // A transaction counts for each of its tenants, but for only one shard.
        let counts =
            node.shards.values().fold(Calls::default(), |sum, it| sum.combine(*it, u64::saturating_add));
        let rates =
            Calls::default().combine(counts, |_, count| count as f64 * 1000.0 / node.measured_ms as f64);
        let tail =
            [("restarts", "", Count(node.restarts)), ("coverage_ratio", "Covered", Share(node.coverage()))];
        let load = (node.measured_ms > 0).then_some(Load { counts, rates });
        [&head[..], &calls(load), &tail, &cost(costs, |costs| costs.nodes.get(id))].concat()
    }))
}

pub(crate) fn shards(totals: &Totals) -> Table {
    let mut stored = BTreeMap::new();
    for (_, it) in totals.state.owned() {
        stored.insert(it.shard, Storage { keys: it.keys, bytes: it.bytes });
    }
    Table::of(totals.owners.iter().map(|(id, group)| {
        let head = [("shard", "Shard", Id('s', *id)), ("group", "Group", Id('g', *group))];
        let key = [("hottest_key", "Hottest key", totals.hottest_key(*id).map_or(Empty, Cell::text))];
        [
            &head[..],
            &storage(stored.get(id).copied()),
            &calls(Some(totals.load(|node| node.shards.get(id)))),
            &key,
        ]
        .concat()
    }))
}

fn storage(stored: Option<Storage>) -> [Field; 2] {
    let [keys, bytes] = stored.map_or([Empty, Empty], |it| [Count(it.keys), Bytes(it.bytes)]);
    [("keys", "Keys", keys), ("bytes", "Size", bytes)]
}

fn calls(load: Option<Load>) -> [Field; 4] {
    [
        ("writes_per_s", "Writes/s", load.map_or(Empty, |load| Rate(load.rates.writes))),
        ("reads_per_s", "Reads/s", load.map_or(Empty, |load| Rate(load.rates.reads))),
        ("writes", "", load.map_or(Empty, |load| Count(load.counts.writes))),
        ("reads", "", load.map_or(Empty, |load| Count(load.counts.reads))),
    ]
}

fn cost(costs: Option<&Costs>, of: impl Fn(&Costs) -> Option<&Money>) -> [Field; 2] {
    let currency = costs.map_or(Empty, |costs| Cell::text(&costs.currency));
    [("cost", "Cost", costs.and_then(of).copied().map_or(Empty, Cell::Money)), ("currency", "", currency)]
}
