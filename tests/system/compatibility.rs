//! Tests compatibility with release 2e1952b: its data directories can be opened without loss, scripts get the
//! same JSON and exit codes, and its clients and nodes can communicate with those of this build.
//!
//! The answers of the release are recorded in `tests/released/`. After adding calls to [`CALLS`], record them
//! with the programs of the release: `RECORD_RELEASE=1 cargo test --workspace --test system compatibility`.

mod protocol;
mod shape;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tests::{Demo, released};

/// Calls of `kvctl`, which run in this order on a new demo cluster of three nodes. Words with spaces are in
/// single quotes.
const CALLS: &str = "
put a 1
put a @/dev/null
append a 12
get a
get absent
-o raw get a
-o text get a
--consistency stale get a
--consistency lease get a
--timeout 1s get a
put {t}.x 1
put {t}.y 2
del a absent
cas --absent lock me
cas lock free mine
cas lock me you
incr n
incr n 41
incr n -2
incr lock
scan
scan {t} --limit 1
scan --keys-only
scan nothing
mget n lock absent
mget n lock
mput p=1 q=2
swap p q
txn -c 'value p = 2; then: incr n 1; get n; else: get p'
txn -c 'present absent; then: del n'
txn -c 'then: put r 1; append r 2; copy s r; cas r 12 3; del s'
txn -c 'then: incr lock'
txn -c 'then: frobnicate'
txn list
export
export {t} --format tsv
import /dev/null
import /nowhere
locate n lock
status
log show --group 1 --slot 1..3
log show --group 9
explain --group 1 --slot 1
explain --group 1 --slot 99999999
member transfer-leader --group 1
member transfer-leader --group 9
group list
group join 3 1 2 3 --dry-run
group join 3 1 2 3 --wait
group join 3 1 2 3 --wait
group join 4 9
shard list
shard move 5 --to 3 --wait
shard move 6 --to 3 --dry-run
shard move 6 --to 9
config query
config query 1
config query 99
config history
config history --limit 1
migration list
migration watch --until-done
group leave 3 --wait
group leave 9
rebalance status
rebalance policy
rebalance pause
rebalance run
rebalance resume
bench --workload mixed --clients 4 --seconds 1 --keys 10
check linearizable --seconds 1 --clients 2
fault list
fault isolate 3
fault partition '1|2,3'
fault oneway 1 2
fault slow 1 2 5
fault loss 1
fault heal
fault pause --node 3
fault resume --node 3
fault kill --node 3
fault start --node 3
fault kill --node 9
version
get
nonsense
-o nonsense get a
";

/// The recorded answers of the release.
#[derive(Serialize, Deserialize)]
struct Recorded {
    /// Answers of `kvctl`, by call.
    calls: BTreeMap<String, Answer>,
    /// Answers of the HTTP port, by path.
    pages: BTreeMap<String, Answer>,
    /// Names of the metrics in `/metrics`.
    metrics: BTreeSet<String>,
    /// Flags and subcommands, by command.
    words: BTreeMap<String, BTreeSet<String>>,
    /// The output of `kvserver config default`.
    configuration: String,
}

#[derive(Serialize, Deserialize)]
struct Answer {
    /// Exit code or HTTP status.
    code: i32,
    /// The shape of the JSON, see `shape.rs`.
    json: Value,
}

fn words_of(call: &str) -> Vec<&str> {
    let quoted = call.split('\'').enumerate();
    quoted
        .flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
        .collect()
}

fn calls() -> impl Iterator<Item = (String, Vec<&'static str>)> {
    let lines = CALLS.lines().filter(|line| !line.is_empty());
    lines.enumerate().map(|(number, line)| {
        let mut words = words_of(line);
        if words[0] != "-o" {
            words.splice(0..0, ["-o", "json"]);
        }
        (format!("{number:02} {line}"), words)
    })
}

/// Returns the last line that is JSON. Some commands print their progress before it.
fn json_in(stdout: &[u8]) -> Value {
    let text = String::from_utf8_lossy(stdout);
    let whole = serde_json::from_str(&text);
    let last = || serde_json::from_str(text.lines().last().unwrap_or_default());
    whole.or_else(|_| last()).map_or(Value::Null, |json| shape::of(&json))
}

/// Returns the status and the body.
fn page(address: &str, path: &str) -> (i32, String) {
    let answer = tests::page(address, path, "");
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_string())
}

/// Returns the words that a completion script offers, by command.
fn words_in(completion: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut command = String::new();
    let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in completion.lines().map(str::trim) {
        if let Some(label) = line.strip_suffix(')').filter(|label| label.starts_with("kvctl")) {
            command = label.replace("__subcmd__", " ");
        } else if let Some(words) = line.strip_prefix("opts=\"").and_then(|line| line.strip_suffix('"')) {
            // Skips `help`, which lists the subcommands of each command again.
            if command.is_empty() || command.contains(" help") {
                continue;
            }
            found.entry(command.clone()).or_default().extend(words.split_whitespace().map(str::to_string));
        }
    }
    found
}

/// Records the answers of these programs.
fn ask(programs: &Path) -> Recorded {
    let home = tempfile::tempdir().unwrap();
    let demo = Demo::start_with(programs, home.path(), &[]);
    let answer =
        |output: Output| Answer { code: output.status.code().unwrap(), json: json_in(&output.stdout) };
    let calls = calls().map(|(name, words)| (name, answer(demo.kvctl(&words)))).collect();
    let http = demo.port(1, "http");
    let get = |path: &str| {
        let (code, body) = page(&http, path);
        (path.to_string(), Answer { code, json: json_in(body.as_bytes()) })
    };
    let pages = ["/livez", "/readyz", "/metrics", "/api/v1/state", "/nowhere"].map(get).into();
    let (_, metrics) = page(&http, "/metrics");
    // These two metrics may be removed, because Prometheus expects times in seconds.
    let is_kept = |name: &String| !["synod_uptime_ms", "synod_replica_log_time_ms"].contains(&name.as_str());
    let names = metrics.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let metrics =
        names.map(|line| line.split(['{', ' ']).next().unwrap().to_string()).filter(is_kept).collect();
    let run = |program: &str, words: &[&str]| {
        let output = Command::new(programs.join(program)).args(words).output().unwrap();
        assert!(output.status.success(), "{program} {words:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let words = words_in(&run("kvctl", &["completion", "bash"]));
    Recorded { calls, pages, metrics, words, configuration: run("kvserver", &["config", "default"]) }
}

#[test]
fn scripts_get_what_they_got() {
    let file = released::folder().join("commands.json");
    if std::env::var_os("RECORD_RELEASE").is_some() {
        let release = released::binaries();
        let text = serde_json::to_string_pretty(&ask(release.path())).unwrap();
        return fs::write(file, text + "\n").unwrap();
    }
    let before: Recorded = serde_json::from_str(&fs::read_to_string(file).unwrap()).unwrap();
    let now = ask(tests::binaries());
    let mut lost = Vec::new();
    for (name, was) in before.calls.iter().chain(&before.pages) {
        match now.calls.get(name).or_else(|| now.pages.get(name)) {
            None => lost.push(format!("{name}: isn't in CALLS any more")),
            Some(is) if is.code != was.code => lost.push(format!("{name}: was {}, is {}", was.code, is.code)),
            Some(is) => shape::compare(&was.json, &is.json, name, &mut lost),
        }
    }
    assert_eq!(
        calls().filter(|(name, _)| !before.calls.contains_key(name)).count(),
        0,
        "record the new calls"
    );
    lost.extend(before.metrics.difference(&now.metrics).map(|name| format!("/metrics: no {name}")));
    for (command, words) in &before.words {
        let offered = now.words.get(command).cloned().unwrap_or_default();
        lost.extend(words.difference(&offered).map(|word| format!("{command}: no {word}")));
    }
    assert!(lost.is_empty(), "gone since the release:\n{}", lost.join("\n"));
    let dir = tempfile::tempdir().unwrap();
    let configuration = dir.path().join("node.toml");
    fs::write(&configuration, before.configuration).unwrap();
    let mut check = Command::new(tests::binaries().join("kvserver"));
    let checked = check.args(["config", "check"]).arg(configuration).output().unwrap();
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
}

/// Processes that are killed when this is dropped.
struct Running(Vec<Child>);

impl Drop for Running {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _gone = child.kill();
            let _ended = child.wait();
        }
    }
}

#[test]
fn data_of_the_release_opens_whole() {
    let data = released::data();
    // The data contains the addresses of its cluster, so only one instance of this test can run on a machine
    // at a time.
    let lock = fs::File::create(std::env::temp_dir().join("synod-released-data.lock")).unwrap();
    lock.lock().unwrap();
    let mut running = Running(Vec::new());
    for node in ["n1", "n2", "n3"] {
        let home = data.dir.path().join(node);
        let log = fs::File::create(home.join("log")).unwrap();
        let mut command = Command::new(tests::binaries().join("kvserver"));
        command.args(["--config", "node.toml"]).current_dir(&home).stdin(Stdio::null()).stderr(log);
        running.0.push(command.spawn().unwrap());
    }
    let kvctl = |words: &[&str]| {
        let mut command = Command::new(tests::binaries().join("kvctl"));
        command
            .args(["--endpoints", "127.0.0.1:27401,127.0.0.1:27402,127.0.0.1:27403"])
            .args(words)
            .env_remove("KVCTL_DEMO")
            .envs([tests::NODE_TIMEOUT])
            .stdin(Stdio::null());
        command.output().unwrap()
    };
    let began = Instant::now();
    while !kvctl(&["get", "n"]).status.success() {
        let logs =
            || ["n1", "n2", "n3"].map(|n| fs::read_to_string(data.dir.path().join(n).join("log")).unwrap());
        assert!(began.elapsed() < Duration::from_secs(60), "no service:\n{}", logs().join("\n"));
    }
    let export = kvctl(&["export", "--format", "tsv"]);
    assert!(export.status.success(), "{}", String::from_utf8_lossy(&export.stderr));
    let hash: String = Sha256::digest(&export.stdout).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hash,
        data.export_sha256,
        "{} records",
        export.stdout.split(|byte| *byte == b'\n').count() - 1
    );
    let history: Value = serde_json::from_slice(&kvctl(&["-o", "json", "config", "history"]).stdout).unwrap();
    let changes = history["configs"].as_array().unwrap().iter();
    let changes: Vec<String> =
        changes.map(|it| format!("{} {}", it["config"], it["change"].as_str().unwrap())).collect();
    assert_eq!(changes, data.history);
    assert_eq!(kvctl(&["incr", "n", "1"]).stdout, b"8\n");
}
