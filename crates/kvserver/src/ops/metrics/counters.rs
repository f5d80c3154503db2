//! The counters and histograms, which a node reports even if its replicas don't answer.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use monitoring::page::{Counter, Gauge, Histogram, Page, label};
use runtime::api::Counters;

use crate::ports::context::PortContext;
use crate::stats::Stats;
use crate::stats::calls::{Operation, ResultCode};

pub(super) fn write(page: &mut Page<'_>, node: &Counters, stats: &Stats, ports: &PortContext) -> fmt::Result {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    for (name, help, counter) in counters(node, stats, ports).into_iter().chain(stats.outcomes.all()) {
        page.metric(name, help, Counter(load(counter)))?;
    }
    let help = "Calls that weren't traced because more than 100 per second asked for it";
    page.metric("traces_dropped", help, Counter(load(&stats.spans.calls_dropped)))?;
    let open = load(&stats.traffic.streams_opened).saturating_sub(load(&stats.traffic.streams_closed));
    page.metric("streams_open", "Open client streams", Gauge(open))?;

    // Series begin at 0, or Prometheus would miss their first increase.
    let calls = Operation::ALL.into_iter().flat_map(|op| {
        ResultCode::ALL.map(|code| {
            (vec![label("op", op.name()), label("code", code.name())], Counter(stats.calls.count(op, code)))
        })
    });
    page.family("client_calls", "Calls of clients, by operation and result", calls)?;
    let times = Operation::ALL.map(|op| (vec![label("op", op.name())], histogram(stats.calls.times(op))));
    page.family("call_seconds", "Time until an executed call of a client had its answer", times)?;
    page.metric(
        "commit_seconds",
        "Time from proposing a batch until it was chosen",
        histogram(&node.commit_times),
    )?;
    page.metric("sync_seconds", "Time to write and sync a frame of the log", histogram(&node.sync_times))
}

fn histogram(times: &runtime::histogram::Histogram) -> Histogram {
    Histogram { sum: times.sum(), buckets: times.buckets() }
}

fn counters<'a>(
    node: &'a Counters,
    stats: &'a Stats,
    ports: &'a PortContext,
) -> [(&'static str, &'static str, &'a AtomicU64); 31] {
    let (port, closed, audit) = (&stats.traffic, &ports.closed, &ports.security.audit);
    [
        ("access_refusals", "Connections and calls refused by TLS or access control", &audit.refusals),
        ("audit_suppressed", "Repeated or excess lines left out of the audit log", &audit.suppressed),
        ("batches", "Batches proposed by leaders on this node", &node.batches),
        ("requests", "Requests in the proposed batches", &node.requests),
        ("applied", "Log slots applied by replicas on this node", &node.applied),
        ("lease_reads", "Reads answered under a lease", &node.lease_reads),
        ("quorum_reads", "Reads confirmed by a round of heartbeats", &node.quorum_reads),
        (
            "stale_reads",
            "Stale reads, including those with which the node follows the state of its cluster",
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
