//! The messages with which replicas exchange the hashes of their states.
//!
//! `synod.v1` is frozen, so a [`HashReport`] travels as the `message` of an envelope that also has a digest, and that
//! names no group. Releases before 0.6.0 don't decode such a message, and drop the envelope.

use bincode::{Decode, Encode};
use bytes::Bytes;
use paxos::codec;
use paxos::ids::Slot;
use wire::v1;

use crate::record::{GroupInstance, NODE};

/// The hash of a state that contains the slots below `applied_end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Digest {
    pub(crate) applied_end: Slot,
    pub(crate) hash: u128,
}

/// The message of a replica to the other members of its group.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct HashReport {
    pub(crate) instance: GroupInstance,
    pub(crate) state: ReportedState,
    /// Set by a sender that waits for its first comparison.
    pub(crate) wants_reply: bool,
}

/// The state of a report's sender.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum ReportedState {
    /// The sender waits for a snapshot.
    Missing,
    /// Recent digests of the state.
    Present(Vec<Digest>),
    /// The sender differs from the majority, and has stopped.
    Stopped,
}

impl Digest {
    /// The envelope that releases before 0.6.0 understand. Such a node stops in all groups if its own hash differs.
    pub(crate) fn envelope(self, (group, generation): GroupInstance) -> v1::PeerEnvelope {
        let hash = self.hash.to_be_bytes().to_vec().into();
        let digest = Some(v1::StateDigest { applied_end: self.applied_end.0, hash });
        v1::PeerEnvelope { group: group.0, generation: generation.0, message: Bytes::new(), digest }
    }
}

impl HashReport {
    pub(crate) fn envelope(&self) -> v1::PeerEnvelope {
        let carrier = Digest { applied_end: Slot(0), hash: 0 }.envelope(NODE);
        v1::PeerEnvelope { message: codec::encode(self).into(), ..carrier }
    }
}
