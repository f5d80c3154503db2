//! Tests of restarts, and of replicas whose state comes from a checkpoint or a snapshot, in virtual time.

use std::time::Duration;

use paxos::ids::{GroupId, Slot};
use runtime::api::{CallResult, ReadConsistency};
use runtime::node::StartError;
use runtime::options::{Bounds, NodeOptions};
use simulated::WorldOptions;

use crate::cluster::{Cluster, GROUP, TIMEOUT, ask};
use crate::journal::{BALLAST, Journal, read, write};

fn small_checkpoints() -> Bounds {
    Bounds { checkpoint_log_bytes: 128 << 10, ..Bounds::default() }
}

/// Writes until n1 has a checkpoint, and stops all nodes.
async fn stop_after_checkpoint(cluster: &mut Cluster) {
    for number in 1..=20 {
        cluster.write(number, 10_000).await;
    }
    let checkpoint_end = async || cluster.replica(1, GROUP).await.unwrap().checkpoint_end;
    cluster.until("no checkpoint", async || checkpoint_end().await > Slot(1)).await;
    for id in 1..=3 {
        cluster.stop_node(id).await;
    }
}

/// Restarts a founder with changed options.
async fn restart_with(edit: fn(&mut NodeOptions)) -> Result<(), StartError> {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.handle(1).known_genesis().await;
    cluster.stop_node(1).await;
    let mut options = cluster.boot(1);
    edit(&mut options);
    let started = runtime::node::start(options, |_| Journal::default()).await;
    let result = started.map(|handle| cluster.handles[0] = Some(handle));
    cluster.finish().await;
    result
}

#[tokio::test]
async fn a_founder_doesnt_restart_with_other_groups() {
    let result = restart_with(|options| options.groups.push(GroupId(2))).await;
    assert!(matches!(result, Err(StartError::OtherGenesis(_))), "{result:?}");
}

#[tokio::test]
async fn a_founder_doesnt_restart_with_another_configuration() {
    let result = restart_with(|options| options.genesis = b"other".to_vec()).await;
    assert!(matches!(result, Err(StartError::OtherGenesis(_))), "{result:?}");
}

#[tokio::test]
async fn a_replica_without_its_checkpoint_refuses_stale_reads() {
    let mut cluster = Cluster::simulated(small_checkpoints()).await;
    stop_after_checkpoint(&mut cluster).await;
    cluster.machine(1).unwrap().disk().put(&cluster.dir(1).join("CURRENT"), None);
    cluster.start_node(1).await;
    let answer = ask(cluster.handle(1), GROUP, read(ReadConsistency::Stale)).await;
    assert!(matches!(answer, CallResult::Refused(_)), "a lost state isn't an empty one");
    cluster.finish().await;
}

/// Otherwise the loss of that checkpoint would let later records confirm the votes below its end.
#[tokio::test]
async fn a_start_logs_a_checkpoint_that_is_ahead_of_the_log() {
    let mut cluster = Cluster::simulated(small_checkpoints()).await;
    cluster.write(0, 10).await;
    let machines = [1, 2, 3].map(|id| cluster.machine(id).unwrap());
    let copies = machines.each_ref().map(|machine| machine.copy_disk());
    stop_after_checkpoint(&mut cluster).await;
    // All disks go back, except for the checkpoint of n1.
    let later = machines[0].copy_disk();
    for (machine, copy) in machines.iter().zip(copies) {
        machine.replace_disk(copy);
    }
    let current = cluster.dir(1).join("CURRENT");
    for path in later.paths() {
        if path == current || path.to_string_lossy().contains("checkpoint-") {
            machines[0].disk().put(&path, Some(later.contents(&path)));
        }
    }
    cluster.start_node(1).await;
    let checkpoint_end = cluster.replica(1, GROUP).await.unwrap().checkpoint_end;
    assert!(checkpoint_end > Slot(2));
    cluster.start_node(2).await;
    cluster.write(21, 10).await;

    cluster.crash_node(2);
    cluster.crash_node(1);
    machines[0].disk().put(&current, None);
    cluster.start_node(1).await;
    assert_eq!(cluster.replica(1, GROUP).await.unwrap().compacted_end, checkpoint_end);
    cluster.finish().await;
}

#[tokio::test]
async fn a_restart_finds_the_entries_that_were_written_during_the_last_checkpoint() {
    const WRITES: u64 = 100;
    // Writes take no time, so they fill many segments while the first checkpoint is still being written.
    let instant = (Duration::ZERO, Duration::ZERO);
    let options = WorldOptions { sync: instant, delay: instant, ..WorldOptions::new(1) };
    // That checkpoint covers only a part of the oldest segment.
    let bounds = Bounds { checkpoint_log_bytes: 16 << 10, ..Bounds::default() };
    let mut cluster = Cluster::simulated_with(options, bounds).await;
    let id = cluster.leader().await;
    let machine = cluster.machine(id).unwrap();
    for number in 1..=WRITES {
        cluster.write(number, 10_000).await;
    }
    // One more write makes it durable that the others are chosen.
    cluster.write(WRITES + 1, 0).await;

    // Copies the disk in each millisecond in which the checkpoint ends far below the log in memory.
    let mut copies = Vec::new();
    for _ in 0..100 {
        let replica = cluster.replica(id, GROUP).await.unwrap();
        let end = replica.checkpoint_end;
        if end > Slot(1) && end.0 + WRITES / 2 < replica.compacted_end.0 {
            copies.push(machine.copy_disk());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(!copies.is_empty(), "the writes overtake a checkpoint");

    for id in 1..=3 {
        cluster.stop_node(id).await;
    }
    // The node starts alone, so it has only what is on its own disk.
    let written: Vec<u64> = (1..=WRITES).collect();
    for copy in copies {
        machine.replace_disk(copy);
        cluster.start_node(id).await;
        let answer = ask(cluster.handle(id), GROUP, read(ReadConsistency::Stale)).await;
        let CallResult::Found(entries) = answer else { panic!("the state is lost") };
        assert!(entries.starts_with(&written), "only {entries:?} are left");
        cluster.stop_node(id).await;
    }
    cluster.finish().await;
}

#[tokio::test]
async fn a_snapshot_answers_the_reads_of_a_new_leader() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    let leader = cluster.leader().await;
    let laggard = leader % 3 + 1;
    let supplier = laggard % 3 + 1;
    cluster.stop_node(laggard).await;
    ask(cluster.handle(leader), GROUP, write(0, &[BALLAST, 32])).await;
    // A replica keeps entries for a peer that has stopped only recently.
    tokio::time::sleep(Duration::from_secs(60)).await;
    for number in 1..=10 {
        cluster.write(number, 20_000).await;
    }
    cluster.settle().await;
    let expected = cluster.read(ReadConsistency::Quorum).await;
    cluster.crash_node(leader);
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The supplier's clock nearly stops, so only the laggard runs for leader. Its snapshot takes two seconds.
    cluster.machine(supplier).unwrap().drift_clock(-999_000);
    cluster.world().set_bandwidth(supplier, laggard, Some(1 << 20));
    cluster.start_node(laggard).await;
    assert_eq!(cluster.leader().await, laggard);
    assert_eq!(cluster.replica(laggard, GROUP).await.unwrap().applied_end, Slot(1));

    let answer = ask(cluster.handle(laggard), GROUP, read(ReadConsistency::Quorum));
    let answer = tokio::time::timeout(TIMEOUT, answer).await.expect("the read hangs");
    assert!(matches!(answer, CallResult::Found(entries) if entries == expected));
    cluster.finish().await;
}
