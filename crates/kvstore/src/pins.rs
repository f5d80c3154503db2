//! Pins: clones of a range, from which a long scan reads all its pages.
//!
//! A transaction that asks for a pin locks the range in all its shards. Each shard makes its clone when it applies the
//! decision, while it still holds that lock. So all clones show the moment of the decision (P7). The transaction runs only
//! once, like any write (P9), so no later moment gets the same id.
//!
//! Every replica makes the clones, and they stay in their group when a shard moves. They aren't part of the replicated state:
//! a replica can lose them when it restarts or lacks memory, and `apply` never depends on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use paxos::ids::LogTime;
use shardmaster::ids::ShardId;

use crate::btree::Pairs;
use crate::limits::{PIN_FIRST_KEEP_MS, PIN_KEEP_MS, PINS_MAX, PINS_PER_USER_MAX};
use crate::range::KeyRange;

pub use types::pins::{Pin, PinCommand, PinId};

/// The pins of a replica. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Pins(OrdMap<PinId, Arc<Pinned>>);

/// A group's part of a pin.
#[derive(Clone)]
pub(crate) struct Pinned {
    pub(crate) range: KeyRange,
    user: Option<u64>,
    /// The log time at which the pin is dropped.
    pub(crate) until: LogTime,
    /// The pairs of each shard, with its shard time in ms.
    pub(crate) shards: BTreeMap<ShardId, (Arc<Pairs>, u64)>,
}

impl Pins {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, id: PinId) -> Option<&Pinned> {
        self.0.get(&id).map(Arc::as_ref)
    }

    /// Whether the group has no room for another pin of this user.
    pub(crate) fn is_full(&self, user: Option<u64>) -> bool {
        let own = self.0.values().filter(|pinned| user.is_some() && pinned.user == user);
        self.0.len() >= PINS_MAX || own.count() >= PINS_PER_USER_MAX
    }

    /// Adds the clone of one shard, unless there is no room. The reader notices a missing shard.
    ///
    /// A second transaction with the same id adds no shard twice, so it can't exceed the limits or change a scan's moment.
    pub(crate) fn add(
        &mut self,
        pin: Pin,
        range: &KeyRange,
        shard: ShardId,
        pairs: &Pairs,
        shard_ms: u64,
        now: LogTime,
    ) {
        if !self.0.contains_key(&pin.id) && self.is_full(pin.user) {
            return;
        }
        let pinned = self.0.entry(pin.id).or_insert_with(|| {
            let until = LogTime(now.0.saturating_add(PIN_FIRST_KEEP_MS));
            Arc::new(Pinned { range: range.clone(), user: pin.user, until, shards: BTreeMap::new() })
        });
        if pinned.range == *range && !pinned.shards.contains_key(&shard) {
            Arc::make_mut(pinned).shards.insert(shard, (Arc::new(pairs.slice(range)), shard_ms));
        }
    }

    /// Applies a command. Returns a released pin, because freeing it may take long.
    pub(crate) fn apply(&mut self, command: PinCommand, now: LogTime) -> Option<Arc<Pinned>> {
        match command {
            PinCommand::Keep(id) => {
                Arc::make_mut(self.0.get_mut(&id)?).until = LogTime(now.0.saturating_add(PIN_KEEP_MS));
                None
            }
            PinCommand::Release(id) => self.0.remove(&id),
        }
    }

    /// Removes and returns the pins whose readers have gone (P22).
    pub(crate) fn take_overdue(&mut self, now: LogTime) -> Vec<Arc<Pinned>> {
        let overdue: Vec<_> = self.0.iter().filter(|(_, it)| it.until <= now).map(|(id, _)| *id).collect();
        overdue.iter().filter_map(|id| self.0.remove(id)).collect()
    }

    /// The log time at which the next pin is dropped.
    pub(crate) fn next_deadline(&self) -> Option<LogTime> {
        self.0.values().map(|pinned| pinned.until).min()
    }
}

impl PartialEq for Pins {
    fn eq(&self, _other: &Pins) -> bool {
        true
    }
}

impl Eq for Pins {}
