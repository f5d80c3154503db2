//! Runs three nodes as child processes. Each stops when its standard input closes, so none outlives this process.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cmdline::failure::{Exit, Failure};
use cmdline::{durable, files, output};
use daemon::config::program::Program;
use daemon::config::{Config, NodeEntry};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::app::Definition;
use crate::client::ClientOptions;
use crate::client::untyped::UntypedClient;

const BASE_PORT: u16 = 8100;
/// Interval at which the nodes are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time until a killed node is started again.
const RESTART_PAUSE: Duration = Duration::from_secs(5);
/// Number of log lines that are shown if a node fails.
const LAST_LINES: usize = 4;

#[derive(clap::Args)]
pub(super) struct DevArgs {
    /// Keep the data in this directory [default: a temporary one].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Node N uses PORT+N for clients, 100 more for nodes, and 200 more for HTTP. 0 picks free ports.
    #[arg(long, value_name = "PORT", default_value_t = BASE_PORT, value_parser = clap::value_parser!(u16).range(..65_333))]
    base_port: u16,
}

/// The configuration of the first node, with the default ports.
pub(super) fn example() -> Config {
    let nodes = entries(&ports(BASE_PORT));
    Config { node: 1, data_dir: "data/n1".into(), nodes, ..Config::default() }
}

fn ports(base: u16) -> Vec<u16> {
    (1..=3)
        .flat_map(|id| [0, 100, 200].map(|offset| if base == 0 { 0 } else { base + offset + id }))
        .collect()
}

fn entries(ports: &[u16]) -> Vec<NodeEntry> {
    let addresses = ports.as_chunks().0.iter().map(|ports| ports.map(|port| format!("127.0.0.1:{port}")));
    addresses.zip(1..).map(|([client, peer, http], id)| NodeEntry { id, client, peer, http }).collect()
}

/// Checks that the ports are free, and replaces each 0 by a free one.
fn reserve(ports: &[u16]) -> Result<Vec<u16>, Failure> {
    let bind = |&port| {
        let bound = TcpListener::bind(("127.0.0.1", port));
        bound.map_err(|error| {
            Failure::local(format!("port {port}"), &error).hint("choose other ports with --base-port")
        })
    };
    let listeners = ports.iter().map(bind).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

pub(super) async fn run(definition: Definition, args: DevArgs) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let temporary;
    let directory = match &args.data_dir {
        Some(directory) => std::path::absolute(directory)?,
        None => {
            temporary = durable::temporary_dir(&format!("{}-", definition.name))?;
            temporary.path().to_owned()
        }
    };
    let _lock = lock(&directory)?;
    let entries = entries(&reserve(&ports(args.base_port))?);
    // The path can't be read any more once a build has replaced the program.
    let program = std::env::current_exe()?;
    let mut nodes = Vec::new();
    let mut table = output::table(["node", "pid", "clients", "HTTP"]);
    for NodeEntry { id, client, http, .. } in &entries {
        let config = Config {
            node: *id,
            data_dir: directory.join(format!("n{id}")),
            nodes: entries.clone(),
            ..Config::default()
        };
        let file = directory.join(format!("n{id}.toml"));
        durable::replace(&file, config.toml_of(Program::Service(definition.name)).as_bytes())?;
        let node = NodeProcess::start(&program, file)?;
        table.add_row([&id.to_string(), &node.child.id().to_string(), client, http]);
        nodes.push(node);
    }
    let announce = async {
        wait_for_leader(definition, &entries).await;
        let fate = if args.data_dir.is_some() { "kept" } else { "deleted at the end; --data-dir keeps them" };
        output::line(format!(
            "{}\nData and logs are in {} ({fate}).",
            table.trim_fmt(),
            files::shown(&directory)
        ))?;
        output::line(format!("{} is ready. Ctrl-C stops it.", definition.name))?;
        std::future::pending().await
    };
    let result = tokio::select! {
        biased;
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
        result = supervise(&program, &mut nodes) => result,
        result = announce => result,
    };
    drop(nodes);
    result
}

fn lock(directory: &Path) -> Result<File, Failure> {
    let opened = durable::create_private_dir(directory).and_then(|()| File::open(directory));
    let file = opened.map_err(|error| Failure::local(files::shown(directory), &error))?;
    let in_use = |_| {
        Failure::new(
            Exit::Precondition,
            "PRECONDITION",
            format!("another cluster runs in {}", files::shown(directory)),
        )
    };
    file.try_lock().map_err(in_use).map(|()| file)
}

async fn wait_for_leader(definition: Definition, entries: &[NodeEntry]) {
    let options = ClientOptions::new(entries.iter().map(|entry| &entry.client));
    loop {
        if let Ok(client) = UntypedClient::connect(definition.name, options.clone()).await
            && client.status().await.is_ok_and(|status| status.leader.is_some() && status.version > 0)
        {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Restarts nodes that were killed. Returns if one fails by itself.
async fn supervise(program: &Path, nodes: &mut [NodeProcess]) -> Result<(), Failure> {
    loop {
        for (node, id) in nodes.iter_mut().zip(1..) {
            let Some(status) = node.child.try_wait()? else { continue };
            if status.code().is_some_and(|code| code != 0) {
                let log = fs::read_to_string(node.file.with_extension("log"))?;
                let lines: Vec<&str> = log.lines().collect();
                let last = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
                return Err(Failure::new(
                    Exit::Failed,
                    "FAILED",
                    format!("node {id} failed; its log ends with:\n{last}"),
                ));
            }
            output::message(format!("node {id} ended ({status}), and restarts in {RESTART_PAUSE:?}"));
            sleep(RESTART_PAUSE).await;
            *node = NodeProcess::start(program, node.file.clone())?;
            output::message(format!("node {id} has pid {}", node.child.id()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

struct NodeProcess {
    child: Child,
    /// The configuration file. The log is beside it.
    file: PathBuf,
}

impl NodeProcess {
    fn start(program: &Path, file: PathBuf) -> Result<NodeProcess, Failure> {
        let log = durable::open_log(&file.with_extension("log"))?;
        let mut command = Command::new(program);
        command.args(["run", "--exit-with-stdin", "--config"]).arg(&file);
        // In a group of its own, the node doesn't get the terminal's Ctrl-C.
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = cmdline::job_control::with_stops_blocked(|| command.spawn())?;
        Ok(NodeProcess { child, file })
    }
}

impl Drop for NodeProcess {
    /// Killing a node is always safe.
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
