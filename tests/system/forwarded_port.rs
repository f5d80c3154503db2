//! Tests `kvctl` with processes of which it can reach only one.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::{kvctl, kvctl_alone};

/// Checks that a watch through this endpoint reports a key that exists.
fn assert_watches(endpoint: &str, key: &str) {
    let mut command = Command::new(tests::binaries().join("kvctl"));
    command.args(["-e", endpoint, "--timeout", "30s", "watch", key, "--from", "start"]);
    let mut watch = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let is_reported =
        BufReader::new(watch.stdout.take().unwrap()).lines().any(|line| line.unwrap().contains(key));
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert!(is_reported);
}

#[test]
#[ignore = "slow: waits for a silent address"]
fn commands_work_through_one_port() {
    let stranger = Nodes::start(Plan::new(1));
    let mut nodes = Nodes::plan(Plan { groups: 3, ..Plan::new(3) });
    let silent = TcpListener::bind((nodes.node(3).ip, 0)).unwrap();
    // The nodes advertise the address of another cluster, one that refuses, and one that never answers.
    let advertised =
        [stranger.endpoint(1), format!("{}:1", nodes.node(2).ip), silent.local_addr().unwrap().to_string()];
    for id in nodes.ids() {
        let path = nodes.dir().join(format!("n{id}/node.toml"));
        let mut config = fs::read_to_string(&path).unwrap();
        for (id, address) in (1..).zip(&advertised) {
            let entry = |address: &str| format!("id = {id}\nclient = {address:?}");
            config = config.replace(&entry(&nodes.endpoint(id)), &entry(address));
        }
        fs::write(path, config).unwrap();
    }
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    // The node behind the port has no replica.
    let spare = nodes.add_node();
    let port = [nodes.endpoint(spare)];
    let run = |line: &str| kvctl(&port, &line.split(' ').collect::<Vec<_>>());
    let file = |name: &str| nodes.dir().join(name).display().to_string();

    run("put first write");
    for node in 1..=3 {
        run(&format!("member transfer-leader --group {node} --to {node}"));
    }
    let records: String = (0..50).map(|number| format!("key-{number}\t{number}\n")).collect();
    fs::write(file("records.tsv"), records).unwrap();
    run(&format!("import {}", file("records.tsv")));
    run("mput a=1 b=2 c=3 d=4");
    assert_eq!(run("get c").trim(), "3");
    assert_eq!(run("export key-").lines().count(), 50);
    assert_eq!(run("lock job -- echo held").trim(), "held");
    assert_watches(&port[0], "key-7");
    assert!(!run("locate a").contains("unknown"));
    run(&format!("backup create {}", file("backup")));
    run("shard move 0 --to 3 --wait");
    assert!(run("log show --group 1 --node 3").contains("on n3"));

    assert!(run("--node-timeout 30s health").starts_with("healthy"));
    let status: serde_json::Value = serde_json::from_str(&run("--node-timeout 30s -o json status")).unwrap();
    let groups = status["groups"].as_array().unwrap();
    assert_eq!(groups.len(), 4);
    assert!(groups.iter().all(|it| it["replicas"].as_array().unwrap().len() == 3));
    assert_eq!(kvctl(&stranger.endpoints(), &["export", "key-"]), "");
}

#[test]
fn default_nodes_explain_the_wait_for_their_first_start_and_then_form_one_group() {
    let mut nodes = Nodes::plan(Plan { groups: 0, ..Plan::new(3) });
    nodes.start_node(1);
    nodes.start_node(2);
    until("the reason", TIMEOUT, || {
        let output = kvctl_alone(&["-e", &nodes.endpoint(2), "--timeout", "1s", "put", "k", "v"]);
        let message = String::from_utf8(output.stderr).unwrap();
        (message.contains("waiting for the first start") && output.status.code() == Some(5)).then_some(())
    });
    let status = kvctl_alone(&["-e", &nodes.endpoint(2), "status"]);
    assert!(
        String::from_utf8(status.stdout).unwrap().contains(&nodes.endpoint(3)),
        "the missing node has a row"
    );
    nodes.start_node(3);
    nodes.await_serving(TIMEOUT);
    let routing = tests::work::runtime()
        .block_on(async { tests::work::connect(nodes.endpoints()).await.routing().await });
    assert_eq!((routing.shards, routing.groups.len()), (32, 1));
}

#[test]
fn a_put_names_the_node_that_has_never_started() {
    let mut nodes = Nodes::plan(Plan::new(3));
    nodes.start_node(1);
    nodes.start_node(2);
    until("the reason", TIMEOUT, || {
        let output = kvctl_alone(&["-e", &nodes.endpoint(1), "--timeout", "1s", "put", "k", "v"]);
        let message = String::from_utf8(output.stderr).unwrap();
        (message.contains("waiting for the first start of n3\n") && output.status.code() == Some(5))
            .then_some(())
    });
}
