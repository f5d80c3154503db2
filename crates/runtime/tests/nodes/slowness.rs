//! Answers that take longer than the timeouts, in virtual time.

use std::time::Duration;

use runtime::api::ReadConsistency;
use runtime::options::Bounds;
use simulated::WorldOptions;

use crate::cluster::Cluster;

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
