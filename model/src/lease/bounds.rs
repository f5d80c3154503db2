//! The bounds of the models of leases, and the rates of their clocks.

use std::sync::Arc;

use paxos::ids::NodeId;
use paxos::io::Timer;
use paxos::limits::Limits;
use paxos::replica::Config;

use crate::bugs::Bug;
use crate::replicas::bounds::{Changes, REPLICAS, voters};

/// Number of units that an exact clock counts in one tick of true time.
pub const RIGHT: u64 = 12;
/// Number of units that the slowest clock within the drift bound of one third counts in a tick.
pub const SLOW: u64 = 8;
/// Number of units that the fastest clock within the drift bound counts in a tick.
pub const FAST: u64 = 16;
/// Time for which a follower is sticky by its own clock: two ticks if this is the fastest clock, four if it
/// is the slowest. The leader counts half of it, which is two ticks of the slowest clock. So both can end at
/// the same instant.
pub const LEASE: u64 = 2 * FAST;
/// The drift bound that the replicas are configured with.
pub const DRIFT_PPM: u64 = 333_333;

/// The first value of node 2. It stands for the Freeze of a shard, and its acknowledgement for the Activate.
pub const FREEZE: u8 = 21;

/// The size of a model. It begins with node 1 as leader, elected by itself and node 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Ticks after which true time ends.
    pub ticks: u8,
    /// The possible rates of each clock, in units per tick.
    pub rates: [&'static [u64]; REPLICAS],
    /// Maximum number of ballots that each node prepares, restarts included. Node 1 begins with one.
    pub campaigns: [u8; REPLICAS],
    /// Maximum number of values that each node proposes as leader.
    pub proposals: [u8; REPLICAS],
    /// Maximum number of times that each node's Heartbeat timer fires while it leads.
    pub heartbeats: [u8; REPLICAS],
    /// Maximum number of reads that arrive at each leader, to be answered after a round of heartbeats.
    pub reads: [u8; REPLICAS],
    /// Maximum number of reads that arrive at each node while it follows.
    pub follower_reads: [u8; REPLICAS],
    /// Maximum number of crashes of each node. It restarts at once.
    pub crashes: [u8; REPLICAS],
    /// Timers that may fire at any time, besides Election and Heartbeat.
    pub timers: &'static [Timer],
    /// Maximum number of requests to node 1 to transfer leadership to node 2.
    pub transfers: u8,
    /// The members, and how they may change. All nodes have a replica throughout.
    pub changes: Changes,
    /// A seeded bug.
    pub bug: Option<Bug>,
}

impl Bounds {
    /// The configuration of a replica.
    pub fn config(&self, node: NodeId) -> Arc<Config> {
        let mut limits = limits();
        if self.bug == Some(Bug::DriftIgnored) {
            limits.drift_ppm = 0;
        }
        Arc::new(Config { me: node, voters: voters(REPLICAS), limits })
    }
}

/// The limits of every replica. Only the lease and the drift bound matter: all other timers fire at any time.
pub fn limits() -> Limits {
    Limits {
        lease_us: LEASE,
        drift_ppm: DRIFT_PPM,
        heartbeat_us: LEASE / 4,
        check_quorum_us: LEASE / 2,
        election_min_us: LEASE,
        election_max_us: 2 * LEASE,
        ..Limits::default()
    }
}
