//! Tests full disks and a stalled disk, on small file systems. Needs root.
//!
//! `STALL_SECONDS` sets how long the disk of a leader is stalled at most.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use client::{Client, ClientOptions, ErrorKind, Outcome};
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::root::Mount;
use tests::work::env_or;

use crate::nemesis::trial::Trial;

const MIB: u64 = 1 << 20;

/// A file that fills the file system of a node's data directory. It is removed when this is dropped.
struct Ballast(PathBuf);

impl Ballast {
    /// Fills the file system except for this number of bytes.
    fn leave(nodes: &Nodes, id: u32, left: u64) -> Ballast {
        let data = nodes.node(id).data();
        let path = data.join("ballast");
        let mut file = fs::File::create(&path).unwrap();
        let zeros = vec![0; 64 << 10];
        let free = || {
            let found = rustix::fs::statvfs(&data).unwrap();
            found.f_bavail * found.f_frsize
        };
        while free() > left && file.write_all(&zeros).is_ok() {}
        Ballast(path)
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        let _gone = fs::remove_file(&self.0);
    }
}

/// Starts a cluster in which each of these nodes has its own file system in memory.
fn on_small_disks(plan: Plan, ids: &[u32], mib: u64) -> (Nodes, Vec<Mount>) {
    let mut nodes = Nodes::plan(plan);
    let mount = |id: &u32| Mount::in_memory(&nodes.node(*id).data(), mib).unwrap();
    let mounts: Vec<Mount> = ids.iter().map(mount).collect();
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    (nodes, mounts)
}

fn value(n: u32) -> Vec<u8> {
    vec![n as u8; 100_000]
}

/// Connects a client that soon gives up a write for which there is no space.
async fn short_timeout(nodes: &Nodes) -> Client {
    let endpoints = nodes.endpoints();
    let timeout = Duration::from_secs(3);
    Client::connect(ClientOptions { endpoints, timeout, ..ClientOptions::default() }).await.unwrap()
}

async fn assert_there(nodes: &Nodes, numbers: std::ops::Range<u32>) {
    let client = crate::nemesis::connect(nodes).await;
    for n in numbers {
        let found = client.get(format!("large-{n}").as_bytes()).await.unwrap();
        assert!(found.is_some_and(|found| found.value == value(n)), "P6: large-{n} is lost");
    }
}

#[test]
#[ignore = "root: needs mount"]
fn a_full_disk_refuses_writes_until_space_is_free() {
    let plan = Plan::new(3).with("--limits.segment=1MiB");
    let (mut nodes, _mounts) = on_small_disks(plan, &[1, 2, 3], 32);
    let runtime = crate::nemesis::runtime();
    let client = runtime.block_on(short_timeout(&nodes));
    let put = |n: u32| runtime.block_on(client.put(format!("large-{n}").as_bytes(), &value(n)));
    let mut ballast: Vec<Ballast> = nodes.ids().iter().map(|id| Ballast::leave(&nodes, *id, 0)).collect();
    let mut written = 0;
    let mut unsure = 0;
    let refused = loop {
        match put(written) {
            Ok(_) => written += 1,
            // The operation timed out during an attempt, so its outcome is unknown.
            Err(error)
                if (error.kind, error.outcome) == (ErrorKind::DiskFull, Outcome::Unknown) && unsure < 5 =>
            {
                unsure += 1;
            }
            Err(error) => break error,
        }
        assert!(written < 1000, "no end of room");
    };
    println!("{written} writes of 100 kB, then: {refused} ({})", refused.outcome);
    assert_eq!((refused.kind, refused.outcome), (ErrorKind::DiskFull, Outcome::NotExecuted));
    let condition = nodes.await_condition(nodes.await_leader(1), "disk is full").condition;
    assert!(condition.contains("writes that add data are refused"), "{condition}");
    runtime.block_on(assert_there(&nodes, 0..written));
    // Leaders can change although the disks are full.
    let leader = nodes.await_leader(1);
    nodes.kill(&[leader]);
    until("another leader, on full disks", TIMEOUT, || nodes.leader(1).filter(|now| *now != leader));
    // The node may have freed a block since the disk was filled.
    ballast.push(Ballast::leave(&nodes, leader, 0));
    // The restarted node can't even store its incremented start counter. It ends with an error message.
    nodes.start_node(leader);
    until("it ends", TIMEOUT, || nodes.ended(leader));
    let log = nodes.node(leader).log();
    assert!(log.contains("No space left on device"), "{log}");
    runtime.block_on(assert_there(&nodes, 0..written));
    drop(ballast);
    nodes.start_node(leader);
    until("writes once there is room", TIMEOUT, || put(written).ok());
    runtime.block_on(assert_there(&nodes, 0..written + 1));
    nodes.await_agreement(&nodes.ids());
}

/// Only the nodes use these volumes, so only deletes can free space.
#[test]
#[ignore = "root: needs mount"]
fn a_volume_that_a_node_has_filled_takes_data_again_after_deletes() {
    let (mut nodes, _mounts) = on_small_disks(Plan::new(3), &[1, 2, 3], 48);
    let runtime = crate::nemesis::runtime();
    let client = runtime.block_on(short_timeout(&nodes));
    let put = |n: u32| runtime.block_on(client.put(format!("large-{n}").as_bytes(), &value(n)));
    let fill = |from: u32| {
        for n in from..from + 1000 {
            if let Err(error) = put(n) {
                assert_eq!(error.kind, ErrorKind::DiskFull, "{error}");
                return n;
            }
        }
        panic!("no end of room");
    };
    let mut first = 0;
    let mut end = fill(0);
    println!("{end} values of 100 kB in 48 MiB");
    assert!(end >= 100, "{end} values of 100 kB are too few for 48 MiB");
    nodes.kill(&nodes.ids());
    nodes.start_all();
    for _round in 0..3 {
        runtime.block_on(assert_there(&nodes, first..end));
        let kept = first + (end - first) / 2;
        for n in first..kept {
            assert!(runtime.block_on(client.delete(format!("large-{n}").as_bytes())).unwrap());
        }
        until("data again", TIMEOUT, || put(end).ok());
        let filled = fill(end + 1);
        println!("{} deleted, then room for {} more", kept - first, filled - end);
        assert!(filled - end > (kept - first) / 2, "room for {} in place of {}", filled - end, kept - first);
        first = kept;
        end = filled;
    }
    runtime.block_on(assert_there(&nodes, first..end));
    for n in first..end {
        assert!(runtime.block_on(client.delete(format!("large-{n}").as_bytes())).unwrap());
    }
    nodes.await_agreement(&nodes.ids());
}

#[test]
#[ignore = "root: needs mount"]
fn a_checkpoint_on_a_full_disk_is_retried() {
    const KEYS: u32 = 13;
    // Checkpoints have low priority, so they may take a while.
    const LATER: Duration = TIMEOUT.saturating_mul(3);
    let plan = Plan::new(3).with("--limits.segment=1MiB").with("--limits.checkpoint_log=1MiB");
    let (mut nodes, _mounts) = on_small_disks(plan, &[3], 40);
    let runtime = crate::nemesis::runtime();
    let client = runtime.block_on(short_timeout(&nodes));
    let put = |n: u32| runtime.block_on(client.put(format!("large-{n}").as_bytes(), &value(n)));
    for n in 0..KEYS {
        until("a write", TIMEOUT, || put(n).ok());
    }
    assert!(!nodes.node(3).data().join("CURRENT").exists(), "a checkpoint before it is due");
    // A checkpoint is due when the log is larger than the state. There is enough space for the log to grow
    // until then, but not for the checkpoint.
    let ballast = Ballast::leave(&nodes, 3, 6 * MIB / 5);
    let mut written = 0;
    until("there is no room for a checkpoint", LATER, || {
        // Writes the same value again. This may fail for a moment if the node leads a group and has no space
        // for its log.
        let _may_fail = put(written % KEYS);
        written += 1;
        let log = nodes.node(3).log();
        let is_noticed = log.contains("abandoned a checkpoint")
            || log.contains("full, apart from the space for the next checkpoint");
        is_noticed.then_some(())
    });
    assert!(!nodes.node(3).data().join("CURRENT").exists());
    drop(ballast);
    until("a checkpoint once there is room", LATER, || {
        // Writes the same value again. This may fail for a moment if the node leads a group and has no space
        // for its log.
        let _may_fail = put(written % KEYS);
        written += 1;
        nodes.node(3).data().join("CURRENT").exists().then_some(())
    });
    nodes.kill(&[3]);
    nodes.start_node(3);
    nodes.await_agreement(&nodes.ids());
    runtime.block_on(assert_there(&nodes, 0..KEYS));
}

#[test]
#[ignore = "root: needs mount"]
fn a_snapshot_on_a_full_disk_is_fetched_again() {
    let small = ["--limits.segment=1MiB", "--limits.checkpoint_log=1MiB", "--limits.keep_max=1MiB"];
    let plan = small.iter().fold(Plan::new(3), |plan, setting| plan.with(setting));
    let (mut nodes, _mounts) = on_small_disks(plan, &[3], 32);
    let runtime = crate::nemesis::runtime();
    let client = runtime.block_on(crate::nemesis::connect(&nodes));
    nodes.kill(&[3]);
    for n in 0..60 {
        runtime.block_on(client.put(format!("large-{n}").as_bytes(), &value(n))).unwrap();
    }
    let ballast = Ballast::leave(&nodes, 3, 3 * MIB);
    nodes.start_node(3);
    let log = |nodes: &Nodes| nodes.node(3).log();
    until("the snapshot has no room", TIMEOUT, || {
        log(&nodes).contains("abandoned a checkpoint").then_some(())
    });
    assert!(log(&nodes).contains("fetching a snapshot"), "{}", log(&nodes));
    assert!(nodes.status(3).is_some(), "it lives");
    // Restarts the node without the snapshot, and still without space for it.
    nodes.kill(&[3]);
    nodes.start_node(3);
    until("it is up again", TIMEOUT, || nodes.status(3));
    drop(ballast);
    nodes.await_agreement(&nodes.ids());
    nodes.kill(&[3]);
    nodes.start_node(3);
    nodes.await_agreement(&nodes.ids());
    runtime.block_on(assert_there(&nodes, 0..60));
}

#[test]
#[ignore = "root: needs mount, mkfs.ext4 and fsfreeze"]
fn leadership_moves_when_the_disk_of_the_leader_stands_still() {
    let mut plan = Plan::new(3).with("--limits.segment=1MiB");
    plan.groups = 1;
    let mut nodes = Nodes::plan(plan);
    let mount = |id: &u32| Mount::in_a_file(&nodes.node(*id).data(), 64).unwrap();
    let mut mounts: Vec<Mount> = nodes.ids().iter().map(mount).collect();
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let mut trial = Trial::start(&nodes);
    let most = env_or("STALL_SECONDS", 3);
    for stall in [most.div_ceil(4), most] {
        let leader = nodes.await_leader(1);
        let disk = &mut mounts[leader as usize - 1];
        trial.under(&format!("{stall} s without the disk of node {leader}"), 40, || {
            disk.freeze().unwrap();
            std::thread::sleep(Duration::from_secs(stall));
        });
        println!("node {leader} led, {:?} does", nodes.leader(1));
        trial.heal(|| disk.thaw().unwrap());
    }
    trial.check(&nodes);
}
