//! Adds up the samples of a cluster, and notes what they don't show. Its memory doesn't grow with their number.

use std::collections::{BTreeMap, BTreeSet};

use cmdline::output::plural;

use crate::counters::{Calls, Storage};
use crate::node::NodeTotals;
use crate::sample::Sample;
use crate::timeline::{self, MINUTE_MS, Period};
use crate::{Error, dates};

/// The name for the keys of no tenant.
pub(crate) const DEFAULT: &str = "default";

/// The usage of a cluster in a period.
#[derive(Debug, Default)]
pub struct Totals {
    pub(crate) period: Period,
    pub(crate) samples: u64,
    pub(crate) nodes: BTreeMap<u32, NodeTotals>,
    pub(crate) tenants: BTreeMap<String, TenantHistory>,
    /// The last sample that shows each shard once, or else the last one. Sizes and limits come from it.
    pub(crate) state: Sample,
    /// The time of `state`, if it shows each shard once.
    pub(crate) exact_ms: Option<i64>,
    /// The last known group of each shard.
    pub(crate) owners: BTreeMap<u32, u32>,
    pub(crate) notes: Vec<String>,
    /// Number of samples whose collector had a wrong clock.
    misdated: u64,
    /// Number of samples in which the cluster was the secondary of a mirror.
    pub(crate) secondary: u64,
}

/// The storage of a tenant over time.
#[derive(Debug, Default)]
pub(crate) struct TenantHistory {
    /// The time of the first sample with it.
    pub(crate) first_ms: i64,
    /// The highest numbers of keys and bytes.
    pub(crate) peak: Storage,
    /// Its bytes at the points of the charts.
    pub(crate) bytes: BTreeMap<usize, u64>,
}

/// Counters of all nodes, with their rates per second.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) counts: Calls,
    pub(crate) rates: Calls<f64>,
}

impl Totals {
    /// Adds up samples of one cluster.
    ///
    /// # Errors
    /// If they don't measure any node.
    pub fn of(mut samples: Vec<Sample>) -> Result<Totals, Error> {
        let ordered = timeline::order(&samples.iter().map(Sample::identity).collect::<Vec<_>>());
        let mut totals = Totals::new(Period::of(&ordered).ok_or(Error::TooFewSamples(Vec::new()))?);
        for (ms, index) in ordered {
            totals.add(ms, std::mem::take(&mut samples[index]));
        }
        totals.finish(Vec::new())
    }

    pub(crate) fn new(period: Period) -> Totals {
        Totals { period, ..Totals::default() }
    }

    /// Adds the next sample in the order of time.
    pub(crate) fn add(&mut self, ms: i64, sample: Sample) {
        self.samples += 1;
        self.misdated += u64::from((sample.taken_ms - ms).abs() > 2 * MINUTE_MS);
        self.secondary += u64::from(sample.nodes.iter().any(|node| node.secondary));
        let owned = sample.owned();
        self.owners.extend(owned.iter().map(|(group, shard)| (shard.shard, *group)));
        let answers = sample.nodes.iter().map(|answer| (answer.node, Some(answer)));
        for (id, answer) in answers.chain(sample.silent.iter().map(|id| (*id, None))) {
            let node = self.nodes.entry(id).or_insert_with(|| NodeTotals::new(ms));
            node.add(ms, answer, &self.period, &self.owners);
        }
        let is_exact = owned.iter().map(|(_, shard)| shard.shard).eq(0..sample.shards);
        if is_exact {
            self.add_storage(ms, &sample);
        }
        if is_exact || self.exact_ms.is_none() {
            self.state = sample;
        }
    }

    fn add_storage(&mut self, ms: i64, sample: &Sample) {
        let from_ms =
            self.exact_ms.replace(ms).filter(|last_ms| ms - last_ms <= self.period.step_ms_max).unwrap_or(ms);
        let stored = sample.stored();
        for name in sample.tenants.iter().map(|tenant| tenant.name.as_str()).chain([DEFAULT]) {
            let Storage { keys, bytes } = stored.get(name).copied().unwrap_or_default();
            let history = self
                .tenants
                .entry(name.to_owned())
                .or_insert(TenantHistory { first_ms: ms, ..Default::default() });
            history.peak =
                Storage { keys: history.peak.keys.max(keys), bytes: history.peak.bytes.max(bytes) };
            history.bytes.extend(self.period.overlaps(from_ms..ms).map(|(point, _)| (point, bytes)));
        }
    }

    /// Adds its own notes to those about files.
    pub(crate) fn finish(mut self, mut notes: Vec<String>) -> Result<Totals, Error> {
        if self.nodes.values().all(|node| node.measured_ms == 0) {
            return Err(Error::TooFewSamples(notes));
        }
        if self.misdated > 0 {
            notes.push(format!(
                "the collector's clock differs from the nodes' uptimes in {}; the uptimes count",
                plural(self.misdated, "sample")
            ));
        }
        if self.secondary > 0 {
            notes.push(format!(
                "the cluster was the secondary of a mirror in {} of {}; the calls of that time went to the other cluster",
                self.secondary,
                plural(self.samples, "sample")
            ));
        }
        let mut events: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (id, node) in &self.nodes {
            for event in self.events_of(node) {
                events.entry(event).or_default().push(format!("n{id}"));
            }
        }
        notes.extend(events.iter().map(|(event, nodes)| format!("{} {event}", nodes.join(", "))));
        let why = "shards were moving, or a group didn't answer";
        match self.exact_ms {
            Some(ms) if ms == self.period.end_ms => {}
            Some(ms) => notes
                .push(format!("sizes and limits are those of {} UTC; afterwards {why}", dates::readable(ms))),
            None => notes.push(format!("keys and sizes are inexact: {why}")),
        }
        let removed = self.tenant_names().into_iter().filter(|name| self.is_removed(name));
        notes.extend(removed.map(|name| format!("tenant {name:?} was removed")));
        self.notes = notes;
        Ok(self)
    }

    fn events_of(&self, node: &NodeTotals) -> impl Iterator<Item = String> {
        let gaps_ms = node.measured_ms - node.covered_ms;
        let unknown_ms = node.present_ms() - node.measured_ms;
        let events = [
            (
                node.present.start > self.period.start_ms,
                format!("joined at {} UTC", dates::readable(node.present.start)),
            ),
            (
                node.present.end < self.period.end_ms,
                format!("left after {} UTC", dates::readable(node.present.end)),
            ),
            (node.restarts > 0, format!("restarted {}", plural(node.restarts, "time"))),
            (node.silences > 0, format!("didn't answer in {}", plural(node.silences, "sample"))),
            (
                gaps_ms > 0,
                format!(
                    "had no samples for {}; the calls of that time are counted, but its peaks are unknown",
                    dates::length(gaps_ms)
                ),
            ),
            (
                unknown_ms > 0,
                format!(
                    "went unmeasured for {}; counts lack that time, and rates assume the mean",
                    dates::length(unknown_ms)
                ),
            ),
        ];
        events.into_iter().filter_map(|(happened, text)| happened.then_some(text))
    }

    /// The share of the nodes' time that lies between samples without a gap.
    pub(crate) fn coverage(&self) -> f64 {
        let covered_ms: i64 = self.nodes.values().map(|node| node.covered_ms).sum();
        covered_ms as f64 / self.nodes.values().map(NodeTotals::present_ms).sum::<i64>() as f64
    }

    /// All tenants of the period, with `default` last.
    pub(crate) fn tenant_names(&self) -> Vec<&str> {
        let used = self.nodes.values().flat_map(|node| node.tenants.keys().chain(node.memory_ms.keys()));
        let names: BTreeSet<_> = used.chain(self.state.tenants.iter().map(|tenant| &tenant.name)).collect();
        names.into_iter().map(String::as_str).filter(|name| *name != DEFAULT).chain([DEFAULT]).collect()
    }

    fn is_removed(&self, name: &str) -> bool {
        name != DEFAULT
            && self.tenants.contains_key(name)
            && self.state.tenants.iter().all(|tenant| tenant.name != name)
    }

    /// Adds up counters. The rates assume a node's mean load for its unmeasured time, so that a gap isn't zero load.
    pub(crate) fn load(&self, of: impl Fn(&NodeTotals) -> Option<&Calls>) -> Load {
        let mut load = Load::default();
        for (node, counts) in self.nodes.values().filter_map(|node| Some((node, of(node)?))) {
            load.counts.add(*counts);
            let presence = node.present_ms() as f64 / self.period.length_ms() as f64;
            let rate = |count: u64| count as f64 * 1000.0 / node.measured_ms.max(1) as f64 * presence;
            load.rates = load.rates.combine(*counts, |sum, count| sum + rate(count));
        }
        load
    }

    /// The most frequent key of a shard in the nodes' samples of calls.
    pub(crate) fn hottest_key(&self, shard: u32) -> Option<&[u8]> {
        let mut keys: BTreeMap<&[u8], f64> = BTreeMap::new();
        for node in self.nodes.values() {
            for ((_, key), calls) in
                node.hot_keys.range((shard, Vec::new())..).take_while(|((of, _), _)| *of == shard)
            {
                *keys.entry(key).or_default() += calls;
            }
        }
        keys.into_iter().max_by(|a, b| a.1.total_cmp(&b.1)).map(|(key, _)| key)
    }
}
