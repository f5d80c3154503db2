//! Writes large values into a cluster that has come to rest, and measures their cost for the checker of P18.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Error};
use paxos::ids::NodeId;
use simulated::World;
use testcluster::{FaultKind, InForce, Supervisor};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use crate::observation::{Cost, Observation};
use crate::plan::Load;

/// The beginning of all keys. It puts them into one shard, and outside of all tenants.
const PREFIX: &str = "w{w}";
/// Maximum duration of the whole load.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Number of times that the keys are overwritten while a node catches up. It outlasts several snapshots.
const OVERWRITES: u64 = 6;
/// Maximum latency of a small put that counts as normal.
const NORMAL_LATENCY: Duration = Duration::from_millis(100);
/// Pause between two small puts.
const PAUSE: Duration = Duration::from_millis(100);
/// Time after the load in which late copies of messages still count.
const AFTERMATH: Duration = Duration::from_secs(2);

/// Runs the load, and reports its cost or a violation.
pub(super) async fn run(load: Load, world: &World, cluster: &Cluster, supervisor: &mut Supervisor) {
    match timeout(TIMEOUT, run_phases(load, world, cluster, supervisor)).await {
        Ok(Ok(())) => cluster.observer.count(|figures| figures.loads += 1),
        Ok(Err(error)) => cluster.violated("P18", format!("a call of the load fails: {error}")),
        Err(_) => {
            let pending_work = cluster.observer.pending_work().unwrap_or_else(|| "puts are slow".to_string());
            cluster.violated("P18", format!("the load hasn't ended after {TIMEOUT:?}: {pending_work}"));
        }
    }
}

async fn run_phases(
    load: Load,
    world: &World,
    cluster: &Cluster,
    supervisor: &mut Supervisor,
) -> Result<(), Error> {
    let client = cluster.client_within(TIMEOUT).await?;
    let groups = client.shardmaster().members().await?.groups;
    let is_dispensable =
        |node: &u32| groups.iter().all(|group| group.voters.len() >= 3 || !group.voters.contains(node));
    let Some(node) = load.away.filter(is_dispensable) else {
        return measure(load, 1, world, cluster, &client).await;
    };
    supervisor.follow(&InForce::from([(u64::MAX, FaultKind::Crash(node))]));
    cluster.observer.observe(&Observation::Crashed { node: NodeId(node) });
    measure(load, 1, world, cluster, &client).await?;
    supervisor.follow(&InForce::new());
    measure(load, OVERWRITES, world, cluster, &client).await
}

/// Writes all keys this number of times beside small puts, and waits until all replicas have them.
async fn measure(
    load: Load,
    times: u64,
    world: &World,
    cluster: &Cluster,
    client: &Client,
) -> Result<(), Error> {
    until_quick(client).await?;
    let nodes = 1..=cluster.endpoints.len() as u32;
    let mut received: BTreeMap<_, _> = nodes.map(|node| (NodeId(node), world.bytes_received(node))).collect();
    let began = Instant::now();
    cluster.observer.trace_line(|| "---- the load begins".to_string());
    cluster.observer.observe(&Observation::LoadBegan);
    tokio::select! {
        biased;
        written = write(load, times, cluster) => written?,
        failed = keep_putting(client) => failed?,
    }
    let answered = Instant::now();
    until_quick(client).await?;
    let slow_for = answered.elapsed();
    while cluster.observer.pending_work().is_some() && cluster.observer.violation().is_none() {
        sleep(PAUSE).await;
    }
    let took = began.elapsed();
    sleep(AFTERMATH).await;
    for (node, bytes) in &mut received {
        *bytes = world.bytes_received(node.0) - *bytes;
    }
    let cost = Cost { puts: times * load.writers * load.puts, bytes: load.bytes, received, took, slow_for };
    cluster.observer.trace_line(|| format!("---- {cost:?}"));
    cluster.observer.observe(&Observation::LoadEnded(&cost));
    Ok(())
}

async fn write(load: Load, times: u64, cluster: &Cluster) -> Result<(), Error> {
    let mut writers = JoinSet::new();
    for writer in 0..load.writers {
        let client = cluster.client_within(TIMEOUT).await?;
        writers.spawn(async move {
            let value = vec![b'.'; load.bytes as usize];
            for put in 0..times * load.puts {
                client.put(format!("{PREFIX}{writer}.{}", put % load.puts).as_bytes(), &value).await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

/// Makes small puts until one fails. A leader splits large requests only while small ones arrive.
async fn keep_putting(client: &Client) -> Result<(), Error> {
    loop {
        client.put(PREFIX.as_bytes(), b"small").await?;
        sleep(PAUSE).await;
    }
}

/// Makes small puts until one has a normal latency.
async fn until_quick(client: &Client) -> Result<(), Error> {
    loop {
        let began = Instant::now();
        client.put(PREFIX.as_bytes(), b"small").await?;
        if began.elapsed() <= NORMAL_LATENCY {
            return Ok(());
        }
    }
}
