//! The consumer groups of a stream, as records in its second tree. So they commit, expire and move with the stream.
//!
//! The records of one kind and group are neighbors. Their number is a difference of ranks, so no stored count can drift.
//! As with any tree, results are incomplete while a page is missing, and the command then runs again.

use std::ops::Range;

use bytes::{Buf, Bytes};
use redis_layout::encoding::put_bytes;

use super::{Collection, Item};

/// The first byte of a record's key. The numbers are stored.
#[derive(Clone, Copy)]
enum Record {
    Group = 1,
    Consumer = 2,
    Pending = 3,
    /// It finds the pending entries of one consumer.
    Owned = 4,
}

/// Stands for a count or a time that isn't known, as in Redis' replies.
pub(crate) const UNKNOWN: i64 = -1;

/// Size of the value of a group.
const GROUP_BYTES: usize = 24;
/// Maximum size of the stored records of a pending entry, without the names in them.
const PENDING_BYTES: usize = 72;

pub(crate) struct Group {
    pub(crate) name: Bytes,
    pub(crate) last_delivered: u128,
    pub(crate) entries_read: i64,
}

/// Its times are milliseconds since 1970.
pub(crate) struct Consumer {
    pub(crate) name: Bytes,
    /// The time of its last attempt to get an entry, and of its last success.
    pub(crate) seen_ms: i64,
    pub(crate) active_ms: i64,
}

/// An entry that a consumer has received, but not acknowledged.
pub(crate) struct Pending {
    pub(crate) id: u128,
    pub(crate) consumer: Bytes,
    pub(crate) delivered_ms: i64,
    pub(crate) deliveries: i64,
}

impl Group {
    pub(crate) fn find(stream: &Collection, name: &Bytes) -> Option<Group> {
        Group::decode(name.clone(), stream.index.get(&Section::of(Record::Group, &[]).key(name))?)
    }

    /// In the order of their names.
    pub(crate) fn all(stream: &Collection) -> Vec<Group> {
        let items = Section::of(Record::Group, &[]).all(stream);
        items.into_iter().filter_map(|item| Group::decode(item.key, item.value)).collect()
    }

    fn decode(name: Bytes, mut value: Bytes) -> Option<Group> {
        Some(Group {
            name,
            last_delivered: value.try_get_u128().ok()?,
            entries_read: value.try_get_i64().ok()?,
        })
    }

    pub(crate) fn save(&self, stream: &mut Collection) {
        stream.counters = Some(stream.counters());
        let value = [&self.last_delivered.to_be_bytes()[..], &self.entries_read.to_be_bytes()].concat();
        stream.index.put(Section::of(Record::Group, &[]).key(&self.name), value.into());
    }

    pub(crate) fn destroy(self, stream: &mut Collection) {
        for record in [Record::Consumer, Record::Pending, Record::Owned] {
            stream.index.remove_range(self.section(record).ranks(stream));
        }
        stream.index.remove(&Section::of(Record::Group, &[]).key(&self.name));
    }

    pub(crate) fn consumer(&self, stream: &Collection, name: &Bytes) -> Option<Consumer> {
        Consumer::decode(name.clone(), stream.index.get(&self.section(Record::Consumer).key(name))?)
    }

    /// In the order of their names.
    pub(crate) fn consumers(&self, stream: &Collection) -> Vec<Consumer> {
        let items = self.section(Record::Consumer).all(stream);
        items.into_iter().filter_map(|item| Consumer::decode(item.key, item.value)).collect()
    }

    pub(crate) fn consumer_count(&self, stream: &Collection) -> usize {
        self.section(Record::Consumer).ranks(stream).len()
    }

    pub(crate) fn save_consumer(&self, stream: &mut Collection, consumer: &Consumer) {
        let value = [consumer.seen_ms.to_be_bytes(), consumer.active_ms.to_be_bytes()].concat();
        stream.index.put(self.section(Record::Consumer).key(&consumer.name), value.into());
    }

    /// Returns the number of its pending entries, which go with it.
    pub(crate) fn remove_consumer(&self, stream: &mut Collection, name: &[u8]) -> usize {
        let owned = self.list(Some(name)).all(stream);
        for item in &owned {
            stream.index.remove(&self.list(None).key(&item.key));
        }
        stream.index.remove_range(self.list(Some(name)).ranks(stream));
        stream.index.remove(&self.section(Record::Consumer).key(name));
        owned.len()
    }

    pub(crate) fn pending(&self, stream: &Collection, id: u128) -> Option<Pending> {
        Pending::decode(id, stream.index.get(&self.list(None).key(&id.to_be_bytes()))?)
    }

    /// Number of the pending entries of a consumer, or of all.
    pub(crate) fn pending_count(&self, stream: &Collection, owner: Option<&[u8]>) -> usize {
        self.list(owner).ranks(stream).len()
    }

    /// The first `count` pending entries from the id `start` on, of a consumer or of all.
    pub(crate) fn pending_from(
        &self,
        stream: &Collection,
        owner: Option<&[u8]>,
        start: u128,
        count: usize,
    ) -> Vec<Pending> {
        let list = self.list(owner);
        let first = stream.index.rank(&list.key(&start.to_be_bytes()));
        let items = list.read(stream, first..list.ranks(stream).end.min(first.saturating_add(count)));
        let decode = |mut item: Item| {
            let id = item.key.try_get_u128().ok()?;
            if owner.is_some() { self.pending(stream, id) } else { Pending::decode(id, item.value) }
        };
        items.into_iter().filter_map(decode).collect()
    }

    /// The lowest and the highest pending id.
    pub(crate) fn pending_bounds(&self, stream: &Collection) -> Option<[u128; 2]> {
        let list = self.list(None);
        let ranks = Some(list.ranks(stream)).filter(|ranks| !ranks.is_empty())?;
        let id_at = |rank: usize| list.read(stream, rank..rank + 1).pop()?.key.try_get_u128().ok();
        Some([id_at(ranks.start)?, id_at(ranks.end - 1)?])
    }

    /// Adds a pending entry, or takes it from its earlier consumer.
    pub(crate) fn assign(&self, stream: &mut Collection, pending: &Pending) {
        let id = pending.id.to_be_bytes();
        let value =
            [&pending.delivered_ms.to_be_bytes()[..], &pending.deliveries.to_be_bytes(), &pending.consumer]
                .concat();
        let earlier = stream.index.put(self.list(None).key(&id), value.into());
        match earlier.and_then(|value| Pending::decode(pending.id, value)) {
            Some(earlier) if earlier.consumer == pending.consumer => return,
            Some(earlier) => _ = stream.index.remove(&self.list(Some(&earlier.consumer)).key(&id)),
            None => {}
        }
        stream.index.put(self.list(Some(&pending.consumer)).key(&id), Bytes::new());
    }

    /// Returns whether the entry was pending.
    pub(crate) fn acknowledge(&self, stream: &mut Collection, id: u128) -> bool {
        let removed = stream.index.remove(&self.list(None).key(&id.to_be_bytes()));
        let Some(pending) = removed.and_then(|value| Pending::decode(id, value)) else { return false };
        stream.index.remove(&self.list(Some(&pending.consumer)).key(&id.to_be_bytes()));
        true
    }

    /// Maximum size of the two records of a pending entry.
    pub(crate) fn pending_bytes(&self, owner: &[u8]) -> usize {
        PENDING_BYTES + 2 * (self.name.len() + owner.len())
    }

    fn section(&self, record: Record) -> Section {
        Section::of(record, &[&self.name])
    }

    /// The pending entries of a consumer, or of all.
    fn list(&self, owner: Option<&[u8]>) -> Section {
        match owner {
            Some(owner) => Section::of(Record::Owned, &[&self.name, owner]),
            None => self.section(Record::Pending),
        }
    }
}

impl Consumer {
    fn decode(name: Bytes, mut value: Bytes) -> Option<Consumer> {
        Some(Consumer { name, seen_ms: value.try_get_i64().ok()?, active_ms: value.try_get_i64().ok()? })
    }
}

impl Pending {
    fn decode(id: u128, mut value: Bytes) -> Option<Pending> {
        Some(Pending {
            id,
            delivered_ms: value.try_get_i64().ok()?,
            deliveries: value.try_get_i64().ok()?,
            consumer: value,
        })
    }

    /// The clock of another gateway may be ahead.
    pub(crate) fn idle_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.delivered_ms).max(0)
    }
}

/// Takes the bytes after the value of a group. Any other record has none.
pub(super) fn take_unused(record: &mut Item) -> Bytes {
    let is_group = record.key.first() == Some(&(Record::Group as u8));
    let used = if is_group { GROUP_BYTES.min(record.value.len()) } else { record.value.len() };
    record.value.split_off(used)
}

/// The records whose keys have this prefix. It ends with a zero, so the same bytes with a one are above them all.
struct Section(Vec<u8>);

impl Section {
    fn of(record: Record, names: &[&[u8]]) -> Section {
        let mut prefix = vec![record as u8, 0];
        for name in names {
            put_bytes(&mut prefix, name);
            prefix.push(0);
        }
        Section(prefix)
    }

    fn key(&self, rest: &[u8]) -> Bytes {
        [&self.0, rest].concat().into()
    }

    /// The ranks under this prefix, or none while a page is missing. Wrong ranks could fetch the whole tree.
    fn ranks(&self, stream: &Collection) -> Range<usize> {
        let above = [&self.0[..self.0.len() - 1], &[1]].concat();
        let ranks = stream.index.rank(&self.0)..stream.index.rank(&above);
        if stream.is_complete() { ranks } else { 0..0 }
    }

    fn all(&self, stream: &Collection) -> Vec<Item> {
        self.read(stream, self.ranks(stream))
    }

    /// Returns the records without the prefix.
    fn read(&self, stream: &Collection, ranks: Range<usize>) -> Vec<Item> {
        let mut items = stream.index.range(ranks);
        for item in &mut items {
            item.key.advance(self.0.len().min(item.key.len()));
        }
        items
    }
}
