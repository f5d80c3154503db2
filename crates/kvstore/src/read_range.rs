//! Answers the queries about ranges: a page or a count, of the present state or of a pin, and whether something has changed.
//!
//! A page ends and waits at locks like that of a [scan](crate::scan). A count waits like a read of
//! [several keys](crate::read_keys).

use std::cmp::Reverse;
use std::convert::identity;
use std::ops::Bound;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::btree::{Pairs, Value, first_keys};
use crate::pins::PinId;
use crate::query::{
    Answer, ChangeQuery, Entry, PageEnd, PageOptions, PinAnswer, RangeAnswer, RangeQuery, SCAN_PAIRS_MAX,
    SHORT_SCAN_BYTES_MAX, SHORT_SCAN_PAIRS_MAX, Source, Subject,
};
use crate::range::{KeyRange, Order};
use crate::read_keys::Writers;
use crate::scan::{Found, Merged, Room, have_few_locks, merge};
use crate::shard::Shard;
use crate::store::Store;

/// The pairs of one shard, with its shard time in ms.
type Part<'a> = (&'a Pairs, u64);

/// The answer to a query.
pub(crate) fn read(store: &Store, query: &RangeQuery) -> Answer {
    read_if(store, query, |_| true).unwrap_or(Answer::Invalid)
}

/// The same answer as that of [`read`], if it is short (ADR 75).
pub(crate) fn read_if_short(store: &Store, query: &RangeQuery) -> Option<Answer> {
    let options = query.page.filter(|_| have_few_locks(store, query.source.shards().iter().copied()))?;
    // A short page doesn't reach this limit, so it equals the page of any higher one.
    let limit = options.limit.min(u64::from(SHORT_SCAN_PAIRS_MAX) + 1);
    let limited = RangeQuery { page: Some(PageOptions { limit, ..options }), ..query.clone() };
    read_if(store, &limited, |merged| {
        let bytes: usize = merged.pairs.iter().map(|(_, pair)| pair.bytes(options.keys_only)).sum();
        merged.pairs.len() <= SHORT_SCAN_PAIRS_MAX as usize && bytes <= SHORT_SCAN_BYTES_MAX
    })
}

/// Answers a query, unless its page doesn't pass a test before it is copied.
fn read_if(store: &Store, query: &RangeQuery, fits: impl Fn(&Merged<'_>) -> bool) -> Option<Answer> {
    if let Source::Pin { id, user } = query.source {
        let Some(pinned) = store.pins.get(id) else {
            return Some(Answer::Pin(if store.pins.is_full(user) {
                PinAnswer::Full
            } else {
                PinAnswer::Gone
            }));
        };
        if !pinned.range.includes(&query.range) {
            return Some(Answer::Invalid);
        }
        let parts: Vec<Part<'_>> =
            pinned.shards.values().map(|(pairs, time_ms)| (&**pairs, *time_ms)).collect();
        return Some(Answer::Pin(PinAnswer::Found {
            answer: answer_from(&parts, query, None, fits)?,
            shards: u16::try_from(parts.len()).unwrap_or(u16::MAX),
            kept_ms: pinned.until.0.saturating_sub(store.log_time.0),
        }));
    }
    if !query.source.shards().is_sorted_by(|a, b| a < b) {
        return Some(Answer::Invalid);
    }
    let shards = match served(store, query.source.shards().iter().copied()) {
        Ok(shards) => shards,
        Err(refusal) => return Some(refusal),
    };
    let order = query.page.map_or(Order::Ascending, |options| options.order);
    let locked = first_written(&shards, &query.range, order, |_, _| true);
    let parts: Vec<Part<'_>> =
        shards.iter().map(|shard| (&shard.data().pairs, shard.time_ms(store.led_time.ms))).collect();
    let mut answer = answer_from(&parts, query, locked, fits)?;
    if matches!(query.source, Source::ShardsWithRevisions(_)) {
        answer.revisions = shards.iter().map(|shard| shard.data().revision).collect();
    }
    Some(Answer::Range(answer))
}

/// The copies of these shards, or the refusal for the first one that isn't served.
fn served(store: &Store, ids: impl Iterator<Item = ShardId>) -> Result<Vec<&Shard>, Answer> {
    ids.map(|id| store.shard(id).map_err(|not_serving| not_serving.answer(id))).collect()
}

/// Reads a page or a count. `locked` is the first key of the range that a transaction is about to change.
fn answer_from<'a>(
    parts: &[Part<'a>],
    query: &'a RangeQuery,
    locked: Option<&'a [u8]>,
    fits: impl Fn(&Merged<'_>) -> bool,
) -> Option<RangeAnswer> {
    let Some(options) = query.page else {
        let count = parts.iter().map(|(pairs, _)| pairs.count(&query.range)).sum();
        return Some(RangeAnswer { count, is_locked: locked.is_some(), ..RangeAnswer::default() });
    };
    let merged = Some(select(parts, &query.range, options, locked)).filter(fits)?;
    let last = merged.pairs.last().map(|(_, pair)| pair.key);
    let is_locked =
        locked.is_some_and(|locked| last.is_none_or(|last| options.order.compare(locked, last).is_le()));
    // A locked key beyond the last pair may exist by the time the next page is read.
    let end = match last {
        Some(_) if merged.is_full => PageEnd::Full,
        Some(_) if locked.is_some() => PageEnd::Lock,
        Some(_) | None => PageEnd::Range,
    };
    let entry = |(at, found): &(usize, Found<'_>)| Entry {
        key: found.key.to_vec(),
        value: if options.keys_only { Vec::new() } else { found.value.as_bytes().to_vec() },
        version: found.value.version(),
        ttl_ms: found
            .value
            .deadline()
            .filter(|_| options.with_ttls)
            .map(|it| it.saturating_sub(parts[*at].1)),
    };
    Some(RangeAnswer {
        entries: merged.pairs.iter().map(entry).collect(),
        end,
        is_locked,
        ..RangeAnswer::default()
    })
}

/// Chooses the pairs of a page.
fn select<'a>(
    parts: &[Part<'a>],
    range: &'a KeyRange,
    options: PageOptions,
    locked: Option<&'a [u8]>,
) -> Merged<'a> {
    let room = Room::new(u32::try_from(options.limit.max(1)).unwrap_or(u32::MAX), options.keys_only);
    let found = |(key, value)| Found { key, value };
    match options.order {
        Order::Ascending => {
            let starts: Vec<_> =
                parts.iter().map(|(pairs, _)| (*pairs, Bound::Included(&range.start[..]))).collect();
            let firsts = first_keys(&starts).into_iter().map(|key| key.filter(|key| range.ends_above(key)));
            merge(firsts, |at| ascending(parts[at].0, range).map(found), identity, locked, room)
        }
        Order::Descending => {
            let firsts = parts.iter().map(|(pairs, _)| pairs.descending(range).next().map(|(key, _)| key));
            merge(firsts, |at| parts[at].0.descending(range).map(found), Reverse, locked, room)
        }
    }
}

fn ascending<'a>(pairs: &'a Pairs, range: &'a KeyRange) -> impl Iterator<Item = (&'a [u8], Value<'a>)> {
    pairs.iter_from(Bound::Included(&range.start)).take_while(|(key, _)| range.ends_above(key))
}

/// The first key of a range that a transaction is about to change. Only locks for which `counts` returns `true` matter.
fn first_written<'a>(
    shards: &[&'a Shard],
    range: &'a KeyRange,
    order: Order,
    counts: impl Fn(ShardId, u64) -> bool,
) -> Option<&'a [u8]> {
    let busy = shards.iter().filter(|shard| !shard.txns().locks().is_empty());
    let firsts = busy.filter_map(|shard| {
        let mut written =
            shard.txns().locks().written_in(range).filter(|(_, lock)| counts(shard.id(), *lock));
        if order == Order::Ascending { written.next() } else { written.last() }
    });
    firsts.map(|(key, _)| key).min_by(|a, b| order.compare(a, b))
}

/// Whether a query has to wait for a lock. `waits_already` says that it began before the last batch.
pub(crate) fn is_blocked(store: &Store, query: &RangeQuery, waits_already: bool) -> bool {
    if let Source::Pin { id, .. } = query.source {
        return is_being_pinned(store, id);
    }
    let Ok(shards) = served(store, query.source.shards().iter().copied()) else { return false };
    let Some(options) = query.page else {
        let locks = shards.iter().flat_map(|shard| {
            shard.txns().locks().written_in(&query.range).map(|(_, lock)| (shard.id(), lock))
        });
        return Writers::of(store, locks).blocks(waits_already);
    };
    let counts = |shard, lock| !waits_already || !store.last_batch.has_granted(shard, lock);
    let Some(locked) = first_written(&shards, &query.range, options.order, counts) else { return false };
    let before_lock = match options.order {
        Order::Ascending => query.range.clone().before(locked),
        Order::Descending => query.range.clone().after(locked),
    };
    shards.iter().all(|shard| ascending(&shard.data().pairs, &before_lock).next().is_none())
}

/// Whether a shard still waits for the decision that makes its part of a pin.
fn is_being_pinned(store: &Store, id: PinId) -> bool {
    let mut busy = store.busy().filter_map(|shard| store.shard(shard).ok());
    busy.any(|shard| shard.txns().locks().pins().any(|(.., pin)| pin.id == id))
}

/// Answers a [`ChangeQuery`].
///
/// A transaction that is decided but not installed here still holds its lock. So data without a lock, a higher version or a
/// removal was current at every moment since it was read (P7).
pub(crate) fn check(store: &Store, query: &ChangeQuery) -> Answer {
    let shards = match served(store, query.revisions.iter().map(|(id, _)| *id)) {
        Ok(shards) => shards,
        Err(refusal) => return refusal,
    };
    let mut read = shards.iter().copied().zip(query.revisions.iter().map(|(_, revision)| *revision));
    let has_changed = match &query.subject {
        Subject::Keys(keys) if keys.len() != shards.len() => return Answer::Invalid,
        Subject::Pairs(_) | Subject::Count(..) if !shards.is_sorted_by(|a, b| a.id() < b.id()) => {
            return Answer::Invalid;
        }
        // The revision is from a later state or from another history, such as the one before a failover.
        _ if read.clone().any(|(shard, revision)| shard.data().revision < revision) => true,
        Subject::Keys(keys) => {
            read.zip(keys).any(|((shard, revision), key)| has_key_changed(shard, revision, key))
        }
        Subject::Pairs(range) => {
            let mut pairs_left = SCAN_PAIRS_MAX;
            read.any(|(shard, revision)| {
                may_shrink(shard, revision, range)
                    || has_later_version(shard, revision, range, &mut pairs_left)
            })
        }
        // Without a removal, the same count means that no key was added.
        Subject::Count(range, count) => {
            read.any(|(shard, revision)| may_shrink(shard, revision, range))
                || shards.iter().map(|shard| shard.data().pairs.count(range)).sum::<u64>() != *count
        }
    };
    Answer::Changed(has_changed)
}

fn has_key_changed(shard: &Shard, revision: u64, key: &[u8]) -> bool {
    let is_newer = match shard.data().pairs.get(key) {
        Some(value) => value.version() > revision,
        None => shard.data().removals.may_have(key, revision),
    };
    is_newer || (shard.txns().locks().writer(key).is_some() && !mutants::is_on(Mutant::WritersIgnored))
}

/// Whether a key of the range may have been removed after a revision, or a transaction is about to change one.
fn may_shrink(shard: &Shard, revision: u64, range: &KeyRange) -> bool {
    shard.data().removals.may_overlap(range, revision)
        || (shard.txns().locks().written_in(range).next().is_some()
            && !mutants::is_on(Mutant::WritersIgnored))
}

fn has_later_version(shard: &Shard, revision: u64, range: &KeyRange, pairs_left: &mut u32) -> bool {
    // Most shards have had no write at all.
    shard.data().revision != revision
        && ascending(&shard.data().pairs, range).any(|(_, value)| {
            let Some(left) = pairs_left.checked_sub(1) else { return true };
            *pairs_left = left;
            value.version() > revision
        })
}
