//! Runs the nodes of a sample service as processes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use service::{App, Client, ClientOptions, Status};
use tempfile::TempDir;
use test_helpers::process::Process;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn program(sample: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sample-service"));
    command.env("SAMPLE", sample).env("COUNTER_TIMEOUT", "300s").env("JOB_QUEUE_TIMEOUT", "300s");
    command.env("LIST_TIMEOUT", "300s");
    command
}

/// Returns the exit code, and stdout followed by stderr.
pub(crate) fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
pub(crate) fn expect((code, text): (i32, String), expected: i32, part: &str) {
    assert_eq!(code, expected, "expected {expected} and {part:?}, got {code}: {text}");
    assert!(text.contains(part), "expected {expected} and {part:?}, got {code}: {text}");
}

#[track_caller]
pub(crate) fn until<T>(condition: impl FnMut() -> Option<T>) -> T {
    test_helpers::wait::until("a condition", TIMEOUT, condition)
}

pub(crate) struct Nodes {
    pub(crate) sample: &'static str,
    pub(crate) dir: TempDir,
    pub(crate) running: BTreeMap<u32, Process>,
    /// Further lines of each configuration, in which `#` stands for the node's id.
    pub(crate) settings: String,
    founders: u32,
    ports: Vec<String>,
}

impl Nodes {
    pub(crate) fn new(sample: &'static str, founders: u32, settings: &str) -> Nodes {
        let dir = tempfile::tempdir().unwrap();
        let ports = testcluster::internal::free_ports(15).unwrap();
        Nodes { sample, dir, running: BTreeMap::new(), settings: settings.to_owned(), founders, ports }
    }

    pub(crate) fn start(sample: &'static str, founders: u32, settings: &str) -> Nodes {
        let mut nodes = Nodes::new(sample, founders, settings);
        nodes.restart(1..=founders);
        nodes
    }

    /// The ports for clients, nodes and HTTP.
    pub(crate) fn addresses(&self, node: u32) -> &[String; 3] {
        &self.ports.as_chunks().0[node as usize - 1]
    }

    /// Kills all of these nodes, starts them, and waits until they are ready.
    pub(crate) fn restart(&mut self, nodes: impl IntoIterator<Item = u32> + Clone) {
        for node in nodes.clone() {
            self.kill(node);
        }
        for node in nodes.clone() {
            self.spawn(node);
        }
        for node in nodes {
            until(|| {
                assert!(self.exit_code(node).is_none(), "node {node} has ended");
                (self.http(node, "GET /readyz", "", b"").0 == 200).then_some(())
            });
        }
    }

    pub(crate) fn spawn(&mut self, node: u32) {
        let joins = node > self.founders;
        let settings = self.settings.replace('#', &node.to_string());
        let mut text = format!("node = {node}\ndata_dir = 'n{node}'\njoins = {joins}\n{settings}\n");
        for id in (1..=self.founders).chain(joins.then_some(node)) {
            let [client, peer, http] = self.addresses(id);
            text += &format!("[[nodes]]\nid = {id}\nclient = '{client}'\npeer = '{peer}'\nhttp = '{http}'\n");
        }
        let file = self.dir.path().join(format!("n{node}.toml"));
        fs::write(&file, text).unwrap();
        let mut command = program(self.sample);
        command.args(["run", "--exit-with-stdin", "--config"]).arg(&file).current_dir(&self.dir);
        command.stdin(Stdio::piped()).stderr(File::create(file.with_extension("log")).unwrap());
        self.running.insert(node, Process(command.spawn().unwrap()));
    }

    pub(crate) fn kill(&mut self, node: u32) {
        self.running.remove(&node);
    }

    pub(crate) fn exit_code(&mut self, node: u32) -> Option<i32> {
        self.running.get_mut(&node)?.0.try_wait().unwrap().map(|status| status.code().unwrap_or(-1))
    }

    /// Starts a node that must fail. Returns its exit code and its log.
    pub(crate) fn fail(&mut self, node: u32) -> (i32, String) {
        self.kill(node);
        self.spawn(node);
        (until(|| self.exit_code(node)), self.log(node))
    }

    pub(crate) fn log(&self, node: u32) -> String {
        fs::read_to_string(self.dir.path().join(format!("n{node}.log"))).unwrap()
    }

    fn endpoints(&self) -> Vec<&str> {
        self.running.keys().map(|node| self.addresses(*node)[0].as_str()).collect()
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = program(self.sample);
        command.args(line.split(' ')).args(["-e", &self.endpoints().join(",")]).current_dir(&self.dir);
        command
    }

    pub(crate) fn cli(&self, line: &str) -> (i32, String) {
        run(&mut self.command(line))
    }

    /// Waits for a status with a leader.
    pub(crate) fn status(&self) -> Status {
        until(|| serde_json::from_str(&self.cli("status -o json").1).ok())
    }

    pub(crate) async fn client<A: App>(&self) -> Client<A> {
        let mut options = ClientOptions::new(self.endpoints());
        options.timeout = TIMEOUT;
        Client::connect_with(options).await.unwrap()
    }

    /// Returns the status code and the body; 0 if the node doesn't answer.
    pub(crate) fn http(&self, node: u32, request: &str, headers: &str, body: &[u8]) -> (i32, String) {
        let mut response = String::new();
        if let Ok(mut stream) = TcpStream::connect(&self.addresses(node)[2]) {
            let head = format!("{request} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
            // A node may refuse a request before it has all of it.
            let _sent = stream.write_all(&[head.as_bytes(), body].concat());
            let _read = stream.read_to_string(&mut response);
        }
        response
            .split_once("\r\n\r\n")
            .map_or_else(Default::default, |(head, body)| (head[9..12].parse().unwrap(), body.to_owned()))
    }

    /// Repeats a POST while the cluster is unavailable.
    pub(crate) fn post(&self, node: u32, call: &str, headers: &str, body: &str) -> (i32, String) {
        let request = format!("POST /api/v1/{call}");
        until(|| {
            Some(self.http(node, &request, headers, body.as_bytes()))
                .filter(|(code, _)| ![0, 503, 504].contains(code))
        })
    }

    pub(crate) fn metric(&self, node: u32, name: &str) -> f64 {
        let page = self.http(node, "GET /metrics", "", b"").1;
        page.lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
            .unwrap_or_else(|| panic!("no {name} in {page}"))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        while let Some(&node) = self.running.keys().next() {
            self.kill(node);
            if std::thread::panicking() {
                println!("log of node {node}:\n{}", self.log(node));
            }
        }
    }
}
