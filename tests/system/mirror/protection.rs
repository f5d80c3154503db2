//! A mirror finds the one open node of a secondary, and keeps data on loopback away from an open network.

use std::fs;

use tests::mirror::Mirror;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::{kvctl, stderr};

use super::{between, single};

fn edit_file(nodes: &Nodes, id: u32, edit: impl FnOnce(String) -> String) {
    let file = nodes.node(id).data().with_file_name("node.toml");
    fs::write(&file, edit(fs::read_to_string(&file).unwrap())).unwrap();
}

/// Restarts a node with these variables.
fn restart(nodes: &mut Nodes, id: u32, variables: &[&str]) {
    nodes.kill(&[id]);
    nodes.node_mut(id).within = ["env"].iter().chain(variables).map(|word| (*word).to_owned()).collect();
    nodes.start_node(id);
}

/// A node that is still starting counts as down, so the refusal may need several attempts.
fn await_refusal(mirror: &Mirror, reason: &str) {
    until(reason, TIMEOUT, || {
        let output = mirror.command("verify").output().unwrap();
        let said = stderr(&output) + &String::from_utf8_lossy(&output.stdout);
        (said.contains("LESS_PROTECTED") && said.contains(reason)).then_some(())
    });
}

/// Starts a cluster with TLS and users. Returns it, and the lines of its administrator for a mirror's file.
fn secured(size: u32) -> (Nodes, String) {
    let mut nodes = Nodes::plan(Plan::new(size).with_long_leases());
    let dir = nodes.dir().display().to_string();
    fs::write(nodes.dir().join("access.toml"), "users.admin.roles = ['admin']").unwrap();
    for id in nodes.ids() {
        let tls =
            format!("tls = {{ cert = '{dir}/n{id}.pem', key = '{dir}/n{id}.key', ca = '{dir}/ca.pem' }}");
        edit_file(&nodes, id, |text| {
            format!("cluster_name = 'prod'\nauth.file = '{dir}/access.toml'\n{tls}\n{text}")
        });
    }
    kvctl(
        &nodes.endpoints(),
        &["certs", "create", "--config", &format!("{dir}/n1/node.toml"), "--dir", &dir],
    );
    nodes.start_all();
    let line =
        format!("--cacert {dir}/ca.pem --cert {dir}/admin.pem --key {dir}/admin.key health --wait 60s");
    kvctl(&nodes.endpoints(), &Vec::from_iter(line.split(' ')));
    (nodes, format!("cacert = '{dir}/ca.pem'\ncert = '{dir}/admin.pem'\nkey = '{dir}/admin.key'"))
}

#[test]
fn a_node_without_tls_stops_a_mirror_and_a_dead_one_does_not() {
    let (source, source_lines) = secured(1);
    let (mut target, target_lines) = secured(3);
    let mirror =
        between(&source, &target).with_line("[source]", &source_lines).with_line("[target]", &target_lines);
    target.kill(&[3]);
    drop(mirror.start());
    restart(&mut target, 3, &["KVSERVER_TLS__CLIENTS=off"]);
    await_refusal(&mirror, "its tls.clients");
    restart(&mut target, 3, &["KVSERVER_TLS__CLIENTS=off", "KVSERVER_AUTH__FILE="]);
    await_refusal(&mirror, "callers without credentials");

    // These nodes require TLS, but don't know the mirror's user.
    let others = target.dir().join("others.toml");
    let variable = format!("KVSERVER_AUTH__FILE={}", others.display());
    fs::write(&others, "users.anonymous.roles = ['admin']").unwrap();
    restart(&mut target, 3, &[&variable]);
    await_refusal(&mirror, "callers without credentials");
    fs::write(&others, "users.other.roles = ['admin']").unwrap();
    restart(&mut target, 3, &[&variable]);
    let http = format!("{}:7300", target.node(3).ip);
    until("node 3 is ready", TIMEOUT, || tests::page(&http, "/readyz", "").contains(" 200 ").then_some(()));
    let output = mirror.command("verify").output().unwrap();
    assert!(!format!("{output:?}").contains("LESS_PROTECTED"), "{output:?}");
}

#[test]
fn an_open_node_without_replicas_stops_a_mirror() {
    let mut source = single();
    let mut target = single();
    drop(between(&source, &target).start());
    target.add_registered_node();
    let token = source.dir().join("token").display().to_string();
    fs::write(&token, "the-token-of-both-clusters").unwrap();
    for nodes in [&mut source, &mut target] {
        restart(nodes, 1, &[&format!("KVSERVER_AUTH__TOKEN_FILE={token}")]);
    }
    let line = format!("token_file = {token:?}");
    let mirror = Mirror::new(&source.endpoints(), &[target.endpoint(1)]);
    await_refusal(
        &mirror.with_line("[source]", &line).with_line("[target]", &line),
        "callers without credentials",
    );
}

#[test]
fn data_on_loopback_goes_to_no_cluster_that_is_open_to_the_network() {
    let source = single();
    let mut target =
        Nodes::plan(Plan::new(1).with("--tls.peers=off").with("--tls.clients=off").with("--tls.http=off"));
    // A node takes this number for a host name, but the resolver turns it into the loopback address.
    let ip = target.node(1).ip;
    edit_file(&target, 1, |text| text.replacen(&ip.to_string(), &ip.to_bits().to_string(), 3));
    target.start_all();
    kvctl(&target.endpoints(), &["scan", ""]);
    let said = between(&source, &target).refused("run", "LESS_PROTECTED");
    assert!(said.contains("serves only loopback"), "{said}");
    drop(between(&target, &source).start());
}
