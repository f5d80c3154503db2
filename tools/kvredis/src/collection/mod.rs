//! Hashes, lists, sets, sorted sets and streams. Each is a `tree`. A sorted set has a second one, and so has a stream with
//! consumer `groups`.
//!
//! The collection's key holds its *head*, with the root nodes. Every other `node` is a *page* under a key of its own.
//! Every write changes the head, and each parent knows the stamps of its children. So a head determines all its pages, and
//! a commit needs to compare only the head. `docs/contributing/redis-format.md` describes the format.

pub(crate) mod groups;
mod node;
mod pager;
pub(crate) mod score;
mod spare;
#[cfg(test)]
mod tests;
mod tree;

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use redis_layout::head::{GROUPS_VERSION, STREAM_WITH_GROUPS};
use redis_layout::keys::{Format, Id, MARKER, page_key};
use redis_layout::{page, stage};

use crate::layout::{self, Kind};
use node::Node;
pub(crate) use node::{Item, separator};
pub(crate) use pager::{PageCache, Pager};
use redis_layout::encoding::{put_number, take_number};
pub(crate) use spare::CLAIM_BYTES;
use spare::Spare;
use tree::{Home, Tree};

/// Minimum number of removed items for which copying the others can be cheaper.
const REBUILD_ITEMS_MIN: usize = if cfg!(test) { 64 } else { 1024 };

pub(crate) const DAMAGED: &str =
    "ERR the collection is damaged: another program has changed its keys; DEL removes it";

/// The fields of a head before its root nodes.
pub(crate) struct Header {
    pub(crate) kind: Kind,
    id: Id,
    pub(crate) len: usize,
}

impl Header {
    /// Returns `None` for a string.
    pub(crate) fn take(stored: &mut Bytes) -> Result<Option<Header>, &'static str> {
        let kind = Kind::of(stored)?;
        if kind == Kind::String {
            return Ok(None);
        }
        stored.advance(layout::TAG_BYTES);
        let format = Format::of(stored.try_get_u8().map_err(|_| DAMAGED)?).ok_or(layout::UNKNOWN_FORMAT)?;
        let id = Id { number: stored.try_get_u64().map_err(|_| DAMAGED)?, format };
        let len = take_number(stored).and_then(|len| len.try_into().ok()).ok_or(DAMAGED)?;
        Ok(Some(Header { kind, id, len }))
    }
}

#[derive(Clone)]
pub(crate) struct Collection {
    pub(crate) kind: Kind,
    /// Fields and values, elements in their order, members and scores, or ids and entries.
    pub(crate) items: Tree,
    /// In a sorted set, its keys are a score and a member. In a stream, it has the consumer groups.
    pub(crate) index: Tree,
    /// The highest id that a stream has had.
    pub(crate) last_id: u128,
    /// A stream gets them with its first group. Until then, it is stored without them.
    pub(crate) counters: Option<Counters>,
    /// Set if the pages are still those of the collection with this key and id. The commit copies them.
    pub(crate) origin: Option<(Vec<u8>, Id)>,
    /// A number above those of all stored pages, or 0 if there are none.
    next_page: u64,
    spare: Spare,
    /// The pages of its earlier id, if a frugal round has moved it to a new one.
    discarded: Option<(Id, Vec<u64>)>,
}

/// The history of a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) entries_added: u64,
    /// The highest id that `XDEL` has removed.
    pub(crate) max_deleted_id: u128,
}

impl Counters {
    fn take(head: &mut Bytes) -> Result<Counters, &'static str> {
        if head.try_get_u8().map_err(|_| DAMAGED)? != GROUPS_VERSION {
            return Err(layout::UNKNOWN_FORMAT);
        }
        let entries_added = head.try_get_u64().map_err(|_| DAMAGED)?;
        Ok(Counters { entries_added, max_deleted_id: head.try_get_u128().map_err(|_| DAMAGED)? })
    }
}

/// The stored form of a collection's changes.
pub(crate) struct Encoded {
    pub(crate) head: Bytes,
    /// The changed pages with their keys.
    pub(crate) pages: Vec<(Vec<u8>, Bytes)>,
    /// Number of those pages that didn't exist before.
    pub(crate) new_pages: usize,
    /// The earlier numbers of the pages that a stage has moved.
    pub(crate) replaced: Vec<u64>,
}

impl Collection {
    pub(crate) fn new(key: Vec<u8>, kind: Kind, pager: Arc<Mutex<Pager>>) -> Collection {
        let id = Id::random(Format::Plain);
        let items = Tree::new(Arc::new(Home { key, id, pager }), Node::default());
        Collection {
            kind,
            index: items.clone(),
            items,
            last_id: 0,
            counters: None,
            origin: None,
            next_page: 0,
            spare: Spare::default(),
            discarded: None,
        }
    }

    pub(crate) fn decode(
        key: Vec<u8>,
        mut head: Bytes,
        pager: Arc<Mutex<Pager>>,
    ) -> Result<Collection, &'static str> {
        let head_bytes = head.len();
        let has_groups = head.get(MARKER.len()) == Some(&STREAM_WITH_GROUPS);
        let Header { kind, id, len } = Header::take(&mut head)?.ok_or(layout::WRONG_TYPE)?;
        let next_page = take_number(&mut head).filter(|number| *number < u64::MAX / 4).ok_or(DAMAGED)?;
        let last_id = if kind == Kind::Stream { head.try_get_u128().map_err(|_| DAMAGED)? } else { 0 };
        let counters = has_groups.then(|| Counters::take(&mut head)).transpose()?;
        let mut take_root = || Node::decode(&mut head).filter(|root| root.len() == len).ok_or(DAMAGED);
        let items = take_root()?;
        let mut index = match kind {
            Kind::SortedSet => take_root()?,
            _ if has_groups => Node::decode(&mut head).ok_or(DAMAGED)?,
            _ => Node::default(),
        };
        if !head.is_empty() {
            return Err(DAMAGED);
        }
        let spare = if has_groups { Spare::take(&mut index, head_bytes) } else { Spare::default() };
        // A head without pages may be an old copy, and a sweeper may be deleting the pages that its id had later.
        let has_pages = items.height() > 0 || index.height() > 0;
        let (id, next_page) = if has_pages { (id, next_page) } else { (Id::random(Format::Plain), 0) };
        let home = Arc::new(Home { key, id, pager });
        let items = Tree::new(home.clone(), items);
        let index = Tree::new(home, index);
        Ok(Collection {
            kind,
            items,
            index,
            last_id,
            counters,
            origin: None,
            next_page,
            spare,
            discarded: None,
        })
    }

    /// The id of the pages that a stored value needs. `None` if it needs none.
    pub(crate) fn id_of(key: &[u8], stored: Bytes, cache: &PageCache) -> Result<Option<Id>, &'static str> {
        if Kind::of(&stored)? == Kind::String {
            return Ok(None);
        }
        let collection =
            Collection::decode(key.to_vec(), stored, Arc::new(Mutex::new(Pager::new(cache.clone()))))?;
        Ok(collection.has_pages().then(|| collection.id()))
    }

    /// Overwrites the changed pages, so they must commit together with the head.
    pub(crate) fn encode(&self) -> Encoded {
        self.encode_with(PageWriter::new(self.key(), self.id(), self.next_page, false))
    }

    /// The id and the first page number for a stage.
    pub(crate) fn place_for_stage(&self) -> (Id, u64) {
        match self.next_page {
            0 => (Id::random(Format::Staged), 0),
            next_page => (self.id(), stage::segment_after(next_page)),
        }
    }

    /// Gives the changed pages new numbers, so that they can be written ahead of the head.
    pub(crate) fn encode_staged(&self, id: Id, first_page: u64) -> Encoded {
        self.encode_with(PageWriter::new(self.key(), id, first_page, true))
    }

    fn encode_with(&self, mut writer: PageWriter<'_>) -> Encoded {
        let first_new = writer.next_page;
        let mut roots = Vec::new();
        writer.encode(&self.items.root, &mut roots);
        let mut second_root = Vec::new();
        if self.kind == Kind::SortedSet || self.counters.is_some() {
            writer.encode(&self.index.root, &mut second_root);
        }
        let PageWriter { id, next_page, pages, replaced, .. } = writer;
        let mut head =
            if self.counters.is_some() { [MARKER, &[STREAM_WITH_GROUPS]].concat() } else { self.kind.tag() };
        head.put_u8(id.format as u8);
        head.put_u64(id.number);
        put_number(&mut head, self.len() as u64);
        put_number(&mut head, next_page);
        if self.kind == Kind::Stream {
            head.put_u128(self.last_id);
        }
        if let Some(Counters { entries_added, max_deleted_id }) = self.counters {
            head.put_u8(GROUPS_VERSION);
            head.put_u64(entries_added);
            head.put_u128(max_deleted_id);
        }
        head.extend(roots);
        if self.counters.is_some() {
            let freed = -self.growth_by(&pages) - head.len() as isize;
            second_root = self.spare.pad(second_root.into(), freed, self.is_frugal());
        }
        head.extend(second_root);
        Encoded { head: head.into(), pages, new_pages: (next_page - first_new) as usize, replaced }
    }

    /// The number of bytes that writing these pages adds to the store. It is negative if they shrink.
    pub(crate) fn growth_by(&self, pages: &[(Vec<u8>, Bytes)]) -> isize {
        let pager = self.home().pager.lock();
        pages
            .iter()
            .map(|(key, page)| (key.len() + page.len()) as isize - pager.stored_bytes(key) as isize)
            .sum()
    }

    pub(crate) fn id(&self) -> Id {
        self.home().id
    }

    pub(crate) fn has_pages(&self) -> bool {
        self.items.has_pages() || self.index.has_pages()
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.home().key
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn all(&self) -> Vec<Item> {
        self.items.range(0..self.len())
    }

    /// Whether no operation has skipped a page.
    pub(crate) fn is_complete(&self) -> bool {
        self.home().pager.lock().is_complete()
    }

    pub(crate) fn changed_bytes(&self) -> usize {
        self.items.pages.changed_bytes + self.index.pages.changed_bytes
    }

    /// The memory that the root nodes need besides the head.
    pub(crate) fn overhead(&self) -> usize {
        self.items.root.overhead() + self.index.root.overhead()
    }

    /// Returns the numbers of the pages that are garbage after the next write of the head.
    pub(crate) fn take_freed(&mut self) -> Vec<u64> {
        let freed = Vec::from_iter(self.items.pages.freed.drain(..).chain(self.index.pages.freed.drain(..)));
        if self.counters.is_some() {
            let Home { key, id, pager } = &*self.items.pages.home;
            let pager = pager.lock();
            let sizes = freed.iter().map(|number| pager.stored_bytes(&page_key(key, *id, *number)));
            self.spare.replaced_bytes += sizes.sum::<usize>();
        }
        freed
    }

    /// The same for the pages of an earlier id that the commit must delete, because it needs their room.
    pub(crate) fn take_discarded(&mut self) -> Option<(Id, Vec<u64>)> {
        self.discarded.take()
    }

    /// Lets a consumer of a stream use the spare bytes above `floor`, if the round is frugal.
    pub(crate) fn unlock_spare(&mut self, floor: usize) {
        self.home().pager.lock().has_drained = true;
        self.spare.unlock(floor);
    }

    /// Returns how many of the `wanted` records of this size a consumer may add. Only a frugal round allows fewer.
    pub(crate) fn grant_records(&mut self, wanted: usize, record_bytes: usize) -> usize {
        if self.is_frugal() { self.spare.grant(wanted, record_bytes) } else { wanted }
    }

    pub(crate) fn copy_to(&self, key: Vec<u8>) -> Collection {
        let empty = self.empty_at(key);
        let home = &empty.items.pages.home;
        Collection {
            items: self.items.copy_to(home.clone()),
            index: self.index.copy_to(home.clone()),
            ..empty
        }
    }

    /// Like [`Collection::copy_to`], but leaves the pages to the commit. This collection must be unchanged, and no command
    /// may open the copy.
    pub(crate) fn copy_lazily(&self, key: Vec<u8>) -> Collection {
        let home = Arc::new(Home { key, id: Id::random(Format::Staged), pager: self.home().pager.clone() });
        let mut copy = Collection { origin: Some((self.key().to_vec(), self.id())), ..self.clone() };
        copy.items.pages.home = home.clone();
        copy.index.pages.home = home;
        copy
    }

    /// A stream without stored counters counts as if it had never lost an entry.
    pub(crate) fn counters(&self) -> Counters {
        self.counters.unwrap_or(Counters { entries_added: self.len() as u64, max_deleted_id: 0 })
    }

    /// Adds or replaces an item with a key. Returns the earlier value.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) -> Option<Bytes> {
        let old = self.items.put(key.clone(), value.clone());
        if self.kind == Kind::SortedSet {
            if let Some(old) = &old {
                self.index.remove(&score::index_key(old, &key));
            }
            self.index.put(score::index_key(&value, &key), Bytes::new());
        }
        old
    }

    /// Returns whether the key existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let Some(value) = self.items.remove(key) else { return false };
        if self.kind == Kind::SortedSet {
            self.index.remove(&score::index_key(&value, key));
        }
        true
    }

    /// The rank and the score of a member of a sorted set.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.items.get(member)?;
        Some((self.index.rank(&score::index_key(&score, member)), score::decode(&score)))
    }

    /// The ranks of a sorted set follow its scores.
    pub(crate) fn range(&self, ranks: Range<usize>) -> Vec<Item> {
        if self.kind != Kind::SortedSet {
            return self.items.range(ranks);
        }
        let split = |Item { mut key, .. }| Item { value: key.split_to(key.len().min(size_of::<f64>())), key };
        self.index.range(ranks).into_iter().map(split).collect()
    }

    /// The ranges must ascend. If few items stay, they move to a new id, and the sweeper deletes the old pages.
    ///
    /// A frugal round moves only a sorted set, whose removed members may be in all its pages.
    pub(crate) fn remove_ranges<const N: usize>(&mut self, ranges: [Range<usize>; N]) {
        let removed: usize = ranges.iter().map(Range::len).sum();
        let of_groups = if self.kind == Kind::Stream { self.index.len() } else { 0 };
        let may_move = self.kind == Kind::SortedSet || !self.is_frugal();
        if may_move && removed >= REBUILD_ITEMS_MIN && removed >= (self.len() + of_groups) / 8 * 7 {
            return self.rebuild_without(&ranges);
        }
        for ranks in ranges.into_iter().rev() {
            if self.kind == Kind::SortedSet {
                for item in self.range(ranks.clone()) {
                    self.items.remove(&item.key);
                }
                self.index.remove_range(ranks);
            } else {
                self.items.remove_range(ranks);
            }
        }
    }

    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        self.remove_ranges([ranks]);
    }

    fn rebuild_without(&mut self, ranges: &[Range<usize>]) {
        self.home().pager.lock().has_drained = true;
        let mut rest = self.empty_at(self.key().to_vec());
        if self.is_frugal() {
            debug_assert!(self.discarded.is_none(), "a command saves its collection after a removal");
            rest.discarded =
                Some((self.id(), [self.items.page_numbers(), self.index.page_numbers()].concat()));
        }
        if self.kind == Kind::Stream {
            rest.index = self.index.copy_to(rest.items.pages.home.clone());
        }
        let starts = [0].into_iter().chain(ranges.iter().map(|ranks| ranks.end));
        let ends = ranges.iter().map(|ranks| ranks.start).chain([self.len()]);
        for item in starts.zip(ends).flat_map(|(start, end)| self.range(start..end)) {
            if self.kind == Kind::List {
                rest.items.insert(usize::MAX, item.value);
            } else {
                rest.put(item.key, item.value);
            }
        }
        *self = rest;
    }

    fn empty_at(&self, key: Vec<u8>) -> Collection {
        Collection {
            last_id: self.last_id,
            counters: self.counters,
            spare: self.spare,
            ..Collection::new(key, self.kind, self.home().pager.clone())
        }
    }

    fn is_frugal(&self) -> bool {
        self.items.pages.is_frugal()
    }

    fn home(&self) -> &Home {
        &self.items.pages.home
    }
}

struct PageWriter<'a> {
    head: &'a [u8],
    id: Id,
    next_page: u64,
    /// Whether changed pages get new numbers.
    moves_pages: bool,
    pages: Vec<(Vec<u8>, Bytes)>,
    replaced: Vec<u64>,
}

impl PageWriter<'_> {
    fn new(head: &[u8], id: Id, next_page: u64, moves_pages: bool) -> PageWriter<'_> {
        PageWriter { head, id, next_page, moves_pages, pages: Vec::new(), replaced: Vec::new() }
    }

    fn encode(&mut self, node: &Node, out: &mut Vec<u8>) {
        node.encode(out, &mut |number, child| self.save(number, child));
    }

    fn save(&mut self, mut number: Option<u64>, node: &Node) -> (u64, u64) {
        self.replaced.extend(number.take_if(|_| self.moves_pages));
        let number = number.unwrap_or(self.next_page);
        self.next_page = self.next_page.max(number.saturating_add(1));
        let mut encoded = Vec::new();
        self.encode(node, &mut encoded);
        let (page, stamp) = page::seal(&encoded);
        self.pages.push((page_key(self.head, self.id, number), page));
        (number, stamp)
    }
}
