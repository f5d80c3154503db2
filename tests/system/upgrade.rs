//! Upgrades a cluster and a mirror of the previous release node by node while clients work. No operation may fail,
//! replicas of both releases must have the same state, and a downgrade must be possible until the last node is upgraded, or
//! for as long as a hold lasts.

mod steps;

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use client::{
    ClaimOptions, Client, Condition, ErrorKind, KeyExpiry, KeyParts, Relation, SnapshotOptions, Transaction,
    Watch, WatchKind, WatchOptions, WatchedKeys,
};
use kvstore::genesis::Genesis;
use lzma_rust2::XzReader;
use paxos::codec;
use paxos::ids::{Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::rsm::state_machine::StateMachine as _;
use paxos::rsm::work::LARGE_VALUE_BYTES;
use serde_json::Value;
use tests::mirror::Mirror;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::released::{self, Profile};
use tests::work::{Load, Running, Worker, connect, runtime};
use tests::{key_of_group, kvctl, kvctl_alone};
use wire::v1;

/// The log of a group: its id, its generation, and all entries with the state hash after each one.
type Log = (u32, u64, Vec<(Vec<u8>, u128)>);

/// The logs of 0.1.0 and 0.2.0 come from scripts about shards, with moves, transactions, expiry, watches and snapshots.
/// Those of 0.3.0 come from a mirror with full tenants, which switched over, failed over, rejoined and was removed, and
/// from a node that trimmed its changelogs. Those of 0.4.0 come from simulated clusters with bundles, deadlines, large
/// transactions, tenants and mirrors. Those of 0.5.0 come from a node behind a gateway, with large transactions, moves,
/// and writes to a full store. Those of 0.6.0 come from a node in formats 12, with expired sessions and keys, large
/// values, a full tenant, a full store and moves.
#[test]
fn released_log_entries_give_the_same_state() {
    let founders: Vec<_> = (1..=3).map(|node| (NodeId(node), Incarnation(u64::from(node)))).collect();
    for release in released::ALL {
        let packed = std::fs::read(release.file("entries.bin.xz")).unwrap();
        let mut bytes = Vec::new();
        XzReader::new(&packed[..], true).read_to_end(&mut bytes).unwrap();
        let clusters: Vec<(Vec<u8>, Vec<Log>)> = codec::decode(&bytes).unwrap();
        let mut entries = 0;
        for (cluster, (genesis, logs)) in clusters.iter().enumerate() {
            let genesis = Genesis::decode(genesis).unwrap();
            for (group, generation, log) in logs {
                let mut machine = genesis.machine(GroupId(*group), Generation(*generation), &founders);
                for (number, (batch, hash)) in (1..).zip(log) {
                    machine.apply(Slot(number), batch, &mut Vec::new());
                    let place = format_args!("cluster {cluster}, group {group}, entry {number}");
                    assert_eq!(machine.state_hash(), *hash, "{}, {place}", release.version);
                    entries += 1;
                }
            }
        }
        assert!(entries > 3_000, "{entries} entries of {}", release.version);
    }
}

/// Starts nodes of the previous release, without waiting for them.
fn released_cluster(plan: Plan) -> Nodes {
    let mut nodes = Nodes::plan(plan);
    for id in nodes.ids() {
        nodes.node_mut(id).program = Some(released::binaries(Profile::Dev).join("kvserver"));
    }
    nodes.start_all();
    nodes
}

/// Restarts a node with this `kvserver`, or with that of this build.
fn restart(nodes: &mut Nodes, id: u32, program: Option<PathBuf>) {
    nodes.stop(id);
    nodes.node_mut(id).program = program;
    nodes.start_node(id);
    nodes.await_condition(id, "ok");
}

/// Creates a tenant, so that the groups count the keys of its prefix. This waits until all nodes have connected.
fn limit_tenant(endpoints: &[String]) {
    let list = endpoints.join(",");
    let set =
        ["-e", &list, "tenant", "set", "tenant", "--prefix", "tenant/", "--keys", "1000", "--size", "1MiB"];
    until("the tenant exists", TIMEOUT, || kvctl_alone(&set).status.success().then_some(()));
}

/// Sends each kind of write that clients of the release know, to both groups.
async fn write_everything(client: &Client, round: u32) {
    let key = |name: &str| format!("{name}-{round}").into_bytes();
    let a = key("a");
    let b = key("b");
    let n = key("n");
    client.put(&a, b"1").await.unwrap();
    client.put(&key("tenant/a"), b"1").await.unwrap();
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
    assert!(client.scan(b"").paged().next_page().await.unwrap().is_some());
    client.put_for(&key("short"), b"1", Duration::from_millis(100)).await.unwrap();
    assert!(client.expire(&a, Duration::from_secs(3600)).await.unwrap());
    assert!(
        client
            .transact(Transaction::new().put(&a, "4").with_expiries([KeyExpiry::keep(&a)]))
            .await
            .unwrap()
            .held
    );
    let pairs: Vec<_> = (0..300).map(|number| (key(&format!("many{number}")), "1")).collect();
    client.multi_put(&pairs).await.unwrap();
    let read = client.read_keys(&[&a, &pairs[299].0], KeyParts::Values).await.unwrap();
    assert!(read.states[0].as_ref().unwrap().deadline.is_some());
    assert!(read.states[1].is_some());
    let options = ClaimOptions { ttl: Duration::from_secs(60), ..ClaimOptions::default() };
    assert!(client.lock(&key("lock"), options).await.unwrap().release().await.unwrap());
    let snapshot = client.snapshot(SnapshotOptions::default()).await.unwrap();
    assert_eq!(snapshot.scan(&n, false).next_page().await.unwrap().unwrap()[0].value, b"1");
    snapshot.release().await;
}

/// Makes concurrent unary calls at each node, so that nodes of both releases forward them to each other.
async fn call_each_node(endpoints: &[String], round: u32) {
    for (endpoint, expected) in endpoints.iter().zip(1..) {
        let channel = client::Access::default().channel(endpoint, TIMEOUT).await.unwrap();
        let kv = v1::kv_client::KvClient::new(channel);
        let mut calls = tokio::task::JoinSet::new();
        for (number, mut kv) in vec![kv; 40].into_iter().enumerate() {
            calls.spawn(async move {
                let key = format!("unary{number}-{round}");
                kv.incr(v1::IncrRequest { key: key.clone().into(), by: 1, ..Default::default() })
                    .await
                    .unwrap();
                let found = kv.get(v1::GetRequest { key: key.into(), ..Default::default() }).await.unwrap();
                assert_eq!(found.into_inner().value, format!("{expected}"));
            });
        }
        calls.join_all().await;
    }
}

/// Runs the everyday commands of the `kvctl` in this directory.
fn use_kvctl(programs: &Path, endpoints: &[String]) {
    let run = |arguments: &[&str]| {
        let mut command = Command::new(programs.join("kvctl"));
        command
            .args(["--timeout", "30s", "-e", &endpoints.join(",")])
            .args(arguments)
            .envs([tests::NODE_TIMEOUT]);
        tests::stdout(command.stdin(Stdio::null()))
    };
    run(&["put", "typed", "by hand", "--ttl", "1h"]);
    assert_eq!(run(&["get", "typed"]), "by hand\n");
    assert_eq!(run(&["lock", "job", "--", "echo", "alone"]), "alone\n");
    let exported = run(&["export", "typed", "--snapshot"]);
    assert!(exported.starts_with(r#"{"key":"typed","value":"by hand","ttl_ms":"#), "{exported}");
    run(&["tenant", "list"]);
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
#[ignore = "upgrade: builds the previous release"]
fn a_released_cluster_is_upgraded_node_by_node_under_load() {
    let programs = released::binaries(Profile::Dev);
    let old = programs.join("kvserver");
    let mut nodes = released_cluster(Plan::new(3));
    nodes.await_serving(TIMEOUT);
    limit_tenant(&nodes.endpoints());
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
        restart(&mut nodes, id, program);
        runtime.block_on(write_everything(&client, round));
        runtime.block_on(call_each_node(&nodes.endpoints(), round));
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

#[test]
#[ignore = "upgrade: builds the previous release"]
fn a_released_cluster_with_default_settings_keeps_its_shards_and_grows() {
    let mut nodes = released_cluster(Plan { groups: 0, ..Plan::new(3) });
    nodes.await_serving(TIMEOUT);
    let runtime = runtime();
    let load = Load { clients: 4, keys: 8, pause: Duration::from_millis(5), lost_percent: 0 };
    let running = load.start(nodes.endpoints());
    for id in nodes.ids() {
        restart(&mut nodes, id, None);
        runtime.block_on(call_each_node(&nodes.endpoints(), id));
    }
    let joiner = nodes.add_registered_node();
    kvctl(&nodes.endpoints(), &["group", "join", "3", "2", "3", "4", "--wait"]);
    runtime.block_on(call_each_node(&nodes.endpoints(), joiner));
    running.finish().assert_right();
    let routing = runtime.block_on(async { connect(vec![nodes.endpoint(joiner)]).await.routing().await });
    assert_eq!((routing.shards, routing.groups.len()), (256, 3));
}

/// Transfers between a few accounts in both groups, so replicas of both releases apply bundles.
#[test]
#[ignore = "upgrade: builds the previous release"]
fn a_released_cluster_is_upgraded_node_by_node_under_bank_transfers() {
    let old = released::binaries(Profile::Dev).join("kvserver");
    let mut nodes = released_cluster(Plan::new(3).with_long_leases());
    nodes.await_serving(TIMEOUT);
    let runtime = runtime();
    let endpoints = nodes.endpoints();
    let client = runtime.block_on(connect(endpoints.clone()));
    let routing = runtime.block_on(client.routing());
    let accounts =
        [1, 2].map(|group| [0, 1, 2].map(|number| key_of_group(&routing, group, number).into_bytes()));
    let work = |worker| transfer_or_audit(worker, accounts.clone());
    let running = runtime.block_on(Running::start_with(
        async || connect(endpoints.clone()).await,
        10,
        accounts.concat(),
        work,
    ));
    runtime.block_on(running.await_answers(3));

    // One node goes back to the release. Each one recovers a log with bundles.
    for (id, program) in [(1, None), (2, None), (1, Some(old)), (1, None), (3, None)] {
        until("a bundle has several members", TIMEOUT, || {
            runtime.block_on(has_bundle(&endpoints)).then_some(())
        });
        restart(&mut nodes, id, program);
        runtime.block_on(running.await_answers(3));
    }
    let seen = runtime.block_on(running.finish_with(client));
    println!("{}", seen.summary());
    seen.assert_right();
    nodes.await_agreement(&nodes.ids());
}

/// The first worker reads all accounts. The others transfer between the groups, in both directions.
async fn transfer_or_audit(mut worker: Worker, accounts: [[Vec<u8>; 3]; 2]) {
    while !worker.is_stopped() {
        let [from, to] = [worker.index, worker.index + 1].map(|side| worker.rng.pick(&accounts[side % 2]));
        let amount = worker.rng.between(1, 1_000_000).cast_signed();
        let txn = if worker.index == 0 {
            accounts.iter().flatten().fold(Transaction::new(), Transaction::get)
        } else {
            Transaction::new().incr(from, -amount).incr(to, amount)
        };
        let _recorded = worker.client.transact(txn).await;
    }
}

async fn has_bundle(endpoints: &[String]) -> bool {
    for address in endpoints {
        let mut admin = client::admin(address, TIMEOUT, &client::Access::default()).await.unwrap();
        let listed = admin.transactions(wire::v1::TransactionsRequest::default()).await.unwrap().into_inner();
        if listed.transactions.iter().any(|txn| txn.members > 1) {
            return true;
        }
    }
    false
}

/// Writes a watched key, which must be the next event: nothing is missing or repeated, and there is no resync.
async fn assert_next_change_arrives(client: &Client, watch: &mut Watch, round: u32) {
    let key = format!("watched/{round}").into_bytes();
    client.put(&key, b"1").await.unwrap();
    let event = watch.next().await.unwrap();
    assert_eq!((event.kind, event.key), (WatchKind::Put, key));
}

#[test]
#[ignore = "upgrade: builds the previous release"]
fn a_node_of_the_release_hands_over_leaderships_and_gets_some() {
    let mut nodes = released_cluster(Plan { groups: 4, ..Plan::new(3) });
    nodes.await_serving(TIMEOUT);
    for id in [2, 3] {
        restart(&mut nodes, id, None);
    }
    kvctl(&nodes.endpoints(), &["node", "drain", "1", "--wait"]);
    assert_eq!(nodes.led_by(1), Some(Vec::new()));
    kvctl(&nodes.endpoints(), &["node", "resume", "1"]);
    nodes.await_even_leaders(2 * TIMEOUT);
}

/// Both clusters are upgraded node by node. A switchover follows each node, with `kvmirror` of both releases.
#[test]
#[ignore = "upgrade: builds the previous release"]
fn a_released_mirror_switches_over_while_its_clusters_are_upgraded() {
    let programs = released::binaries(Profile::Dev);
    let mut clusters = [3, 1].map(|nodes| released_cluster(Plan::new(nodes).with_long_leases()));
    let [source, target] = clusters.each_ref().map(Nodes::endpoints);
    for endpoints in [&source, &target] {
        kvctl(endpoints, &["scan", "--paged"]);
        limit_tenant(endpoints);
    }
    let mirrors = [Mirror::new(&source, &target).with_programs(programs), Mirror::new(&source, &target)];
    let [old, new] = &mirrors;
    drop(old.start());
    let runtime = runtime();
    let client = runtime.block_on(connect(new.endpoints.clone()));
    let load = Load { clients: 4, keys: 8, pause: Duration::from_millis(20), lost_percent: 0 };
    let running = load.start(new.endpoints.clone());

    // The index of a cluster, the node to upgrade, the program that runs the rounds, and the one that switches over.
    let steps = [(0, 1, old, new), (1, 1, new, old), (0, 2, new, new), (0, 3, old, old)];
    for (round, (cluster, id, rounds, switching)) in (1..).zip(steps) {
        let _run = rounds.start();
        restart(&mut clusters[cluster], id, None);
        runtime.block_on(write_everything(&client, round));
        switching.switch_to(if round % 2 == 1 { "target" } else { "source" });
        assert_eq!(runtime.block_on(client.incr(b"tenant/switchovers", 1)).unwrap().value, i64::from(round));
    }
    let seen = running.finish();
    println!("{}", seen.summary());
    seen.assert_right();
    for mirror in &mirrors {
        mirror.ok("verify");
    }
    clusters[0].await_agreement(&[1, 2, 3]);
}

/// Runs a subcommand of `kvctl upgrade`.
fn upgrade(nodes: &Nodes, command: &str) -> Value {
    serde_json::from_str(&kvctl(&nodes.endpoints(), &["-o", "json", "upgrade", command])).unwrap()
}

/// Checks the way back in the output of `kvctl upgrade`.
fn assert_can_go_back(status: &Value) {
    assert_eq!(status["formats_in_use"], 12, "{status}");
    assert_eq!(status["previous_release"], released::PREVIOUS.version, "{status}");
    assert_eq!(status["can_go_back"], true, "{status}");
}

#[test]
#[ignore = "upgrade: builds the previous release"]
fn a_held_mirror_uses_every_released_feature_and_goes_back_node_by_node_under_load() {
    let old = released::binaries(Profile::Dev).join("kvserver");
    let mut clusters = [3, 1].map(|nodes| released_cluster(Plan::new(nodes).with_long_leases()));
    let [source, target] = clusters.each_ref().map(Nodes::endpoints);
    for endpoints in [&source, &target] {
        kvctl(endpoints, &["scan", "--paged"]);
        // The release itself would begin formats 12 under this load.
        kvctl(endpoints, &["upgrade", "hold"]);
        limit_tenant(endpoints);
    }
    let mirror = Mirror::new(&source, &target);
    let _run = mirror.start();
    let runtime = runtime();
    let client = runtime.block_on(connect(mirror.endpoints.clone()));
    let load = Load { clients: 4, keys: 8, pause: Duration::from_millis(20), lost_percent: 0 };
    let running = load.start(mirror.endpoints.clone());

    // The index of a cluster, and the node to restart.
    let order = [(1, 1), (0, 1), (0, 2), (0, 3)];
    for (cluster, id) in order {
        restart(&mut clusters[cluster], id, None);
        if id == 1 {
            assert_eq!(upgrade(&clusters[cluster], "hold")["already"], true);
        }
        if (cluster, id) == (0, 1) {
            assert!(kvctl(&source, &["status"]).contains("the nodes run different releases: 0.6.0 on n2 n3"));
        }
    }
    // The hold also survives a restart of an upgraded node.
    restart(&mut clusters[0], 1, None);
    for (round, side) in [(1, "target"), (2, "source")] {
        runtime.block_on(write_everything(&client, round));
        use_kvctl(tests::binaries(), &clusters[round as usize - 1].endpoints());
        mirror.switch_to(side);
    }
    join_group_3(&source);
    for nodes in &clusters {
        let status = upgrade(nodes, "status");
        assert_can_go_back(&status);
        assert!(status["nodes"].as_array().unwrap().iter().all(|node| node["held"] == true), "{status}");
    }

    for (round, (cluster, id)) in (3..).zip(order) {
        restart(&mut clusters[cluster], id, Some(old.clone()));
        runtime.block_on(write_everything(&client, round));
    }
    running.finish().assert_right();
    mirror.ok("verify");
    clusters[0].await_agreement(&[1, 2, 3]);
}

#[test]
#[ignore = "upgrade: builds the previous release"]
fn a_cluster_with_formats_10_is_upgraded_under_load_and_goes_back_under_a_hold() {
    let nodes = released_cluster(Plan::new(3).with_long_leases());
    kvctl(&nodes.endpoints(), &["put", "small", "1"]);
    upgrade_and_go_back(nodes, 10);
}

#[test]
#[ignore = "upgrade: builds the previous release"]
fn a_cluster_with_formats_12_is_upgraded_under_load_and_goes_back_under_a_hold() {
    let nodes = released_cluster(Plan::new(3).with_long_leases());
    nodes.await_serving(TIMEOUT);
    let runtime = runtime();
    let client = runtime.block_on(connect(nodes.endpoints()));
    until("a large value begins formats 12", TIMEOUT, || {
        runtime.block_on(client.put(b"large", &vec![7; LARGE_VALUE_BYTES as usize])).unwrap();
        (upgrade(&nodes, "status")["formats_in_use"] == 12).then_some(())
    });
    upgrade_and_go_back(nodes, 12);
}

/// Holds these formats in a cluster of the previous release. Then upgrades each node, and downgrades each node.
fn upgrade_and_go_back(mut nodes: Nodes, formats: u8) {
    let old = released::binaries(Profile::Dev).join("kvserver");
    let held = upgrade(&nodes, "hold");
    assert_eq!(held["formats_in_use"], formats, "{held}");
    let runtime = runtime();
    let client = runtime.block_on(connect(nodes.endpoints()));
    let load = Load { clients: 4, keys: 8, pause: Duration::from_millis(5), lost_percent: 0 };
    let running = load.start(nodes.endpoints());

    for id in nodes.ids() {
        restart(&mut nodes, id, None);
        runtime.block_on(write_everything(&client, id));
    }
    let status = upgrade(&nodes, "status");
    assert_eq!(status["held"], true, "{status}");
    assert_can_go_back(&status);

    for id in nodes.ids() {
        restart(&mut nodes, id, Some(old.clone()));
        runtime.block_on(write_everything(&client, 10 + id));
    }
    running.finish().assert_right();
    nodes.await_agreement(&nodes.ids());
}

#[test]
#[ignore = "upgrade: builds the previous release"]
fn a_new_cluster_with_a_hold_goes_back_to_the_previous_release() {
    let mut nodes = Nodes::plan(Plan::new(3).with_long_leases());
    for id in nodes.ids() {
        nodes.node_mut(id).within = vec!["env".to_owned(), "KVSERVER_HOLD_UPGRADE=true".to_owned()];
    }
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let runtime = runtime();
    let client = runtime.block_on(connect(nodes.endpoints()));
    for id in nodes.ids() {
        runtime.block_on(write_everything(&client, id));
        restart(&mut nodes, id, Some(released::binaries(Profile::Dev).join("kvserver")));
        nodes.await_agreement(&nodes.ids());
    }
}

#[test]
fn a_new_group_starts_bundles_before_its_first_request() {
    let nodes = Nodes::start(Plan { groups: 1, ..Plan::new(1) });
    kvctl(&nodes.endpoints(), &["put", "a", "1"]);
    let slot = kvctl(&nodes.endpoints(), &["-o", "json", "explain", "--group", "1", "--slot", "1"]);
    let slot: Value = serde_json::from_str(&slot).unwrap();
    // The first line has the time of the batch.
    assert_eq!(slot["nodes"][0]["commands"][1], "start bundles", "{slot}");
    assert_eq!(upgrade(&nodes, "status")["formats_in_use"], 13);
}

#[test]
fn a_single_node_holds_from_its_start_until_the_operator_finishes() {
    let mut nodes = Nodes::plan(Plan::new(1));
    let endpoints = nodes.endpoints();
    nodes.node_mut(1).within = vec!["env".to_owned(), "KVSERVER_HOLD_UPGRADE=perhaps".to_owned()];
    nodes.start_node(1);
    assert_eq!(until("the node ends", TIMEOUT, || nodes.ended(1)).code(), Some(2));
    assert!(nodes.node(1).log().contains("KVSERVER_HOLD_UPGRADE: value: expected true or false"));

    nodes.node_mut(1).within = vec!["env".to_owned(), "KVSERVER_HOLD_UPGRADE=true".to_owned()];
    nodes.start_all();
    kvctl(&endpoints, &["put", "a", "1"]);
    assert_eq!(upgrade(&nodes, "status")["held"], true);
    assert_can_go_back(&upgrade(&nodes, "status"));

    upgrade(&nodes, "finish");
    restart(&mut nodes, 1, None);
    assert_eq!(upgrade(&nodes, "status")["held"], false);
}
