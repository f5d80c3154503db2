//! Recognizes large messages that are repeated while they are still on their way.
//!
//! A replica repeats a message that gets no answer in time. On a slow link, the copies would delay all later messages, which
//! would be repeated in turn (congestion collapse). A stream loses nothing, so a copy helps only if the receiver has ignored
//! the message, or if its answer was lost.

use std::time::Duration;

use paxos::ids::{Ballot, Slot};
use paxos::message::{Message, Payload};
use tokio::time::Instant;

use crate::record::GroupInstance;

/// Size below which a message is always sent, in bytes.
const BYTES_MIN: usize = 16 << 10;
/// The speed of a slow link, in bytes per second.
const SLOW_BYTES_PER_S: f64 = 262_144.0;
/// Maximum time for which a message counts as on its way after it has left the outbox.
const TRANSIT_MAX: Duration = Duration::from_secs(2);

/// Identifies a message. A retransmission has the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageId {
    Accept { instance: GroupInstance, ballot: Ballot, slot: Slot },
    Promise { instance: GroupInstance, ballot: Ballot, chosen_end: Slot, chunk: u32, chunks: u32 },
    CatchUp { instance: GroupInstance, from: Slot },
}

impl MessageId {
    /// The ID of a message whose encoding has this size. A small message has none.
    pub(crate) fn of(instance: GroupInstance, message: &Message<Payload>, bytes: usize) -> Option<MessageId> {
        if bytes < BYTES_MIN {
            None
        } else if let Message::Accept { ballot, slot, .. } = *message {
            Some(MessageId::Accept { instance, ballot, slot })
        } else if let Message::Promise { ballot, chosen_end, chunk, chunks, .. } = *message {
            Some(MessageId::Promise { instance, ballot, chosen_end, chunk, chunks })
        } else if let Message::CatchUpResponse { from, .. } = *message {
            Some(MessageId::CatchUp { instance, from })
        } else {
            None
        }
    }
}

/// The large messages of one stream, each with the time by which it should have arrived; `None` while it is queued.
#[derive(Default)]
pub(super) struct InTransit(Vec<(MessageId, Option<Instant>)>);

impl InTransit {
    /// Records a message that is about to be queued. Returns false if it is already on its way.
    pub(super) fn insert(&mut self, id: MessageId) -> bool {
        let now = Instant::now();
        self.0.retain(|(_, arrival)| arrival.is_none_or(|arrival| arrival > now));
        let is_new = self.0.iter().all(|(other, _)| *other != id);
        self.0.extend(is_new.then_some((id, None)));
        is_new
    }

    /// Records that a message has left the outbox.
    pub(super) fn on_sent(&mut self, id: MessageId, bytes: usize) {
        if let Some((_, arrival)) = self.0.iter_mut().rfind(|(other, _)| *other == id) {
            let time = Duration::from_secs_f64(bytes as f64 / SLOW_BYTES_PER_S).min(TRANSIT_MAX);
            *arrival = Some(Instant::now() + time);
        }
    }
}
