//! Imports, deletes of a prefix and moves on real processes. `IMPORT_RECORDS` sets the size of the import that is killed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Stdio;
use std::time::Duration;

use client::{WatchKind, WatchOptions, WatchedKeys};
use serde_json::Value as Json;
use tests::cluster::{connect, simulated};
use tests::nodes::TIMEOUT;
use tests::work::{self, env_or, runtime};
use tests::{Demo, stderr};
use tokio::time::{Instant, sleep, timeout};

/// Writes a file of records. Returns its path.
fn input(demo: &Demo, numbers: Range<u64>, line: impl Fn(u64) -> String) -> String {
    let path = demo.dir().join("records.tsv");
    std::fs::write(&path, numbers.map(line).collect::<String>()).unwrap();
    path.to_str().unwrap().to_owned()
}

fn json(demo: &Demo, arguments: &[&str]) -> Json {
    serde_json::from_str(&demo.ok(&[&["-o", "json", "--timeout", "60s"], arguments].concat())).unwrap()
}

#[test]
#[ignore = "slow: kills an import 20 times while shards move"]
fn an_import_that_is_killed_again_and_again_equals_its_input() {
    let demo = Demo::start(&[]);
    let records = env_or("IMPORT_RECORDS", 100_000);
    let file = input(&demo, 0..records, |number| format!("{number:09}\t{number}\n"));
    let text = std::fs::read_to_string(&file).unwrap();
    let progress = demo.dir().join("progress");
    let options = ["--timeout", "60s", "--progress", progress.to_str().unwrap()];
    let done = || {
        let saved: Json = serde_json::from_slice(&std::fs::read(&progress).ok()?).unwrap();
        Some(saved["done"]["records"].as_u64()? + saved["block"]["records"].as_u64().unwrap_or(0))
    };
    for kill in 1..=20 {
        if kill == 10 {
            demo.ok(&["group", "join", "3", "1", "2", "3"]);
        }
        // The pipe stays open, so the import can't end before the kill.
        let mut child = demo.command(&["import", "-"]).args(options).stdin(Stdio::piped()).spawn().unwrap();
        let mut pipe = child.stdin.take().unwrap();
        let text = text.clone();
        let _feeder =
            std::thread::spawn(move || (std::io::Write::write_all(&mut pipe, text.as_bytes()), pipe));
        let began = Instant::now();
        while done() < Some(records * kill / 25) {
            assert!(began.elapsed() < TIMEOUT, "the import makes no progress");
            assert_eq!(child.try_wait().unwrap(), None);
            std::thread::sleep(Duration::from_millis(2));
        }
        // Varies the moment of the kill. Nothing has to happen in this time.
        std::thread::sleep(Duration::from_millis(kill * 37 % 100));
        child.kill().unwrap();
        child.wait().unwrap();
    }
    demo.ok(&[&["import", &file], &options[..]].concat());
    assert!(demo.ok(&["export", "--format", "tsv"]) == text);
    // The highest version in a shard is the number of its writes.
    let mut writes = BTreeMap::new();
    for pair in json(&demo, &["scan", "--keys-only"])["pairs"].as_array().unwrap() {
        let shard = kvstore::key::shard_of(pair["key"].as_str().unwrap().as_bytes(), 256);
        let highest = writes.entry(shard).or_insert(0);
        *highest = pair["version"].as_u64().unwrap().max(*highest);
    }
    assert_eq!(writes.values().sum::<u64>(), records);
}

#[test]
#[ignore = "slow: watches 4,500 changes on processes"]
fn a_watcher_sees_each_record_and_each_delete_of_a_batch() {
    let demo = Demo::start(&["--shards", "4"]);
    let runtime = runtime();
    let client = runtime.block_on(work::connect(demo.endpoints()));
    let mut watch =
        runtime.block_on(client.watch(WatchedKeys::Prefix(b"k".to_vec()), WatchOptions::default())).unwrap();
    let file = input(&demo, 0..3000, |number| format!("k{}\t{}\n", number / 2, number % 2));
    assert_eq!(json(&demo, &["import", &file])["records"], 3000);
    assert_eq!(json(&demo, &["del", "--prefix", "k"])["removed"], 1500);
    let mut changes: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    for _ in 0..4500 {
        let event = runtime.block_on(async { timeout(TIMEOUT, watch.next()).await }).unwrap().unwrap();
        let change = if event.kind == WatchKind::Deleted { b"-".to_vec() } else { event.value };
        changes.entry(event.key).or_default().extend(change);
    }
    assert!(changes.values().all(|changes| changes == b"01-"));
}

#[test]
#[ignore = "slow: writes 9 MiB, and waits for a tenant's rate"]
fn bulk_work_stays_within_the_limits_of_transactions_and_tenants() {
    // With one node, the large values cause no elections on a slow disk.
    let demo = Demo::start(&["--shards", "4", "--nodes", "1"]);
    // Batches have grown when the scan reaches the large values.
    let value = |number| "v".repeat(if number < 3000 { 1 } else { 3 << 20 });
    let file = input(&demo, 0..3003, |number| format!("{{one}}{number:04}\t{}\n", value(number)));
    json(&demo, &["import", &file]);
    assert_eq!(json(&demo, &["del", "--prefix", "{one}"])["removed"], 3003);

    // Some of these records wait longer than the timeout.
    demo.ok(&["tenant", "set", "slow", "--prefix", "slow/", "--write-rate", "25"]);
    let file = input(&demo, 0..200, |number| format!("slow/{number}\t1\n"));
    // On a busy machine, the short timeout may end a run for another reason.
    assert!(["2s", "60s"].into_iter().any(|timeout| {
        let output = demo.kvctl(&["import", &file, "--timeout", timeout]);
        assert!(!stderr(&output).contains("THROTTLED"), "{}", stderr(&output));
        output.status.success()
    }));
    assert_eq!(json(&demo, &["scan", "slow/"])["count"], 200);

    demo.ok(&["tenant", "set", "small", "--prefix", "small/", "--keys", "1000"]);
    let file = input(&demo, 0..5000, |number| format!("small/{number}\t1\n"));
    assert!(stderr(&demo.kvctl(&["import", &file, "--timeout", "60s"])).contains("QUOTA_EXCEEDED"));
    let stored = json(&demo, &["scan", "small/"])["count"].as_u64().unwrap();
    assert!(stored <= 1000 + 2 * 128, "P16: {stored} keys");
    demo.ok(&["tenant", "set", "small", "--keys", "6000"]);
    assert_eq!(json(&demo, &["import", &file])["records"], 5000 - stored);
}

#[test]
#[ignore = "slow: waits for a tenant's rates"]
fn every_bulk_command_outlasts_its_timeout_under_a_rate() {
    let demo = Demo::start(&["--shards", "4", "--nodes", "1", "--groups", "1"]);
    let file = input(&demo, 0..100, |number| format!("slow/{{one}}{number}\t1\n"));
    let backup = demo.dir().join("backup").display().to_string();
    json(&demo, &["import", &file]);
    json(&demo, &["backup", "create", &backup]);
    json(&demo, &["tenant", "set", "slow", "--prefix", "slow/", "--write-rate", "25", "--read-rate", "1"]);
    // Each of these reads leaves a debt of three seconds.
    let reads = ["mget", "slow/{one}0", "slow/{one}1", "slow/{one}2", "slow/{one}3"];
    for command in [
        &["backup", "restore", &backup, "--prefix", "slow/"][..],
        &["scan", "slow/"],
        &["lock", "list", "--prefix", "slow/"],
        &["del", "--prefix", "slow/"],
    ] {
        json(&demo, &reads);
        // On a busy machine, the short timeout may end a run for another reason.
        assert!(["1s", "60s"].into_iter().any(|timeout| {
            let output = demo.kvctl(&[command, &["--timeout", timeout]].concat());
            assert!(!stderr(&output).contains("THROTTLED"), "{command:?}: {}", stderr(&output));
            output.status.success()
        }));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates a move of 2 MB"]
async fn a_move_keeps_its_configured_rate_and_predicts_its_end() {
    const RATE: u64 = 256 << 10;
    let builder = simulated().groups(2).shards(8).configure(|config| config.serving.copy_bytes_per_s = RATE);
    let cluster = builder.start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    for number in 0..400 {
        client.put(format!("{number}").as_bytes(), &[0; 10_000]).await.unwrap();
    }
    let master = client.shardmaster();
    master.leave(2, false).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    let rate = master.migrations().await.unwrap().copy_rates.remove(0);
    let asked = Instant::now();
    assert_eq!((rate.group, &rate.limited_by[..]), (1, "copy_rate"));
    assert!(rate.bytes_per_s.abs_diff(RATE) < RATE / 5, "{rate:?}");
    while !master.migrations().await.unwrap().migrations.is_empty() && asked.elapsed() < TIMEOUT {
        sleep(Duration::from_millis(100)).await;
    }
    assert!(
        rate.seconds_left.unwrap().abs_diff(asked.elapsed().as_secs()) <= 2,
        "{rate:?}, {:?}",
        asked.elapsed()
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: simulates a move of 10 MB"]
async fn an_idle_cluster_moves_several_chunks_in_one_log_entry() {
    let cluster = simulated().groups(2).shards(2).start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    // Each value fills a chunk.
    let key = |number: u8| format!("{{one}}{number}").into_bytes();
    for number in 0..250 {
        client.put(&key(number), &[number; 40_000]).await.unwrap();
    }
    let master = client.shardmaster();
    let source = u32::from(kvstore::key::shard_of(&key(0), 2).0) + 1;
    master.leave(source, false).await.unwrap();
    let began = Instant::now();
    // These writes land before and behind the position of the copy, and are too few to slow it down.
    let mut changed = 0;
    while !master.migrations().await.unwrap().migrations.is_empty() {
        assert!(began.elapsed() < TIMEOUT);
        client.put(&key(changed), b"changed").await.unwrap();
        changed += 1;
        sleep(Duration::from_millis(100)).await;
    }
    let entries = cluster.view().await.groups()[&(3 - source)][0].1.applied_end;
    assert!((40..200).contains(&entries), "{entries} entries");
    for number in 0..250 {
        let value = if number < changed { b"changed".to_vec() } else { vec![number; 40_000] };
        assert!(client.get(&key(number)).await.unwrap().unwrap().value == value);
    }
}

#[test]
fn the_command_that_import_names_for_a_backup_works() {
    let demo = Demo::start(&["--nodes", "1"]);
    let backup = demo.dir().join("backup").display().to_string();
    demo.ok(&["put", "a", "1"]);
    demo.ok(&["backup", "create", &backup]);
    demo.ok(&["txn", "-c", "del a; put b 2"]);
    let said = stderr(&demo.kvctl(&["import", &backup]));
    assert!(said.contains(&format!("kvctl backup restore {backup}; add --prefix ''")), "{said}");
    demo.ok(&["backup", "restore", &backup, "--prefix", ""]);
    assert_eq!(demo.ok(&["scan"]), "a\t1\nb\t2\n");
}
