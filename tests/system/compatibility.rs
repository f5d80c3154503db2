//! Tests compatibility with releases. The data of all releases opens without loss. Scripts get the same JSON and exit
//! codes as from the previous release, and its clients and nodes can communicate with those of this build.
//!
//! Its answers are recorded in `tests/fixtures/releases/`. Add new calls at the end of [`CALLS`], and record
//! them with the previous release: `RECORD_RELEASE=1 cargo test --workspace --test system scripts_get`.

mod data;
mod protocol;
mod recorded;
mod shape;
mod tools;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use tests::Demo;
use tests::Process;
use tests::nodes::{TIMEOUT, until};

use self::recorded::{Answer, Recorded, metrics_of, pages_of, stdout_of, words_in_help};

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
health --wait 30s
incr n --ttl 1h
mput p=1 q=2 --ttl 1h
lock list
import records.tsv --no-header
--trace get n
tenant list
tenant set shop --prefix shop/ --keys 5 --dry-run
tenant set shop --prefix shop/ --keys 5 --size 1MiB
tenant set other
tenant apply tenants.toml
put shop/a 1
tenant list
usage --seconds 1 --prices prices.toml
usage collect samples
usage collect samples
usage --from samples
usage --from nowhere
certs create --config node.toml
certs user alice
certs user Alice
token create
token create alice.token
tenant remove absent
whoami
certs list
certs create --config node.toml --dir second --authority certs
lock ls
import records.tsv --no-header --dry-run
bench --workload txn --txn-keys 2 --across --clients 2 --seconds 1 --keys 1000
del --all
upgrade status
upgrade hold
upgrade finish
scan --count
node ls
import records.tsv --no-header --windows-1252 --dry-run
fault drop-replies 1
fault delay-requests 1
fault list
fault disconnect
fault heal
";

/// The files that [`CALLS`] read. They have every key of their kind.
const FILES: [(&str, &str); 4] = [
    (
        "tenants.toml",
        "[tenants.shop]\nprefix = 'shop/'\nkeys = 1\nsize = '1MiB'\nread_rate = 9000\nwrite_rate = 9000",
    ),
    ("prices.toml", "currency = 'EUR'\nhourly = 0.5\n[nodes]\n1 = 0.7"),
    (
        "access.toml",
        "[roles.shop]\nread = ['a']\nwrite = ['b']\n[users.admin]\nroles = ['admin', 'monitor', 'shop']\ntokens = ['sha256:5b430c1b6d8ecd7cf3157121ee546c5efde56c68bd6fb358d96235ef89ff3674']",
    ),
    ("records.tsv", "imported\t1\n"),
];
/// The configuration of a node, for which `kvctl certs` creates certificates.
const NODE: &str = "node = 1
data_dir = 'data'
cluster_name = 'shop'
nodes = [{ id = 1, client = '127.0.0.1:7101', peer = '127.0.0.1:7201', http = '127.0.0.1:7301' }]
";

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
    // The releases have recorded this call by its text, but a busy machine needs more time for it.
    if arguments.ends_with(&["--timeout", "1s", "get", "a"]) {
        return call(demo, &["-o", "json", "--timeout", "60s", "get", "a"]);
    }
    let mut command = demo.command(arguments);
    command.current_dir(demo.dir()).env("KVCTL_TIMEOUT", "30s");
    if arguments.ends_with(&["--from", "start"]) {
        return Answer::of_json(&first_line_with("\"key\"", &mut command));
    }
    Answer::of(&mut command)
}

/// Runs a command until it prints a line that contains `part`, and returns this line.
fn first_line_with(part: &str, command: &mut Command) -> String {
    let output = tempfile::NamedTempFile::new().unwrap();
    let _running = Process(command.stdout(output.reopen().unwrap()).spawn().unwrap());
    until(&format!("a line with {part}"), TIMEOUT, || {
        let text = fs::read_to_string(output.path()).unwrap();
        text.split_inclusive('\n').find(|line| line.ends_with('\n') && line.contains(part)).map(String::from)
    })
}

/// Records the answers of these programs.
fn ask(programs: &Path) -> Recorded {
    let home = tempfile::tempdir().unwrap();
    for (name, text) in FILES.into_iter().chain([("node.toml", NODE)]) {
        fs::write(home.path().join(name), text).unwrap();
    }
    let demo = Demo::start_with(programs, home.path(), &[]);
    let mut calls: BTreeMap<_, _> =
        calls().map(|(name, arguments)| (name, call(&demo, &arguments))).collect();
    let secure = "[tls]\ncert = 'certs/n1.pem'\nkey = 'certs/n1.key'\nca = 'certs/ca.pem'\n[auth]\nfile = 'access.toml'";
    fs::write(home.path().join("node.toml"), [NODE, secure].concat()).unwrap();
    let mut check = Command::new(programs.join("kvserver"));
    check.args(["config", "check", "node.toml"]).current_dir(&home);
    calls.insert("kvserver config check with users".to_owned(), Answer::of(&mut check));

    let http = demo.port(1, "http");
    let mut pages =
        pages_of(&http, &["/livez", "/readyz", "/metrics", "/api/v1/state", "/nowhere", "/primary"]);
    pages.insert("demo.json".to_string(), Answer::of_json(&demo.json().to_string()));
    // Some metrics exist only on leaders, or on the nodes that clients have called.
    let mut metrics: BTreeSet<String> =
        (1..=3).flat_map(|node| metrics_of(&demo.port(node, "http"))).collect();
    // These two metrics may be removed, because Prometheus expects times in seconds.
    metrics.retain(|name| {
        !name.starts_with("synod_uptime_ms") && !name.starts_with("synod_replica_log_time_ms")
    });
    let mut words = words_in(&stdout_of(&programs.join("kvctl"), "completion bash"));
    words.extend(words_in_help(&programs.join("kvserver"), &["", "salvage"]));
    let configuration = stdout_of(&programs.join("kvserver"), "config default");
    Recorded { calls, pages, metrics, words, configuration }
}

#[test]
#[ignore = "slow: runs over a hundred commands, and some wait for timeouts"]
fn scripts_get_the_released_output() {
    recorded::check("commands.json", ask);
    Recorded::read("commands.json").assert_configuration_is_valid("kvserver");
}
