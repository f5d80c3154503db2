//! Measures what watchers, times to live, an export, a mirror, the console, TLS and a new build cost in throughput:
//! `SYNOD_PROGRAMS=$PWD/target/dist cargo run -p measurements --example costs -- [COMPARISON…]`.
//!
//! Each comparison runs `kvctl bench` with and without its subject, in turn, and prints rows of a Markdown table. This
//! program only starts the others, so it needn't be optimized. `ROUNDS` and `KEYS` change the size, and `BASELINE` names
//! a directory with other programs than those of the previous release.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tests::mirror::Mirror;
use tests::nodes::{TIMEOUT, until};
use tests::work::env_or;
use tests::{Demo, Process, binaries, released};

const COMPARISONS: [(&str, fn()); 8] = [
    ("builds", builds),
    ("tls", tls),
    ("console", console),
    ("watchers", || watchers(env_or("KEYS", 1_000_000))),
    ("ttl", ttl),
    ("export", export),
    ("mirror", mirror),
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

/// The two sides of a comparison, as indexes.
const WITHOUT: usize = 0;
const WITH: usize = 1;

fn builds() {
    let previous = || released::binaries(released::Profile::Dist).to_path_buf();
    let baseline = env::var_os("BASELINE").map_or_else(previous, PathBuf::from);
    // Both get the same load generator, since the keys of `kvctl bench` differ between releases.
    let start = |side: usize| Cluster::start([&baseline, binaries()][side], &baseline, &[]);
    compare_clusters("this build", &[("put", 1), ("put", 256), ("get", 1), ("get", 256)], start);
}

fn tls() {
    let start = |side| Cluster::start(binaries(), binaries(), if side == WITH { &["--tls"] } else { &[] });
    compare_clusters("TLS on all ports", &[("put", 256), ("get", 256)], start);
}

/// Runs workloads, each with its number of callers, on two new clusters per round.
fn compare_clusters(name: &str, loads: &[(&str, u32)], start_cluster: impl Fn(usize) -> Cluster) {
    let mut rows: Vec<Vec<_>> = loads.iter().map(|_| Vec::new()).collect();
    for round in rounds() {
        let clusters = both(round, &start_cluster);
        for (row, (workload, callers)) in rows.iter_mut().zip(loads) {
            // The callers write all keys before they read, which takes a single one long.
            let load = format!("--workload {workload} --clients {callers} --keys {}", 40 * callers);
            let start = |side: usize| clusters[side].start_bench(&load, 2);
            row.push(measure_pairs(3, |turn| interleaved(&clusters, turn, start)));
        }
    }
    for (row, (workload, callers)) in rows.iter().zip(loads) {
        print_row(&format!("{name}: {workload}, {callers}"), row);
    }
}

fn console() {
    let cluster = Cluster::start(binaries(), binaries(), &[]);
    let puts = |side| {
        let _page = (side == WITH).then(|| open_page(&cluster.demo));
        cluster.bench("--clients 256", 2)
    };
    print_row("a page of the console", &rounds().map(|_| measure(4, puts)).collect::<Vec<_>>());
}

/// Needs two clusters, because shards keep recording their changes for minutes after the last watcher has left.
fn watchers(keys: u64) {
    let arguments = ["", " --watchers 5000"].map(|more| format!("--keep --id 1 --keys {keys}{more}"));
    let round = |round| {
        let clusters = both(round, |side| Cluster::filled(&arguments[side]));
        // A short run would miss the messages to quiet watchers, and depend on whether it includes a checkpoint.
        interleaved(&clusters, round, |side| {
            clusters[side].start_bench(&format!("{} --clients 256", arguments[side]), 30).with_nodes()
        })
    };
    print_row(&format!("5,000 watchers, {keys} keys"), &rounds().map(round).collect::<Vec<_>>());
}

/// All rounds use the same two clusters, because it takes minutes to fill them.
fn ttl() {
    let keys = env_or("KEYS", 10_000_000);
    let arguments = ["", " --ttl 1h"].map(|more| format!("--keep --id 1 --keys {keys}{more}"));
    let clusters = both(0, |side| Cluster::filled(&arguments[side]));
    let round =
        |round| both(round, |side| clusters[side].bench(&format!("{} --clients 256", arguments[side]), 2));
    print_row(&format!("times to live, {keys} keys"), &rounds().map(round).collect::<Vec<_>>());
}

/// One export follows the other while the callers overwrite the exported keys. Also prints their durations, and the memory.
fn export() {
    let keys = env_or("KEYS", 1_000_000);
    let arguments = format!("--keep --id 1 --keys {keys}");
    let cluster = Cluster::filled(&arguments);
    for callers in [16, 256] {
        let puts = |side| {
            cluster.place_leaders();
            let mut run = cluster.start_bench(&format!("{arguments} --clients {callers}"), 6);
            let mut durations = Vec::new();
            let mut memory_mib = 0;
            while run.is_running() {
                let began = Instant::now();
                let mut export = (side == WITH).then(|| start_export(&cluster.demo));
                loop {
                    // The interval at which the memory is sampled.
                    thread::sleep(Duration::from_millis(20));
                    memory_mib = memory_mib.max(cluster.memory_mib());
                    let Some(Process(export)) = &mut export else { break };
                    if let Some(status) = export.try_wait().expect("kvctl is a child process") {
                        assert!(status.success(), "the export has failed");
                        durations.push(began.elapsed());
                        break;
                    }
                }
            }
            eprintln!("{callers} callers: largest node {memory_mib} MiB, exports {durations:.1?}");
            run.finish()
        };
        let rows: Vec<_> = rounds().map(|round| both(round, puts)).collect();
        print_row(&format!("exports of {keys} keys, {callers} callers"), &rows);
    }
}

fn start_export(demo: &Demo) -> Process {
    let mut command = demo.command(&["export"]);
    Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("kvctl starts"))
}

/// The secondary and `kvmirror` share the machine with the primary. Also prints lags and pauses.
fn mirror() {
    let keys = env_or("KEYS", 1_000_000);
    let arguments = format!("--keep --id 1 --keys {keys}");
    let cluster = Cluster::filled(&arguments);
    let target = Demo::start(&[]);
    let mirror = Mirror::new(&cluster.demo.endpoints(), &target.endpoints());
    let began = Instant::now();
    drop(mirror.start());
    eprintln!("first copy: {:.1?}", began.elapsed());
    for callers in [16, 256] {
        let puts = |side| {
            cluster.place_leaders();
            let process = (side == WITH).then(|| mirror.start());
            cluster.await_idle();
            let mut run = cluster.start_bench(&format!("{arguments} --clients {callers}"), 6);
            let mut lag_ms = 0;
            while run.is_running() {
                // Samples the lag on both sides, so that both pay for it.
                thread::sleep(Duration::from_millis(300));
                lag_ms = lag_ms.max(mirror.ok("status")["target"]["lag_ms"].as_u64().expect("a lag"));
            }
            if let Some(_killed) = process {
                eprintln!("{callers} callers: longest lag {lag_ms} ms");
            }
            run.finish()
        };
        let rows: Vec<_> = rounds().map(|round| both(round, puts)).collect();
        print_row(&format!("a mirror, {keys} keys, {callers} callers"), &rows);
    }
    let pauses = rounds().flat_map(|_| ["target", "source"]).filter_map(|side| mirror.switch_to(side));
    eprintln!("pauses of switchovers without load, in ms: {:?}", pauses.collect::<Vec<_>>());
}

fn rounds() -> Range<u64> {
    0..env_or("ROUNDS", 7).max(1)
}

/// Does something for both sides. Which one comes first changes with each turn.
fn both<T>(turn: u64, run: impl Fn(usize) -> T) -> [T; 2] {
    let first = turn.is_multiple_of(2).then(|| run(WITHOUT));
    let with = run(WITH);
    [first.unwrap_or_else(|| run(WITHOUT)), with]
}

/// Runs a load on both clusters during the same period. The runs take turns, each for a short slice of time, so both sides
/// see the same changes in the machine's speed.
fn interleaved<'a>(clusters: &[Cluster; 2], turn: u64, start: impl Fn(usize) -> Run<'a>) -> [Sample; 2] {
    const SLICE: Duration = Duration::from_millis(50);
    clusters.iter().for_each(Cluster::place_leaders);
    let mut runs = both(turn, start);
    runs.iter_mut().for_each(|run| run.signal(Signal::STOP));
    while runs.iter_mut().any(Run::is_running) {
        for run in &mut runs {
            run.signal(Signal::CONT);
            thread::sleep(SLICE);
            run.signal(Signal::STOP);
        }
    }
    runs.iter_mut().for_each(|run| run.signal(Signal::CONT));
    // Each side had half of the time.
    runs.map(Run::finish).map(|sample| Sample { per_second: 2.0 * sample.per_second, ..sample })
}

/// Returns the means of several runs of both sides, because the speed of a shared machine changes from second to
/// second.
fn measure(runs: u64, run: impl Fn(usize) -> Sample) -> [Sample; 2] {
    measure_pairs(runs, |turn| both(turn, &run))
}

/// Like [`measure`], for a function that runs both sides.
fn measure_pairs(runs: u64, run: impl Fn(u64) -> [Sample; 2]) -> [Sample; 2] {
    let pairs: Vec<[Sample; 2]> = (0..runs).map(run).collect();
    [WITHOUT, WITH].map(|side| {
        let mean = |figure: fn(&Sample) -> f64| {
            pairs.iter().map(|pair| figure(&pair[side])).sum::<f64>() / pairs.len() as f64
        };
        Sample { per_second: mean(|it| it.per_second), cpu_us: mean(|it| it.cpu_us) }
    })
}

fn print_row(name: &str, rounds: &[[Sample; 2]]) {
    let spread = |figure: &dyn Fn(&[Sample; 2]) -> f64| {
        let mut all: Vec<f64> = rounds.iter().map(figure).collect();
        all.sort_by(f64::total_cmp);
        (all[all.len() / 2], all[0], all[all.len() - 1])
    };
    let (ratio, least, most) = spread(&|[without, with]| with.per_second / without.per_second);
    let [without, with] = [WITHOUT, WITH].map(|side| spread(&|round| round[side].per_second).0);
    let [cpu_without, cpu_with] = [WITHOUT, WITH].map(|side| spread(&|round| round[side].cpu_us).0);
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
    fn start(programs: &Path, generator: &Path, flags: &[&str]) -> Cluster {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let cluster = Cluster {
            demo: Demo::start_with(programs, dir.path(), flags),
            generator: generator.join("kvctl"),
            _dir: dir,
        };
        // A new cluster is slower while it creates the segments of its log.
        cluster.bench("--clients 1024", 2);
        cluster
    }

    /// Starts a cluster, writes all keys of a load, and runs the load so that memory and logs reach their steady size.
    fn filled(arguments: &str) -> Cluster {
        let cluster = Cluster::start(binaries(), binaries(), &[]);
        cluster.bench(&format!("{arguments} --fill --clients 4096"), 15);
        cluster
    }

    fn bench(&self, arguments: &str, seconds: u32) -> Sample {
        self.place_leaders();
        self.start_bench(arguments, seconds).finish()
    }

    fn start_bench(&self, arguments: &str, seconds: u32) -> Run<'_> {
        let cpu_before = self.cpu();
        let line = format!("-o json --timeout 60s bench --seconds {seconds} {arguments}");
        let mut command = Command::new(&self.generator);
        command.args(split_line(&line)).env("KVCTL_DEMO", self.demo.dir());
        let generator = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("kvctl starts");
        Run { cluster: self, generator, nodes: Vec::new(), line, seconds, cpu_before }
    }

    /// Lets each node lead one group. Throughput depends on where the leaders are.
    fn place_leaders(&self) {
        for (group, node) in [(0, 3), (1, 1), (2, 2)] {
            until("a leadership transfer", TIMEOUT, || {
                if self.demo.leader(group) == node {
                    return Some(());
                }
                self.demo.kvctl(&split_line(&format!("member transfer-leader --group {group} --to {node}")));
                None
            });
        }
    }

    /// Waits for the end of checkpoints, which would slow down the other side.
    fn await_idle(&self) {
        const SPAN: Duration = Duration::from_millis(200);
        until("idle nodes", 2 * TIMEOUT, || {
            let before = self.cpu();
            thread::sleep(SPAN);
            (self.cpu() - before <= SPAN / 10).then_some(())
        });
    }

    /// The CPU time that the nodes have used.
    fn cpu(&self) -> Duration {
        let ticks = |node: Pid| -> u64 {
            let stat =
                fs::read_to_string(format!("/proc/{}/stat", node.as_raw_nonzero())).expect("the node runs");
            // Fields 14 and 15 are the time in the program and in the kernel, in hundredths of a second.
            stat.split(' ').skip(13).take(2).filter_map(|field| field.parse::<u64>().ok()).sum()
        };
        Duration::from_millis(10 * self.pids().into_iter().map(ticks).sum::<u64>())
    }

    /// The resident memory of the largest node.
    fn memory_mib(&self) -> u64 {
        let kib = |node: Pid| -> Option<u64> {
            let status = fs::read_to_string(format!("/proc/{}/status", node.as_raw_nonzero())).ok()?;
            status.split_once("VmRSS:")?.1.split_whitespace().next()?.parse().ok()
        };
        self.pids().into_iter().filter_map(kib).max().expect("the nodes run") >> 10
    }

    fn pids(&self) -> Vec<Pid> {
        let pid = |node: &Value| Pid::from_raw(node["pid"].as_i64()?.try_into().ok()?);
        let demo = self.demo.json();
        demo["nodes"].as_array().into_iter().flatten().map(|node| pid(node).expect("the node runs")).collect()
    }
}

/// A running `kvctl bench`.
struct Run<'a> {
    cluster: &'a Cluster,
    generator: Child,
    /// The nodes that stop and continue with the generator.
    nodes: Vec<Pid>,
    line: String,
    seconds: u32,
    cpu_before: Duration,
}

impl Run<'_> {
    /// Makes the nodes take turns, too. Otherwise their checkpoints would use the slices of the other side.
    fn with_nodes(self) -> Self {
        Run { nodes: self.cluster.pids(), ..self }
    }

    fn is_running(&mut self) -> bool {
        self.generator.try_wait().expect("kvctl is a child process").is_none()
    }

    fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            kill_process(Pid::from_child(&self.generator), signal).expect("kvctl is a child process");
        }
        self.nodes.iter().for_each(|node| kill_process(*node, signal).expect("the node runs"));
    }

    fn finish(self) -> Sample {
        let Run { cluster, generator, line, seconds, cpu_before, .. } = self;
        let output = generator.wait_with_output().expect("kvctl is a child process");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        let result: Value = serde_json::from_slice(&output.stdout).expect("bench prints JSON");
        assert!(result["errors"] == 0 && result["watch_events"] != 0, "{line}: {result}");
        cluster.await_idle();
        let per_second = result["ops_per_s"].as_f64().expect("bench prints its throughput");
        let cpu_us = (cluster.cpu() - cpu_before).as_secs_f64() * 1e6;
        Sample { per_second, cpu_us: cpu_us / per_second / f64::from(seconds) }
    }
}

fn split_line(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Starts a console, and a reader of the stream that its page reads. Nothing draws the pictures.
fn open_page(demo: &Demo) -> Process {
    let mut command = demo.command(&split_line("-o json console --port 0"));
    let mut page = Process(command.stdout(Stdio::piped()).spawn().expect("kvctl starts"));
    let line = page.0.stdout.as_mut().and_then(|output| BufReader::new(output).lines().next()?.ok());
    let announced: Value = serde_json::from_str(&line.unwrap_or_default()).expect("the console starts");
    let address = announced["address"].as_str().and_then(|it| it.strip_prefix("http://")?.split_once("/#k="));
    let (host, key) = address.expect("the address has a key");
    let mut stream = TcpStream::connect(host).expect("the console listens");
    write!(stream, "GET /v1/live/pictures HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {key}\r\n\r\n")
        .expect("the console reads");
    let mut pictures = BufReader::new(stream);
    let mut status = String::new();
    pictures.read_line(&mut status).expect("the console answers");
    assert!(status.contains(" 200 "), "{status}");
    thread::spawn(move || io::copy(&mut pictures, &mut io::sink()));
    // Gives the console time to connect to the nodes.
    thread::sleep(Duration::from_millis(500));
    page
}
