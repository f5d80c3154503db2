//! Opens what earlier releases stored: data directories, backups, watch cursors, recordings, usage samples, and the
//! progress of an import.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tests::nodes::{TIMEOUT, until};
use tests::released::{self, Data, Release};

use super::{Process, first_line_with};

/// The releases whose data has a backup and a recording.
const WITH_BACKUPS: [Release; 5] =
    [released::V0_2, released::V0_3, released::V0_4, released::V0_5, released::V0_6];
/// The releases that have usage samples and a service.
const WITH_SERVICES: [Release; 4] = [released::V0_3, released::V0_4, released::V0_5, released::V0_6];

/// The nodes of a release's data, started with the programs of this build.
struct Cluster {
    _nodes: Vec<Process>,
    data: Data,
    _lock: fs::File,
}

impl Cluster {
    fn start(release: Release) -> Cluster {
        let data = release.data();
        let lock = lock_addresses("data");
        let mut nodes = Vec::new();
        let secondary = Some(data.dir.path().join("m1")).filter(|home| home.exists());
        for home in data.nodes.iter().chain(&secondary) {
            let mut command = Command::new(tests::binaries().join("kvserver"));
            command.args(["--config", "node.toml"]).current_dir(home).stdin(Stdio::null());
            nodes.push(Process(command.env("KVSERVER_LOG", "error").spawn().unwrap()));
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
        assert_eq!(
            sha256(&stdout(self.command(&["export", "--format", "tsv", "--no-ttls"]))),
            self.data.export_sha256
        );
        let history = self.json(&["config", "history"]);
        let change = |config: &Value| format!("{} {}", config["config"], config["change"].as_str().unwrap());
        let changes: Vec<String> = history["configs"].as_array().unwrap().iter().map(change).collect();
        assert_eq!(changes, self.data.history);
        assert_eq!(self.json(&["incr", "n", "1"])["value"], 8);
    }

    /// Checks the times to live, the members and the watch cursor, which the data has from 0.2.0 on.
    fn assert_cursor_continues(&self) {
        assert!(self.json(&["ttl", "expires2"])["ttl_ms"].as_u64().unwrap() > 10_000_000);
        let members = String::from_utf8(stdout(self.command(&["member", "list"]))).unwrap();
        assert!(members.contains("n1 n2 n4"), "{members}");
        assert!(!members.contains("n3 "), "{members}");

        stdout(self.command(&["put", "w/3", "three"]));
        let mut watch = self.command(&["-o", "json", "watch", "w/", "--from", "@w.cursor"]);
        // A resync would report the key as `exists`.
        let event: Value = serde_json::from_str(&first_line_with("w/3", &mut watch)).unwrap();
        assert_eq!((&event["kind"], &event["value"]), (&"put".into(), &"three".into()), "{event}");
    }

    /// Checks the full tenant, which the data has from 0.3.0 on.
    fn assert_tenant_is_limited(&self) {
        assert_eq!(self.command(&["put", "shop/c", "3"]).output().unwrap().status.code(), Some(8));
        let shop = &self.json(&["tenant", "list"])["tenants"][0];
        let settings = ["tenant", "prefix", "max_keys", "max_bytes", "write_rate"].map(|key| &shop[key]);
        assert_eq!(json!(settings), json!(["shop", "shop/", 2, 1 << 30, 5000]));
    }

    /// Runs `kvmirror` with the file of the data's mirror.
    fn kvmirror(&self, arguments: &[&str]) {
        let dir = self.data.dir.path();
        let settings = fs::read_to_string(dir.join("mirror.toml")).unwrap();
        let file = dir.join("patient.toml");
        fs::write(&file, format!("timeout = '30s'\n{settings}")).unwrap();
        let mut command = Command::new(tests::binaries().join("kvmirror"));
        command.args(arguments).arg(file);
        stdout(command);
    }

    fn assert_mirror_switches_over(&self) {
        let records = stdout(self.command(&["export", "--format", "tsv", "--no-ttls"]));
        self.kvmirror(&["switchover", "--to", "target", "--max-pause", "40s"]);
        let export = ["--endpoints", "127.0.0.1:27451", "export", "--format", "tsv", "--no-ttls"];
        assert!(stdout(kvctl(self.data.dir.path(), &export)) == records);
    }

    /// Runs a subcommand of `kvctl upgrade`. Returns the hold, the formats in use, and the release to go back to.
    fn upgrade(&self, command: &str) -> Value {
        let status = self.json(&["upgrade", command]);
        assert_eq!(status["can_go_back"], true, "{status}");
        json!([status["held"], status["formats_in_use"], status["previous_release"]])
    }

    /// The version of each node's identity file. Version 2 has a mark.
    fn identity_versions(&self) -> Vec<u16> {
        let files = self.data.nodes.iter().map(|home| fs::read(home.join("data/identity")).unwrap());
        files.map(|bytes| u16::from_le_bytes([bytes[8], bytes[9]])).collect()
    }

    /// Continues an import of 3,000 records, which must write `count` of them, from `first` on. The others aren't in
    /// this data, so each one that is written again shows.
    fn assert_import_continues(&self, release: Release, count: usize, first: &str) {
        let records: String = (0..3000).map(|number| format!("import/{number:04}\t{number}\n")).collect();
        let dir = self.data.dir.path();
        fs::write(dir.join("records.tsv"), records).unwrap();
        fs::copy(release.file("import-progress.json"), dir.join("records.tsv.kvctl-import")).unwrap();
        stdout(self.command(&["import", "records.tsv"]));
        let keys = String::from_utf8(stdout(self.command(&["scan", "import/", "--keys-only"]))).unwrap();
        assert_eq!((keys.lines().count(), keys.lines().next()), (count, Some(first)));
    }
}

/// The data contains the addresses of its cluster, so only one such cluster can run on a machine at a time.
fn lock_addresses(name: &str) -> fs::File {
    let lock = fs::File::create(std::env::temp_dir().join(format!("synod-released-{name}.lock"))).unwrap();
    lock.lock().unwrap();
    lock
}

fn kvctl(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = tests::kvctl_command(arguments);
    command.current_dir(dir).env("KVCTL_TIMEOUT", "30s");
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
    cluster.assert_cursor_continues();
}

#[test]
fn data_of_0_3_opens_whole_with_its_tenant_its_import_and_its_mirror() {
    let cluster = Cluster::start(released::V0_3);
    cluster.assert_whole();
    cluster.assert_cursor_continues();
    cluster.assert_tenant_is_limited();
    cluster.assert_import_continues(released::V0_3, 1784, "import/1126");
    cluster.assert_mirror_switches_over();
}

#[test]
fn data_of_0_4_opens_whole_and_its_import_continues_after_a_failover() {
    let cluster = Cluster::start(released::V0_4);
    cluster.assert_whole();
    cluster.assert_cursor_continues();
    cluster.assert_tenant_is_limited();
    cluster.assert_mirror_switches_over();
    // Only the timeline after a failover makes an import write version 5 of its file.
    cluster.kvmirror(&["failover", "--to", "source", "--accept-loss"]);
    cluster.assert_import_continues(released::V0_4, 1836, "import/1148");
}

#[test]
fn data_of_0_5_opens_whole_although_its_hold_keeps_formats_10() {
    let cluster = Cluster::start(released::V0_5);
    cluster.assert_whole();
    cluster.assert_cursor_continues();
    cluster.assert_tenant_is_limited();
    cluster.json(&["swap", "n", "m"]);
    cluster.assert_mirror_switches_over();
    cluster.kvmirror(&["switchover", "--to", "source", "--max-pause", "40s"]);
    // The hold stays, but reaches back only one release.
    assert_eq!(cluster.upgrade("status"), json!([true, 12, "0.6.0"]));
    until("all directories are marked", TIMEOUT, || (cluster.identity_versions() == [2; 3]).then_some(()));
}

#[test]
fn data_of_0_6_opens_whole_and_begins_formats_13() {
    let cluster = Cluster::start(released::V0_6);
    cluster.assert_whole();
    cluster.assert_cursor_continues();
    cluster.assert_tenant_is_limited();
    cluster.assert_mirror_switches_over();
    cluster.kvmirror(&["switchover", "--to", "source", "--max-pause", "40s"]);
    until("the new formats begin", TIMEOUT, || {
        (cluster.json(&["upgrade", "status"])["formats_in_use"] == 13).then_some(())
    });
    assert_eq!(cluster.json(&["upgrade", "status"])["can_go_back"], false);
    assert_eq!(cluster.identity_versions(), [2; 3]);
}

/// A node starts without a table that it can't read, so only its log shows that.
#[test]
fn the_saved_routing_table_of_0_6_is_read() {
    const WARNING: &str = "failed to read the saved routing table";
    let data = released::V0_6.data();
    let _lock = lock_addresses("data");
    let home = data.dir.path().join("n4");
    let log_of_a_start = || {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = Command::new(tests::binaries().join("kvserver"));
        command.args(["--config", "node.toml"]).current_dir(&home).stdin(Stdio::null());
        let mut node =
            Process(command.env("KVSERVER_LOG", "warn").stderr(log.reopen().unwrap()).spawn().unwrap());
        // The node answers this request only after it has read the table.
        until("the node has started", TIMEOUT, || {
            tests::page("127.0.0.1:27424", "/metrics", "").contains(" 200 ").then_some(())
        });
        // Unlike a kill, this lets the node write its whole log.
        kill_process(Pid::from_child(&node.0), Signal::TERM).unwrap();
        until("the node ends", TIMEOUT, || node.0.try_wait().unwrap());
        log
    };
    let intact = fs::read_to_string(log_of_a_start()).unwrap();
    assert!(!intact.contains(WARNING), "{intact}");

    fs::write(home.join("data/routing"), "damaged").unwrap();
    let damaged = fs::read_to_string(log_of_a_start()).unwrap();
    assert!(damaged.contains(WARNING), "{damaged}");
}

#[test]
fn released_usage_samples_give_the_same_report() {
    for data in WITH_SERVICES.map(Release::data) {
        let report = stdout(kvctl(data.dir.path(), &["-o", "json", "usage", "--from", "samples"]));
        let report: Value = serde_json::from_slice(&report).unwrap();
        let places = ["/samples", "/groups/0/keys", "/groups/1/bytes", "/nodes/2/node", "/advice/0/subject"];
        let figures = places.map(|place| report.pointer(place));
        assert_eq!(json!(figures), json!([2, 1519, 1_044_467, 4, "shop"]));
    }
}

#[test]
fn released_services_have_all_their_jobs() {
    for release in WITH_SERVICES {
        assert_has_all_jobs(release);
    }
}

fn assert_has_all_jobs(release: Release) {
    let dir = release.unpack("service-data.tar.xz");
    let _lock = lock_addresses("service");
    let job_queue = |line: &str| {
        let mut command = Command::new(tests::binaries().join("job-queue"));
        command.args(line.split(' ')).current_dir(&dir).stdin(Stdio::null());
        command
    };
    let _node = Process(job_queue("run --config node.toml").env("JOB_QUEUE_LOG", "error").spawn().unwrap());
    let pop = || -> Option<String> {
        serde_json::from_slice(&stdout(job_queue("execute pop -e 127.0.0.1:27501 --timeout 60s"))).unwrap()
    };
    for number in 11..=60 {
        assert!(pop().unwrap().starts_with(&format!("job {number} x")), "job {number}");
    }
    assert_eq!(pop(), None);
}

#[test]
fn released_backups_restore_the_same_records() {
    for data in WITH_BACKUPS.map(Release::data) {
        stdout(kvctl(data.dir.path(), &["backup", "verify", "all.backup"]));
        let demo = ["demo", "--nodes", "1", "--base-port", "0", "--no-console", "--restore", "all.backup"];
        let export = stdout(kvctl(
            data.dir.path(),
            &[&demo[..], &["--exec", "export --format tsv --no-ttls"]].concat(),
        ));
        assert_eq!(sha256(&export), data.export_sha256);
    }
}

#[test]
fn released_recordings_open_with_all_their_events() {
    for data in WITH_BACKUPS.map(Release::data) {
        let text = fs::read_to_string(data.dir.path().join("recording.jsonl")).unwrap();
        let (_head, events) = views::recording::read(text.as_bytes()).unwrap();
        assert_eq!(events.len(), text.lines().count() - 1);
        let mut console =
            kvctl(data.dir.path(), &["-o", "json", "console", "recording.jsonl", "--port", "0"]);
        first_line_with("http://", &mut console);
    }
}
