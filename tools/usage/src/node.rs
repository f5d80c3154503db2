//! Adds up the differences between the answers of one node. Counters bridge a gap within a boot, but peaks don't: such
//! time is *measured*, and not *covered*.

use std::collections::BTreeMap;
use std::ops::Range;

use wire::v1::{TenantCalls, UsageResponse};

use crate::counters::Calls;
use crate::timeline::{POINTS, Period};

/// Minimum time over which a peak of busy time is taken. Two collectors may ask within a millisecond.
const PEAK_MS_MIN: f64 = 30_000.0;
/// Maximum number of hot keys that are remembered.
const HOT_KEYS_MAX: usize = 2048;

/// The totals of a node.
#[derive(Debug, Default)]
pub(crate) struct NodeTotals {
    /// The time in which it belonged to the cluster.
    pub(crate) present: Range<i64>,
    pub(crate) last: Option<UsageResponse>,
    last_ms: i64,
    pub(crate) measured_ms: i64,
    pub(crate) covered_ms: i64,
    pub(crate) restarts: u64,
    /// Number of samples without its answer.
    pub(crate) silences: u64,
    pub(crate) busy_ms: f64,
    busy_peak: f64,
    /// The busy time and the whole time since the last peak was taken, in ms.
    window: (f64, f64),
    /// The highest share of `limits.state`.
    pub(crate) memory_peak: Option<f64>,
    /// Each tenant's share of `limits.state`, multiplied by its time.
    pub(crate) memory_ms: BTreeMap<String, f64>,
    pub(crate) tenants: BTreeMap<String, Calls>,
    pub(crate) shards: BTreeMap<u32, Calls>,
    pub(crate) groups: BTreeMap<u32, Calls>,
    /// Estimated calls by shard and key.
    pub(crate) hot_keys: BTreeMap<(u32, Vec<u8>), f64>,
    pub(crate) points: Vec<Point>,
}

/// The covered time within a point of the charts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Point {
    pub(crate) ms: f64,
    pub(crate) busy_ms: f64,
    pub(crate) state_bytes: u64,
    /// Calls by tenant.
    pub(crate) calls: BTreeMap<String, Calls<f64>>,
}

impl NodeTotals {
    pub(crate) fn new(ms: i64) -> NodeTotals {
        NodeTotals { present: ms..ms, points: vec![Point::default(); POINTS], ..NodeTotals::default() }
    }

    /// Adds the next answer, or the lack of one. `owners` has the group of each shard.
    pub(crate) fn add(
        &mut self,
        ms: i64,
        answer: Option<&UsageResponse>,
        period: &Period,
        owners: &BTreeMap<u32, u32>,
    ) {
        self.present.end = ms;
        self.silences += u64::from(answer.is_none());
        // Two collectors may reach the nodes in different orders.
        let is_new = |now: &&UsageResponse| {
            self.last.as_ref().is_none_or(|last| (last.boot, last.uptime_ms) < (now.boot, now.uptime_ms))
        };
        let Some(now) = answer.filter(is_new) else { return };
        if now.state_bytes_max > 0 {
            let share = state_bytes(now) as f64 / now.state_bytes_max as f64;
            self.memory_peak = Some(share.max(self.memory_peak.unwrap_or(0.0)));
        }
        let started_ms = ms - now.uptime_ms as i64;
        let last_ms = std::mem::replace(&mut self.last_ms, ms);
        // All counters are 0 when a node starts.
        let (from_ms, before) = match self.last.replace(now.clone()) {
            Some(last) if last.boot == now.boot => (last_ms, last),
            Some(last) => {
                self.restarts += now.boot - last.boot;
                (started_ms.max(last_ms), UsageResponse::default())
            }
            None if started_ms > period.start_ms => (started_ms, UsageResponse::default()),
            None => return,
        };
        self.present.start = self.present.start.min(from_ms);
        self.measured_ms += ms - from_ms;
        self.add_load(&before, now, from_ms..ms, period);
        self.add_memory(now, (ms - from_ms) as f64);
        let calls = self.add_shards(&before, now, owners);
        self.add_hot_keys(now, calls);
    }

    pub(crate) fn present_ms(&self) -> i64 {
        self.present.end - self.present.start
    }

    pub(crate) fn coverage(&self) -> f64 {
        self.covered_ms as f64 / self.present_ms().max(1) as f64
    }

    /// The mean share of time in which its thread was busy.
    pub(crate) fn busy_mean(&self) -> Option<f64> {
        (self.measured_ms > 0).then(|| (self.busy_ms / self.measured_ms as f64).min(1.0))
    }

    pub(crate) fn busy_peak(&self) -> Option<f64> {
        Some(self.busy_peak.max(self.busy_mean()?).min(1.0))
    }

    fn add_load(&mut self, before: &UsageResponse, now: &UsageResponse, time: Range<i64>, period: &Period) {
        let length_ms = time.end - time.start;
        let busy_ms = now.busy_us.saturating_sub(before.busy_us) as f64 / 1000.0;
        self.busy_ms += busy_ms;
        self.window = (self.window.0 + busy_ms, self.window.1 + length_ms as f64);
        if self.window.1 >= PEAK_MS_MIN {
            let (busy_ms, ms) = std::mem::take(&mut self.window);
            self.busy_peak = self.busy_peak.max(busy_ms / ms);
        }
        let earlier: BTreeMap<_, _> = before.calls.iter().map(|it| (&it.tenant, counters(it))).collect();
        let calls: Vec<_> = now
            .calls
            .iter()
            .map(|it| (&it.tenant, growth(earlier.get(&it.tenant), counters(it))))
            .filter(|(_, calls)| *calls != Calls::default())
            .collect();
        for &(tenant, calls) in &calls {
            self.tenants.entry(tenant.clone()).or_default().add(calls);
        }
        if !(1..=period.step_ms_max).contains(&length_ms) {
            return;
        }
        self.covered_ms += length_ms;
        for (point, ms) in period.overlaps(time) {
            let point = &mut self.points[point];
            let part = ms / length_ms as f64;
            point.ms += ms;
            point.busy_ms += busy_ms * part;
            point.state_bytes = point.state_bytes.max(state_bytes(now));
            for &(tenant, calls) in &calls {
                let sums = point.calls.entry(tenant.clone()).or_default();
                *sums = sums.combine(calls, |sum, count| sum + count as f64 * part);
            }
        }
    }

    /// Tenants share the memory of a replica by their bytes.
    fn add_memory(&mut self, now: &UsageResponse, ms: f64) {
        let capacity = now.state_bytes_max.max(state_bytes(now)) as f64;
        for replica in now.replicas.iter().filter(|_| now.state_bytes_max > 0) {
            let bytes: f64 = replica.tenants.iter().map(|tenant| tenant.bytes as f64).sum();
            let per_byte = ms * replica.state_bytes as f64 / capacity / bytes.max(1.0);
            for tenant in &replica.tenants {
                *self.memory_ms.entry(tenant.tenant.clone()).or_default() += tenant.bytes as f64 * per_byte;
            }
        }
    }

    /// Returns the number of calls.
    fn add_shards(
        &mut self,
        before: &UsageResponse,
        now: &UsageResponse,
        owners: &BTreeMap<u32, u32>,
    ) -> f64 {
        let counters = |reads, writes| Calls { reads, writes, ..Calls::default() };
        let earlier: BTreeMap<_, _> =
            before.shards.iter().map(|it| (it.shard, counters(it.reads, it.writes))).collect();
        let mut sum = 0.0;
        for shard in &now.shards {
            let calls = growth(earlier.get(&shard.shard), counters(shard.reads, shard.writes));
            self.shards.entry(shard.shard).or_default().add(calls);
            if let Some(group) = owners.get(&shard.shard) {
                self.groups.entry(*group).or_default().add(calls);
            }
            sum += calls.reads as f64 + calls.writes as f64;
        }
        sum
    }

    fn add_hot_keys(&mut self, now: &UsageResponse, calls: f64) {
        for hot in now.hot_keys.iter().filter(|_| calls > 0.0) {
            let share = f64::from(hot.calls) / f64::from(now.sampled_calls.max(1));
            *self.hot_keys.entry((hot.shard, hot.key.to_vec())).or_default() += calls * share;
        }
        if self.hot_keys.len() > HOT_KEYS_MAX {
            let mut keys = Vec::from_iter(std::mem::take(&mut self.hot_keys));
            keys.sort_by(|a, b| b.1.total_cmp(&a.1));
            self.hot_keys.extend(keys.into_iter().take(HOT_KEYS_MAX / 2));
        }
    }
}

/// The memory that counts towards `limits.state`.
pub(crate) fn state_bytes(node: &UsageResponse) -> u64 {
    node.replicas.iter().map(|replica| replica.state_bytes).fold(0, u64::saturating_add)
}

fn counters(calls: &TenantCalls) -> Calls {
    let TenantCalls { reads, writes, read_units, write_units, quota_exceeded, throttled, .. } = *calls;
    Calls { reads, writes, read_units, write_units, quota_exceeded, throttled }
}

/// If a counter has fallen, its tenant was removed and added, and all have begun at 0 again.
fn growth(before: Option<&Calls>, now: Calls) -> Calls {
    let before = before.filter(|before| now.combine(**before, u64::max) == now);
    before.map_or(now, |before| now.combine(*before, |now, before| now - before))
}
