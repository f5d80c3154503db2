//! The Redis gateway of a demo.

use std::fs;
use std::process::Stdio;

use cmdline::demo::{ADMIN, AUTHORITY, CERTS, paths};
use cmdline::durable;
use connections::launcher::cluster::{self, DemoDirectory, NodeConfig, ParentDeathPipe};
use connections::launcher::ports;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::failure::{Exit, Failure};

pub(super) const PROGRAM: &str = "kvredis";
const LOG_FILE: &str = "kvredis.log";
/// The file that lets the gateway come back on the same port.
const ADDRESS_FILE: &str = "kvredis.address";

/// A running gateway. It has no data, so it is killed when this is dropped.
pub(super) struct DemoGateway {
    pub(super) address: String,
    pub(super) child: Child,
}

impl DemoGateway {
    /// Returns when the gateway accepts connections. `first` is the configuration of node 1.
    pub(super) async fn start(
        home: &DemoDirectory,
        first: &NodeConfig,
        parent_pipe: &ParentDeathPipe,
    ) -> Result<DemoGateway, Failure> {
        let address_path = home.path().join(ADDRESS_FILE);
        let address = ports::for_gateway(&first.listen, fs::read_to_string(&address_path).ok())?;
        cluster::replace_file(&address_path, address.as_bytes())?;
        let log_path = home.path().join(LOG_FILE);
        let log = durable::open_log(&log_path).and_then(|log| log.set_len(0).map(|()| log));
        let log = log.map_err(|error| Failure::local(log_path.display(), &error))?;

        let mut command = command(home, first)?;
        command.args(["--exit-with-stdin", "--listen", &address]);
        command.stdin(parent_pipe.for_stdin()?).stdout(Stdio::piped()).stderr(log);
        // Ctrl-C at the terminal reaches only this process.
        command.process_group(0).kill_on_drop(true);
        let child = cmdline::job_control::with_stops_blocked(|| command.spawn());
        let mut child = child.map_err(|error| Failure::local("cannot start the gateway", &error))?;
        let mut announcement = String::new();
        if let Some(stdout) = child.stdout.take() {
            let _late =
                timeout(super::START_WITHIN, BufReader::new(stdout).read_line(&mut announcement)).await;
        }
        if announcement.is_empty() {
            let log = fs::read_to_string(log_path).unwrap_or_default();
            let message = format!("the gateway didn't start; its log says:\n{}", log.trim_end());
            return Err(Failure::new(Exit::Failed, "NOT_READY", message));
        }
        Ok(DemoGateway { address, child })
    }
}

/// Returns a gateway's command line for this cluster. `demo.json` doesn't exist yet.
fn command(home: &DemoDirectory, first: &NodeConfig) -> Result<Command, Failure> {
    let mut command = Command::new(cluster::program_path(PROGRAM)?);
    // The user's settings and credentials are for other clusters.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"KVCTL_")) {
        command.env_remove(name);
    }
    command.env("KVCTL_CONFIG", "/dev/null");
    home.share_client_faults(&mut command);
    let endpoints: Vec<&str> = first.nodes.iter().map(|node| node.addresses.client.as_str()).collect();
    command.args(["--endpoints", &endpoints.join(",")]);
    // Many tests may share a slow machine, and must see only the faults that they inject. redis-py resends after 5 s.
    command.args(["--reply-timeout", "4s"]);
    if first.tls.is_some() {
        let certs = home.path().join(CERTS);
        let (cert, key) = paths(&certs, ADMIN);
        command.arg("--cacert").arg(paths(&certs, AUTHORITY).0);
        command.arg("--cert").arg(cert).arg("--key").arg(key).arg("--share-credentials");
    }
    Ok(command)
}
