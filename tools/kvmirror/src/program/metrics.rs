//! The metrics of `kvmirror run`.

use std::sync::atomic::{AtomicU64, Ordering};

use kvmirror::{Error, Event};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

#[derive(Default)]
pub(crate) struct Metrics {
    active: Gauge,
    rounds: Counter,
    round_seconds: Counter<f64, AtomicU64>,
    records: Counter,
    bytes: Counter,
    comparisons: Counter,
    errors: Counter,
    /// 0 until the secondary is known to have a copy.
    synced_ms: AtomicU64,
}

impl Metrics {
    pub(crate) fn record(&self, event: &Event<'_>) {
        match event {
            Event::Reading(_) => {
                self.active.set(1);
            }
            Event::Round { totals, took, .. } => {
                self.rounds.inc();
                self.round_seconds.inc_by(took.as_secs_f64());
                self.records.inc_by(totals.records);
                self.bytes.inc_by(totals.bytes);
                self.comparisons.inc_by(totals.comparisons);
            }
            Event::Synced(ms) => self.synced_ms.store(*ms, Ordering::Relaxed),
            Event::Retrying(error) => {
                self.active.set(0);
                self.errors.inc_by(u64::from(!matches!(error, Error::Displaced)));
            }
            Event::Changing(..) | Event::Read(_) => {}
        }
    }

    /// The metrics at this wall-clock time.
    pub(crate) fn registry(&self, now_ms: u64) -> Registry {
        let mut registry = monitoring::process::registry();
        let own = registry.sub_registry_with_prefix("synod_mirror");
        own.register("active", "Whether this process runs the rounds", self.active.clone());
        own.register("rounds", "Installed rounds", self.rounds.clone());
        own.register("round_seconds", "Duration of these rounds", self.round_seconds.clone());
        own.register("records", "Records and changes in these rounds", self.records.clone());
        own.register("bytes", "Size of these records and changes", self.bytes.clone());
        own.register("comparisons", "Shards that were compared for lack of a base", self.comparisons.clone());
        own.register("errors", "Failed attempts", self.errors.clone());
        let synced_ms = self.synced_ms.load(Ordering::Relaxed);
        if synced_ms > 0 {
            let lag = ConstGauge::new(now_ms.saturating_sub(synced_ms) as f64 / 1e3);
            own.register("lag_seconds", "Age of the secondary's data", lag);
        }
        registry
    }
}
