//! Upgrades a cluster of the release node by node while clients work. No operation may fail, replicas of both
//! releases must have the same state, and a downgrade must be possible until the last node is upgraded.

use std::io::Read as _;
use std::time::{Duration, Instant};

use client::{Client, Condition, ErrorKind, Relation, ScanOptions, Transaction, WatchOptions, WatchedKeys};
use kvstore::genesis::Genesis;
use lzma_rust2::XzReader;
use paxos::codec;
use paxos::ids::{Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::rsm::state_machine::StateMachine as _;
use tests::nodes::{Nodes, Plan, SOON, bound};
use tests::released;
use tests::work::{Load, connect, runtime};
use tests::{kvctl, kvctl_alone};

/// The log of a group: its id, its generation, and all entries with the state hash after each one.
type Log = (u32, u64, Vec<(Vec<u8>, u128)>);

/// The logs come from twenty random scripts about shard moves and transactions, which ran with the build of
/// the release.
#[test]
fn released_log_entries_give_the_same_state() {
    let packed = std::fs::read(released::folder().join("entries.bin.xz")).unwrap();
    let mut bytes = Vec::new();
    XzReader::new(&packed[..], true).read_to_end(&mut bytes).unwrap();
    let scripts: Vec<(Vec<u8>, Vec<Log>)> = codec::decode(&bytes).unwrap();
    let founders: Vec<_> = (1..=3).map(|node| (NodeId(node), Incarnation(u64::from(node)))).collect();
    let mut entries = 0;
    for (script, (genesis, logs)) in scripts.iter().enumerate() {
        let genesis = Genesis::decode(genesis).unwrap();
        for (group, generation, log) in logs {
            let mut machine = genesis.machine(GroupId(*group), Generation(*generation), &founders);
            for (number, (batch, hash)) in (1..).zip(log) {
                machine.apply(Slot(number), batch, &mut Vec::new());
                assert_eq!(machine.state_hash(), *hash, "script {script}, group {group}, entry {number}");
                entries += 1;
            }
        }
    }
    assert!(entries > 3_000, "{entries} entries");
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
}

/// Creates a group on all nodes. A node of the release refuses this until all nodes have registered.
fn join_group_3(endpoints: &[String]) {
    let join = ["group", "join", "3", "1", "2", "3"];
    let list = endpoints.join(",");
    let dry_run = [&["-e", &list][..], &join, &["--dry-run"]].concat();
    let began = Instant::now();
    while !kvctl_alone(&dry_run).status.success() {
        assert!(began.elapsed() < SOON, "not all nodes register");
        std::thread::sleep(Duration::from_millis(50));
    }
    kvctl(endpoints, &[&join[..], &["--wait"]].concat());
}

#[test]
fn a_released_cluster_is_upgraded_node_by_node_under_load() {
    if !released::can_run() {
        return;
    }
    let programs = released::binaries();
    let old = programs.path().join("kvserver");
    let mut nodes = Nodes::plan(Plan::new(3));
    for id in nodes.ids() {
        nodes.node_mut(id).program = Some(old.clone());
    }
    nodes.start_all();
    nodes.await_serving(SOON);
    let runtime = runtime();
    let client = runtime.block_on(connect(nodes.endpoints()));
    let load = Load { clients: 4, keys: 8, pause: Duration::from_millis(5), lost_percent: 0 };
    let running = load.start(nodes.endpoints());

    // Upgrades two nodes, downgrades one of them, and upgrades the rest. Meanwhile nodes of both releases
    // lead groups.
    let steps = [(1, None), (2, None), (1, Some(old)), (1, None), (3, None)];
    for (round, (id, program)) in (1..).zip(steps) {
        nodes.stop(id);
        nodes.node_mut(id).program = program;
        nodes.start_node(id);
        nodes.await_condition(id, "ok");
        runtime.block_on(write_everything(&client, round));
        if round == 2 {
            assert_drain_is_refused(&nodes.endpoints(), 3);
            let refused = runtime.block_on(watch(&client)).unwrap_err();
            assert!(refused.message.contains("runs a release"), "{refused}");
            join_group_3(&nodes.endpoints());
            kvctl(&nodes.endpoints(), &["group", "leave", "1", "--wait"]);
        }
    }
    let seen = running.finish();
    println!("{}", seen.summary());
    seen.assert_right();
    nodes.await_agreement(&nodes.ids());
    kvctl(&nodes.endpoints(), &["node", "drain", "3", "--wait"]);
    runtime.block_on(watch(&client)).unwrap();
    nodes.await_agreement(&nodes.ids());
}

/// Watches a key, and waits for a change.
async fn watch(client: &Client) -> Result<(), client::Error> {
    let mut watch = client.watch(WatchedKeys::Key(b"watched".to_vec()), WatchOptions::default()).await?;
    client.put(b"watched", b"1").await?;
    watch.next().await.map(|event| assert_eq!(event.value, b"1"))
}

/// A node of the release can't read that a node is drained. The refusal names it.
fn assert_drain_is_refused(endpoints: &[String], old: u32) {
    let output = kvctl_alone(&["-e", &endpoints.join(","), "node", "drain", "2"]);
    let words = String::from_utf8(output.stderr).unwrap();
    let expected = format!("n{old} runs a release that can't read this request");
    assert!(output.status.code() == Some(4) && words.contains(&expected), "{:?} {words}", output.status);
}

#[test]
fn a_node_of_the_release_hands_over_leaderships_and_gets_some() {
    if !released::can_run() {
        return;
    }
    let programs = released::binaries();
    let mut nodes = Nodes::plan(Plan { groups: 4, ..Plan::new(3) });
    for id in nodes.ids() {
        nodes.node_mut(id).program = Some(programs.path().join("kvserver"));
    }
    nodes.start_all();
    nodes.await_serving(SOON);
    for id in [2, 3] {
        nodes.stop(id);
        nodes.node_mut(id).program = None;
        nodes.start_node(id);
        nodes.await_condition(id, "ok");
    }
    let lead = |nodes: &Nodes, group: &str, to: &str| {
        kvctl(&nodes.endpoints(), &["member", "transfer-leader", "--group", group, "--to", to]);
    };
    ["0", "1", "2", "3", "4"].iter().for_each(|group| lead(&nodes, group, "1"));
    // After a restart, the nodes don't remember that an operator has chosen these leaders.
    for id in [2, 3] {
        nodes.stop(id);
        nodes.start_node(id);
        nodes.await_condition(id, "ok");
    }
    assert_eq!(nodes.led_by(1).map(|led| led.len()), Some(5));
    // The leaders are spread by the node that leads the shardmaster, if its release can do that.
    lead(&nodes, "0", "2");
    nodes.await_even_leaders(bound(30));
}
