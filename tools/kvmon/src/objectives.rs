//! Starts a round of each group's canary every second, and counts the good and bad events of the objectives.
//!
//! A round doesn't wait for the previous one. So each second of an outage is a bad event, however long calls hang.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use client::{Access, Client, GroupId, Member};
use cmdline::failure::{Failure, WrongCluster};
use monitoring::page::label;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::canary::{self, Canary, Round};
use crate::cluster::Cluster;
use crate::metrics::Metrics;
use crate::tasks::{FailureLog, every};

const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum durations of good events.
const AVAILABILITY: Duration = Duration::from_secs(2);
const LATENCY: Duration = Duration::from_millis(100);
const PROPAGATION: Duration = Duration::from_millis(250);
/// Interval at which the replicas are read, which takes many calls.
const REPLICA_INTERVAL: Duration = Duration::from_secs(10);
/// The label of rounds that fail because no node answers.
const NO_GROUP: &str = "unknown";

/// Runs until the future is dropped.
pub(crate) async fn measure(monitor: &str, cluster: watch::Receiver<Cluster>, metrics: &Metrics) {
    let mut log = FailureLog::default();
    let mut tries = every(AVAILABILITY);
    loop {
        tries.tick().await;
        let known = cluster.borrow().clone();
        let client = Client::connect(known.client_options(AVAILABILITY)).await;
        let hint = if known.access.tls.is_none() { "; nodes with TLS need --cacert" } else { "" };
        log.note(
            "connecting the canary",
            client.as_ref().err().map(|error| format!("{}{hint}", error.message)).as_deref(),
        );
        match client {
            Ok(client) => run_rounds(monitor, &client, &known, cluster.clone(), metrics).await,
            Err(_) => {
                for _ in 0..AVAILABILITY.as_secs() / INTERVAL.as_secs() {
                    record(metrics, NO_GROUP, None);
                }
            }
        }
    }
}

/// Runs rounds until the client must connect again.
async fn run_rounds(
    monitor: &str,
    client: &Client,
    known: &Cluster,
    cluster: watch::Receiver<Cluster>,
    metrics: &Metrics,
) {
    tracing::info!("the canary is connected");
    let mut canaries: BTreeMap<GroupId, Arc<Canary>> = BTreeMap::new();
    let mut logs: BTreeMap<GroupId, FailureLog> = BTreeMap::new();
    let mut rounds: JoinSet<(GroupId, Result<Round, Failure>)> = JoinSet::new();
    let mut timer = every(INTERVAL);
    let mut replica_timer = every(REPLICA_INTERVAL);
    while cluster.borrow().keeps_clients_of(known) {
        tokio::select! {
            biased;
            _ = timer.tick() => {
                let keys = canary::keys(&client.routing().await, monitor);
                canaries.retain(|group, canary| keys.get(group) == Some(&canary.key));
                for (group, key) in keys {
                    let canary = canaries.entry(group).or_insert_with(|| Canary::start(client.clone(), key));
                    let round = canary.clone().round();
                    rounds.spawn(async move { (group, round.await) });
                }
            }
            _ = replica_timer.tick() => {
                for group in client.routing().await.groups {
                    let Some(canary) = canaries.get(&group.id).cloned() else { continue };
                    tokio::spawn(time_replicas(canary, group.members, known.access.clone(), metrics.clone()));
                }
            }
            Some(Ok((group, round))) = rounds.join_next() => {
                let wrong_cluster = round.as_ref().err().and_then(Failure::wrong_cluster);
                if wrong_cluster == Some(WrongCluster::NotPrimary) {
                    metrics.skipped_rounds.get_or_create(&vec![label("group", group.0)]).inc();
                    continue;
                }
                let error = round.as_ref().err().map(Failure::message);
                logs.entry(group).or_default().note(&format!("the canary of group {}", group.0), error);
                record(metrics, group.0, round.as_ref().ok());
                if wrong_cluster == Some(WrongCluster::Replaced) {
                    return;
                }
            }
        }
    }
}

async fn time_replicas(canary: Arc<Canary>, members: Vec<Member>, access: Access, metrics: Metrics) {
    for (node, delay) in canary.replica_delays(members, access).await {
        metrics.replica_seconds.get_or_create(&vec![label("target", node)]).observe(delay.as_secs_f64());
    }
}

/// Counts a round; `None` if it failed. Adding 0 creates a series, or Prometheus would miss its first increase.
fn record(metrics: &Metrics, group: impl Display, round: Option<&Round>) {
    let group = label("group", group);
    let count = |objective, is_good: bool| {
        for (result, applies) in [("good", is_good), ("bad", !is_good)] {
            let labels = vec![group.clone(), label("objective", objective), label("result", result)];
            metrics.events.get_or_create(&labels).inc_by(applies.into());
        }
    };
    count("availability", round.is_some());
    let Some(round) = round else { return };
    count("latency", round.write < LATENCY);
    count("propagation", round.watch.is_some_and(|delay| delay <= PROPAGATION));
    metrics.wrong_answers.get_or_create(&vec![group.clone()]).inc_by(round.is_wrong.into());
    for (step, time) in
        [("write", round.write), ("read", round.read), ("watch", round.watch.unwrap_or(AVAILABILITY))]
    {
        metrics
            .step_seconds
            .get_or_create(&vec![group.clone(), label("step", step)])
            .observe(time.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn each_fault_counts_against_one_objective() {
        let metrics = Metrics::register(&mut Registry::default());
        record(&metrics, 1, None);
        for (write_ms, watch_ms) in [(99, Some(250)), (100, Some(0)), (1, Some(251)), (1, None)] {
            let write = Duration::from_millis(write_ms);
            let watch = watch_ms.map(Duration::from_millis);
            record(&metrics, 1, Some(&Round { write, read: write, watch, is_wrong: write_ms == 99 }));
        }
        let events = |objective| {
            ["good", "bad"].map(|result| {
                metrics
                    .events
                    .get_or_create(&vec![
                        label("group", 1),
                        label("objective", objective),
                        label("result", result),
                    ])
                    .get()
            })
        };
        assert_eq!(["availability", "latency", "propagation"].map(events), [[4, 1], [3, 1], [2, 2]]);
        assert_eq!(metrics.wrong_answers.get_or_create(&vec![label("group", 1)]).get(), 1);
    }
}
