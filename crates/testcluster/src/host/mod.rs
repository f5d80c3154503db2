//! Runs a node on a thread of this process, as a process of its own, or on a simulated machine.

pub(crate) mod addresses;
pub(crate) mod files;
pub(crate) mod process;
pub(crate) mod sim;
pub(crate) mod thread;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::{Access, Dialer};
use kvserver::config::Config;
use kvserver::{ServeError, serve_with_faults};
use runtime::env::Env;
use wire::client_faults::{self, ClientFaults};

use process::Process;
use sim::Simulated;
use simulated::World;
use tempfile::TempDir;
use thread::Thread;

/// Maximum number of attempts to open a port. After a node has ended, its port may still be in use for a
/// moment.
pub(crate) const PORT_TRIES: u32 = 50;
pub(crate) const PORT_PAUSE: Duration = Duration::from_millis(20);

/// The directory with the data of all nodes.
pub(crate) enum Dir {
    Real(TempDir),
    /// The same path on each simulated disk.
    Simulated(PathBuf),
}

impl Dir {
    pub(crate) fn simulated() -> Dir {
        Dir::Simulated(PathBuf::from("/simulated"))
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Dir::Real(dir) => dir.path(),
            Dir::Simulated(path) => path,
        }
    }
}

/// The kind of host that runs the nodes of a cluster.
#[derive(Clone)]
pub(crate) enum HostKind {
    Threads,
    World(World),
    Processes { binary: PathBuf },
}

impl HostKind {
    /// The options of connections to the nodes.
    pub(crate) fn access(&self) -> Access {
        match self {
            HostKind::Threads | HostKind::Processes { .. } => Access::default(),
            HostKind::World(world) => {
                let dialer = Some(Dialer(Arc::new(world.outside())));
                Access { dialer, ..Access::default() }
            }
        }
    }

    /// The world of simulated nodes.
    pub(crate) fn world(&self) -> Option<&World> {
        match self {
            HostKind::World(world) => Some(world),
            HostKind::Threads | HostKind::Processes { .. } => None,
        }
    }

    /// Creates the faults of clients, for a cluster in this directory.
    pub(crate) fn client_faults(&self, dir: &Path) -> std::io::Result<ClientFaults> {
        match self {
            HostKind::Threads | HostKind::World(_) => Ok(ClientFaults::in_memory()),
            HostKind::Processes { .. } => ClientFaults::create(&dir.join(client_faults::FILE)),
        }
    }

    /// Starts a node. Returns before its ports are open.
    pub(crate) fn start(&self, config: &Config, faults: ClientFaults) -> Result<Box<dyn Host>, String> {
        Ok(match self {
            HostKind::World(world) => Box::new(Simulated::start(world, config, faults)),
            HostKind::Threads => Box::new(start_thread(config, faults)?),
            HostKind::Processes { binary } => Box::new(Process::start(binary, config)?),
        })
    }
}

/// A node that was started. It ends when this is dropped.
pub(crate) trait Host: Send {
    /// Whether the node answers calls, so that faults can be sent to it.
    fn serves(&mut self) -> bool;

    /// Why it ended or couldn't start. `None` while it runs.
    fn ended(&mut self) -> Option<String>;

    /// Whether no part of the node runs any more.
    fn is_down(&mut self) -> bool {
        self.ended().is_some()
    }

    /// Pauses it while its clock keeps running.
    fn pause(&mut self);

    fn resume(&mut self);

    /// Ends it at once. Its leadership isn't handed over.
    fn crash(&mut self);

    /// Begins to stop it normally.
    fn stop(&mut self);
}

fn start_thread(config: &Config, faults: ClientFaults) -> Result<Thread, String> {
    let config = config.clone();
    let name = format!("node {}", config.node);
    let data_dir = config.data_dir.clone();
    Thread::start(name, &data_dir, async move || {
        let mut tries = 0;
        let running = loop {
            match serve_with_faults(Env::default(), config.clone(), faults.clone()).await {
                Ok(running) => break running,
                Err(error) if is_taken(&error) && tries < PORT_TRIES => tries += 1,
                Err(error) => return Err(error.to_string()),
            }
            tokio::time::sleep(PORT_PAUSE).await;
        };
        Ok(async move || running.stop().await)
    })
}

fn is_taken(error: &ServeError) -> bool {
    match error {
        ServeError::Listen { .. } => true,
        ServeError::Node(error) => {
            matches!(error, runtime::node::StartError::Listen { .. } | runtime::node::StartError::Identity(_))
        }
        ServeError::Config { .. } | ServeError::Genesis(_) | ServeError::Reflection(_) => false,
    }
}
