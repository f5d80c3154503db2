//! Messages between the replicas of a group.

use std::sync::Arc;

use bincode::de::{BorrowDecoder, Decoder};
use bincode::error::DecodeError;
use bincode::{BorrowDecode, Decode, Encode};
use bytes::Bytes;

use crate::codec;
use crate::ids::{Ballot, MonotonicTime, NodeId, Slot};
use crate::quorum::MembershipChange;

/// The payload of a log entry: a batch for the state machine. A small value in models, shared bytes in
/// production.
pub trait Command: Clone + Eq + std::hash::Hash + std::fmt::Debug {
    /// Size in bytes, as counted by [`crate::limits::Limits`].
    fn bytes(&self) -> u64;

    /// A short description for trace lines.
    fn summary(&self) -> String;
}

impl Command for u8 {
    fn bytes(&self) -> u64 {
        1
    }

    fn summary(&self) -> String {
        format!("v{self}")
    }
}

/// A batch in the production log. It is encoded once: log, network and state machine use the same bytes.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Payload(pub Bytes);

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Payload({} B)", self.0.len())
    }
}

impl Command for Payload {
    fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    fn summary(&self) -> String {
        format!("batch of {} B", self.0.len())
    }
}

impl Encode for Payload {
    fn encode<E: bincode::enc::Encoder>(&self, encoder: &mut E) -> Result<(), bincode::error::EncodeError> {
        self.0.as_ref().encode(encoder)
    }
}

impl<Context> Decode<Context> for Payload {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Payload(Vec::<u8>::decode(decoder)?.into()))
    }
}

bincode::impl_borrow_decode_with_context!(Payload, ());

/// Long payloads share the memory of the decoded buffer, see [`codec::decode_shared`].
impl<'de> BorrowDecode<'de, Bytes> for Payload {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Bytes>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let batch = <&[u8]>::borrow_decode(decoder)?;
        Ok(Payload(match batch.len() {
            codec::LONG_BYTES.. => decoder.context().slice_ref(batch),
            _ => Bytes::copy_from_slice(batch),
        }))
    }
}

/// Identifies a read, or a batch of reads. Assigned by the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ReadId(pub u64);

/// The content of one slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Entry<C> {
    /// No operation. Fills a hole that an earlier leader left.
    Noop,
    /// A batch of commands.
    Batch(C),
    /// Changes the members of the group.
    Membership(Arc<MembershipChange>),
}

impl<C: Command> Entry<C> {
    /// Size in bytes, as counted by [`crate::limits::Limits`].
    pub fn bytes(&self) -> u64 {
        match self {
            // A change of the members is small, and a leader has at most one in flight.
            Entry::Noop | Entry::Membership(_) => 1,
            Entry::Batch(batch) => batch.bytes(),
        }
    }

    /// A short description for trace lines.
    pub fn summary(&self) -> String {
        match self {
            Entry::Noop => "noop".to_string(),
            Entry::Batch(batch) => batch.summary(),
            Entry::Membership(change) => change.to_string(),
        }
    }
}

/// An acceptor's report about a slot in its promise.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Known<C> {
    /// The acceptor's latest vote: the ballot and the entry.
    Accepted(Ballot, Entry<C>),
    /// The acceptor knows that this entry is chosen. This takes precedence over votes at any ballot.
    Chosen(Entry<C>),
}

/// One chosen slot in a [`Message::CatchUpResponse`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum CaughtUpEntry<C> {
    /// The chosen entry is the one that the requester voted for at this ballot (P3: one entry per ballot and
    /// slot). Says nothing about a later vote.
    Same(Ballot),
    /// The chosen entry.
    Entry(Entry<C>),
}

/// A message between two replicas of one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Message<C> {
    /// Asks whether the receiver would promise `ballot`. Doesn't change the receiver's state.
    PreVote {
        /// The ballot that the sender would use.
        ballot: Ballot,
        /// The sender's `chosen_end`.
        chosen_end: Slot,
    },
    /// Answer to [`Message::PreVote`].
    PreVoteResponse {
        /// The ballot of the request.
        ballot: Ballot,
        /// True if the sender has no live leader, `ballot` is above its promise, and it can report all slots
        /// that the candidate lacks.
        granted: bool,
        /// The sender's promise. The candidate's next ballot must be above it.
        promised: Ballot,
        /// The leader that the sender follows.
        leader: Option<Ballot>,
        /// The sender's `chosen_end`.
        chosen_end: Slot,
        /// The sender's `compacted_end`. A candidate behind it would need a snapshot before it could serve.
        compacted_end: Slot,
    },
    /// Phase 1a for all slots at or above `chosen_end`.
    Prepare {
        /// The candidate's ballot. It is durable on the candidate.
        ballot: Ballot,
        /// The candidate's `chosen_end`. Lower slots need no report.
        chosen_end: Slot,
        /// Set in a leadership transfer: the ballot whose leader released its lease. Acceptors that follow
        /// this leader may promise.
        released: Option<Ballot>,
    },
    /// One chunk of phase 1b.
    Promise {
        /// The ballot promised.
        ballot: Ballot,
        /// The promiser's `chosen_end` when it built the promise.
        chosen_end: Slot,
        /// The promiser's `compacted_end` at that time.
        compacted_end: Slot,
        /// Accepted or chosen entries at or above the `chosen_end` of both replicas, in slot order.
        known: Vec<(Slot, Known<C>)>,
        /// Index of this chunk, starting at 0.
        chunk: u32,
        /// Number of chunks in this promise.
        chunks: u32,
    },
    /// Phase 2a.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The slot of the proposal.
        slot: Slot,
        /// The proposed entry.
        entry: Entry<C>,
        /// The leader's `chosen_end`.
        chosen_end: Slot,
    },
    /// Phase 2b: the vote for `slot` at `ballot` is durable.
    Accepted {
        /// The ballot of the Accept.
        ballot: Ballot,
        /// The slot of the Accept.
        slot: Slot,
    },
    /// Rejects a Prepare, Accept or Heartbeat at `ballot`.
    Preempted {
        /// The rejected ballot.
        ballot: Ballot,
        /// The sender's promise. It isn't above `ballot` if the sender rejected because it has a live leader,
        /// has lost its state, or can't repeat a promise after a restart.
        promised: Ballot,
        /// The leader that the sender follows.
        leader: Option<Ballot>,
    },
    /// Answer to an Accept for a slot that the acceptor has compacted, or for which it knows another entry to
    /// be chosen.
    AlreadyChosen {
        /// The ballot of the Accept.
        ballot: Ballot,
        /// The slot of the Accept.
        slot: Slot,
        /// The sender's `chosen_end`.
        chosen_end: Slot,
    },
    /// Sent by the leader at regular intervals and for quorum reads.
    Heartbeat {
        /// The leader's ballot.
        ballot: Ballot,
        /// The leader's `chosen_end`.
        chosen_end: Slot,
        /// All voters have applied the slots below.
        keep_end: Slot,
        /// The latest round of quorum reads; 0 before the first.
        round: u64,
        /// The leader's clock just before sending. Followers echo it, and the leader computes its lease from
        /// it. Absent if leases are off.
        sent_at: Option<MonotonicTime>,
    },
    /// Answer to a [`Message::Heartbeat`] that wasn't rejected.
    HeartbeatAck {
        /// The ballot acknowledged.
        ballot: Ballot,
        /// The round acknowledged.
        round: u64,
        /// `sent_at` of the heartbeat. The sender rejects other candidates for one lease after it received
        /// the heartbeat.
        sent_at: Option<MonotonicTime>,
        /// The follower's `chosen_end`.
        chosen_end: Slot,
    },
    /// Requests the chosen entries from slot `from` on.
    CatchUp {
        /// The sender's `chosen_end`.
        from: Slot,
        /// The sender's votes from there on. An entry that matches a vote isn't sent again.
        held: Vec<(Slot, Ballot)>,
    },
    /// Chosen entries from the requested slot on, without holes.
    CatchUpResponse {
        /// First slot of `entries`.
        from: Slot,
        /// One item per slot.
        entries: Vec<CaughtUpEntry<C>>,
        /// The sender's `chosen_end`.
        chosen_end: Slot,
        /// The sender's `compacted_end`. If it is above `from`, the requester needs a snapshot.
        compacted_end: Slot,
    },
    /// Asks the receiver to take over leadership. The leader of `ballot` has released its lease permanently.
    Transfer {
        /// The released ballot.
        ballot: Ballot,
    },
    /// A follower asks its leader which slots a read must see.
    ReadIndex {
        /// The leader's ballot. The sender had promised no higher one when the read had arrived.
        ballot: Ballot,
        /// The read.
        id: ReadId,
        /// The sender's `chosen_end`.
        chosen_end: Slot,
    },
    /// Answer to [`Message::ReadIndex`].
    ReadIndexResponse {
        /// The read.
        id: ReadId,
        /// The read must see the slots below. `None` if only the leader can answer it.
        needs: Option<Slot>,
    },
}

impl<C> Message<C> {
    /// Whether the message may be large. Control messages must not queue behind such a message on a link.
    pub fn is_bulk(&self) -> bool {
        matches!(self, Message::Accept { .. } | Message::CatchUpResponse { .. } | Message::Promise { .. })
    }
}

/// A message with its sender and receiver. The driver has checked node, incarnation and group of the sender.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope<C> {
    /// The sender.
    pub from: NodeId,
    /// The receiver. It may be the sender itself.
    pub to: NodeId,
    /// The message.
    pub message: Message<C>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn long_payloads_share_the_memory_they_came_in_and_short_ones_do_not() {
        for (length, is_shared) in [(codec::LONG_BYTES, true), (codec::LONG_BYTES - 1, false)] {
            let payload = Payload(vec![7; length].into());
            let bytes = Bytes::from(codec::encode(&payload));
            let decoded: Payload = codec::decode_shared(&bytes).unwrap();
            assert_eq!(decoded, payload);
            assert_eq!(bytes.as_ptr_range().contains(&decoded.0.as_ptr()), is_shared, "{length}");
        }
    }
}
