//! The counters of the runtime and the ports, which a node reports even if its replicas don't answer.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use monitoring::page::{Counter, Histogram, Page};
use runtime::api::Counters;

use crate::ports::context::PortContext;

pub(super) fn write(page: &mut Page<'_>, node: &Counters, ports: &PortContext) -> fmt::Result {
    for (name, help, counter) in counters(node, ports) {
        page.metric(name, help, Counter(counter.load(Ordering::Relaxed)))?;
    }
    page.metric(
        "commit_seconds",
        "Time from proposing a batch until it was chosen",
        histogram(&node.commit_times),
    )?;
    page.metric("sync_seconds", "Time to write and sync a frame of the log", histogram(&node.sync_times))
}

/// Converts durations to a metric.
pub fn histogram(times: &runtime::histogram::Histogram) -> Histogram {
    Histogram { sum: times.sum(), buckets: times.buckets() }
}

fn counters<'a>(
    node: &'a Counters,
    ports: &'a PortContext,
) -> [(&'static str, &'static str, &'a AtomicU64); 22] {
    let closed = &ports.closed;
    let audit = &ports.security.audit;
    [
        ("access_refusals", "Connections and calls refused by TLS or access control", &audit.refusals),
        ("audit_suppressed", "Repeated or excess lines left out of the audit log", &audit.suppressed),
        ("batches", "Batches proposed by leaders on this node", &node.batches),
        ("requests", "Requests in the proposed batches", &node.requests),
        ("applied", "Log slots applied by replicas on this node", &node.applied),
        ("lease_reads", "Reads answered under a lease", &node.lease_reads),
        ("quorum_reads", "Reads confirmed by a round of heartbeats", &node.quorum_reads),
        (
            "follower_reads",
            "Reads answered by a follower, after a question to its leader",
            &node.follower_reads,
        ),
        (
            "stale_reads",
            "Stale reads, including the node's own reads of the cluster's state",
            &node.stale_reads,
        ),
        ("refused", "Calls refused by the node", &node.refused),
        ("syncs", "Frames of the log synced", &node.syncs),
        ("log_written_bytes", "Bytes written to the log", &node.log_bytes),
        ("sent", "Messages sent to other nodes", &node.sent),
        ("received", "Messages received from other nodes", &node.received),
        (
            "dropped",
            "Messages to other nodes dropped because there was no connection, or its queue was full (limits.outbox)",
            &node.dropped,
        ),
        ("elected", "Times that a replica on this node became leader", &node.elected),
        ("checkpoints", "Checkpoints completed", &node.checkpoints),
        ("checkpoint_failures", "Checkpoints abandoned", &node.checkpoint_failures),
        ("snapshots", "Snapshots installed from another node", &node.snapshots),
        (
            "connections_refused",
            "Connections refused because limits.connections was reached",
            &closed.refused,
        ),
        ("connections_silent", "Connections closed because the client sent nothing", &closed.silent),
        (
            "connections_idle",
            "Connections closed to admit another client, or to free memory for another client",
            &closed.idle,
        ),
    ]
}
