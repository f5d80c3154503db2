//! Upgrades a cluster of the previous release node by node while clients work. No operation may fail, replicas of
//! both releases must have the same state, and a downgrade must be possible until the last node is upgraded.

use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use client::{
    ClaimOptions, Client, Condition, ErrorKind, Relation, ScanOptions, SnapshotOptions, Transaction, Watch,
    WatchKind, WatchOptions, WatchedKeys,
};
use kvstore::genesis::Genesis;
use lzma_rust2::XzReader;
use paxos::codec;
use paxos::ids::{Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::rsm::state_machine::StateMachine as _;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::released::{self, Profile};
use tests::work::{Load, connect, runtime};
use tests::{kvctl, kvctl_alone};

/// The log of a group: its id, its generation, and all entries with the state hash after each one.
type Log = (u32, u64, Vec<(Vec<u8>, u128)>);

/// The logs come from scripts about shards, which ran with the build of each release: random scripts with moves
/// and transactions, and for 0.2.0 also the golden scripts, with expiry, watches and snapshots.
#[test]
fn released_log_entries_give_the_same_state() {
    let founders: Vec<_> = (1..=3).map(|node| (NodeId(node), Incarnation(u64::from(node)))).collect();
    for release in released::ALL {
        let packed = std::fs::read(release.file("entries.bin.xz")).unwrap();
        let mut bytes = Vec::new();
        XzReader::new(&packed[..], true).read_to_end(&mut bytes).unwrap();
        let scripts: Vec<(Vec<u8>, Vec<Log>)> = codec::decode(&bytes).unwrap();
        let mut entries = 0;
        for (script, (genesis, logs)) in scripts.iter().enumerate() {
            let genesis = Genesis::decode(genesis).unwrap();
            for (group, generation, log) in logs {
                let mut machine = genesis.machine(GroupId(*group), Generation(*generation), &founders);
                for (number, (batch, hash)) in (1..).zip(log) {
                    machine.apply(Slot(number), batch, &mut Vec::new());
                    let place = format_args!("script {script}, group {group}, entry {number}");
                    assert_eq!(machine.state_hash(), *hash, "{}, {place}", release.version);
                    entries += 1;
                }
            }
        }
        assert!(entries > 3_000, "{entries} entries of {}", release.version);
    }
}

/// Sends each kind of write that clients of the release know, to both groups.
async fn write_everything(client: &Client, round: u32) {
    let key = |name: &str| format!("{name}-{round}").into_bytes();
    let (a, b, n) = (key("a"), key("b"), key("n"));
    client.put(&a, b"1").await.unwrap();
    client.put(&b, &vec![7; 300_000]).await.unwrap();
    client.append(&a, b"2").await.unwrap();
    client.cas(&a, Some(b"12"), b"3").await.unwrap();
    let mismatch = client.cas(&a, Some(b"12"), b"4").await.unwrap_err();
    assert!(matches!(mismatch.kind, ErrorKind::Mismatch { .. }), "{mismatch}");
    client.incr(&n, 5).await.unwrap();
    assert_eq!(client.incr(&b, 1).await.unwrap_err().kind, ErrorKind::NotANumber);
    assert!(client.delete(&b).await.unwrap());
    for group in 0..4 {
        let other = key(&format!("other{group}"));
        let transfer = Transaction::new()
            .when(&n, Condition::Value(Relation::NotEqual, b"x".to_vec()))
            .when(&a, Condition::Version(Relation::Greater, 0))
            .when(&other, Condition::Present(false))
            .incr(&n, -1)
            .incr(&other, 1)
            .append(&a, "-")
            .copy(&b, &other)
            .get(&n);
        assert!(client.transact(transfer).await.unwrap().held);
    }
    assert!(client.scan(b"", ScanOptions::default()).next_page().await.unwrap().is_some());
    client.put_for(&key("short"), b"1", Duration::from_millis(100)).await.unwrap();
    assert!(client.expire(&a, Duration::from_secs(3600)).await.unwrap());
    let options = ClaimOptions { ttl: Duration::from_secs(60), ..ClaimOptions::default() };
    assert!(client.lock(&key("lock"), options).await.unwrap().release().await.unwrap());
    let snapshot = client.snapshot(SnapshotOptions::default()).await.unwrap();
    assert_eq!(snapshot.scan(&n, false).next_page().await.unwrap().unwrap()[0].value, b"1");
    snapshot.release().await;
}

/// Runs the everyday commands of the `kvctl` in this directory.
fn use_kvctl(programs: &Path, endpoints: &[String]) {
    let run = |arguments: &[&str]| {
        let mut command = Command::new(programs.join("kvctl"));
        command
            .args(["--timeout", "30s", "-e", &endpoints.join(",")])
            .args(arguments)
            .envs([tests::NODE_TIMEOUT]);
        let output = command.stdin(Stdio::null()).output().unwrap();
        assert!(
            output.status.success(),
            "{programs:?} {arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    };
    run(&["put", "typed", "by hand", "--ttl", "1h"]);
    assert_eq!(run(&["get", "typed"]), "by hand\n");
    assert_eq!(run(&["lock", "job", "--", "echo", "alone"]), "alone\n");
    assert_eq!(run(&["export", "typed", "--snapshot", "--format", "tsv"]), "typed\tby hand\n");
    run(&["status"]);
}

/// Creates a group on all nodes. A node of the release refuses this until all nodes have registered.
fn join_group_3(endpoints: &[String]) {
    let join = ["group", "join", "3", "1", "2", "3"];
    let list = endpoints.join(",");
    let dry_run = [&["-e", &list][..], &join, &["--dry-run"]].concat();
    until("all nodes register", TIMEOUT, || kvctl_alone(&dry_run).status.success().then_some(()));
    kvctl(endpoints, &[&join[..], &["--wait"]].concat());
}

#[test]
#[ignore = "slow: builds the previous release"]
fn a_released_cluster_is_upgraded_node_by_node_under_load() {
    let programs = released::binaries(Profile::Dev);
    let old = programs.join("kvserver");
    let mut nodes = Nodes::plan(Plan::new(3));
    for id in nodes.ids() {
        nodes.node_mut(id).program = Some(old.clone());
    }
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let runtime = runtime();
    let client = runtime.block_on(connect(nodes.endpoints()));
    let load = Load { clients: 4, keys: 8, pause: Duration::from_millis(5), lost_percent: 0 };
    let running = load.start(nodes.endpoints());
    let watched = WatchedKeys::Prefix(b"watched/".to_vec());
    let mut watch = runtime.block_on(client.watch(watched, WatchOptions::default())).unwrap();

    // Upgrades two nodes, downgrades one of them, and upgrades the rest. Meanwhile nodes of both releases
    // lead groups.
    let steps = [(1, None), (2, None), (1, Some(old)), (1, None), (3, None)];
    for (round, (id, program)) in (1..).zip(steps) {
        nodes.stop(id);
        nodes.node_mut(id).program = program;
        nodes.start_node(id);
        nodes.await_condition(id, "ok");
        runtime.block_on(write_everything(&client, round));
        runtime.block_on(assert_next_change_arrives(&client, &mut watch, round));
        use_kvctl(programs, &nodes.endpoints());
        use_kvctl(tests::binaries(), &nodes.endpoints());
        if round == 2 {
            join_group_3(&nodes.endpoints());
            kvctl(&nodes.endpoints(), &["group", "leave", "1", "--wait"]);
        }
    }
    let seen = running.finish();
    println!("{}", seen.summary());
    seen.assert_right();
    nodes.await_agreement(&nodes.ids());
    kvctl(&nodes.endpoints(), &["node", "drain", "3", "--wait"]);
    nodes.await_agreement(&nodes.ids());
}

/// Writes a watched key, which must be the next event: nothing is missing or repeated, and there is no resync.
async fn assert_next_change_arrives(client: &Client, watch: &mut Watch, round: u32) {
    let key = format!("watched/{round}").into_bytes();
    client.put(&key, b"1").await.unwrap();
    let event = watch.next().await.unwrap();
    assert_eq!((event.kind, event.key), (WatchKind::Put, key));
}

#[test]
#[ignore = "slow: builds the previous release"]
fn a_node_of_the_release_hands_over_leaderships_and_gets_some() {
    let programs = released::binaries(Profile::Dev);
    let mut nodes = Nodes::plan(Plan { groups: 4, ..Plan::new(3) });
    for id in nodes.ids() {
        nodes.node_mut(id).program = Some(programs.join("kvserver"));
    }
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    for id in [2, 3] {
        nodes.stop(id);
        nodes.node_mut(id).program = None;
        nodes.start_node(id);
        nodes.await_condition(id, "ok");
    }
    kvctl(&nodes.endpoints(), &["node", "drain", "1", "--wait"]);
    assert_eq!(nodes.led_by(1), Some(Vec::new()));
    kvctl(&nodes.endpoints(), &["node", "resume", "1"]);
    nodes.await_even_leaders(2 * TIMEOUT);
}

#[test]
#[ignore = "slow: builds the previous release"]
fn histories_that_fill_a_released_cluster_are_trimmed_once_the_last_node_is_upgraded() {
    let mut nodes = Nodes::plan(Plan::new(2).with("--limits.state=4MiB"));
    nodes.node_mut(1).program = Some(released::binaries(Profile::Dev).join("kvserver"));
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let runtime = runtime();
    let client = runtime.block_on(connect(nodes.endpoints()));
    let _watch =
        runtime.block_on(client.watch(WatchedKeys::Key(b"k".to_vec()), WatchOptions::default())).unwrap();
    let overwrite = || runtime.block_on(client.put(b"k", &vec![7; 256 << 10]));

    let error =
        (0..100).find_map(|_| overwrite().err()).expect("nothing is trimmed while a node can't do it");
    assert_eq!(error.kind, ErrorKind::TooLarge, "{error}");
    nodes.await_agreement(&nodes.ids());

    nodes.stop(1);
    nodes.node_mut(1).program = None;
    nodes.start_node(1);
    until("room for a write", TIMEOUT, || overwrite().ok());
    assert_eq!((0..20).find_map(|_| overwrite().err()), None);
    until("trimmed histories", TIMEOUT, || {
        (nodes.status(1)?.replicas.iter().map(|replica| replica.state_bytes).sum::<u64>() < 3 << 20)
            .then_some(())
    });
    nodes.await_agreement(&nodes.ids());
}
