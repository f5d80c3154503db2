//! The metrics that come from the status of the node and its replicas.

use std::fmt;

use monitoring::page::{Counter, Gauge, Page, label};
use runtime::api::{Health, NodeStatus, ReplicaStatus};

const CONDITIONS: [(&str, Health); 6] = [
    ("not_voting", Health::NotVoting),
    ("first_start", Health::FirstStart),
    ("state_lost", Health::StateLost),
    ("disk_full", Health::DiskFull),
    ("memory_full", Health::MemoryFull),
    ("diverged", Health::Diverged),
];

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
    ("replica_diverged", "Whether this replica has stopped, because a majority has another state", |r| {
        u64::from(r.is_outvoted())
    }),
    (
        "replica_disputed",
        "Whether this replica's state differs from another's, and no state has a majority",
        |r| u64::from(r.is_disputed()),
    ),
    ("queued_requests", "Writes that wait to be proposed", |r| r.queued_requests as u64),
    (
        "writes_slowed",
        "Whether this leader delays writes so that a replica can catch up, or because memory is scarce",
        |r| u64::from(r.slowdown.is_some()),
    ),
    ("group_voters", "Voters of the group, as far as this replica knows", |r| r.voters.len() as u64),
];

pub(super) fn write(page: &mut Page<'_>, status: &NodeStatus) -> fmt::Result {
    let help = "Whether the node votes, and neither its memory nor its disk is full; its groups may still lack a leader";
    page.metric("node_ok", help, Gauge(status.health == Health::Ok))?;
    let conditions =
        CONDITIONS.map(|(kind, health)| (vec![label("kind", kind)], Gauge(status.health == health)));
    page.family("condition", "Whether this is the most serious problem of the node", conditions)?;
    page.metric("boot", "Number of starts with this data directory", Gauge(status.boot))?;
    page.metric("uptime_seconds", "Time since the node started", seconds(status.uptime_ms))?;
    let peers =
        status.peers.iter().map(|(peer, is_connected)| (vec![label("peer", peer.0)], Gauge(*is_connected)));
    page.family("peer_connected", "Whether this node has a connection to another one", peers)?;
    write_capacity(page, status)?;
    write_replicas(page, &status.replicas)
}

fn write_capacity(page: &mut Page<'_>, status: &NodeStatus) -> fmt::Result {
    page.metric("log_disk_bytes", "Size of the log on disk", Gauge(status.log_disk_bytes))?;
    if let Some(disk) = &status.disk {
        page.metric(
            "disk_free_bytes",
            "Free space on the volume of the data directory",
            Gauge(disk.free_bytes),
        )?;
        page.metric("disk_size_bytes", "Size of the volume of the data directory", Gauge(disk.total_bytes))?;
    }
    let Some(limit) = status.state_bytes_max else { return Ok(()) };
    let total = |bytes: OfReplica| Gauge(status.replicas.iter().map(bytes).sum::<u64>());
    page.metric("state_bytes", "Size of the data of all replicas on this node", total(|r| r.state_bytes))?;
    let help =
        "Size of the changes kept for watches, which the node trims when memory or disk space is scarce";
    page.metric("state_reclaimable_bytes", help, total(|r| r.reclaimable_bytes))?;
    page.metric(
        "state_limit_bytes",
        "Size of the data at which the node refuses writes (limits.state)",
        Gauge(limit),
    )
}

fn write_replicas(page: &mut Page<'_>, replicas: &[ReplicaStatus]) -> fmt::Result {
    let group = |replica: &ReplicaStatus| label("group", replica.group.0);
    for (name, help, value) in REPLICA_GAUGES {
        page.family(name, help, replicas.iter().map(|r| (vec![group(r)], Gauge(value(r)))))?;
    }
    let times = replicas.iter().map(|r| (vec![group(r)], seconds(r.log_time)));
    page.family(
        "replica_log_time_seconds",
        "Log time: the clock of the group, as recorded in its log",
        times,
    )?;
    let current =
        replicas.iter().filter(|r| r.leads).map(|r| (vec![group(r)], Gauge(r.reachable_voters as u64)));
    page.family("group_voters_current", "Voters that answer this leader, including itself", current)?;
    let busy = replicas.iter().map(|r| (vec![group(r)], Counter(r.refusals.total)));
    page.family(
        "writes_busy",
        "Writes that this replica refused as BUSY, mostly because of an overload",
        busy,
    )?;
    let changes = replicas.iter().flat_map(|r| {
        [("election", r.leader_changes.elections), ("transfer", r.leader_changes.transfers)]
            .map(|(cause, count)| (vec![group(r), label("cause", cause)], Counter(count)))
    });
    page.family(
        "leader_changes",
        "Times that this replica took over its group, by election or transfer",
        changes,
    )
}

fn seconds(ms: u64) -> Gauge<f64> {
    Gauge(ms as f64 / 1000.0)
}
