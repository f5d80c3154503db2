//! The HTTP port, with metrics and probes.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use monitoring::page::{self, Counter, Gauge, Page, label};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tokio::net::TcpListener;

use crate::gateway::Gateway;
use crate::passwords::NO_USERS;

pub(crate) fn serve(listener: TcpListener, gateway: Arc<Gateway>) {
    let mut registry = monitoring::process::registry();
    registry.register_collector(Box::new(Metrics(gateway.clone())));
    let registry = Arc::new(registry);
    let metrics = move |headers: &_| page::respond(&registry, headers);
    let pages = page::of_server("kvredis", metrics, move || check_ready(&gateway));
    tokio::spawn(axum::serve(listener, pages).into_future());
}

/// A gateway with wrong settings must not replace one that works. A later outage affects all gateways alike, and their
/// clients should wait for its end on their connections.
fn check_ready(gateway: &Gateway) -> Result<(), String> {
    if gateway.serves_nobody.load(Relaxed) {
        return Err(NO_USERS.to_owned());
    }
    if gateway.has_reached_cluster.load(Relaxed) {
        return Ok(());
    }
    Err(gateway.health.lock().problem.clone().unwrap_or_default())
}

struct Metrics(Arc<Gateway>);

impl fmt::Debug for Metrics {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Metrics")
    }
}

impl Collector for Metrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Gateway { stats, budget, health, .. } = &*self.0;
        let stats = stats.lock().clone();
        let mut page = Page(encoder);
        let is_up = u64::from(health.lock().problem.is_none());
        page.metric(
            "kvredis_cluster_up",
            "Whether all groups of the cluster have answered the last check",
            Gauge(is_up),
        )?;
        page.metric("kvredis_connections", "Open connections", Gauge(stats.connections as u64))?;
        page.metric("kvredis_rejected_connections", "Connections above the limit", Counter(stats.rejected))?;
        let commands =
            stats.commands.iter().map(|(name, count)| (vec![label("command", name)], Counter(*count)));
        page.family("kvredis_commands", "Commands of clients", commands)?;
        let errors = stats.errors.iter().map(|(code, count)| (vec![label("code", code)], Counter(*count)));
        page.family("kvredis_errors", "Error replies", errors)?;
        page.metric("kvredis_rounds", "Attempts to read, compute and commit", Counter(stats.rounds))?;
        page.metric("kvredis_conflicts", "Attempts whose keys had changed", Counter(stats.conflicts))?;
        page.metric(
            "kvredis_mispredictions",
            "Conflicts of attempts with predicted values",
            Counter(stats.mispredictions),
        )?;
        let reads = [("linearizable", stats.quorum_reads), ("lease", stats.lease_reads)];
        let reads = reads.into_iter().map(|(kind, count)| (vec![label("consistency", kind)], Counter(count)));
        page.family("kvredis_reads", "Reads of keys and pages", reads)?;
        page.metric("kvredis_transactions", "Transactions of commands", Counter(stats.transactions))?;
        page.metric(
            "kvredis_blocked_connections",
            "Connections that wait for an element",
            Gauge(stats.blocked),
        )?;
        page.metric(
            "kvredis_dropped_subscribers",
            "Subscribers that missed a message",
            Counter(stats.dropped_subscribers),
        )?;
        page.metric(
            "kvredis_evicted_keys",
            "Keys that were evicted because the cluster or a tenant was full",
            Counter(stats.evicted_keys),
        )?;
        page.metric("kvredis_sweeps", "Complete passes of the sweeper", Counter(stats.sweeps))?;
        page.metric("kvredis_swept_pages", "Pages that the sweeper deleted", Counter(stats.swept_pages))?;
        page.metric(
            "kvredis_redelivered",
            "Elements that returned to their lists",
            Counter(stats.redelivered),
        )?;
        page.metric("kvredis_buffer_bytes", "Size of buffers and caches", Gauge(budget.used() as u64))?;
        page.metric("kvredis_buffer_limit_bytes", "The value of --memory", Gauge(budget.limit as u64))
    }
}
