//! Tests of nodes that are started from an older copy of their data directory. Such a node must not vote, and
//! must report the reason. The original directory stays usable.

use std::time::Duration;

use runtime::api::Health;
use runtime::options::Bounds;

use crate::cluster::Cluster;

impl Cluster {
    async fn until_refused(&self, id: u32) {
        let refused = async || {
            let condition = self.handle(id).status().await.unwrap().condition;
            condition.contains("older copy") && condition.contains("heard")
        };
        self.until("the copy votes", refused).await;
    }

    /// Checks that the node follows and votes, and that its condition stays `ok`.
    async fn until_well(&self, id: u32, number: u64) {
        self.settle().await;
        self.write(number, 10).await;
        self.settle().await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(self.handle(id).status().await.unwrap().health, Health::Ok);
    }

    /// A follower of the group.
    async fn follower(&self) -> u32 {
        self.leader().await % 3 + 1
    }
}

#[tokio::test]
async fn a_copy_of_a_directory_that_was_started_again_since_is_refused() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    let id = cluster.follower().await;
    let machine = cluster.machine(id).unwrap();
    cluster.stop_node(id).await;
    let old = machine.copy_disk();
    cluster.start_node(id).await;
    cluster.until_well(id, 2).await;
    cluster.stop_node(id).await;
    // This start gets the same boot number as the later start that the copy doesn't contain.
    let new = machine.replace_disk(old);
    cluster.start_node(id).await;
    cluster.until_refused(id).await;
    cluster.stop_node(id).await;
    machine.replace_disk(new);
    cluster.start_node(id).await;
    cluster.until_well(id, 3).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_copy_that_was_made_while_the_node_ran_is_refused_also_after_a_restart_of_its_peers() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    // The leader sends no reply for its own votes, so it must announce them to its peers separately.
    let id = cluster.leader().await;
    let machine = cluster.machine(id).unwrap();
    cluster.settle().await;
    let old = machine.copy_disk();
    for number in 2..=20 {
        cluster.write(number, 10).await;
    }
    cluster.settle().await;
    // The leader announces its votes every 100 ms of virtual time.
    tokio::time::sleep(Duration::from_millis(500)).await;
    for id in 1..=3 {
        cluster.stop_node(id).await;
    }
    let new = machine.replace_disk(old);
    for id in 1..=3 {
        cluster.start_node(id).await;
    }
    cluster.until_refused(id).await;
    cluster.write(21, 10).await;
    cluster.stop_node(id).await;
    machine.replace_disk(new);
    cluster.start_node(id).await;
    cluster.until_well(id, 22).await;
    cluster.finish().await;
}
