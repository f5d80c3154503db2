//! Tests that a node gives nothing to strangers by default: neither through its ports nor through its files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::{Demo, kvctl, stderr};

fn config_file(nodes: &Nodes) -> PathBuf {
    nodes.dir().join("n1/node.toml")
}

/// Puts lines at the top of the node's file. Returns the text that it had.
fn prepend(nodes: &Nodes, lines: &str) -> String {
    let before = fs::read_to_string(config_file(nodes)).unwrap();
    fs::write(config_file(nodes), format!("{lines}\n{before}")).unwrap();
    before
}

fn kvserver(nodes: &Nodes, words: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(tests::binaries().join("kvserver"));
    command.args(words).arg(config_file(nodes)).envs(variables.iter().copied()).output().unwrap()
}

/// Asserts that the check and a start give the same refusal. Returns the lines that it asks for.
fn refusal(nodes: &Nodes) -> Vec<String> {
    let checked = kvserver(nodes, &["config", "check"], &[]);
    assert_eq!(checked.status.code(), Some(2), "{}", stderr(&checked));
    let started = kvserver(nodes, &["--exit-with-stdin", "--config"], &[]);
    assert_eq!(started.status.code(), Some(2), "{}", stderr(&started));
    assert_eq!(stderr(&started), stderr(&checked));
    stderr(&checked).lines().filter(|line| line.starts_with("  tls.")).map(str::to_owned).collect()
}

fn without_comments(lines: &[String]) -> Vec<&str> {
    lines.iter().map(|line| line.split('#').next().unwrap().trim()).collect()
}

/// Creates certificates and users, and configures them without any mode. Returns the flags of the administrator.
fn secure(nodes: &Nodes) -> String {
    let dir = nodes.dir().display();
    fs::write(nodes.dir().join("access.toml"), "users.admin.roles = ['admin']").unwrap();
    let tls = format!("tls.cert = '{dir}/n1.pem'\ntls.key = '{dir}/n1.key'\ntls.ca = '{dir}/ca.pem'");
    prepend(nodes, &format!("cluster_name = 'prod'\nauth.file = '{dir}/access.toml'\n{tls}"));
    let file = config_file(nodes).display().to_string();
    kvctl(&nodes.endpoints(), &["certs", "create", "--config", &file, "--dir", &dir.to_string()]);
    format!("--cacert {dir}/ca.pem --cert {dir}/admin.pem --key {dir}/admin.key")
}

/// The modes of the ports for peers, clients and HTTP.
fn modes(nodes: &Nodes, flags: &str) -> [Value; 3] {
    let run =
        |command: &str| kvctl(&nodes.endpoints(), &Vec::from_iter(format!("{flags} {command}").split(' ')));
    run("health --wait 60s");
    let status: Value = serde_json::from_str(&run("-o json status")).unwrap();
    ["peers", "clients", "http"].map(|port| status["nodes"][0]["security"][port]["mode"].clone())
}

#[test]
fn a_node_beyond_loopback_starts_only_with_the_lines_that_it_asks_for() {
    let mut nodes = Nodes::plan(Plan::new(1));
    // A node takes this number for a host name, but the resolver turns it into the loopback address.
    let ip = nodes.node(1).ip;
    let text = fs::read_to_string(config_file(&nodes)).unwrap();
    fs::write(config_file(&nodes), text.replacen(&ip.to_string(), &ip.to_bits().to_string(), 3)).unwrap();
    let lines = refusal(&nodes);
    assert_eq!(
        without_comments(&lines),
        ["tls.peers = \"off\"", "tls.clients = \"off\"", "tls.http = \"off\""]
    );
    let variables = [("KVSERVER_TLS__PEERS", "off"), ("KVSERVER_TLS__HTTP", "off")];
    assert!(kvserver(&nodes, &["config", "check", "--tls.clients=off"], &variables).status.success());

    let without_lines = prepend(&nodes, &lines.join("\n"));
    nodes.start_node(1);
    kvctl(&nodes.endpoints(), &["put", "k", "v"]);
    fs::write(config_file(&nodes), without_lines).unwrap();
    until("a refused reload", TIMEOUT, || {
        kvctl(&nodes.endpoints(), &["-o", "json", "status"]).contains("needs your decision").then_some(())
    });
}

#[test]
fn a_new_node_with_a_certificate_requires_tls_on_all_ports_and_restarts() {
    let mut nodes = Nodes::plan(Plan::new(1));
    let admin = secure(&nodes);
    for _start in 0..2 {
        assert!(kvserver(&nodes, &["config", "check"], &[]).status.success());
        nodes.start_node(1);
        assert_eq!(modes(&nodes, &admin), ["require"; 3]);
        nodes.kill(&[1]);
    }
}

#[test]
fn a_node_that_has_run_before_changes_no_mode_by_default() {
    let mut nodes = Nodes::start(Plan::new(1));
    nodes.stop(1);
    let admin = secure(&nodes);
    let lines = refusal(&nodes);
    prepend(&nodes, &lines.join("\n"));
    nodes.start_node(1);
    assert_eq!(modes(&nodes, &admin), ["off", "require", "off"]);
}

/// The entries below a directory that other users have permissions for.
fn open_entries(dir: &Path) -> Vec<PathBuf> {
    let mut open = Vec::new();
    // A running node deletes files.
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        open.extend(open_entries(&path));
        if path.metadata().is_ok_and(|found| found.permissions().mode() & 0o077 != 0) {
            open.push(path);
        }
    }
    open
}

#[test]
fn a_node_keeps_its_files_private_whatever_the_umask_and_an_older_release_did() {
    let mut nodes = Nodes::plan(Plan::new(1).with("--limits.checkpoint_log=1MiB"));
    let data = nodes.node(1).data();
    fs::create_dir_all(&data).unwrap();
    nodes.node_mut(1).within = ["sh", "-c", "umask 0; exec \"$@\"", "sh"].map(str::to_owned).to_vec();
    nodes.start_node(1);
    let value = "x".repeat(100_000);
    until("a checkpoint", TIMEOUT, || {
        kvctl(&nodes.endpoints(), &["put", "k", &value]);
        data.join("CURRENT").exists().then_some(())
    });
    nodes.stop(1);
    assert_eq!(open_entries(&data), [] as [PathBuf; 0]);

    tests::stdout(Command::new("chmod").args(["-R", "go+rX"]).arg(&data));
    nodes.start_node(1);
    assert_eq!(kvctl(&nodes.endpoints(), &["get", "k"]).trim_end(), value);
    nodes.stop(1);
    assert_eq!(open_entries(&data), [] as [PathBuf; 0]);
    assert_eq!(data.metadata().unwrap().permissions().mode() & 0o777, 0o700, "it knows all its entries");
}

#[test]
fn the_files_of_a_demo_are_private() {
    let demo = Demo::start(&["--nodes", "1"]);
    let mut open = open_entries(demo.dir());
    // The test has created this file.
    open.retain(|path| !path.ends_with("demo.log"));
    assert_eq!(open, [] as [PathBuf; 0]);
}
