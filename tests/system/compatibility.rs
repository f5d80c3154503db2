//! Tests compatibility with earlier releases: their data can be opened without loss, scripts get the same JSON and
//! exit codes, and their clients and nodes can communicate with those of this build.
//!
//! The answers of each release are recorded in `tests/fixtures/releases/`. Add new calls at the end of [`CALLS`], and record
//! them with the previous release: `RECORD_RELEASE=1 cargo test --workspace --test system scripts_get`.

mod data;
mod protocol;
mod shape;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::{Child, Command};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tests::Demo;
use tests::nodes::{TIMEOUT, until};
use tests::released::{self, Profile, Release};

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
health
put e 1 --ttl 1h
ttl e
ttl n
ttl absent
expire e 2h
expire absent 2h
persist e
lock m -- true
lock m -- false
lock lock -- true
elect chief me -- true
get --prefix {t}
get --escaped lock
del --prefix {t}
scan --snapshot
export e --snapshot
export e --format csv
explain n
watch n --exact --from start
watch n --from nonsense
member list
member remove --group 1 3 --dry-run
member add --group 1 9
member replace --group 1 3 --with 9
member pin --group 1
member unpin --group 1
node list
node drain 3 --dry-run
node drain 3 --wait
node resume 3
node remove 9
node replace 3 --with 9
backup create all.backup
backup verify all.backup
backup restore all.backup --exact e
backup restore all.backup --prefix e --dry-run
backup restore all.backup
backup verify absent
backup verify /dev/null
";

/// The recorded answers of a release.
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
    /// The shape of the JSON on stderr. Release 0.1.0 printed none.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    error: Value,
}

fn arguments_of(call: &str) -> Vec<&str> {
    let quoted = call.split('\'').enumerate();
    quoted
        .flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
        .collect()
}

fn calls() -> impl Iterator<Item = (String, Vec<&'static str>)> {
    let lines = CALLS.lines().filter(|line| !line.is_empty());
    lines.enumerate().map(|(number, line)| {
        let mut arguments = arguments_of(line);
        if arguments[0] != "-o" {
            arguments.splice(0..0, ["-o", "json"]);
        }
        (format!("{number:02} {line}"), arguments)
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

/// Runs `kvctl`. A watch doesn't end by itself, so its first event counts.
fn call(demo: &Demo, arguments: &[&str]) -> Answer {
    // The log keeps only recent entries, and the number of later ones depends on the speed of the machine.
    if let [.., "explain", key] = arguments {
        demo.ok(&["--timeout", "30s", "incr", key, "0"]);
    }
    let mut command = demo.command(arguments);
    command.current_dir(demo.dir()).env("KVCTL_TIMEOUT", "30s");
    if arguments.ends_with(&["--from", "start"]) {
        let line = first_line_with("\"key\"", &mut command);
        return Answer { code: 0, json: json_in(line.as_bytes()), error: Value::Null };
    }
    let output = command.output().unwrap();
    Answer {
        code: output.status.code().unwrap(),
        json: json_in(&output.stdout),
        error: json_in(&output.stderr),
    }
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

/// Runs a command until it prints a line that contains `part`, and returns this line.
fn first_line_with(part: &str, command: &mut Command) -> String {
    let output = tempfile::NamedTempFile::new().unwrap();
    let _running = Running(vec![command.stdout(output.reopen().unwrap()).spawn().unwrap()]);
    until(&format!("a line with {part}"), TIMEOUT, || {
        let text = fs::read_to_string(output.path()).unwrap();
        text.split_inclusive('\n').find(|line| line.ends_with('\n') && line.contains(part)).map(String::from)
    })
}

/// Records the answers of these programs.
fn ask(programs: &Path) -> Recorded {
    let home = tempfile::tempdir().unwrap();
    let demo = Demo::start_with(programs, home.path(), &[]);
    let calls = calls().map(|(name, arguments)| (name, call(&demo, &arguments))).collect();
    let http = demo.port(1, "http");
    let get = |path: &str| {
        let (code, body) = page(&http, path);
        (path.to_string(), Answer { code, json: json_in(body.as_bytes()), error: Value::Null })
    };
    let mut pages = BTreeMap::from(["/livez", "/readyz", "/metrics", "/api/v1/state", "/nowhere"].map(get));
    pages.insert(
        "demo.json".to_string(),
        Answer { code: 0, json: shape::of(&demo.json()), error: Value::Null },
    );
    let (_, metrics) = page(&http, "/metrics");
    // These two metrics may be removed, because Prometheus expects times in seconds.
    let is_kept = |name: &String| !["synod_uptime_ms", "synod_replica_log_time_ms"].contains(&name.as_str());
    let names = metrics.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let metrics =
        names.map(|line| line.split(['{', ' ']).next().unwrap().to_string()).filter(is_kept).collect();
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(programs.join(program)).args(arguments).output().unwrap();
        assert!(output.status.success(), "{program} {arguments:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let words = words_in(&run("kvctl", &["completion", "bash"]));
    Recorded { calls, pages, metrics, words, configuration: run("kvserver", &["config", "default"]) }
}

#[test]
#[ignore = "slow: runs over a hundred commands, and some wait for timeouts"]
fn scripts_get_what_they_got() {
    if std::env::var_os("RECORD_RELEASE").is_some() {
        let text = serde_json::to_string_pretty(&ask(released::binaries(Profile::Dev))).unwrap();
        return fs::write(released::PREVIOUS.file("commands.json"), text + "\n").unwrap();
    }
    let now = ask(tests::binaries());
    for release in released::ALL {
        assert_nothing_is_lost(release, &now);
    }
    let recorded = recorded_by(released::PREVIOUS).calls;
    assert!(now.calls.keys().eq(recorded.keys()), "record the new calls");
}

fn recorded_by(release: Release) -> Recorded {
    serde_json::from_str(&fs::read_to_string(release.file("commands.json")).unwrap()).unwrap()
}

fn assert_nothing_is_lost(release: Release, now: &Recorded) {
    let before = recorded_by(release);
    let mut lost = Vec::new();
    for (name, was) in before.calls.iter().chain(&before.pages) {
        match now.calls.get(name).or_else(|| now.pages.get(name)) {
            None => lost.push(format!("{name}: isn't in CALLS any more")),
            Some(is) if is.code != was.code => lost.push(format!("{name}: was {}, is {}", was.code, is.code)),
            Some(is) => {
                shape::compare(&was.json, &is.json, name, &mut lost);
                shape::compare(&was.error, &is.error, name, &mut lost);
            }
        }
    }
    lost.extend(before.metrics.difference(&now.metrics).map(|name| format!("/metrics: no {name}")));
    for (command, words) in &before.words {
        let offered = now.words.get(command).cloned().unwrap_or_default();
        lost.extend(words.difference(&offered).map(|word| format!("{command}: no {word}")));
    }
    assert!(lost.is_empty(), "gone since {}:\n{}", release.version, lost.join("\n"));
    let dir = tempfile::tempdir().unwrap();
    let configuration = dir.path().join("node.toml");
    fs::write(&configuration, before.configuration).unwrap();
    let mut check = Command::new(tests::binaries().join("kvserver"));
    let checked = check.args(["config", "check"]).arg(configuration).output().unwrap();
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
}
