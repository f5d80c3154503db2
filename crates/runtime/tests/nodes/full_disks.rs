//! Leaders whose disk or memory is full. In virtual time.

use std::time::Duration;

use paxos::ids::{Ballot, GroupId, NodeId};
use runtime::api::{Call, CallResult, Health, RefusedReason, WriteFlags};
use runtime::options::Bounds;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, GROUP, ask, others};
use crate::journal::{BALLAST, Journal, id_of, write};

const SECOND: Duration = Duration::from_secs(1);
const GROUPS: [GroupId; 2] = [GroupId(0), GROUP];

/// A write of 10 kB that adds data.
fn growing(number: u64) -> Call<Journal> {
    let request = [&number.to_le_bytes()[..], &[0; 10_000]].concat().into();
    let flags = WriteFlags { grows: true, ..WriteFlags::default() };
    Call::Write { id: id_of(number), request, sent_at: 0, flags }
}

/// Starts a cluster in which n1 leads both groups.
async fn start(bounds: Bounds) -> Cluster {
    let cluster = Cluster::simulated(bounds).await;
    for group in GROUPS {
        cluster.write_to(group, 0, 10).await;
        let leader = cluster.leader_of(group).await;
        if leader != 1 {
            cluster.handle(leader).transfer(group, Some(NodeId(1))).await.unwrap();
        }
    }
    sleep(SECOND).await;
    cluster
}

impl Cluster {
    fn fill_disk(&self, node: u32) {
        self.machine(node).unwrap().limit_disk(Some(0));
    }

    async fn grow(&self, group: GroupId, number: u64) {
        let replied = |result| matches!(result, CallResult::Reply(_)).then_some(());
        self.ask_leader(group, || growing(number), replied).await;
    }

    async fn ballot(&self) -> Ballot {
        self.replica(self.leader().await, GROUP).await.unwrap().promised
    }

    /// Checks that n1 keeps its ballot for a while, and refuses new data for this reason.
    async fn expect_leader_to_stay(self, reason: RefusedReason) {
        let ballot = self.ballot().await;
        sleep(10 * SECOND).await;
        assert_eq!(self.ballot().await, ballot);
        let result = ask(self.handle(1), GROUP, growing(1)).await;
        assert!(matches!(result, CallResult::Refused(refused) if refused.reason == reason));
        self.finish().await;
    }
}

#[tokio::test]
async fn a_leader_with_the_only_full_disk_hands_over_all_groups_and_catches_up_later() {
    let cluster = start(Bounds::default()).await;
    cluster.fill_disk(1);
    sleep(SECOND * 5 / 2).await;
    let leaders = [cluster.leader_of(GROUPS[0]).await, cluster.leader().await];
    assert_eq!(leaders, [2, 3]);
    let ballot = cluster.ballot().await;
    // That is more than the reserve of the full node's log.
    for number in 1..=100 {
        cluster.grow(GROUP, number).await;
        sleep(SECOND / 10).await;
    }
    assert_eq!(cluster.handle(1).status().await.unwrap().health, Health::DiskFull);
    cluster.machine(1).unwrap().limit_disk(None);
    cluster.settle().await;
    assert_eq!(cluster.ballot().await, ballot);
    cluster.finish().await;
}

#[tokio::test]
async fn a_full_node_that_becomes_the_leader_hands_over_again() {
    let cluster = start(Bounds::default()).await;
    cluster.fill_disk(1);
    sleep(5 * SECOND).await;
    let before = cluster.ballot().await;
    cluster.handle(before.node.0).transfer(GROUP, Some(NodeId(1))).await.unwrap();
    sleep(SECOND).await;
    let began = Instant::now();
    cluster.grow(GROUP, 1).await;
    assert!(began.elapsed() < SECOND / 10);
    assert_eq!(cluster.ballot().await.round, before.round + 2);
    cluster.finish().await;
}

#[tokio::test]
async fn a_leader_stays_if_most_disks_are_full() {
    for full in [&[1, 2][..], &[1, 2, 3]] {
        let cluster = start(Bounds::default()).await;
        for node in full {
            cluster.fill_disk(*node);
        }
        cluster.expect_leader_to_stay(RefusedReason::DiskFull).await;
    }
}

#[tokio::test]
async fn a_full_leader_stays_if_the_quorum_needs_its_disk() {
    let mut cluster = start(Bounds::default()).await;
    cluster.crash_node(others(1)[0]);
    cluster.fill_disk(1);
    cluster.expect_leader_to_stay(RefusedReason::DiskFull).await;
}

#[tokio::test]
async fn no_leader_could_accept_the_writes_that_the_memory_of_one_voter_refuses() {
    let mut cluster = start(Bounds::default()).await;
    ask(cluster.handle(1), GROUP, write(9, &[BALLAST, 16])).await;
    cluster.stop_node(3).await;
    cluster.bounds.state_bytes = 1 << 20;
    cluster.start_node(3).await;
    sleep(SECOND).await;
    assert_eq!(cluster.handle(3).status().await.unwrap().health, Health::MemoryFull);
    cluster.expect_leader_to_stay(RefusedReason::StateFull).await;
}
