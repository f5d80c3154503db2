//! The metrics of `kvmon run`.

use std::ops::Deref;

use monitoring::page::Labels;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) probes: Family<Labels, Counter>,
    pub(crate) probe_seconds: Family<Labels, Histogram>,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux traces routes"))]
    pub(crate) hops: Family<Labels, Gauge>,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux traces routes"))]
    pub(crate) route_changes: Family<Labels, Counter>,
    pub(crate) events: Family<Labels, Counter>,
    pub(crate) skipped_rounds: Family<Labels, Counter>,
    pub(crate) wrong_answers: Family<Labels, Counter>,
    pub(crate) step_seconds: Family<Labels, Histogram>,
    pub(crate) replica_seconds: Family<Labels, Histogram>,
}

impl Metrics {
    pub(crate) fn register(registry: &mut Registry) -> Metrics {
        fn add<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
            registry.register(name, help, metric.clone());
            metric
        }
        // From 125 µs to 2 s.
        let times = || {
            Family::<Labels, Histogram>::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.000125, 2.0, 15))
            })
        };
        let r = registry.sub_registry_with_prefix("synod");
        Metrics {
            probes: add(r, "probe", "Probes, by method and result", Family::default()),
            probe_seconds: add(r, "probe_seconds", "Round-trip time of answered probes", times()),
            hops: add(r, "probe_hops", "Length of the last complete route", Family::default()),
            route_changes: add(r, "probe_route_changes", "Changes of the route", Family::default()),
            events: add(r, "canary_events", "Good and bad events of each objective", Family::default()),
            skipped_rounds: add(r, "canary_skipped_rounds", "Rounds on a secondary", Family::default()),
            wrong_answers: add(r, "canary_wrong_answers", "Outdated answers", Family::default()),
            step_seconds: add(r, "canary_seconds", "Duration of a write, read or watch", times()),
            replica_seconds: add(r, "canary_replica_seconds", "Time until a replica has a write", times()),
        }
    }
}

/// A series that exists until this is dropped, so that removed nodes leave nothing behind.
pub(crate) struct Series<M> {
    family: Family<Labels, M>,
    labels: Labels,
    metric: M,
}

impl<M: Clone> Series<M> {
    pub(crate) fn new(family: &Family<Labels, M>, labels: Labels) -> Series<M> {
        Series { metric: family.get_or_create_owned(&labels), family: family.clone(), labels }
    }
}

impl<M> Deref for Series<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.metric
    }
}

impl<M> Drop for Series<M> {
    fn drop(&mut self) {
        self.family.remove(&self.labels);
    }
}
