//! Tests of replicas whose state comes from a checkpoint or a snapshot, in virtual time.

use std::time::Duration;

use paxos::ids::Slot;
use runtime::api::{CallResult, ReadConsistency};
use runtime::options::Bounds;

use crate::cluster::{Cluster, GROUP, TIMEOUT, ask};
use crate::journal::{BALLAST, read, write};

#[tokio::test]
async fn a_replica_without_its_checkpoint_refuses_stale_reads() {
    let mut cluster =
        Cluster::simulated(Bounds { checkpoint_log_bytes: 128 << 10, ..Bounds::default() }).await;
    for number in 1..=20 {
        cluster.write(number, 10_000).await;
    }
    let checkpoint_end = async || cluster.replica(1, GROUP).await.unwrap().checkpoint_end;
    cluster.until("no checkpoint", async || checkpoint_end().await > Slot(1)).await;
    for id in 1..=3 {
        cluster.stop_node(id).await;
    }
    cluster.machine(1).unwrap().disk().put(&cluster.dir(1).join("CURRENT"), None);
    cluster.start_node(1).await;
    let answer = ask(cluster.handle(1), GROUP, read(ReadConsistency::Stale)).await;
    assert!(matches!(answer, CallResult::Refused(_)), "a lost state isn't an empty one");
    cluster.finish().await;
}

#[tokio::test]
async fn a_snapshot_answers_the_reads_of_a_new_leader() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    let leader = cluster.leader().await;
    let laggard = leader % 3 + 1;
    let supplier = laggard % 3 + 1;
    cluster.stop_node(laggard).await;
    ask(cluster.handle(leader), GROUP, write(0, &[BALLAST, 32])).await;
    // A replica keeps entries for a peer that has stopped only recently.
    tokio::time::sleep(Duration::from_secs(60)).await;
    for number in 1..=10 {
        cluster.write(number, 20_000).await;
    }
    cluster.settle().await;
    let expected = cluster.read(ReadConsistency::Quorum).await;
    cluster.crash_node(leader);
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The supplier's clock nearly stops, so only the laggard runs for leader. Its snapshot takes two seconds.
    cluster.machine(supplier).unwrap().drift_clock(-999_000);
    cluster.world().set_bandwidth(supplier, laggard, Some(1 << 20));
    cluster.start_node(laggard).await;
    assert_eq!(cluster.leader().await, laggard);
    assert_eq!(cluster.replica(laggard, GROUP).await.unwrap().applied_end, Slot(1));

    let answer = ask(cluster.handle(laggard), GROUP, read(ReadConsistency::Quorum));
    let answer = tokio::time::timeout(TIMEOUT, answer).await.expect("the read hangs");
    assert!(matches!(answer, CallResult::Found(entries) if entries == expected));
    cluster.finish().await;
}
