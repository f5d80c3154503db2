//! The queries with which a [`Reader`](crate::reader::Reader) reads ranges and confirms what it has read, and their answers.

use bincode::{Decode, Encode};

use crate::ids::ShardId;
use crate::pins::PinId;
use crate::range::{KeyRange, Order};

/// Reads or counts the keys of a range in one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct RangeQuery {
    /// The shards or the pin to read.
    pub source: Source,
    /// The keys.
    pub range: KeyRange,
    /// The page to read. Without one, the keys are counted.
    pub page: Option<PageOptions>,
}

/// The data that a [`RangeQuery`] reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Source {
    /// The present state of these shards, which are in ascending order.
    Shards(Vec<ShardId>),
    /// Like `Shards`, and the answer has their revisions.
    ShardsWithRevisions(Vec<ShardId>),
    /// All shards of a pin that the group has.
    Pin {
        /// The pin.
        id: PinId,
        /// The user that has asked for it, as in [`Pin`](crate::pins::Pin).
        user: Option<u64>,
    },
}

/// The size, order and contents of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PageOptions {
    /// Maximum number of pairs, at least 1. A group returns at most [`SCAN_PAIRS_MAX`](super::SCAN_PAIRS_MAX).
    pub limit: u64,
    /// The order of the keys.
    pub order: Order,
    /// Whether to leave out the values.
    pub keys_only: bool,
    /// Whether to read when the keys expire.
    pub with_ttls: bool,
}

/// A pair in a page.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The value. Empty if only keys were requested.
    pub value: Vec<u8>,
    /// Version of the value.
    pub version: u64,
    /// Time until the key expires, in ms, if it does and that was requested.
    pub ttl_ms: Option<u64>,
}

/// The answer to a [`RangeQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct RangeAnswer {
    /// The first pairs of the range, in the requested order.
    pub entries: Vec<Entry>,
    /// The reason why the page has no more pairs.
    pub end: PageEnd,
    /// Number of keys in the range, if they were counted.
    pub count: u64,
    /// Whether a transaction is about to change a key of the part that was read, which may then show half of it.
    pub is_locked: bool,
    /// The revision of each shard, if it was requested.
    pub revisions: Vec<u64>,
}

/// The reason why a page ends. Unless the range ends, the page has a pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum PageEnd {
    /// The range has no more keys.
    #[default]
    Range,
    /// A transaction is about to change a key that may come next.
    Lock,
    /// The page is full.
    Full,
}

/// The answer to a [`RangeQuery`] for a pin.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PinAnswer {
    /// The replica has the pin.
    Found {
        /// The pairs or the count.
        answer: RangeAnswer,
        /// Number of shards that it has of the pin.
        shards: u16,
        /// Time for which it keeps the pin, in ms.
        kept_ms: u64,
    },
    /// The replica doesn't have the pin.
    Gone,
    /// The replica doesn't have the pin, and has no room for another one of this user.
    Full,
}

/// Asks whether something that was read may have changed since, or is about to change. A new deadline doesn't count.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ChangeQuery {
    /// The shards, each with its revision at the time of the read. For keys, there is one for each key.
    pub revisions: Vec<(ShardId, u64)>,
    /// The data that was read.
    pub subject: Subject,
}

/// The data that a [`ChangeQuery`] asks about.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Subject {
    /// These keys.
    Keys(Vec<Vec<u8>>),
    /// All pairs of a range. More than a page of them count as changed.
    Pairs(KeyRange),
    /// This number of keys in a range.
    Count(KeyRange, u64),
}

impl Source {
    /// The shards that it names. A pin names none.
    pub fn shards(&self) -> &[ShardId] {
        match self {
            Source::Shards(shards) | Source::ShardsWithRevisions(shards) => shards,
            Source::Pin { .. } => &[],
        }
    }
}

impl RangeAnswer {
    /// Size of the keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum()
    }
}

impl Subject {
    /// The keys, or the prefix of the range. They select the rights and the tenant.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        let (keys, range) = match self {
            Subject::Keys(keys) => (&keys[..], None),
            Subject::Pairs(range) | Subject::Count(range, _) => (&[][..], Some(range)),
        };
        keys.iter().map(Vec::as_slice).chain(range.map(KeyRange::prefix))
    }
}
