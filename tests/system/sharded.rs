//! Demos whose groups are on different nodes, as `kvctl` shows and changes them.

use std::time::Duration;

use serde_json::{Value as Json, json};
use tests::Demo;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::Load;

const LOAD: Load = Load { clients: 4, keys: 32, pause: Duration::from_millis(20), lost_percent: 0 };

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn ok(demo: &Demo, line: &str) -> String {
    demo.ok(&words(&format!("--timeout 60s {line}")))
}

fn json_of(demo: &Demo, line: &str) -> Json {
    serde_json::from_str(&ok(demo, &format!("-o json {line}"))).unwrap()
}

/// One field of each item in a list.
fn column(list: &Json, field: &str) -> Json {
    list.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

#[test]
#[ignore = "slow: starts nine nodes twice"]
fn a_sharded_demo_is_spread_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut demo = Demo::start_in(dir.path(), &words("--nodes 9 --groups 3 --replicas 3"));
    let replicas = column(&json_of(&demo, "node list")["nodes"], "replicas");
    assert_eq!(replicas, json!([[0, 1], [0, 1], [0, 1], [2], [2], [2], [3], [3], [3]]));
    ok(&demo, "member replace --group 3 9 --with 1 --wait");
    assert!(demo.stop());

    let demo = Demo::start_in(dir.path(), &[]);
    let nodes = column(&json_of(&demo, "group list")["groups"], "nodes");
    assert_eq!(nodes, json!([[1, 2, 3], [4, 5, 6], [1, 7, 8]]));
}

#[test]
#[ignore = "slow: waits for lost leaders"]
fn tools_name_a_dead_shardmaster_that_has_nodes_of_its_own() {
    let demo = Demo::start(&words("--nodes 3 --groups 1 --replicas 1 --shards 4"));
    ok(&demo, "member replace --group 1 1 --with 2 --wait");
    // Without the demo's directory, only the cluster itself can name its nodes.
    let endpoint = demo.endpoints().remove(1);
    let kvctl = |line: &str| tests::kvctl_alone(&words(&format!("-e {endpoint} -o json {line}")));
    let json = |line: &str| serde_json::from_slice::<Json>(&kvctl(line).stdout).unwrap();
    until("the cluster is healthy", TIMEOUT, || kvctl("health").status.success().then_some(()));
    ok(&demo, "fault kill 1");

    assert_eq!(kvctl("health").status.code(), Some(5));
    assert_eq!(json("health")["problems"], json!(["shardmaster has no leader (0 of 1 replicas reachable)"]));
    assert_eq!(column(&json("node list")["nodes"], "up"), json!([false, true, true]));
    assert_eq!(column(&json("status")["nodes"], "up"), json!([false, true, true]));

    until("a change names the shardmaster", TIMEOUT, || {
        let error = String::from_utf8(kvctl("--timeout 3s group add").stderr).unwrap();
        error.contains("shardmaster").then_some(())
    });
}

#[test]
#[ignore = "slow: waits for a timeout"]
fn the_error_of_a_dead_group_does_not_blame_the_endpoints() {
    let demo = Demo::start(&words("--nodes 2 --groups 1 --replicas 1 --shards 4"));
    ok(&demo, "member replace --group 1 1 --with 2 --wait");
    ok(&demo, "fault kill 2");
    until("a get names the outage", TIMEOUT, || {
        let error = String::from_utf8(demo.kvctl(&words("--timeout 2s get a")).stderr).unwrap();
        (error.contains("error[UNAVAILABLE]") && error.contains("which replicas are up")).then_some(())
    });
}

#[test]
#[ignore = "slow: starts four nodes"]
fn a_new_group_avoids_a_node_that_is_being_removed() {
    let demo = Demo::start(&words("--nodes 4 --groups 1 --replicas 1 --shards 4"));
    ok(&demo, "member replace --group 1 1 --with 2 --wait");
    // The replica can't reach the empty nodes, so its move to one of them doesn't end.
    ok(&demo, "fault partition 2|3,4");
    ok(&demo, "node remove 2");
    let planned = json_of(&demo, "group add --dry-run");
    assert_eq!(planned["groups"][0]["id"], 2);
    assert_ne!(planned["groups"][0]["nodes"], json!([2]));
}

#[test]
fn concurrent_commands_add_different_groups() {
    let demo = Demo::start(&words("--nodes 1 --groups 1 --shards 8"));
    ok(&demo, "group add --dry-run");
    let mut ids = std::thread::scope(|scope| {
        let commands = [(); 4].map(|()| scope.spawn(|| json_of(&demo, "group add")));
        commands.map(|command| command.join().unwrap()["groups"][0]["id"].as_u64().unwrap())
    });
    ids.sort_unstable();
    assert_eq!(ids, [2, 3, 4, 5]);
    assert_eq!(column(&json_of(&demo, "group list")["groups"], "id"), json!([1, 2, 3, 4, 5]));
}

#[test]
fn a_wait_for_a_new_group_says_that_it_needs_the_restore() {
    let mut nodes = Nodes::plan(Plan { groups: 1, ..Plan::new(1) }.with("--awaits_backup=true"));
    nodes.start_all();
    let line = format!("-e {} group add --wait --wait-timeout 60s", nodes.endpoints()[0]);
    let kvctl = |line: &str| tests::kvctl_alone(&words(line));
    let dry_run = format!("-e {} group add --dry-run", nodes.endpoints()[0]);
    until("the node registers", TIMEOUT, || kvctl(&dry_run).status.success().then_some(()));
    let output = kvctl(&line);
    assert_eq!(output.status.code(), Some(4));
    assert!(tests::stderr(&output).contains("kvctl backup restore"), "{output:?}");
    assert!(tests::stderr(&output).contains("outcome: executed"), "{output:?}");
}

#[test]
#[ignore = "slow: waits for a suspension"]
fn a_lost_group_without_shards_keeps_no_node_from_being_ready_or_drained() {
    let demo = Demo::start(&words("--nodes 3 --groups 1 --replicas 1 --shards 4"));
    ok(&demo, "rebalance pause");
    ok(&demo, "group join 2 2 3");
    let is_in = |state: &str| (json_of(&demo, "group list")["groups"][1]["state"] == state).then_some(());
    until("the group is active", TIMEOUT, || is_in("active"));
    ok(&demo, "fault kill 3");
    until("the group joins again", TIMEOUT, || is_in("joining"));
    let cluster: Json =
        serde_json::from_slice(&std::fs::read(demo.dir().join("demo.json")).unwrap()).unwrap();
    let http = cluster["nodes"][1]["http"].as_str().unwrap();
    until("n2 is ready", TIMEOUT, || tests::page(http, "/readyz", "").contains(" 200 ").then_some(()));
    ok(&demo, "node drain 2 --wait");
    ok(&demo, "group leave 2 --wait");
    ok(&demo, "node remove 2 3 --wait");
}

#[test]
#[ignore = "slow: adds two groups, and removes six nodes"]
fn one_command_grows_a_cluster_and_one_shrinks_it() {
    let demo = Demo::start(&words("--nodes 9 --groups 1 --replicas 3 --shards 12"));
    let running = LOAD.start(demo.endpoints());
    let advice = "6 nodes store no data: `kvctl group add --count 2`";
    until("the status gives advice", TIMEOUT, || ok(&demo, "status").contains(advice).then_some(()));
    let planned = json!([{ "id": 2, "nodes": [4, 5, 6] }, { "id": 3, "nodes": [7, 8, 9] }]);
    assert!(ok(&demo, "group add --count 3 --dry-run").contains("`--count 2` avoids that"));
    assert_eq!(json_of(&demo, "group add --count 2 --dry-run")["groups"], planned);
    assert_eq!(json_of(&demo, "group add --count 2 --wait")["groups"], planned);
    assert_eq!(json_of(&demo, "migration list")["migrations"], json!([]));
    assert_eq!(
        column(&json_of(&demo, "member list")["groups"], "pinned"),
        json!([false, false, false, false])
    );
    assert!(!ok(&demo, "status").contains("group add"));
    assert_eq!(demo.kvctl(&words("group add --count 62")).status.code(), Some(4));

    running.await_writes(20);
    ok(&demo, "node remove 4 5 6 7 8 9 --wait");
    assert_eq!(
        column(&json_of(&demo, "group list")["groups"], "nodes"),
        json!([[1, 2, 3], [1, 2, 3], [1, 2, 3]])
    );
    assert_eq!(json_of(&demo, "node remove 4 5 6 7 8 9")["already"], true);
    running.finish().assert_right();
}

#[test]
#[ignore = "slow: injects faults into seven nodes"]
fn faults_of_separate_groups_lose_nothing() {
    let demo = Demo::start(&words("--nodes 7 --groups 2 --replicas 3 --shards 16"));
    let running = LOAD.start(demo.endpoints().split_off(6));
    let rounds = [
        ("kill", "start", vec![demo.leader(2)]),
        ("pause", "resume", vec![demo.leader(1)]),
        ("kill", "start", vec![4, 5, 6]),
        ("kill", "start", vec![1, 2, 7]),
        ("pause", "resume", vec![4, 5, 7]),
    ];
    for (fault, end, nodes) in rounds {
        running.await_writes(20);
        for action in [fault, end] {
            for node in &nodes {
                ok(&demo, &format!("fault {action} {node}"));
            }
        }
        running.await_answers(2);
    }
    ok(&demo, &format!("fault isolate {}", demo.leader(2)));
    running.await_writes(20);
    ok(&demo, "fault heal");
    running.finish().assert_right();
    ok(&demo, "health --wait 60s");
}
