//! The events that checkers get: the steps of all replicas, durable writes, released messages, applied
//! entries, crashes, and the results of the clients at the end. Some are derived from others, see
//! [`crate::checkers::Checkers`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use client::WatchEvent;
use history::{History, Operation};
use kvstore::command::{Op, Reply, ShardId};
use kvstore::cursor::Cursor;
use kvstore::handoff::CopyPhase;
use kvstore::store::Store;
use paxos::ids::{NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Entry, Envelope, Payload};
use paxos::replica::Replica;
use paxos::rsm::state_machine::RequestId;
use shardmaster::ids::{Epoch, GroupRef};

use crate::plan::Watching;

/// A replica over all its restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct At {
    /// The node.
    pub node: NodeId,
    /// The group and its generation.
    pub group: GroupRef,
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.group, self.node)
    }
}

/// An event.
#[derive(Clone, Copy, Debug)]
pub enum Observation<'a> {
    /// A replica was recovered from disk.
    Recovered {
        /// The replica.
        at: At,
        /// Its state after the recovery.
        replica: &'a Replica<Payload>,
    },
    /// A replica was dropped, because its node left the group. Only the promise remains.
    Left {
        /// The replica.
        at: At,
        /// The slot of the membership that doesn't name the node.
        since: Slot,
    },
    /// A checkpoint of a replica became durable.
    Checkpointed {
        /// The replica.
        at: At,
        /// End of the slots that the checkpoint contains, exclusive.
        end: Slot,
    },
    /// A node stopped voting in all its groups.
    StoppedVoting {
        /// The node.
        node: NodeId,
        /// The reason that its status shows.
        reason: &'a str,
    },
    /// A replica found that a peer has another state hash.
    Differed {
        /// The replica.
        at: At,
        /// The peer.
        peer: NodeId,
        /// The end of the compared states.
        end: Slot,
    },
    /// A replica made a step.
    Stepped {
        /// The replica.
        at: At,
        /// The input of the step.
        input: &'a Input<Payload>,
        /// Its state after the step.
        replica: &'a Replica<Payload>,
        /// The output of the step.
        out: &'a Output<Payload>,
    },
    /// Writes became durable.
    Durable {
        /// The replica.
        at: At,
        /// The writes, oldest first.
        writes: &'a [Write<Payload>],
    },
    /// Messages that waited for the disk are sent.
    Released {
        /// The sender.
        at: At,
        /// The messages.
        envelopes: &'a [Envelope<Payload>],
    },
    /// Chosen entries were applied.
    Applied {
        /// The replica.
        at: At,
        /// The entries, in slot order.
        entries: &'a [(Slot, Entry<Payload>)],
        /// The state hash after the last entry.
        hash: u128,
    },
    /// A node crashed. Unsynced data may be lost.
    Crashed {
        /// The node.
        node: NodeId,
    },
    /// A node has another disk, so the data of the previous one is gone.
    Replaced {
        /// The node.
        node: NodeId,
    },
    /// A group that owns no shard is gone without having retired. It is lost, or the shardmaster has given it up.
    Lost {
        /// The group.
        group: GroupRef,
    },
    /// The clock of a node jumped forward.
    Jumped {
        /// The length of the jump.
        by: Duration,
    },
    /// Time passed at once on all nodes.
    Skipped {
        /// The length of the skip.
        by: Duration,
    },
    /// A fault is in force, or the layout begins to change.
    Disturbed,
    /// An event of a client's watch.
    Watched {
        /// The number of the client in the plan.
        client: u32,
        /// The event.
        what: Watched<'a>,
    },
    /// Derived: an entry is chosen. A quorum's votes for it are durable, and all earlier slots are chosen.
    Chosen {
        /// The group.
        group: GroupRef,
        /// The slot. Slots come in order, without gaps.
        slot: Slot,
        /// The entry.
        entry: &'a Entry<Payload>,
    },
    /// Derived: the state after the chosen entries below a slot.
    Reached {
        /// The group.
        group: GroupRef,
        /// End of the entries, exclusive.
        end: Slot,
        /// The state hash.
        hash: u128,
    },
    /// Derived: a chosen entry changed the phase of a shard's copy. `None` means that there is no copy.
    Turned {
        /// The group.
        group: GroupRef,
        /// The shard.
        shard: ShardId,
        /// The phase before.
        before: Option<(Epoch, CopyPhase)>,
        /// The phase after.
        after: Option<(Epoch, CopyPhase)>,
    },
    /// Derived: a chosen entry answered a client's request.
    Answered {
        /// The group.
        group: GroupRef,
        /// The home shard of the request.
        shard: ShardId,
        /// The request.
        id: RequestId,
        /// Whether the session table keeps the answer. It doesn't keep those of read-only transactions.
        recorded: bool,
        /// The answer.
        reply: &'a Reply,
    },
    /// Derived: the last chosen entry executed a client's request. A retry isn't reported again.
    Executed {
        /// The request.
        id: RequestId,
        /// The operation.
        op: &'a Op,
        /// Its result.
        reply: &'a Reply,
    },
    /// Derived: the state of a group after its last chosen entry.
    Stored {
        /// The group.
        group: GroupRef,
        /// The state.
        store: &'a Store,
    },
    /// The run is over. The faults were healed, and the cluster had time to come to rest.
    Ended(&'a Ending),
    /// The writers of the plan's load begin. This comes after `Ended`.
    LoadBegan,
    /// All running replicas have applied their writes.
    LoadEnded(&'a Cost),
}

/// The cost of a load.
#[derive(Clone, Debug)]
pub struct Cost {
    /// Number of puts.
    pub puts: u64,
    /// Size of each value, in bytes.
    pub bytes: u64,
    /// Number of bytes that each node has received from the others.
    pub received: BTreeMap<NodeId, u64>,
    /// Time until all running replicas had applied the puts.
    pub took: Duration,
    /// Time from the last answer until a small put had a normal latency.
    pub slow_for: Duration,
}

/// An event in the life of a client's watch.
#[derive(Clone, Copy, Debug)]
pub enum Watched<'a> {
    /// A node has accepted a new watch.
    Began(&'a Watching),
    /// The new watch has this cursor.
    At(&'a Cursor),
    /// The watch has begun while a group was down, and has no position in some shards.
    Incomplete,
    /// The watch returned an event, and then had this cursor.
    Got(&'a WatchEvent, Option<&'a Cursor>),
    /// The watch was killed.
    Stopped,
    /// The watch continues from its cursor.
    Resumed,
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Ending {
    /// The operations of all clients.
    pub history: History,
    /// The snapshots of the cluster, each as a transaction that reads all keys.
    pub snapshots: Vec<Operation>,
    /// The final values of all keys that the clients used.
    pub contents: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The calls of all clients.
    pub calls: Vec<CallRecord>,
    /// The groups at the end.
    pub groups: BTreeSet<GroupRef>,
    /// When the last fault ended, in µs.
    pub healed_us: u64,
    /// When the last client finished, in µs.
    pub idle_us: u64,
    /// When the cluster came to rest, in µs, or what was still in progress.
    pub rest: Result<u64, String>,
    /// Maximum time from the last fault to an answer, and from the last operation to rest, in µs.
    pub bound_us: u64,
}

/// A call of a client.
#[derive(Clone, Debug)]
pub struct CallRecord {
    /// The client and the operation.
    pub what: String,
    /// Start of the call, in µs.
    pub invoked_us: u64,
    /// Timeout of the call, in µs.
    pub timeout_us: u64,
    /// Time of the answer, in µs.
    pub returned_us: Option<u64>,
    /// The error, if it failed.
    pub failed: Option<String>,
    /// Whether the error is `BUSY`, and the call had no effect.
    pub is_busy: bool,
    /// When the same client last missed a deadline before this call, in µs.
    pub last_miss_us: Option<u64>,
}
