//! The faults between programs and a test cluster: lost replies, delayed requests and broken connections.
//!
//! "The next N writes" may reach any node or gateway, and any of them may be killed or paused. So the faults belong to
//! none of them. They are in a file that all processes share, or in memory if the nodes run in one process.
//!
//! Each write that may lose its reply draws a number, and loses it if that number is at most a limit. Drawing takes no
//! lock between processes, because a paused node could hold it.

mod storage;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use storage::{Setting, Storage};

/// The environment variable that gives a node or gateway the path of the file.
pub const VARIABLE: &str = "SYNOD_CLIENT_FAULTS";
/// The name of the file in the directory of a cluster.
pub const FILE: &str = "client-faults";

/// The faults of one cluster. Clones share them.
#[derive(Clone, Debug)]
pub struct ClientFaults(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    storage: Storage,
    /// The highest number that this process knows to be drawn.
    drawn: AtomicU64,
}

/// The faults at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Active {
    /// Whether the next write may lose its reply. [`ClientFaults::take_reply`] decides.
    pub may_drop_reply: bool,
    /// The time for which each request is held back.
    pub delay: Duration,
    /// Number of calls of [`ClientFaults::count_disconnect`].
    pub disconnects: u64,
}

impl ClientFaults {
    /// Creates the faults of nodes that run in this process.
    pub fn in_memory() -> ClientFaults {
        ClientFaults::new(Storage::in_memory())
    }

    /// Creates or replaces the file, without any fault.
    pub fn create(path: &Path) -> io::Result<ClientFaults> {
        Storage::create(path).map(ClientFaults::new)
    }

    /// Opens the file that another process has created.
    pub fn open(path: &Path) -> io::Result<ClientFaults> {
        Storage::open(path).map(ClientFaults::new)
    }

    /// Opens the file that [`VARIABLE`] names, if that is set.
    pub fn from_environment() -> io::Result<Option<ClientFaults>> {
        std::env::var_os(VARIABLE).map(|path| ClientFaults::open(path.as_ref())).transpose()
    }

    fn new(storage: Storage) -> ClientFaults {
        ClientFaults(Arc::new(Shared { storage, drawn: AtomicU64::new(0) }))
    }

    /// Lets the next `count` writes lose their replies. It replaces an earlier count.
    pub fn drop_replies(&self, count: u32) -> io::Result<()> {
        self.0.storage.set(Setting::LastDropped, self.0.storage.drawn()? + u64::from(count))
    }

    /// Number of replies that remain to be lost.
    pub fn replies_to_drop(&self) -> io::Result<u64> {
        Ok(self.0.storage.settings()?[Setting::LastDropped].saturating_sub(self.0.storage.drawn()?))
    }

    /// Holds each further request back for this time.
    pub fn delay_requests(&self, delay: Duration) -> io::Result<()> {
        self.0.storage.set(Setting::DelayMicros, delay.as_micros().try_into().unwrap_or(u64::MAX))
    }

    /// Makes gateways break their connections. Nodes have a gRPC call for that.
    pub fn count_disconnect(&self) -> io::Result<()> {
        self.0.storage.set(Setting::Disconnects, self.0.storage.settings()?[Setting::Disconnects] + 1)
    }

    /// Ends the loss of replies and the delay.
    pub fn heal(&self) -> io::Result<()> {
        self.drop_replies(0)?;
        self.delay_requests(Duration::ZERO)
    }

    /// Reads the faults with one system call. There are none if the file can't be read.
    pub fn active(&self) -> Active {
        let settings = self.0.storage.settings().unwrap_or_default();
        Active {
            may_drop_reply: settings[Setting::LastDropped] > self.0.drawn.load(Ordering::Relaxed),
            delay: Duration::from_micros(settings[Setting::DelayMicros]),
            disconnects: settings[Setting::Disconnects],
        }
    }

    /// Counts an executed write, and returns whether its reply must be dropped.
    pub fn take_reply(&self) -> bool {
        let Shared { storage, drawn } = &*self.0;
        if !self.active().may_drop_reply {
            return false;
        }
        let Ok(number) = storage.draw() else { return false };
        drawn.fetch_max(number, Ordering::Relaxed);
        storage.settings().is_ok_and(|settings| number <= settings[Setting::LastDropped])
    }
}
