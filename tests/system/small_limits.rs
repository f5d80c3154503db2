//! Simulated clusters with little memory or disk space. As long as the data fits, no feature makes a write fail.

use std::time::Duration;

use client::{
    ClaimOptions, Client, ErrorKind, SnapshotOptions, Transaction, WatchKind, WatchOptions, WatchedKeys,
};
use kvserver::config::Config;
use testcluster::{Builder, Mode, TestCluster};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use wire::v1;
use wire::v1::kv_client::KvClient;
use wire::v1::txn_op::Op;

const KIB: usize = 1 << 10;
/// The `limits.state` of the smallest node. Simulations are slow with much data, so this is an eighth of the limit in
/// `tests/system/endurance/memory.rs`.
const LIMIT: u64 = 4 << 20;
const LARGE: usize = 128 * KIB;
const SHARDS: u16 = 16;

fn simulated(configure: fn(&mut Config)) -> Builder {
    TestCluster::builder().mode(Mode::Sim).seed(36).groups(2).shards(SHARDS).configure(configure)
}

fn small(config: &mut Config) {
    config.bounds.state_bytes = LIMIT;
}

fn key(number: usize) -> Vec<u8> {
    format!("data/{number}").into_bytes()
}

fn prefix(text: &str) -> WatchedKeys {
    WatchedKeys::Prefix(text.into())
}

/// The size of the states on the node that holds most, in bytes.
async fn state_bytes(cluster: &TestCluster) -> u64 {
    let statuses = cluster.view().await.nodes.into_values().filter_map(|node| node.status.ok());
    statuses.map(|status| status.replicas.iter().map(|replica| replica.state_bytes).sum()).max().unwrap()
}

/// Overwrites `keys` keys once, at the same time.
async fn overwrite(client: &Client, keys: usize, value_bytes: usize) {
    let mut puts = JoinSet::new();
    for number in 0..keys {
        let client = client.clone();
        puts.spawn(async move { client.put(&key(number), &vec![7; value_bytes]).await.unwrap() });
    }
    puts.join_all().await;
}

async fn back_up(client: &Client) -> Result<usize, client::Error> {
    let snapshot = client.snapshot(SnapshotOptions { watch: true }).await?;
    let mut backup = snapshot.backup(Default::default());
    let mut keys = 0;
    while let Some(part) = backup.next_part().await? {
        keys += part.entries.len();
    }
    snapshot.release().await;
    Ok(keys)
}

/// Writes three times the limit, while a watcher gets every change, backups are taken, and a group joins and leaves.
async fn overwrite_while_watched(cluster: TestCluster, keys: usize, value_bytes: usize) {
    let client = cluster.client().await.unwrap();
    let rounds = 24;
    let mut watch = client.watch(prefix("data/"), WatchOptions::default()).await.unwrap();
    let watcher = tokio::spawn(async move {
        for _ in 0..rounds * keys {
            assert_eq!(watch.next().await.unwrap().kind, WatchKind::Put);
        }
    });
    for round in 0..rounds {
        overwrite(&client, keys, value_bytes).await;
        match round {
            6 => cluster.join(3).await.unwrap(),
            14 => cluster.leave(1).await.unwrap(),
            7 | 15 => match back_up(&client).await {
                // A group that has left takes its part of the snapshot with it.
                Err(error) if error.is_snapshot_gone() => {
                    assert!(
                        client.shardmaster().members().await.unwrap().groups.iter().all(|it| it.group != 1)
                    );
                    assert_eq!(back_up(&client).await, Ok(keys));
                }
                result => assert_eq!(result, Ok(keys)),
            },
            _ => {}
        }
        sleep(Duration::from_millis(300)).await;
        let bytes = state_bytes(&cluster).await;
        assert!(bytes <= LIMIT, "{bytes} bytes in round {round}");
    }
    tokio::time::timeout(Duration::from_secs(60), watcher).await.unwrap().unwrap();
    cluster.wait().settled().await.unwrap();
    cluster.check().replicas().await.unwrap();
}

#[tokio::test]
#[ignore = "slow: writes three times the limit"]
async fn large_values_are_overwritten_while_they_are_watched_backed_up_and_resharded() {
    overwrite_while_watched(simulated(small).start().await.unwrap(), 4, LARGE).await;
}

#[tokio::test]
#[ignore = "slow: writes three times the limit"]
async fn histories_of_small_values_fit_the_node_with_the_least_memory() {
    let cluster =
        simulated(|config| config.bounds.state_bytes = [0, LIMIT, 64 * LIMIT][config.node as usize - 1]);
    overwrite_while_watched(cluster.start().await.unwrap(), 300, 1_500).await;
}

#[tokio::test]
#[ignore = "slow: fills three nodes"]
async fn a_write_fails_fast_when_the_smallest_node_is_full() {
    let cluster = simulated(|config| config.bounds.state_bytes = [0, LIMIT, 0][config.node as usize - 1]);
    let cluster = cluster.start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let fitting = LIMIT as usize / LARGE - 1;
    // The leader learns of node 2's state with the next message from it. Until then it accepts a few more values.
    for written in 0..=fitting + 4 {
        let began = Instant::now();
        if let Err(error) = client.put(&key(written), &[7; LARGE]).await {
            assert_eq!(error.kind, ErrorKind::TooLarge, "after {written}: {error}");
            assert!(written >= fitting, "after {written}: {error}");
            assert!(began.elapsed() < Duration::from_secs(5), "waiting doesn't help: {:?}", began.elapsed());
            return;
        }
    }
    panic!("no write was refused");
}

#[tokio::test]
async fn watch_histories_are_evicted_for_new_data() {
    let cluster = simulated(small).replicas(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let _watch = client.watch(prefix("other/"), WatchOptions::default()).await.unwrap();
    let mut written = 0;
    let error = loop {
        match client.put(&key(written), &[7; LARGE]).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
    };
    assert_eq!((written, error.kind), (LIMIT as usize / LARGE - 1, ErrorKind::TooLarge), "{error}");
    sleep(Duration::from_secs(5)).await;
    assert!(state_bytes(&cluster).await <= LIMIT + 2 * LARGE as u64);
}

#[tokio::test]
#[ignore = "slow: writes more than the disk holds"]
async fn histories_fit_a_nearly_full_disk() {
    let cluster =
        simulated(|config| config.bounds.segment_bytes = 256 << 10).replicas(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let _full = cluster.full_disk(1, 8 << 20).await.unwrap();
    let _watch = client.watch(prefix("other/"), WatchOptions::default()).await.unwrap();
    for _ in 0..24 {
        overwrite(&client, 4, LARGE).await;
        sleep(Duration::from_millis(500)).await;
    }
}

#[tokio::test]
#[ignore = "slow: writes four times the limit"]
async fn writes_in_progress_make_others_wait_but_not_fail() {
    let cluster = simulated(small).groups(4).replicas(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let mut writes = JoinSet::new();
    for number in 0..64 {
        let client = client.clone();
        writes.spawn(async move {
            client.put(&key(number % 8), &[7; LARGE]).await.unwrap();
            let both = Transaction::new().put(key(number % 8), [8; LARGE]).put(format!("last/{number}"), "");
            assert!(client.transact(both).await.unwrap().held);
        });
    }
    writes.join_all().await;
}

#[tokio::test]
async fn a_backup_that_exceeds_the_limit_is_refused_by_name() {
    let (header, parts) = {
        let source = simulated(|_| {}).replicas(1).start().await.unwrap();
        let client = source.client().await.unwrap();
        overwrite(&client, 12, LARGE).await;
        let snapshot = client.snapshot(SnapshotOptions::default()).await.unwrap();
        let mut backup = snapshot.backup(Default::default());
        let mut parts = Vec::new();
        while let Some(part) = backup.next_part().await.unwrap() {
            parts.push(part);
        }
        (snapshot.header(0), parts)
    };
    let target = simulated(|config| {
        config.awaits_backup = true;
        config.bounds.state_bytes = 1 << 20;
    });
    let target = target.start().await.unwrap();
    let mut restore = target.client().await.unwrap().restore(&header, 0).await.unwrap();
    for part in parts {
        if let Err(error) = restore.load(part).await {
            assert_eq!(error.kind, ErrorKind::TooLarge, "{error:?}");
            assert!(error.message.contains("limits.state"), "{error:?}");
            return;
        }
    }
    panic!("the whole backup was loaded");
}

#[tokio::test]
#[ignore = "slow: reads sixteen times the limit"]
async fn large_replies_to_transactions_arent_stored() {
    let cluster = simulated(small).replicas(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put(b"large", &[7; 4 * LARGE]).await.unwrap();
    let mut kv = KvClient::new(
        cluster.access().channel(&cluster.endpoints()[0], Duration::from_secs(5)).await.unwrap(),
    );
    // The first key chooses the shard that stores the reply.
    for number in 0..4 * usize::from(SHARDS) {
        let put = Op::Put(v1::TxnPut { key: key(number).into(), ..Default::default() });
        let get = Op::Get("large".into());
        let then = [put, get].map(|op| v1::TxnOp { op: Some(op) }).to_vec();
        assert!(client.transact(Transaction::new().put(key(number), "").get("large")).await.unwrap().held);
        kv.txn(v1::TxnRequest { then, ..Default::default() }).await.unwrap();
    }
    assert!(state_bytes(&cluster).await < LIMIT / 2);
}

#[tokio::test]
#[ignore = "slow: fills three nodes"]
async fn a_full_store_reports_a_held_lock_and_a_candidate_waits() {
    let cluster = simulated(small).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let leader = client.campaign(b"chief", b"first", ClaimOptions::default()).await.unwrap();
    for value_bytes in [LARGE, 8 * KIB] {
        for number in 0..1_000 {
            if client.put(&key(value_bytes + number), &vec![7; value_bytes]).await.is_err() {
                break;
            }
        }
    }
    let value = [b'v'; 16 * KIB];
    let once = ClaimOptions { wait: Duration::ZERO, ..ClaimOptions::default() };
    let try_once = async || client.campaign(b"chief", &value, once).await.unwrap_err().kind;
    assert_eq!(try_once().await, ErrorKind::Mismatch { version: leader.token() });
    leader.release().await.unwrap();
    assert_eq!(try_once().await, ErrorKind::TooLarge);

    let waiting = ClaimOptions { wait: Duration::from_secs(60), ..ClaimOptions::default() };
    let make_room = async {
        sleep(Duration::from_secs(5)).await;
        client.delete(&key(LARGE)).await.unwrap();
    };
    let (elected, ()) = tokio::join!(client.campaign(b"chief", &value, waiting), make_room);
    assert!(elected.unwrap().is_held());
}

#[tokio::test]
async fn a_full_store_keeps_its_locks_reads_watches_and_expiry_and_a_refused_write_has_no_effect() {
    let cluster = simulated(small).replicas(1).groups(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let options = ClaimOptions { ttl: Duration::from_secs(9), wait: Duration::ZERO };
    let kept = client.lock(b"kept", options).await.unwrap();
    let removed = client.lock(b"removed", options).await.unwrap();
    let version = client.put(b"short", b"x").await.unwrap().version;
    let mut watch = client.watch(prefix("short"), WatchOptions::default()).await.unwrap();
    let mut written = 0;
    for value_bytes in [LARGE, 8 * KIB, KIB / 2, 0] {
        while client.put(&key(written), &vec![7; value_bytes]).await.is_ok() {
            written += 1;
        }
    }

    let error = client.append(b"short", &[7; 2 * KIB]).await.unwrap_err();
    assert!(error.is_state_full(), "{error}");
    assert_eq!(error.outcome, client::Outcome::NotExecuted, "{error}");
    let found = client.get(b"short").await.unwrap().unwrap();
    assert_eq!((found.value, found.version), (b"x".to_vec(), version));
    assert!(tokio::time::timeout(options.ttl, kept.at_risk()).await.is_err());
    client.delete(removed.name()).await.unwrap();
    tokio::time::timeout(Duration::from_millis(500), removed.lost()).await.unwrap();
    assert_eq!(kept.release().await, Ok(true));
    client.expire(b"short", Duration::from_secs(1)).await.unwrap();
    // A full node keeps no changes, so the watch may report the new state instead.
    let mut exists = true;
    while exists {
        exists = !matches!(watch.next().await.unwrap().kind, WatchKind::Expired | WatchKind::Synced);
    }
    sleep(Duration::from_secs(2)).await;
    assert_eq!(client.get(b"short").await, Ok(None));
}
