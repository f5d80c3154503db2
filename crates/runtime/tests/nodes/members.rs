//! Tests of groups whose members change. The test does by hand what the shardmaster does in a cluster: it asks
//! the leader until the group has the desired members, and lets nodes join and leave.

use std::time::Duration;

use paxos::ids::{Generation, NodeId};
use paxos::io::MembersProgress;
use paxos::quorum::DesiredMembers;
use runtime::api::{Health, ReadConsistency};
use runtime::hosting::{Dismissal, HostError, JoinSpec, MembersError, MembersReport, Peer};
use runtime::options::Bounds;

use crate::cluster::{Cluster, GROUP, TIMEOUT};

const LIFE: Generation = Generation(1);

fn small() -> Bounds {
    Bounds { segment_bytes: 64 << 10, checkpoint_log_bytes: 256 << 10, ..Bounds::default() }
}

impl Cluster {
    /// Adds a node, and introduces it to all others.
    pub(crate) async fn add_guest(&mut self) -> u32 {
        let guest = self.add_node();
        self.start_node(guest).await;
        self.handle(guest).known_genesis().await;
        self.greet(guest);
        guest
    }

    pub(crate) fn greet(&self, guest: u32) {
        let (node, incarnation) = self.handle(guest).identity();
        let address = self.nodes[guest as usize - 1].peer.clone();
        for handle in self.handles.iter().flatten() {
            handle.set_peers(vec![Peer { node, incarnation, address: address.clone() }]);
        }
    }

    /// The members that the group should have. All of them are running.
    pub(crate) fn desired(&self, number: u64, nodes: &[u32]) -> DesiredMembers {
        DesiredMembers::new(number, nodes.iter().map(|node| self.handle(*node).identity())).unwrap()
    }

    /// Asks the leader for the next step.
    pub(crate) async fn step_members(
        &self,
        desired: Option<DesiredMembers>,
    ) -> Result<MembersReport, MembersError> {
        let leader = self.leader().await;
        self.handle(leader).change_members(GROUP, desired).await
    }

    /// Gives the group these members, and lets all others leave it.
    pub(crate) async fn change_members(&self, number: u64, nodes: &[u32]) {
        let desired = self.desired(number, nodes);
        let began = tokio::time::Instant::now();
        while began.elapsed() < TIMEOUT {
            if let Ok(report) = self.step_members(Some(desired.clone())).await {
                for node in report.membership.nodes() {
                    self.join(node, &report).await;
                }
                if report.progress == MembersProgress::Done && self.dismiss_others(&report).await {
                    let voters: Vec<u32> = report.membership.voters().iter().map(|node| node.0).collect();
                    assert_eq!(voters, nodes);
                    return;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("the members don't change: {:#?}", self.statuses().await);
    }

    /// Gives the group these members. Nobody is asked for a checkpoint, and the others keep their replicas.
    pub(crate) async fn move_group(&self, number: u64, nodes: &[u32]) -> MembersReport {
        let desired = self.desired(number, nodes);
        let is_done = async || {
            let report = self.step_members(Some(desired.clone())).await.ok()?;
            for node in report.membership.nodes() {
                self.join(node, &report).await;
            }
            (report.progress == MembersProgress::Done && report.dismisses_at.is_some()).then_some(report)
        };
        self.until_some("the members don't change", is_done).await
    }

    pub(crate) async fn join(&self, node: NodeId, report: &MembersReport) {
        let handle = self.handles[node.0 as usize - 1].as_ref();
        let Some(handle) = handle.filter(|handle| !handle.hosted().contains(&(GROUP, LIFE))) else { return };
        let membership = report.membership.clone();
        let joined = handle.join(JoinSpec { group: GROUP, generation: LIFE, membership }).await;
        // The node may have left by an earlier change, and the present members don't name it again yet.
        assert!(matches!(joined, Ok(()) | Err(HostError::Left { .. })), "{joined:?}");
    }

    /// Lets nodes that aren't members drop their replicas, as soon as a majority has saved the membership.
    /// Returns whether no such node is left.
    pub(crate) async fn dismiss_others(&self, report: &MembersReport) -> bool {
        let MembersReport { membership, dismisses_at, .. } = report;
        let mut saved = 0;
        for node in membership.voters().iter() {
            self.handle(node.0).save_members(GROUP);
            let replica = self.replica(node.0, GROUP).await;
            saved += usize::from(replica.is_some_and(|replica| replica.checkpoint_end > membership.since));
        }
        let Some(ballot) = dismisses_at.filter(|_| saved >= membership.voters().quorum_size()) else {
            return false;
        };
        let mut all = true;
        for handle in self.handles.iter().flatten() {
            let (node, _) = handle.identity();
            if !membership.contains(node) && handle.hosted().contains(&(GROUP, LIFE)) {
                let since = membership.since;
                all &=
                    handle.leave(Dismissal { group: GROUP, generation: LIFE, ballot, since }).await.is_ok();
            }
        }
        all
    }
}

#[tokio::test]
async fn a_wiped_node_is_replaced_by_another() {
    let mut cluster = Cluster::start(small()).await;
    // More than the log in memory keeps, so that the new node needs a snapshot.
    for number in 1..=20 {
        cluster.write(number, 10_000).await;
    }
    let lost = cluster.leader().await;
    cluster.stop_node(lost).await;
    std::fs::remove_dir_all(cluster.dir(lost)).unwrap();
    let new = cluster.add_guest().await;
    let members: Vec<u32> = (1..=4).filter(|node| *node != lost).collect();
    cluster.change_members(1, &members).await;
    cluster.write(21, 10).await;
    cluster.settle().await;

    // The group now runs without one of its first members, also after a restart of all others.
    for node in &members {
        cluster.stop_node(*node).await;
    }
    for node in &members[1..] {
        cluster.start_node(*node).await;
    }
    cluster.write(22, 10).await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, (1..=22).collect::<Vec<_>>());
    let replica = cluster.replica(new, GROUP).await.unwrap();
    assert_eq!(replica.voters, members.iter().copied().map(NodeId).collect::<Vec<_>>());
    cluster.finish().await;
}

#[tokio::test]
async fn a_node_leaves_a_group_and_joins_it_again() {
    let mut cluster = Cluster::start(small()).await;
    cluster.write(1, 10).await;
    let guest = cluster.add_guest().await;
    cluster.change_members(1, &[2, 3, guest]).await;
    assert!(cluster.replica(1, GROUP).await.is_none(), "it has dropped its replica");
    cluster.write(2, 10).await;
    let first = cluster.spec(1, GROUP, 1, &[1, 2, 3]);
    assert!(matches!(cluster.handle(1).host(first).await, Err(HostError::Left { .. })));

    // Other nodes remember votes of the dropped replica. This doesn't make the directory an older copy.
    cluster.stop_node(1).await;
    cluster.start_node(1).await;
    cluster.greet(guest);
    cluster.write(3, 10).await;
    assert!(cluster.replica(1, GROUP).await.is_none(), "a founder doesn't come back by itself");

    cluster.change_members(2, &[1, 2]).await;
    assert!(cluster.replica(guest, GROUP).await.is_none());
    cluster.write(4, 10).await;
    cluster.settle().await;
    cluster.stop_node(1).await;
    cluster.start_node(1).await;
    cluster.write(5, 10).await;
    cluster.settle().await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, [1, 2, 3, 4, 5]);
    let statuses = cluster.statuses().await;
    assert!(statuses.iter().all(|status| status.health == Health::Ok), "{statuses:#?}");
    cluster.finish().await;
}

#[tokio::test]
async fn a_group_of_one_grows_while_it_is_written_to() {
    let mut cluster = Cluster::start(small()).await;
    cluster.change_members(1, &[2]).await;
    let guest = cluster.add_guest().await;
    let writes = async {
        for number in 1..=100 {
            cluster.write(number, 100).await;
        }
    };
    let members = [1, 2, guest];
    tokio::join!(writes, cluster.change_members(2, &members));
    cluster.settle().await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, (1..=100).collect::<Vec<_>>());
    cluster.finish().await;
}
