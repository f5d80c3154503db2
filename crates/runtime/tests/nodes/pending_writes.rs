//! Tests of writes that wait at a leader: in its queue, in its log, or for a withheld reply. In virtual time.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::{MonotonicTime, NodeId, Slot};
use runtime::api::{Call, CallResult, Refusals, Refused, RefusedReason, Sink, WriteFlags};
use runtime::options::Bounds;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Cluster, GROUP, TIMEOUT, begin, others, refusal};
use crate::journal::{Journal, WITHHOLD, id_of, write};

/// Longer than a write takes.
const PAUSE: Duration = Duration::from_millis(30);

/// A stage of a write, as its sink sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Proposed,
    Chosen,
    Replied,
    Refused(Refused),
}

/// A sink that records the stages of one write.
#[derive(Default)]
struct Recorder {
    stages: Mutex<Vec<Stage>>,
    has_expired: bool,
}

impl Sink<Journal> for Recorder {
    fn answer(&self, _: u64, result: CallResult<Journal>, _: u64) {
        let stage = match result {
            CallResult::Reply(_) | CallResult::Found(_) => Stage::Replied,
            CallResult::Refused(refused) => Stage::Refused(refused),
        };
        self.stages.lock().push(stage);
    }

    fn has_expired(&self, _: u64) -> bool {
        self.has_expired
    }

    fn proposed(&self, _: Slot, _: MonotonicTime) {
        self.stages.lock().push(Stage::Proposed);
    }

    fn chosen(&self, _: MonotonicTime) {
        self.stages.lock().push(Stage::Chosen);
    }
}

/// Sends a write that the leader may shed, and returns its stages within a second.
async fn stages_of_write(cluster: &Cluster, leader: u32, recorder: Recorder) -> Vec<Stage> {
    let number = 100_u64;
    let request = number.to_le_bytes().to_vec().into();
    let flags = WriteFlags { sheddable: true, ..WriteFlags::default() };
    let recorder = Arc::new(recorder);
    let sink: Arc<dyn Sink<Journal>> = recorder.clone();
    cluster.handle(leader).call(
        GROUP,
        Call::Write { id: id_of(number), request, sent_at: 0, flags },
        1,
        &sink,
    );
    sleep(Duration::from_secs(1)).await;
    recorder.stages.lock().clone()
}

/// Starts a group that has applied one write. Also returns the leader.
async fn start(bounds: Bounds) -> (Cluster, u32) {
    let cluster = Cluster::simulated(bounds).await;
    cluster.write(1, 0).await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// Stalls the disks of the followers, and fills the pipeline. Later writes stay in the queue.
async fn fill_pipeline(cluster: &Cluster, leader: u32) {
    for follower in others(leader) {
        cluster.machine(follower).unwrap().stall_disk(true);
    }
    for index in 0..Bounds::default().pipeline {
        begin(cluster.handle(leader), GROUP, write(2 + index, &[]));
        sleep(PAUSE).await;
    }
}

fn crash_followers(cluster: &mut Cluster, leader: u32) {
    for follower in others(leader) {
        cluster.crash_node(follower);
    }
}

#[tokio::test]
async fn a_sink_sees_each_stage_of_a_write() {
    let (cluster, leader) = start(Bounds::default()).await;
    let stages = stages_of_write(&cluster, leader, Recorder::default()).await;
    assert_eq!(stages, [Stage::Proposed, Stage::Chosen, Stage::Replied]);
    cluster.finish().await;
}

#[tokio::test]
async fn a_leader_sheds_a_queued_write_only_if_it_has_expired() {
    let (mut cluster, leader) = start(Bounds::default()).await;
    fill_pipeline(&cluster, leader).await;
    let expired = Recorder { has_expired: true, ..Recorder::default() };
    let busy = Refused { reason: RefusedReason::Busy, leader: Some(NodeId(leader)), outcome_unknown: false };
    assert_eq!(stages_of_write(&cluster, leader, expired).await, [Stage::Refused(busy)]);
    assert_eq!(stages_of_write(&cluster, leader, Recorder::default()).await, []);
    crash_followers(&mut cluster, leader);
    cluster.finish().await;
}

#[tokio::test]
async fn a_refusal_is_recent_for_four_seconds() {
    let (mut cluster, leader) = start(Bounds::default()).await;
    fill_pipeline(&cluster, leader).await;
    stages_of_write(&cluster, leader, Recorder { has_expired: true, ..Recorder::default() }).await;
    let refusals = async || cluster.replica(leader, GROUP).await.unwrap().refusals;
    sleep(Duration::from_millis(2500)).await;
    assert_eq!(refusals().await, Refusals { total: 1, recent: 1 });
    sleep(Duration::from_secs(1)).await;
    assert_eq!(refusals().await, Refusals { total: 1, recent: 0 });
    crash_followers(&mut cluster, leader);
    cluster.finish().await;
}

#[tokio::test]
async fn a_deposed_leader_refuses_a_queued_write_as_not_executed() {
    let (mut cluster, leader) = start(Bounds::default()).await;
    fill_pipeline(&cluster, leader).await;
    let queued = begin(cluster.handle(leader), GROUP, write(100, &[]));
    sleep(PAUSE).await;
    crash_followers(&mut cluster, leader);
    let refused = refusal(queued).await;
    assert_eq!(refused.reason, RefusedReason::NotLeader);
    assert!(!refused.outcome_unknown);
    cluster.finish().await;
}

#[tokio::test]
async fn a_deposed_leader_releases_its_reserved_space() {
    let (mut cluster, leader) = start(Bounds { state_bytes: 3 << 20, ..Bounds::default() }).await;
    sleep(PAUSE).await;
    crash_followers(&mut cluster, leader);
    let room_bytes = async || cluster.handle(leader).status().await.unwrap().room_bytes;
    let before = room_bytes().await;
    let proposed = begin(cluster.handle(leader), GROUP, write(2, &[0; 10_000]));
    sleep(PAUSE).await;
    assert!(room_bytes().await < before);
    refusal(proposed).await;
    cluster.until("the room stays reserved", async || room_bytes().await == before).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_later_batch_releases_a_withheld_reply() {
    let (cluster, leader) = start(Bounds::default()).await;
    let mut withheld = begin(cluster.handle(leader), GROUP, write(WITHHOLD, &[]));
    sleep(PAUSE).await;
    assert!(withheld.is_empty());
    cluster.write(2, 0).await;
    let answer = timeout(TIMEOUT, withheld.recv()).await.unwrap();
    assert!(matches!(answer, Some((_, CallResult::Reply(2)))));
    cluster.finish().await;
}

/// A node with callers waits for up to a second.
#[tokio::test]
async fn a_node_without_callers_stops_without_waiting() {
    let (mut cluster, leader) = start(Bounds::default()).await;
    let began = Instant::now();
    cluster.stop_node(leader).await;
    assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
    cluster.finish().await;
}
