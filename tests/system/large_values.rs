//! Small requests on large values take long to apply. The leader spreads them over many batches, and lets other writes pass.

use std::time::Duration;

use client::Client;
use paxos::rsm::work::BATCH_WORK_BYTES;
use testcluster::{Mode, TestCluster};
use tokio::task::JoinSet;
use tokio::time::sleep;

const VALUE_BYTES: u64 = 2 << 20;
const APPENDS: u64 = 100;
/// Besides its budget, a batch may take its first request.
const BATCHES_MIN: u64 = APPENDS / (BATCH_WORK_BYTES / VALUE_BYTES + 1);

async fn start() -> (TestCluster, Client) {
    let builder = TestCluster::builder().mode(Mode::Sim).seed(5).groups(1).replicas(1).shards(4);
    let cluster = builder.start().await.unwrap();
    let client = cluster.client().await.unwrap();
    (cluster, client)
}

fn start_appends(client: &Client) -> JoinSet<u64> {
    let mut appends = JoinSet::new();
    for _ in 0..APPENDS {
        let client = client.clone();
        appends.spawn(async move { client.append(b"log", b".").await.unwrap().length });
    }
    appends
}

async fn applied_slots(cluster: &TestCluster) -> u64 {
    let view = cluster.view().await;
    let replicas = &view.nodes[&1].status.as_ref().unwrap().replicas;
    replicas.iter().find(|replica| replica.group == 1).unwrap().applied_end
}

#[tokio::test]
async fn appends_to_a_large_value_take_many_batches_and_other_writes_pass_them() {
    let (cluster, client) = start().await;
    let other = cluster.client().await.unwrap();
    client.put(b"log", &vec![0; VALUE_BYTES as usize]).await.unwrap();
    let before = applied_slots(&cluster).await;
    let mut appends = start_appends(&client);
    appends.join_next().await;
    other.put(b"small", b"1").await.unwrap();
    let log = other.get(b"log").await.unwrap().unwrap();
    assert!((log.value.len() as u64) < VALUE_BYTES + APPENDS);
    assert_eq!(appends.join_all().await.into_iter().max(), Some(VALUE_BYTES + APPENDS));
    assert!(applied_slots(&cluster).await - before >= BATCHES_MIN);
}

#[tokio::test]
async fn appends_count_a_large_value_that_isnt_applied_yet() {
    let (cluster, client) = start().await;
    let before = applied_slots(&cluster).await;
    let stall = cluster.stall_disk(1).await.unwrap();
    let writer = client.clone();
    let put = tokio::spawn(async move { writer.put(b"log", &vec![0; VALUE_BYTES as usize]).await });
    sleep(Duration::from_millis(50)).await;
    let appends = start_appends(&client);
    sleep(Duration::from_millis(50)).await;
    stall.heal().await.unwrap();
    put.await.unwrap().unwrap();
    assert_eq!(appends.join_all().await.into_iter().max(), Some(VALUE_BYTES + APPENDS));
    assert!(applied_slots(&cluster).await - before >= BATCHES_MIN);
}
