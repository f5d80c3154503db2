//! A demo cluster on this machine: its directory, its nodes and their processes.
//!
//! `DIR/demo.json` lists the running nodes. `DIR/nN/node.toml` is the configuration of node N. It is written
//! only once, so that the cluster restarts on the same ports. `DIR/nN/data` is the node's data directory, and
//! `DIR/nN/kvserver.log` contains its output. An encrypted demo also has `DIR/certs` and `DIR/access.toml`.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, PipeReader, PipeWriter};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

pub use cmdline::demo::CERTS;
use cmdline::durable;
use cmdline::failure::{Exit, Failure};
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};
use wire::client_faults;
pub use wire::client_faults::ClientFaults;

use crate::launcher::process::{self, State};

/// The access file of an encrypted demo.
pub const ACCESS_FILE: &str = "access.toml";
/// Interval between checks whether a node is ready.
const READY_POLL: Duration = Duration::from_millis(20);

/// The contents of `demo.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemoFile {
    /// The version of the format.
    pub v: u32,
    /// The client addresses of all nodes.
    pub endpoints: Vec<String>,
    /// All nodes of the cluster.
    pub nodes: Vec<DemoNode>,
    /// The address of the Redis gateway, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<String>,
}

/// A node in `demo.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemoNode {
    /// The id of the node.
    pub id: u32,
    /// The id of its latest process.
    pub pid: u32,
    /// The address for clients.
    pub client: String,
    /// The address for other nodes.
    pub peer: String,
    /// The address of metrics and health checks.
    pub http: String,
    /// The data directory of the node.
    pub data_dir: PathBuf,
}

/// The contents of `node.toml`: the part of the `kvserver` configuration that a demo sets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeConfig {
    /// The id of the node.
    pub node: u32,
    /// The data directory of the node.
    pub data_dir: PathBuf,
    /// Number of shards of a new cluster.
    pub shards: u32,
    /// Number of groups of a new cluster.
    pub groups: u32,
    /// Whether a new cluster waits for a backup to be restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_backup: bool,
    /// Whether the node joins the cluster, instead of being one of its founders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joins: bool,
    /// The name of the cluster.
    pub cluster_name: Option<String>,
    /// The addresses of this node.
    pub listen: Addresses,
    /// The founders of the cluster, and this node.
    pub nodes: Vec<Peer>,
    /// The table `[faults]`.
    pub faults: Faults,
    /// The table `[tls]`.
    pub tls: Option<BTreeMap<String, String>>,
    /// The table `[auth]`.
    pub auth: Option<BTreeMap<String, String>>,
}

/// The addresses that a node listens on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The address for clients.
    pub client: String,
    /// The address for other nodes.
    pub peer: String,
    /// The address of metrics and health checks.
    pub http: String,
}

/// A node of the cluster, as listed in `node.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The id of the node.
    pub id: u32,
    /// The addresses of the node.
    #[serde(flatten)]
    pub addresses: Addresses,
}

/// Whether faults may be injected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Faults {
    /// Whether the node accepts the calls of `kvctl fault`.
    pub enabled: bool,
}

/// A pipe held by the nodes. When the process that created it ends for any reason, the pipe closes and the
/// nodes exit.
#[derive(Debug)]
pub struct ParentDeathPipe {
    node_end: PipeReader,
    _our_end: PipeWriter,
}

impl ParentDeathPipe {
    /// Creates the pipe.
    pub fn new() -> Result<ParentDeathPipe, Failure> {
        let (node_end, our_end) = io::pipe().map_err(|e| Failure::local("cannot make a pipe", &e))?;
        Ok(ParentDeathPipe { node_end, _our_end: our_end })
    }

    /// Returns the end for the stdin of a process that must not outlive this one.
    pub fn for_stdin(&self) -> Result<Stdio, Failure> {
        self.node_end.try_clone().map(Stdio::from).map_err(|e| Failure::local("cannot share a pipe", &e))
    }
}

/// The directory of a demo cluster.
#[derive(Clone, Debug)]
pub struct DemoDirectory(PathBuf);

impl DemoDirectory {
    /// `directory` must exist. Its path is made absolute, because the processes of the nodes are identified
    /// by it.
    pub fn open(directory: &Path) -> Result<DemoDirectory, Failure> {
        directory.canonicalize().map(DemoDirectory).map_err(|error| {
            Failure::usage(format!("no demo cluster in {}: {error}", directory.display()))
                .hint("KVCTL_DEMO is the data directory that `kvctl demo` prints")
        })
    }

    /// Returns the absolute path of the directory.
    pub fn path(&self) -> &Path {
        &self.0
    }

    fn node_dir(&self, id: u32) -> PathBuf {
        self.0.join(format!("n{id}"))
    }

    /// Returns the path of a node's configuration.
    pub fn config_path(&self, id: u32) -> PathBuf {
        self.node_dir(id).join("node.toml")
    }

    /// Returns the path of a node's data directory.
    pub fn data_path(&self, id: u32) -> PathBuf {
        self.node_dir(id).join("data")
    }

    /// Returns the path of a node's output.
    pub fn log_path(&self, id: u32) -> PathBuf {
        self.node_dir(id).join("kvserver.log")
    }

    fn file_path(&self) -> PathBuf {
        self.0.join(cmdline::demo::NODES_FILE)
    }

    /// Returns the path of the file that `kvctl demo` keeps locked while it runs.
    pub fn lock_path(&self) -> PathBuf {
        self.0.join("demo.lock")
    }

    /// Returns the path of the file that a console keeps locked while it has clients on this cluster.
    pub fn load_lock_path(&self) -> PathBuf {
        self.0.join("load.lock")
    }

    /// Returns the path of the file that exists until the groups of a new demo are on their nodes.
    pub fn spreading_path(&self) -> PathBuf {
        self.0.join("spreading")
    }

    /// Returns the path of the log of the demo's console.
    pub fn console_log_path(&self) -> PathBuf {
        self.0.join("console.log")
    }

    /// Returns the path of the faults between the cluster and its clients.
    pub fn client_faults_path(&self) -> PathBuf {
        self.0.join(client_faults::FILE)
    }

    /// Makes a node or gateway inject the faults of clients, if the demo has that file.
    pub fn share_client_faults(&self, command: &mut Command) {
        let path = self.client_faults_path();
        if path.exists() {
            command.env(client_faults::VARIABLE, path);
        }
    }

    fn nobody_runs(&self) -> Failure {
        Failure::usage(format!("no demo cluster runs in {}", self.0.display()))
            .hint(format!("kvctl demo --data-dir {}", cmdline::files::shell_word(&self.0)))
    }

    /// Reads `demo.json` in order to send requests to its nodes. Unlike [`DemoDirectory::read`], this fails
    /// if the demo was killed. A killed demo leaves the file behind, and another cluster may listen on its
    /// addresses by now.
    pub fn running(&self) -> Result<DemoFile, Failure> {
        let file = self.read()?;
        let is_free = |lock: File| !matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
        let is_over = || File::open(self.lock_path()).is_ok_and(is_free);
        if file.nodes.iter().all(|node| self.state(node) == State::Gone) && is_over() {
            return Err(self.nobody_runs());
        }
        Ok(file)
    }

    /// Reads `demo.json`. Fails if no demo runs.
    pub fn read(&self) -> Result<DemoFile, Failure> {
        let path = self.file_path();
        let text = fs::read_to_string(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.nobody_runs(),
            _ => Failure::local(path.display(), &error),
        })?;
        serde_json::from_str(&text).map_err(|e| Failure::usage(e.to_string()).at(path.display()))
    }

    /// Replaces `demo.json` atomically.
    pub fn write(&self, file: &DemoFile) -> Result<(), Failure> {
        let text = serde_json::to_string(file).map_err(|e| Failure::usage(e.to_string()))?;
        replace_file(&self.file_path(), text.as_bytes())
    }

    /// Removes `demo.json`, and returns its nodes. From now on, [`DemoDirectory::set_pid`] fails.
    pub fn forget(&self) -> Vec<DemoNode> {
        let _lock = self.lock_file();
        let nodes = self.read().map(|file| file.nodes).unwrap_or_default();
        let _absent = fs::remove_file(self.file_path());
        nodes
    }

    /// Keeps other `kvctl` processes from changing `demo.json`.
    fn lock_file(&self) -> Result<File, Failure> {
        let path = self.0.join("demo.json.lock");
        let lock = durable::open_lock(&path).and_then(|file| durable::lock(&file).map(|()| file));
        lock.map_err(|e| Failure::local(path.display(), &e))
    }

    /// Records the process id of a node.
    pub fn set_pid(&self, id: u32, pid: u32) -> Result<(), Failure> {
        let _lock = self.lock_file()?;
        let mut file = self.read()?;
        for node in file.nodes.iter_mut().filter(|node| node.id == id) {
            node.pid = pid;
        }
        self.write(&file)
    }

    /// Returns the state of the node's process. If the system has reused the pid for another program, the
    /// node counts as gone.
    pub fn state(&self, node: &DemoNode) -> State {
        process::state(node.pid, &self.config_path(node.id))
    }

    /// Returns the configuration of node `id`, or `None` if it has none yet.
    pub fn read_config(&self, id: u32) -> Result<Option<NodeConfig>, Failure> {
        let path = self.config_path(id);
        match fs::read_to_string(&path) {
            Ok(text) => {
                toml::from_str(&text).map(Some).map_err(|e| Failure::usage(e.to_string()).at(path.display()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Failure::local(path.display(), &error)),
        }
    }

    /// Writes the configuration of a node, and creates its directory.
    pub fn write_config(&self, config: &NodeConfig) -> Result<(), Failure> {
        let directory = self.node_dir(config.node);
        durable::create_private_dir(&directory).map_err(|e| Failure::local(directory.display(), &e))?;
        let text = toml::to_string(config).map_err(|e| Failure::usage(e.to_string()))?;
        replace_file(&self.config_path(config.node), text.as_bytes())
    }

    /// Starts the process of a node in its own process group, so that Ctrl-C at the terminal reaches only
    /// `kvctl`.
    pub fn spawn(&self, id: u32, parent_pipe: Option<&ParentDeathPipe>) -> Result<Child, Failure> {
        let server = program_path("kvserver")?;
        let log_path = self.log_path(id);
        let open_log = || durable::open_log(&log_path);
        let (out, err) = open_log()
            .and_then(|out| Ok((out, open_log()?)))
            .map_err(|e| Failure::local(log_path.display(), &e))?;
        let mut command = Command::new(&server);
        command.arg("--config").arg(self.config_path(id)).stdin(Stdio::null()).stdout(out).stderr(err);
        command.process_group(0);
        self.share_client_faults(&mut command);
        if let Some(parent_pipe) = parent_pipe {
            command.arg("--exit-with-stdin").stdin(parent_pipe.for_stdin()?);
        }
        process::spawn_server(&mut command, &self.config_path(id))
            .map_err(|e| Failure::local(format!("cannot start {}", server.display()), &e))
    }

    /// Returns the last lines of a node's log, for an error message.
    pub fn log_tail(&self, id: u32, lines: usize) -> String {
        let text = fs::read(self.log_path(id)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].iter().map(|line| format!("  n{id} | {line}\n")).collect()
    }
}

/// Waits until a node is ready. Returns `false` if it exited or took too long.
pub async fn wait_ready(http: &str, within: Duration, runs: impl Fn() -> bool) -> bool {
    let end = Instant::now() + within;
    while Instant::now() < end {
        if process::http_ok(http, "/readyz", Duration::from_secs(1)).await {
            return true;
        }
        if !runs() {
            return false;
        }
        tokio::time::sleep(READY_POLL).await;
    }
    false
}

/// Returns the path of a program in the directory of this executable.
pub fn program_path(name: &str) -> Result<PathBuf, Failure> {
    let own = std::env::current_exe().map_err(|e| Failure::local("cannot find this executable", &e))?;
    let path = own.with_file_name(name);
    if path.is_file() {
        return Ok(path);
    }
    Err(Failure::new(Exit::Usage, "NO_SERVER", format!("{} isn't there", path.display())).hint(format!(
        "it must be beside kvctl: build or install both, such as with cargo build --bin {name} --bin kvctl"
    )))
}

/// Replaces a file atomically. Only its owner can read it.
pub fn replace_file(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    durable::replace(path, bytes).map_err(|e| Failure::local(path.display(), &e))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> NodeConfig {
        let addresses = Addresses {
            client: "127.0.0.1:1".into(),
            peer: "127.0.0.1:2".into(),
            http: "127.0.0.1:3".into(),
        };
        NodeConfig {
            cluster_name: None,
            tls: None,
            auth: None,
            awaits_backup: false,
            joins: false,
            node: 1,
            data_dir: "/d/n1/data".into(),
            shards: 256,
            groups: 2,
            listen: addresses.clone(),
            nodes: vec![Peer { id: 1, addresses }],
            faults: Faults { enabled: true },
        }
    }

    #[test]
    fn node_toml_has_the_names_of_the_server() {
        let text = toml::to_string(&config()).unwrap();
        let expected = "node = 1\ndata_dir = \"/d/n1/data\"\nshards = 256\ngroups = 2\n\n\
            [listen]\nclient = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\nhttp = \"127.0.0.1:3\"\n\n\
            [[nodes]]\nid = 1\nclient = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\nhttp = \"127.0.0.1:3\"\n\n\
            [faults]\nenabled = true\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_demo_directory_keeps_its_data() {
        let _alone = crate::launcher::DESCRIPTORS.blocking_lock();
        let directory = tempfile::tempdir().unwrap();
        let home = DemoDirectory::open(directory.path()).unwrap();
        assert_eq!(home.read().unwrap_err().exit(), Exit::Usage);
        assert_eq!(home.read_config(1).unwrap(), None);

        home.write_config(&config()).unwrap();
        assert_eq!(home.read_config(1).unwrap(), Some(config()));

        let node = DemoNode {
            id: 1,
            pid: 5,
            client: "127.0.0.1:1".into(),
            peer: "127.0.0.1:2".into(),
            http: "127.0.0.1:3".into(),
            data_dir: home.data_path(1),
        };
        home.write(&DemoFile { v: 1, endpoints: vec![node.client.clone()], nodes: vec![node], redis: None })
            .unwrap();
        home.set_pid(1, 6).unwrap();
        assert_eq!(home.read().unwrap().nodes[0].pid, 6);
        assert!(home.running().is_ok(), "somebody made it by hand");
        let lock = File::create(home.lock_path()).unwrap();
        lock.lock().unwrap();
        assert!(home.running().is_ok(), "its nodes are down");
        drop(lock);
        assert_eq!(home.running().unwrap_err().exit(), Exit::Usage, "it was killed");
        home.forget();
        assert!(home.read().is_err());
    }

    #[test]
    fn the_log_tail_is_its_last_lines() {
        let directory = tempfile::tempdir().unwrap();
        let home = DemoDirectory::open(directory.path()).unwrap();
        assert_eq!(home.log_tail(1, 2), "");
        fs::create_dir(directory.path().join("n1")).unwrap();
        fs::write(home.log_path(1), "a\nb\nc\n").unwrap();
        assert_eq!(home.log_tail(1, 2), "  n1 | b\n  n1 | c\n");
    }
}
