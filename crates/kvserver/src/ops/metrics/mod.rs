//! Collects the metrics of a node for one scrape. Nothing is global, since several nodes can run in one process.

mod cluster;
mod counters;

use std::sync::Arc;
use std::time::Duration;

use daemon::ports::context::PortContext;
use monitoring::page::Gauge;
use prometheus_client::registry::Registry;
use runtime::api::NodeStatus;
use tokio::time::timeout;

use crate::extensions::{Feeds, write_tenant_calls};
use crate::ops::metrics::cluster::{ClusterView, MoveAges};
use crate::stats::Stats;

/// Maximum time for reading the states of the replicas.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The sources of a node's metrics.
#[derive(Clone)]
pub(crate) struct Metrics {
    feeds: Arc<Feeds>,
    stats: Arc<Stats>,
    ports: Arc<PortContext>,
    moves: Arc<MoveAges>,
}

impl Metrics {
    pub(crate) fn new(feeds: Arc<Feeds>, stats: Arc<Stats>, ports: Arc<PortContext>) -> Metrics {
        Metrics { feeds, stats, ports, moves: Arc::default() }
    }

    /// Returns all metrics. Without a status, those of the replicas and the cluster are left out.
    pub(crate) async fn collect(&self, status: Option<NodeStatus>, is_ready: bool) -> Registry {
        let cluster = match &status {
            Some(status) => {
                timeout(READ_TIMEOUT, ClusterView::read(&self.feeds.context, status, &self.moves)).await.ok()
            }
            None => None,
        };
        let Metrics { feeds, stats, ports, .. } = self.clone();
        daemon::metrics::registry(move |page| {
            daemon::metrics::write(page, feeds.context.node.counters(), &ports, status.as_ref(), is_ready)?;
            page.metric("watchers", "Open watches", Gauge(feeds.watcher_count() as u64))?;
            counters::write(page, &stats)?;
            write_tenant_calls(page, &stats.usage)?;
            cluster.as_ref().map_or(Ok(()), |cluster| cluster.write(page))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeNode;
    use crate::stats::counters::count;

    #[tokio::test(start_paused = true)]
    async fn counters_and_gauges_of_each_group_are_reported() {
        let node = Arc::new(FakeNode::default());
        let parts = FakeNode::parts(&node, |_| {});
        count(&parts.stats.traffic.calls, 3);
        let encode = async |status| {
            let mut text = String::new();
            prometheus_client::encoding::text::encode(
                &mut text,
                &parts.metrics().collect(status, true).await,
            )
            .unwrap();
            text
        };
        let text = encode(parts.context.status().await).await;
        let lines = [
            "synod_calls_total 3",
            "synod_replica_applied_end{group=\"2\"} 9",
            "synod_node_ok 1",
            "synod_sync_seconds_bucket{le=\"+Inf\"} 0",
            "synod_replica_log_time_seconds{group=\"2\"} 5",
            "synod_state_bytes 400",
            "synod_state_limit_bytes 1000",
            "# EOF",
        ];
        lines.iter().for_each(|line| assert!(text.contains(line), "{line} isn't in\n{text}"));
        let without = encode(None).await;
        assert!(without.contains("synod_calls_total 3"));
        assert!(!without.contains("replica_applied_end"));
    }
}
