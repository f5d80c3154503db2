//! `kvserver salvage` on the data directories of real nodes, after the others were lost for good.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::{binaries, kvctl_alone, released};

/// Starts a cluster. None of these tests needs a quick failover, so long timeouts let them pass on a busy
/// machine, too.
fn cluster(nodes: u32) -> Nodes {
    let settings =
        ["lease=8s", "check-quorum=8s", "election-min=8s", "election-max=12s", "prepare=20s", "transfer=8s"];
    let plan = settings.iter().fold(Plan::new(nodes), |plan, it| plan.with(&format!("--timing.{it}")));
    let mut nodes = Nodes::plan(plan.with("--limits.checkpoint-log=1MiB"));
    nodes.start_all();
    nodes.await_serving(4 * TIMEOUT);
    nodes
}

/// Runs `kvctl` against these nodes and returns its stdout.
fn kvctl(nodes: &Nodes, arguments: &[&str]) -> String {
    let endpoints = nodes.endpoints().join(",");
    tests::stdout(tests::kvctl_command(&["--timeout", "240s", "-e", &endpoints]).args(arguments))
}

/// Runs `kvserver salvage` on these directories.
fn salvage(dirs: &[PathBuf]) -> Output {
    let mut command = Command::new(binaries().join("kvserver"));
    command.arg("salvage").args(dirs).arg("--data-will-be-lost").output().unwrap()
}

/// Returns the records and the report.
fn salvaged(dirs: &[PathBuf]) -> (String, String) {
    let output = salvage(dirs);
    let report = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{:?}\n{report}", output.status);
    (String::from_utf8(output.stdout).unwrap(), report)
}

fn refused(output: &Output, code: i32, part: &str) {
    let report = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{:?}\n{report}", output.status);
    assert!(report.contains(part), "{:?}\n{report}", output.status);
    assert_eq!(output.stdout, b"");
}

/// Everything below a directory: the contents of each file, and all that shows a change.
fn files(dir: &Path, found: &mut BTreeMap<PathBuf, (Vec<u8>, [i64; 6])>) {
    let state = |path: &Path| {
        let data = fs::metadata(path).unwrap();
        let inode = data.ino().cast_signed();
        [data.mtime(), data.mtime_nsec(), data.ctime(), data.ctime_nsec(), i64::from(data.mode()), inode]
    };
    found.insert(dir.to_path_buf(), (Vec::new(), state(dir)));
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files(&path, found);
        } else {
            found.insert(path.clone(), (fs::read(&path).unwrap(), state(&path)));
        }
    }
}

fn snapshot(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, [i64; 6])> {
    let mut found = BTreeMap::new();
    files(dir, &mut found);
    found
}

#[test]
#[ignore = "slow: fills a cluster and starts another"]
fn the_last_of_three_nodes_brings_its_records_to_a_new_cluster() {
    let mut old = cluster(3);
    let records = old.dir().join("records");
    let line = |n: u32| format!("{{\"key\":\"key-{n}\",\"value\":\"{}\"}}\n", "v".repeat(n as usize * 20));
    let lines: String = (0..600).map(line).collect();
    fs::write(&records, lines + "{\"key\":{\"b64\":\"/w==\"},\"value\":\"\"}\n").unwrap();
    kvctl(&old, &["import", records.to_str().unwrap()]);
    let dirs: Vec<PathBuf> = old.ids().into_iter().map(|id| old.node(id).data()).collect();
    until("a checkpoint", TIMEOUT, || dirs[2].join("CURRENT").exists().then_some(()));
    // Moves a part of the shards.
    kvctl(&old, &["group", "join", "3", "1", "2", "3", "--wait"]);
    kvctl(&old, &["mput", "key-1=after", "key-2=the", "key-3=move"]);
    old.await_agreement(&[1, 2, 3]);
    let expected = kvctl(&old, &["export"]);
    // `Nodes` has written a few keys of its own.
    assert!(expected.lines().count() >= 601);

    refused(&salvage(&dirs[2..]), 4, "is in use");
    old.kill(&[1, 2, 3]);
    let before = snapshot(&dirs[2]);
    let (found, report) = salvaged(&dirs[2..]);
    assert!(found == expected, "{report}");
    assert!(report.contains("nobody can say how many"), "{report}");
    assert!(!report.contains("no copy"), "{report}");
    assert!(snapshot(&dirs[2]) == before, "a file has changed");

    // Two of three are a majority.
    let (found, report) = salvaged(&dirs[..2]);
    assert_eq!(found, expected, "{report}");
    assert!(report.contains("without any loss"), "{report}");

    let dump = old.dir().join("dump");
    fs::write(&dump, salvaged(&dirs[2..]).0).unwrap();
    let new = cluster(1);
    kvctl(&new, &["import", dump.to_str().unwrap()]);
    assert!(kvctl(&new, &["export"]) == expected);
}

/// Returns a key that belongs to the group.
fn key_of(nodes: &Nodes, group: u64) -> String {
    let keys: Vec<String> = (0..30).map(|n| format!("k{n}")).collect();
    let arguments: Vec<&str> =
        ["-o", "json", "locate"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let found: Value = serde_json::from_str(&kvctl(nodes, &arguments)).unwrap();
    let places = found["keys"].as_array().unwrap().iter();
    let at = places.clone().position(|place| place["group"] == group);
    keys[at.unwrap_or_else(|| panic!("{found}"))].clone()
}

/// Returns a cluster whose nodes ended at this step of a transaction, and the keys of the transaction. Returns `None`
/// if the coordinator has aborted it, as it does when the other group needs more than a second to answer.
fn crashed_at(step: &str) -> Option<(Nodes, [String; 2])> {
    let mut nodes = cluster(3);
    let keys = [1, 2].map(|group| key_of(&nodes, group));
    // A transaction could still be under way later, and cause the crash.
    for key in &keys {
        kvctl(&nodes, &["put", key, "old"]);
    }
    // Only the coordinator's leader ends by itself.
    for (group, node) in [("1", "1"), ("2", "3")] {
        kvctl(&nodes, &["member", "transfer-leader", "--group", group, "--to", node]);
    }
    nodes.kill(&[2]);
    nodes.crash_at(1, step);
    let [one, other] = keys.each_ref().map(|key| format!("{key}=new"));
    assert!(
        !kvctl_alone(&["--timeout", "10s", "-e", &nodes.endpoint(1), "mput", &one, &other]).status.success()
    );
    let slots = until("the log", TIMEOUT, || nodes.slots(3, 1));
    let mut entries = slots.iter().filter(|slot| !slot.entry.is_empty()).map(|slot| {
        let arguments =
            ["-e", &nodes.endpoint(3), "explain", "--group", "1", "--slot", &slot.slot.to_string()];
        until("an entry", TIMEOUT, || Some(kvctl_alone(&arguments)).filter(|it| it.status.success())).stdout
    });
    if entries.any(|entry| String::from_utf8_lossy(&entry).contains("too late")) {
        return None;
    }
    until("the crash", TIMEOUT, || nodes.ended(1));
    nodes.kill(&[3]);
    Some((nodes, keys))
}

#[test]
#[ignore = "slow: starts clusters with long timeouts"]
fn a_transaction_is_in_if_it_was_decided_and_its_keys_are_named_if_not() {
    for (step, is_decided) in [("decided", true), ("prepared", false)] {
        let (nodes, [one, other]) =
            (0..5).find_map(|_| crashed_at(step)).expect("a transaction that is not aborted");
        let (found, report) = salvaged(&[nodes.node(3).data()]);
        let value = if is_decided { "new" } else { "old" };
        for key in [&one, &other] {
            let record = format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n");
            assert!(found.contains(&record), "{step}: {found}\n{report}");
            assert_eq!(report.contains(&format!("  \"{key}\"\n")), !is_decided, "{step}: {report}");
        }
    }
}

/// Returns the SHA-256 of the records in the format of `kvctl export --format tsv`.
fn tsv_sha256(records: &str) -> String {
    let mut hash = Sha256::new();
    for line in records.lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        let text = |name: &str| {
            let text = record[name].as_str().unwrap();
            text.replace('\\', "\\\\").replace('\t', "\\t").replace('\n', "\\n").replace('\r', "\\r")
        };
        hash.update(format!("{}\t{}\n", text("key"), text("value")));
    }
    hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
#[ignore = "slow: salvages eight sets of directories"]
fn data_of_earlier_releases_can_be_salvaged() {
    for release in released::ALL {
        let data = release.data();
        let dirs: Vec<PathBuf> = data.nodes.iter().map(|node| node.join("data")).collect();
        for some in [&dirs[..], &dirs[..2], &dirs[1..], &dirs[2..]] {
            let (records, report) = salvaged(some);
            assert_eq!(tsv_sha256(&records), data.export_sha256, "{some:?}: {report}");
        }
    }
}

#[test]
fn salvage_rejects_invalid_input_with_a_reason() {
    let one = released::V0_1.data();
    let other = released::V0_1.data();
    let [n1, n2] = ["n1", "n2"].map(|node| one.dir.path().join(node).join("data"));
    let copy = other.dir.path().join("n1").join("data");
    refused(&salvage(&[n1.clone(), copy]), 2, "both belong to node 1");
    refused(&salvage(&[one.dir.path().to_path_buf()]), 2, "isn't the data directory of a node");

    let unconfirmed = Command::new(binaries().join("kvserver")).arg("salvage").arg(&n1).output().unwrap();
    refused(&unconfirmed, 2, "Start the lost nodes again");

    let flip_a_bit = |path: PathBuf| {
        let mut bytes = fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&path, &bytes).unwrap();
    };
    flip_a_bit(n2.join("checkpoint-8/records"));
    refused(&salvage(std::slice::from_ref(&n2)), 1, "records");
    flip_a_bit(n2.join("identity"));
    refused(&salvage(&[n1, n2]), 1, "try again without this one");
}
