//! Reads several keys of a group at one moment.
//!
//! Each shard installs its part of a transaction by itself, and its keys stay locked until then. So keys without such a
//! lock show either all of a transaction or nothing (P17). A read takes no locks, so transactions that take turns on
//! its keys could make it wait forever. It gives up instead, and its caller asks for fewer keys (P10).

use shardmaster::ids::ShardId;

use crate::query::{Answer, KeyState, KeysAnswer, Query, Values};
use crate::scan::ttl_ms;
use crate::store::Store;

/// The answer to `Keys` or `KeysAndRevisions`, or the size of the values if that is above `bytes_max`.
pub(crate) fn read_up_to(bytes_max: usize, store: &Store, query: &Query) -> Result<Answer, usize> {
    let (keys, values) = match query {
        Query::Keys(keys) => return read_states(bytes_max, store, keys, keys.len()),
        Query::KeysAndRevisions(keys, Values::Included) => (keys, keys.len()),
        Query::KeysAndRevisions(keys, Values::Omitted) => (keys, 0),
        Query::KeysAndRevisions(keys, Values::First(count)) => (keys, *count as usize),
        _ => return Ok(Answer::Invalid),
    };
    let answer = read_states(bytes_max, store, keys, values)?;
    let Answer::Keys(KeysAnswer::Found { states, is_atomic }) = answer else { return Ok(answer) };
    let shards = keys.iter().flat_map(|(id, _)| store.shard(*id));
    let revisions = shards.map(|shard| shard.data().revision).collect();
    Ok(Answer::Keys(KeysAnswer::WithRevisions { states, is_atomic, revisions }))
}

/// The same for values of any size.
pub(crate) fn read(store: &Store, query: &Query) -> Answer {
    read_up_to(usize::MAX, store, query).unwrap_or(Answer::Invalid)
}

/// The answer contains the values of the first `values` keys.
fn read_states(
    bytes_max: usize,
    store: &Store,
    keys: &[(ShardId, Vec<u8>)],
    values: usize,
) -> Result<Answer, usize> {
    let mut found = Vec::with_capacity(keys.len());
    for (id, key) in keys {
        match store.shard(*id) {
            Ok(shard) => found.push(shard.data().pairs.get(key).map(|value| (shard, value))),
            Err(not_serving) => return Ok(not_serving.answer(*id)),
        }
    }
    let writers = Writers::of(store, locks_of(store, keys));
    if writers.has_earlier && writers.has_new {
        return Ok(Answer::Keys(KeysAnswer::Contended));
    }
    let bytes: u64 =
        found.iter().take(values).flatten().map(|(_, value)| value.as_bytes().len() as u64).sum();
    if bytes > store.limits.txn_bytes {
        return Ok(Answer::Keys(KeysAnswer::TooLarge));
    }
    if bytes > bytes_max as u64 {
        return Err(bytes as usize);
    }
    let states = found.into_iter().enumerate().map(|(at, found)| {
        found.map(|(shard, value)| KeyState {
            value: if at < values { value.as_bytes().to_vec() } else { Vec::new() },
            version: value.version(),
            deadline: value.deadline(),
            ttl_ms: ttl_ms(store, shard, value),
        })
    });
    let is_atomic = !writers.has_earlier || keys.len() == 1;
    Ok(Answer::Keys(KeysAnswer::Found { states: states.collect(), is_atomic }))
}

/// Whether the read has to wait. `waits_already` says that it began before the last batch.
pub(crate) fn is_blocked(store: &Store, keys: &[(ShardId, Vec<u8>)], waits_already: bool) -> bool {
    Writers::of(store, locks_of(store, keys)).blocks(waits_already)
}

/// The shard and the number of each lock under which one of the keys is about to change.
fn locks_of(store: &Store, keys: &[(ShardId, Vec<u8>)]) -> impl Iterator<Item = (ShardId, u64)> {
    keys.iter().filter_map(|(id, key)| Some((*id, store.shard(*id).ok()?.txns().locks().writer(key)?)))
}

/// The locks of the transactions that are about to change some keys.
#[derive(Default)]
pub(crate) struct Writers {
    /// Whether one was granted before the last batch. Its transaction may be decided.
    has_earlier: bool,
    /// Whether the last batch granted one.
    has_new: bool,
}

impl Writers {
    pub(crate) fn of(store: &Store, locks: impl Iterator<Item = (ShardId, u64)>) -> Writers {
        let mut writers = Writers::default();
        for (shard, lock) in locks {
            if store.last_batch.has_granted(shard, lock) {
                writers.has_new = true;
            } else {
                writers.has_earlier = true;
            }
        }
        writers
    }

    /// Whether a read has to wait. `waits_already` says that it began before the last batch.
    pub(crate) fn blocks(&self, waits_already: bool) -> bool {
        if waits_already { self.has_earlier && !self.has_new } else { self.has_earlier || self.has_new }
    }
}
