//! Messages between two groups while a shard moves, as they are sent and written to the logs.

use base::ids::{ClientId, LogTime};
use bincode::{Decode, Encode};

use crate::ids::{Epoch, GroupRef, ShardId};
use crate::mirror::MirrorState;
use crate::orders::Order;
use crate::session::SessionRow;
use crate::watch::Change;

/// A handoff command. It names the epoch of its move, and has no effect unless the group holds a copy of that
/// epoch in the right phase.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum HandoffCommand {
    /// An order of the shardmaster.
    Order(Order),
    /// From the destination to the source: start to track changes.
    Start {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
        /// The destination.
        to: GroupRef,
    },
    /// From the destination to the source: freeze the copy if little is left, otherwise slow down writes.
    Freeze {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
        /// Number of the last change that the destination has staged.
        staged: u64,
    },
    /// From the destination's leader to its own group: a chunk that it has pulled.
    Chunk(Box<Chunk>),
}

/// The position up to which the destination has staged a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Position {
    /// Position in the tables.
    pub base: CopyPosition,
    /// Number of the last change in the dirty index that is staged. All changes before it are staged as well.
    pub staged: u64,
}

/// Position in the tables of a copy. A pull reads the tables as they are at that time, in key order. Items
/// that change behind the position are in the dirty index.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum CopyPosition {
    /// All keys up to this one are staged. `None` if no key is.
    Keys(Option<Vec<u8>>),
    /// All keys are staged, and the session rows up to this client's.
    Sessions(Option<ClientId>),
    /// Both tables are staged.
    Done,
    /// Both tables are staged, and the changes of the watched shard through this version.
    Changelog(u64),
}

impl CopyPosition {
    /// Whether all keys and session rows are staged. What has changed since then is in the dirty index.
    pub fn has_tables(&self) -> bool {
        match self {
            CopyPosition::Keys(_) | CopyPosition::Sessions(_) => false,
            CopyPosition::Done | CopyPosition::Changelog(_) => true,
        }
    }
}

impl Default for CopyPosition {
    fn default() -> CopyPosition {
        CopyPosition::Keys(None)
    }
}

impl Position {
    /// Whether this is the initial position.
    pub fn is_start(&self) -> bool {
        *self == Position::default()
    }
}

/// A part of a moving copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Chunk {
    /// The shard.
    pub shard: ShardId,
    /// Epoch of the move.
    pub epoch: Epoch,
    /// The position from which the chunk continues. It is only taken if the staged copy is at this position.
    pub from: Position,
    /// The position after the chunk.
    pub to: Position,
    /// The items between the two positions. A pull returns at most `handoff_chunk_bytes`, or one item.
    pub items: Vec<Item>,
    /// Number of items in the dirty index after `to`, at the time of the pull. Until the tables are staged,
    /// it also includes all items in the tables.
    pub left: u64,
    /// Number of changes in the dirty index at the time of the pull.
    pub changes_end: u64,
    /// The seal, once the copy is frozen.
    pub seal: Option<Box<Seal>>,
}

impl Chunk {
    /// Whether the staged copy is complete after this chunk, and must agree with the seal.
    pub fn is_last(&self) -> bool {
        let Some(seal) = &self.seal else { return false };
        let is_whole = match self.to.base {
            CopyPosition::Keys(_) | CopyPosition::Sessions(_) => false,
            CopyPosition::Done => true,
            CopyPosition::Changelog(version) => version >= seal.revision,
        };
        is_whole && self.to.staged >= seal.changes_end
    }

    /// The shard time with which the destination goes on, in ms. It is the last item.
    pub fn shard_ms(&self) -> Option<u64> {
        match self.items.last() {
            Some(Item::ShardTime(shard_ms)) => Some(*shard_ms),
            Some(Item::Key { .. } | Item::Row { .. } | Item::Record { .. }) | None => None,
            Some(Item::Change(_) | Item::Changelog { .. } | Item::Mirror(_)) => None,
        }
    }

    /// The floor of the source's changelog, and the version after which it has previous values.
    pub fn changelog(&self) -> Option<(u64, Option<u64>)> {
        self.items.iter().rev().take(2).find_map(|item| match item {
            Item::Changelog { floor, previous_after } => Some((*floor, *previous_after)),
            _ => None,
        })
    }
}

impl Chunk {
    /// Approximate size of the items, in bytes.
    pub fn bytes(&self) -> u64 {
        self.items.iter().map(Item::bytes).sum::<usize>() as u64
    }
}

impl Item {
    /// Approximate size, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Item::Key { key, value } => key.len() + value.as_ref().map_or(0, |(_, value)| value.len()) + 16,
            Item::Row { row, .. } => 40 + row.as_ref().map_or(0, SessionRow::bytes),
            Item::Record { record, .. } => 40 + record.as_ref().map_or(0, Vec::len),
            Item::Change(change) => change.bytes() + 16,
            Item::ShardTime(_) | Item::Changelog { .. } | Item::Mirror(_) => 8,
        }
    }
}

/// A record of a copy, with its present value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Item {
    /// A key.
    Key {
        /// The key.
        key: Vec<u8>,
        /// Version and value. `None` if the key was deleted. If the key expires, the version has its highest
        /// bit set, and the deadline precedes the value in eight bytes.
        value: Option<(u64, Vec<u8>)>,
    },
    /// A session row.
    Row {
        /// The client.
        client: ClientId,
        /// `None` if the row has expired.
        row: Option<SessionRow>,
    },
    /// A decided transaction that the shard coordinates, and whose decision some participants don't know yet.
    Record {
        /// Number of the transaction's record.
        number: u64,
        /// The encoded record. `None` if all participants know the decision.
        record: Option<Vec<u8>>,
    },
    /// The shard time of the source at the time of the pull, in ms. Only at the end of the last chunk, and only
    /// if a key of the shard or its pause expires.
    ShardTime(u64),
    /// A change in the changelog of a watched shard.
    Change(Change),
    /// The changelog of the source. Only in the last chunk, after all changes, and only if the shard is
    /// watched.
    Changelog {
        /// The version before the first change.
        floor: u64,
        /// The version after which changes have previous values, if any have.
        previous_after: Option<u64>,
    },
    /// The state of a mirrored shard. Only in the last chunk.
    Mirror(Box<MirrorState>),
}

/// Summary of a copy, recorded by the source when it froze the copy. The destination serves its copy only if
/// it agrees with the seal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Seal {
    /// Sum of the hashes of all records of the copy.
    pub digest: u128,
    /// Number of writes to the shard so far.
    pub revision: u64,
    /// State of the sweep of old sessions: the last client checked, and the lowest stamp behind it.
    pub sweep: (Option<ClientId>, LogTime),
    /// Lower bound on the stamps of all session rows.
    pub oldest: LogTime,
    /// The last number given to an attempt of a transaction, to a lock, or to a waiting request.
    pub tickets: u64,
    /// Log time of the source. The destination advances its own log time to at least this value. Otherwise a
    /// late duplicate that has expired at the source could run at the destination.
    pub log_time: LogTime,
    /// Number of changes in the dirty index.
    pub changes_end: u64,
}

/// The source's answer to a pull.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Pulled {
    /// The next chunk.
    Chunk(Box<Chunk>),
    /// The source hasn't started the move yet, or the replica that answers lags behind.
    NotStarted,
    /// The source doesn't have the copy for this move, and never will.
    Gone,
}
