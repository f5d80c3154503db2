//! Tests of a cluster with nodes of two releases: an entry of a new kind is proposed only when every node can
//! read it, and a node that meets one anyway passes its state to nobody.

use std::time::Duration;

use paxos::ids::{NodeId, Slot};
use paxos::rsm::formats::Formats;
use runtime::api::{Call, CallResult, RefusedReason, WriteFlags};
use runtime::options::Bounds;
use runtime::upgrade::Hold;
use wire::v1::peer_client::PeerClient;
use wire::v1::{IdentifyRequest, SnapshotRequest};

use crate::cluster::{Cluster, GROUP, ask};
use crate::journal::{NEW, id_of, write};

/// Writes a request that releases with the oldest formats can't read.
async fn write_new(cluster: &Cluster, number: u64) -> Result<(), RefusedReason> {
    write_with(cluster, number, Formats::NUMBERS).await
}

async fn write_with(cluster: &Cluster, number: u64, formats: Formats) -> Result<(), RefusedReason> {
    let leader = cluster.leader().await;
    let id = id_of(number);
    let request = number.to_le_bytes().to_vec().into();
    let flags = WriteFlags { formats, ..WriteFlags::default() };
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
async fn an_old_node_does_not_block_formats_that_are_in_use() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    let old = cluster.leader().await % 3 + 1;
    cluster.formats = Formats::BASE;
    cluster.stop_node(old).await;
    cluster.start_node(old).await;
    cluster.write(1, 10).await;
    cluster.settle().await;
    cluster.stop_node(old).await;
    assert_eq!(write_new(&cluster, 2).await, Err(RefusedReason::OldRelease(NodeId(old))));
    let id = id_of(3);
    let request = 3_u64.to_le_bytes().to_vec().into();
    let flags = WriteFlags { formats: Formats::NUMBERS, formats_in_use: true, ..WriteFlags::default() };
    let result =
        ask(cluster.handle(cluster.leader().await), GROUP, Call::Write { id, request, sent_at: 0, flags })
            .await;
    assert!(matches!(result, CallResult::Reply(_)));
    cluster.finish().await;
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

/// Restarts a node with an old release, and writes a request that it can't read. Returns when it has stopped voting.
async fn stop_at_new_entry(cluster: &mut Cluster, old: u32, bytes: usize) {
    cluster.write(1, 10).await;
    cluster.formats = Formats::BASE;
    cluster.stop_node(old).await;
    cluster.start_node(old).await;
    cluster.settle().await;
    let has_stopped = async || {
        let condition = cluster.handle(old).status().await.unwrap().condition;
        let has_stopped = condition.contains("an entry can't be read");
        if !has_stopped {
            ask(cluster.handle(cluster.leader().await), GROUP, write(2, &vec![NEW; bytes])).await;
        }
        has_stopped
    };
    cluster.until("the old node doesn't stop", has_stopped).await;
}

#[tokio::test]
async fn a_node_that_cant_read_an_entry_keeps_its_log_for_a_newer_release() {
    let mut cluster =
        Cluster::simulated(Bounds { checkpoint_log_bytes: 128 << 10, ..Bounds::default() }).await;
    let old = cluster.leader().await % 3 + 1;
    // The entry makes a checkpoint due.
    stop_at_new_entry(&mut cluster, old, 200 << 10).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let stopped = cluster.replica(old, GROUP).await.unwrap();
    assert!(stopped.checkpoint_end < stopped.applied_end, "the checkpoint lacks the entry: {stopped:?}");

    cluster.formats = Formats::NEWEST;
    cluster.stop_node(old).await;
    cluster.start_node(old).await;
    cluster.write(3, 10).await;
    cluster.settle().await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_leader_that_cant_read_an_entry_doesnt_answer_it() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.formats = Formats::BASE;
    cluster.restart_all().await;
    cluster.write(1, 10).await;
    let result = ask(cluster.handle(cluster.leader().await), GROUP, write(2, &[NEW])).await;
    assert!(matches!(result, CallResult::Refused(refused) if refused.outcome_unknown));
    cluster.finish().await;
}

#[tokio::test]
async fn a_node_that_cant_read_an_entry_sends_no_snapshot() {
    let mut cluster = Cluster::start(Bounds::default()).await;
    stop_at_new_entry(&mut cluster, 1, 10).await;
    let peer = |node: usize| {
        let endpoint =
            tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.nodes[node - 1].peer));
        PeerClient::new(endpoint.unwrap().connect_lazy())
    };
    let hello = peer(3).identify(IdentifyRequest {}).await.unwrap().into_inner();
    let request = SnapshotRequest { hello: Some(hello), group: GROUP.0, generation: 1, at_least: 0 };
    // A healthy node refuses, too, until it has compared its state with those of its peers.
    let is_supplied = async || peer(2).snapshot(request.clone()).await.is_ok();
    cluster.until("a healthy node sends no snapshot", is_supplied).await;
    let refusal = peer(1).snapshot(request).await.unwrap_err();
    assert!(refusal.message().starts_with("no state of g1"), "{refusal}");
    cluster.finish().await;
}

async fn until_all(cluster: &Cluster, what: &str, holds: impl Fn(runtime::upgrade::Upgrade) -> bool) {
    cluster.until(what, async || cluster.handles.iter().flatten().all(|node| holds(node.upgrade()))).await;
}

#[tokio::test]
async fn a_hold_at_one_node_spreads_and_survives_power_failures_until_any_node_ends_it() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    cluster.stop_node(3).await;
    cluster.handle(1).set_hold(Hold { number: 1, is_held: true }).await.unwrap();
    cluster.crash_node(1);
    cluster.crash_node(2);
    for id in 1..=3 {
        cluster.start_node(id).await;
    }
    until_all(&cluster, "a node has no hold", |upgrade| upgrade.hold.is_held).await;
    cluster.write(2, 10).await;
    assert!(matches!(write_with(&cluster, 3, Formats::NEWEST).await, Err(RefusedReason::OldRelease(_))));
    assert_eq!(write_with(&cluster, 4, Formats::BUNDLES).await, Ok(()));
    until_all(&cluster, "a node is marked", |upgrade| upgrade.is_unmarked()).await;

    cluster.handle(3).set_hold(Hold { number: 2, is_held: false }).await.unwrap();
    cluster.until("the hold stays", async || write_with(&cluster, 3, Formats::NEWEST).await == Ok(())).await;
    cluster.settle().await;
    for id in 1..=3 {
        cluster.crash_node(id);
    }
    for id in 1..=3 {
        cluster.start_node(id).await;
        assert!(!cluster.handle(id).upgrade().is_unmarked(), "n{id} isn't marked");
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_node_that_goes_back_after_it_has_missed_new_formats_gets_no_entries() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    cluster.settle().await;
    let old = cluster.leader().await % 3 + 1;
    let applied_end = cluster.replica(old, GROUP).await.unwrap().applied_end;
    cluster.stop_node(old).await;
    assert_eq!(write_with(&cluster, 2, Formats::NEWEST).await, Ok(()));

    cluster.formats = Formats::BUNDLES;
    cluster.start_node(old).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(write_with(&cluster, 3, Formats::NEWEST).await, Ok(()));
    assert!(cluster.replica(old, GROUP).await.unwrap().applied_end <= applied_end);
    assert!(cluster.handle(old).upgrade().is_unmarked());

    cluster.formats = Formats::NEWEST;
    cluster.stop_node(old).await;
    cluster.start_node(old).await;
    cluster.settle().await;
    cluster.finish().await;
}
