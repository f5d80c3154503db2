//! Tests of reads under a lease (P7), in virtual time.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use paxos::ids::NodeId;
use runtime::api::{CallResult, ReadConsistency, RefusedReason};
use runtime::options::Bounds;
use tokio::time::sleep;

use crate::cluster::{Cluster, GROUP, ask, begin, others, refusal};
use crate::journal::{HOLD, read, write};

/// Longer than a round trip, and far shorter than a lease.
const PAUSE: Duration = Duration::from_millis(15);
/// Longer than a lease, and than the wait after a restart.
const LONG_PAUSE: Duration = Duration::from_secs(2);

/// Starts a group whose leader has just served a read under its lease. Also returns the leader.
async fn start() -> (Cluster, u32) {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 0).await;
    sleep(LONG_PAUSE).await;
    cluster.read(ReadConsistency::Lease).await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.handle(leader).counters().lease_reads.load(Relaxed), 1);
    (cluster, leader)
}

/// Whether a leader still answers a read after it has received no message for this time.
async fn serves_after_silence(cluster: &Cluster, leader: u32, silence: Duration) -> bool {
    cluster.clog_to(leader);
    sleep(silence).await;
    let answer = begin(cluster.handle(leader), GROUP, read(ReadConsistency::Lease));
    sleep(PAUSE).await;
    assert!(cluster.replica(leader, GROUP).await.unwrap().leads);
    let is_answered = !answer.is_empty();
    cluster.unclog_to(leader);
    is_answered
}

#[tokio::test]
async fn heartbeats_extend_a_lease() {
    let (cluster, leader) = start().await;
    sleep(LONG_PAUSE).await;
    cluster.read(ReadConsistency::Lease).await;
    assert_eq!(cluster.handle(leader).counters().lease_reads.load(Relaxed), 2);
    cluster.finish().await;
}

#[tokio::test]
async fn a_transfer_ends_the_lease() {
    let (cluster, leader) = start().await;
    let [successor, _] = others(leader);
    // The old leader doesn't learn that its successor has taken over.
    cluster.clog_to(leader);
    let handle = cluster.handle(leader).clone();
    tokio::spawn(async move { handle.transfer(GROUP, Some(NodeId(successor))).await });
    let leads = async || cluster.replica(successor, GROUP).await.unwrap().leads;
    cluster.until("the successor doesn't lead", leads).await;
    let written = ask(cluster.handle(successor), GROUP, write(2, &[])).await;
    assert!(matches!(written, CallResult::Reply(_)));
    assert!(cluster.replica(leader, GROUP).await.unwrap().leads);

    let answer = begin(cluster.handle(leader), GROUP, read(ReadConsistency::Lease));
    assert_eq!(refusal(answer).await.reason, RefusedReason::NotLeader);
    cluster.unclog_to(leader);
    cluster.finish().await;
}

#[tokio::test]
async fn followers_that_restart_with_shorter_grants_shorten_the_lease() {
    let (mut cluster, leader) = start().await;
    let silence = Duration::from_millis(120);
    assert!(serves_after_silence(&cluster, leader, silence).await);

    cluster.limits.lease_us = 100_000;
    cluster.limits.check_quorum_us = 100_000;
    for follower in others(leader) {
        cluster.stop_node(follower).await;
        cluster.start_node(follower).await;
        sleep(LONG_PAUSE).await;
    }
    assert!(serves_after_silence(&cluster, leader, Duration::ZERO).await);
    assert!(!serves_after_silence(&cluster, leader, silence).await);
    cluster.finish().await;
}

/// Only a read that was waiting before a batch may ignore the locks of that batch.
#[tokio::test]
async fn a_new_read_waits_for_a_lock_of_the_last_batch() {
    let (cluster, leader) = start().await;
    let handle = cluster.handle(leader);
    let _held = begin(handle, GROUP, write(2, &[HOLD]));
    handle.due().await;
    for consistency in [ReadConsistency::Lease, ReadConsistency::Quorum] {
        let answer = begin(handle, GROUP, read(consistency));
        sleep(PAUSE).await;
        assert!(answer.is_empty(), "{consistency:?}");
    }
    cluster.finish().await;
}
