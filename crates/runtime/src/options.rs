//! The options of a node.

use std::path::PathBuf;
use std::sync::Arc;

use paxos::ids::{GroupId, NodeId};
use paxos::limits::Limits;
use paxos::rsm::formats::Formats;

use crate::env::Env;
use crate::genesis::Genesis;
use crate::log::SPARES_MAX;
use crate::observe::Observer;

/// A checkpoint is due when the live log reaches this fraction (1/n) of the state's size. A restart reads the
/// live log into memory and applies it, which costs several times as much per byte as reading the state. A
/// checkpoint writes this many bytes of state per byte of log.
const STATE_PER_LOG: u64 = 3;
/// Maximum size of an encoded request, in bytes: two values of maximum size (for a compare-and-swap), a key,
/// and the encoding overhead.
pub const REQUEST_BYTES_MAX: usize = 17 << 20;

/// The address of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node.
    pub id: NodeId,
    /// `host:port` of its peer port.
    pub peer: String,
}

/// Compares the settings of a node with those of its cluster.
pub trait GenesisCheck: std::fmt::Debug + Send + Sync {
    /// Returns the setting that contradicts Genesis, in words.
    fn contradiction(&self, genesis: &Genesis) -> Option<String>;
}

/// All options of a node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// This node.
    pub node: NodeId,
    /// The data directory. It is created if it doesn't exist.
    pub data_dir: PathBuf,
    /// `host:port` that the node listens on for peers.
    pub listen_peer: String,
    /// The nodes whose addresses are known at startup, including this one. These are all nodes of the
    /// original cluster.
    pub nodes: Vec<NodeAddress>,
    /// The nodes that create the cluster and vote in its first groups. Empty if these are all of `nodes`. A
    /// node that joins later isn't a founder.
    pub founders: Vec<NodeId>,
    /// The first groups of the cluster. Each has a replica on every founder. A node that joins later uses the
    /// groups in Genesis instead.
    pub groups: Vec<GroupId>,
    /// Configuration of the state machines. It is part of Genesis, equal on all replicas, and can't be
    /// changed. A node that joins later uses the one in Genesis instead.
    pub genesis: Vec<u8>,
    /// Decides whether a founder accepts the cluster's Genesis. Without it, `groups` and `genesis` must be the same.
    pub genesis_check: Option<Arc<dyn GenesisCheck>>,
    /// Limits and timeouts of the replicas.
    pub limits: Limits,
    /// Limits of the node.
    pub bounds: Bounds,
    /// The log entry formats that the node reports to its peers: those of this release, or fewer in tests of
    /// upgrades.
    pub formats: Formats,
    /// The formats that every peer must read: [`Formats::PREVIOUS`], or fewer in tests of upgrades.
    pub previous_formats: Formats,
    /// Whether the node starts with a hold, unless the operator has finished the upgrade to these formats since.
    pub holds_upgrade: bool,
    /// The environment. The default is the one for production.
    pub env: Env,
}

impl NodeOptions {
    /// Calls the observer with this node's id, if there is one.
    pub(crate) fn observe(&self, report: impl FnOnce(&dyn Observer, NodeId)) {
        if let Some(observer) = self.env.observer() {
            report(observer, self.node);
        }
    }

    /// The nodes that create the cluster.
    pub(crate) fn founders(&self) -> Vec<NodeId> {
        if self.founders.is_empty() {
            self.nodes.iter().map(|node| node.id).collect()
        } else {
            self.founders.clone()
        }
    }

    /// Checks that the options are consistent. Returns the reason if they aren't.
    pub(crate) fn validate(&self) -> Result<(), String> {
        self.limits.validate().map_err(|e| e.to_string())?;
        let unknown = self.founders.iter().find(|id| self.nodes.iter().all(|node| node.id != **id));
        unknown.map_or(Ok(()), |id| Err(format!("founder {id} has no address in the configuration")))
    }
}

/// Limits of a node's queues and files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Number of batches in flight at which a leader stops proposing, so that the next batch collects more
    /// requests.
    pub pipeline: u64,
    /// Maximum size of a batch, in bytes. One request is always allowed.
    pub batch_bytes: usize,
    /// Size of a piece of a long request, in bytes. While short requests arrive, requests that are longer
    /// than this are split into pieces, one per batch, so that no other request has to wait for a whole long
    /// one.
    pub piece_bytes: usize,
    /// Maximum number of requests that wait to be proposed, per group. Further calls are rejected as busy.
    pub queue_requests: usize,
    /// Maximum size of the requests that wait to be proposed, in bytes per group.
    pub queue_bytes: usize,
    /// Maximum size of the messages queued for one peer, in bytes. Above it Accepts are dropped, and the peer
    /// catches up later.
    pub outbox_bytes: usize,
    /// Maximum size of the unsynced part of the log, in bytes. Above it the node neither proposes nor requests
    /// entries, and accepts at most a leader's window more.
    pub unsynced_bytes: u64,
    /// Size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// Minimum size of the live log that triggers a checkpoint, in bytes. If a third of the state is larger,
    /// that size counts.
    pub checkpoint_log_bytes: u64,
    /// Maximum write rate of a checkpoint, in bytes per second.
    pub checkpoint_bytes_per_s: u64,
    /// Maximum size of all states on the node, in bytes. Above it writes that may grow them are rejected. 0
    /// means no limit.
    pub state_bytes: u64,
    /// The memory of the node, in bytes. When states, clones and entries come close to it, writes slow down. 0 if it
    /// isn't known.
    pub memory_bytes: u64,
    /// Whether a state that wastes much memory counts for more than its size towards `state_bytes`.
    pub counts_overhead: bool,
    /// Minimum size of a state that is freed before its replacement is built from a snapshot, in bytes.
    pub spool_bytes: u64,
}

impl Bounds {
    /// The limit for the size of the states, if there is one.
    pub fn state_bytes_max(&self) -> Option<u64> {
        (self.state_bytes > 0).then_some(self.state_bytes)
    }

    /// Reduces the limits for a small volume, where the log must leave room for the state.
    pub(crate) fn within(mut self, volume_bytes: u64) -> Bounds {
        const MIB: u64 = 1 << 20;
        let part = |share: u64| (volume_bytes / share / MIB).max(1) * MIB;
        self.segment_bytes = self.segment_bytes.min(part(64));
        self.checkpoint_log_bytes = self.checkpoint_log_bytes.min(part(16));
        self
    }

    /// Size of the live log that triggers a checkpoint of a state of this size, in bytes.
    pub(crate) fn log_per_checkpoint(&self, state_bytes: u64) -> u64 {
        self.checkpoint_log_bytes.max(state_bytes / STATE_PER_LOG)
    }

    /// Maximum number of segments that the log keeps for reuse: those that a checkpoint of a state of this size
    /// releases at once, half as many again for nodes that write their checkpoints in turn and for data written
    /// meanwhile, and four more.
    pub(crate) fn spares_max(&self, state_bytes: u64) -> usize {
        let released = self.log_per_checkpoint(state_bytes).saturating_mul(3) / 2 / self.segment_bytes.max(1);
        usize::try_from(released).unwrap_or(SPARES_MAX).saturating_add(4).min(SPARES_MAX)
    }
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            pipeline: 3,
            batch_bytes: 1 << 20,
            piece_bytes: 64 << 10,
            queue_requests: 16_384,
            queue_bytes: 64 << 20,
            outbox_bytes: 64 << 20,
            unsynced_bytes: 64 << 20,
            segment_bytes: 16 << 20,
            checkpoint_log_bytes: 32 << 20,
            checkpoint_bytes_per_s: 64 << 20,
            state_bytes: 0,
            memory_bytes: 0,
            counts_overhead: false,
            spool_bytes: 16 << 20,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_state_keeps_more_spares() {
        let spares = [0, 96, 320, 100_000].map(|mib: u64| Bounds::default().spares_max(mib << 20));
        assert_eq!(spares, [7, 7, 13, SPARES_MAX]);
    }

    #[test]
    fn the_log_takes_a_small_part_of_a_small_volume() {
        const MIB: u64 = 1 << 20;
        let sizes = |volume: u64| {
            let Bounds { segment_bytes, checkpoint_log_bytes, .. } = Bounds::default().within(volume);
            (segment_bytes / MIB, checkpoint_log_bytes / MIB)
        };
        assert_eq!(
            [10, 48, 200, 500, 1024, u64::MAX / MIB].map(|mib| sizes(mib * MIB)),
            [(1, 1), (1, 3), (3, 12), (7, 31), (16, 32), (16, 32)]
        );
    }
}
