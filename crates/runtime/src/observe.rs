//! An interface for test code that checks a node from outside. It reports every step, and which data became
//! durable, was sent and was applied.
//!
//! The checkers of the simulator use it. In production there is no observer, and no data is kept for one.

use paxos::ids::{MonotonicTime, NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Entry, Envelope, Payload};
use paxos::replica::Replica;

pub use crate::record::GroupInstance;

/// Receives the events of a node. The calls are made on the thread that steps the replicas, in order, and
/// must not block.
pub trait Observer: Send + Sync {
    /// A replica was recovered from disk.
    fn recovered(&self, node: NodeId, instance: GroupInstance, replica: &Replica<Payload>, restarted: bool);

    /// A node dropped its replica, because the membership of slot `since` doesn't name it. Only the promise
    /// remains. If the node joins the group again, or crashes before the removal is durable, the next replica begins
    /// with [`Observer::recovered`].
    fn left(&self, _node: NodeId, _instance: GroupInstance, _since: Slot) {}

    /// A checkpoint with the state of a replica below slot `end` is durable.
    fn checkpointed(&self, _node: NodeId, _instance: GroupInstance, _end: Slot) {}

    /// A node has stopped voting in all its groups, for this reason.
    fn stopped_voting(&self, _node: NodeId, _reason: &str) {}

    /// A replica has found that its hash at `end` differs from that of a peer. Every report of a divergence begins so.
    fn differed(&self, _node: NodeId, _instance: GroupInstance, _peer: NodeId, _end: Slot) {}

    /// A replica made a step. `replica` is its state after the step. The node hasn't carried out `output`
    /// yet.
    fn stepped(
        &self,
        node: NodeId,
        instance: GroupInstance,
        now: MonotonicTime,
        input: &Input<Payload>,
        replica: &Replica<Payload>,
        output: &Output<Payload>,
    );

    /// These writes of a replica are durable now. Each write is reported once, in the order of the steps.
    fn durable(&self, node: NodeId, instance: GroupInstance, writes: &[Write<Payload>]);

    /// These messages were waiting for the log to become durable, and are sent now.
    fn released(&self, node: NodeId, instance: GroupInstance, envelopes: &[Envelope<Payload>]);

    /// These entries were applied, beginning with slot `first`. `state_hash` is the hash of the state
    /// afterwards.
    fn applied(
        &self,
        node: NodeId,
        instance: GroupInstance,
        first: Slot,
        entries: &[(Slot, Entry<Payload>)],
        state_hash: u128,
    );
}
