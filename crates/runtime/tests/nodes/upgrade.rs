//! Tests of a cluster with nodes of two releases. New formats begin only when every node allows them, a node that is too
//! old is refused, and a node that meets an entry which it can't read passes its state to nobody.

use std::time::Duration;

use paxos::ids::{NodeId, Slot};
use paxos::rsm::formats::Formats;
use runtime::api::{Call, CallResult, ReadConsistency, RefusedReason, WriteFlags};
use runtime::options::Bounds;
use runtime::upgrade::{Hold, Upgrade};
use tokio::time::sleep;
use wire::v1::peer_client::PeerClient;
use wire::v1::{IdentifyRequest, PeerHello, SnapshotRequest};

use crate::cluster::{Cluster, GROUP, Release, THIS_RELEASE, ask};
use crate::journal::{NEW, id_of, write};

const OLD_FORMATS: Formats = Formats(Formats::NEWEST.0 - 1);
/// Two consecutive releases, of which the second adds formats.
const OLD: Release = Release { previous: OLD_FORMATS, newest: OLD_FORMATS };
const NEXT: Release = Release { previous: OLD_FORMATS, newest: Formats::NEWEST };
/// A release that can't be a peer of this one.
const TOO_OLD: Release = Release { previous: Formats::BUNDLES, newest: Formats::BUNDLES };
/// Long enough for all links to connect, and for a node to catch up.
const WAIT: Duration = Duration::from_secs(5);

/// Writes a request that needs the newest formats.
async fn write_new(cluster: &Cluster, number: u64) -> Result<(), RefusedReason> {
    let leader = cluster.leader().await;
    let id = id_of(number);
    let request = number.to_le_bytes().to_vec().into();
    let flags = WriteFlags { formats: Formats::NEWEST, ..WriteFlags::default() };
    match ask(cluster.handle(leader), GROUP, Call::Write { id, request, sent_at: 0, flags }).await {
        CallResult::Reply(_) => Ok(()),
        CallResult::Refused(refused) => Err(refused.reason),
        CallResult::Found(_) => panic!("a write was answered like a read"),
    }
}

/// The formats of the batches in the leader's log.
async fn batch_formats(cluster: &Cluster) -> Vec<Formats> {
    let handle = cluster.handle(cluster.leader().await);
    let view = handle.log(GROUP, Slot(0), Slot(100), true).await.unwrap();
    view.slots.iter().filter_map(|slot| slot.batch.as_ref()).map(|batch| Formats::needed_by(batch)).collect()
}

async fn restart(cluster: &mut Cluster, node: u32, release: Release) {
    cluster.release = release;
    cluster.stop_node(node).await;
    cluster.start_node(node).await;
    sleep(WAIT).await;
}

/// Starts a cluster of the old release, and upgrades all nodes but a follower. Returns that node, too.
async fn cluster_with_one_old_node() -> (Cluster, u32) {
    let mut cluster = Cluster::simulated_of(OLD).await;
    cluster.write(1, 10).await;
    for node in [1, 2] {
        restart(&mut cluster, node, NEXT).await;
    }
    // A node that stops hands its leadership over.
    restart(&mut cluster, 3, OLD).await;
    assert_ne!(cluster.leader().await, 3);
    (cluster, 3)
}

#[tokio::test]
async fn the_first_batch_of_a_new_cluster_has_the_newest_formats() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    assert_eq!(batch_formats(&cluster).await, [Formats::NEWEST]);
    cluster.finish().await;
}

#[tokio::test]
async fn new_formats_wait_for_the_last_node_of_the_previous_release() {
    let (mut cluster, old) = cluster_with_one_old_node().await;
    let refusal = Err(RefusedReason::OldRelease(NodeId(old)));
    assert_eq!(write_new(&cluster, 2).await, refusal);
    // While the node is down, its last announced formats still count.
    cluster.stop_node(old).await;
    assert_eq!(write_new(&cluster, 2).await, refusal);
    cluster.write(3, 10).await;
    assert_eq!(batch_formats(&cluster).await.iter().max(), Some(&OLD_FORMATS));

    cluster.release = NEXT;
    cluster.start_node(old).await;
    sleep(WAIT).await;
    cluster.write(4, 10).await;
    assert_eq!(batch_formats(&cluster).await.last(), Some(&Formats::NEWEST), "any write begins them");
    assert_eq!(write_new(&cluster, 5).await, Ok(()));
    cluster.settle().await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_node_that_skips_a_release_gets_no_entries_and_can_go_back() {
    let mut cluster = Cluster::simulated_of(TOO_OLD).await;
    cluster.write(1, 10).await;
    cluster.settle().await;
    restart(&mut cluster, 3, THIS_RELEASE).await;
    let applied_end = cluster.replica(3, GROUP).await.unwrap().applied_end;
    cluster.write(2, 10).await;
    sleep(WAIT).await;
    assert_eq!(cluster.replica(3, GROUP).await.unwrap().applied_end, applied_end);
    assert_eq!(cluster.handle(3).upgrade().in_use, TOO_OLD.newest, "the directory has no mark");

    restart(&mut cluster, 3, TOO_OLD).await;
    cluster.settle().await;
    cluster.finish().await;
}

#[tokio::test]
async fn an_old_vote_that_is_chosen_after_the_upgrade_keeps_its_formats() {
    let mut cluster = Cluster::simulated_of(TOO_OLD).await;
    cluster.write(1, 10).await;
    cluster.settle().await;
    let leader = cluster.leader().await;
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    for node in followers {
        cluster.crash_node(node);
    }
    let result = ask(cluster.handle(leader), GROUP, write(2, &[])).await;
    assert!(matches!(result, CallResult::Refused(refused) if refused.outcome_unknown));
    cluster.crash_node(leader);

    // The only quorum includes the node with the vote.
    cluster.release = THIS_RELEASE;
    cluster.start_node(leader).await;
    cluster.start_node(followers[0]).await;
    cluster.write(3, 10).await;
    assert_eq!(cluster.read(ReadConsistency::Quorum).await, [1, 2, 3]);
    // The third node has never run this release, so the newest formats must wait.
    assert_eq!(batch_formats(&cluster).await, [TOO_OLD.newest, TOO_OLD.newest, Formats::PREVIOUS]);
    cluster.finish().await;
}

/// Restarts a node with an old state machine, and writes a request that it can't read. Returns when it has stopped voting.
async fn stop_at_new_entry(cluster: &mut Cluster, old: u32, bytes: usize) {
    cluster.write(1, 10).await;
    cluster.machine_formats = Formats::BASE;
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
    sleep(WAIT).await;
    let stopped = cluster.replica(old, GROUP).await.unwrap();
    assert!(stopped.checkpoint_end < stopped.applied_end, "the checkpoint lacks the entry: {stopped:?}");

    cluster.machine_formats = Formats::NEWEST;
    cluster.stop_node(old).await;
    cluster.start_node(old).await;
    cluster.write(3, 10).await;
    cluster.settle().await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_leader_that_cant_read_an_entry_doesnt_answer_it() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.machine_formats = Formats::BASE;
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
    let request = |to| SnapshotRequest {
        hello: Some(PeerHello { to, ..hello.clone() }),
        group: GROUP.0,
        generation: 1,
        at_least: 0,
    };
    // A healthy node refuses, too, until it has compared its state with those of its peers.
    let is_supplied = async || peer(2).snapshot(request(2)).await.is_ok();
    cluster.until("a healthy node sends no snapshot", is_supplied).await;
    let refusal = peer(1).snapshot(request(1)).await.unwrap_err();
    assert!(refusal.message().starts_with("no state of g1"), "{refusal}");
    cluster.finish().await;
}

async fn until_all(cluster: &Cluster, what: &str, holds: impl Fn(Upgrade) -> bool) {
    cluster.until(what, async || cluster.handles.iter().flatten().all(|node| holds(node.upgrade()))).await;
}

#[tokio::test]
async fn a_hold_at_one_node_spreads_and_survives_power_failures_until_any_node_ends_it() {
    let mut cluster = Cluster::simulated_of(OLD).await;
    cluster.write(1, 10).await;
    cluster.stop_node(3).await;
    cluster.handle(1).set_hold(Hold { number: 1, is_held: true }).await.unwrap();
    cluster.crash_node(1);
    cluster.crash_node(2);
    cluster.release = NEXT;
    for id in 1..=3 {
        cluster.start_node(id).await;
    }
    until_all(&cluster, "a node has no hold", |upgrade| upgrade.hold.is_held).await;
    cluster.write(2, 10).await;
    assert!(matches!(write_new(&cluster, 3).await, Err(RefusedReason::OldRelease(_))));
    until_all(&cluster, "a node has new formats", |upgrade| upgrade.in_use == OLD_FORMATS).await;

    cluster.handle(3).set_hold(Hold { number: 2, is_held: false }).await.unwrap();
    cluster.until("the hold stays", async || write_new(&cluster, 3).await == Ok(())).await;
    cluster.settle().await;
    for id in 1..=3 {
        cluster.crash_node(id);
    }
    for id in 1..=3 {
        cluster.start_node(id).await;
        assert_eq!(cluster.handle(id).upgrade().in_use, Formats::NEWEST, "n{id} isn't marked");
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_node_that_goes_back_after_it_has_missed_new_formats_gets_no_entries() {
    let (mut cluster, old) = cluster_with_one_old_node().await;
    restart(&mut cluster, old, NEXT).await;
    let applied_end = cluster.replica(old, GROUP).await.unwrap().applied_end;
    cluster.stop_node(old).await;
    assert_eq!(write_new(&cluster, 2).await, Ok(()));

    cluster.release = OLD;
    cluster.start_node(old).await;
    sleep(WAIT).await;
    assert_eq!(write_new(&cluster, 3).await, Ok(()));
    assert!(cluster.replica(old, GROUP).await.unwrap().applied_end <= applied_end);
    assert_eq!(cluster.handle(old).upgrade().in_use, OLD_FORMATS);

    restart(&mut cluster, old, NEXT).await;
    cluster.settle().await;
    cluster.finish().await;
}
