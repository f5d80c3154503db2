//! Opens what earlier releases stored: data directories, a backup, a watch cursor and a recording.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tests::nodes::{TIMEOUT, until};
use tests::released::{self, Data, Release};

use super::{Running, first_line_with};

/// The nodes of a release's data, started with the programs of this build.
struct Cluster {
    _nodes: Running,
    data: Data,
    /// The data contains the addresses of its cluster, so only one such cluster can run on a machine at a time.
    _lock: fs::File,
}

impl Cluster {
    fn start(release: Release) -> Cluster {
        let data = release.data();
        let lock = fs::File::create(std::env::temp_dir().join("synod-released-data.lock")).unwrap();
        lock.lock().unwrap();
        let mut nodes = Running(Vec::new());
        for home in &data.nodes {
            let mut command = Command::new(tests::binaries().join("kvserver"));
            command.args(["--config", "node.toml"]).current_dir(home).stdin(Stdio::null());
            nodes.0.push(command.env("KVSERVER_LOG", "error").spawn().unwrap());
        }
        let cluster = Cluster { _nodes: nodes, data, _lock: lock };
        until("the cluster serves", TIMEOUT, || {
            cluster.command(&["get", "n"]).output().unwrap().status.success().then_some(())
        });
        cluster
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let endpoints = "127.0.0.1:27401,127.0.0.1:27402";
        kvctl(self.data.dir.path(), &[&["--endpoints", endpoints], arguments].concat())
    }

    fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_slice(&stdout(self.command(&[&["-o", "json"], arguments].concat()))).unwrap()
    }

    /// Compares all records and configurations with those that the release reported, and writes a key.
    fn assert_whole(&self) {
        assert_eq!(sha256(&stdout(self.command(&["export", "--format", "tsv"]))), self.data.export_sha256);
        let history = self.json(&["config", "history"]);
        let change = |config: &Value| format!("{} {}", config["config"], config["change"].as_str().unwrap());
        let changes: Vec<String> = history["configs"].as_array().unwrap().iter().map(change).collect();
        assert_eq!(changes, self.data.history);
        assert_eq!(self.json(&["incr", "n", "1"])["value"], 8);
    }
}

fn kvctl(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(tests::binaries().join("kvctl"));
    command.args(arguments).current_dir(dir).env_remove("KVCTL_DEMO").env("KVCTL_TIMEOUT", "30s");
    command.envs([tests::NODE_TIMEOUT]).stdin(Stdio::null());
    command
}

fn stdout(mut command: Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn data_of_0_1_opens_whole() {
    Cluster::start(released::V0_1).assert_whole();
}

#[test]
fn data_of_0_2_opens_whole_and_its_cursor_continues() {
    let cluster = Cluster::start(released::V0_2);
    cluster.assert_whole();
    assert!(cluster.json(&["ttl", "expires2"])["ttl_ms"].as_u64().unwrap() > 10_000_000);
    let members = String::from_utf8(stdout(cluster.command(&["member", "list"]))).unwrap();
    assert!(members.contains("n1 n2 n4") && !members.contains("n3 "), "{members}");

    stdout(cluster.command(&["put", "w/3", "three"]));
    let mut watch = cluster.command(&["-o", "json", "watch", "w/", "--from", "@w.cursor"]);
    // A resync would report the key as `exists`.
    let event: Value = serde_json::from_str(&first_line_with("w/3", &mut watch)).unwrap();
    assert_eq!((&event["kind"], &event["value"]), (&"put".into(), &"three".into()), "{event}");
}

#[test]
fn a_backup_of_0_2_restores_the_same_records() {
    let data = released::V0_2.data();
    stdout(kvctl(data.dir.path(), &["backup", "verify", "all.backup"]));
    let demo = ["demo", "--nodes", "1", "--base-port", "0", "--no-console", "--restore", "all.backup"];
    let export = stdout(kvctl(data.dir.path(), &[&demo[..], &["--exec", "export --format tsv"]].concat()));
    assert_eq!(sha256(&export), data.export_sha256);
}

#[test]
fn a_recording_of_0_2_opens_with_all_its_events() {
    let data = released::V0_2.data();
    let text = fs::read_to_string(data.dir.path().join("recording.jsonl")).unwrap();
    let (_head, events) = views::recording::read(text.as_bytes()).unwrap();
    assert_eq!(events.len(), text.lines().count() - 1);
    let mut console = kvctl(data.dir.path(), &["-o", "json", "console", "recording.jsonl", "--port", "0"]);
    first_line_with("http://", &mut console);
}
