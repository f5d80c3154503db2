//! The interface between a group's log and the replicated state (F. Schneider, "Implementing Fault-Tolerant
//! Services Using the State Machine Approach", 1990). Equal logs must result in equal states, so `apply` uses
//! nothing but its arguments and the state.
//!
//! `examples/queue.rs` implements it, and runs it on three replicas. The [concerns](crate::rsm::concerns) are optional.

use crate::ids::{LogTime, Slot};

pub use base::ids::RequestId;

/// A deterministic state machine. Clones share their structure and are cheap, so that checkpoints, snapshots
/// and scans can use a clone while the original changes.
pub trait StateMachine: Clone + Send + Sync + 'static {
    /// The reply to a request.
    type Reply: Clone + Send + 'static;
    /// A read of the state.
    type Query: Send + 'static;
    /// The answer to a query.
    type Answer: Send + 'static;
    /// A [task for the leader](crate::rsm::concerns::Duties::due). Use `()` if there are none.
    type Due: Send + 'static;

    /// Applies the requests of one batch, which [`BatchView`](crate::rsm::batch::BatchView) reads. Any bytes must give
    /// the same result on every replica. Pushes one reply per request, with the id that the request contains. The
    /// reply may come with a later batch. A retry is a second request in the log, which the state must recognize.
    fn apply(&mut self, slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, Self::Reply)>);

    /// Answers a query from the current state.
    fn query(&self, query: &Self::Query) -> Self::Answer;

    /// The highest log time of the applied batches. It is part of the state.
    fn log_time(&self) -> LogTime;

    /// A hash of the whole state. Replicas have equal hashes at equal slots (P5). It is called often.
    fn state_hash(&self) -> u128;

    /// Approximate size of the state in memory, in bytes.
    fn state_bytes(&self) -> u64;

    /// A snapshot: the whole state as pages in ascending key order. Called for a clone, on another thread.
    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_>;

    /// Restores the state from `pages`. `self` is a new state machine with the same replicated limits.
    ///
    /// # Errors
    /// [`RestoreError`] if the pages are malformed. The state is then lost.
    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Self, RestoreError>;
}

/// A part of a snapshot: neighbouring records of about 4 KiB in total, or one larger record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The key of the page, 1 byte to 1 KiB. Keys are unique and ascending within a snapshot.
    pub key: Vec<u8>,
    /// The records, encoded by the state machine.
    pub body: Vec<u8>,
}

/// A snapshot couldn't be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("snapshot refused: {0}")]
pub struct RestoreError(pub String);
