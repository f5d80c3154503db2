//! Snapshots and backups on real processes (P14), used through `kvctl` as an operator would.

mod pipes;

use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use client::{BackupFileError, BackupReader, Client, ClientOptions, Consistency, SnapshotEntry, Transaction};
use fuzz::run::{Target, Verdict};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tests::nodes::{Nodes, Plan, TIMEOUT, addresses, until};
use tests::work::{connect, env_or, runtime};
use tests::{Demo, binaries, kvctl, kvctl_alone};
use tokio::task::JoinSet;

const ACCOUNTS: u32 = 64;
/// A backup with the keys a to d, of which b expires.
const VERSION_1: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/backup/version-1.backup");

fn path(dir: &Path, name: &str) -> String {
    dir.join(name).to_str().unwrap().to_string()
}

/// Writes a file for `kvctl import`, with values of 100 bytes.
fn records(dir: &Path, count: u64) -> String {
    let file = path(dir, "records.jsonl");
    let mut text = String::new();
    (0..count).for_each(|n| writeln!(text, r#"{{"key":"record/{n:09}","value":"{n:0100}"}}"#).unwrap());
    fs::write(&file, text).unwrap();
    file
}

/// The keys of a backup, in order.
fn entries(file: &[u8]) -> Result<Vec<SnapshotEntry>, BackupFileError> {
    let mut reader = BackupReader::new(file)?;
    let mut entries = Vec::new();
    while let Some(part) = reader.next_part()? {
        entries.extend(part.entries);
    }
    entries.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(entries)
}

/// The keys of a backup, as `kvctl scan` prints them.
fn listing(file: &str) -> String {
    let line = |entry: SnapshotEntry| [&entry.key[..], b"\t", &entry.value, b"\n"].concat();
    String::from_utf8(entries(&fs::read(file).unwrap()).unwrap().into_iter().flat_map(line).collect())
        .unwrap()
}

fn assert_balanced(listing: &str) {
    let accounts = listing.lines().filter_map(|line| line.strip_prefix("account/")?.split_once('\t'));
    let balances: Vec<i64> = accounts.map(|(_, balance)| balance.parse().unwrap()).collect();
    assert!(balances.iter().any(|balance| *balance != 0), "no transfer has happened");
    assert_eq!(balances.iter().sum::<i64>(), 0, "{balances:?}");
}

#[track_caller]
fn assert_ends(output: &Output, code: i32, part: &str) {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert_eq!(crate::exit_code(output.status), Some(code), "{}: {text}", output.status);
    assert!(text.contains(part), "{}: {text}", output.status);
}

fn command(nodes: &Nodes, arguments: &[&str]) -> Command {
    let mut command = Command::new(binaries().join("kvctl"));
    command
        .args(["-e", &nodes.endpoints().join(",")])
        .args(arguments)
        .env("KVCTL_TIMEOUT", "30s")
        .envs([tests::NODE_TIMEOUT]);
    command
}

fn spawn(mut command: Command) -> Child {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn end(child: Child, signal: Signal) -> Output {
    kill_process(Pid::from_child(&child), signal).unwrap();
    child.wait_with_output().unwrap()
}

/// Transfers between accounts, and puts whose latencies are recorded.
struct Load {
    tasks: JoinSet<()>,
    latencies: Arc<Mutex<Vec<Duration>>>,
}

impl Load {
    fn start(client: &Client) -> Load {
        let mut load = Load { tasks: JoinSet::new(), latencies: Arc::default() };
        for seed in 0..4 {
            let client = client.clone();
            let mut random = SmallRng::seed_from_u64(seed);
            load.tasks.spawn(async move {
                loop {
                    let [from, to] =
                        [(); 2].map(|()| format!("account/{}", random.random_range(0..ACCOUNTS)));
                    let amount = random.random_range(1..100);
                    assert!(
                        client
                            .transact(Transaction::new().incr(from, -amount).incr(to, amount))
                            .await
                            .unwrap()
                            .held
                    );
                }
            });
        }
        for seed in 0..16 {
            let client = client.clone();
            let latencies = load.latencies.clone();
            let mut random = SmallRng::seed_from_u64(seed);
            let keys = env_or("KEYS", 3_000);
            load.tasks.spawn(async move {
                loop {
                    let key = format!("record/{:09}", random.random_range(0..keys));
                    let began = Instant::now();
                    client.put(key.as_bytes(), &[b'x'; 100]).await.unwrap();
                    latencies.lock().push(began.elapsed());
                }
            });
        }
        load
    }

    /// Runs `during`, and describes the latencies of the puts meanwhile.
    fn measure(&self, during: impl FnOnce()) -> String {
        self.latencies.lock().clear();
        during();
        until("a put", TIMEOUT, || self.latencies.lock().first().copied());
        let mut all = std::mem::take(&mut *self.latencies.lock());
        all.sort_unstable();
        format!(
            "{} puts, p99 {:.1?}, longest {:.1?}",
            all.len(),
            all[all.len() * 99 / 100],
            all[all.len() - 1]
        )
    }
}

/// `KEYS` and `BEFORE_SECONDS` make it a measurement, see `bench/results/features.md`.
#[test]
#[ignore = "slow: restores a backup into five processes"]
fn a_backup_under_load_is_one_moment_and_comes_back_in_a_larger_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = runtime();
    let addresses = addresses(5);
    let _inside = runtime.enter();
    let mut old = Nodes::at(Plan { groups: 4, ..Plan::new(3) }, addresses[..3].to_vec());
    // This client connects before the cluster has an id.
    old.start_node(1);
    let early = ClientOptions { endpoints: old.endpoints(), ..ClientOptions::default() };
    let early = until("a connection", TIMEOUT, || runtime.block_on(Client::connect(early.clone())).ok());
    [2, 3].into_iter().for_each(|node| old.start_node(node));
    old.await_serving(TIMEOUT);
    let client = runtime.block_on(connect(old.endpoints()));
    kvctl(&old.endpoints(), &["import", &records(dir.path(), env_or("KEYS", 3_000))]);
    kvctl(&old.endpoints(), &["put", "brief", "1", "--ttl", "1h"]);

    let mut load = Load::start(&client);
    let file = path(dir.path(), "backup");
    until("a transfer", TIMEOUT, || kvctl(&old.endpoints(), &["scan", "account/"]).lines().nth(8).map(drop));
    println!("before: {}", load.measure(|| sleep(Duration::from_secs(env_or("BEFORE_SECONDS", 0)))));
    println!(
        "during: {}",
        load.measure(|| print!("{}", kvctl(&old.endpoints(), &["backup", "create", &file])))
    );
    let expected = listing(&file);
    assert_balanced(&expected);
    kvctl(&old.endpoints(), &["shard", "move", "0", "1", "2", "--to", "4"]);
    let scan = |_| assert_balanced(&kvctl(&old.endpoints(), &["scan", "--snapshot", "account/"]));
    println!("snapshots in a row, while shards move: {}", load.measure(|| (0..10).for_each(scan)));
    assert!(load.tasks.try_join_next().is_none(), "a write has failed");
    drop(load);
    let last_version = runtime.block_on(client.put(b"late", b"1")).unwrap().version;
    drop(old);

    let mut new = Nodes::at(Plan { groups: 4, ..Plan::new(5) }.with("--awaits_backup=true"), addresses);
    new.start_all();
    let waiting = || String::from_utf8(command(&new, &["health"]).output().unwrap().stderr).unwrap();
    until("all leaders", TIMEOUT, || waiting().contains("to load 16 shards").then_some(()));
    assert!(!command(&new, &["--timeout", "1s", "get", "brief"]).output().unwrap().status.success());
    let rate = format!("{}B", fs::metadata(&file).unwrap().len() / 20);
    let restore = spawn(command(&new, &["backup", "restore", &file, "--rate", &rate]));
    until("the first shard", TIMEOUT, || (!waiting().contains("to load 16 shards")).then_some(()));
    assert_ends(&end(restore, Signal::INT), 130, "the restore is incomplete");
    new.kill(&new.ids());
    new.start_all();
    print!("{}", kvctl(&new.endpoints(), &["backup", "restore", &file]));
    assert!(kvctl(&new.endpoints(), &["scan"]) == expected, "the restored cluster differs from the backup");

    assert_eq!(
        runtime.block_on(early.with_consistency(Consistency::Lease).get(b"late")).unwrap_err().code(),
        "ANOTHER_CLUSTER"
    );
    let fresh = runtime.block_on(connect(new.endpoints()));
    assert!(runtime.block_on(fresh.put(b"late", b"2")).unwrap().version > last_version);
    assert!(kvctl(&new.endpoints(), &["export", "brief"]).contains("\"ttl_ms\":3"));
    assert!(kvctl(&new.endpoints(), &["backup", "restore", &file]).contains("nothing was changed"));
    assert_eq!(kvctl(&new.endpoints(), &["get", "late"]), "2\n");
}

#[test]
#[ignore = "slow: runs kvctl dozens of times"]
fn an_interrupted_backup_continues_with_its_snapshot_and_keys_come_back_one_by_one() {
    let demo = Demo::start(&["--shards", "16"]);
    let file = path(demo.dir(), "backup");
    let partial = path(demo.dir(), "backup.partial");
    let run = |arguments: &[&str]| demo.kvctl(&[&["--timeout", "30s", "backup"], arguments].concat());
    demo.ok(&["import", &records(demo.dir(), 2_000)]);
    let expected = demo.ok(&["scan"]);
    let slow = spawn(demo.command(&["backup", "create", &file, "--rate", "1kB"]));
    until("a first part", TIMEOUT, || fs::metadata(&partial).ok().filter(|file| file.len() > 5_000));
    assert_ends(&run(&["create", &file]), 4, "another kvctl is writing");
    end(slow, Signal::KILL);
    assert_ends(&run(&["verify", &partial]), 9, "cut off");
    let torn = [fs::read(&partial).unwrap(), vec![7; 5]].concat();
    fs::write(&partial, &torn).unwrap();
    demo.ok(&["del", "--prefix", "record/00000001"]);
    demo.ok(&["fault", "kill", "--node", "1"]);
    assert_ends(&run(&["create", &file]), 0, "continuing");
    assert_eq!(listing(&file), expected);
    assert!(!Path::new(&partial).exists());
    assert_ends(&run(&["create", &file]), 4, "--overwrite");

    assert_ends(&run(&["create", &format!("{file}s/")]), 2, "regular file");
    assert_ends(&run(&["restore", &file]), 4, "awaits_backup");
    assert_ends(&run(&["restore", &file, "--exact", "record/000000010", "--exact", "x"]), 3, "no key \"x\"");
    assert_ends(
        &run(&["restore", &file, "--prefix", "record/00000001", "--dry-run"]),
        0,
        "would restore 10 keys",
    );
    assert_eq!(demo.ok(&["scan", "record/00000001"]), "");
    assert_ends(&run(&["restore", &file, "--prefix", "record/00000001"]), 0, "restored 10 keys");
    assert!(demo.ok(&["scan"]) == expected);

    fs::write(&partial, &torn).unwrap();
    fs::set_permissions(&partial, fs::Permissions::from_mode(0o600)).unwrap();
    assert_ends(&run(&["create", &file, "--overwrite"]), 0, "is gone; beginning again");
    assert!(listing(&file) == expected);

    let intact = fs::read(&file).unwrap();
    let mut random = SmallRng::seed_from_u64(1);
    for round in 0..1_000 {
        let mut damaged = intact.clone();
        let at = random.random_range(0..intact.len());
        damaged[at] ^= random.random_range(1..=255_u8);
        assert!(entries(&damaged).is_err(), "byte {at}");
        if round < env_or("VERIFIED", 3) {
            fs::write(&file, damaged).unwrap();
            assert_ends(&kvctl_alone(&["backup", "verify", &file]), 9, "BAD_BACKUP");
        }
    }
}

#[test]
#[ignore = "slow: restores 256 shards"]
fn a_demo_begins_with_a_backup_of_version_1_and_a_watch_continues_from_a_snapshot() {
    let mut demo = Demo::start(&["--nodes", "1", "--groups", "3", "--restore", VERSION_1]);
    let cursor = path(demo.dir(), "cursor");
    assert_eq!(demo.ok(&["scan", "--snapshot", "--cursor", &cursor]), "a\t1\nb\t2\nc\t3\nd\t4\n");
    demo.ok(&["put", "e", "5"]);
    let mut watch = spawn(demo.command(&["-o", "json", "watch", "--from", &format!("@{cursor}")]));
    let lines = BufReader::new(watch.stdout.as_mut().unwrap()).lines();
    let mut events = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    let first = events.find(|event| event["kind"] != "cursor").unwrap();
    end(watch, Signal::KILL);
    assert_eq!(first["kind"], "put", "{first}");
    assert_eq!(first["key"], "e", "{first}");

    // The setting may be removed after the restore.
    assert!(demo.stop());
    let config = demo.dir().join("n1/node.toml");
    let text = fs::read_to_string(&config).unwrap();
    assert!(text.contains("awaits_backup = true"));
    fs::write(&config, text.replace("awaits_backup = true", "")).unwrap();
    let again = Demo::start_in(demo.dir(), &[]);
    assert_eq!(again.ok(&["scan", "--snapshot", "--keys-only", "--limit", "2"]), "a\nb\n");
}

#[test]
fn a_node_that_awaits_a_backup_serves_no_cluster_that_began_empty() {
    let mut nodes = Nodes::plan(Plan::new(2));
    nodes.node_mut(2).within = ["env", "KVSERVER_AWAITS_BACKUP=true"].map(String::from).into();
    nodes.start_all();
    assert!(nodes.await_condition(2, "created without awaits_backup").replicas.is_empty());
}

#[test]
#[ignore = "slow: reads the file twice for each of its bytes"]
fn every_changed_missing_or_added_byte_is_noticed() {
    let intact = fs::read(VERSION_1).unwrap();
    let expiring: Vec<bool> = entries(&intact).unwrap().iter().map(|entry| entry.ttl_ms.is_some()).collect();
    assert_eq!(expiring, [false, true, false, false]);
    for at in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(entries(&damaged).is_err(), "byte {at}");
        assert!(entries(&intact[..at]).is_err(), "byte {at}");
    }
    assert!(entries(&[&intact[..], b"\n"].concat()).is_err());
}

#[test]
fn fuzz_backup_files() {
    Target::new("backup_file", vec![fs::read(VERSION_1).unwrap()]).run(|bytes| Verdict::of(&entries(bytes)));
}
