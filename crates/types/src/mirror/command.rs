//! The log entries of a mirror. Each may arrive late or several times.

use base::ids::LogTime;
use bincode::{Decode, Encode};

use crate::handoff::Item;
use crate::ids::ShardId;
use crate::mirror::{Era, Pair, Round};

/// Actions for some shards of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct MirrorCommand {
    /// Id of the other cluster. Shards with another peer ignore the command.
    pub peer: u128,
    /// The sender's ballot. Every action claims its shard with it.
    pub ballot: u64,
    /// The highest log time of both clusters. The group advances its own to it, so that both agree on which retries
    /// have expired (P9).
    pub log_time: LogTime,
    /// At most one action for each shard.
    pub actions: Vec<(ShardId, Action)>,
}

/// An action for one shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Action {
    /// Only claims the shard. The number is a heartbeat, which shows other processes that the sender is alive.
    Claim(u64),
    /// Adds a part to the round that a secondary is staging.
    Stage(Box<Part>),
    /// Replaces the shard with its complete clone, if that is the round with this number.
    Install(u64),
    /// Changes the role, if the shard still has this [version](crate::mirror::MirrorState::version).
    Change(u64, RoleChange),
    /// Stops a shard of an older timeline, whatever the ballot.
    Depose(Era),
}

/// A part of a round.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Part {
    /// Number of the round.
    pub round: u64,
    /// Number of earlier parts. The first part under a new ballot drops what was staged.
    pub index: u64,
    /// Records, changes and pending writes (`kvstore::mirror::pending_write`).
    pub items: Vec<Item>,
    /// Set in the last part.
    pub end: Option<Round>,
}

/// A change of a shard's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum RoleChange {
    /// Makes a shard of the source primary, or an unused shard of the target secondary.
    Pair(Pair, Era),
    /// Pauses a primary for this long, in ms.
    Pause(u64),
    /// Ends a pause.
    Resume,
    /// Makes a paused shard a secondary of the next term. Contains the wall-clock time of the last round.
    Demote(u64),
    /// Makes the shard primary in a newer era. In a new timeline, its versions continue after the given one.
    Promote(Era, u64),
    /// Makes a deposed shard secondary.
    Rejoin,
    /// Unpairs a primary or an unused secondary. Contains the id by which clients know it from now on.
    Unpair(u128),
}

impl Action {
    /// The name of the action.
    pub fn verb(&self) -> &'static str {
        match self {
            Action::Claim(_) => "claim",
            Action::Stage(_) => "stage",
            Action::Install(_) => "install",
            Action::Depose(_) => "depose",
            Action::Change(_, RoleChange::Pair(..)) => "pair",
            Action::Change(_, RoleChange::Pause(_)) => "pause",
            Action::Change(_, RoleChange::Resume) => "resume",
            Action::Change(_, RoleChange::Demote(_)) => "demote",
            Action::Change(_, RoleChange::Promote(..)) => "promote",
            Action::Change(_, RoleChange::Rejoin) => "rejoin",
            Action::Change(_, RoleChange::Unpair(_)) => "unpair",
        }
    }
}

impl MirrorCommand {
    /// Whether the command may need much memory.
    pub fn may_grow(&self) -> bool {
        let has_value = |item: &Item| matches!(item, Item::Key { value: Some(_), .. });
        self.actions
            .iter()
            .any(|(_, action)| matches!(action, Action::Stage(part) if part.items.iter().any(has_value)))
    }
}
