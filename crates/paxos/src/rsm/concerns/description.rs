//! Describes a state and its batches for people.

use crate::rsm::state_machine::{RequestId, StateMachine};

/// Texts and statistics for traces and for the status. They influence no replica.
pub trait Description: StateMachine {
    /// Describes a batch briefly, for traces and logs.
    fn describe(&self, _batch: &[u8]) -> Option<String> {
        None
    }

    /// Describes the first requests of a batch, at most `max`, for traces. Also returns the number of further
    /// requests.
    fn describe_requests(&self, _batch: &[u8], _max: usize) -> (Vec<RequestSummary>, usize) {
        (Vec::new(), 0)
    }

    /// Describes the same requests for programs, in any encoding. The trace passes the bytes to its readers.
    fn describe_fields(&self, _batch: &[u8], _max: usize) -> Vec<u8> {
        Vec::new()
    }

    /// Statistics of the state. Must be fast for states of any size.
    fn counts(&self) -> Counts {
        Counts::default()
    }
}

/// A request of a batch, described for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestSummary {
    /// Identifies the request. `None` if no client sent it, or if the id isn't known.
    pub id: Option<RequestId>,
    /// The request in words.
    pub text: String,
}

/// Statistics of a state machine, for display.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of keys.
    pub keys: u64,
    /// Number of known client sessions. A client counts once per shard.
    pub sessions: u64,
    /// Number of shards.
    pub shards: u64,
}
