//! The bounds of the models of a mirror.

use kvmirror::plan::Goal;
use kvstore::mirror::Side;

use crate::cluster_snapshot::bounds::Operation;

/// Length of the pause of a switchover, in ms.
pub const PAUSE_MS: u64 = 100;

/// Everything that may happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Whether the target has a copy at the start. Otherwise both clusters are empty and unpaired.
    pub paired: bool,
    /// The processes, in the order of their ballots. Those that keep a mirror take one round.
    pub processes: &'static [Goal],
    /// The writes. Each may be sent to either cluster, and again to either cluster of the same timeline.
    pub ops: &'static [Operation],
    /// Maximum number of times that the pause of a group ends by itself.
    pub timeouts: u8,
    /// The cluster in which shard 1 moves to the group of shard 0.
    pub moves: Option<Side>,
}
