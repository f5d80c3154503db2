//! Tests the interfaces for operators: health checks, signals, logs, address changes, drained nodes, and admin
//! requests to nodes that were just restarted.

use std::io::{Read as _, Write as _};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::fs::OFlags;
use rustix::process::{Pid, Signal};
use testcluster::View;
use tests::cluster::simulated;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::{kvctl, kvctl_alone};

/// Returns an answer of a node's HTTP port.
fn page(nodes: &Nodes, id: u32, path: &str) -> String {
    tests::page(&format!("{}:7300", nodes.node(id).ip), path, "")
}

/// Kubernetes starts the pods of a StatefulSet like this: each one when the previous one is ready.
#[test]
fn nodes_that_start_one_after_the_other_form_a_cluster() {
    let mut nodes = Nodes::plan(Plan::new(3));
    for id in nodes.ids() {
        nodes.start_node(id);
        until("a probe that succeeds", TIMEOUT, || {
            page(&nodes, id, "/readyz").starts_with("HTTP/1.1 20").then_some(())
        });
        if id < 3 {
            let answer = page(&nodes, id, "/readyz");
            assert!(answer.starts_with("HTTP/1.1 202"), "{answer}");
            assert!(answer.contains("first start"), "{answer}");
        }
    }
    until("a cluster", TIMEOUT, || page(&nodes, 1, "/readyz").ends_with("\r\n\r\nok\n").then_some(()));
}

/// The shardmaster learns the addresses of the nodes only after its first election.
#[test]
fn a_group_can_be_created_during_the_first_start() {
    let mut nodes = Nodes::plan(Plan::new(3));
    nodes.start_all();
    let text = kvctl(&nodes.endpoints(), &["group", "join", "3", "1", "2", "3", "--wait"]);
    assert!(text.contains("adding group 3"), "{text}");
}

#[test]
#[ignore = "slow: restarts a node three times"]
fn leadership_goes_to_a_node_that_was_just_restarted() {
    let mut nodes = Nodes::start(Plan::new(3));
    for _ in 0..3 {
        nodes.kill(&[1]);
        nodes.await_leader(1);
        nodes.start_node(1);
        let text = kvctl(&nodes.endpoints(), &["member", "transfer-leader", "--group", "1", "--to", "1"]);
        assert!(text.trim_end().ends_with(" to n1") || text.contains("n1 is already the leader"), "{text}");
    }
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn a_transfer_waits_for_the_election_of_a_leader() {
    let mut nodes = Nodes::start(Plan::new(3));
    nodes.kill(&[2, 3]);
    until("a group without a leader", TIMEOUT, || nodes.leader(1).is_none().then_some(()));
    let endpoints = nodes.endpoints();
    let first = nodes.endpoint(1);
    let transfer = ["member", "transfer-leader", "--group", "1", "--to", "1"];

    // On a busy machine, node 1 may not answer in time.
    until("the refusal names the group without a leader", TIMEOUT, || {
        let refused = kvctl_alone(&[&["--timeout", "1s", "-e", &first][..], &transfer].concat());
        let text = String::from_utf8(refused.stderr).unwrap();
        assert_eq!(refused.status.code(), Some(5), "{text}");
        text.contains("error[NO_LEADER]: group 1 has no leader (1 of 3 nodes reachable)").then_some(())
    });

    let waiting = std::thread::spawn(move || kvctl(&endpoints, &transfer));
    std::thread::sleep(Duration::from_millis(1_500));
    assert!(!waiting.is_finished(), "the command gave up");
    nodes.start_node(2);
    let text = waiting.join().unwrap();
    assert!(text.trim_end().ends_with(" to n1") || text.contains("n1 is already the leader"), "{text}");
}

#[test]
#[ignore = "slow: waits until leaders are spread"]
fn leaders_are_spread_after_a_rolling_restart() {
    let mut nodes = Nodes::start(Plan { groups: 5, ..Plan::new(3) });
    for id in nodes.ids() {
        nodes.stop(id);
        nodes.start_node(id);
        until("a node that is ready", TIMEOUT, || {
            page(&nodes, id, "/readyz").ends_with("\r\n\r\nok\n").then_some(())
        });
    }
    // The other two nodes lead its groups.
    assert_eq!(nodes.led_by(3), Some(Vec::new()));
    nodes.await_even_leaders(2 * TIMEOUT);
}

#[tokio::test]
#[ignore = "slow: simulates six groups until their leaders are spread"]
async fn leaders_are_spread_soon_and_then_stay() {
    let cluster = simulated().groups(5).start().await.unwrap();
    for node in cluster.nodes() {
        cluster.restart(node).await.unwrap();
        cluster.wait().quiescent().await.unwrap();
    }
    // The node and the ballot of each leader. The ballot changes with each election.
    let leaders = |view: &View| -> Vec<(u32, u64)> {
        let replicas = view.groups().into_values().flatten();
        replicas.filter(|(_, it)| it.role == "leader").map(|(node, it)| (node, it.promised_round)).collect()
    };
    let spread = |view: &View| {
        let leaders = leaders(view);
        let leads_two = |node| leaders.iter().filter(|(leader, _)| *leader == node).count() == 2;
        if (1..=3).all(leads_two) { Ok(leaders) } else { Err(format!("{leaders:?}")) }
    };
    assert!(spread(&cluster.view().await).is_err(), "the last node has handed over its groups");
    let wait = cluster.wait().timeout(Duration::from_secs(30));
    let before = wait.until("leaders on all nodes", spread).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(leaders(&cluster.view().await), before, "leaders stay once they are spread");
}

#[test]
#[ignore = "slow: restarts all nodes"]
fn a_drained_node_leads_nothing_that_others_can() {
    let mut nodes = Nodes::start(Plan { groups: 3, ..Plan::new(3) });
    let endpoints = nodes.endpoints();
    let list = endpoints.join(",");
    let fails = |arguments: &[&str]| {
        let output = kvctl_alone(&[&["-e", &list][..], arguments].concat());
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    // An operator's choice doesn't keep a drained node from handing over.
    kvctl(&endpoints, &["member", "transfer-leader", "--group", "1", "--to", "1"]);
    let text = kvctl(&endpoints, &["node", "drain", "1", "--dry-run"]);
    assert!(text.contains("group 1: n"), "{text}");
    assert!(text.contains(" will lead instead of n1\n"), "{text}");
    assert!(text.ends_with("nothing was changed\n"), "{text}");
    assert!(nodes.led_by(1).unwrap().contains(&1));
    let text = kvctl(&endpoints, &["node", "drain", "1", "--wait"]);
    assert!(text.ends_with("n1 leads no group and can be stopped\n"), "{text}");
    assert_eq!(nodes.led_by(1), Some(Vec::new()));
    let (code, text) = fails(&["member", "transfer-leader", "--group", "1", "--to", "1"]);
    assert_eq!(code, 4, "{code} {text}");
    assert!(text.contains("n1 is drained"), "{code} {text}");

    // All nodes restart, and the node is still drained. While the others restart, it may have to lead.
    for id in nodes.ids() {
        nodes.stop(id);
        if id == 2 {
            // Groups that n2 led elect another leader first.
            until("a plan that names the lost majority", TIMEOUT, || {
                let plan = kvctl(&endpoints, &["node", "drain", "3", "--dry-run"]);
                plan.contains("group 2 would lose its majority without n3 (down or behind: n2)").then_some(())
            });
        }
        nodes.start_node(id);
        nodes.await_condition(id, "ok");
    }
    nodes.await_serving(TIMEOUT);
    until("a drained node that leads nothing", TIMEOUT, || nodes.led_by(1)?.is_empty().then_some(()));
    let status = kvctl(&endpoints, &["status"]);
    assert!(status.contains("n1 is drained (undo with `kvctl node resume n1`)"), "{status}");

    kvctl(&endpoints, &["node", "resume", "1", "--wait"]);
    assert!(!nodes.led_by(1).unwrap().is_empty());
}

#[test]
fn a_log_that_nobody_reads_holds_up_no_node() {
    let nodes = Nodes::plan(Plan::new(1));
    let mut command = Command::new(tests::binaries().join("kvserver"));
    command.arg("--config").arg(nodes.dir().join("n1/node.toml")).env("KVSERVER_LOG", "trace");
    // The node ends when this test ends, even if the test fails.
    let mut node =
        command.arg("--exit-with-stdin").stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Each node logs more than a pipe can hold.
    for key in ["a", "b", "c"] {
        kvctl(&nodes.endpoints(), &["put", key, "1"]);
    }
    rustix::process::kill_process(Pid::from_child(&node), Signal::TERM).unwrap();
    let status = until("the end of the node", TIMEOUT, || node.try_wait().unwrap());
    assert!(status.success(), "{status}");
    let mut log = Vec::new();
    node.stderr.take().unwrap().read_to_end(&mut log).unwrap();
    // The pipe holds 64 KiB in pages. A page has a gap if the next message didn't fit.
    assert!(log.len() > 32 << 10, "the pipe wasn't full: {} bytes", log.len());
}

#[test]
fn a_demo_whose_output_nobody_reads_ends_on_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let (_reader, mut writer) = std::io::pipe().unwrap();
    // Fills the pipe, so that every writer blocks.
    rustix::fs::fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
    while writer.write(&[b'x'; 4096]).is_ok() {}
    rustix::fs::fcntl_setfl(&writer, OFlags::empty()).unwrap();
    let mut command = Command::new(tests::binaries().join("kvctl"));
    command.args(["demo", "--no-shell", "--nodes", "1", "--base-port", "0", "--data-dir"]).arg(dir.path());
    let errors = writer.try_clone().unwrap();
    let mut demo = command.stdin(Stdio::null()).stdout(writer).stderr(errors).spawn().unwrap();
    until("a demo", TIMEOUT, || dir.path().join("demo.json").exists().then_some(()));
    rustix::process::kill_process(Pid::from_child(&demo), Signal::TERM).unwrap();
    let status = until("the end of the demo", TIMEOUT, || demo.try_wait().unwrap());
    assert!(status.success(), "{status}");
    assert!(!dir.path().join("demo.json").exists(), "{status}");
}

/// Stops all nodes and restarts them with other addresses. `knows(node, other)` tells whether the
/// configuration of `node` contains the new address of `other`, or the old one.
fn move_to(nodes: &mut Nodes, addresses: &[Ipv4Addr], knows: impl Fn(u32, u32) -> bool) {
    let before: Vec<String> = nodes.ids().iter().map(|id| nodes.node(*id).ip.to_string()).collect();
    nodes.ids().into_iter().for_each(|id| nodes.stop(id));
    for (id, address) in nodes.ids().into_iter().zip(addresses) {
        let file = nodes.dir().join(format!("n{id}/node.toml"));
        let text = std::fs::read_to_string(&file).unwrap();
        let moved = |word: &str| {
            let (ip, port) = word.split_once(':')?;
            let other = before.iter().position(|before| before == ip)?;
            (other as u32 + 1 == id || knows(id, other as u32 + 1))
                .then(|| format!("{}:{port}", addresses[other]))
        };
        let parts: Vec<String> =
            text.split('"').map(|word| moved(word).unwrap_or_else(|| word.to_string())).collect();
        std::fs::write(&file, parts.join("\"")).unwrap();
        nodes.node_mut(id).ip = *address;
    }
    nodes.start_all();
}

/// Checks that writes succeed again, and that no node is mistaken for another.
fn assert_goes_on(nodes: &Nodes) {
    nodes.await_serving(TIMEOUT);
    nodes.await_agreement(&nodes.ids());
}

/// Returns addresses that no node of this cluster has used.
fn fresh(nodes: &Nodes) -> Vec<Ipv4Addr> {
    nodes.ids().iter().map(|id| Ipv4Addr::from(nodes.node(*id).ip.to_bits() + 3)).collect()
}

#[test]
#[ignore = "slow: restarts all nodes six times"]
fn all_nodes_get_new_addresses_and_writes_go_on() {
    let mut nodes = Nodes::start(Plan::new(3));
    for _ in 0..3 {
        let addresses = fresh(&nodes);
        move_to(&mut nodes, &addresses, |_, _| true);
        assert_goes_on(&nodes);
        // Each node gets the previous address of the next one.
        let swapped = [addresses[1], addresses[2], addresses[0]];
        move_to(&mut nodes, &swapped, |_, _| true);
        assert_goes_on(&nodes);
    }
}

#[test]
#[ignore = "slow: restarts all nodes twice"]
fn one_right_address_between_two_nodes_is_enough() {
    let mut nodes = Nodes::start(Plan::new(3));
    let addresses = fresh(&nodes);
    move_to(&mut nodes, &addresses, |node, other| node < other);
    assert_goes_on(&nodes);
    // Any two of the nodes must be able to communicate.
    for away in nodes.ids() {
        nodes.stop(away);
        kvctl(&nodes.endpoints(), &["put", "a", "2"]);
        nodes.start_node(away);
        nodes.await_condition(away, "ok");
    }
}
