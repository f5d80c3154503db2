//! The interface between a group's log and the replicated state (F. Schneider, "Implementing Fault-Tolerant
//! Services Using the State Machine Approach", 1990). Equal logs must result in equal states, so `apply` uses
//! nothing but its arguments and the state.
//!
//! `testcluster::TestGroup` runs an implementation on several replicas, as `examples/queue.rs` shows. The identifiers are
//! defined in `base::ids`. The [concerns](crate::rsm::concerns) are optional.

use crate::ids::{LogTime, Slot};

pub use base::ids::RequestId;

/// A deterministic state machine. Checkpoints, snapshots and long queries use a clone while the original changes.
/// A deep copy is correct, but stalls the node if the state is large.
pub trait StateMachine: Clone + Send + Sync + 'static {
    /// The reply to a request.
    type Reply: Clone + Send + 'static;
    /// A read of the state.
    type Query: Send + 'static;
    /// The answer to a query.
    type Answer: Send + 'static;
    /// A [task for the leader](crate::rsm::concerns::Duties::due). Use `()` if there are none.
    type Due: Send + 'static;

    /// Applies one batch, whose time and requests a [`BatchView`](crate::rsm::batch::BatchView) reads. It may be empty, and
    /// slots without a batch are left out. All replicas must treat it alike, even if it is malformed.
    ///
    /// Requests are your own bytes, and must contain their ids. Push each reply with that id, now or in a later batch. A
    /// retry is a second request in the log, and may come after newer ones. So store the replies of each client.
    fn apply(&mut self, slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, Self::Reply)>);

    /// Answers a query from the current state.
    fn query(&self, query: &Self::Query) -> Self::Answer;

    /// The highest `BatchView::time` so far, by which leaders continue the log's clock. It is part of the state.
    fn log_time(&self) -> LogTime;

    /// A hash of the whole state, equal in all builds. Replicas compare it several times a second, to notice if they differ (P5).
    fn state_hash(&self) -> u128;

    /// Approximate size of the state in memory, in bytes.
    fn state_bytes(&self) -> u64;

    /// A snapshot: the whole state as pages in ascending key order. Called for a clone, on another thread.
    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_>;

    /// Restores the state from `pages`. `self` is the group's initial state.
    ///
    /// # Errors
    /// [`RestoreError`] if the pages are malformed. The state is then lost.
    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Self, RestoreError>;
}

/// A part of a snapshot: one or more neighbouring records. The store fills about 4 KiB.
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
