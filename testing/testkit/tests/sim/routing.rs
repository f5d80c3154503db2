//! Unary calls through a node that has no replica, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::{Access, Channel, Dialer};
use kvstore::key::shard_of;
use simulated::{World, WorldOptions};
use testcluster::{Fault, Mode, Supervisor, TestCluster, simulated_configs};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use wire::v1;
use wire::v1::kv_client::KvClient;

const KEY: &str = "{tag}key";
const SHARDS: u16 = 4;
const MEMBERS: [u32; 3] = [2, 3, 4];
const EMPTY_NODE: u32 = 5;
const SECOND: Duration = Duration::from_secs(1);

/// Starts the shardmaster and g1 on n1, and g2 with the key on `MEMBERS`.
async fn start() -> Result<TestCluster> {
    let builder = TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(SHARDS);
    let cluster = builder.replicas(1).spares(4).start().await?;
    let client = cluster.client().await?;
    client.put(KEY.as_bytes(), b"value").await?;
    client.shardmaster().join(2, &MEMBERS, false).await?;
    sleep(2 * SECOND).await;
    let shard = u32::from(shard_of(KEY.as_bytes(), SHARDS).0);
    cluster.move_shards(&[shard], 2).await?;
    let others: Vec<u32> = (0..u32::from(SHARDS)).filter(|other| *other != shard).collect();
    cluster.move_shards(&others, 1).await?;
    cluster.wait().settled().await?;
    sleep(SECOND).await;
    Ok(cluster)
}

async fn connect(cluster: &TestCluster, node: u32) -> Result<KvClient<Channel>> {
    Ok(KvClient::new(cluster.access().channel(&cluster.endpoints()[node as usize - 1], 10 * SECOND).await?))
}

/// Returns the time of `count` gets.
async fn time_gets(cluster: &TestCluster, node: u32, count: u32) -> Result<Duration> {
    let mut node = connect(cluster, node).await?;
    let began = Instant::now();
    for _ in 0..count {
        node.get(v1::GetRequest { key: KEY.into(), consistency: 0 }).await?;
    }
    Ok(began.elapsed())
}

/// Lets `EMPTY_NODE` remember the leader of g2, and cuts that leader off from all other nodes.
async fn cut_off_the_known_leader(cluster: &TestCluster) -> Result<Fault> {
    let leader = cluster.wait().leader(2).await?;
    time_gets(cluster, EMPTY_NODE, 1).await?;
    let others: Vec<u32> = (1..EMPTY_NODE).filter(|node| *node != leader).collect();
    let cut = cluster.partition(&[leader], &others).await?;
    sleep(3 * SECOND).await;
    Ok(cut)
}

/// Returns a key of g1 outside of the first shard. Nodes poll the leader of that shard's group, and so notice a new one.
fn key_in_g1() -> String {
    let taken = [0, shard_of(KEY.as_bytes(), SHARDS).0];
    assert_ne!(taken[1], 0);
    let is_free = |key: &String| !taken.contains(&shard_of(key.as_bytes(), SHARDS).0);
    ('a'..='z').map(String::from).find(is_free).expect("each shard has a letter")
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_routing_table_refuses_scans() -> Result<()> {
    let world = World::new(WorldOptions::new(1)).await?;
    let mut config = simulated_configs(2, 1, SHARDS).remove(1);
    config.joins = true;
    let _node = Supervisor::simulated(world.clone(), vec![config.clone()], SECOND);
    sleep(SECOND).await;
    let access = Access { dialer: Some(Dialer(Arc::new(world.outside()))), ..Access::default() };
    let mut node = KvClient::new(access.channel(&config.listen.client, SECOND).await?);
    let status = node.scan(v1::ScanRequest::default()).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(status.metadata().get("synod-code").unwrap(), "WRONG_GROUP");
    world.end();
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn restarted_nodes_scan_a_tag_without_the_shardmaster_and_the_other_group() -> Result<()> {
    let cluster = start().await?;
    let _down = cluster.crash(1).await?;
    for node in 2..=EMPTY_NODE {
        cluster.crash(node).await?.heal().await?;
        let mut node = connect(&cluster, node).await?;
        let page = node.scan(v1::ScanRequest { prefix: "{tag}".into(), ..Default::default() }).await?;
        assert_eq!(page.get_ref().pairs.len(), 1);
        assert!(node.scan(v1::ScanRequest::default()).await.is_err(), "g1 is down");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_node_without_the_group_keeps_its_pace_while_a_follower_is_silent() -> Result<()> {
    let cluster = start().await?;
    let leader = cluster.wait().leader(2).await?;
    time_gets(&cluster, EMPTY_NODE, 1).await?;
    let usual = time_gets(&cluster, EMPTY_NODE, 20).await?;
    for follower in MEMBERS.into_iter().filter(|node| *node != leader) {
        cluster.restart(EMPTY_NODE).await?;
        let pause = cluster.pause(follower).await?;
        let _may_meet_the_follower = timeout(SECOND / 2, time_gets(&cluster, EMPTY_NODE, 1)).await;
        let took = time_gets(&cluster, EMPTY_NODE, 20).await?;
        assert!(took < usual * 3 / 2, "{took:?} instead of {usual:?}");
        pause.heal().await?;
        sleep(SECOND).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_leaves_a_former_leader_that_lacks_the_shard() -> Result<()> {
    let cluster = start().await?;
    let key = key_in_g1();
    let client = cluster.client().await?;
    client.put(key.as_bytes(), b"value").await?;
    let _cut = cut_off_the_known_leader(&cluster).await?;
    cluster.move_shards(&[shard_of(key.as_bytes(), SHARDS).0.into()], 2).await?;
    sleep(10 * SECOND).await;
    let get = v1::GetRequest { key: key.into(), consistency: v1::Consistency::Stale.into() };
    let found = connect(&cluster, EMPTY_NODE).await?.get(get).await?;
    assert_eq!(found.get_ref().value, "value");
    Ok(())
}
