//! The stored replies of a client, as moves and backups carry them.

use base::ids::{LogTime, Sequence};
use bincode::{Decode, Encode};

use crate::command::Reply;
use crate::limits::OUTCOME_BYTES;

/// A session row, as it is sent to other groups and stored in snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct SessionRow {
    /// Nothing at or below this sequence is executed again.
    pub ack_through: Sequence,
    /// Newest stamp of the client's requests.
    pub newest_sent_at: LogTime,
    /// Outcomes in ascending order of their sequences, all above `ack_through`.
    pub outcomes: Vec<Outcome>,
}

/// The outcome of a request. Only final outcomes are recorded, never refusals. If a sequence is reused for
/// another request, which the hash shows, the reply is an error and never an old reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Outcome {
    /// Sequence of the request.
    pub sequence: Sequence,
    /// Stamp of the request.
    pub sent_at: LogTime,
    /// Hash of the request's bytes.
    pub request_hash: u64,
    /// The reply.
    pub reply: Reply,
}

impl SessionRow {
    /// Approximate encoded length, in bytes.
    pub fn bytes(&self) -> usize {
        self.outcomes.iter().map(|outcome| 48 + outcome.reply.heap_bytes()).sum()
    }

    /// Whether the outcomes are in ascending order and above the floor.
    pub fn is_ordered(&self) -> bool {
        let sequences = std::iter::once(self.ack_through).chain(self.outcomes.iter().map(|o| o.sequence));
        sequences.is_sorted_by(|a, b| a < b)
    }

    /// Drops the outcomes that were recorded after their sequence had been acknowledged or reused. A group without
    /// bundles does that for a transaction that reads too much. Retries of such a transaction are still refused (P9).
    pub fn drop_late_outcomes(&mut self) {
        self.outcomes.retain(|outcome| outcome.sequence > self.ack_through);
        // The late outcome comes before the other one with its sequence.
        self.outcomes.reverse();
        self.outcomes.dedup_by_key(|outcome| outcome.sequence);
        self.outcomes.reverse();
    }
}

impl Outcome {
    /// Memory that a stored outcome takes, in bytes.
    pub fn bytes(&self) -> usize {
        OUTCOME_BYTES + self.reply.heap_bytes()
    }
}
