//! Damages a replica of a real node, and repairs it with the commands of the manual.

use std::fs;
use std::path::Path;
use std::process::Command;

use tests::kvctl_alone;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};

const MANUAL: &str = include_str!("../../docs/how-to/recover.md");
const ALL: [u32; 3] = [1, 2, 3];

/// Runs `kvctl` against the damaged node, until it succeeds.
fn kvctl(nodes: &Nodes, arguments: &[&str]) -> String {
    until(&format!("kvctl {}", arguments[0]), TIMEOUT, || {
        let output = kvctl_alone(&[&["-e", &nodes.endpoint(1)], arguments].concat());
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    })
}

/// Runs the commands of a section of the manual.
fn follow(nodes: &Nodes, heading: &str) {
    let section = MANUAL.lines().skip_while(|line| *line != heading).skip(1);
    let section = section.take_while(|line| !line.starts_with('#'));
    for command in section.filter_map(|line| line.trim().strip_prefix("kvctl ")) {
        kvctl(nodes, &command.split(' ').collect::<Vec<_>>());
        until("no difference", TIMEOUT, || (!kvctl(nodes, &["status"]).contains("differs")).then_some(()));
    }
}

/// Waits until `kvctl` fails as unavailable because of a dispute. It must never succeed.
fn expect_refused(nodes: &Nodes, command: &str) {
    until(command, TIMEOUT, || {
        let endpoint = nodes.endpoint(1);
        let arguments: Vec<_> =
            ["-e", &endpoint, "--timeout", "2s"].into_iter().chain(command.split(' ')).collect();
        let output = kvctl_alone(&arguments);
        assert!(!output.status.success(), "{command}: {output:?}");
        let names_cause = String::from_utf8_lossy(&output.stderr).contains("because its replicas differ");
        (output.status.code() == Some(5) && names_cause).then_some(())
    });
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
}

fn remove_n1_from_g0(nodes: &Nodes) {
    kvctl(nodes, &["member", "remove", "--group", "g0", "n1", "--wait"]);
    until("n1 leaves g0", TIMEOUT, || nodes.status(1)?.replicas.iter().all(|it| it.group != 0).then_some(()));
}

fn move_g0_to_n2(nodes: &Nodes) {
    remove_n1_from_g0(nodes);
    kvctl(nodes, &["member", "remove", "--group", "g0", "n3", "--wait"]);
}

/// Returns a stopped cluster in which `color` is green. Only n1 has a checkpoint of another history, in which it is red.
/// `prepare` happens in both histories, and `deviate` only in that of n1.
fn damaged_cluster(prepare: impl FnOnce(&Nodes), deviate: impl FnOnce(&Nodes)) -> Nodes {
    let mut nodes = Nodes::start(Plan { groups: 1, ..Plan::new(3) }.with("--limits.checkpoint-log=1MiB"));
    let root = nodes.dir().to_owned();
    let place = |name: &str, id: u32| root.join(format!("{name}-{id}"));
    let replica = |nodes: &Nodes| until("n1 answers", TIMEOUT, || nodes.replica(1, 1));
    prepare(&nodes);
    kvctl(&nodes, &["put", "color", "white"]);
    nodes.kill(&ALL);
    for id in ALL {
        copy(&nodes.node(id).data(), &place("common", id));
    }

    nodes.start_all();
    deviate(&nodes);
    kvctl(&nodes, &["put", "color", "red"]);
    let red_end = applied_end(&nodes, 1);
    while replica(&nodes).durable_end < red_end {
        kvctl(&nodes, &["put", "padding", &"x".repeat(100_000)]);
    }
    let other_end = applied_end(&nodes, 1);
    let other_g0_end = applied_end(&nodes, 0);
    nodes.kill(&ALL);
    for id in ALL {
        fs::rename(nodes.node(id).data(), place("red", id)).unwrap();
        fs::rename(place("common", id), nodes.node(id).data()).unwrap();
    }

    nodes.start_all();
    kvctl(&nodes, &["put", "color", "green"]);
    while replica(&nodes).applied_end <= other_end {
        kvctl(&nodes, &["put", "padding", "x"]);
    }
    for keys in (1..1000).take_while(|_| nodes.replica(1, 0).is_some_and(|it| it.applied_end <= other_g0_end))
    {
        kvctl(&nodes, &["tenant", "set", "padding", "--prefix", "padding/", "--keys", &keys.to_string()]);
    }
    nodes.kill(&ALL);
    replace_checkpoint(&place("red", 1), &nodes.node(1).data());
    nodes
}

/// The highest `applied_end` in a group.
fn applied_end(nodes: &Nodes, group: u32) -> u64 {
    let ends = || ALL.iter().filter_map(|id| Some(nodes.replica(*id, group)?.applied_end));
    until("a replica answers", TIMEOUT, || ends().max())
}

fn replace_checkpoint(from: &Path, to: &Path) {
    let names = fs::read_dir(from).unwrap().map(|entry| entry.unwrap().file_name());
    for name in names.filter(|name| name == "CURRENT" || name.to_string_lossy().starts_with("checkpoint-")) {
        let _may_be_absent = fs::remove_dir_all(to.join(&name));
        fs::rename(from.join(&name), to.join(&name)).unwrap();
    }
}

fn expect_repaired(nodes: &Nodes) {
    until("equal replicas", TIMEOUT, || {
        let is_equal = nodes.replica(1, 1)?.state_hash == nodes.replica(2, 1)?.state_hash;
        (is_equal && nodes.status(1)?.condition == "ok" && nodes.status(2)?.condition == "ok").then_some(())
    });
    assert_eq!(kvctl(nodes, &["get", "color"]).trim(), "green");
}

#[test]
#[ignore = "slow: starts a cluster four times"]
fn the_manual_repairs_an_outvoted_replica() {
    let mut nodes = damaged_cluster(remove_n1_from_g0, |_| {});
    nodes.start_all();
    nodes.await_condition(1, "differs from that of the majority");
    for command in ["status", "health"] {
        until(command, TIMEOUT, || kvctl(&nodes, &[command]).find("n1: P5: the state of g1"));
    }
    assert_eq!(kvctl(&nodes, &["--consistency", "stale", "get", "color"]).trim(), "green");
    follow(&nodes, "### Repairing a replica");
    expect_repaired(&nodes);
}

#[test]
#[ignore = "slow: starts a cluster four times"]
fn the_manual_repairs_a_group_without_a_majority() {
    let prepare = |nodes: &Nodes| {
        kvctl(nodes, &["member", "remove", "--group", "g1", "n3", "--wait"]);
        remove_n1_from_g0(nodes);
    };
    let mut nodes = damaged_cluster(prepare, |_| {});
    nodes.start_all();
    nodes.await_condition(2, "there is no majority");
    follow(&nodes, "### If there is no majority");
    expect_repaired(&nodes);
}

#[test]
#[ignore = "slow: starts a cluster four times"]
fn a_disputed_group_refuses_clients_until_the_third_node_returns() {
    let mut nodes = damaged_cluster(move_g0_to_n2, |_| {});
    nodes.start_node(1);
    nodes.start_node(2);
    for id in [1, 2] {
        nodes.await_condition(id, "there is no majority");
    }
    for command in ["get color", "--consistency lease get color", "--consistency stale get color"] {
        expect_refused(&nodes, command);
    }
    for command in ["put color blue", "mput color=blue size=1", "scan", "export --snapshot", "health"] {
        expect_refused(&nodes, command);
    }
    nodes.start_node(3);
    nodes.await_condition(1, "differs from that of the majority");
    kvctl(&nodes, &["health"]);
    assert_eq!(kvctl(&nodes, &["get", "color"]).trim(), "green");
}

#[test]
#[ignore = "slow: starts a cluster four times"]
fn a_shardmaster_whose_routing_version_is_ahead_is_repaired() {
    let prepare = |nodes: &Nodes| {
        kvctl(nodes, &["member", "remove", "--group", "g0", "n3", "--wait"]);
    };
    let raise_routing_version = |nodes: &Nodes| {
        for change in ["remove", "add", "remove", "add"] {
            kvctl(nodes, &["member", change, "--group", "g1", "n3", "--wait"]);
        }
    };
    let mut nodes = damaged_cluster(prepare, raise_routing_version);
    nodes.start_all();
    for id in [1, 2] {
        nodes.await_condition(id, "there is no majority");
    }
    for command in ["config query", "tenant list", "member remove --group g1 n2", "health"] {
        expect_refused(&nodes, command);
    }
    remove_n1_from_g0(&nodes);
    kvctl(&nodes, &["member", "add", "--group", "g0", "n1"]);
    until("equal replicas of g0", TIMEOUT, || {
        (nodes.replica(1, 0)?.state_hash == nodes.replica(2, 0)?.state_hash).then_some(())
    });
}
