//! The messages with which replicas exchange the hashes of their states.
//!
//! A [`HashReport`] travels as the `message` of an envelope that names no group, and that has an empty digest.

use bincode::{Decode, Encode};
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

impl HashReport {
    pub(crate) fn envelope(&self) -> v1::PeerEnvelope {
        let (group, generation) = NODE;
        let digest = Some(v1::StateDigest { applied_end: 0, hash: vec![0; 16].into() });
        v1::PeerEnvelope {
            group: group.0,
            generation: generation.0,
            message: codec::encode(self).into(),
            digest,
        }
    }
}
