//! The settings and counters that all connections share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::budget::Budget;
use crate::collection::PageCache;
use crate::demand::Demand;
use crate::predictor::ValueCache;
use crate::pressure::{Limit, Need};
use crate::volume::Volume;

/// The release of Redis whose behavior the commands follow. Clients choose their commands by it.
pub(crate) const REDIS_VERSION: &str = "7.2.4";
/// Maximum number of error codes that are counted separately. Scripts can invent codes.
const ERROR_CODES_MAX: usize = 64;
/// Maximum step back of the system's clock that `TIME` hides.
const HIDDEN_STEP_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Gateway {
    /// Maximum time for one attempt at a command.
    pub(crate) reply_timeout: Duration,
    /// Maximum time for all attempts, while the client keeps its connection open.
    pub(crate) patience: Duration,
    /// Whether clients may do without a password that a node has checked.
    pub(crate) admits_strangers: bool,
    /// Whether it admits no strangers, and the cluster checks no passwords.
    pub(crate) serves_nobody: AtomicBool,
    pub(crate) script_time: Duration,
    pub(crate) script_threads: Arc<Semaphore>,
    pub(crate) connections_max: usize,
    pub(crate) budget: Arc<Budget>,
    pub(crate) pages: PageCache,
    pub(crate) values: ValueCache,
    pub(crate) redelivers: bool,
    pub(crate) splits_large_writes: bool,
    /// The patterns of `--evict`.
    pub(crate) evictable: Vec<String>,
    pub(crate) started: Instant,
    pub(crate) stats: Mutex<Stats>,
    pub(crate) health: Mutex<Health>,
    /// Whether a node has ever answered. It makes the gateway ready.
    pub(crate) has_reached_cluster: AtomicBool,
    /// By root.
    pub(crate) demands: Mutex<BTreeMap<String, Arc<Demand>>>,
    /// The last result of [`Gateway::unique_time`].
    pub(crate) last_time: Mutex<Duration>,
}

impl Gateway {
    pub(crate) fn demand(&self, root: &str) -> Arc<Demand> {
        self.demands.lock().entry(root.to_owned()).or_default().clone()
    }

    /// Asks the evictors of all roots for memory. Returns whether one of them may succeed.
    pub(crate) fn ask_for_memory(&self, need: &Need) -> bool {
        self.demands.lock().values().filter(|of_root| of_root.pressures.ask(&Limit::Memory, need)).count() > 0
    }

    /// The time since 1970, at least a microsecond after the last call. Scripts use it to name entries.
    pub(crate) fn unique_time(&self) -> Duration {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut last = self.last_time.lock();
        *last = if *last > now + HIDDEN_STEP_MAX { now } else { now.max(*last + Duration::from_micros(1)) };
        *last
    }
}

/// The result of the last check of the cluster.
#[derive(Clone)]
pub(crate) struct Health {
    /// The reason why commands may fail.
    pub(crate) problem: Option<String>,
    pub(crate) memory: Option<ClusterMemory>,
}

impl Default for Health {
    fn default() -> Health {
        Health { problem: Some("waiting for the first answer of the cluster".to_owned()), memory: None }
    }
}

/// The data of the node with the least room, and its limit, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct ClusterMemory {
    pub(crate) used: u64,
    pub(crate) limit: u64,
}

impl ClusterMemory {
    pub(crate) fn room(self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Stats {
    pub(crate) connections: usize,
    pub(crate) blocked: u64,
    pub(crate) accepted: u64,
    pub(crate) rejected: u64,
    pub(crate) commands: BTreeMap<&'static str, u64>,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) rounds: u64,
    pub(crate) conflicts: u64,
    pub(crate) mispredictions: u64,
    /// The queries for several keys, by their consistency.
    pub(crate) quorum_reads: u64,
    pub(crate) lease_reads: u64,
    pub(crate) transactions: u64,
    pub(crate) sweeps: u64,
    pub(crate) swept_pages: u64,
    pub(crate) redelivered: u64,
    pub(crate) evicted_keys: u64,
    /// The keys and arguments of successful writes. They are counted only with `--evict`.
    pub(crate) written: Volume,
    pub(crate) dropped_subscribers: u64,
}

impl Stats {
    /// The gateway's own codes exist from the start, so that an alert sees their first increase.
    pub(crate) fn new() -> Stats {
        let codes = ["ERR", "NOAUTH", "NOPERM", "OOM", "TRYAGAIN", "UNKNOWN", "WRONGPASS"];
        Stats { errors: codes.map(|code| (code.to_owned(), 0)).into(), ..Stats::default() }
    }

    pub(crate) fn count_error(&mut self, text: &[u8]) {
        let code = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let is_code =
            (1..=32).contains(&code.len()) && code.iter().all(|byte| matches!(byte, b'A'..=b'Z' | b'_'));
        let has_room = |code: &&str| self.errors.len() < ERROR_CODES_MAX || self.errors.contains_key(*code);
        let code = str::from_utf8(code).ok().filter(|_| is_code).filter(has_room).unwrap_or("ERR");
        *self.errors.entry(code.to_owned()).or_default() += 1;
    }
}
