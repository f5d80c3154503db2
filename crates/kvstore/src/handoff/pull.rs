//! Builds the chunks that the source sends. A chunk depends only on the source's state and the destination's
//! position. First come the tables in key order, then the items from the dirty index that have changed behind
//! the position. Both are read as they are at the time of the pull.

use std::ops::{Bound, ControlFlow};

use paxos::codec;
use paxos::ids::ClientId;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::{Epoch, ShardId};

use crate::btree::Value;
use crate::extensions::types::Changelog;
use crate::handoff::state::{Phase, ShardState};
use crate::handoff::{Chunk, CopyPosition, Dirty, DirtyItem, Item, Position, Pulled};
use crate::limits::Limits;
use crate::session::Row;
use crate::shard::Shard;
use crate::txn::Hashed;

/// Overhead of an item in addition to its bytes.
const ITEM_BYTES: usize = 40;

/// The chunk that follows this position. `led_ms` is the group's present led time.
pub(crate) fn pull(
    state: &ShardState,
    shard: ShardId,
    epoch: Epoch,
    at: &Position,
    limits: &Limits,
    led_ms: u64,
) -> Pulled {
    // Only a copy that leaves with this very move answers. The fence tells a future move from a past one.
    let departs = state.departure().filter(|departure| departure.epoch == epoch);
    let Some((copy, dirty)) =
        departs.and(state.copy.as_ref()).and_then(|copy| Some((copy, copy.phase.dirty()?)))
    else {
        return if epoch > state.fence { Pulled::NotStarted } else { Pulled::Gone };
    };
    // This replica lags behind the one that answered an earlier pull.
    if at.staged > dirty.changes() {
        return Pulled::NotStarted;
    }
    // The chunks of a frozen copy carry its seal, without which the destination never serves (P8).
    let seal = match &copy.phase {
        Phase::Frozen(frozen) => Some(Box::new(frozen.seal.clone())),
        Phase::Serving | Phase::Moving(_) | Phase::Staging(_) => None,
    };
    let mut filling = ChunkBuilder {
        items: Vec::new(),
        room: usize::try_from(limits.handoff_chunk_bytes).unwrap_or(usize::MAX),
    };
    let to = filling.fill(&copy.shard, dirty, at);
    debug_assert!(to.staged >= at.staged, "a chunk never takes the destination back");
    let data = copy.shard.data();
    // The destination asks for the freeze when this estimate of the remaining items is small.
    let mut left = dirty.left(to.staged, limits.handoff_freeze_lag);
    left = left.saturating_add(match to.base {
        CopyPosition::Keys(_) | CopyPosition::Sessions(_) => {
            (data.pairs.len() + copy.shard.sessions().rows.len()) as u64
        }
        // The chunk is full of changelog, so the copy mustn't freeze yet, however few changes are left.
        CopyPosition::Changelog(version) if version < data.revision => {
            limits.handoff_freeze_lag.saturating_add(data.revision - version)
        }
        CopyPosition::Changelog(_) | CopyPosition::Done => 0,
    });
    let from = at.clone();
    let items = filling.items;
    let changes_end = dirty.changes();
    let mut chunk = Chunk { shard, epoch, from, to, items, left, changes_end, seal };
    // The last chunk adds what belongs to the shard as a whole.
    if chunk.is_last() {
        let mirror = copy.mirror.as_ref().filter(|_| !mutants::is_on(Mutant::RoleLeftBehind));
        chunk.items.extend(mirror.map(|mirror| Item::Mirror(Box::new(mirror.state))));
        let changelog = data.changelog.as_ref();
        let changelog = changelog.map(|changelog| Item::Changelog {
            floor: changelog.floor(),
            previous_after: changelog.previous_after(),
        });
        chunk.items.extend(changelog);
        let expires = copy.shard.expires_at().or(copy.paused_until()).is_some();
        chunk.items.extend(expires.then(|| Item::ShardTime(copy.shard.time_ms(led_ms))));
    }
    Pulled::Chunk(Box::new(chunk))
}

/// A chunk under construction.
struct ChunkBuilder {
    items: Vec<Item>,
    room: usize,
}

impl ChunkBuilder {
    /// Adds items until the chunk is full. Returns the position after them.
    fn fill(&mut self, shard: &Shard, dirty: &Dirty, at: &Position) -> Position {
        let staged = at.staged;
        // First come the keys.
        if let CopyPosition::Keys(after) = &at.base
            && let Some(last) = self.keys(shard, after.as_deref())
        {
            return Position { base: CopyPosition::Keys(Some(last)), staged };
        }
        // Then the sessions, so that the destination recognises retries of writes that the source executed (P9).
        let rows_after = match at.base {
            CopyPosition::Keys(_) => Some(None),
            CopyPosition::Sessions(after) => Some(after),
            CopyPosition::Done | CopyPosition::Changelog(_) => None,
        };
        if let Some(after) = rows_after
            && let Some(last) = self.rows(shard, after)
        {
            return Position { base: CopyPosition::Sessions(last), staged };
        }
        let mut base = CopyPosition::Done;
        if let Some(changelog) = &shard.data().changelog {
            let after = if let CopyPosition::Changelog(version) = at.base { version } else { 0 };
            let version = self.changelog(changelog, after, dirty);
            base = CopyPosition::Changelog(version);
            // The changelog comes first. So after all changed items through some number are staged, all
            // changes of keys until then are staged, too.
            if version < changelog.end() {
                return Position { base, staged };
            }
        }
        // Last come the items that have changed since the move began.
        Position { base, staged: self.changes(shard, dirty, staged) }
    }

    /// Adds the changes of keys after a version. Returns the version of the last one that is covered.
    fn changelog(&mut self, changelog: &Changelog, after: u64, dirty: &Dirty) -> u64 {
        // A full changelog drops its oldest changes all the time, and those are copied first. So being
        // overtaken is normal, unless the move has already seen as many changes as the changelog holds.
        let is_overtaken = (1..changelog.floor()).contains(&after);
        let is_hopeless = is_overtaken && dirty.changes() >= changelog.end() - changelog.floor();
        if is_hopeless || mutants::is_on(Mutant::HistoryNotMoved) {
            // Changes are dropped faster than they are copied. The rest is skipped, so that the move ends.
            return changelog.end();
        }
        let mut last = after.max(changelog.floor());
        changelog.visit_after(last, |version, change| {
            if !self.push(ITEM_BYTES + change.bytes(), || Item::Change(change.to_change(version))) {
                return ControlFlow::Break(());
            }
            last = version;
            ControlFlow::Continue(())
        });
        last
    }

    /// Adds keys. If some don't fit, returns the last key that did.
    fn keys(&mut self, shard: &Shard, after: Option<&[u8]>) -> Option<Vec<u8>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = after;
        for (key, value) in shard.data().pairs.iter_from(from) {
            if !self.push(key_bytes(key, Some(value)), || key_item(key, Some(value))) {
                return Some(last.unwrap_or_default().to_vec());
            }
            last = Some(key);
        }
        None
    }

    /// Adds session rows. If some don't fit, returns the last client whose row did.
    fn rows(&mut self, shard: &Shard, after: Option<ClientId>) -> Option<Option<ClientId>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = after;
        if mutants::is_on(Mutant::SessionsNotMoved) {
            return None;
        }
        for (client, row) in shard.sessions().rows.range((from, Bound::Unbounded)) {
            if !self.push(row_bytes(Some(row)), || row_item(*client, Some(row))) {
                return Some(last);
            }
            last = Some(*client);
        }
        None
    }

    /// Adds the items that changed after `staged`. Returns the number of the last change that is covered.
    fn changes(&mut self, shard: &Shard, dirty: &Dirty, staged: u64) -> u64 {
        let mut last = staged;
        for (change, item) in dirty.after(staged) {
            let taken = match item {
                DirtyItem::Key(key) => {
                    let value = shard.data().pairs.get(key.as_bytes());
                    self.push(key_bytes(key.as_bytes(), value), || key_item(key.as_bytes(), value))
                }
                DirtyItem::Row(client) => {
                    let stays = mutants::is_on(Mutant::SessionsNotMoved);
                    let row = shard.sessions().rows.get(client).map(AsRef::as_ref).filter(|_| !stays);
                    self.push(row_bytes(row), || row_item(*client, row))
                }
                DirtyItem::Record(number) => {
                    let left_behind = mutants::is_on(Mutant::RecordLeftBehind);
                    let record = shard.txns().decided(*number).filter(|_| !left_behind);
                    let bytes = ITEM_BYTES + record.map_or(0, Hashed::bytes);
                    let item = || Item::Record {
                        number: *number,
                        record: record.map(|record| codec::encode(&**record)),
                    };
                    self.push(bytes, item)
                }
            };
            if !taken {
                return last;
            }
            last = change;
        }
        dirty.changes()
    }

    /// Adds an item if it fits. The first one always does.
    fn push(&mut self, bytes: usize, item: impl FnOnce() -> Item) -> bool {
        let fits = self.items.is_empty() || bytes <= self.room;
        if fits {
            self.room = self.room.saturating_sub(bytes);
            self.items.push(item());
        }
        fits
    }
}

pub(crate) fn key_bytes(key: &[u8], value: Option<Value<'_>>) -> usize {
    ITEM_BYTES + key.len() + value.map_or(0, |value| value.parts().1.len())
}

pub(crate) fn key_item(key: &[u8], value: Option<Value<'_>>) -> Item {
    let value = value.map(|value| {
        let (version, rest) = value.parts();
        (version, rest.to_vec())
    });
    Item::Key { key: key.to_vec(), value }
}

pub(crate) fn row_bytes(row: Option<&Row>) -> usize {
    ITEM_BYTES + row.map_or(0, Row::bytes)
}

pub(crate) fn row_item(client: ClientId, row: Option<&Row>) -> Item {
    Item::Row { client, row: row.map(Row::record) }
}
