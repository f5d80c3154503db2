//! The speeds and limits of a plan's cluster, and the time that its writes need with them.

use std::collections::BTreeMap;
use std::time::Duration;

use kvserver::config::Config;
use kvserver::config::keys::{KEYS, Key};

/// Maximum duration of a round of consensus for a small entry, over links with short delays.
const ROUND: Duration = Duration::from_millis(10);

/// The resources of a cluster. By default, links and disks are infinitely fast.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// The speeds of links and disks.
    pub speeds: Option<Speeds>,
    /// Configuration keys of all nodes, with their values as a flag takes them.
    pub settings: BTreeMap<String, String>,
    /// Time that the checkers add to their deadlines for the large values of the plan, in ms.
    pub grace_ms: u64,
}

/// Speeds in bytes per second. The links of clients have no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Speeds {
    /// Of each direction between two nodes.
    pub links: u64,
    /// Of the links of node 3, instead.
    pub node_3: u64,
    /// Of writes to each disk.
    pub disks: u64,
}

/// Writes whose cost is measured after the faults (P18).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// Number of concurrent writers.
    pub writers: u64,
    /// Number of keys that each of them sets.
    pub puts: u64,
    /// Size of a value, in bytes.
    pub bytes: u64,
    /// A node that is down meanwhile. It then has to catch up while the writers overwrite their keys.
    pub away: Option<u32>,
}

/// The configuration key that limits the data.
pub const STATE_LIMIT: &str = "limits.state";

/// The limit for the data of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateLimit {
    /// The limit, in bytes.
    pub bytes: u64,
    /// Number of batches that a group may have in flight.
    pub pipeline: u64,
}

impl StateLimit {
    /// Maximum size of a value that the clients of a run write under this limit, in bytes. The writes in flight must stay
    /// below half of the limit, because the secondary of a mirror has no room for more.
    pub fn write_bytes(self) -> u64 {
        self.bytes / 32
    }
}

impl Resources {
    /// The limit for the data, if the settings have one.
    pub fn state_limit(&self) -> Option<StateLimit> {
        let bounds = self.configure(Config::default()).bounds;
        Some(StateLimit { bytes: bounds.state_bytes_max()?, pipeline: bounds.pipeline })
    }

    /// Applies the settings.
    ///
    /// # Panics
    /// If one is invalid. Plans that were drawn or parsed have no such setting.
    pub fn configure(&self, mut config: Config) -> Config {
        for (name, value) in &self.settings {
            key(name).and_then(|key| key.assign(&mut config, value)).expect("the settings are valid");
        }
        config
    }

    /// The time in which this number of bytes passes the slowest link and a disk.
    pub fn transfer_time(&self, bytes: u64) -> Duration {
        let time = |bytes_per_s| Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);
        self.speeds.map_or(Duration::ZERO, |it| time(it.links.min(it.node_3)) + time(it.disks))
    }

    /// The time that puts of this size need if each of their pieces takes a round of its own.
    pub fn write_time(&self, puts: u64, bytes: u64) -> Duration {
        let piece_bytes = self.configure(Config::default()).bounds.piece_bytes as u64;
        let rounds = puts * (bytes / piece_bytes + 1);
        self.transfer_time(puts * bytes) + ROUND.mul_f64(rounds as f64)
    }
}

/// Finds a configuration key.
pub(super) fn key(name: &str) -> Result<&'static Key<Config>, String> {
    KEYS.iter().find(|key| key.name == name).ok_or_else(|| format!("`{name}` isn't a configuration key"))
}
