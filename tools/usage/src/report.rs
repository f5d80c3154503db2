//! The whole report: tables, costs, advice and notes.

use cmdline::output::hex;
use serde_json::{Value, json};

use crate::advice::{self, Advice};
use crate::costs::Costs;
use crate::prices::Prices;
use crate::table::{Cell, Table, percent};
use crate::totals::Totals;
use crate::{Error, dates, views};

/// The report on a period.
#[derive(Debug)]
pub struct Report {
    /// The usage by tenant. With prices, its last rows have the costs of no tenant.
    pub tenants: Table,
    /// The usage by group.
    pub groups: Table,
    /// The usage by node.
    pub nodes: Table,
    /// The usage by shard.
    pub shards: Table,
    /// The findings.
    pub advice: Vec<Advice>,
    /// Notes on missing data and its causes.
    pub notes: Vec<String>,
    pub(crate) totals: Totals,
    pub(crate) costs: Option<Costs>,
}

impl Report {
    /// Creates the report.
    ///
    /// # Errors
    /// If the price list lacks a node.
    pub fn new(totals: Totals, prices: Option<&Prices>) -> Result<Report, Error> {
        let costs = prices.map(|prices| Costs::new(&totals, prices)).transpose()?;
        let mut notes = totals.notes.clone();
        if let Some(prices) = prices {
            let unknown = prices.nodes.keys().filter(|id| !totals.nodes.contains_key(id));
            notes.extend(unknown.map(|id| format!("n{id} has a price, but is in no sample")));
            let unlimited =
                totals.nodes.iter().filter(|(_, node)| node.last.is_some() && node.memory_peak.is_none());
            notes.extend(
                unlimited.map(|(id, _)| format!("n{id} has no limits.state, so its memory counts as idle")),
            );
        }
        Ok(Report {
            tenants: views::tenants(&totals, costs.as_ref()),
            groups: views::groups(&totals),
            nodes: views::nodes(&totals, costs.as_ref()),
            shards: views::shards(&totals),
            advice: advice::all(&totals),
            notes,
            totals,
            costs,
        })
    }

    /// One line with the period, the coverage and the price of the nodes.
    pub fn summary(&self) -> String {
        let period = self.totals.period;
        let cost = self
            .costs
            .as_ref()
            .map(|it| format!("; the nodes cost {} {}", it.total, it.currency))
            .unwrap_or_default();
        let length = dates::length(period.length_ms());
        let end = dates::readable(period.end_ms);
        format!("{length} until {end} UTC, {} covered{cost}", percent(self.totals.coverage()))
    }

    /// The report for scripts.
    pub fn json(&self) -> Value {
        let period = self.totals.period;
        json!({
            "cluster": self.cluster(),
            "since": dates::rfc3339(period.start_ms),
            "until": dates::rfc3339(period.end_ms),
            "seconds": period.length_ms() as f64 / 1000.0,
            "samples": self.totals.samples,
            "coverage_ratio": Cell::Share(self.totals.coverage()).json(),
            "cost": self.costs.as_ref().map(|costs| costs.total.to_string()),
            "currency": self.costs.as_ref().map(|costs| &costs.currency),
            "tenants": self.tenants.json(),
            "groups": self.groups.json(),
            "nodes": self.nodes.json(),
            "shards": self.shards.json(),
            "advice": self.advice,
            "notes": self.notes,
        })
    }

    pub(crate) fn cluster(&self) -> String {
        self.totals.state.nodes.first().map(|node| hex(&node.cluster)).unwrap_or_default()
    }
}
