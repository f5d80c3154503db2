//! Groups that have moved to other nodes, which restart without their state. Only former members have one. In virtual time.

use std::time::Duration;

use runtime::api::{Health, ReadConsistency};
use runtime::options::Bounds;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, GROUP};

/// Starts three founders with a write, and this number of further nodes. All know each other.
async fn start(guests: u32, seeds: &[u32]) -> Cluster {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.seeds = seeds.to_vec();
    cluster.write(1, 10).await;
    for _ in 0..guests {
        cluster.add_guest().await;
    }
    for node in 1..=3 + guests {
        cluster.greet(node);
    }
    cluster
}

impl Cluster {
    /// Restarts all running nodes. The `members` lose their checkpoints.
    async fn restart_without_states(&mut self, members: &[u32]) {
        let running: Vec<u32> = self.statuses().await.iter().map(|status| status.node.0).collect();
        for node in &running {
            self.stop_node(*node).await;
        }
        for node in running {
            if members.contains(&node) {
                self.machine(node).unwrap().disk().put(&self.dir(node).join("CURRENT"), None);
            }
            self.start_node(node).await;
        }
        for node in members {
            assert_eq!(self.handle(*node).status().await.unwrap().health, Health::StateLost);
        }
    }

    /// Checks that the group serves soon, and has both writes.
    async fn expect_service(self) {
        let began = Instant::now();
        assert_eq!(self.read(ReadConsistency::Quorum).await, [1, 2]);
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
        self.write(3, 10).await;
        self.finish().await;
    }
}

#[tokio::test]
async fn three_new_members_get_the_state_from_a_former_one() {
    let mut cluster = start(3, &[1, 2, 3]).await;
    let members = [4, 5, 6];
    cluster.move_group(1, &members).await;
    cluster.write(2, 10).await;
    sleep(Duration::from_secs(1)).await;
    // The members also offer each other snapshots, and these fetches take long to fail.
    for (from, to) in members.into_iter().flat_map(|from| members.map(|to| (from, to))) {
        cluster.world().slow(from, to, Duration::from_millis(40));
    }
    cluster.restart_without_states(&members).await;
    cluster.expect_service().await;
}

#[tokio::test]
async fn after_two_moves_the_member_in_between_supplies_the_state() {
    let mut cluster = start(2, &[1, 2, 3]).await;
    cluster.move_group(1, &[4]).await;
    for founder in 1..=3 {
        cluster.stop_node(founder).await;
    }
    cluster.move_group(2, &[5]).await;
    cluster.write(2, 10).await;
    cluster.restart_without_states(&[5]).await;
    cluster.expect_service().await;
}

#[tokio::test]
async fn a_former_member_is_found_although_the_configuration_does_not_name_it() {
    let mut cluster = start(1, &[1]).await;
    cluster.change_members(1, &[2]).await;
    cluster.move_group(2, &[4]).await;
    cluster.write(2, 10).await;
    assert!(cluster.replica(1, GROUP).await.is_none());
    cluster.restart_without_states(&[4]).await;
    cluster.expect_service().await;
}
