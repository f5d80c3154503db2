//! Hashes, lists, sets, sorted sets and streams. Each is a `tree`, and a sorted set is two.
//!
//! The collection's key holds its *head*, with the root nodes. Every other `node` is a *page* under a key of its own.
//! Every write changes the head, and each parent knows the stamps of its children. So a head determines all its pages, and
//! a commit needs to compare only the head. `docs/reference/redis.md` describes the format.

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

use crate::encoding::{put_number, take_number};
use crate::layout::{self, Kind};
use node::Node;
pub(crate) use node::{Item, separator};
pub(crate) use pager::{PageCache, Pager};
use tree::{Home, Tree};

/// The version of a head and its pages.
const FORMAT: u8 = 1;
/// Minimum number of removed items for which copying the others can be cheaper.
const REBUILD_ITEMS_MIN: usize = if cfg!(test) { 64 } else { 1024 };

pub(crate) const DAMAGED: &str =
    "ERR the collection is damaged: another program has changed its keys; DEL removes it";

/// The fields of a head before its root nodes.
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) id: u64,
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
        if stored.try_get_u8().map_err(|_| DAMAGED)? != FORMAT {
            return Err(layout::UNKNOWN_FORMAT);
        }
        let id = stored.try_get_u64().map_err(|_| DAMAGED)?;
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
    next_page: u64,
}

impl Collection {
    pub(crate) fn new(key: Vec<u8>, kind: Kind, pager: Arc<Mutex<Pager>>) -> Collection {
        let id = rand::random_range(layout::RECEIPT_ID + 1..u64::MAX);
        let items = Tree::new(Arc::new(Home { key, id, pager }), Node::default());
        Collection { kind, by_score: items.clone(), items, last_id: 0, next_page: 0 }
    }

    pub(crate) fn decode(
        key: Vec<u8>,
        mut head: Bytes,
        pager: Arc<Mutex<Pager>>,
    ) -> Result<Collection, &'static str> {
        let Header { kind, id, len } = Header::take(&mut head)?.ok_or(layout::WRONG_TYPE)?;
        let home = Arc::new(Home { key, id, pager });
        let next_page = take_number(&mut head).filter(|number| *number < u64::MAX / 2).ok_or(DAMAGED)?;
        let last_id = if kind == Kind::Stream { head.try_get_u128().map_err(|_| DAMAGED)? } else { 0 };
        let mut take_root = || Node::decode(&mut head).filter(|root| root.len() == len).ok_or(DAMAGED);
        let items = Tree::new(home.clone(), take_root()?);
        let by_score = Tree::new(home, if kind == Kind::SortedSet { take_root()? } else { Node::default() });
        if head.is_empty() {
            Ok(Collection { kind, items, by_score, last_id, next_page })
        } else {
            Err(DAMAGED)
        }
    }

    /// Returns the head, and the changed pages with their keys.
    pub(crate) fn encode(&self) -> (Bytes, Vec<(Vec<u8>, Bytes)>) {
        let mut writer = PageWriter { home: self.home(), next_page: self.next_page, pages: Vec::new() };
        let mut roots = Vec::new();
        writer.encode(&self.items.root, &mut roots);
        if self.kind == Kind::SortedSet {
            writer.encode(&self.by_score.root, &mut roots);
        }
        let mut head = self.kind.tag();
        head.put_u8(FORMAT);
        head.put_u64(self.home().id);
        put_number(&mut head, self.len() as u64);
        put_number(&mut head, writer.next_page);
        if self.kind == Kind::Stream {
            head.put_u128(self.last_id);
        }
        head.extend(roots);
        (head.into(), writer.pages)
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

    /// Returns the keys of the pages that must be deleted with the next write of the head.
    pub(crate) fn take_freed(&mut self) -> Vec<Vec<u8>> {
        let home = self.items.pages.home.clone();
        let numbers = self.items.pages.freed.drain(..).chain(self.by_score.pages.freed.drain(..));
        numbers.map(|number| layout::page_key(&home.key, home.id, number)).collect()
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
    home: &'a Home,
    next_page: u64,
    pages: Vec<(Vec<u8>, Bytes)>,
}

impl PageWriter<'_> {
    fn encode(&mut self, node: &Node, out: &mut Vec<u8>) {
        node.encode(out, &mut |number, child| self.save(number, child));
    }

    fn save(&mut self, number: Option<u64>, node: &Node) -> (u64, u64) {
        let number = number.unwrap_or(self.next_page);
        self.next_page = self.next_page.max(number.saturating_add(1));
        let stamp: u64 = rand::random();
        let mut page = stamp.to_be_bytes().to_vec();
        self.encode(node, &mut page);
        self.pages
            .push((layout::page_key(&self.home.key, self.home.id, number), page.into_boxed_slice().into()));
        (number, stamp)
    }
}
