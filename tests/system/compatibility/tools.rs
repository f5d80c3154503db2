//! Compares `kvmirror`, `kvmon` and the program of a service with those of the previous release.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use testcluster::internal::free_ports;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};

use super::recorded::{self, Answer, Recorded, metrics_of, pages_of, stdout_of, words_in_help};
use super::{NODE, Process};

/// The pages of every program with metrics.
const PAGES: [&str; 4] = ["/livez", "/readyz", "/metrics", "/nowhere"];

/// Runs the programs of one build in a directory, and records their answers.
struct Session<'a> {
    programs: &'a Path,
    dir: TempDir,
    recorded: Recorded,
}

impl Session<'_> {
    /// Begins with the help of these commands of a program.
    fn new<'a>(programs: &'a Path, program: &str, commands: &[&str]) -> Session<'a> {
        let words = words_in_help(&programs.join(program), commands);
        Session {
            programs,
            dir: tempfile::tempdir().unwrap(),
            recorded: Recorded { words, ..Recorded::default() },
        }
    }

    /// Starts a cluster of one node, without writing a key.
    fn cluster(&self) -> Nodes {
        let mut nodes = Nodes::plan(Plan::new(1));
        nodes.node_mut(1).program = Some(self.programs.join("kvserver"));
        nodes.start_all();
        tests::kvctl(&nodes.endpoints(), &["scan", ""]);
        nodes
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join(name), text).unwrap();
    }

    /// The first word of the line is the program.
    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(self.programs.join(words.next().unwrap()));
        command.args(words).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    fn spawn(&self, line: &str) -> Process {
        Process(self.command(line).stderr(Stdio::null()).spawn().unwrap())
    }

    fn await_success(&self, line: &str) {
        until(line, 2 * TIMEOUT, || self.command(line).output().unwrap().status.success().then_some(()));
    }

    /// Records the answer to each line. `more` has further arguments, which may differ between runs.
    fn record(&mut self, lines: &[&str], more: &str) {
        for line in lines {
            let answer = Answer::of(&mut self.command(&format!("{line} {more}")));
            self.recorded.calls.insert(format!("{:02} {line}", self.recorded.calls.len()), answer);
        }
    }

    /// Records the pages and the metrics, once the program is ready and has these metrics.
    fn record_port(&mut self, address: &str, awaited: &[&str]) {
        self.recorded.metrics = until("the metrics", TIMEOUT, || {
            let is_ready = tests::page(address, "/readyz", "").contains(" 200 ");
            Some(metrics_of(address))
                .filter(|found| is_ready && awaited.iter().all(|name| found.contains(*name)))
        });
        self.recorded.pages.extend(pages_of(address, &PAGES));
    }
}

fn ask_kvmirror(programs: &Path) -> Recorded {
    let commands = ["", "run", "status", "verify", "switchover", "failover", "rejoin", "remove"];
    let mut session = Session::new(programs, "kvmirror", &commands);
    let clusters = [session.cluster(), session.cluster()];
    let [source, target] = clusters.each_ref().map(Nodes::endpoints);
    let [metrics, nowhere]: [String; 2] = free_ports(2).unwrap().try_into().unwrap();
    let file = |settings: &str, source: &[String], access: &str| {
        format!(
            "{settings}\n[source]\nendpoints = {source:?}\n{access}\n[target]\nendpoints = {target:?}\n{access}"
        )
    };
    session.write("mirror.toml", &file(&format!("timeout = '30s'\nmetrics = '{metrics}'"), &source, ""));
    let mirror = "mirror.toml -o json";
    tests::kvctl(&source, &["put", "a", "1"]);
    session.record(&["kvmirror status", "kvmirror status --max-lag 1h", "kvmirror verify"], mirror);

    let run = session.spawn("kvmirror run mirror.toml");
    session.await_success("kvmirror status mirror.toml --max-lag 1h");
    session.record_port(&metrics, &["synod_mirror_lag_seconds"]);
    drop(run);
    let lines = [
        "kvmirror status --max-lag 1h",
        "kvmirror verify",
        "kvmirror switchover --to target --max-pause 40s",
        "kvmirror switchover --to target --max-pause 40s",
        "kvmirror switchover --to nonsense",
        "kvmirror failover --to source",
    ];
    session.record(&lines, mirror);
    tests::kvctl(&target, &["put", "a", "lost", "--ttl", "1h"]);
    let lines = [
        "kvmirror failover --to source --accept-loss",
        "kvmirror rejoin --lost lost.jsonl",
        "kvmirror remove",
    ];
    session.record(&lines, mirror);
    let lost = fs::read_to_string(session.dir.path().join("lost.jsonl")).unwrap();
    session.recorded.pages.insert("lost.jsonl".to_owned(), Answer::of_json(&lost));

    // A file with every key is accepted, so the command fails only when no cluster answers.
    session.write("node.toml", NODE);
    session.await_success("kvctl certs create --config node.toml");
    session.await_success("kvctl token create token");
    let access =
        "cacert = 'certs/ca.pem'\ncert = 'certs/admin.pem'\nkey = 'certs/admin.key'\ntoken_file = 'token'";
    let consul = format!("[consul]\naddress = '{nowhere}'\ncluster_name = 'shop'\ntoken_file = 'token'");
    let settings = format!("interval = '2s'\ntimeout = '100ms'\nmetrics = '{metrics}'\n{consul}");
    session.write("full.toml", &file(&settings, &[nowhere], access));
    session.record(&["kvmirror status full.toml", "kvmirror status absent.toml"], "-o json");
    session.recorded
}

#[test]
#[ignore = "slow: switches two clusters over and back"]
fn kvmirror_answers_as_it_did() {
    recorded::check("kvmirror.json", ask_kvmirror);
}

fn ask_kvmon(programs: &Path) -> Recorded {
    let mut session = Session::new(programs, "kvmon", &["", "run", "check", "traces"]);
    let cluster = session.cluster();
    let [listen, nowhere]: [String; 2] = free_ports(2).unwrap().try_into().unwrap();
    let endpoints = format!("-e {} --timeout 30s --node-timeout 30s -o json", cluster.endpoint(1));
    // A busy machine makes a cluster look degraded.
    let line = format!("kvmon check {endpoints}");
    let report = until("a healthy cluster", 2 * TIMEOUT, || {
        Some(session.command(&line).output().unwrap()).filter(|output| output.status.success())
    });
    session
        .recorded
        .pages
        .insert("check".to_owned(), Answer::of_json(str::from_utf8(&report.stdout).unwrap()));
    session.record(&["kvmon check --timeout 100ms", "kvmon traces"], &format!("-e {nowhere} -o json"));

    let _run = session.spawn(&format!("kvmon run --listen {listen} {endpoints}"));
    let awaited = [
        "synod_probe_seconds_count",
        "synod_canary_events_total",
        "synod_canary_replica_seconds_count",
        "synod_canary_seconds_count",
        "synod_canary_wrong_answers_total",
    ];
    session.record_port(&listen, &awaited);
    // Routes are traced only where the machine allows ICMP.
    session.recorded.metrics.retain(|name| !name.contains("_hops") && !name.contains("_route_"));
    session.recorded
}

#[test]
#[ignore = "slow: needs kvmon, which `cargo test` leaves out"]
fn kvmon_answers_as_it_did() {
    if std::env::var_os("SYNOD_PROGRAMS").is_none() {
        let mut build = tests::cargo();
        build
            .args(["build", "--quiet", "--workspace", "--exclude=wire-codegen", "--bin=kvmon", "--test=tidy"])
            .arg("--target-dir")
            .arg(tests::binaries().parent().unwrap());
        assert!(build.status().unwrap().success());
    }
    recorded::check("kvmon.json", ask_kvmon);
}

fn post(address: &str, path: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "POST {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn ask_service(programs: &Path) -> Recorded {
    let commands = [
        "dev",
        "run",
        "execute",
        "query",
        "status",
        "member add",
        "member remove",
        "member replace",
        "config check",
    ];
    let mut session = Session::new(programs, "job-queue", &commands);
    session.recorded.configuration = stdout_of(&programs.join("job-queue"), "config default");
    let [client, peer, http]: [String; 3] = free_ports(3).unwrap().try_into().unwrap();
    let node = format!("{{ id = 1, client = '{client}', peer = '{peer}', http = '{http}' }}");
    session.write("node.toml", &format!("node = 1\ndata_dir = 'data'\nnodes = [{node}]"));
    let _run = session.spawn("job-queue run --config node.toml");
    let lines = [
        r#"job-queue execute {"push":"a"}"#,
        "job-queue query",
        "job-queue execute pop",
        "job-queue execute nonsense",
        "job-queue status",
        "job-queue member add 9",
        "job-queue member remove 1",
    ];
    session.record(&lines, &format!("-e {client} --timeout 60s -o json"));
    session.record_port(&http, &["synod_service_version"]);
    session.recorded.pages.extend(pages_of(&http, &["/api/v1/status"]));
    for (call, body) in [("execute", r#"{"push":"a"}"#), ("execute", "7"), ("query", "null")] {
        let response = until("an answer", TIMEOUT, || {
            let response = post(&http, &format!("/api/v1/{call}"), body);
            (!response.contains(" 503 ") && !response.contains(" 504 ")).then_some(response)
        });
        session.recorded.pages.insert(format!("POST {call} {body}"), Answer::of_response(&response));
    }
    session.recorded
}

#[test]
fn the_program_of_a_service_answers_as_it_did() {
    recorded::check("service.json", ask_service);
    Recorded::read("service.json").assert_configuration_is_valid("job-queue");
}
