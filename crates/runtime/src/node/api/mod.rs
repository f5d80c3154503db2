//! The interface between a node and the rest of its process. Calls go through a [`Handle`], answers come back
//! through a [`Sink`].
//!
//! Submitting a call never blocks. The call is added to the node's inbox, and the node answers it in one of
//! its next turns.

mod handle;
mod inbox;
mod leader_changes;
mod shared;
mod status;
mod trace;

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use paxos::ids::{GroupId, MonotonicTime, NodeId, Slot};
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::formats::Formats;
use paxos::rsm::room::Shortage;
use paxos::rsm::state_machine::RequestId;
use tokio::time::Instant;

pub use self::handle::Handle;
pub(crate) use self::inbox::{Inbox, InboxGuard, Submitted};
pub use self::leader_changes::LeaderChanges;
pub(crate) use self::shared::{PublishedReplica, Shared, TaskQueue};
pub use self::status::{
    Counters, Divergence, FIRST_START, Health, LogView, NodeStatus, Refusals, ReplicaStatus, SlotView,
};
pub use self::trace::{PastLine, Trace, TraceLine, TraceReader};
pub use crate::peers::LinkFaults;

/// Time in which a caller that has cancelled an attempt may send the next one. It exceeds the longest pause of a client's
/// backoff.
const GRACE: Duration = Duration::from_millis(250);

/// A request of a client to a group.
#[derive(Clone)]
pub enum Call<S: NodeMachine> {
    /// Appends a request to the log.
    Write {
        /// Identifies the request. The caller gets the reply when the request has been applied.
        id: RequestId,
        /// The request as encoded in the log.
        request: Bytes,
        /// The highest log time that the client has received. The group's log time is raised to it, so the
        /// caller must limit a value that it can't trust.
        sent_at: u64,
        /// Properties of the request that the leader must know.
        flags: WriteFlags,
    },
    /// Reads the state.
    Read {
        /// The query.
        query: S::Query,
        /// The required consistency.
        consistency: ReadConsistency,
    },
}

/// Properties of a request that a leader must know before it proposes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteFlags {
    /// The log entry formats that every node of the cluster must be able to read.
    pub formats: Formats,
    /// Whether the request may grow the state. Such requests are rejected when memory or disk are full.
    /// Requests that free space, and requests between groups, are still accepted.
    pub grows: bool,
    /// Maximum growth of the state by the request, in bytes, if `apply` can check the real growth against the room in a
    /// batch. Otherwise 0, and the leader charges the size of the request.
    pub growth_max: u64,
    /// Whether the request deletes a key, so it may free space although it [`grows`](WriteFlags::grows).
    pub deletes: bool,
    /// Whether the leader must estimate the work even if the state has no large value: the request may create one, or
    /// copies a stored value.
    pub may_be_costly: bool,
    /// Size of the stored values that the request uses, in bytes. The leader sets it.
    pub work_bytes: u64,
    /// Whether the request may take longer to apply than followers wait for their leader.
    pub is_slow: bool,
    /// Whether the request stages data that replaces the state later. It doesn't need room beside that state.
    pub is_staged: bool,
    /// The lane in the leader's queue. Lane 0 goes first, and the others share the rest of each batch equally.
    pub lane: u16,
    /// Whether the leader may drop the request from its queue when it has expired, or under overload. Requests between
    /// groups and those of a lock's holder always stay.
    pub sheddable: bool,
    /// Whether the request counts towards the rate of a tenant. It may then wait a moment for a larger batch.
    pub rate_limited: bool,
}

/// The consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Linearizable. Confirmed by a round of heartbeats.
    Quorum,
    /// Linearizable. Covered by the leader's lease, or confirmed by a round of heartbeats if the leader has
    /// no valid lease.
    Lease,
    /// Linearizable. A follower asks its leader which slots the read must see, or refuses it as if it needed the leader.
    /// The answer must depend only on replicated state, and not on the leader's clock. At a leader, this is `Quorum`.
    Follower,
    /// Not linearizable. Reads the current state of this node.
    Stale,
}

/// The result of a call.
pub enum CallResult<S: NodeMachine> {
    /// The reply to a write that was applied.
    Reply(S::Reply),
    /// The answer to a read.
    Found(S::Answer),
    /// The node couldn't answer the call.
    Refused(Refused),
}

/// The reason why this node didn't answer a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The reason.
    pub reason: RefusedReason,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// Whether the request may have been executed, or may still be.
    pub outcome_unknown: bool,
}

impl Refused {
    /// The refusal of a call that has had no effect.
    pub(crate) fn not_executed(reason: RefusedReason, leader: Option<NodeId>) -> Refused {
        Refused { reason, leader, outcome_unknown: false }
    }

    /// The refusal of a write that may have been executed, or may still be.
    pub(crate) fn unknown_outcome(reason: RefusedReason, leader: Option<NodeId>) -> Refused {
        Refused { reason, leader, outcome_unknown: true }
    }
}

/// The reason why a call was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusedReason {
    /// This replica isn't the leader. There may be none.
    NotLeader,
    /// This node has no replica of the group.
    UnknownGroup,
    /// A queue is full or too slow, or the requests in progress take the free memory.
    Busy,
    /// The disk has no room for writes.
    DiskFull,
    /// A node of the group has reached its memory limit, see [`crate::options::Bounds::state_bytes`].
    StateFull,
    /// The request is too large for a batch.
    TooLarge,
    /// This node has a hold, or isn't known to read the formats of the request.
    OldRelease(NodeId),
    /// The node is stopping, or doesn't vote any more. Its status shows the reason.
    Stopping,
    /// The request also involves this group, which doesn't answer.
    Unreachable(GroupId),
    /// The replicas of this group have different states, and no majority has decided between them.
    Disputed(GroupId),
}

impl From<Shortage> for RefusedReason {
    fn from(shortage: Shortage) -> RefusedReason {
        match shortage {
            Shortage::Memory => RefusedReason::StateFull,
            Shortage::Disk => RefusedReason::DiskFull,
            _ => RefusedReason::Busy,
        }
    }
}

/// Receives the answers for one client stream. Called on the node's thread, and on other threads for long
/// reads. Must not block.
pub trait Sink<S: NodeMachine>: Send + Sync {
    /// Passes the answer to `call`, and the group's log time.
    fn answer(&self, call: u64, result: CallResult<S>, log_time: u64);

    /// Whether the caller of a queued write has stopped waiting.
    fn has_expired(&self, _call: u64) -> bool {
        false
    }

    /// For traces: a write leaves the queue, and is proposed in this slot.
    fn proposed(&self, _slot: Slot, _at: MonotonicTime) {}

    /// For traces: the entry that answers a write was chosen at this time.
    fn chosen(&self, _at: MonotonicTime) {}
}

/// Delays the expiry of a cancelled attempt, so that a retry finds the write still queued.
#[derive(Default)]
pub struct Grace(OnceLock<Instant>);

impl Grace {
    /// Whether the time for a retry has passed. It begins with the first call.
    pub fn is_over(&self) -> bool {
        self.0.get_or_init(Instant::now).elapsed() >= GRACE
    }
}
