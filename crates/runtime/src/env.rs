//! The environment of a node: clock, tasks, background threads, random numbers, files, connections, and an
//! optional observer.
//!
//! In production these are the real ones, called directly. In a simulation they are provided by a
//! [`Platform`], and the code of the node is the same. Everything that may differ between two runs goes
//! through this module.

use std::fmt;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use paxos::ids::{Generation, GroupId, MonotonicTime, NodeId};
use paxos::rsm::concerns::Snapshots;
use paxos::rsm::state_machine::StateMachine;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::time::clock_gettime;
use tokio::task::JoinSet;
use tonic::codegen::StdError;
use tonic::service::Routes;
use tonic::transport::Endpoint;
use tonic::transport::server::TcpIncoming;
use wire::channel::{Channel, Dial, Timeouts};

use crate::checkpoint::{self, CheckpointError, GroupState, SledStore};
use crate::fs::{Fs, RealFs};
use crate::observe::Observer;
use crate::system;
use crate::transport::{Plain, Transport, http2_server};

/// A task of a node.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Nice value of threads for background work. It gives them about a third of the weight of the threads that
/// serve requests. With the lowest priority they would get almost no processor time under full load, while
/// the log grows.
const BACKGROUND: i32 = 5;
/// Flow control window of a stream on the peer port, in bytes. It holds several frames of a link.
const PEER_STREAM_WINDOW: u32 = 8 << 20;
/// Maximum number of calls on a connection to the peer port. It exceeds the number of calls that a node may forward.
const PEER_STREAMS_MAX: u32 = 1 << 17;

/// A simulated machine, from one start to the next. All tasks and connections of a machine end when it stops
/// or crashes.
pub trait Platform: Dial + Send + Sync {
    /// The machine's clock. It continues while the machine is suspended.
    fn now(&self) -> MonotonicTime;

    /// How long to wait, in real time, until the machine's clock has advanced by this number of µs.
    fn until(&self, us: u64) -> Duration;

    /// The wall clock, in ms since 1970. For display only.
    fn unix_ms(&self) -> u64;

    /// Runs a task until it finishes or the machine stops.
    fn spawn(&self, task: Task);

    /// Runs work that has a thread with this name in production. It runs once, now or later, or never if the
    /// machine stops before.
    fn work(&self, thread: &str, work: Box<dyn FnOnce() + Send>);

    /// A seed for a random number generator. Each call returns another one.
    fn random_seed(&self) -> u64;

    /// The machine's file system.
    fn fs(&self) -> Arc<dyn Fs>;

    /// Waits as long as a sync of the disk takes that starts now.
    fn sync_pause(&self) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Serves `routes` at an address until the result is dropped or the machine stops.
    ///
    /// # Errors
    /// If the address is in use.
    fn listen(&self, address: &str, routes: Routes) -> Result<Listening, String>;

    /// Creates a channel that connects on first use, and reconnects after a failure.
    fn dial_lazily(&self, address: &str, timeouts: Timeouts) -> Channel;

    /// Stops the machine immediately, like `kill -9` for a process.
    fn end(&self, why: &str);
}

/// A running server. It stops when this is dropped.
pub struct Listening {
    _until_dropped: Box<dyn Send + Sync>,
}

impl Listening {
    /// Wraps a value whose drop stops the server.
    pub fn new(until_dropped: impl Send + Sync + 'static) -> Listening {
        Listening { _until_dropped: Box::new(until_dropped) }
    }
}

/// The environment of a node. The default is the one for production.
#[derive(Clone, Default)]
pub struct Env {
    platform: Option<Arc<dyn Platform>>,
    observer: Option<Arc<dyn Observer>>,
    transport: Option<Arc<dyn Transport>>,
}

impl Env {
    /// The time in which the thread of the calling task wasn't idle. Simulated work takes no time.
    pub fn busy_time(&self) -> Duration {
        if self.platform().is_some() {
            return Duration::ZERO;
        }
        tokio::runtime::Handle::current().metrics().worker_total_busy_duration(0)
    }

    /// The environment of a simulated machine.
    pub fn on(machine: Arc<dyn Platform>) -> Env {
        Env { platform: Some(machine), ..Env::default() }
    }

    /// Adds an observer.
    #[must_use]
    pub fn watched(self, observer: Arc<dyn Observer>) -> Env {
        Env { observer: Some(observer), ..self }
    }

    /// Replaces plain TCP between nodes. A simulated machine keeps its own network.
    #[must_use]
    pub fn with_transport(self, transport: Arc<dyn Transport>) -> Env {
        Env { transport: Some(transport), ..self }
    }

    fn transport(&self) -> &dyn Transport {
        self.transport.as_deref().unwrap_or(&Plain)
    }

    /// The observer, if there is one.
    pub(crate) fn observer(&self) -> Option<&dyn Observer> {
        self.observer.as_deref()
    }

    /// The simulated machine; `None` in production.
    pub fn platform(&self) -> Option<&Arc<dyn Platform>> {
        self.platform.as_ref()
    }

    /// The current time, for leases and timers.
    pub fn now(&self) -> MonotonicTime {
        match &self.platform {
            None => {
                let time = clock_gettime(system::CLOCK);
                let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
                let micros = u64::try_from(time.tv_nsec).unwrap_or(0) / 1000;
                MonotonicTime(seconds * 1_000_000 + micros)
            }
            Some(machine) => machine.now(),
        }
    }

    /// How long to wait until the clock has advanced by this number of µs.
    pub(crate) fn until(&self, us: u64) -> Duration {
        match &self.platform {
            None => Duration::from_micros(us),
            Some(machine) => machine.until(us),
        }
    }

    /// The wall clock, in ms since 1970. For display only: the protocol never uses it.
    pub fn unix_ms(&self) -> u64 {
        self.unix_us() / 1000
    }

    /// Like [`Env::unix_ms`], in µs. A simulated machine only has millisecond resolution.
    pub fn unix_us(&self) -> u64 {
        match &self.platform {
            None => {
                let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                u64::try_from(unix.as_micros()).unwrap_or(u64::MAX)
            }
            Some(machine) => machine.unix_ms().saturating_mul(1000),
        }
    }

    /// Runs a task concurrently, in the current tokio runtime.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Without the box, tokio's machinery would be compiled again for each caller.
        let task: Task = Box::pin(task);
        match &self.platform {
            None => {
                tokio::spawn(task);
            }
            Some(machine) => machine.spawn(task),
        }
    }

    /// Runs long work on a thread of its own.
    ///
    /// # Errors
    /// If the thread can't be created.
    pub(crate) fn spawn_thread(&self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let work: Box<dyn FnOnce() + Send> = Box::new(work);
        match &self.platform {
            None => {
                std::thread::Builder::new().name(name.to_string()).spawn(work)?;
            }
            Some(machine) => machine.work(name, work),
        }
        Ok(())
    }

    /// Like [`Env::spawn_thread`], with a lower priority than the threads that serve requests.
    ///
    /// # Errors
    /// If the thread can't be created.
    pub(crate) fn spawn_background_thread(
        &self,
        name: &str,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        if self.platform.is_some() {
            return self.spawn_thread(name, work);
        }
        self.spawn_thread(name, move || {
            system::set_thread_priority(BACKGROUND);
            work();
        })
    }

    /// Runs a long computation on another thread and returns its result.
    ///
    /// # Errors
    /// If the runtime stops first.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        compute: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        match &self.platform {
            None => tokio::task::spawn_blocking(compute).await.map_err(|e| e.to_string()),
            Some(_) => Ok(compute()),
        }
    }

    /// Runs long work on another thread. Many such calls may run at the same time.
    pub(crate) fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) {
        match &self.platform {
            None => {
                tokio::task::spawn_blocking(work);
            }
            Some(_) => work(),
        }
    }

    /// Drops a large value on a background thread.
    pub(crate) fn drop_in_background<T: Send + 'static>(&self, value: T) {
        if self.platform.is_none()
            && let Err(error) = self.spawn_background_thread("reaper", move || drop(value))
        {
            tracing::warn!(%error, "failed to start a thread that frees memory");
        }
    }

    /// A new random number generator, suitable for ids that can't be guessed.
    pub fn rng(&self) -> StdRng {
        match &self.platform {
            None => rand::make_rng(),
            Some(machine) => StdRng::seed_from_u64(machine.random_seed()),
        }
    }

    /// A random number.
    pub(crate) fn random_u64(&self) -> u64 {
        self.rng().next_u64()
    }

    /// The file system of data directories.
    pub(crate) fn fs(&self) -> Arc<dyn Fs> {
        match &self.platform {
            None => Arc::new(RealFs),
            Some(machine) => machine.fs(),
        }
    }

    /// Serves `routes` at `host:port` until the result is dropped. Returns the reason if that isn't possible.
    pub(crate) async fn listen(&self, address: &str, routes: Routes) -> Result<Listening, String> {
        if let Some(machine) = &self.platform {
            return machine.listen(address, routes);
        }
        let resolved = tokio::net::lookup_host(address).await.map_err(|e| e.to_string())?.next();
        let resolved = resolved.ok_or("no such address")?;
        let incoming = TcpIncoming::bind(resolved).map_err(|e| e.to_string())?.with_nodelay(Some(true));
        let server = http2_server(PEER_STREAM_WINDOW, PEER_STREAMS_MAX).add_routes(routes);
        let server = self.transport().serve(server, incoming);
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            if let Err(error) = server.await {
                tracing::error!(%error, "peer port ended");
            }
        });
        Ok(Listening::new(serving))
    }

    /// Connects to `node` at `host:port`. `tune` applies to TCP only, except for its connect timeout.
    ///
    /// # Errors
    /// If the connection fails.
    pub(crate) async fn connect(
        &self,
        node: NodeId,
        address: &str,
        tune: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Result<Channel, StdError> {
        let endpoint = tune(Endpoint::from_shared(format!("http://{address}"))?);
        match &self.platform {
            None => Ok(self.transport().connect(node, endpoint).await?.into()),
            Some(machine) => machine.dial(address, Timeouts::of(&endpoint)).await,
        }
    }

    /// Like `connect`, but connects on first use. Returns `None` if the address is invalid.
    pub fn connect_lazily(
        &self,
        node: NodeId,
        address: &str,
        tune: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Option<Channel> {
        let endpoint = tune(Endpoint::from_shared(format!("http://{address}")).ok()?);
        Some(match &self.platform {
            None => self.transport().connect_lazily(node, endpoint).into(),
            Some(machine) => machine.dial_lazily(address, Timeouts::of(&endpoint)),
        })
    }

    /// Kills the process immediately, or stops the simulated machine.
    pub fn end(&self, why: &str) {
        match &self.platform {
            None => {
                // SIGKILL lets nothing be flushed or sent. If the signal fails, an abort is the closest
                // alternative.
                let signal = rustix::process::Signal::KILL;
                let _taken = rustix::process::kill_process(rustix::process::getpid(), signal);
                std::process::abort()
            }
            Some(machine) => machine.end(why),
        }
    }

    /// Writes a checkpoint, see [`checkpoint::write`].
    pub(crate) fn write_checkpoint<S: Snapshots>(
        &self,
        data_dir: &Path,
        states: Vec<GroupState<S>>,
        bytes_per_s: u64,
    ) -> Result<u64, CheckpointError> {
        match &self.platform {
            None => checkpoint::write::<SledStore, S>(data_dir, states, bytes_per_s),
            Some(machine) => checkpoint::flat::write(&*machine.fs(), data_dir, states),
        }
        .map(|written| written.disk_bytes())
    }

    /// Loads the states of the latest checkpoint, see [`checkpoint::load`].
    pub(crate) fn load_checkpoint<S: StateMachine>(
        &self,
        data_dir: &Path,
        fresh: impl Fn(GroupId, Generation) -> Option<S>,
    ) -> Result<Vec<GroupState<S>>, CheckpointError> {
        match &self.platform {
            None => checkpoint::load::<SledStore, S>(data_dir, fresh),
            Some(machine) => checkpoint::flat::load(&*machine.fs(), data_dir, fresh),
        }
    }
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.platform.is_some() { "Env(simulated)" } else { "Env" })
    }
}
