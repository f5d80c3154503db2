//! Tests of reads that wait at a leader: their limit, and their refusal. In virtual time.

use std::time::Duration;

use paxos::ids::{Generation, GroupId, NodeId};
use runtime::api::{CallResult, ReadConsistency, RefusedReason};
use runtime::options::Bounds;
use simulated::WorldOptions;
use tokio::time::sleep;

use crate::cluster::{Cluster, GROUP, begin, others, refusal};
use crate::journal::{HOLD, read, write};

/// Longer than a round trip, and far shorter than the leader's quorum check.
const PAUSE: Duration = Duration::from_millis(15);

#[tokio::test]
async fn a_leader_refuses_reads_beyond_two_rounds_and_a_full_queue() {
    const ROUNDS: usize = 2;
    const QUEUED: usize = 3;
    let cluster = Cluster::simulated(Bounds { queue_requests: QUEUED, ..Bounds::default() }).await;
    cluster.write(1, 0).await;
    let leader = cluster.leader().await;
    cluster.clog_to(leader);
    let mut accepted = Vec::new();
    for _ in 0..ROUNDS + QUEUED {
        accepted.push(begin(cluster.handle(leader), GROUP, read(ReadConsistency::Quorum)));
        sleep(PAUSE).await;
    }
    let excess = begin(cluster.handle(leader), GROUP, read(ReadConsistency::Quorum));
    assert_eq!(refusal(excess).await.reason, RefusedReason::Busy);
    cluster.unclog_to(leader);
    for mut answer in accepted {
        assert!(matches!(answer.recv().await, Some((_, CallResult::Found(_)))));
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_dropped_group_refuses_the_reads_of_its_rounds() {
    let group = GroupId(5);
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.host(group, 1, &[1, 2, 3]).await;
    cluster.write_to(group, 1, 0).await;
    let leader = cluster.leader_of(group).await;
    cluster.clog_to(leader);
    let answer = begin(cluster.handle(leader), group, read(ReadConsistency::Quorum));
    sleep(PAUSE).await;
    cluster.handle(leader).unhost(group, Generation(1)).await.unwrap();
    assert_eq!(refusal(answer).await.reason, RefusedReason::UnknownGroup);
    cluster.unclog_to(leader);
    cluster.finish().await;
}

/// A leader prepares again after a change of the members, and keeps its callers meanwhile.
#[tokio::test]
async fn a_leader_that_fails_to_prepare_again_refuses_its_blocked_reads() {
    // The slow disks prolong the election.
    let sync = Duration::from_millis(50);
    let options = WorldOptions { sync: (sync, sync), ..WorldOptions::new(1) };
    let mut cluster = Cluster::simulated_with(options, Bounds::default()).await;
    cluster.write(1, 0).await;
    // The lock comes from an earlier leader, so that the read is the only caller.
    let earlier = cluster.leader().await;
    let [leader, follower] = others(earlier);
    let _held = begin(cluster.handle(earlier), GROUP, write(2, &[HOLD]));
    cluster.handle(earlier).due().await;
    cluster.handle(earlier).transfer(GROUP, Some(NodeId(leader))).await.unwrap();
    cluster.write(3, 0).await;
    let blocked = begin(cluster.handle(leader), GROUP, read(ReadConsistency::Quorum));
    sleep(PAUSE).await;

    let desired = cluster.desired(1, &[leader, follower]);
    let prepares = async || {
        let _refused_by_a_candidate =
            cluster.handle(leader).change_members(GROUP, Some(desired.clone())).await;
        !cluster.replica(leader, GROUP).await.unwrap().leads
    };
    cluster.until("the leader doesn't prepare again", prepares).await;
    assert!(blocked.is_empty());
    cluster.crash_node(earlier);
    cluster.crash_node(follower);
    assert_eq!(refusal(blocked).await.reason, RefusedReason::NotLeader);
    cluster.finish().await;
}
