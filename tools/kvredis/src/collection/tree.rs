//! A B+tree that counts its items, so that it finds them by key and by rank. A clone shares all nodes.
//!
//! No operation waits or fails. It skips a page that hasn't been read, and the pager records that page. The command then
//! runs again when all recorded pages have arrived. So a command with many elements needs one round trip for each level.
//!
//! In a frugal round, a removal makes no node larger, and doesn't read the leaves that it frees. Nodes also split later.

use std::mem;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use redis_layout::keys::Id;

use super::node::{Child, Item, NODE_BYTES_MAX, Node, separator};
use super::pager::Pager;

/// Maximum size of a node that a frugal round doesn't split. A tenant at its limit of keys has no room for a new page.
const FRUGAL_NODE_BYTES_MAX: usize = 2 * NODE_BYTES_MAX;

/// The place of a collection's pages.
pub(super) struct Home {
    pub(super) key: Vec<u8>,
    /// A random id, which never returns once the head has lost it.
    pub(super) id: Id,
    pub(super) pager: Arc<Mutex<Pager>>,
}

#[derive(Clone)]
pub(crate) struct Tree {
    pub(super) root: Arc<Node>,
    pub(super) pages: Pages,
}

#[derive(Clone, Copy)]
enum Target<'a> {
    Key(&'a [u8]),
    Rank(usize),
}

impl Tree {
    pub(super) fn new(home: Arc<Home>, root: Node) -> Tree {
        Tree { pages: Pages { home, freed: Vec::new(), changed_bytes: root.size() }, root: Arc::new(root) }
    }

    pub(crate) fn len(&self) -> usize {
        self.root.len()
    }

    pub(crate) fn has_pages(&self) -> bool {
        self.root.height() > 0
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.find(key).1
    }

    /// The number of lower keys.
    pub(crate) fn rank(&self, key: &[u8]) -> usize {
        self.find(key).0
    }

    /// The number of keys that aren't higher.
    pub(crate) fn rank_after(&self, key: &[u8]) -> usize {
        let (rank, value) = self.find(key);
        rank + usize::from(value.is_some())
    }

    pub(crate) fn range(&self, ranks: Range<usize>) -> Vec<Item> {
        let mut items = Vec::new();
        self.pages.collect(&self.root, &ranks, &mut items);
        items
    }

    /// Returns the earlier value.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) -> Option<Bytes> {
        self.add(Target::Key(&key.clone()), Item { key, value })
    }

    /// Adds an item without a key.
    pub(crate) fn insert(&mut self, rank: usize, value: Bytes) {
        self.add(Target::Rank(rank), Item { key: Bytes::new(), value });
    }

    /// Returns the value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Bytes> {
        let (rank, value) = self.find(key);
        self.remove_range(rank..rank + usize::from(value.is_some()));
        value
    }

    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        if ranks.is_empty() {
            return;
        }
        self.pages.home.pager.lock().has_drained = true;
        let root = Arc::make_mut(&mut self.root);
        self.pages.remove(root, &ranks);
        while !self.pages.is_frugal()
            && let Node::Branch(children) = root
            && let [only] = &mut children[..]
            && self.pages.large_key(only).is_none()
            && let Some(node) = self.pages.open(only).map(mem::take)
        {
            self.pages.freed.extend(only.page);
            *root = node;
        }
        if root.len() == 0 {
            *root = Node::default();
        }
    }

    /// The numbers of all its pages. It reads no leaf for that.
    pub(super) fn page_numbers(&self) -> Vec<u64> {
        let mut numbers = Vec::new();
        self.pages.list_below(&self.root, &mut numbers);
        numbers
    }

    /// Returns the same items in new pages.
    pub(super) fn copy_to(&self, home: Arc<Home>) -> Tree {
        let mut copy = self.clone();
        copy.pages.detach(Arc::make_mut(&mut copy.root));
        copy.pages.home = home;
        copy.pages.freed.clear();
        copy
    }

    fn find(&self, key: &[u8]) -> (usize, Option<Bytes>) {
        let mut node = self.root.clone();
        let mut rank = 0;
        loop {
            match &*node {
                Node::Leaf(items) => {
                    return match search(items, key) {
                        Ok(index) => (rank + index, Some(items[index].value.clone())),
                        Err(index) => (rank + index, None),
                    };
                }
                Node::Branch(children) => {
                    let (index, _) = descend(children, Target::Key(key));
                    rank += children[..index].iter().map(|child| child.len).sum::<usize>();
                    let Some(next) = self.pages.load(&children[index]) else { return (rank, None) };
                    node = next;
                }
            }
        }
    }

    fn add(&mut self, target: Target<'_>, item: Item) -> Option<Bytes> {
        let root = Arc::make_mut(&mut self.root);
        let old = self.pages.add(root, target, item);
        loop {
            let mut children = self.pages.split(root);
            if children.is_empty() && root.large_item().is_none() {
                return old;
            }
            children.insert(0, Child::new(Bytes::new(), mem::take(root)));
            *root = Node::Branch(children);
        }
    }
}

/// Reads and changes the nodes below a root.
#[derive(Clone)]
pub(super) struct Pages {
    pub(super) home: Arc<Home>,
    /// The numbers of the pages that the tree no longer has.
    pub(super) freed: Vec<u64>,
    /// The approximate size of the changed nodes.
    pub(super) changed_bytes: usize,
}

impl Pages {
    pub(super) fn is_frugal(&self) -> bool {
        self.home.pager.lock().is_frugal
    }

    fn split(&self, node: &mut Node) -> Vec<Child> {
        if self.is_frugal() && node.size() <= FRUGAL_NODE_BYTES_MAX { Vec::new() } else { node.split() }
    }

    fn load(&self, child: &Child) -> Option<Arc<Node>> {
        let Home { key, id, pager } = &*self.home;
        child.changed.clone().or_else(|| pager.lock().load(key, *id, child))
    }

    fn open<'a>(&mut self, child: &'a mut Child) -> Option<&'a mut Node> {
        if child.changed.is_none() {
            self.changed_bytes += child.changed.insert(self.load(child)?).size();
        }
        child.changed.as_mut().map(Arc::make_mut)
    }

    /// The key of a child's large item. Its page is written only once, whatever happens to its neighbors.
    fn large_key(&self, child: &Child) -> Option<Bytes> {
        Some(self.load(child)?.large_item()?.key.clone())
    }

    fn collect(&self, node: &Node, ranks: &Range<usize>, out: &mut Vec<Item>) {
        match node {
            Node::Leaf(items) => out.extend_from_slice(&items[overlap(ranks, 0, items.len())]),
            Node::Branch(children) => {
                for (index, part) in parts(children, ranks) {
                    if let Some(node) = self.load(&children[index]) {
                        self.collect(&node, &part, out);
                    }
                }
            }
        }
    }

    fn add(&mut self, node: &mut Node, target: Target<'_>, item: Item) -> Option<Bytes> {
        match node {
            Node::Leaf(items) => {
                self.changed_bytes += item.size();
                let position = match target {
                    Target::Key(key) => search(items, key),
                    Target::Rank(rank) => Err(rank.min(items.len())),
                };
                match position {
                    Ok(index) => {
                        self.changed_bytes -= items[index].size();
                        Some(mem::replace(&mut items[index], item).value)
                    }
                    Err(index) => {
                        items.insert(index, item);
                        None
                    }
                }
            }
            Node::Branch(children) => {
                let (index, target) = descend(children, target);
                if let Some(large) = self.large_key(&children[index])
                    && !matches!(target, Target::Key(key) if large == key)
                {
                    self.changed_bytes += item.size();
                    let is_before = matches!(target, Target::Rank(0)) || item.key < large;
                    let bound = if is_before {
                        mem::replace(&mut children[index].bound, separator(&item.key, &large))
                    } else {
                        separator(&large, &item.key)
                    };
                    children
                        .insert(index + usize::from(!is_before), Child::new(bound, Node::Leaf(vec![item])));
                    return None;
                }
                let node = self.open(&mut children[index])?;
                let old = self.add(node, target, item);
                let siblings = self.split(node);
                children[index].len = node.len();
                children.splice(index + 1..index + 1, siblings);
                old
            }
        }
    }

    fn remove(&mut self, node: &mut Node, ranks: &Range<usize>) {
        match node {
            Node::Leaf(items) => {
                let removed = items.drain(overlap(ranks, 0, items.len()));
                self.changed_bytes -= removed.map(|item| item.size()).sum::<usize>();
            }
            Node::Branch(children) => {
                let parts = parts(children, ranks);
                let is_frugal = self.is_frugal();
                for (index, part) in &parts {
                    let child = &mut children[*index];
                    if is_frugal && part.len() == child.len && child.changed.is_none() {
                        self.free_descendants(child);
                        child.len = 0;
                    } else if let Some(node) = self.open(child) {
                        self.remove(node, part);
                        child.len = node.len();
                    }
                }
                self.freed
                    .extend(children.extract_if(.., |child| child.len == 0).filter_map(|child| child.page));
                // A merge makes one page larger. The other one may be in another shard, where it makes no room for that.
                if is_frugal {
                    return;
                }
                // At most two of the changed children are left.
                let first = parts.first().map_or(0, |(index, _)| *index);
                for left in (first.saturating_sub(1)..first + 2).rev() {
                    self.merge(children, left);
                }
            }
        }
    }

    fn free_descendants(&mut self, child: &Child) {
        let mut freed = mem::take(&mut self.freed);
        self.list_descendants(child, &mut freed);
        self.freed = freed;
    }

    fn list_descendants(&self, child: &Child, numbers: &mut Vec<u64>) {
        if child.height > 0
            && let Some(node) = self.load(child)
        {
            self.list_below(&node, numbers);
        }
    }

    fn list_below(&self, node: &Node, numbers: &mut Vec<u64>) {
        let Node::Branch(children) = node else { return };
        for child in children {
            numbers.extend(child.page);
            self.list_descendants(child, numbers);
        }
    }

    /// Joins two siblings if one has become small, and both fit into a node with room to spare.
    fn merge(&mut self, children: &mut Vec<Child>, index: usize) {
        let Some([left, right]) = children.get_mut(index..index + 2) else { return };
        let is_small =
            |child: &Child| child.changed.as_ref().is_some_and(|node| node.size() < NODE_BYTES_MAX / 4);
        if (is_small(left) || is_small(right))
            && let (Some(first), Some(second)) = (self.load(left), self.load(right))
            && first.size() + right.bound.len() + second.size() <= NODE_BYTES_MAX * 7 / 8
            && let (Some(node), Some(rest)) = (self.open(left), self.open(right).map(mem::take))
        {
            node.append(right.bound.clone(), rest);
            left.len = node.len();
            self.freed.extend(children.remove(index + 1).page);
        }
    }

    fn detach(&mut self, node: &mut Node) {
        let Node::Branch(children) = node else { return };
        for child in children {
            if let Some(node) = self.open(child) {
                self.detach(node);
                child.page = None;
            }
        }
    }
}

fn search(items: &[Item], key: &[u8]) -> Result<usize, usize> {
    items.binary_search_by(|item| item.key[..].cmp(key))
}

/// Returns the index of the child with the target, and the target within that child.
fn descend<'a>(children: &[Child], target: Target<'a>) -> (usize, Target<'a>) {
    match target {
        Target::Key(key) => (children[1..].partition_point(|child| child.bound <= key), target),
        Target::Rank(mut rank) => {
            let mut index = 0;
            while index + 1 < children.len() && rank > children[index].len {
                rank -= children[index].len;
                index += 1;
            }
            (index, Target::Rank(rank))
        }
    }
}

/// Divides ranks among children. Returns the index of each affected child, with the ranks within it.
fn parts(children: &[Child], ranks: &Range<usize>) -> Vec<(usize, Range<usize>)> {
    let mut start = 0;
    let parts = children.iter().map(|child| {
        start += child.len;
        overlap(ranks, start - child.len, child.len)
    });
    parts.enumerate().filter(|(_, part)| !part.is_empty()).collect()
}

/// The ranks among the `len` items from `start` on, counted from there.
fn overlap(ranks: &Range<usize>, start: usize, len: usize) -> Range<usize> {
    let end = ranks.end.saturating_sub(start).min(len);
    ranks.start.saturating_sub(start).min(end)..end
}
