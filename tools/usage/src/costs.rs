//! Divides the price of the nodes among tenants: half by memory, and half by busy time.

use std::collections::BTreeMap;

use crate::Error;
use crate::money::{Money, divide, rounded};
use crate::prices::Prices;
use crate::totals::Totals;

const HOUR_MS: f64 = 3_600_000.0;
/// The row for capacity that no tenant used.
pub(crate) const IDLE: &str = "(idle)";
/// The row for time without counters.
pub(crate) const UNMEASURED: &str = "(unmeasured)";

/// The costs of a period. Those of the nodes add up to the total, and so do those of the tenants.
#[derive(Debug)]
pub(crate) struct Costs {
    pub(crate) currency: String,
    pub(crate) total: Money,
    pub(crate) nodes: BTreeMap<u32, Money>,
    /// Also has [`IDLE`], and [`UNMEASURED`] if there is such time.
    pub(crate) tenants: BTreeMap<String, Money>,
}

impl Costs {
    pub(crate) fn new(totals: &Totals, prices: &Prices) -> Result<Costs, Error> {
        // Followers work for calls that count at the leader, so the units are those of the whole cluster.
        let units_of = |name| {
            let calls = totals.load(|node| node.tenants.get(name)).counts;
            calls.read_units as f64 + calls.write_units as f64
        };
        let units: Vec<(&str, f64)> =
            totals.tenant_names().into_iter().map(|name| (name, units_of(name))).collect();
        let all_units = units.iter().map(|(_, units)| units).sum::<f64>().max(1.0);
        let mut nodes = BTreeMap::new();
        let mut tenants = BTreeMap::new();
        for (id, node) in &totals.nodes {
            let per_ms = prices.hourly(*id).ok_or(Error::NoPrice(*id))? / HOUR_MS;
            let mut charge =
                |name: &str, ms: f64| *tenants.entry(name.to_owned()).or_insert(0.0) += ms * per_ms;
            let mut idle_ms = node.measured_ms as f64;
            let busy_ms = node.busy_ms.min(idle_ms);
            for (name, units) in &units {
                let used_ms = f64::midpoint(
                    node.memory_ms.get(*name).copied().unwrap_or(0.0),
                    busy_ms * units / all_units,
                );
                charge(name, used_ms);
                idle_ms -= used_ms;
            }
            charge(IDLE, idle_ms.max(0.0));
            if node.present_ms() > node.measured_ms {
                charge(UNMEASURED, (node.present_ms() - node.measured_ms) as f64);
            }
            nodes.insert(*id, node.present_ms() as f64 * per_ms);
        }
        let total = rounded(nodes.values().sum());
        Ok(Costs {
            currency: prices.currency.clone(),
            total,
            nodes: divide(total, nodes),
            tenants: divide(total, tenants),
        })
    }
}
