//! A follower catches up with a snapshot: beside fast writers, over a slow link, and through crashes. In virtual time.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use paxos::ids::{GroupId, NodeId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use runtime::api::{
    Call, CallResult, Health, LinkFaults, ReadConsistency, RefusedReason, ReplicaStatus, WriteFlags,
};
use runtime::options::Bounds;
use simulated::WorldOptions;
use tokio::time::sleep;
use wire::v1::CatchUpPhase;

use crate::cluster::{Cluster, GROUP, ask, begin};
use crate::journal::{BALLAST, HOLD, RELEASE, id_of, read, write};

/// A group with 2 MiB of state, whose replicas keep 1 MiB of entries for a catch-up.
struct Scene {
    cluster: Cluster,
    leader: u32,
    follower: u32,
    written: Cell<u64>,
}

impl Scene {
    async fn new(sync: Duration) -> Scene {
        Scene::with_memory(sync, 0).await
    }

    async fn with_memory(sync: Duration, memory_bytes: u64) -> Scene {
        let bounds = Bounds {
            state_bytes: 3 << 20,
            queue_bytes: 128 << 10,
            checkpoint_log_bytes: 128 << 10,
            spool_bytes: 0,
            memory_bytes,
            ..Bounds::default()
        };
        let cluster =
            Cluster::simulated_with(WorldOptions { sync: (sync, sync), ..WorldOptions::new(1) }, bounds)
                .await;
        let leader = cluster.leader().await;
        ask(cluster.handle(leader), GROUP, write(0, &[BALLAST, 32])).await;
        cluster.settle().await;
        Scene { cluster, leader, follower: leader % 3 + 1, written: Cell::new(1) }
    }

    /// Restarts the follower after the others have dropped the entries that it lacks.
    async fn fall_behind(&mut self) {
        self.cluster.stop_node(self.follower).await;
        sleep(Duration::from_secs(2)).await;
        for _ in 0..5 {
            self.write().await;
        }
        self.cluster.start_node(self.follower).await;
    }

    fn limit_links(&self, bytes_per_s: u64) {
        for from in (1..=3).filter(|from| *from != self.follower) {
            self.cluster.world().set_bandwidth(from, self.follower, Some(bytes_per_s));
        }
    }

    async fn write(&self) {
        self.cluster.write(self.written.replace(self.written.get() + 1), 20_000).await;
    }

    /// Writes without a pause until `work` has ended.
    async fn while_writing(&self, work: impl Future<Output = ()>) {
        let is_done = Cell::new(false);
        let writing = async {
            while !is_done.get() {
                self.write().await;
            }
        };
        tokio::join!(writing, async {
            work.await;
            is_done.set(true);
        });
    }

    async fn replica(&self, id: u32) -> ReplicaStatus {
        self.cluster.replica(id, GROUP).await.unwrap()
    }

    async fn phase(&self) -> CatchUpPhase {
        self.replica(self.follower).await.catch_up.unwrap_or_default().phase()
    }

    async fn until_phase(&self, phase: CatchUpPhase) {
        self.cluster.until(phase.as_str_name(), async || self.phase().await == phase).await;
    }

    fn snapshots(&self) -> u64 {
        count(&self.cluster.handle(self.follower).counters().snapshots)
    }

    /// Checks that the follower has every write, and no file of a snapshot.
    async fn finish(self) {
        self.cluster.settle().await;
        let found = ask(self.cluster.handle(self.follower), GROUP, read(ReadConsistency::Stale)).await;
        assert!(matches!(found, CallResult::Found(all) if all.iter().copied().eq(0..self.written.get())));
        let paths = self.cluster.machine(self.follower).unwrap().disk().paths();
        assert!(!paths.iter().any(|path| path.ends_with("snapshot.tmp")));
        self.cluster.finish().await;
    }
}

fn count(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

const FAST: Duration = Duration::from_millis(5);
const SLOW: Duration = Duration::from_millis(100);

#[tokio::test]
async fn one_snapshot_is_enough_although_the_group_writes_faster_than_the_link() {
    let mut scene = Scene::new(FAST).await;
    scene.limit_links(1_000_000);
    scene.fall_behind().await;
    let ballot = scene.replica(scene.leader).await.promised;
    let catch_up = async {
        let is_slowed =
            async || scene.replica(scene.leader).await.slowdown.is_some_and(|it| it.node == scene.follower);
        scene.cluster.until("writers aren't slowed down", is_slowed).await;
        scene.until_phase(CatchUpPhase::Replaying).await;
        scene.until_phase(CatchUpPhase::Done).await;
    };
    scene.while_writing(catch_up).await;
    sleep(Duration::from_secs(1)).await;
    let leader = scene.replica(scene.leader).await;
    assert_eq!((scene.snapshots(), leader.promised, leader.slowdown), (1, ballot, None));
    assert!(leader.log_bytes <= 64 << 10);
    assert!(scene.written.get() > 50);
    scene.finish().await;
}

#[tokio::test]
async fn a_new_leader_continues_the_catch_up() {
    let mut scene = Scene::new(FAST).await;
    scene.limit_links(1_000_000);
    scene.fall_behind().await;
    let catch_up = async {
        scene.until_phase(CatchUpPhase::Receiving).await;
        sleep(Duration::from_secs(1)).await;
        let successor = scene.follower % 3 + 1;
        scene.cluster.handle(scene.leader).transfer(GROUP, Some(NodeId(successor))).await.unwrap();
        scene.until_phase(CatchUpPhase::Done).await;
        assert_eq!((scene.snapshots(), scene.cluster.leader().await), (1, successor));
    };
    scene.while_writing(catch_up).await;
    scene.finish().await;
}

#[tokio::test]
async fn the_sender_of_a_snapshot_crashes_for_good() {
    let mut scene = Scene::new(FAST).await;
    scene.limit_links(1_000_000);
    scene.fall_behind().await;
    scene.until_phase(CatchUpPhase::Receiving).await;
    sleep(Duration::from_secs(1)).await;
    let source = scene.replica(scene.follower).await.catch_up.unwrap().source;
    scene.cluster.crash_node(source);
    scene.write().await;
    scene.finish().await;
}

#[tokio::test]
async fn a_stalled_transfer_is_reported_and_holds_up_neither_writers_nor_memory() {
    let mut scene = Scene::new(8 * FAST).await;
    scene.limit_links(10_000);
    scene.fall_behind().await;
    let is_reported = async || scene.replica(scene.follower).await.not_gaining;
    scene.while_writing(scene.cluster.until("the follower isn't reported", is_reported)).await;
    let leader = scene.replica(scene.leader).await;
    assert!(leader.slowdown.is_none(), "{leader:?}");
    assert!(leader.log_bytes <= 1152 << 10, "{leader:?}");
    scene.limit_links(10_000_000);
    scene.finish().await;
}

#[tokio::test]
async fn a_saturated_link_is_reported() {
    let scene = Scene::new(8 * FAST).await;
    let saturated = async || scene.cluster.handle(scene.leader).status().await.unwrap().saturated_links;
    scene.while_writing(sleep(Duration::from_secs(2))).await;
    assert_eq!(saturated().await, []);
    scene.limit_links(100_000);
    let is_reported = async || saturated().await.iter().map(|link| link.peer).eq([scene.follower]);
    scene.while_writing(scene.cluster.until("the link isn't reported", is_reported)).await;
    scene.limit_links(10_000_000);
    scene.finish().await;
}

#[tokio::test]
async fn the_wait_in_a_long_queue_is_reported() {
    let scene = Scene::new(FAST).await;
    let stall = |is_stalled| (1..=3).for_each(|id| scene.cluster.machine(id).unwrap().stall_disk(is_stalled));
    stall(true);
    // The first three fill the pipeline.
    for number in 1..=8 {
        begin(scene.cluster.handle(scene.leader), GROUP, write(number, &[]));
        sleep(SLOW).await;
    }
    let leader = scene.replica(scene.leader).await;
    assert_eq!(leader.queued_requests, 5, "{leader:?}");
    assert!((400..=510).contains(&leader.queue_wait_ms), "{leader:?}");
    stall(false);
    sleep(SLOW).await;
    assert_eq!(scene.replica(scene.leader).await.queue_wait_ms, 0);
    scene.cluster.finish().await;
}

#[tokio::test]
async fn a_snapshot_that_is_damaged_after_the_state_was_unloaded_costs_no_data() {
    for crashes in [false, true] {
        let mut scene = Scene::new(SLOW).await;
        scene.fall_behind().await;
        scene.until_phase(CatchUpPhase::Loading).await;
        let cluster = &scene.cluster;
        let follower = scene.follower;
        let handle = cluster.handle(follower);
        let checkpoints = count(&handle.counters().checkpoints);
        cluster.machine(follower).unwrap().disk().flip_bit(&cluster.dir(follower).join("snapshot.tmp"), 9, 0);
        scene.until_phase(CatchUpPhase::Waiting).await;
        assert_eq!(handle.status().await.unwrap().health, Health::StateLost);
        assert!(matches!(ask(handle, GROUP, read(ReadConsistency::Stale)).await, CallResult::Refused(_)));
        // The other group's log makes a checkpoint due.
        for number in 0..5 {
            cluster.write_to(GroupId(0), number, 60_000).await;
        }
        assert_eq!((scene.snapshots(), count(&handle.counters().checkpoints)), (0, checkpoints));
        if crashes {
            scene.cluster.crash_node(follower);
            scene.cluster.start_node(follower).await;
        }
        scene.finish().await;
    }
}

#[tokio::test]
async fn an_unloaded_replica_takes_an_older_snapshot_if_its_source_is_gone() {
    let mut scene = Scene::new(SLOW).await;
    let Scene { leader, follower, .. } = scene;
    let third = 6 - leader - follower;
    scene.cluster.stop_node(follower).await;
    sleep(Duration::from_secs(2)).await;
    for _ in 0..5 {
        scene.write().await;
    }
    // The third node never learns that the last write is chosen, and can't run for leader yet.
    let end = scene.replica(leader).await.applied_end.next();
    let cut = async {
        sleep(SLOW / 2).await;
        let faults = LinkFaults { drop_to: vec![NodeId(third)], ..LinkFaults::default() };
        scene.cluster.handle(leader).set_faults(faults);
        scene.cluster.machine(third).unwrap().drift_clock(-999_000);
    };
    tokio::join!(scene.write(), cut);
    scene.cluster.start_node(follower).await;
    scene.until_phase(CatchUpPhase::Loading).await;
    let file = scene.cluster.dir(follower).join("snapshot.tmp");
    scene.cluster.machine(follower).unwrap().disk().flip_bit(&file, 9, 0);
    scene.until_phase(CatchUpPhase::Waiting).await;
    assert_eq!(scene.replica(leader).await.applied_end, end);
    assert!(scene.replica(third).await.applied_end < end);
    scene.cluster.crash_node(leader);
    scene.cluster.machine(third).unwrap().drift_clock(0);
    tokio::time::timeout(Duration::from_secs(30), scene.write()).await.expect("the group has no quorum");
    scene.finish().await;
}

#[tokio::test]
#[ignore = "slow: crashes a node 50 times"]
async fn a_node_that_loses_power_at_any_moment_of_a_catch_up_keeps_its_state() {
    let mut scene = Scene::new(SLOW).await;
    scene.limit_links(10_000_000);
    let mut rng = StdRng::seed_from_u64(1);
    let mut phases = Vec::new();
    for _ in 0..50 {
        scene.fall_behind().await;
        scene.until_phase(CatchUpPhase::Receiving).await;
        sleep(Duration::from_millis(rng.random_range(0..500))).await;
        phases.push(scene.phase().await);
        let saved = scene.replica(scene.follower).await.checkpoint_end;
        scene.cluster.crash_node(scene.follower);
        scene.cluster.start_node(scene.follower).await;
        let replica = scene.replica(scene.follower).await;
        assert!(replica.applied_end >= saved, "{replica:?}");
        assert!(replica.state_bytes > 2 << 20, "{replica:?}");
    }
    for phase in [CatchUpPhase::Receiving, CatchUpPhase::Loading, CatchUpPhase::Done] {
        assert!(phases.contains(&phase), "no crash in {phase:?}");
    }
    scene.finish().await;
}

#[tokio::test]
async fn writes_slow_down_while_memory_is_scarce() {
    let cluster = Cluster::simulated(Bounds { memory_bytes: 3 << 20, ..Bounds::default() }).await;
    let leader = cluster.leader().await;
    for (pages, is_scarce) in [(1, false), (33, true), (1, false)] {
        ask(cluster.handle(leader), GROUP, write(0, &[BALLAST, pages])).await;
        sleep(SLOW * 2).await;
        let began = tokio::time::Instant::now();
        for number in 0..5 {
            cluster.write(number, 10_000).await;
        }
        let slowdown = cluster.replica(leader, GROUP).await.unwrap().slowdown;
        assert_eq!(slowdown.is_some_and(|it| it.for_memory), is_scarce);
        assert_eq!(began.elapsed() > Duration::from_secs(1), is_scarce);
    }
    cluster.finish().await;
}

#[tokio::test]
async fn the_renewal_of_a_lock_overtakes_slowed_writes() {
    let cluster = Cluster::simulated(Bounds { memory_bytes: 1 << 20, ..Bounds::default() }).await;
    let leader = cluster.handle(cluster.leader().await);
    ask(leader, GROUP, write(0, &[BALLAST, 12])).await;
    for number in 1..=20 {
        let mut call = write(number, &[0; 10_000]);
        if let Call::Write { flags, .. } = &mut call {
            flags.sheddable = true;
        }
        begin(leader, GROUP, call);
    }
    sleep(SLOW).await;
    assert!(matches!(ask(leader, GROUP, write(21, &[])).await, CallResult::Reply(position) if position <= 4));
    cluster.finish().await;
}

#[tokio::test]
async fn entries_for_a_down_node_are_trimmed_under_memory_pressure() {
    let mut cluster = Cluster::simulated(Bounds { memory_bytes: 1 << 20, ..Bounds::default() }).await;
    let leader = cluster.leader().await;
    ask(cluster.handle(leader), GROUP, write(0, &[BALLAST, 10])).await;
    cluster.stop_node(leader % 3 + 1).await;
    for number in 1..=20 {
        cluster.write(number, 10_000).await;
    }
    sleep(3 * SLOW).await;
    let replica = cluster.replica(leader, GROUP).await.unwrap();
    assert!(replica.slowdown.is_none(), "{replica:?}");
    assert!(replica.log_bytes < 30_000, "{replica:?}");
    cluster.finish().await;
}

#[tokio::test]
async fn while_a_snapshot_postpones_checkpoints_the_log_stays_small_enough_for_a_restart() {
    let mut scene = Scene::with_memory(FAST, 3584 << 10).await;
    scene.limit_links(1_000_000);
    scene.fall_behind().await;
    scene.until_phase(CatchUpPhase::Receiving).await;
    while scene.phase().await == CatchUpPhase::Receiving {
        scene.cluster.write_to(GroupId(0), 1, 20_000).await;
        sleep(8 * FAST).await;
    }
    let logged = count(&scene.cluster.handle(scene.follower).counters().log_bytes);
    assert!((200 << 10..640 << 10).contains(&logged), "{logged} bytes beside a state of 2 MiB");
    scene.finish().await;
}

#[tokio::test]
async fn writers_wait_for_the_reader_of_a_clone_when_the_memory_is_used_up() {
    // The ballast takes 72 % of the memory.
    let scene = Scene::with_memory(FAST, 2_900_000).await;
    let leader = scene.cluster.handle(scene.leader);
    let grow = async |number: u64| {
        let flags = WriteFlags { grows: true, ..WriteFlags::default() };
        let call = Call::Write {
            id: id_of(number),
            request: number.to_le_bytes().to_vec().into(),
            sent_at: 0,
            flags,
        };
        ask(leader, GROUP, call).await
    };
    assert!(matches!(grow(1).await, CallResult::Reply(_)));
    let _reader = begin(leader, GROUP, write(2, &[HOLD]));
    sleep(Duration::from_secs(1)).await;
    assert!(matches!(grow(3).await, CallResult::Refused(refused) if refused.reason == RefusedReason::Busy));
    assert_eq!(scene.replica(scene.leader).await.slowdown.map(|it| it.bytes_per_s), Some(0));
    ask(leader, GROUP, write(4, &[RELEASE])).await;
    assert!(matches!(grow(3).await, CallResult::Reply(_)));
    scene.cluster.finish().await;
}

#[tokio::test]
async fn a_follower_with_a_full_disk_fetches_snapshots_less_and_less_often() {
    let scene = Scene::new(FAST).await;
    let machine = scene.cluster.machine(scene.follower).unwrap();
    machine.limit_disk(Some(0));
    for _ in 0..2 * 160 {
        scene.write().await;
        sleep(Duration::from_millis(500)).await;
    }
    // After 5, 15, 35, 75 and 155 s.
    assert!((2..=6).contains(&scene.snapshots()), "{} snapshots", scene.snapshots());
    machine.limit_disk(None);
    sleep(Duration::from_secs(15)).await;
    scene.finish().await;
}
