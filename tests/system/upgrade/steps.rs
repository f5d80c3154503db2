//! Follows the steps of "Before you upgrade" with clusters of the previous release that listen beyond loopback, and then
//! goes back under a hold. Clients in Rust and Python work all the time, and none of their calls may fail.
//!
//! Each test runs again in a network namespace of its own, so nothing outside it can reach the nodes.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use client::{Access, Client, ClientOptions, Tls, Token};
use serde_json::Value;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::released::{self, Profile};
use tests::work::{Running, runtime};
use tests::{Process, key_of_group};

use super::transfer_or_audit;

/// The variable that a test gets in its namespace. It names a Python with the libraries that the client needs.
const PYTHON_VARIABLE: &str = "SYNOD_UPGRADE_PYTHON";
/// Makes the addresses of RFC 5737 local, and runs its arguments.
const NETWORK: &str = r#"ip link set lo up; ip address add 192.0.2.254/24 dev lo; exec "$@""#;
/// The lines of a node with a certificate, an authority and users. `{id}` stands for its id.
const SECURED: &str = "cluster_name = 'prod'
tls.cert = '{dir}/certs/n{id}.pem'
tls.key = '{dir}/certs/n{id}.key'
tls.ca = '{dir}/certs/ca.pem'
auth.file = '{dir}/access.toml'
";

#[test]
#[ignore = "upgrade: builds the previous release, and needs a network namespace"]
fn a_plain_cluster_is_upgraded_once_its_files_turn_tls_off() {
    in_a_namespace(|python| follow_the_steps(Cluster::start(""), &["clients", "http", "peers"], python));
}

#[test]
#[ignore = "upgrade: builds the previous release, and needs a network namespace"]
fn a_cluster_with_users_is_upgraded_once_its_files_name_the_omitted_modes() {
    in_a_namespace(|python| follow_the_steps(Cluster::start(SECURED), &["http", "peers"], python));
}

#[test]
#[ignore = "upgrade: builds the previous release, and needs a network namespace"]
fn a_cluster_that_requires_tls_on_all_ports_is_upgraded_as_it_is() {
    let modes = "tls.peers = 'require'\ntls.clients = 'require'\ntls.http = 'require'\n";
    in_a_namespace(|python| follow_the_steps(Cluster::start(&[SECURED, modes].concat()), &[], python));
}

/// `open_ports` are the ports for which the check must ask for a line, in alphabetical order.
fn follow_the_steps(mut cluster: Cluster, open_ports: &[&str], python: &Path) {
    let runtime = runtime();
    let client = runtime.block_on(cluster.connect());
    let routing = runtime.block_on(client.routing());
    let accounts =
        [1, 2].map(|group| [0, 1, 2].map(|number| key_of_group(&routing, group, number).into_bytes()));
    let work = |worker| transfer_or_audit(worker, accounts.clone());
    let running =
        runtime.block_on(Running::start_with(async || cluster.connect().await, 3, accounts.concat(), work));
    let mut counter = Counter::start(python, &cluster);
    let mut await_progress = || {
        runtime.block_on(running.await_answers(3));
        counter.await_progress();
    };
    await_progress();

    // The new program names the missing lines, and the running release accepts them.
    let expected: Vec<String> = open_ports.iter().map(|port| format!("tls.{port} = \"off\"")).collect();
    for id in cluster.nodes.ids() {
        let lines = cluster.missing_lines(id);
        assert_eq!(lines, expected);
        cluster.add_lines(id, &(lines.join("\n") + "\n"));
        for programs in [tests::binaries(), released::binaries(Profile::Dev)] {
            let checked = cluster.check(programs, id);
            assert!(checked.status.success(), "{}", tests::stderr(&checked));
        }
        await_progress();
    }

    cluster.kvctl(&["upgrade", "hold"]);
    for (programs, release) in [
        (tests::binaries(), env!("CARGO_PKG_VERSION")),
        (released::binaries(Profile::Dev), released::PREVIOUS.version),
    ] {
        for id in cluster.nodes.ids() {
            cluster.restart(id, programs);
            await_progress();
        }
        let status: Value =
            serde_json::from_str(&cluster.kvctl(&["-o", "json", "upgrade", "status"])).unwrap();
        assert_eq!(status["releases"], Value::from([release]), "{status}");
        assert_eq!(status["held"], true, "{status}");
        assert_eq!(status["formats_in_use"], 12, "{status}");
    }

    let count = counter.finish();
    assert_eq!(cluster.kvctl(&["get", "counted-by-python"]), format!("{count}\n"));
    let seen = runtime.block_on(running.finish_with(client));
    println!("{}; {count} increments from Python", seen.summary());
    seen.assert_right();
}

/// Runs the calling test again in a new network namespace, where `test` gets the path of Python.
fn in_a_namespace(test: impl FnOnce(&Path)) {
    if let Some(python) = std::env::var_os(PYTHON_VARIABLE) {
        return test(Path::new(&python));
    }
    let mut command = Command::new("unshare");
    command
        .args(["--map-root-user", "--net", "sh", "-ec", NETWORK, "-"])
        .arg(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap(), "--ignored", "--nocapture"]);
    // Nothing can be downloaded in the namespace.
    command.env(PYTHON_VARIABLE, python());
    command.env("SYNOD_PROGRAMS", tests::binaries());
    command.env("SYNOD_RELEASED_PROGRAMS", released::binaries(Profile::Dev));
    let output = tests::stdout(&mut command);
    println!("{output}");
    assert!(output.contains(" 1 passed"));
}

fn repository() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// Installs the libraries of the Python client, and returns their Python.
fn python() -> &'static Path {
    static PYTHON: OnceLock<PathBuf> = OnceLock::new();
    PYTHON.get_or_init(|| {
        let venv = Path::new(env!("CARGO_TARGET_TMPDIR")).join("upgrade-venv");
        let install = r#"source tests/scripts/tools.sh; ensure_venv "$0" grpcio protobuf"#;
        tests::stdout(Command::new("bash").args(["-ec", install]).arg(&venv).current_dir(repository()));
        venv.join("bin/python")
    })
}

/// Three nodes, and their administrator.
struct Cluster {
    nodes: Nodes,
    /// The administrator's token, if the cluster has users.
    token: Option<String>,
}

impl Cluster {
    /// Starts the previous release. `security` has the further lines of each file.
    fn start(security: &str) -> Cluster {
        let addresses = (1..=3).map(|id| Ipv4Addr::new(192, 0, 2, id)).collect();
        let mut cluster =
            Cluster { nodes: Nodes::at(Plan::new(3).with_long_leases(), addresses), token: None };
        let dir = cluster.nodes.dir().display().to_string();
        for id in cluster.nodes.ids() {
            cluster.add_lines(id, &security.replace("{dir}", &dir).replace("{id}", &id.to_string()));
            cluster.nodes.node_mut(id).program = Some(released::binaries(Profile::Dev).join("kvserver"));
        }
        if !security.is_empty() {
            cluster.token = Some(cluster.create_credentials());
        }
        cluster.nodes.start_all();
        cluster.kvctl(&["health", "--wait", "60s"]);
        cluster
    }

    /// Creates the certificates and the access file with the previous release. Returns the administrator's token.
    fn create_credentials(&self) -> String {
        let dir = self.nodes.dir();
        let kvctl = |line: &str| {
            let program = released::binaries(Profile::Dev).join("kvctl");
            tests::stdout(Command::new(program).args(line.split(' ')).current_dir(dir))
        };
        kvctl("certs create --config n1/node.toml --dir certs");
        let hash = kvctl("token create token");
        let access = format!("users.admin = {{ roles = ['admin'], tokens = ['{}'] }}", hash.trim());
        fs::write(dir.join("access.toml"), access).unwrap();
        fs::read_to_string(dir.join("token")).unwrap().trim().to_owned()
    }

    fn authority(&self) -> PathBuf {
        self.nodes.dir().join("certs/ca.pem")
    }

    fn file(&self, id: u32) -> PathBuf {
        self.nodes.node(id).data().with_file_name("node.toml")
    }

    /// Puts lines at the top of a node's file. A running node never sees a half-written file.
    fn add_lines(&self, id: u32, lines: &str) {
        let file = self.file(id);
        let new = file.with_extension("new");
        fs::write(&new, [lines, &fs::read_to_string(&file).unwrap()].concat()).unwrap();
        fs::rename(new, file).unwrap();
    }

    fn check(&self, programs: &Path, id: u32) -> Output {
        Command::new(programs.join("kvserver")).args(["config", "check"]).arg(self.file(id)).output().unwrap()
    }

    /// The lines that `config check` of this build asks for, sorted and without their comments.
    fn missing_lines(&self, id: u32) -> Vec<String> {
        let checked = self.check(tests::binaries(), id);
        let message = tests::stderr(&checked);
        let named = message.lines().filter(|line| line.starts_with("  tls."));
        let mut lines = Vec::from_iter(named.map(|line| line.split('#').next().unwrap().trim().to_owned()));
        lines.sort();
        assert_eq!(checked.status.code(), Some(if lines.is_empty() { 0 } else { 2 }), "{message}");
        lines
    }

    /// Restarts a node with the `kvserver` in this directory, and waits until it is ready.
    fn restart(&mut self, id: u32, programs: &Path) {
        self.nodes.stop(id);
        self.nodes.node_mut(id).program = Some(programs.join("kvserver"));
        self.nodes.start_node(id);
        let http = format!("{}:7300", self.nodes.node(id).ip);
        until(&format!("node {id} is ready"), TIMEOUT, || {
            assert!(self.nodes.ended(id).is_none(), "{}", self.nodes.node(id).log());
            tests::page(&http, "/readyz", "").contains(" 200 ").then_some(())
        });
    }

    fn kvctl(&self, arguments: &[&str]) -> String {
        let mut command = tests::kvctl_command(&["-e", &self.nodes.endpoints().join(",")]);
        if self.token.is_some() {
            command.arg("--cacert").arg(self.authority());
            command.arg("--token-file").arg(self.nodes.dir().join("token"));
        }
        tests::stdout(command.args(arguments))
    }

    async fn connect(&self) -> Client {
        let access = self.token.as_ref().map_or_else(Access::default, |token| Access {
            tls: Some(Tls { ca: fs::read(self.authority()).unwrap(), identity: None }),
            token: Some(Token::new(token).unwrap()),
            dialer: None,
        });
        let endpoints = self.nodes.endpoints();
        let options = ClientOptions { endpoints, access, timeout: TIMEOUT, ..ClientOptions::default() };
        Client::connect(options).await.unwrap()
    }
}

/// `count.py`, with the Python client of this build.
struct Counter {
    process: Process,
    output: PathBuf,
}

impl Counter {
    fn start(python: &Path, cluster: &Cluster) -> Counter {
        let output = cluster.nodes.dir().join("counts");
        let mut command = Command::new(python);
        command.arg("-B").arg(repository().join("tests/system/upgrade/count.py"));
        command.arg(cluster.nodes.endpoints().join(","));
        if let Some(token) = &cluster.token {
            command.arg(cluster.authority()).arg(token);
        }
        command.env("PYTHONPATH", repository().join("clients/python/src")).env("no_proxy", "*");
        command.stdin(Stdio::piped()).stdout(File::create(&output).unwrap());
        Counter { process: Process(command.spawn().unwrap()), output }
    }

    fn count(&self) -> usize {
        fs::read_to_string(&self.output).unwrap().lines().count()
    }

    fn await_progress(&mut self) {
        let before = self.count();
        until("three increments from Python", 2 * TIMEOUT, || {
            assert_eq!(self.process.0.try_wait().unwrap(), None, "a call from Python failed");
            (self.count() >= before + 3).then_some(())
        });
    }

    /// Stops the program, and returns its number of increments.
    fn finish(mut self) -> usize {
        drop(self.process.0.stdin.take());
        assert!(self.process.0.wait().unwrap().success(), "a call from Python failed");
        self.count()
    }
}
