//! Tracks the messages that are on their way to a peer, so that their entries aren't sent twice.
//!
//! A replica repeats a message that gets no answer in time. On a slow link, the copies would delay all later messages, which
//! would be repeated in turn (congestion collapse). A stream loses nothing, so a copy helps only if the receiver has ignored
//! the message, or if its answer was lost.
//!
//! Buffers hide how far a stream has got, so the sender asks for a *receipt* when it needs to know.

use std::collections::HashMap;
use std::time::Duration;

use paxos::ids::{Ballot, Slot};
use paxos::message::{Message, Payload};
use tokio::time::Instant;

use crate::record::GroupInstance;

/// Size below which a message is always sent, in bytes.
pub(crate) const BYTES_MIN: usize = 2 << 10;
/// The speed of a slow disk, in bytes per second.
const SLOW_BYTES_PER_S: f64 = 262_144.0;
/// Maximum time that a peer gets to answer a message that has arrived.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// Maximum number of messages between two receipts, which bounds the memory for their IDs.
const RECEIPT_INTERVAL: u64 = 256;

/// Identifies a message. A retransmission has the same ID, except that a `CatchUp` may have another `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MessageId {
    Accept { instance: GroupInstance, ballot: Ballot, slot: Slot },
    Promise { instance: GroupInstance, ballot: Ballot, chosen_end: Slot, chunk: u32, chunks: u32 },
    CatchUp { instance: GroupInstance, from: Slot, end: Slot },
}

impl MessageId {
    /// The ID of a message that carries entries.
    pub(crate) fn of(instance: GroupInstance, message: &Message<Payload>) -> Option<MessageId> {
        if let Message::Accept { ballot, slot, .. } = *message {
            Some(MessageId::Accept { instance, ballot, slot })
        } else if let Message::Promise { ballot, chosen_end, chunk, chunks, .. } = *message {
            Some(MessageId::Promise { instance, ballot, chosen_end, chunk, chunks })
        } else if let Message::CatchUpResponse { from, ref entries, .. } = *message {
            let end = Slot(from.0 + entries.len() as u64);
            (!entries.is_empty()).then_some(MessageId::CatchUp { instance, from, end })
        } else {
            None
        }
    }
}

/// The recent messages of one stream. They are numbered from 1.
#[derive(Default)]
pub(super) struct InTransit {
    messages: HashMap<MessageId, Stage>,
    /// Number of messages that have entered the outbox.
    queued: u64,
    /// Number of messages that have left it.
    sent: u64,
    wants_receipt: bool,
}

enum Stage {
    OnItsWay { number: u64, bytes: usize },
    Arrived { answer_due: Instant },
}

impl InTransit {
    /// Records a message that is about to be queued. Returns false if it is a useless copy.
    pub(super) fn insert(&mut self, id: Option<MessageId>, bytes: usize) -> bool {
        if let Some(id) = id {
            if bytes >= BYTES_MIN && self.is_copy(id) {
                return false;
            }
            self.messages.insert(id, Stage::OnItsWay { number: self.queued + 1, bytes });
            // The next request of the peer shouldn't have to wait for a receipt.
            self.wants_receipt |= matches!(id, MessageId::CatchUp { .. });
        }
        self.queued += 1;
        true
    }

    fn is_copy(&mut self, id: MessageId) -> bool {
        let MessageId::CatchUp { instance, from, .. } = id else { return self.is_unanswered(id) };
        // Each response causes the next request. So two that overlap would begin two series with the same entries.
        let overlaps = |(earlier, stage): (&MessageId, &Stage)| {
            let MessageId::CatchUp { instance: other, from: start, end } = *earlier else { return None };
            let brings_more = matches!(*stage, Stage::OnItsWay { bytes, .. } if bytes >= BYTES_MIN);
            (other == instance && (start == from || brings_more && (start..end).contains(&from)))
                .then_some(*earlier)
        };
        let earlier: Vec<MessageId> = self.messages.iter().filter_map(overlaps).collect();
        // All are visited, so that the order of the map doesn't decide whether a receipt is requested.
        earlier.into_iter().filter(|id| self.is_unanswered(*id)).count() > 0
    }

    /// Whether the message is on its way, or the peer hasn't had the time to answer it.
    fn is_unanswered(&mut self, id: MessageId) -> bool {
        match self.messages.get(&id) {
            Some(Stage::OnItsWay { .. }) => self.is_on_its_way(id),
            Some(Stage::Arrived { answer_due }) => Instant::now() < *answer_due,
            None => false,
        }
    }

    /// Whether no receipt covers this message yet. If so, the next frame asks for one.
    pub(super) fn is_on_its_way(&mut self, id: MessageId) -> bool {
        let is_on_its_way = matches!(self.messages.get(&id), Some(Stage::OnItsWay { .. }));
        self.wants_receipt |= is_on_its_way;
        is_on_its_way
    }

    pub(super) fn wants_receipt(&self) -> bool {
        self.wants_receipt
    }

    /// Records that a frame with this number of messages leaves the outbox. Returns the receipt to ask for, or 0.
    pub(super) fn on_sent(&mut self, messages: usize) -> u64 {
        let is_due = self.sent % RECEIPT_INTERVAL + messages as u64 >= RECEIPT_INTERVAL;
        self.sent += messages as u64;
        let is_wanted = std::mem::take(&mut self.wants_receipt) || is_due;
        if is_wanted { self.sent } else { 0 }
    }

    /// Number of messages that have left the outbox.
    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Records that this number of messages has arrived.
    pub(super) fn on_receipt(&mut self, arrived: u64) {
        let now = Instant::now();
        self.messages.retain(|_, stage| match *stage {
            Stage::OnItsWay { number, bytes } if number <= arrived => {
                let time = Duration::from_secs_f64(bytes as f64 / SLOW_BYTES_PER_S).min(ANSWER_TIME_MAX);
                *stage = Stage::Arrived { answer_due: now + time };
                true
            }
            Stage::OnItsWay { .. } => true,
            Stage::Arrived { answer_due } => now < answer_due,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_is_dropped_while_an_earlier_one_brings_its_first_entry() {
        let mut transit = InTransit::default();
        let send = |transit: &mut InTransit, from: u64, end: u64| {
            let id = MessageId::CatchUp { instance: crate::record::NODE, from: Slot(from), end: Slot(end) };
            transit.insert(Some(id), BYTES_MIN)
        };
        assert!(send(&mut transit, 10, 14));
        assert!(!send(&mut transit, 10, 16), "a repeated request");
        assert!(!send(&mut transit, 13, 18), "the follower has got some entries from Accepts");
        assert!(send(&mut transit, 14, 18));
        transit.on_receipt(2);
        assert!(!send(&mut transit, 14, 20), "the follower may still be writing");
        assert!(send(&mut transit, 16, 20), "the follower has taken only a part");
    }
}
