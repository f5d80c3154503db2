//! Tests with three nodes in one process, mostly with loopback and real files: first start, writes, restart,
//! catch-up, snapshot, and a wiped directory that must not vote.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod addresses;
mod catch_up;
mod cluster;
mod copies;
mod divergence;
mod full_disks;
mod guests;
mod hosting;
mod journal;
mod leases;
mod members;
mod moved;
mod peer_port;
mod pending_reads;
mod pending_writes;
mod recovery;
mod silence;
mod slowness;
mod tracing;
mod upgrade;
mod waiting;

use paxos::ids::Slot;
use runtime::api::{CallResult, Health, NodeStatus, ReadConsistency, RefusedReason};
use runtime::options::Bounds;

use cluster::{Cluster, GROUP, ask};
use journal::{read, write};

#[tokio::test]
async fn writes_survive_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(Bounds::default()).await;
    for number in 1..=20 {
        cluster.write(number, 10).await;
    }
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, (1..=20).collect::<Vec<_>>());
    assert_eq!(cluster.read(ReadConsistency::Lease).await.len(), 20);
    cluster.settle().await;
    cluster.restart_all().await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, (1..=20).collect::<Vec<_>>());
    cluster.write(21, 10).await;
    cluster.settle().await;
    cluster.finish().await;
}

/// The process keeps running when the node restarts, so the operating system doesn't close the node's
/// connections.
#[tokio::test]
async fn a_connection_reaches_a_restarted_node() {
    let mut cluster = Cluster::start(Bounds::default()).await;
    let address = cluster.nodes[2].peer.clone();
    let channel =
        tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
    let client = wire::v1::peer_client::PeerClient::new(channel);
    // A start that finds its port still in use counts as a boot, too.
    let last_boot = std::cell::Cell::new(0);
    for _ in 0..3 {
        cluster
            .until("an answer of the node that runs", async || {
                // A call may fail if its connection is just being closed.
                let answer = client.clone().identify(wire::v1::IdentifyRequest {}).await;
                answer.map(|hello| hello.into_inner().boot).is_ok_and(|boot| last_boot.replace(boot) < boot)
            })
            .await;
        cluster.stop_node(3).await;
        cluster.start_node(3).await;
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_node_that_was_away_catches_up_from_the_log_or_by_snapshot() {
    let bounds = Bounds { segment_bytes: 64 << 10, checkpoint_log_bytes: 128 << 10, ..Bounds::default() };
    let mut cluster = Cluster::start(bounds).await;
    cluster.write(1, 10).await;
    let away = cluster.leader().await % 3 + 1;
    cluster.stop_node(away).await;
    for number in 2..=10 {
        cluster.write(number, 100).await;
    }
    cluster.start_node(away).await;
    cluster.settle().await;
    cluster.stop_node(away).await;
    // Far more than the 64 KiB of log that a replica keeps for slow followers.
    for number in 11..=60 {
        cluster.write(number, 20_000).await;
    }
    cluster.start_node(away).await;
    cluster.settle().await;
    let statuses = cluster.statuses().await;
    assert!(statuses.iter().all(|s| s.health == Health::Ok), "{statuses:#?}");
    assert_eq!(cluster.read(ReadConsistency::Quorum).await.len(), 60);
    assert!(
        cluster.handle(away).counters().snapshots.load(std::sync::atomic::Ordering::Relaxed) > 0,
        "no snapshot was needed"
    );
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "slow: restarts all nodes six times"]
async fn a_node_that_is_restarted_often_makes_checkpoints_all_the_same() {
    let bounds = Bounds { segment_bytes: 64 << 10, checkpoint_log_bytes: 128 << 10, ..Bounds::default() };
    let mut cluster = Cluster::start(bounds).await;
    // No single run writes enough log for a checkpoint.
    for number in 1..=30 {
        cluster.write(number, 10_000).await;
        if number % 5 == 0 {
            cluster.restart_all().await;
        }
    }
    let durable = async || {
        let of_some = |s: &NodeStatus| s.replicas.iter().any(|r| r.durable_end > Slot(1));
        cluster.statuses().await.iter().all(of_some)
    };
    cluster.until("no checkpoint", durable).await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await.len(), 30);
    cluster.finish().await;
}

#[tokio::test]
async fn a_node_that_lost_its_checkpoint_knows_which_votes_were_deleted() {
    let bounds = Bounds { segment_bytes: 192 << 10, checkpoint_log_bytes: 128 << 10, ..Bounds::default() };
    let mut cluster = Cluster::start(bounds).await;
    // The last write makes a checkpoint of node 1 due, and no segment begins after it.
    for number in 1..=15 {
        cluster.write(number, 10_000).await;
        cluster.settle().await;
    }
    let checkpoint_end = async || cluster.replica(1, GROUP).await.unwrap().checkpoint_end;
    cluster.until("no checkpoint", async || checkpoint_end().await > Slot(1)).await;
    let checkpoint_end = checkpoint_end().await;
    for id in 1..=3 {
        cluster.stop_node(id).await;
    }
    std::fs::remove_file(cluster.dir(1).join("CURRENT")).unwrap();

    cluster.start_node(1).await;
    assert_eq!(cluster.replica(1, GROUP).await.unwrap().compacted_end, checkpoint_end);
    assert_eq!(
        cluster.handle(1).status().await.unwrap().condition,
        "g1 lost its state and waits for a snapshot"
    );
    cluster.start_node(2).await;
    cluster.start_node(3).await;
    cluster.write(16, 10).await;
    cluster.settle().await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await.len(), 16);
    cluster.finish().await;
}

#[tokio::test]
async fn a_wiped_node_never_votes_again() {
    let mut cluster = Cluster::start(Bounds::default()).await;
    cluster.write(1, 10).await;
    let wiped = cluster.leader().await % 3 + 1;
    cluster.stop_node(wiped).await;
    std::fs::remove_dir_all(cluster.dir(wiped)).unwrap();
    cluster.start_node(wiped).await;
    let status = async || cluster.handle(wiped).status().await.unwrap();
    let is_refused = async || status().await.condition.contains("voted with another data directory");
    cluster.until("the wiped node doesn't say so", is_refused).await;
    assert!(status().await.replicas.is_empty(), "it hosts nothing");
    cluster.write(2, 10).await;
    cluster.finish().await;
}

#[tokio::test]
async fn without_a_quorum_nothing_is_acknowledged() {
    let mut cluster = Cluster::start(Bounds::default()).await;
    cluster.write(1, 10).await;
    let leader = cluster.leader().await;
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.stop_node(id).await;
    }
    let handle = cluster.handle(leader);
    match ask(handle, GROUP, write(2, &[])).await {
        CallResult::Refused(refused) => assert_eq!(refused.reason, RefusedReason::NotLeader),
        CallResult::Reply(_) | CallResult::Found(_) => panic!("acknowledged by a minority"),
    }
    let answer = ask(handle, GROUP, read(ReadConsistency::Quorum)).await;
    assert!(matches!(answer, CallResult::Refused(_)));
    cluster.finish().await;
}
