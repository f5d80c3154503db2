//! Tests of a cluster with nodes of two releases: an entry of a new kind is proposed only when every node can
//! read it. In virtual time.

use paxos::ids::{NodeId, Slot};
use paxos::rsm::formats::Formats;
use runtime::api::{Call, CallResult, RefusedReason, WriteFlags};
use runtime::options::Bounds;

use crate::cluster::{Cluster, GROUP, ask};
use crate::journal::id_of;

/// Writes a request that releases with the oldest formats can't read.
async fn write_new(cluster: &Cluster, number: u64) -> Result<(), RefusedReason> {
    let leader = cluster.leader().await;
    let (id, request) = (id_of(number), number.to_le_bytes().to_vec().into());
    let flags = WriteFlags { formats: Formats::NUMBERS, ..WriteFlags::default() };
    match ask(cluster.handle(leader), GROUP, Call::Write { id, request, sent_at: 0, flags }).await {
        CallResult::Reply(_) => Ok(()),
        CallResult::Refused(refused) => Err(refused.reason),
        CallResult::Found(_) => panic!("a write was answered like a read"),
    }
}

/// Versions of the batches in the leader's log.
async fn batch_versions(cluster: &Cluster) -> Vec<u8> {
    let handle = cluster.handle(cluster.leader().await);
    let view = handle.log(GROUP, Slot(0), Slot(100), true).await.unwrap();
    view.slots.iter().filter_map(|slot| slot.batch.as_ref()).map(|batch| batch[0]).collect()
}

#[tokio::test]
async fn a_new_kind_of_entry_waits_for_the_last_node_of_an_old_release() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    let old = cluster.leader().await % 3 + 1;
    cluster.formats = Formats::BASE;
    cluster.stop_node(old).await;
    cluster.start_node(old).await;
    // The leader sends entries to a node only after it knows which formats the node can read.
    cluster.write(6, 10).await;
    cluster.settle().await;
    let refused = async || write_new(&cluster, 2).await == Err(RefusedReason::OldRelease(NodeId(old)));
    cluster.until("the old node isn't named", refused).await;
    // While the node is down, its last announced formats still count, even after a restart of the nodes that
    // received them.
    cluster.stop_node(old).await;
    assert_eq!(write_new(&cluster, 3).await, Err(RefusedReason::OldRelease(NodeId(old))));
    assert!(batch_versions(&cluster).await.iter().all(|version| *version == 1), "readable by all releases");

    cluster.formats = Formats::NEWEST;
    cluster.start_node(old).await;
    cluster.until("the new entry isn't taken", async || write_new(&cluster, 4).await == Ok(())).await;
    cluster.write(5, 10).await;
    let versions = batch_versions(&cluster).await;
    assert!(versions.ends_with(&[3, 1]), "only the batch that holds it is new: {versions:?}");
    cluster.settle().await;
    cluster.finish().await;
}
