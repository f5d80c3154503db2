//! Helpers of the tests that run real `kvserver` and `kvctl` processes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use client::Routing;
use rustix::process::{Pid, Signal};
pub use test_helpers::process::Process;

use crate::nodes::TIMEOUT;

pub mod cluster;
pub mod manual;
pub mod mirror;
pub mod nodes;
pub mod proxy;
pub mod released;
pub mod replacement;
pub mod root;
pub mod scaling;
pub mod work;

/// Returns a command that runs cargo without the variables that cargo sets for this test. With them, build
/// scripts would run again, and everything that depends on them would be rebuilt.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // In a package's folder, cargo would select only that package.
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars().filter(|(name, _)| of_package(name)) {
        command.env_remove(name);
    }
    command
}

/// Returns the directory with the programs of this build. Builds them if necessary. `SYNOD_PROGRAMS`
/// names another directory, for example one with optimized programs.
///
/// # Panics
/// If the build fails.
pub fn binaries() -> &'static Path {
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    test_helpers::signals::restore_for_children();
    DIR.get_or_init(|| {
        if let Some(dir) = std::env::var_os("SYNOD_PROGRAMS") {
            return dir.into();
        }
        let test = std::env::current_exe().expect("a test knows its own path");
        let dir = test.ancestors().nth(2).expect("tests live in target/<profile>/deps").to_path_buf();
        let target = dir.parent().expect("a profile has a target directory");
        let mut build = cargo();
        // Selects the same features as `cargo test`, which has built these programs already.
        let all = ["--bin=kvctl", "--bin=kvserver", "--bin=kvmirror", "--bin=job-queue", "--test=tidy"];
        build.args(["build", "--quiet"]).args(all).arg("--target-dir").arg(target);
        if dir.ends_with("release") {
            build.arg("--release");
        }
        let built = build.status().expect("cargo runs");
        assert!(built.success(), "the programs can't be built");
        dir
    })
}

/// A cluster that `kvctl demo` started. It stops when this is dropped. If the test failed, its directory is
/// kept.
pub struct Demo {
    programs: PathBuf,
    child: Option<Child>,
    dir: PathBuf,
    own: Option<tempfile::TempDir>,
}

/// Unoptimised nodes take long to read a large log when they start.
fn checkpoint_sooner(command: &mut Command) {
    if cfg!(debug_assertions) && std::env::var_os("SYNOD_PROGRAMS").is_none() {
        command.env("KVSERVER_LIMITS__CHECKPOINT_LOG", "8MiB");
    }
}

impl Demo {
    /// Starts a demo cluster in a new directory.
    pub fn start(arguments: &[&str]) -> Demo {
        let own = tempfile::tempdir().expect("a temporary directory");
        let mut demo = Demo::start_in(own.path(), arguments);
        demo.own = Some(own);
        demo
    }

    /// Starts a demo cluster in this directory, with the data that is there, and waits until it serves.
    ///
    /// # Panics
    /// If it doesn't serve in time.
    pub fn start_in(dir: &Path, arguments: &[&str]) -> Demo {
        Demo::start_with(binaries(), dir, arguments)
    }

    /// The same with the programs in another directory.
    ///
    /// # Panics
    /// If it doesn't serve in time.
    pub fn start_with(programs: &Path, dir: &Path, arguments: &[&str]) -> Demo {
        let ready = dir.join("demo.json");
        let _absent = std::fs::remove_file(&ready);
        let log = std::fs::File::create(dir.join("demo.log")).expect("the directory is writable");
        let mut command = Command::new(programs.join("kvctl"));
        command.args(["demo", "--no-shell", "--base-port", "0", "--data-dir"]).arg(dir).args(arguments);
        checkpoint_sooner(&mut command);
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a second handle")).stderr(log);
        let child = command.spawn().expect("kvctl starts");
        let demo =
            Demo { programs: programs.to_path_buf(), child: Some(child), dir: dir.to_path_buf(), own: None };
        let began = Instant::now();
        while !ready.exists() {
            assert!(began.elapsed() < TIMEOUT, "no cluster:\n{}", demo.log());
            std::thread::sleep(Duration::from_millis(20));
        }
        demo
    }

    /// The directory of the cluster.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("demo.log")).unwrap_or_default()
    }

    /// The content of `demo.json`.
    ///
    /// # Panics
    /// If it isn't JSON.
    pub fn json(&self) -> serde_json::Value {
        let text = std::fs::read_to_string(self.dir.join("demo.json")).expect("a ready demo has demo.json");
        serde_json::from_str(&text).expect("demo.json is JSON")
    }

    /// Returns an address of a node, as `host:port`. `which` is `client`, `peer` or `http`.
    ///
    /// # Panics
    /// If there is no such node.
    pub fn port(&self, node: usize, which: &str) -> String {
        self.json()["nodes"][node - 1][which].as_str().expect("nodes have ports").to_string()
    }

    /// Sends SIGHUP to a node.
    ///
    /// # Panics
    /// If it doesn't run.
    pub fn reload(&self, node: usize) {
        let pid = self.json()["nodes"][node - 1]["pid"].as_i64().and_then(|pid| Pid::from_raw(pid as i32));
        rustix::process::kill_process(pid.expect("nodes have a pid"), Signal::HUP).expect("the node runs");
    }

    /// Client addresses of all nodes.
    pub fn endpoints(&self) -> Vec<String> {
        let json = self.json();
        let endpoints = json["endpoints"].as_array().expect("a list of endpoints");
        endpoints.iter().map(|e| e.as_str().expect("an address").to_string()).collect()
    }

    /// Returns a command that runs `kvctl` against this cluster.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.programs.join("kvctl"));
        command
            .args(arguments)
            .env("KVCTL_DEMO", &self.dir)
            .envs([CALL_TIMEOUT, NODE_TIMEOUT])
            .stdin(Stdio::null());
        checkpoint_sooner(&mut command);
        command
    }

    /// Returns a command that runs `kvctl` in the demo's directory, with the words of a line and a timeout of a minute.
    pub fn command_line(&self, line: &str) -> Command {
        let mut command = self.command(&Vec::from_iter(line.split(' ')));
        command.current_dir(&self.dir).env("KVCTL_TIMEOUT", "60s");
        command
    }

    /// Runs `kvctl` against this cluster.
    ///
    /// # Panics
    /// If it can't be started.
    pub fn kvctl(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("kvctl starts")
    }

    /// Runs `kvctl` against this cluster and returns its stdout.
    ///
    /// # Panics
    /// If it fails.
    pub fn ok(&self, arguments: &[&str]) -> String {
        let output = self.kvctl(arguments);
        let message = stderr(&output);
        assert!(
            output.status.success(),
            "kvctl {arguments:?}: {:?}\n{message}\n{}",
            output.status,
            self.log()
        );
        String::from_utf8(output.stdout).expect("text")
    }

    /// Waits for a leader of a group, and returns its node.
    ///
    /// # Panics
    /// If there is none in time.
    pub fn leader(&self, group: u64) -> u64 {
        let began = Instant::now();
        loop {
            let status = self.kvctl(&["-o", "json", "status"]).stdout;
            let status: serde_json::Value = serde_json::from_slice(&status).unwrap_or_default();
            let groups = status["groups"].as_array().into_iter().flatten();
            let leader =
                groups.filter(|found| found["id"] == group).find_map(|found| found["leader"].as_u64());
            if let Some(leader) = leader.filter(|leader| *leader > 0) {
                return leader;
            }
            assert!(began.elapsed() < TIMEOUT, "group {group} has no leader");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Stops the cluster with SIGTERM. Returns whether `kvctl demo` succeeded.
    ///
    /// # Panics
    /// If it doesn't stop in time.
    pub fn stop(&mut self) -> bool {
        let Some(mut child) = self.child.take() else { return true };
        let pid = Pid::from_child(&child);
        let _gone = rustix::process::kill_process(pid, Signal::TERM);
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            if let Ok(Some(status)) = child.try_wait() {
                return status.success();
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let _gone = child.kill();
        panic!("the demo doesn't stop:\n{}", self.log());
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stop();
            return;
        }
        if let Some(mut child) = self.child.take() {
            let _gone = rustix::process::kill_process(Pid::from_child(&child), Signal::TERM);
            let _ended = child.wait();
        }
        if let Some(own) = self.own.take() {
            eprintln!("the nodes' logs and data are left in {}", own.keep().display());
        }
    }
}

/// The environment variable that keeps `kvctl` from reporting a node as down only because the machine is busy.
pub const NODE_TIMEOUT: (&str, &str) = ("KVCTL_NODE_TIMEOUT", "4s");

/// The environment variable that keeps a call from failing only because the machine is busy. A test that expects a
/// timeout passes `--timeout`.
const CALL_TIMEOUT: (&str, &str) = ("KVCTL_TIMEOUT", "30s");

/// Returns a command that runs `kvctl` without a demo, and with an empty stdin.
pub fn kvctl_command(arguments: &[&str]) -> Command {
    let mut command = Command::new(binaries().join("kvctl"));
    command.args(arguments).env_remove("KVCTL_DEMO").envs([CALL_TIMEOUT, NODE_TIMEOUT]).stdin(Stdio::null());
    command
}

/// Runs `kvctl` without a cluster.
///
/// # Panics
/// If it can't be started.
pub fn kvctl_alone(arguments: &[&str]) -> Output {
    kvctl_command(arguments).output().expect("kvctl starts")
}

/// Runs `kvctl` against these nodes and returns its stdout.
///
/// # Panics
/// If it fails.
#[track_caller]
pub fn kvctl(endpoints: &[String], arguments: &[&str]) -> String {
    stdout(kvctl_command(&["--timeout", "30s", "-e", &endpoints.join(",")]).args(arguments))
}

/// Runs a command and returns its stdout.
///
/// # Panics
/// If it fails, or its output isn't text.
#[track_caller]
pub fn stdout(command: &mut Command) -> String {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?}: {}\n{}", output.status, stderr(&output));
    String::from_utf8(output.stdout).expect("text")
}

/// Returns the error output of a process as text.
pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns a key that belongs to a group. Different numbers give different keys.
///
/// # Panics
/// If the group has too few shards.
pub fn key_of_group(routing: &Routing, group: u32, number: usize) -> String {
    let is_there = |key: &String| routing.locate(key.as_bytes()).is_some_and(|place| place.group.0 == group);
    let mut keys = (0..1_000).map(|n| format!("account-{n:03}")).filter(is_there);
    keys.nth(number).expect("each group has keys")
}

/// Returns the answer to `GET path`, including its head, or an empty string if nobody listens. If there is a
/// `header`, it must end with a line break.
pub fn page(address: &str, path: &str, header: &str) -> String {
    let mut answer = String::new();
    if let Ok(mut stream) = TcpStream::connect(address) {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{header}\r\n");
        // A node that has just started closes its earlier connections.
        let _closed = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut answer));
    }
    answer
}
