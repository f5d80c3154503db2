//! Chooses between the two clusters of a mirror (P15).
//!
//! Each change of the primary begins a new *term*. A switchover loses no write. A failover may lose the last ones, so it
//! also begins a new *timeline*.
//!
//! The client follows the primary with the highest term. After its first write or answer, it stays in its timeline. It
//! ignores older timelines, and fails when it meets a newer one, which may lack writes that it has seen.
//!
//! # Example
//!
//! The endpoints of a client lead to both clusters. It has written to the primary A.
//!
//! 1. An operator switches over to B. A node of A reports that A is no longer the primary, so the client connects to all
//!    its endpoints.
//! 2. A node of B reports that B is the primary, in the same timeline and a new term. B becomes the *successor*.
//! 3. The client closes its streams, and sends its open calls to B. The callers only notice a delay.
//! 4. Later B is lost, and the operator fails over to A. A node of A reports a newer timeline, so all calls of this
//!    client fail from now on. A new client can use A.

use wire::v1;

use crate::error::Error;
use crate::routing::Routing;

/// The client's knowledge of its mirror.
#[derive(Debug, Default)]
pub(crate) struct Pair {
    /// The id that both clusters share. `None` until a node has named it.
    pub(crate) id: Option<u128>,
    /// The newest timeline and term of the client's cluster.
    era: Era,
    /// Whether the client's cluster has stopped being the primary.
    is_passive: bool,
    /// Whether the client has sent a write or received an answer in this timeline.
    is_bound: bool,
    /// The address of a node in a newer timeline.
    failed_over_at: Option<String>,
    /// The first frame of the new primary, until the client has switched to it.
    successor: Option<v1::Hello>,
}

/// A timeline and a term. Eras are ordered by their timelines first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Era {
    timeline: u64,
    term: u64,
}

impl Pair {
    /// Handles a node's role. `own` is the id of the client's cluster. Returns whether that cluster has a new role.
    pub(super) fn on_hello(&mut self, own: Option<u128>, hello: &v1::Hello, address: &str) -> bool {
        let Some(role) = &hello.mirror else { return false };
        let id = decode_id(&role.pair);
        let era = Era { timeline: role.timeline, term: role.term };
        let is_own = own.is_none() || own == decode_id(&hello.cluster);
        // A target that the client reached before it was paired has no data that the client could have seen.
        let is_same_pair = id == self.id.or(own);
        if is_same_pair && self.is_bound && role.timeline > self.era.timeline {
            self.failed_over_at = Some(address.to_owned());
        } else if is_own && era > self.era {
            self.id = id;
            self.era = era;
            self.is_passive = !role.primary;
            return true;
        } else if !is_own
            && is_same_pair
            && role.primary
            && era >= self.era
            && hello.routing.clone().and_then(Routing::from_wire).is_some()
        {
            self.successor = Some(hello.clone());
        }
        false
    }

    /// Whether the client should switch to the other cluster.
    pub(crate) fn has_successor(&self) -> bool {
        self.successor.is_some()
    }

    /// Makes the client switch to the cluster of this first frame, which has a role.
    pub(super) fn set_successor(&mut self, hello: v1::Hello) {
        debug_assert!(!self.is_bound, "P15: only a client without calls may change to an unproven cluster");
        self.successor = Some(hello);
    }

    /// Adopts the role of the new primary, and returns its first frame.
    pub(super) fn take_successor(&mut self, address: &str) -> Option<v1::Hello> {
        let hello = self.successor.take()?;
        let role = hello.mirror.as_ref()?;
        // The first answer may have arrived in the meantime.
        if self.is_bound && role.timeline != self.era.timeline {
            self.failed_over_at = Some(address.to_owned());
        }
        self.id = decode_id(&role.pair);
        self.era = Era { timeline: role.timeline, term: role.term };
        self.is_passive = !role.primary;
        Some(hello)
    }

    /// Whether the client's cluster has stopped being the primary.
    pub(crate) fn is_passive(&self) -> bool {
        self.is_passive
    }

    /// Binds the client to the present timeline.
    pub(crate) fn keep_timeline(&mut self) {
        self.is_bound = true;
    }

    /// A value that changes with each switchover.
    pub(crate) fn era(&self) -> (Era, bool) {
        (self.era, self.is_passive)
    }

    /// The timeline of the client.
    pub(crate) fn timeline(&self) -> u64 {
        self.era.timeline
    }

    /// Fails after a failover.
    pub(crate) fn check_timeline(&self) -> Result<(), Error> {
        let Some(address) = &self.failed_over_at else { return Ok(()) };
        Err(Error::another_cluster(&format!("{address}: the mirror has failed over")))
    }
}

/// Decodes the id of a cluster or a mirror. Returns `None` unless it has 16 bytes.
pub(crate) fn decode_id(id: &[u8]) -> Option<u128> {
    id.try_into().map(u128::from_be_bytes).ok()
}
