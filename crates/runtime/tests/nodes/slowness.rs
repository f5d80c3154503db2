//! Answers that take longer than the timeouts, in virtual time.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use paxos::ids::NodeId;
use runtime::api::{CallResult, LinkFaults, ReadConsistency};
use runtime::options::Bounds;
use simulated::WorldOptions;

use crate::cluster::{Cluster, GROUP, begin};
use crate::journal::write;

#[tokio::test]
async fn an_election_ends_although_promises_take_longer_than_its_timeout() {
    let sync = Duration::from_millis(700);
    let options = WorldOptions { sync: (sync, sync), ..WorldOptions::new(1) };
    let mut cluster = Cluster::simulated_with(options, Bounds::default()).await;
    cluster.write(1, 10).await;
    cluster.stop_node(cluster.leader().await).await;
    cluster.write(2, 10).await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, [1, 2]);
    cluster.finish().await;
}

#[tokio::test]
async fn a_leader_wakes_for_its_own_sync_only_if_a_follower_has_voted() {
    let ms = Duration::from_millis(1);
    let options = WorldOptions { sync: (ms, ms), delay: (ms, ms), ..WorldOptions::new(1) };
    let mut cluster = Cluster::simulated_with(options, Bounds::default()).await;
    let leader = cluster.leader().await;
    cluster.stop_node(leader % 3 + 1).await;
    cluster.write(1, 10).await;
    let turns = || cluster.handle(leader).counters().turns.load(Relaxed);
    let mut fewest = u64::MAX;
    // Heartbeats add turns to some of the writes.
    for number in 2..20 {
        let before = turns();
        begin(cluster.handle(leader), GROUP, write(number, &[])).recv().await;
        fewest = fewest.min(turns() - before);
    }
    assert_eq!(fewest, 2, "one for the call, and one for the follower's vote");

    for number in 20..40 {
        cluster.machine(leader).unwrap().stall_disk(true);
        let mut answer = begin(cluster.handle(leader), GROUP, write(number, &[]));
        tokio::time::sleep(13 * ms).await;
        cluster.machine(leader).unwrap().stall_disk(false);
        assert!(tokio::time::timeout(3 * ms, answer.recv()).await.is_ok(), "the write waits for a heartbeat");
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_large_entry_crosses_the_network_once_while_its_votes_are_late() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 1 << 20).await;
    cluster.settle().await;
    let stall = |is_stalled| (1..=3).for_each(|id| cluster.machine(id).unwrap().stall_disk(is_stalled));
    let before = cluster.bytes_sent();
    stall(true);
    tokio::join!(cluster.write(2, 1 << 20), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        stall(false);
    });
    assert_eq!((cluster.bytes_sent() - before) >> 20, 2, "one MiB for each follower");
    cluster.finish().await;
}

#[tokio::test]
async fn retries_add_nothing_to_the_log_while_no_majority_votes() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    let leader = cluster.leader().await;
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let stall = |is_stalled| followers.map(|id| cluster.machine(id).unwrap().stall_disk(is_stalled));
    let before = cluster.replica(leader, GROUP).await.unwrap().chosen_end;
    stall(true);
    let mut attempts = Vec::new();
    for _ in 0..10 {
        attempts.push(begin(cluster.handle(leader), GROUP, write(2, &[])));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    stall(false);
    for mut attempt in attempts {
        assert!(matches!(attempt.recv().await, Some((_, CallResult::Reply(2)))));
    }
    assert_eq!(cluster.replica(leader, GROUP).await.unwrap().chosen_end, before.next());
    cluster.finish().await;
}

#[tokio::test]
async fn a_large_entry_that_was_dropped_on_arrival_is_repeated_in_an_idle_group() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    let leader = cluster.leader().await;
    let set = |faults: LinkFaults| [1, 2, 3].map(|id| cluster.handle(id).set_faults(faults.clone()));
    set(LinkFaults { drop_from: vec![NodeId(leader)], ..LinkFaults::default() });
    let mut answer = begin(cluster.handle(leader), GROUP, write(2, &[0; 50_000]));
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(answer.try_recv().is_err());
    set(LinkFaults::default());
    let answer = tokio::time::timeout(Duration::from_secs(1), answer.recv()).await.unwrap();
    assert!(matches!(answer, Some((_, CallResult::Reply(2)))));
    cluster.finish().await;
}
