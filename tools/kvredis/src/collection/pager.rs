//! The pages that one round has read, and those that it still needs. It does no I/O itself.

use std::collections::{BTreeMap, HashMap};
use std::mem;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use redis_layout::keys::{Id, page_key};
use redis_layout::page;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::node::{Child, Item, Node};
use crate::cache::Cache;
use crate::limits::{ELEMENTS_MAX, PAGE_READ_BYTES_MAX, PAGE_READS_MAX};

/// Maximum memory of decoded nodes. Small elements need far more than in their pages.
const OVERHEAD_MAX: usize = 2 * ELEMENTS_MAX * size_of::<Item>();
/// Maximum size of a page in the cache.
const CACHED_BYTES_MAX: usize = 256 << 10;

/// Pages by the hash of their key and stamp. All users share it, because only a reader of a head learns its stamps.
pub(crate) type PageCache = Arc<Mutex<Cache<u128>>>;

pub(crate) struct Pager {
    cache: PageCache,
    /// By stamp.
    nodes: HashMap<u64, Arc<Node>>,
    /// The sizes of the pages, by the hashes of their keys.
    sizes: HashMap<u64, usize>,
    /// The children by the keys of their pages.
    missing: BTreeMap<Vec<u8>, Wanted>,
    /// The keys of the pages that commands have asked for.
    pub(crate) used: Vec<Vec<u8>>,
    /// Total size of the pages, and of the keys in `used`.
    pub(crate) bytes: usize,
    /// The memory of the decoded nodes besides `bytes`.
    pub(crate) overhead: usize,
    /// Whether the round is *frugal*: the store is full, so collections must not need room where they can avoid it.
    pub(crate) is_frugal: bool,
    /// Whether a command has removed or delivered elements. Only then can a frugal round need less room.
    pub(crate) has_drained: bool,
}

/// A parent's description of a missing page.
pub(crate) struct Wanted(Child);

impl Pager {
    pub(crate) fn new(cache: PageCache) -> Pager {
        Pager {
            cache,
            nodes: HashMap::new(),
            sizes: HashMap::new(),
            missing: BTreeMap::new(),
            used: Vec::new(),
            bytes: 0,
            overhead: 0,
            is_frugal: false,
            has_drained: false,
        }
    }

    /// Whether all results since [`Pager::take_missing`] are right.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing.is_empty() && !self.is_over_limit()
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.bytes > PAGE_READ_BYTES_MAX || self.used.len() > PAGE_READS_MAX || self.overhead > OVERHEAD_MAX
    }

    /// The stored size of a page that was read.
    pub(crate) fn size_of(&self, key: &[u8]) -> usize {
        self.sizes.get(&xxh3_64(key)).copied().unwrap_or(0)
    }

    /// The size of a page with its key if it was read, and otherwise 0.
    pub(crate) fn stored_bytes(&self, key: &[u8]) -> usize {
        self.sizes.get(&xxh3_64(key)).map_or(0, |bytes| key.len() + bytes)
    }

    pub(crate) fn take_missing(&mut self) -> BTreeMap<Vec<u8>, Wanted> {
        mem::take(&mut self.missing)
    }

    /// Returns whether the page is the wanted one.
    pub(crate) fn supply(&mut self, key: &[u8], wanted: &Wanted, page: Bytes) -> bool {
        self.remember(key, &page);
        self.decode(key, &wanted.0, page).is_some()
    }

    /// Offers a page to the cache.
    pub(crate) fn remember(&self, key: &[u8], page: &Bytes) {
        if let Ok(stamp) = (&page[..]).try_get_u64()
            && page.len() <= CACHED_BYTES_MAX
        {
            let _full = self.cache.lock().insert(xxh3_128_with_seed(key, stamp), page.clone());
        }
    }

    /// Returns the node of an unchanged child, or records that it is missing.
    pub(super) fn load(&mut self, head: &[u8], id: Id, child: &Child) -> Option<Arc<Node>> {
        if let Some(node) = self.nodes.get(&child.stamp).filter(|node| matches(node, child)) {
            return Some(node.clone());
        }
        let key = page_key(head, id, child.page?);
        if self.is_over_limit() || self.missing.contains_key(&key) {
            return None;
        }
        self.bytes += key.len();
        let cached = self.cache.lock().get(&xxh3_128_with_seed(&key, child.stamp));
        let node = cached.and_then(|page| self.decode(&key, child, page));
        if node.is_none() {
            self.missing.insert(key.clone(), Wanted(child.clone()));
        }
        self.used.push(key);
        node
    }

    fn decode(&mut self, key: &[u8], child: &Child, page: Bytes) -> Option<Arc<Node>> {
        self.bytes += page.len();
        self.sizes.insert(xxh3_64(key), page.len());
        let (_, mut page) = page::open(page).filter(|(stamp, _)| *stamp == child.stamp)?;
        let node = Arc::new(Node::decode(&mut page).filter(|node| page.is_empty() && matches(node, child))?);
        self.overhead += node.overhead();
        self.nodes.insert(child.stamp, node.clone());
        Some(node)
    }
}

/// Heights fall along every path, so damaged pages can't form a cycle.
fn matches(node: &Node, child: &Child) -> bool {
    node.height() == child.height && node.len() == child.len
}
