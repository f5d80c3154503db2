//! Changes the members of groups of real processes while clients work.

use std::time::Duration;

use serde_json::{Value as Json, json};
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::Load;
use tests::{kvctl, kvctl_alone};
use tonic::transport::Endpoint;
use wire::v1;
use wire::v1::kv_client::KvClient;

const LOAD: Load = Load { clients: 4, keys: 8, pause: Duration::from_millis(5), lost_percent: 0 };

fn members(nodes: &Nodes) -> Json {
    serde_json::from_str(&kvctl(&nodes.endpoints(), &["-o", "json", "member", "list"])).unwrap()
}

/// Checks that all groups have these members, and that no change is in progress.
fn assert_members(nodes: &Nodes, expected: &[u32]) {
    for group in members(nodes)["groups"].as_array().unwrap() {
        assert_eq!((&group["voters"], &group["settled"]), (&json!(expected), &json!(true)), "{group}");
    }
}

/// Waits until a node has replicas of this number of groups.
fn await_replicas(nodes: &Nodes, id: u32, count: usize) {
    let what = format!("{count} replicas on node {id}");
    until(&what, TIMEOUT, || (nodes.status(id)?.replicas.len() == count).then_some(()));
}

/// Runs a command that must fail with this exit code and reason. A temporary refusal lasts for the whole timeout, so
/// the first timeout is short. On a busy machine, it may expire before the refusal arrives.
fn assert_refused(nodes: &Nodes, command: &[&str], code: i32, reason: &str) {
    let endpoints = nodes.endpoints().join(",");
    let mut messages = Vec::new();
    for timeout in ["4s", "16s", "60s"] {
        let output = kvctl_alone(&[&["-e", &endpoints, "--timeout", timeout], command].concat());
        let text = tests::stderr(&output);
        if output.status.code() == Some(code) && text.contains(reason) {
            return;
        }
        assert!(matches!(output.status.code(), Some(5 | 6)), "{command:?} didn't time out: {text}");
        messages.push(text);
    }
    panic!("{command:?} never ended with {code} and {reason:?}: {messages:?}");
}

/// Checks that a node accepts the first watch of all keys.
fn assert_watch_begins(nodes: &Nodes, id: u32) {
    let endpoint = Endpoint::from_shared(format!("http://{}", nodes.endpoint(id))).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = KvClient::new(endpoint.connect().await.unwrap());
        let mut responses = client.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
        let first = tokio::time::timeout(TIMEOUT, responses.message()).await.unwrap();
        assert!(!first.unwrap().unwrap().cursor.is_empty());
    });
}

#[test]
#[ignore = "slow: replaces a node and restarts all others"]
fn one_command_replaces_a_node_that_lost_its_disk() {
    let mut nodes = Nodes::start(Plan::new(3));
    let running = LOAD.start(nodes.endpoints());
    let lost = nodes.await_leader(0);
    let others: Vec<u32> = (1..=3).filter(|id| *id != lost).collect();
    let old = lost.to_string();
    let spare = 4;
    let replace = ["node", "replace", &old, "--with", "4"];
    assert_refused(&nodes, &replace, 4, "node 4 hasn't registered");
    nodes.kill(&[lost]);
    std::fs::remove_dir_all(nodes.node(lost).data()).unwrap();
    assert_eq!(nodes.add_registered_node(), spare);

    let planned = kvctl(&nodes.endpoints(), &[&replace[..], &["--dry-run"]].concat());
    assert!(planned.contains("shardmaster: "), "{planned}");
    assert!(planned.contains("nothing was changed"), "{planned}");
    assert_members(&nodes, &[1, 2, 3]);
    kvctl(&nodes.endpoints(), &[&replace[..], &["--wait"]].concat());
    let now = [&others[..], &[spare]].concat();
    assert_members(&nodes, &now);
    let again = kvctl(&nodes.endpoints(), &[&replace[..], &["--wait"]].concat());
    assert!(again.ends_with("the change was already made\n"), "{again}");

    // The new node never had contact with the one that is gone, and needn't know what it can read.
    assert_watch_begins(&nodes, spare);

    // The cluster has its full strength again: any node may fail.
    nodes.await_agreement(&now);
    nodes.kill(&others[..1]);
    nodes.await_serving(TIMEOUT);
    nodes.start_node(others[0]);
    let seen = running.finish();
    println!("{}", seen.summary());
    seen.assert_right();
    nodes.await_agreement(&now);

    // All nodes find each other again, although their files name a node that is gone.
    nodes.kill(&now);
    now.iter().for_each(|id| nodes.start_node(*id));
    nodes.await_serving(TIMEOUT);
    nodes.await_agreement(&now);
}

#[test]
#[ignore = "slow: changes members nine times"]
fn a_cluster_of_one_node_grows_to_three_and_changes_all_of_them() {
    let mut nodes = Nodes::start(Plan::new(1));
    let running = LOAD.start(nodes.endpoints());
    let change = |nodes: &Nodes, arguments: &[&str]| {
        for group in ["0", "1", "2"] {
            kvctl(
                &nodes.endpoints(),
                &[&["member", arguments[0], "--group", group], &arguments[1..], &["--wait"]].concat(),
            );
        }
    };
    for id in 2..=3 {
        assert_eq!(nodes.add_registered_node(), id);
    }
    change(&nodes, &["add", "2", "3"]);
    assert_members(&nodes, &[1, 2, 3]);

    nodes.kill(&[3]);
    nodes.await_serving(TIMEOUT);
    let reason = "group 1 would have no majority: n3 doesn't answer";
    assert_refused(&nodes, &["member", "remove", "--group", "1", "2"], 5, reason);
    nodes.start_node(3);

    // The first node leaves while it runs, and drops its replicas.
    change(&nodes, &["remove", "1"]);
    assert_members(&nodes, &[2, 3]);
    await_replicas(&nodes, 1, 0);
    change(&nodes, &["add", "1"]);
    await_replicas(&nodes, 1, 3);
    let seen = running.finish();
    println!("{}", seen.summary());
    seen.assert_right();
    nodes.await_agreement(&[1, 2, 3]);
}

#[test]
#[ignore = "slow: waits until a node counts as silent"]
fn a_new_node_accepts_ttls_while_an_unseen_node_is_down() {
    let mut nodes = Nodes::start(Plan::new(3));
    let run = |nodes: &Nodes, line: &str| kvctl(&nodes.endpoints(), &line.split(' ').collect::<Vec<_>>());
    nodes.await_agreement(&[1, 2, 3]);
    nodes.kill(&[3]);
    nodes.add_registered_node();
    run(&nodes, "group join 3 4 --wait");
    // Enough keys for every group to have one.
    for key in 0..16 {
        run(&nodes, &format!("put k{key} v --ttl 1h"));
    }

    let silent = "n3 is silent: its replacement is due in";
    until("status says what will happen", TIMEOUT, || run(&nodes, "status").contains(silent).then_some(()));
    let removed = run(&nodes, "node remove 3 --wait");
    assert!(removed.contains("group 1: members n1 n2 n3 -> n1 n2 n4"), "{removed}");
    assert!(removed.ends_with("done\n"), "{removed}");
    assert!(run(&nodes, "node remove 3").ends_with("the change was already made\n"));
    assert_refused(&nodes, &["node", "remove", "2"], 4, "no node can take the place of n2");
}
