//! Hashes, lists, sets, sorted sets and streams. Each is a `tree`, and a sorted set is two.
//!
//! The collection's key holds its *head*, with the root nodes. Every other `node` is a *page* under a key of its own.
//! Every write changes the head, and each parent knows the stamps of its children. So a head determines all its pages, and
//! a commit needs to compare only the head. `docs/contributing/redis-format.md` describes the format.

mod node;
mod pager;
pub(crate) mod score;
#[cfg(test)]
mod tests;
mod tree;

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use redis_layout::keys::{Format, Id, page_key};
use redis_layout::{page, stage};

use crate::layout::{self, Kind};
use node::Node;
pub(crate) use node::{Item, separator};
pub(crate) use pager::{PageCache, Pager};
use redis_layout::encoding::{put_number, take_number};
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
    /// Only for a sorted set. Its keys are a score and a member.
    pub(crate) by_score: Tree,
    /// The highest id that a stream has had.
    pub(crate) last_id: u128,
    /// It is above the numbers of all stored pages, and 0 if there are none.
    next_page: u64,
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
        Collection { kind, by_score: items.clone(), items, last_id: 0, next_page: 0 }
    }

    pub(crate) fn decode(
        key: Vec<u8>,
        mut head: Bytes,
        pager: Arc<Mutex<Pager>>,
    ) -> Result<Collection, &'static str> {
        let Header { kind, id, len } = Header::take(&mut head)?.ok_or(layout::WRONG_TYPE)?;
        let next_page = take_number(&mut head).filter(|number| *number < u64::MAX / 4).ok_or(DAMAGED)?;
        let last_id = if kind == Kind::Stream { head.try_get_u128().map_err(|_| DAMAGED)? } else { 0 };
        let mut take_root = || Node::decode(&mut head).filter(|root| root.len() == len).ok_or(DAMAGED);
        let items = take_root()?;
        let by_score = if kind == Kind::SortedSet { take_root()? } else { Node::default() };
        if !head.is_empty() {
            return Err(DAMAGED);
        }
        // A head without pages may be an old copy, and a sweeper may be deleting the pages that its id had later.
        let has_pages = items.height() > 0 || by_score.height() > 0;
        let (id, next_page) = if has_pages { (id, next_page) } else { (Id::random(Format::Plain), 0) };
        let home = Arc::new(Home { key, id, pager });
        let (items, by_score) = (Tree::new(home.clone(), items), Tree::new(home, by_score));
        Ok(Collection { kind, items, by_score, last_id, next_page })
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
        if self.kind == Kind::SortedSet {
            writer.encode(&self.by_score.root, &mut roots);
        }
        let PageWriter { id, next_page, pages, replaced, .. } = writer;
        let mut head = self.kind.tag();
        head.put_u8(id.format as u8);
        head.put_u64(id.number);
        put_number(&mut head, self.len() as u64);
        put_number(&mut head, next_page);
        if self.kind == Kind::Stream {
            head.put_u128(self.last_id);
        }
        head.extend(roots);
        Encoded { head: head.into(), pages, new_pages: (next_page - first_new) as usize, replaced }
    }

    pub(crate) fn id(&self) -> Id {
        self.home().id
    }

    pub(crate) fn has_pages(&self) -> bool {
        self.items.has_pages() || self.by_score.has_pages()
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
        self.items.pages.changed_bytes + self.by_score.pages.changed_bytes
    }

    /// The memory that the root nodes need besides the head.
    pub(crate) fn overhead(&self) -> usize {
        self.items.root.overhead() + self.by_score.root.overhead()
    }

    /// Returns the numbers of the pages that are garbage after the next write of the head.
    pub(crate) fn take_freed(&mut self) -> Vec<u64> {
        self.items.pages.freed.drain(..).chain(self.by_score.pages.freed.drain(..)).collect()
    }

    pub(crate) fn copy_to(&self, key: Vec<u8>) -> Collection {
        let empty = self.empty_at(key);
        let home = &empty.items.pages.home;
        Collection {
            items: self.items.copy_to(home.clone()),
            by_score: self.by_score.copy_to(home.clone()),
            ..empty
        }
    }

    /// Adds or replaces an item with a key. Returns the earlier value.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) -> Option<Bytes> {
        let old = self.items.put(key.clone(), value.clone());
        if self.kind == Kind::SortedSet {
            if let Some(old) = &old {
                self.by_score.remove(&score::index_key(old, &key));
            }
            self.by_score.put(score::index_key(&value, &key), Bytes::new());
        }
        old
    }

    /// Returns whether the key existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let Some(value) = self.items.remove(key) else { return false };
        if self.kind == Kind::SortedSet {
            self.by_score.remove(&score::index_key(&value, key));
        }
        true
    }

    /// The rank and the score of a member of a sorted set.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.items.get(member)?;
        Some((self.by_score.rank(&score::index_key(&score, member)), score::decode(&score)))
    }

    /// The ranks of a sorted set follow its scores.
    pub(crate) fn range(&self, ranks: Range<usize>) -> Vec<Item> {
        if self.kind != Kind::SortedSet {
            return self.items.range(ranks);
        }
        let split = |Item { mut key, .. }| Item { value: key.split_to(key.len().min(size_of::<f64>())), key };
        self.by_score.range(ranks).into_iter().map(split).collect()
    }

    /// The ranges must ascend. If few items stay, they move to a new id, and the sweeper deletes the old pages.
    pub(crate) fn remove_ranges<const N: usize>(&mut self, ranges: [Range<usize>; N]) {
        let removed: usize = ranges.iter().map(Range::len).sum();
        if removed >= REBUILD_ITEMS_MIN && removed >= self.len() / 8 * 7 {
            return self.rebuild_without(&ranges);
        }
        for ranks in ranges.into_iter().rev() {
            if self.kind == Kind::SortedSet {
                for item in self.range(ranks.clone()) {
                    self.items.remove(&item.key);
                }
                self.by_score.remove_range(ranks);
            } else {
                self.items.remove_range(ranks);
            }
        }
    }

    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        self.remove_ranges([ranks]);
    }

    fn rebuild_without(&mut self, ranges: &[Range<usize>]) {
        let mut rest = self.empty_at(self.key().to_vec());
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
        Collection { last_id: self.last_id, ..Collection::new(key, self.kind, self.home().pager.clone()) }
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
