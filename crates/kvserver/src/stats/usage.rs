//! Counts the calls that this node has executed, by tenant and by shard, and samples their keys.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvstore::command::ShardId;
use parking_lot::Mutex;
use shardmaster::tenants::DEFAULT;
use tokio::time::Instant;
use wire::v1;

use crate::stats::counters::{Loads, count};

/// One call in this many is sampled.
const SAMPLED_ONE_IN: u64 = 64;
/// Maximum number of keys in the sample.
const SAMPLE_MAX: usize = 1024;
/// Maximum length of a key in the sample, in bytes.
const SAMPLED_BYTES_MAX: usize = 256;
/// Maximum number of hot keys in a report.
const HOT_KEYS_MAX: usize = 16;

/// The counters behind `kvctl usage`.
#[derive(Debug, Default)]
pub(crate) struct UsageStats {
    /// For the keys of no tenant.
    pub(crate) default: TenantCounters,
    tenants: Mutex<BTreeMap<String, Arc<TenantCounters>>>,
    pub(crate) shards: Loads,
    pub(crate) keys: KeySample,
    /// Number of times that a collector has stored its samples.
    pub(crate) collections: AtomicU64,
}

/// The counters of a tenant. Those of reads come before those of writes.
#[derive(Debug, Default)]
pub(crate) struct TenantCounters {
    pub(crate) calls: [AtomicU64; 2],
    pub(crate) units: [AtomicU64; 2],
    pub(crate) quota_exceeded: AtomicU64,
    pub(crate) throttled: AtomicU64,
}

impl TenantCounters {
    pub(crate) fn add_call(&self, writes: bool, units: u32) {
        count(&self.calls[usize::from(writes)], 1);
        count(&self.units[usize::from(writes)], units.into());
    }
}

impl UsageStats {
    /// The counters of a tenant. They exist as long as somebody holds them.
    pub(crate) fn of_tenant(&self, name: &str) -> Arc<TenantCounters> {
        self.tenants.lock().entry(name.to_string()).or_default().clone()
    }

    pub(crate) fn forget_removed_tenants(&self) {
        self.tenants.lock().retain(|_, counters| Arc::strong_count(counters) > 1);
    }

    /// The counters of all tenants, and finally those of the default tenant.
    pub(crate) fn by_tenant(&self) -> Vec<v1::TenantCalls> {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let report = |name: &str, counters: &TenantCounters| {
            let [reads, writes] = counters.calls.each_ref().map(load);
            let [read_units, write_units] = counters.units.each_ref().map(load);
            let quota_exceeded = load(&counters.quota_exceeded);
            let throttled = load(&counters.throttled);
            v1::TenantCalls {
                tenant: name.to_string(),
                reads,
                writes,
                read_units,
                write_units,
                quota_exceeded,
                throttled,
            }
        };
        let tenants = self.tenants.lock();
        tenants
            .iter()
            .map(|(name, counters)| report(name, counters))
            .chain([report(DEFAULT, &self.default)])
            .collect()
    }
}

/// A sample of the keys of recent calls. It is only taken while somebody asks for it.
#[derive(Debug, Default)]
pub(crate) struct KeySample {
    is_on: AtomicBool,
    calls: AtomicU64,
    state: Mutex<SampleState>,
}

#[derive(Debug, Default)]
struct SampleState {
    until: Option<Instant>,
    keys: VecDeque<SampledKey>,
}

/// The beginning of a key, and its shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SampledKey(Vec<u8>, ShardId);

impl SampledKey {
    pub(crate) fn new(key: &[u8], shard: ShardId) -> SampledKey {
        SampledKey(key[..key.len().min(SAMPLED_BYTES_MAX)].to_vec(), shard)
    }
}

impl KeySample {
    /// Samples for at least this long from now on.
    pub(crate) fn extend(&self, time: Duration) {
        let mut state = self.state.lock();
        self.end_if_over(&mut state);
        state.until = state.until.max(Some(Instant::now() + time));
        self.is_on.store(true, Ordering::Relaxed);
    }

    /// Whether the next call belongs in the sample. Every 64th would always meet the same key of a cycle, so the choice
    /// follows the golden ratio.
    pub(crate) fn takes_next(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
            && self.calls.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15)
                < u64::MAX / SAMPLED_ONE_IN
    }

    pub(crate) fn add(&self, key: SampledKey) {
        let mut state = self.state.lock();
        state.keys.truncate(SAMPLE_MAX - 1);
        state.keys.push_front(key);
        self.end_if_over(&mut state);
    }

    /// The most frequent keys, and the size of the sample.
    pub(crate) fn hottest(&self) -> (Vec<v1::HotKey>, u32) {
        let mut state = self.state.lock();
        self.end_if_over(&mut state);
        let mut counts: BTreeMap<&SampledKey, u32> = BTreeMap::new();
        for key in &state.keys {
            *counts.entry(key).or_default() += 1;
        }
        let mut counts: Vec<_> = counts.into_iter().filter(|(_, calls)| *calls > 1).collect();
        counts.sort_by_key(|(_, calls)| std::cmp::Reverse(*calls));
        let hot = counts.into_iter().take(HOT_KEYS_MAX);
        let hot = hot.map(|(SampledKey(key, shard), calls)| v1::HotKey {
            key: key.clone().into(),
            shard: shard.0.into(),
            calls,
        });
        (hot.collect(), state.keys.len() as u32)
    }

    fn end_if_over(&self, state: &mut SampleState) {
        if state.until.is_none_or(|until| until < Instant::now()) {
            *state = SampleState::default();
            self.is_on.store(false, Ordering::Relaxed);
        }
    }
}
