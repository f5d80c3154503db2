//! The metrics of a node in the formats of Prometheus. Each node has a registry of its own, since several
//! nodes can run in one process.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use runtime::api::{Health, NodeStatus, ReplicaStatus};
use security::Security;
use security::settings::Port;

use crate::node::Node;
use crate::ports::context::PortContext;
use crate::stats::Stats;

/// The registry of a node.
pub(crate) struct Metrics {
    registry: Registry,
    status: Arc<Mutex<Option<NodeStatus>>>,
}

struct NodeCollector {
    node: Arc<dyn Node>,
    stats: Arc<Stats>,
    ports: Arc<PortContext>,
    /// The current status; `None` if the node didn't answer.
    status: Arc<Mutex<Option<NodeStatus>>>,
}

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeCollector")
    }
}

impl Metrics {
    pub(crate) fn new(node: Arc<dyn Node>, stats: Arc<Stats>, ports: Arc<PortContext>) -> Metrics {
        let status = Arc::new(Mutex::new(None));
        let mut registry = Registry::with_prefix("synod");
        registry.register_collector(Box::new(NodeCollector { node, stats, ports, status: status.clone() }));
        Metrics { registry, status }
    }

    /// Encodes all metrics. Without a status, those of the replicas are left out.
    ///
    /// # Errors
    /// Never in practice, since the text is written to memory.
    pub(crate) fn encode(&self, status: Option<NodeStatus>) -> Result<String, fmt::Error> {
        *self.status.lock() = status;
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

/// A gauge of each replica.
type OfReplica = fn(&ReplicaStatus) -> u64;

const REPLICA_GAUGES: &[(&str, &str, OfReplica)] = &[
    ("replica_leads", "Whether this replica leads its group", |r| u64::from(r.leads)),
    ("replica_has_leader", "Whether this replica knows a leader", |r| u64::from(r.leader.is_some())),
    ("replica_promised_round", "Round of the ballot that this replica has promised", |r| r.promised.round),
    ("replica_chosen_end", "First slot after the chosen prefix of the log", |r| r.chosen_end.0),
    ("replica_applied_end", "First slot that this replica hasn't applied", |r| r.applied_end.0),
    ("replica_compacted_end", "First slot of the log that is still in memory", |r| r.compacted_end.0),
    ("replica_durable_end", "First slot that the checkpoint on disk doesn't contain", |r| r.durable_end.0),
    ("replica_log_bytes", "Size of the log entries in memory", |r| r.log_bytes),
    ("replica_state_bytes", "Size of the data of this replica", |r| r.state_bytes),
];

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (name, help, counter) in self.counters().into_iter().chain(self.stats.outcomes.all()) {
            let counter = ConstCounter::new(counter.load(Ordering::Relaxed));
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        encode_security(&mut encoder, &self.ports.security)?;
        let status = self.status.lock();
        let streams = &self.stats.traffic;
        let open = streams.streams_opened.load(Ordering::Relaxed);
        let open = open.saturating_sub(streams.streams_closed.load(Ordering::Relaxed));
        gauge(&mut encoder, "streams_open", "Open client streams", open)?;
        gauge(&mut encoder, "memory_bytes", "Resident memory of the process", memory_bytes())?;
        let Some(status) = status.as_ref() else { return Ok(()) };
        gauge(
            &mut encoder,
            "node_ok",
            "Whether the node votes, serves, and has room for more data",
            u64::from(status.health == Health::Ok),
        )?;
        gauge(&mut encoder, "boot", "Number of starts with this data directory", status.boot)?;
        let uptime = ConstGauge::new(seconds(status.uptime_ms));
        let help = "Time since the node started";
        uptime.encode(encoder.encode_descriptor("uptime_seconds", help, None, MetricType::Gauge)?)?;
        gauge(&mut encoder, "log_disk_bytes", "Size of the log on disk", status.log_disk_bytes)?;
        if let Some(limit) = status.state_bytes_max {
            let used: u64 = status.replicas.iter().map(|replica| replica.state_bytes).sum();
            gauge(&mut encoder, "state_bytes", "Size of the data of all replicas on this node", used)?;
            gauge(
                &mut encoder,
                "state_limit_bytes",
                "Size of the data at which the node refuses writes (limits.state)",
                limit,
            )?;
        }
        for (name, help, value) in REPLICA_GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for replica in &status.replicas {
                let labels = [("group", replica.group.0)];
                as_gauge(value(replica)).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Log time: the clock of the group, as recorded in its log";
        let mut family =
            encoder.encode_descriptor("replica_log_time_seconds", help, None, MetricType::Gauge)?;
        for replica in &status.replicas {
            let labels = [("group", replica.group.0)];
            ConstGauge::new(seconds(replica.log_time)).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

fn encode_security(encoder: &mut DescriptorEncoder<'_>, security: &Security) -> Result<(), fmt::Error> {
    let loaded = security.loaded();
    let help = "Reloads that changed certificates, modes or users";
    let reloads = encoder.encode_descriptor("security_reloads", help, None, MetricType::Counter)?;
    ConstCounter::new(security.reloads()).encode(reloads)?;
    let help =
        "Whether the node keeps its old certificates, modes and users because it can't load the new ones";
    gauge(encoder, "security_reload_failed", help, u64::from(security.reload_error().is_some()))?;

    let help = "Open connections without TLS";
    let mut family = encoder.encode_descriptor("plain_connections", help, None, MetricType::Gauge)?;
    for port in Port::ALL {
        as_gauge(security.plain_connections(port) as u64)
            .encode(family.encode_family(&[("port", port.name())])?)?;
    }
    if !loaded.certificates().is_empty() {
        let help = "Time at which the first certificate of a file expires";
        let mut family = encoder.encode_descriptor(
            "certificate_expiry_timestamp_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (key, certificates) in loaded.certificates() {
            if let Some(expiry_s) = certificates.expiry_s() {
                as_gauge(expiry_s).encode(family.encode_family(&[("file", *key)])?)?;
            }
        }
    }
    if let Some(fingerprint) = loaded.access_fingerprint() {
        let help = "Always 1; the label identifies the access file in use";
        let mut family = encoder.encode_descriptor("access_file_info", help, None, MetricType::Gauge)?;
        as_gauge(1).encode(family.encode_family(&[("fingerprint", fingerprint)])?)?;
    }
    Ok(())
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

fn as_gauge(value: u64) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

fn gauge(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> Result<(), fmt::Error> {
    as_gauge(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
}

impl NodeCollector {
    fn counters(&self) -> [(&'static str, &'static str, &AtomicU64); 30] {
        let node = self.node.counters();
        let port = &self.stats.traffic;
        let closed = &self.ports.closed;
        let audit = &self.ports.security.audit;
        [
            ("access_refusals", "Connections and calls refused by TLS or access control", &audit.refusals),
            ("audit_suppressed", "Repeated or excess lines left out of the audit log", &audit.suppressed),
            ("batches", "Batches proposed by leaders on this node", &node.batches),
            ("requests", "Requests in the proposed batches", &node.requests),
            ("applied", "Log slots applied by replicas on this node", &node.applied),
            ("lease_reads", "Reads answered under a lease", &node.lease_reads),
            ("quorum_reads", "Reads confirmed by a round of heartbeats", &node.quorum_reads),
            ("stale_reads", "Stale reads, answered from the applied state of a replica", &node.stale_reads),
            ("refused", "Calls refused by the node", &node.refused),
            ("syncs", "Frames of the log synced", &node.syncs),
            ("log_written_bytes", "Bytes written to the log", &node.log_bytes),
            ("sent", "Messages sent to other nodes", &node.sent),
            ("received", "Messages received from other nodes", &node.received),
            (
                "dropped",
                "Messages to other nodes dropped because their queue was full (limits.outbox)",
                &node.dropped,
            ),
            ("elected", "Times that a replica on this node became leader", &node.elected),
            ("checkpoints", "Checkpoints completed", &node.checkpoints),
            ("snapshots", "Snapshots installed from another node", &node.snapshots),
            ("streams_opened", "Client streams opened", &port.streams_opened),
            ("streams_closed", "Client streams closed", &port.streams_closed),
            (
                "streams_too_slow",
                "Client streams closed because the client didn't read its replies",
                &port.streams_too_slow,
            ),
            ("frames_received", "Frames with calls received on client streams", &port.frames_received),
            ("frames_sent", "Frames with replies sent on client streams", &port.frames_sent),
            ("calls", "Calls on streams", &port.calls),
            (
                "calls_rejected",
                "Calls on client streams rejected before they reached a replica",
                &port.calls_rejected,
            ),
            ("unary_calls", "Unary gRPC calls", &port.unary_calls),
            ("group_calls", "Calls to other groups about transactions", &port.group_calls),
            ("group_entries", "Entries in the calls to other groups", &port.group_entries),
            (
                "connections_refused",
                "Connections refused because limits.connections was reached",
                &closed.refused,
            ),
            ("connections_silent", "Connections closed because the client sent nothing", &closed.silent),
            (
                "connections_idle",
                "Connections closed because other clients needed their place or memory",
                &closed.idle,
            ),
        ]
    }
}

/// Memory of this process, in bytes; 0 if it is unknown.
pub(crate) fn memory_bytes() -> u64 {
    memory_stats::memory_stats().map_or(0, |stats| stats.physical_mem as u64)
}

/// Converts metrics from OpenMetrics, which the library writes, to the text format of Prometheus (version
/// 0.0.4). There, the description of a counter uses the full name, with `_total`.
pub(crate) fn as_text_format(text: &str) -> String {
    let mut converted = String::with_capacity(text.len() + 1024);
    let mut help = None;
    for line in text.lines() {
        if let Some(described) = line.strip_prefix("# HELP ") {
            help = described.split_once(' ');
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
        {
            let suffix = if kind == "counter" { "_total" } else { "" };
            if let Some((_, words)) = help.take() {
                converted += &format!("# HELP {name}{suffix} {words}\n");
            }
            converted += &format!("# TYPE {name}{suffix} {kind}\n");
        } else if !line.starts_with('#') {
            converted += line;
            converted.push('\n');
        }
    }
    converted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{FakeNode, run};
    use crate::stats::counters::count;

    #[test]
    fn counters_are_described_by_their_full_name() {
        let open = "# HELP synod_calls Calls on streams.\n# TYPE synod_calls counter\nsynod_calls_total 3\n\
                    # HELP synod_boot Starts.\n# TYPE synod_boot gauge\n# UNIT synod_boot x\nsynod_boot 1\n# EOF\n";
        let text = "# HELP synod_calls_total Calls on streams.\n# TYPE synod_calls_total counter\nsynod_calls_total 3\n\
                    # HELP synod_boot Starts.\n# TYPE synod_boot gauge\nsynod_boot 1\n";
        assert_eq!(as_text_format(open), text);
    }

    #[test]
    fn memory_is_reported_in_bytes() {
        let touched = std::hint::black_box(vec![1_u8; 16 << 20]);
        assert!((touched.len() as u64..64 << 30).contains(&memory_bytes()));
    }

    #[test]
    fn counters_and_gauges_of_each_group_are_told() {
        let node = Arc::new(FakeNode::default());
        let parts = FakeNode::parts(&node, |_| {});
        count(&parts.stats.traffic.calls, 3);
        let metrics = parts.metrics();
        let text = metrics.encode(run(parts.context.status())).unwrap();
        let lines = [
            "synod_calls_total 3",
            "synod_replica_applied_end{group=\"2\"} 9",
            "synod_node_ok 1",
            "synod_replica_log_time_seconds{group=\"2\"} 5",
            "synod_state_bytes 400",
            "synod_state_limit_bytes 1000",
            "# EOF",
        ];
        lines.iter().for_each(|line| assert!(text.contains(line), "{line} isn't in\n{text}"));
        let without = metrics.encode(None).unwrap();
        assert!(without.contains("synod_calls_total 3") && !without.contains("replica_applied_end"));
    }
}
