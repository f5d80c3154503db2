//! A simulated cluster serves short-lived clients day after day. Its state and its disk use must not grow.

use std::time::Duration;

use client::{ClaimOptions, Client, SnapshotOptions, Transaction, WatchOptions, WatchedKeys};
use kvserver::config::Config;
use testcluster::{Mode, TestCluster};
use tokio::time::sleep;

const DAYS: u32 = 30;
const SHARDS: u32 = 8;
const KEYS: u64 = 200;
const WORKING_HOURS: u64 = 8;
/// The first hour of the night. The changes that watches need are dropped some hours after the last client.
const NIGHT: u64 = 16;
const CLIENTS_PER_HOUR: u64 = 5;
/// The longest skip of the clocks that counts in full as log time, and the time in which an idle leader logs it.
const SKIP: Duration = Duration::from_secs(120);
const SKIP_INTERVAL: Duration = Duration::from_millis(150);

/// The sizes on all nodes together, in bytes.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    /// The states at the end of the night.
    state: u64,
    /// The least that the files have taken at the end of an hour of the night: what checkpoints can't free.
    disk: u64,
    /// The most that they have taken at the end of any hour. It depends on how close the nodes were to their checkpoints.
    disk_peak: u64,
}

fn key(number: u64) -> String {
    format!("item/{:03}", number % KEYS)
}

/// Works for a moment. Every second client then vanishes without closing anything.
async fn visit(client: Client, number: u64) {
    let watched = WatchedKeys::Prefix(b"item/".to_vec());
    let mut watch = client.watch(watched, WatchOptions::default()).await.unwrap();
    let lock = client.lock(format!("lock/{number}").as_bytes(), ClaimOptions::default()).await.unwrap();
    client.put_for(format!("login/{number}").as_bytes(), &[1; 100], Duration::from_secs(60)).await.unwrap();
    for step in 0..5 {
        let [a, b] = [key(number * 5 + step), key(number * 7 + step + 1)];
        assert!(
            client.transact(Transaction::new().get(&b).put(&a, [number as u8; 1_000])).await.unwrap().held
        );
    }
    watch.next().await.unwrap();
    if number.is_multiple_of(2) {
        lock.release().await.unwrap();
        drop(watch);
        client.close().await;
    } else {
        lock.abandon();
    }
}

async fn pass_an_hour(cluster: &TestCluster) {
    for _ in 0..3_600 / SKIP.as_secs() {
        for node in cluster.nodes() {
            cluster.jump_clock(node, SKIP).unwrap();
        }
        sleep(SKIP_INTERVAL).await;
    }
}

/// Moves a shard, restarts a node, and abandons a backup.
async fn operate(cluster: &TestCluster, day: u32) {
    cluster.move_shards(&[day % SHARDS], 1 + day / SHARDS % 2).await.unwrap();
    cluster.restart(1 + day % 3).await.unwrap();
    cluster.wait().settled().await.unwrap();
    drop(cluster.client().await.unwrap().snapshot(SnapshotOptions { watch: true }).await.unwrap());
}

async fn pass_a_day(cluster: &TestCluster, day: u32) -> Sizes {
    let world = cluster.world().unwrap();
    let mut sizes = Sizes { state: 0, disk: u64::MAX, disk_peak: 0 };
    operate(cluster, day).await;
    for hour in 0..24 {
        for number in (0..CLIENTS_PER_HOUR).filter(|_| hour < WORKING_HOURS) {
            let number = (u64::from(day) * WORKING_HOURS + hour) * CLIENTS_PER_HOUR + number;
            visit(cluster.client().await.unwrap(), number).await;
        }
        pass_an_hour(cluster).await;
        let disk = cluster.nodes().into_iter().map(|node| world.machine(node).disk().used_bytes()).sum();
        sizes.disk_peak = sizes.disk_peak.max(disk);
        if hour >= NIGHT {
            sizes.disk = sizes.disk.min(disk);
        }
    }
    let statuses =
        cluster.wait().quiescent().await.unwrap().nodes.into_values().map(|node| node.status.unwrap());
    sizes.state = statuses.flat_map(|status| status.replicas).map(|replica| replica.state_bytes).sum();
    sizes
}

#[tokio::test]
#[ignore = "slow: simulates a month"]
async fn state_and_disk_use_stay_within_a_tenth_of_the_first_day() {
    let often_trimmed = |config: &mut Config| config.bounds.checkpoint_log_bytes = 64 << 10;
    let builder = TestCluster::builder().mode(Mode::Sim).seed(30).groups(2).shards(SHARDS as u16);
    let cluster = builder.configure(often_trimmed).start().await.unwrap();
    let first = pass_a_day(&cluster, 0).await;
    println!("day 1: {first:?}");
    for day in 1..DAYS {
        let sizes = pass_a_day(&cluster, day).await;
        println!("day {}: {sizes:?}", day + 1);
        assert!(sizes.state <= first.state * 11 / 10, "{sizes:?} after {first:?}");
        assert!(sizes.disk <= first.disk * 11 / 10, "{sizes:?} after {first:?}");
        assert!(sizes.disk_peak <= first.disk_peak * 5 / 4, "{sizes:?} after {first:?}");
    }
}
