//! The writes of a round.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use redis_layout::keys::Id;

use crate::collection::Collection;
use crate::layout::{self, Kind};
use crate::limits::TTL_MS_MAX;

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
}

impl Changes {
    pub(super) fn insert(&mut self, key: Vec<u8>, change: Change) {
        let old = self.replace(&key, Some(change));
        if let Some(undo) = self.undos.last_mut() {
            undo.by_key.entry(key).or_insert(old);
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
        for (key, old) in inner.by_key {
            outer.by_key.entry(key).or_insert(old);
        }
        for (key, length) in inner.freed {
            outer.freed.entry(key).or_insert(length);
        }
    }

    /// Returns to a savepoint, and ends it.
    pub(crate) fn undo(&mut self, _: Savepoint) {
        let Undo { by_key, freed, messages } = self.undos.pop().expect("each savepoint has an entry");
        for (key, old) in by_key {
            self.replace(&key, old);
        }
        for (key, length) in freed {
            self.freed.entry(key).or_default().truncate(length);
        }
        self.messages.truncate(messages);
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
    fn an_outer_savepoint_undoes_what_an_inner_one_has_kept() {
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
}
