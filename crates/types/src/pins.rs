//! The requests for a pin: a clone of a range, from which a long scan reads all its pages.

use bincode::{Decode, Encode};

/// Identifies a pin. The node that asks for the pin chooses it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct PinId(pub u128);

/// The request for a pin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Pin {
    /// The id under which the pin is read.
    pub id: PinId,
    /// A hash of the reader's name, if the reader has limited rights.
    pub user: Option<u64>,
    /// Time after which a shard gives up the lock and the pin, in ms of log time. So a reader can't stop writes for long.
    pub lapse_ms: u64,
}

/// A log entry about a pin that exists. Both may arrive late or several times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum PinCommand {
    /// Keeps the pin for another [`PIN_KEEP_MS`](crate::limits::PIN_KEEP_MS).
    Keep(PinId),
    /// Drops the pin.
    Release(PinId),
}
