//! Reads of keys. A scan merges its shards by key and stops at the first pair that doesn't fit. So all pairs
//! that it leaves out are above those that it returns, and a client can merge pages and continue. In each
//! shard, it reads only the returned pairs and one path from the root. It chooses all pairs before it copies any, so
//! it can tell cheaply whether its page is short (ADR 75).
//!
//! A page also ends before the first key that a transaction is about to change, whether the key exists yet or
//! not. If this leaves no pairs, the scan waits, as a read of one key does. Its page may then be a single
//! pair.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::convert::identity;

use shardmaster::ids::ShardId;

use crate::btree::{Value, first_keys};
use crate::key::{first_after, has_prefix};
use crate::limits::KEY_BYTES_MAX;
use crate::query::{
    Answer, Pair, Query, SCAN_BYTES_MAX, SCAN_PAIRS_MAX, SHORT_SCAN_BOUND_BYTES_MAX, SHORT_SCAN_BYTES_MAX,
    SHORT_SCAN_LOCKED_KEYS_MAX, SHORT_SCAN_PAIRS_MAX, SHORT_SCAN_SHARDS_MAX, ShardCursor, ShardPage,
    StatePage, Ttl, WatchedKeys,
};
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

/// The arguments of [`Query::Scan`] and [`Query::ScanTtls`].
#[derive(Clone, Copy)]
struct Scan<'a> {
    cursors: &'a [ShardCursor],
    prefix: &'a [u8],
    limit: u32,
    keys_only: bool,
    with_ttls: bool,
}

/// The pairs of a page, before they are copied. Shards are named by the position of their cursor.
struct Selection<'a> {
    shards: Vec<&'a Shard>,
    /// The pairs in key order, each with its shard.
    pairs: Vec<(usize, Found<'a>)>,
    /// The shards that have further pairs.
    unfinished: Vec<usize>,
}

/// Answers a scan with the next pairs of its shards.
pub(crate) fn scan(store: &Store, query: &Query) -> Answer {
    let Some(scan) = Scan::of(query) else { return Answer::Invalid };
    match scan.select(store) {
        Ok(selection) => scan.copy(store, &selection),
        Err(refusal) => refusal,
    }
}

/// The same answer as that of [`scan`], if the query is a scan with a short page.
pub(crate) fn scan_if_short(store: &Store, query: &Query) -> Option<Answer> {
    let scan = Scan::of(query).filter(|_| query.may_be_short_scan())?;
    if !have_few_locks(store, scan.cursors.iter().map(|cursor| cursor.shard)) {
        return None;
    }
    // A short page doesn't reach this limit, so it equals the page of any higher one.
    let limit = scan.limit.min(SHORT_SCAN_PAIRS_MAX + 1);
    let selection = match (Scan { limit, ..scan }).select(store) {
        Ok(selection) => selection,
        Err(refusal) => return Some(refusal),
    };
    let bytes: usize = selection.pairs.iter().map(|(_, pair)| pair.bytes(scan.keys_only)).sum();
    let is_short = selection.pairs.len() <= SHORT_SCAN_PAIRS_MAX as usize && bytes <= SHORT_SCAN_BYTES_MAX;
    is_short.then(|| scan.copy(store, &selection))
}

/// Whether a short scan can afford to visit all locked keys of these shards.
pub(crate) fn have_few_locks(store: &Store, shards: impl Iterator<Item = ShardId>) -> bool {
    let served = shards.filter_map(|id| store.shard(id).ok());
    store.is_idle()
        || served.map(|shard| shard.txns().locks().key_count()).sum::<usize>() <= SHORT_SCAN_LOCKED_KEYS_MAX
}

impl<'a> Scan<'a> {
    fn of(query: &'a Query) -> Option<Scan<'a>> {
        match *query {
            Query::Scan { ref shards, ref prefix, limit, keys_only } => {
                Some(Scan { cursors: shards, prefix, limit, keys_only, with_ttls: false })
            }
            Query::ScanTtls { ref shards, ref prefix, limit } => {
                Some(Scan { cursors: shards, prefix, limit, keys_only: false, with_ttls: true })
            }
            _ => None,
        }
    }

    /// The shard of each cursor. Returns another answer if the scan is refused, which names the lowest shard that isn't
    /// served.
    fn shards(&self, store: &'a Store) -> Result<Vec<&'a Shard>, Answer> {
        let ids = || self.cursors.iter().map(|cursor| cursor.shard);
        let are_distinct =
            ids().is_sorted_by(|a, b| a < b) || ids().collect::<BTreeSet<_>>().len() == self.cursors.len();
        let longest = self.cursors.iter().filter_map(|c| c.after.as_ref()).map(Vec::len).max().unwrap_or(0);
        if !are_distinct || longest.max(self.prefix.len()) > KEY_BYTES_MAX {
            return Err(Answer::Invalid);
        }
        let mut shards = Vec::with_capacity(self.cursors.len());
        let mut unserved = Vec::new();
        for id in ids() {
            match store.shard(id) {
                Ok(shard) => shards.push(shard),
                Err(not_serving) => unserved.push((id, not_serving)),
            }
        }
        match unserved.into_iter().min_by_key(|(id, _)| *id) {
            Some((id, not_serving)) => Err(not_serving.answer(id)),
            None => Ok(shards),
        }
    }

    /// Chooses the pairs of the page. Returns another answer if the scan is refused.
    fn select(&self, store: &'a Store) -> Result<Selection<'a>, Answer> {
        let shards = self.shards(store)?;
        let after = |at: usize| self.cursors[at].after.as_deref();
        let first_locked = |(at, shard): (usize, &&'a Shard)| written(shard, self.prefix, after(at)).next();
        let locked = with_locks(&shards).filter_map(first_locked).map(|(key, _)| key).min();

        let starts = shards.iter().enumerate();
        let starts: Vec<_> =
            starts.map(|(at, s)| (&s.data().pairs, first_after(self.prefix, after(at)))).collect();
        let firsts =
            first_keys(&starts).into_iter().map(|key| key.filter(|key| has_prefix(key, self.prefix)));
        let rest = |at: usize| pairs_after(shards[at], self.prefix, after(at));
        let Merged { pairs, mut unfinished, .. } =
            merge(firsts, rest, identity, locked, Room::new(self.limit, self.keys_only));
        // A locked key above the last pair may exist by the time the next page is read.
        if let Some((_, last)) = pairs.last() {
            let may_come = |shard| written(shard, self.prefix, Some(last.key)).next().is_some();
            unfinished.extend(with_locks(&shards).filter(|(_, shard)| may_come(shard)).map(|(at, _)| at));
        }
        Ok(Selection { shards, pairs, unfinished })
    }

    /// Copies the pairs into an answer.
    fn copy(&self, store: &Store, selection: &Selection<'_>) -> Answer {
        let empty = |cursor: &ShardCursor| ShardPage { shard: cursor.shard, pairs: Vec::new(), end: true };
        let mut pages: Vec<ShardPage> = self.cursors.iter().map(empty).collect();
        for (at, pair) in &selection.pairs {
            pages[*at].pairs.push(pair.to_pair(self.keys_only));
        }
        for at in &selection.unfinished {
            pages[*at].end = false;
        }
        if !self.with_ttls {
            return Answer::Page(pages);
        }
        let ttl = |(at, pair): &(usize, Found<'_>)| {
            ttl_ms(store, selection.shards[*at], pair.value).map(|ttl_ms| (pair.key.to_vec(), ttl_ms))
        };
        Answer::PageWithTtls { pages, ttls: selection.pairs.iter().filter_map(ttl).collect() }
    }
}

/// The first pairs of several shards. Shards are named by their position.
pub(crate) struct Merged<'a> {
    /// The pairs in order, each with its shard.
    pub(crate) pairs: Vec<(usize, Found<'a>)>,
    /// The shards that have further pairs.
    unfinished: Vec<usize>,
    /// Whether the next pair didn't fit.
    pub(crate) is_full: bool,
}

/// Merges the pairs of shards in the order of `rank`, until the page is full or reaches a locked key. `firsts` has the first
/// key of each shard. Most shards of a short listing have none, so `rest` makes an iterator only when that key is taken.
pub(crate) fn merge<'a, R: Ord + Copy, I: Iterator<Item = Found<'a>>>(
    firsts: impl Iterator<Item = Option<&'a [u8]>>,
    rest: impl Fn(usize) -> I,
    rank: impl Fn(&'a [u8]) -> R,
    locked: Option<&'a [u8]>,
    mut room: Room,
) -> Merged<'a> {
    let firsts = firsts.enumerate().filter_map(|(at, key)| Some(Reverse((rank(key?), at, None))));
    let mut next: BinaryHeap<_> = firsts.collect();
    let mut iterators = Vec::new();
    let mut pairs = Vec::new();
    let mut is_full = false;
    while let Some(&Reverse((place, at, iterator))) = next.peek()
        && (pairs.is_empty() || locked.is_none_or(|locked| place < rank(locked)))
    {
        let iterator = iterator.unwrap_or_else(|| {
            iterators.push(rest(at).peekable());
            iterators.len() - 1
        });
        let rest = &mut iterators[iterator];
        let Some(pair) = rest.next_if(|pair| room.take(pair)) else {
            is_full = true;
            break;
        };
        debug_assert!(rank(pair.key) == place, "both searches find the same key");
        pairs.push((at, pair));
        next.pop();
        next.extend(rest.peek().map(|pair| Reverse((rank(pair.key), at, Some(iterator)))));
    }
    Merged { pairs, unfinished: next.into_iter().map(|Reverse((_, at, _))| at).collect(), is_full }
}

/// The shards that have locks, with their positions.
fn with_locks<'a, 'b>(shards: &'b [&'a Shard]) -> impl Iterator<Item = (usize, &'b &'a Shard)> {
    shards.iter().enumerate().filter(|(_, shard)| !shard.txns().locks().is_empty())
}

/// The next pairs of one shard, with its revision.
pub(crate) fn state(store: &Store, id: ShardId, keys: &WatchedKeys, after: Option<&[u8]>) -> Answer {
    match store.shard(id) {
        Ok(shard) => {
            let StatePage { revision, pairs, end } =
                state_page(shard, keys, after, &mut Room::new(SCAN_PAIRS_MAX, false));
            Answer::State { revision, pairs, end }
        }
        Err(not_serving) => not_serving.answer(id),
    }
}

/// The next pairs of several shards, one after the other. They end before a shard that isn't served here.
pub(crate) fn states(store: &Store, ids: &[ShardId], keys: &WatchedKeys, after: Option<&[u8]>) -> Answer {
    states_within(Room::new(SCAN_PAIRS_MAX, false), store, ids, keys, after)
}

/// The same answer as that of [`states`] from the beginning, if all pairs of these shards fit into a short page.
pub(crate) fn states_if_short(store: &Store, ids: &[ShardId], keys: &WatchedKeys) -> Option<Answer> {
    if ids.len() > SHORT_SCAN_SHARDS_MAX || keys.bytes().len() > SHORT_SCAN_BOUND_BYTES_MAX {
        return None;
    }
    // Not even the first pair may exceed this room.
    let room =
        Room { pairs: SHORT_SCAN_PAIRS_MAX, bytes: SHORT_SCAN_BYTES_MAX, empty: false, keys_only: false };
    let answer = states_within(room, store, ids, keys, None);
    matches!(&answer, Answer::States(pages) if pages.get(ids.len() - 1).is_some_and(|last| last.end))
        .then_some(answer)
}

fn states_within(
    mut room: Room,
    store: &Store,
    ids: &[ShardId],
    keys: &WatchedKeys,
    mut after: Option<&[u8]>,
) -> Answer {
    if ids.is_empty() || ids.len() > usize::from(store.shard_count()) {
        return Answer::Invalid;
    }
    let mut pages = Vec::new();
    for id in ids {
        let page = match store.shard(*id) {
            Ok(shard) => state_page(shard, keys, after.take(), &mut room),
            Err(not_serving) if pages.is_empty() => return not_serving.answer(*id),
            Err(_) => break,
        };
        let end = page.end;
        // A reader continues after the last key of an incomplete page.
        if end || !page.pairs.is_empty() {
            pages.push(page);
        }
        if !end {
            break;
        }
    }
    Answer::States(pages)
}

fn state_page(shard: &Shard, keys: &WatchedKeys, after: Option<&[u8]>, room: &mut Room) -> StatePage {
    let mut pairs = Vec::new();
    let mut end = true;
    for found in pairs_after(shard, keys.bytes(), after).take_while(|found| keys.contains(found.key)) {
        end = room.take(&found);
        if !end {
            break;
        }
        pairs.push(found.to_pair(false));
    }
    StatePage { revision: shard.data().revision, pairs, end }
}

/// The keys that transactions are about to change in the rest of a shard's scan, with their locks.
fn written<'a>(
    shard: &'a Shard,
    prefix: &'a [u8],
    after: Option<&'a [u8]>,
) -> impl Iterator<Item = (&'a [u8], u64)> {
    shard.txns().locks().written(prefix, after)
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
        let mut all = written(store.shard(cursor.shard).ok()?, prefix, after);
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
pub(crate) struct Room {
    pairs: u32,
    bytes: usize,
    empty: bool,
    keys_only: bool,
}

impl Room {
    pub(crate) fn new(limit: u32, keys_only: bool) -> Room {
        Room { pairs: limit.min(SCAN_PAIRS_MAX), bytes: SCAN_BYTES_MAX, empty: true, keys_only }
    }

    /// Takes the space for a pair, if there is enough. The first pair always fits.
    fn take(&mut self, pair: &Found<'_>) -> bool {
        let bytes = pair.bytes(self.keys_only);
        let fits = self.pairs > 0 && (self.empty || bytes <= self.bytes);
        if fits {
            self.pairs -= 1;
            self.bytes = self.bytes.saturating_sub(bytes);
            self.empty = false;
        }
        fits
    }
}

/// A pair found in a shard.
pub(crate) struct Found<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: Value<'a>,
}

impl Found<'_> {
    /// The size that the pair takes in a page.
    pub(crate) fn bytes(&self, keys_only: bool) -> usize {
        self.key.len() + if keys_only { 0 } else { self.value.as_bytes().len() }
    }

    fn to_pair(&self, keys_only: bool) -> Pair {
        let value = if keys_only { Vec::new() } else { self.value.as_bytes().to_vec() };
        Pair { key: self.key.to_vec(), value, version: self.value.version() }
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
