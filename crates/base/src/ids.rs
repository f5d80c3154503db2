//! Identifiers and numbers of the protocol. Each has a type of its own, so that the compiler rejects a slot
//! where a round is expected.

use std::fmt;

use bincode::{Decode, Encode};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($int:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
        pub struct $name(pub $int);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number!(
    /// A `kvserver` process with its data directory. Ids are never reused: a wiped node gets a new id.
    NodeId(u32),
    "n"
);
number!(
    /// A group of replicas that share one log.
    GroupId(u32),
    "g"
);
number!(
    /// Distinguishes the lifetimes of one group id on a node: a group that was removed and added again has
    /// another generation.
    Generation(u64),
    ""
);
number!(
    /// A position in the log of a group, starting at 0. Slot 0 holds the group's Genesis.
    Slot(u64),
    "s"
);
number!(
    /// Random number created with a data directory. It distinguishes a wiped node from its predecessor.
    Incarnation(u64),
    ""
);
number!(
    /// Replicated time of a group, in milliseconds. The leader's monotonic clock advances it, never a wall
    /// clock.
    LogTime(u64),
    "t"
);
number!(
    /// Position of a request in its client's session, starting at 1.
    Sequence(u64),
    "#"
);

impl Slot {
    /// The slot after this one.
    #[must_use]
    pub fn next(self) -> Slot {
        Slot(self.0 + 1)
    }
}

/// A session of the client library: 128 random bits from the operating system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ClientId(pub u128);

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{:08x}", self.0 >> 96)
    }
}

/// Identifies a request across all retries. Replies are matched by this id, never by slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The client's session.
    pub client: ClientId,
    /// The position of the request in its session.
    pub sequence: Sequence,
}

/// A ballot. Ballots are totally ordered, and no two nodes use the same one ("Paxos Made Simple", §2.4,
/// proposal number).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Ballot {
    /// Increases with each election.
    pub round: u64,
    /// The node that proposes at this ballot.
    pub node: NodeId,
}

impl Ballot {
    /// Lower than every ballot that is ever proposed.
    pub const ZERO: Ballot = Ballot { round: 0, node: NodeId(0) };

    /// The lowest ballot of `node` above `self`.
    #[must_use]
    pub fn next(self, node: NodeId) -> Ballot {
        Ballot { round: self.round + 1, node }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b{}.{}", self.round, self.node.0)
    }
}

/// A point in time of a node's CLOCK_BOOTTIME, in microseconds. Comparable only with times of the same node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct MonotonicTime(pub u64);

impl MonotonicTime {
    /// Adds `micros` microseconds.
    #[must_use]
    pub fn plus(self, micros: u64) -> MonotonicTime {
        MonotonicTime(self.0.saturating_add(micros))
    }
}
