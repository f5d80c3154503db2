//! A client whose path to a node is silent, long or thin, in virtual time.

use std::time::Duration;

use anyhow::Result;
use client::{ClaimOptions, Client, ClientOptions, WatchOptions, WatchedKeys};
use simulated::World;
use testcluster::{Mode, TestCluster};
use tokio::time::{sleep, timeout};

/// The machine of all clients.
const CLIENTS: u32 = 0;
const KEY: &[u8] = b"key";
const SECOND: Duration = Duration::from_secs(1);

async fn start() -> Result<(TestCluster, Client)> {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(4).start().await?;
    let client = cluster.client().await?;
    client.put(KEY, b"first").await?;
    sleep(3 * SECOND).await;
    Ok((cluster, client))
}

fn world(cluster: &TestCluster) -> &World {
    cluster.world().expect("the cluster is simulated")
}

/// Holds back all packets between the clients and a node. Their connections stay open.
fn set_silent(cluster: &TestCluster, node: u32, is_silent: bool) {
    world(cluster).clog(CLIENTS, node, is_silent);
    world(cluster).clog(node, CLIENTS, is_silent);
}

#[tokio::test(start_paused = true)]
async fn a_running_client_is_relayed_within_a_second_each_time() -> Result<()> {
    let (cluster, client) = start().await?;
    let leader = cluster.wait().leader(1).await?;
    for count in 1..=4 {
        set_silent(&cluster, leader, true);
        assert_eq!(timeout(SECOND, client.incr(b"count", 1)).await??.value, count);
        set_silent(&cluster, leader, false);
        sleep(3 * SECOND).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_client_leaves_a_relay_that_has_lost_the_leader() -> Result<()> {
    let (cluster, client) = start().await?;
    let leader = cluster.wait().leader(1).await?;
    set_silent(&cluster, leader, true);
    client.put(KEY, b"relayed").await?;
    for relay in cluster.nodes().into_iter().filter(|node| *node != leader) {
        world(&cluster).clog(relay, leader, true);
        timeout(SECOND * 3 / 2, client.put(KEY, b"value")).await??;
        world(&cluster).clog(relay, leader, false);
        sleep(SECOND).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_watch_leaves_a_silent_node() -> Result<()> {
    let (cluster, client) = start().await?;
    let mut watch = client.watch(WatchedKeys::Key(KEY.to_vec()), WatchOptions::default()).await?;
    for node in cluster.nodes() {
        set_silent(&cluster, node, true);
        let both = async { tokio::try_join!(watch.next(), client.put(KEY, b"value")) };
        assert_eq!(timeout(3 * SECOND, both).await??.0.value, b"value");
        set_silent(&cluster, node, false);
        assert!(timeout(3 * SECOND, watch.next()).await.is_err(), "the change is reported once");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_waiter_leaves_a_silent_node() -> Result<()> {
    let (cluster, client) = start().await?;
    let claim = client.lock(b"lock", ClaimOptions::default()).await?;
    let waiter = cluster.client().await?;
    let waiting = tokio::spawn(async move { waiter.lock(b"lock", ClaimOptions::default()).await.map(drop) });
    sleep(3 * SECOND).await;
    set_silent(&cluster, cluster.wait().leader(1).await?, true);
    let handed_over = async {
        claim.release().await?;
        anyhow::Ok(waiting.await??)
    };
    timeout(3 * SECOND, handed_over).await?
}

#[tokio::test(start_paused = true)]
async fn an_administrative_call_avoids_a_silent_node() -> Result<()> {
    let (cluster, client) = start().await?;
    for node in cluster.nodes() {
        set_silent(&cluster, node, true);
        sleep(SECOND).await;
        timeout(SECOND, client.shardmaster().members()).await??;
        set_silent(&cluster, node, false);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_and_a_thin_link_cause_no_new_stream() -> Result<()> {
    let (cluster, _) = start().await?;
    let options =
        ClientOptions { timeout: 60 * SECOND, attempt_timeout: 60 * SECOND, ..cluster.client_options() };
    let client = cluster.client_with(options).await?;
    client.put(KEY, b"connected").await?;
    let mut attempts = client.attempts();
    for node in cluster.nodes() {
        world(&cluster).set_bandwidth(CLIENTS, node, Some(100_000));
        world(&cluster).set_bandwidth(node, CLIENTS, Some(100_000));
    }
    timeout(6 * SECOND, client.put(KEY, &vec![7; 500_000])).await??;
    timeout(6 * SECOND, client.get(KEY)).await??;
    cluster.client_links().delay_requests(3 * SECOND)?;
    client.put(KEY, b"slow").await?;
    let attempts = std::iter::from_fn(|| attempts.try_recv().ok());
    let numbers: Vec<u32> = attempts.map(|attempt| attempt.number).collect();
    assert!(numbers.len() >= 2 && numbers.iter().all(|number| *number == 1), "{numbers:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_seconds_away_connects_and_calls() -> Result<()> {
    let (cluster, _) = start().await?;
    for node in cluster.nodes() {
        world(&cluster).slow(node, CLIENTS, SECOND * 7 / 2);
    }
    let client =
        cluster.client_with(ClientOptions { timeout: 120 * SECOND, ..cluster.client_options() }).await?;
    client.put(KEY, b"value").await?;
    client.shardmaster().members().await?;
    drop(client.watch(WatchedKeys::Key(KEY.to_vec()), WatchOptions::default()).await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_call_that_ends_before_the_relay_does_not_blame_the_group() -> Result<()> {
    let (cluster, _) = start().await?;
    let client =
        cluster.client_with(ClientOptions { timeout: SECOND * 6 / 10, ..cluster.client_options() }).await?;
    client.put(KEY, b"connected").await?;
    sleep(3 * SECOND).await;
    let leader = cluster.wait().leader(1).await?;
    set_silent(&cluster, leader, true);
    let message = client.put(KEY, b"value").await.unwrap_err().message;
    assert!(message.starts_with(&format!("n{leader} leads group 1, but can't be reached")), "{message}");
    Ok(())
}
