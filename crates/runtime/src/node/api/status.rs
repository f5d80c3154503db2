//! What a node reports about itself: its status, its log, and its counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use paxos::ids::{Ballot, Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::quorum::{Membership, NodeSet};
use paxos::rsm::concerns::Counts;
use wire::v1;

use crate::fs::Space;
use crate::histogram::Histogram;
use crate::node::api::leader_changes::LeaderChanges;

/// The status of a node.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// This node.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The cluster's id; `None` until the cluster has been created.
    pub cluster: Option<u128>,
    /// Number of starts of a process on this data directory.
    pub boot: u64,
    /// Time since the start, in ms.
    pub uptime_ms: u64,
    /// The replicas on this node, by group.
    pub replicas: Vec<ReplicaStatus>,
    /// Size of the log on disk, including spare segments, in bytes.
    pub log_disk_bytes: u64,
    /// The volume of the data directory; `None` if it can't be measured.
    pub disk: Option<Space>,
    /// The other nodes, and whether this node has a connection to each.
    pub peers: Vec<(NodeId, bool)>,
    /// The links that carry less than this node sends.
    pub saturated_links: Vec<v1::SaturatedLink>,
    /// Maximum size of the states before writes that add data are rejected, in bytes; `None` without a limit.
    pub state_bytes_max: Option<u64>,
    /// Size of the state of further replicas that memory and disk can take, in bytes.
    pub room_bytes: u64,
    /// The space that the data leaves for the reclaimable parts of all states, in memory and on disk, in bytes.
    pub reclaimable_room_bytes: u64,
    /// The members that answer in the groups that this node leads.
    pub reachable: NodeSet,
    /// The most serious current problem, if there is one.
    pub health: Health,
    /// The same for people: `"ok"`, or a description of the problem.
    pub condition: String,
}

/// The state of a node. Problems are listed from the most serious one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Health {
    /// The node has stopped voting permanently.
    NotVoting,
    /// The cluster doesn't exist yet.
    FirstStart,
    /// A voter on this node has lost its state, and waits for a snapshot.
    StateLost,
    /// The disk has no room for more data.
    DiskFull,
    /// The states have nearly reached their memory limit.
    MemoryFull,
    /// The state of a replica differs from that of another node. The node's other replicas work.
    Diverged,
    /// The node has no problem.
    Ok,
}

impl Health {
    /// Whether the node votes and answers reads. This is still true if disk or memory are full.
    pub fn serves(self) -> bool {
        match self {
            Health::NotVoting | Health::FirstStart | Health::StateLost => false,
            Health::DiskFull | Health::MemoryFull | Health::Diverged | Health::Ok => true,
        }
    }
}

/// The condition of a node whose cluster doesn't exist yet.
pub const FIRST_START: &str = "waiting for the first start of all nodes";

/// The status of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// The group of the replica.
    pub group: GroupId,
    /// The generation of the group.
    pub generation: Generation,
    /// The name of the role, for display: `leader`, `candidate`, `canvassing`, `follower` or `stopped`.
    pub role: &'static str,
    /// Whether this replica leads its group.
    pub leads: bool,
    /// The current leader as far as known. It may be this replica.
    pub leader: Option<NodeId>,
    /// Whether the replica restarted less than one lease ago. Until the lease expires it neither votes for a
    /// leader nor becomes one.
    pub waits_after_restart: bool,
    /// The highest ballot promised.
    pub promised: Ballot,
    /// All slots below are known to be chosen.
    pub chosen_end: Slot,
    /// All slots below have been applied.
    pub applied_end: Slot,
    /// Slots below were removed from the log in memory.
    pub compacted_end: Slot,
    /// Slots below aren't needed from the log any more.
    pub durable_end: Slot,
    /// `applied_end` of the checkpoint on disk; 0 if it doesn't contain the group, or if the replica has stopped.
    pub checkpoint_end: Slot,
    /// Size of the log entries in memory, in bytes.
    pub log_bytes: u64,
    /// Size of the state, in bytes.
    pub state_bytes: u64,
    /// The part of it that can be dropped, in bytes.
    pub reclaimable_bytes: u64,
    /// Room for the state until a voter reaches its memory limit, in bytes; `None` if no voter
    /// has a limit.
    pub room_bytes: Option<u64>,
    /// Log time, in ms.
    pub log_time: u64,
    /// Time since the log time last changed, in ms. An idle group logs its time once a minute.
    pub idle_ms: u64,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// Number of voters that have answered this replica recently, including itself. Only leaders know it.
    pub reachable_voters: usize,
    /// Number of writes that wait to be proposed.
    pub queued_requests: usize,
    /// Number of times that this replica became leader.
    pub leader_changes: LeaderChanges,
    /// The members, as far as this replica knows.
    pub membership: Arc<Membership>,
    /// Hash of the state at `applied_end`.
    pub state_hash: u128,
    /// The difference from the states of other members, if one is known.
    pub divergence: Option<Divergence>,
    /// Statistics of the state.
    pub counts: Counts,
    /// The progress, if the replica is catching up with a snapshot.
    pub catch_up: Option<v1::CatchUp>,
    /// Whether the replica lags by seconds, and the lag isn't shrinking.
    pub not_gaining: bool,
    /// The limit for which this leader has lately delayed writes.
    pub slowdown: Option<v1::Slowdown>,
    /// How long the oldest queued write has waited, in ms.
    pub queue_wait_ms: u64,
    /// The writes that this replica has refused as busy.
    pub refusals: Refusals,
}

/// A difference between the state of a replica and those of other members (P5).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Divergence {
    /// A majority of the voters has another state. The replica has stopped.
    Outvoted {
        /// The end of the compared states.
        applied_end: Slot,
        /// The hash of this replica.
        hash: u128,
        /// The majority, with its hash.
        others: Vec<(NodeId, u128)>,
    },
    /// No state is known to have a majority. The replica votes, but refuses calls.
    Disputed {
        /// The end of the compared states.
        applied_end: Slot,
        /// The members with another state.
        others: NodeSet,
    },
}

impl Divergence {
    pub(crate) fn describe(&self, group: GroupId) -> String {
        match self {
            Divergence::Outvoted { applied_end, .. } => format!(
                "P5: the state of {group} at {applied_end} differs from that of the majority, so this replica has \
                 stopped: copy the data directory, remove the replica from the group, and add it again"
            ),
            Divergence::Disputed { applied_end, others } => format!(
                "P5: the state of {group} at {applied_end} differs from that of {others}, and there is no majority: \
                 the group refuses calls; start all voters, finish any upgrade, and delete nothing"
            ),
        }
    }
}

impl ReplicaStatus {
    /// Whether the replica has stopped, because a majority has another state.
    pub fn is_outvoted(&self) -> bool {
        matches!(self.divergence, Some(Divergence::Outvoted { .. }))
    }

    /// Whether the replica refuses calls, because it differs from another and no majority has decided.
    pub fn is_disputed(&self) -> bool {
        matches!(self.divergence, Some(Divergence::Disputed { .. }))
    }
}

/// The writes that a leader has refused as busy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Refusals {
    /// Their number since the start of the node.
    pub total: u64,
    /// Their number in the present overload; 0 if there is none.
    pub recent: u64,
}

/// A slot, as shown by `kvctl log show`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotView {
    /// The slot.
    pub slot: Slot,
    /// `EMPTY`, `ACCEPTED`, `CHOSEN`, `APPLIED` or `COMPACTED`.
    pub state: &'static str,
    /// The ballot of this replica's vote.
    pub ballot: Option<Ballot>,
    /// `noop`, or a description of the batch; empty if unknown.
    pub entry: String,
    /// Size of the entry, in bytes.
    pub bytes: u64,
    /// The encoded batch, if requested and available.
    pub batch: Option<Bytes>,
}

/// A part of a replica's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogView {
    /// All slots below are known to be chosen.
    pub chosen_end: Slot,
    /// All slots below have been applied.
    pub applied_end: Slot,
    /// Slots below were removed from the log in memory.
    pub compacted_end: Slot,
    /// The requested slots, in order.
    pub slots: Vec<SlotView>,
    /// For a single slot: the recorded events on this node, oldest first.
    pub events: Vec<String>,
}

/// Counters since the start of the node. They never decrease.
#[derive(Debug, Default)]
pub struct Counters {
    /// Turns of the node.
    pub turns: AtomicU64,
    /// Batches proposed.
    pub batches: AtomicU64,
    /// Requests in the proposed batches.
    pub requests: AtomicU64,
    /// Slots applied.
    pub applied: AtomicU64,
    /// Reads answered under a lease.
    pub lease_reads: AtomicU64,
    /// Reads confirmed by a round of heartbeats.
    pub quorum_reads: AtomicU64,
    /// Reads answered as a follower, after a question to the leader.
    pub follower_reads: AtomicU64,
    /// Reads answered without linearizability.
    pub stale_reads: AtomicU64,
    /// Calls refused.
    pub refused: AtomicU64,
    /// Frames of the log synced.
    pub syncs: AtomicU64,
    /// Bytes written to the log.
    pub log_bytes: AtomicU64,
    /// Messages sent to peers.
    pub sent: AtomicU64,
    /// Messages received from peers.
    pub received: AtomicU64,
    /// Messages dropped because a peer wasn't connected, or its outbox was full.
    pub dropped: AtomicU64,
    /// Number of times that a replica on this node became leader.
    pub elected: AtomicU64,
    /// Checkpoints completed.
    pub checkpoints: AtomicU64,
    /// Snapshots installed from a peer.
    pub snapshots: AtomicU64,
    /// Checkpoints abandoned.
    pub checkpoint_failures: AtomicU64,
    /// The time from proposing a batch until it and all earlier ones are chosen.
    pub commit_times: Histogram,
    /// The time to write and sync a frame of the log.
    pub sync_times: Arc<Histogram>,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}
