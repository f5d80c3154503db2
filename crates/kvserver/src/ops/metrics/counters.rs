//! The counters and histograms of calls, which a node reports even if its replicas don't answer.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use daemon::metrics::histogram;
use monitoring::page::{Counter, Gauge, Page, label};

use crate::stats::Stats;
use crate::stats::calls::{Operation, ResultCode};
use crate::stats::counters::Traffic;

pub(super) fn write(page: &mut Page<'_>, stats: &Stats) -> fmt::Result {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    for (name, help, counter) in counters(&stats.traffic).into_iter().chain(stats.outcomes.all()) {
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
    page.family(
        "call_seconds",
        "Time that the node took to answer a client's call, for executed calls",
        times,
    )
}

fn counters(port: &Traffic) -> [(&'static str, &'static str, &AtomicU64); 14] {
    [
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
        ("batch_calls", "Calls of Kv.Batch", &port.batch_calls),
        ("batch_operations", "Operations in calls of Kv.Batch", &port.batch_operations),
        ("forwarded_calls", "Calls of clients that other nodes forwarded to this one", &port.forwarded_calls),
        ("forward_messages", "Messages that carried the forwarded calls", &port.forward_messages),
        ("group_calls", "Calls to other groups about transactions", &port.group_calls),
        ("group_entries", "Entries in the calls to other groups", &port.group_entries),
    ]
}
