//! Measures what watchers, times to live, the console and a new build cost in throughput:
//! `SYNOD_PROGRAMS=$PWD/target/dist cargo run -p tests --example costs -- [COMPARISON…]`.
//!
//! Each comparison runs `kvctl bench` with and without its subject, in turn, and prints a row for
//! `docs/benchmarks.md`. This program only starts the others, so it needn't be optimized. `ROUNDS`, `RUNS` and `KEYS`
//! change the size, and `BASELINE` names a directory with other programs than the released ones.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use serde_json::Value;
use tempfile::TempDir;
use tests::nodes::{SOON, until};
use tests::work::dose;
use tests::{Demo, binaries, released};

const COMPARISONS: [(&str, fn()); 5] = [
    ("builds", builds),
    ("console", console),
    ("watchers", || watchers(dose("KEYS", 1_000_000))),
    ("ttl", ttl),
    ("busy-watchers", || watchers(10_000)),
];

fn main() -> ExitCode {
    let (wanted, names): (Vec<String>, _) =
        (env::args().skip(1).collect(), COMPARISONS.map(|(name, _)| name));
    if env::var_os("SYNOD_PROGRAMS").is_none() || wanted.iter().any(|name| !names.contains(&name.as_str())) {
        eprintln!("usage: SYNOD_PROGRAMS=DIRECTORY costs [{}]…", names.join("|"));
        return ExitCode::from(2);
    }
    println!("| | without | with | ratio | CPU of the nodes per operation |\n|---|---|---|---|---|");
    for (name, run) in COMPARISONS {
        if wanted.is_empty() || wanted.iter().any(|wanted| wanted == name) {
            run();
        }
    }
    ExitCode::SUCCESS
}

fn builds() {
    let released = released::binaries();
    let baseline = env::var_os("BASELINE").map_or_else(|| released.path().to_path_buf(), PathBuf::from);
    // Both get the same load generator, since the keys of `kvctl bench` differ between releases.
    let [old, new] = [&baseline, binaries()].map(|programs| Cluster::start(programs, &baseline));
    for (workload, callers) in [("put", 1), ("put", 256), ("get", 1), ("get", 256)] {
        // The callers write all keys before they read, which takes a single one long.
        let load = format!("--workload {workload} --clients {callers} --keys {}", 40 * callers);
        compare(
            &format!("this build: {workload}, {callers}"),
            || old.bench(&load, 1),
            || new.bench(&load, 1),
        );
    }
}

fn console() {
    let cluster = Cluster::start(binaries(), binaries());
    let puts = || cluster.bench("--clients 256", 2);
    let with_page = || {
        let _page = Page::open(&cluster.demo);
        puts()
    };
    compare("a page of the console", puts, with_page);
}

/// Needs two clusters, because shards keep recording their changes for minutes after the last watcher has left.
fn watchers(keys: u64) {
    let plain = format!("--keep --id 1 --keys {keys}");
    let watched = format!("{plain} --watchers 5000");
    // Quiet watchers get a message every five seconds, so a shorter round would miss that cost.
    compare_filled(&format!("5,000 watchers, {keys} keys"), [&plain, &watched], 5);
}

fn ttl() {
    let keys = dose("KEYS", 10_000_000);
    let plain = format!("--keep --id 1 --keys {keys}");
    compare_filled(&format!("times to live, {keys} keys"), [&plain, &format!("{plain} --ttl 1h")], 2);
}

/// Compares the puts of 256 callers with two sets of arguments, each in a cluster that has all its keys.
fn compare_filled(name: &str, arguments: [&str; 2], seconds: u32) {
    let [without, with] = arguments.map(|arguments| {
        let cluster = Cluster::start(binaries(), binaries());
        cluster.bench(&format!("{arguments} --fill --clients 4096"), seconds);
        move || cluster.bench(&format!("{arguments} --clients 256"), seconds)
    });
    compare(name, without, with);
}

/// Each round takes the mean of several runs of both sides, because the speed of a shared machine changes from second
/// to second. The side that comes first alternates.
fn compare(name: &str, without: impl Fn() -> Sample, with: impl Fn() -> Sample) {
    let pair = |number: u64| {
        let first = number.is_multiple_of(2).then(&without);
        let with = with();
        [first.unwrap_or_else(&without), with]
    };
    let round = |_| {
        let pairs: Vec<[Sample; 2]> = (0..dose("RUNS", 4).max(1)).map(pair).collect();
        [0, 1].map(|side| {
            let mean = |figure: fn(&Sample) -> f64| {
                pairs.iter().map(|pair| figure(&pair[side])).sum::<f64>() / pairs.len() as f64
            };
            Sample { per_second: mean(|it| it.per_second), cpu_us: mean(|it| it.cpu_us) }
        })
    };
    let rounds: Vec<[Sample; 2]> = (0..dose("ROUNDS", 7).max(1)).map(round).collect();
    let spread = |figure: &dyn Fn(&[Sample; 2]) -> f64| {
        let mut all: Vec<f64> = rounds.iter().map(figure).collect();
        all.sort_by(f64::total_cmp);
        (all[all.len() / 2], all[0], all[all.len() - 1])
    };
    let (ratio, least, most) = spread(&|[without, with]| with.per_second / without.per_second);
    let [without, with] = [0, 1].map(|side| spread(&|round| round[side].per_second).0);
    let [cpu_without, cpu_with] = [0, 1].map(|side| spread(&|round| round[side].cpu_us).0);
    println!(
        "| {name} | {without:.0} | {with:.0} | {ratio:.2} ({least:.2} to {most:.2}) | {cpu_without:.1} and {cpu_with:.1} µs |"
    );
}

struct Sample {
    per_second: f64,
    /// CPU time of all nodes per operation. It includes the preparation of the run, and checkpoints that follow it.
    cpu_us: f64,
}

/// A demo cluster of three nodes and two groups.
struct Cluster {
    demo: Demo,
    /// The `kvctl` that generates the load.
    generator: PathBuf,
    _dir: TempDir,
}

impl Cluster {
    fn start(programs: &Path, generator: &Path) -> Cluster {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let cluster = Cluster {
            demo: Demo::start_with(programs, dir.path(), &[]),
            generator: generator.join("kvctl"),
            _dir: dir,
        };
        // A new cluster is slower while it creates the segments of its log.
        cluster.bench("--clients 1024", 2);
        cluster
    }

    fn bench(&self, arguments: &str, seconds: u32) -> Sample {
        self.place_leaders();
        let before = self.cpu();
        let line = format!("-o json --timeout 60s bench --seconds {seconds} {arguments}");
        let mut command = Command::new(&self.generator);
        let output =
            command.args(words(&line)).env("KVCTL_DEMO", self.demo.dir()).output().expect("kvctl starts");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        let result: Value = serde_json::from_slice(&output.stdout).expect("bench prints JSON");
        assert!(result["errors"] == 0 && result["watch_events"] != 0, "{line}: {result}");
        self.await_idle();
        let per_second = result["ops_per_s"].as_f64().expect("bench prints its throughput");
        Sample {
            per_second,
            cpu_us: (self.cpu() - before).as_secs_f64() * 1e6 / per_second / f64::from(seconds),
        }
    }

    /// Lets each node lead one group. Throughput depends on where the leaders are.
    fn place_leaders(&self) {
        for (group, node) in [(0, 3), (1, 1), (2, 2)] {
            until("a leadership transfer", SOON, || {
                if self.demo.leader(group) == node {
                    return Some(());
                }
                self.demo.kvctl(&words(&format!("member transfer-leader --group {group} --to {node}")));
                None
            });
        }
    }

    /// Waits for the end of checkpoints, which would slow down the other side.
    fn await_idle(&self) {
        const SPAN: Duration = Duration::from_millis(200);
        until("idle nodes", 2 * SOON, || {
            let before = self.cpu();
            thread::sleep(SPAN);
            (self.cpu() - before <= SPAN / 10).then_some(())
        });
    }

    /// The CPU time that the nodes have used.
    fn cpu(&self) -> Duration {
        let ticks = |node: &Value| -> u64 {
            let stat = fs::read_to_string(format!("/proc/{}/stat", node["pid"])).expect("the node runs");
            // Fields 14 and 15 are the time in the program and in the kernel, in hundredths of a second.
            stat.split(' ').skip(13).take(2).filter_map(|field| field.parse::<u64>().ok()).sum()
        };
        let all: u64 = self.demo.json()["nodes"].as_array().into_iter().flatten().map(ticks).sum();
        Duration::from_millis(10 * all)
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// A console, and a reader of the stream that its page reads. Nothing draws the pictures.
struct Page(Child);

impl Page {
    fn open(demo: &Demo) -> Page {
        let mut command = demo.command(&words("-o json console --port 0"));
        let mut page = Page(command.stdout(Stdio::piped()).spawn().expect("kvctl starts"));
        let line = page.0.stdout.as_mut().and_then(|output| BufReader::new(output).lines().next()?.ok());
        let announced: Value = serde_json::from_str(&line.unwrap_or_default()).expect("the console starts");
        let address =
            announced["address"].as_str().and_then(|it| it.strip_prefix("http://")?.split_once("/#k="));
        let (host, key) = address.expect("the address has a key");
        let mut stream = TcpStream::connect(host).expect("the console listens");
        write!(
            stream,
            "GET /v1/live/pictures HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {key}\r\n\r\n"
        )
        .expect("the console reads");
        let (mut pictures, mut status) = (BufReader::new(stream), String::new());
        pictures.read_line(&mut status).expect("the console answers");
        assert!(status.contains(" 200 "), "{status}");
        thread::spawn(move || io::copy(&mut pictures, &mut io::sink()));
        // Gives the console time to connect to the nodes.
        thread::sleep(Duration::from_millis(500));
        page
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        let _gone = self.0.kill().and_then(|()| self.0.wait());
    }
}
