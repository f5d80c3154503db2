//! The part of a shard in a transaction that pins a range: it makes the clone when the transaction commits, or gives up
//! the lock if that takes too long.

use shardmaster::ids::ShardId;

use crate::store::Store;
use crate::txn::commit::send_refusal;
use crate::txn::{Conflict, LockedRange, Step};

/// Clones the range in a shard, if the transaction asks for that. Nobody may have written to it since the vote.
pub(super) fn pin(store: &mut Store, shard: ShardId, locked: &LockedRange) {
    let Some(pin) = locked.pin else { return };
    let mut pins = std::mem::take(&mut store.pins);
    if let Ok(tables) = store.shard(shard) {
        let shard_ms = tables.time_ms(store.led_time.ms);
        pins.add(pin, &locked.range, shard, &tables.data().pairs, shard_ms, store.log_time);
    }
    store.pins = pins;
}

/// Removes the locks of pins that have taken too long, so that a dead coordinator doesn't stop writes (P10). A commit that
/// comes later finds no lock, and so makes no clone. Returns whether a lock has lapsed.
pub(crate) fn lapse_locks(store: &mut Store, step: &mut Step<'_>) -> bool {
    let lapsed: Vec<_> = lapses(store).filter(|(.., at_ms)| *at_ms <= store.log_time.0).collect();
    for &(shard, number, _) in &lapsed {
        let lock = store.shard(shard).ok().and_then(|tables| tables.txns().locks().get(number));
        let Some((attempt, has_voted)) = lock.map(|lock| (lock.attempt, lock.granted)) else { continue };
        let unlocked =
            store.open(shard, |open| open.change_txns(|_, txns, digest| txns.unlock(number, digest)));
        debug_assert!(unlocked.is_ok(), "the shard of a lock is served here");
        step.mark_unlocked(shard);
        if !has_voted {
            send_refusal(store, attempt, shard, Conflict::TimedOut, step);
        }
    }
    !lapsed.is_empty()
}

/// Time from the last batch until a lock lapses or a pin is dropped, in ms.
pub(crate) fn next_lapse_in_ms(store: &Store) -> Option<u64> {
    let deadline = store.pins.next_deadline().map(|deadline| deadline.0);
    let next_ms = lapses(store).map(|(.., at_ms)| at_ms).chain(deadline).min()?;
    Some(next_ms.saturating_sub(store.log_time.0))
}

/// The shard and the number of each lock that lapses, with the log time at which it does.
fn lapses(store: &Store) -> impl Iterator<Item = (ShardId, u64, u64)> {
    store.busy().filter_map(|shard| store.shard(shard).ok()).flat_map(|tables| {
        let pins = tables.txns().locks().pins();
        pins.map(|(number, lock, pin)| (tables.id(), number, lock.since.0.saturating_add(pin.lapse_ms)))
    })
}
