//! Removes expired keys.
//!
//! A key is there until a batch removes it (P12). Reads, compares and transactions don't look at deadlines, so
//! all replicas and all readers agree on whether a key exists. A batch first advances led time, then executes
//! its requests, and then removes what has expired. So a key that is renewed in time stays, even if the renewal
//! had to wait for the disk.
//!
//! The shard with the earliest deadline comes first, and its keys go in key order. This doesn't depend on how the pairs
//! are laid out in memory, which differs after a restart (P5).

use std::collections::BTreeSet;

use paxos::mutants::{self, Mutant};
use paxos::rsm::work::LARGE_VALUE_BYTES;
use shardmaster::ids::ShardId;

use crate::limits::EXPIRED_MAX;
use crate::query::ExpiringKey;
use crate::shard::Shard;
use crate::store::Store;

/// Delay before the leader's next empty batch if expired keys can't be removed yet, in ms.
const RETRY_MS: u64 = 100;
/// Maximum number of overdue keys that one unlock removes. `apply` uses it, so it is the same in all releases.
const OVERDUE_MAX: usize = 16;
/// Maximum number of keys in a sample, and maximum size of a value in it.
const SAMPLE_KEYS: usize = 8;
const SAMPLE_VALUE_BYTES: usize = 128;

/// Removes keys that have expired, at most [`EXPIRED_MAX`].
pub(crate) fn remove_expired(store: &mut Store) {
    remove_in_all_shards(store, EXPIRED_MAX);
}

/// Removes one more expired key for each deadline that the batch has set, so that the removal keeps pace with any load.
pub(crate) fn keep_pace(store: &mut Store) {
    if store.last_batch.deadlines() > 0 && !store.rules().expires_at_fixed_pace() {
        remove_in_all_shards(store, store.last_batch.deadlines());
    }
}

fn remove_in_all_shards(store: &mut Store, max: usize) {
    let led_ms = store.led_time.ms;
    let mut shards = store.with_expired_keys();
    if store.rules().expires_at_fixed_pace() {
        shards.sort_unstable();
    }
    let mut left = max;
    for shard in shards {
        left = left.saturating_sub(remove(store, shard, led_ms, left));
        if left == 0 {
            return;
        }
    }
}

/// Removes keys that the previous batch would have removed if they hadn't been locked.
pub(crate) fn remove_overdue(store: &mut Store, shard: ShardId, led_ms_before: u64) {
    if store.next_expiry().is_some_and(|at| at <= led_ms_before) {
        remove(store, shard, led_ms_before, OVERDUE_MAX);
    }
}

/// Removes at most `max` keys of a shard that had expired at a led time. Returns their number. A large value takes
/// long to remove, so it counts as several keys.
fn remove(store: &mut Store, shard: ShardId, led_ms: u64, max: usize) -> usize {
    let counts_sizes = store.large_values() > 0 && !store.rules().ignores_large_values();
    let removed = store.open(shard, |open| {
        let keys = removable(open.shard(), led_ms, max);
        let mut removed = 0;
        for key in &keys {
            if removed >= max || !open.has_room(1) {
                break;
            }
            if counts_sizes && let Some(value) = open.shard().data().pairs.get(key) {
                removed += value.as_bytes().len() / LARGE_VALUE_BYTES as usize;
            }
            open.remove_expired(key);
            removed += 1;
        }
        removed
    });
    removed.unwrap_or(0)
}

/// The first expired keys of a shard, at most `max`. Locked keys stay until their transaction has ended: it may
/// have read them, and would otherwise be decided on a state that never was.
fn removable(shard: &Shard, led_ms: u64, max: usize) -> Vec<Vec<u8>> {
    let locks = shard.txns().locks();
    let may_go = |key: &[u8]| {
        !locks.blocks_write(key)
            || mutants::is_on(Mutant::LockedKeysExpire)
            || (mutants::is_on(Mutant::LockedRangeExpires)
                && locks.holders_of(key).all(|lock| lock.single_keys().is_empty()))
    };
    shard.data().pairs.expired(shard.time_ms(led_ms), max, may_go)
}

/// When the leader must propose the next batch, in ms after the last one.
pub(crate) fn wakes_in_ms(store: &Store) -> Option<u64> {
    let led_ms = store.led_time.ms;
    let left = store.next_expiry()?.saturating_sub(led_ms);
    let can_remove = || {
        store.with_expired_keys().into_iter().any(|id| {
            let has_room = store.shard_state(id).is_some_and(|state| state.has_room());
            has_room && store.shard(id).is_ok_and(|shard| !removable(shard, led_ms, 1).is_empty())
        })
    };
    Some(if left > 0 || can_remove() { left } else { RETRY_MS })
}

/// A few keys that expire, beginning with the next one. No index orders keys by deadline, so the others are those
/// that are quick to find.
pub(crate) fn sample(store: &Store) -> Vec<ExpiringKey> {
    let mut found = BTreeSet::new();
    for shard in store.with_expiring_keys().take(SAMPLE_KEYS).filter_map(|id| store.shard(id).ok()) {
        let pairs = &shard.data().pairs;
        let now_ms = shard.time_ms(store.led_time.ms);
        let deadlines = pairs.deadline().into_iter().chain([u64::MAX - 1]);
        let keys = deadlines.flat_map(|deadline| pairs.expired(deadline, SAMPLE_KEYS, |_| true));
        found.extend(keys.filter_map(|key| {
            let value = pairs.get(&key)?;
            let short = Some(value.as_bytes()).filter(|bytes| bytes.len() <= SAMPLE_VALUE_BYTES);
            let ttl_ms = value.deadline()?.saturating_sub(now_ms);
            Some(ExpiringKey {
                ttl_ms,
                key,
                version: value.version(),
                value: short.unwrap_or_default().to_vec(),
            })
        }));
    }
    found.into_iter().take(SAMPLE_KEYS).collect()
}
