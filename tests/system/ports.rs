//! Tests what a node says about itself when clients can't use it, with real processes.

use std::fs;
use std::process::Command;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use tests::kvctl;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};

fn readyz(nodes: &Nodes, id: u32) -> String {
    tests::page(&format!("{}:7300", nodes.node(id).ip), "/readyz", "")
}

fn await_unready(nodes: &Nodes, id: u32, reason: &str) {
    let page = until(reason, TIMEOUT, || Some(readyz(nodes, id)).filter(|page| page.contains(reason)));
    assert!(page.starts_with("HTTP/1.1 503"), "{page}");
}

#[test]
fn an_expired_certificate_fails_the_check_and_the_probe_and_is_logged() {
    let dir = tempfile::tempdir().unwrap();
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name).display().to_string());
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new(["elsewhere.example".to_string()]).unwrap();
    params.not_after = date_time_ymd(2021, 1, 1);
    fs::write(&cert, params.self_signed(&pair).unwrap().pem()).unwrap();
    fs::write(&key, pair.serialize_pem()).unwrap();
    let expired = "the certificate expired on Fri, 01 Jan 2021";

    let mut nodes = Nodes::plan(Plan::new(1));
    let file = nodes.dir().join("n1/node.toml");
    let config = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{config}[tls]\ncert = {cert:?}\nkey = {key:?}\npeers = 'off'\n")).unwrap();
    let mut check = Command::new(tests::binaries().join("kvserver"));
    let checked = check.args(["config", "check"]).arg(&file).output().unwrap();
    let message = String::from_utf8_lossy(&checked.stderr);
    assert_eq!(checked.status.code(), Some(1), "{message}");
    assert!(message.contains(expired), "{message}");

    // The node still starts, because the other nodes need its votes.
    nodes.start_node(1);
    await_unready(&nodes, 1, expired);
    let lacks_name = format!("the certificate lacks {}", nodes.node(1).ip);
    until("warnings in the log", TIMEOUT, || {
        let log = nodes.node(1).log();
        let is_warned = |part: &str| log.lines().any(|line| line.contains("WARN") && line.contains(part));
        (is_warned(expired) && is_warned(&lacks_name)).then_some(())
    });
}

#[test]
#[ignore = "slow: removes a node"]
fn a_removed_node_isnt_ready_but_a_spare_one_is() {
    let mut nodes = Nodes::start(Plan { groups: 1, ..Plan::new(3) });
    let spare = nodes.add_registered_node();
    until("the spare node is ready", TIMEOUT, || {
        readyz(&nodes, spare).starts_with("HTTP/1.1 200").then_some(())
    });
    kvctl(&nodes.endpoints(), &["node", "replace", "3", "--with", "4", "--wait"]);
    await_unready(&nodes, 3, "this node was removed from the cluster");
    nodes.stop(3);
    nodes.start_node(3);
    await_unready(&nodes, 3, "this node was removed from the cluster");
}

#[test]
fn a_joining_node_gets_ready_though_its_file_lists_only_a_follower() {
    let mut nodes = Nodes::start(Plan { groups: 1, ..Plan::new(3) }.with("--spread_leaders=false"));
    let id = nodes.add_node_that_lists(&[nodes.await_leader(0) % 3 + 1]);
    until("the node registers", TIMEOUT, || {
        kvctl(&nodes.endpoints(), &["-o", "json", "node", "list"])
            .contains(&format!("\"id\":{id},"))
            .then_some(())
    });
    until("the node is ready", TIMEOUT, || readyz(&nodes, id).starts_with("HTTP/1.1 200").then_some(()));
}

#[test]
fn an_endpoint_with_the_http_or_peer_port_is_named() {
    let nodes = Nodes::start(Plan::new(1));
    for (port, hint) in [(7300, "answers like an HTTP port"), (7200, "answers like a peer port")] {
        let endpoint = format!("{}:{port}", nodes.node(1).ip);
        for command in [&["get", "a"][..], &["status"]] {
            let line = [&["-e", &endpoint, "--timeout", "200ms"], command].concat();
            until(hint, TIMEOUT, || tests::stderr(&tests::kvctl_alone(&line)).contains(hint).then_some(()));
        }
    }
}
