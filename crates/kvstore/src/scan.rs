//! Reads of keys. A scan merges its shards by key and stops at the first pair that doesn't fit. So all pairs
//! that it leaves out are above those that it returns, and a client can merge pages and continue. In each
//! shard, it reads only the returned pairs and one path from the root.
//!
//! A page also ends before the first key that a transaction is about to change, whether the key exists yet or
//! not. If this leaves no pairs, the scan waits, as a read of one key does. Its page may then be a single
//! pair.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use shardmaster::ids::ShardId;

use crate::btree::Value;
use crate::key::{first_after, has_prefix};
use crate::limits::KEY_BYTES_MAX;
use crate::query::{Answer, Pair, SCAN_BYTES_MAX, SCAN_PAIRS_MAX, ShardCursor, ShardPage, Ttl, WatchedKeys};
use crate::shard::Shard;
use crate::store::Store;

/// The value of a key.
pub(crate) fn get(store: &Store, shard: ShardId, key: &[u8]) -> Answer {
    match get_up_to(usize::MAX, store, shard, key) {
        Ok(answer) => answer,
        Err(_) => Answer::Invalid,
    }
}

/// The value of a key, or its size if that is above `bytes_max`.
pub(crate) fn get_up_to(
    bytes_max: usize,
    store: &Store,
    shard: ShardId,
    key: &[u8],
) -> Result<Answer, usize> {
    let found = match store.shard(shard) {
        Err(not_serving) => return Ok(not_serving.answer(shard)),
        Ok(found) => found.data().pairs.get(key),
    };
    match found.map(|value| value.as_bytes().len()) {
        Some(bytes) if bytes > bytes_max => Err(bytes),
        _ => Ok(Answer::Value(found.map(|value| (value.as_bytes().to_vec(), value.version())))),
    }
}

/// Reads the time until a key expires.
pub(crate) fn ttl(store: &Store, id: ShardId, key: &[u8]) -> Answer {
    let shard = match store.shard(id) {
        Ok(shard) => shard,
        Err(not_serving) => return not_serving.answer(id),
    };
    Answer::Ttl(match shard.data().pairs.get(key) {
        None => Ttl::Absent,
        Some(value) => ttl_ms(store, shard, value).map_or(Ttl::Never, Ttl::In),
    })
}

/// Time until a value expires, in ms. `None` if it doesn't.
pub(crate) fn ttl_ms(store: &Store, shard: &Shard, value: Value<'_>) -> Option<u64> {
    Some(value.deadline()?.saturating_sub(shard.time_ms(store.led_time.ms)))
}

/// The pages of a scan, and the time in ms until each of its keys expires that does.
type Scanned = (Vec<ShardPage>, Vec<(Vec<u8>, u64)>);

/// The next pairs of several shards. Returns another answer if the scan is refused.
pub(crate) fn scan(
    store: &Store,
    cursors: &[ShardCursor],
    prefix: &[u8],
    limit: u32,
    keys_only: bool,
) -> Result<Scanned, Answer> {
    let ids: BTreeSet<ShardId> = cursors.iter().map(|cursor| cursor.shard).collect();
    let longest = cursors.iter().filter_map(|c| c.after.as_ref()).map(Vec::len).max().unwrap_or(0);
    if ids.len() != cursors.len() || longest.max(prefix.len()) > KEY_BYTES_MAX {
        return Err(Answer::Invalid);
    }
    if let Some(answer) = ids.into_iter().find_map(|id| Some(store.shard(id).err()?.answer(id))) {
        return Err(answer);
    }
    let mut rest: Vec<_> = cursors
        .iter()
        .filter_map(|cursor| {
            Some(pairs_after(store.shard(cursor.shard).ok()?, prefix, cursor.after.as_deref()))
        })
        .collect();
    let mut pages: Vec<ShardPage> =
        cursors.iter().map(|c| ShardPage { shard: c.shard, pairs: Vec::new(), end: false }).collect();

    let locked = cursors.iter().filter_map(|cursor| {
        let (key, _) = written(store, cursor.shard, prefix, cursor.after.as_deref()).next()?;
        Some(key)
    });
    let locked = locked.min();

    // The next pair of each shard, lowest key first.
    let mut next: BinaryHeap<_> = rest
        .iter_mut()
        .enumerate()
        .filter_map(|(at, pairs)| pairs.next().map(|p| Reverse((p, at))))
        .collect();
    let mut room = Room::new(limit);
    let (mut last, mut ttls) = (None, Vec::new());
    while let Some(Reverse((pair, at))) = next.peek()
        && (last.is_none() || locked.is_none_or(|locked| pair.key < locked))
        && room.take(pair, keys_only)
    {
        let at = *at;
        last = Some(pair.key);
        pages[at].pairs.push(pair.to_pair(keys_only));
        if let Ok(shard) = store.shard(cursors[at].shard)
            && let Some(ttl_ms) = ttl_ms(store, shard, pair.value)
        {
            ttls.push((pair.key.to_vec(), ttl_ms));
        }
        next.pop();
        next.extend(rest[at].next().map(|pair| Reverse((pair, at))));
    }
    let unfinished: BTreeSet<usize> = next.iter().map(|Reverse((_, at))| *at).collect();
    for (at, page) in pages.iter_mut().enumerate() {
        // A locked key above the last pair may exist by the time the next page is read.
        let may_come =
            last.is_some_and(|last| written(store, page.shard, prefix, Some(last)).next().is_some());
        page.end = !unfinished.contains(&at) && !may_come;
    }
    Ok((pages, ttls))
}

/// The next pairs of one shard, with its revision.
pub(crate) fn state(store: &Store, id: ShardId, keys: &WatchedKeys, after: Option<&[u8]>) -> Answer {
    let shard = match store.shard(id) {
        Ok(shard) => shard,
        Err(not_serving) => return not_serving.answer(id),
    };
    let mut pairs = Vec::new();
    let mut room = Room::new(SCAN_PAIRS_MAX);
    let mut end = true;
    for found in pairs_after(shard, keys.bytes(), after).take_while(|found| keys.contains(found.key)) {
        end = room.take(&found, false);
        if !end {
            break;
        }
        pairs.push(found.to_pair(false));
    }
    Answer::State { revision: shard.data().revision, pairs, end }
}

/// The keys that transactions are about to change in the rest of a shard's scan, with their locks.
fn written<'a>(
    store: &'a Store,
    shard: ShardId,
    prefix: &'a [u8],
    after: Option<&'a [u8]>,
) -> impl Iterator<Item = (&'a [u8], u64)> {
    let shard = store.shard(shard).ok();
    shard.into_iter().flat_map(move |shard| shard.txns().locks().written(prefix, after))
}

/// Whether a scan has to wait, because its first pair, or a key before it, is locked. Only locks for which
/// `counts` returns `true` matter.
pub(crate) fn is_blocked(
    store: &Store,
    cursors: &[ShardCursor],
    prefix: &[u8],
    counts: impl Fn(ShardId, u64) -> bool,
) -> bool {
    let first_locked = |cursor: &ShardCursor| {
        let after = cursor.after.as_deref();
        let mut all = written(store, cursor.shard, prefix, after);
        all.find(|(_, lock)| counts(cursor.shard, *lock)).map(|(key, _)| key.to_vec())
    };
    // A scan with more cursors than there are shards is refused.
    let cursors = cursors.get(..usize::from(store.shard_count())).unwrap_or(cursors);
    let Some(locked) = cursors.iter().filter_map(first_locked).min() else { return false };
    let begins_before = |cursor: &ShardCursor| {
        let shard = store.shard(cursor.shard).ok();
        let mut pairs = shard.into_iter().flat_map(|s| pairs_after(s, prefix, cursor.after.as_deref()));
        pairs.next().is_some_and(|pair| pair.key < &locked[..])
    };
    !cursors.iter().any(begins_before)
}

/// The space left in a page.
struct Room {
    pairs: u32,
    bytes: usize,
    empty: bool,
}

impl Room {
    fn new(limit: u32) -> Room {
        Room { pairs: limit.min(SCAN_PAIRS_MAX), bytes: SCAN_BYTES_MAX, empty: true }
    }

    /// Takes the space for a pair, if there is enough. The first pair always fits.
    fn take(&mut self, pair: &Found<'_>, keys_only: bool) -> bool {
        let bytes = pair.key.len() + if keys_only { 0 } else { pair.value.as_bytes().len() };
        let fits = self.pairs > 0 && (self.empty || bytes <= self.bytes);
        if fits {
            self.pairs -= 1;
            self.bytes = self.bytes.saturating_sub(bytes);
            self.empty = false;
        }
        fits
    }
}

/// A pair found in a shard. Ordered by key.
struct Found<'a> {
    key: &'a [u8],
    value: Value<'a>,
}

impl Found<'_> {
    fn to_pair(&self, keys_only: bool) -> Pair {
        let value = if keys_only { Vec::new() } else { self.value.as_bytes().to_vec() };
        Pair { key: self.key.to_vec(), value, version: self.value.version() }
    }
}

impl PartialEq for Found<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Found<'_> {}

impl PartialOrd for Found<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Found<'_> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key.cmp(other.key)
    }
}

/// The pairs with a prefix after a given key, in key order.
fn pairs_after<'a>(
    shard: &'a Shard,
    prefix: &'a [u8],
    after: Option<&'a [u8]>,
) -> impl Iterator<Item = Found<'a>> {
    shard
        .data()
        .pairs
        .iter_from(first_after(prefix, after))
        .map(|(key, value)| Found { key, value })
        .take_while(move |found| has_prefix(found.key, prefix))
}
