//! The writes of a round.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use redis_layout::keys::Id;

use crate::collection::Collection;
use crate::layout::{self, Kind};
use crate::limits::{STRING_BYTES_MAX, TTL_MS_MAX};

/// Maximum memory of the patches that savepoints can undo. Beyond it, keeping a whole string costs less.
const PATCH_BYTES_MAX: usize = STRING_BYTES_MAX;

/// The effect of a write on its key's time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Keep,
    Never,
    /// After this time in ms. Zero or less deletes the key.
    In(i64),
}

impl Expiry {
    pub(crate) fn duration(self) -> Option<Duration> {
        match self {
            Expiry::In(ms) => Some(Duration::from_millis(ms.clamp(0, TTL_MS_MAX).unsigned_abs())),
            Expiry::Keep | Expiry::Never => None,
        }
    }
}

#[derive(Clone)]
pub(crate) enum Value {
    /// A string or a head, in its stored form.
    Stored(Bytes),
    /// It is encoded only once, at the commit.
    Collection(Box<Collection>),
}

impl Value {
    pub(crate) fn kind(&self) -> Result<Kind, &'static str> {
        match self {
            Value::Stored(stored) => Kind::of(stored),
            Value::Collection(collection) => Ok(collection.kind),
        }
    }

    pub(crate) fn into_string(self) -> Result<Bytes, &'static str> {
        match self {
            Value::Stored(stored) => layout::decode_string(stored),
            Value::Collection(_) => Err(layout::WRONG_TYPE),
        }
    }
}

pub(super) enum Change {
    Put(Value, Expiry),
    /// Only the deadline of an existing key changes.
    Expire(Expiry),
    Delete,
}

impl Change {
    fn has_pages(&self) -> bool {
        matches!(self, Change::Put(Value::Collection(collection), _) if collection.has_pages())
    }

    pub(super) fn size(&self) -> usize {
        match self {
            Change::Put(Value::Stored(stored), _) => stored.len(),
            Change::Put(Value::Collection(collection), _) => collection.changed_bytes(),
            Change::Expire(_) | Change::Delete => 0,
        }
    }
}

#[derive(Default)]
pub(crate) struct Changes {
    pub(super) by_key: BTreeMap<Vec<u8>, Change>,
    /// The encoded messages of `PUBLISH`.
    pub(super) messages: Vec<u8>,
    /// The pages that each key's collections no longer have.
    pub(super) freed: BTreeMap<Vec<u8>, Vec<(Id, u64)>>,
    /// Size of the keys, and of the values without pages.
    bytes: usize,
    /// Size of the changed parts of the collections with pages.
    pub(super) page_bytes: usize,
    /// One for each open savepoint, the innermost last.
    undos: Vec<Undo>,
}

/// A state of the changes to which they can return. Savepoints nest, so the newest one must end first.
#[must_use]
pub(crate) struct Savepoint(());

/// The parts of the changes that differ from those at a savepoint, as they were then.
#[derive(Default)]
struct Undo {
    by_key: BTreeMap<Vec<u8>, Option<Change>>,
    /// The lengths of the lists of freed pages, and of the messages.
    freed: BTreeMap<Vec<u8>, usize>,
    messages: usize,
    /// In their order. Those of a key in `by_key` came before that change.
    patches: Vec<Patch>,
    patch_bytes: usize,
}

impl Undo {
    /// A patch needs no record if the whole earlier value has one.
    fn record(&mut self, patch: Patch) {
        if !self.by_key.contains_key(&patch.key) {
            self.patch_bytes += size_of::<Patch>() + patch.key.len() + patch.overwritten.len();
            self.patches.push(patch);
        }
    }
}

/// The earlier state of a string that was changed in place.
struct Patch {
    key: Vec<u8>,
    length: usize,
    offset: usize,
    overwritten: Vec<u8>,
}

impl Changes {
    pub(super) fn insert(&mut self, key: Vec<u8>, change: Change) {
        let old = self.replace(&key, Some(change));
        if let Some(undo) = self.undos.last_mut() {
            undo.by_key.entry(key).or_insert(old);
        }
    }

    /// Whether [`Changes::patch`] may change this key: the round has written its string, and can undo one more patch.
    pub(super) fn may_patch(&self, key: &[u8]) -> bool {
        let has_whole_value = self.undos.iter().any(|undo| undo.by_key.contains_key(key));
        let has_room = self.undos.iter().map(|undo| undo.patch_bytes).sum::<usize>() <= PATCH_BYTES_MAX;
        matches!(self.by_key.get(key), Some(Change::Put(Value::Stored(_), _)))
            && (has_whole_value || has_room)
    }

    /// Overwrites a part of a stored string, after zeros if it is too short. It is copied only if it is shared.
    pub(super) fn patch(&mut self, key: &[u8], offset: usize, part: &[u8]) {
        let end = offset + part.len();
        let patch = self.edit(key, |string| {
            let length = string.len();
            let overwritten = string[offset.min(length)..end.min(length)].to_vec();
            string.resize(length.max(end), 0);
            string[offset..end].copy_from_slice(part);
            Patch { key: key.to_vec(), length, offset: offset.min(length), overwritten }
        });
        if let Some(undo) = self.undos.last_mut() {
            undo.record(patch);
        }
    }

    /// Records pages that a collection no longer has.
    pub(super) fn free(&mut self, key: &[u8], id: Id, numbers: Vec<u64>) {
        if numbers.is_empty() {
            return;
        }
        let freed = self.freed.entry(key.to_vec()).or_default();
        if let Some(undo) = self.undos.last_mut() {
            undo.freed.entry(key.to_vec()).or_insert(freed.len());
        }
        freed.extend(numbers.into_iter().map(|number| (id, number)));
    }

    pub(crate) fn savepoint(&mut self) -> Savepoint {
        self.undos.push(Undo { messages: self.messages.len(), ..Undo::default() });
        Savepoint(())
    }

    /// Ends a savepoint, and keeps the changes since then. An outer savepoint can still undo them.
    pub(crate) fn keep(&mut self, _: Savepoint) {
        let inner = self.undos.pop().expect("each savepoint has an entry");
        let Some(outer) = self.undos.last_mut() else { return };
        for patch in inner.patches {
            outer.record(patch);
        }
        for (key, old) in inner.by_key {
            outer.by_key.entry(key).or_insert(old);
        }
        for (key, length) in inner.freed {
            outer.freed.entry(key).or_insert(length);
        }
    }

    /// Returns to a savepoint, and ends it.
    pub(crate) fn undo(&mut self, _: Savepoint) {
        let Undo { by_key, freed, messages, patches, .. } =
            self.undos.pop().expect("each savepoint has an entry");
        for (key, old) in by_key {
            self.replace(&key, old);
        }
        for Patch { key, length, offset, overwritten } in patches.into_iter().rev() {
            self.edit(&key, |string| {
                string.truncate(length);
                string[offset..][..overwritten.len()].copy_from_slice(&overwritten);
            });
        }
        for (key, length) in freed {
            self.freed.entry(key).or_default().truncate(length);
        }
        self.messages.truncate(messages);
    }

    fn edit<T>(&mut self, key: &[u8], change: impl FnOnce(&mut BytesMut) -> T) -> T {
        let Some(Change::Put(Value::Stored(stored), _)) = self.by_key.get_mut(key) else {
            unreachable!("only a string that the round has written is patched");
        };
        let mut string = BytesMut::from(std::mem::take(stored));
        self.bytes -= string.len();
        let result = change(&mut string);
        self.bytes += string.len();
        *stored = string.freeze();
        result
    }

    /// Returns the earlier change of the key.
    fn replace(&mut self, key: &[u8], change: Option<Change>) -> Option<Change> {
        let old = match change {
            Some(change) => {
                self.bytes += key.len();
                *self.total_for(&change) += change.size();
                self.by_key.insert(key.to_vec(), change)
            }
            None => self.by_key.remove(key),
        }?;
        self.bytes -= key.len();
        *self.total_for(&old) -= old.size();
        Some(old)
    }

    fn total_for(&mut self, change: &Change) -> &mut usize {
        if change.has_pages() { &mut self.page_bytes } else { &mut self.bytes }
    }

    /// Size of everything that can't be staged.
    pub(super) fn size(&self) -> usize {
        self.bytes + self.messages.len()
    }

    /// The numbers of the pages that a collection no longer has.
    pub(super) fn freed_pages(&self, key: &[u8], id: Id) -> impl Iterator<Item = u64> {
        let freed = self.freed.get(key).into_iter().flatten();
        freed.filter(move |(owner, _)| *owner == id).map(|(_, number)| *number)
    }

    /// The effect of the changes so far on the deadline.
    pub(super) fn expiry(&self, key: &[u8]) -> Expiry {
        match self.by_key.get(key) {
            Some(Change::Put(_, expiry) | Change::Expire(expiry)) => *expiry,
            Some(Change::Delete) => Expiry::Never,
            None => Expiry::Keep,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(changes: &mut Changes, key: &str, value: &'static str) {
        changes.insert(key.into(), Change::Put(Value::Stored(value.into()), Expiry::Never));
        changes.free(key.as_bytes(), Id::LAST, vec![7]);
        changes.messages.push(0);
    }

    fn summary(changes: &Changes) -> (usize, usize, usize) {
        (changes.by_key.len(), changes.size(), changes.freed.values().flatten().count())
    }

    #[test]
    fn an_outer_savepoint_undoes_kept_inner_changes() {
        let mut changes = Changes::default();
        put(&mut changes, "a", "1");
        let outer = changes.savepoint();
        let kept = changes.savepoint();
        put(&mut changes, "a", "22");
        put(&mut changes, "b", "22");
        changes.keep(kept);
        let undone = changes.savepoint();
        put(&mut changes, "b", "333");
        put(&mut changes, "c", "333");
        changes.undo(undone);
        assert_eq!(summary(&changes), (2, 9, 3));
        changes.undo(outer);
        assert_eq!(summary(&changes), (1, 3, 1));
    }

    fn stored<'a>(changes: &'a Changes, key: &str) -> &'a [u8] {
        let Some(Change::Put(Value::Stored(stored), _)) = changes.by_key.get(key.as_bytes()) else {
            panic!()
        };
        stored
    }

    #[test]
    fn patches_are_undone_before_and_after_a_replacement() {
        let mut changes = Changes::default();
        put(&mut changes, "a", "abc");
        let outer = changes.savepoint();
        let kept = changes.savepoint();
        changes.patch(b"a", 2, b"XY");
        changes.patch(b"a", 5, b"Z");
        changes.keep(kept);
        let undone = changes.savepoint();
        changes.patch(b"a", 0, b"!");
        put(&mut changes, "a", "new");
        changes.patch(b"a", 1, b"long");
        changes.undo(undone);
        assert_eq!(stored(&changes, "a"), b"abXY\0Z");
        put(&mut changes, "a", "");
        changes.patch(b"a", 9, b"x");
        changes.undo(outer);
        assert_eq!(stored(&changes, "a"), b"abc");
        assert_eq!(summary(&changes), (1, 5, 1));
    }
}
