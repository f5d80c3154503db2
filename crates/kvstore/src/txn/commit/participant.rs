//! A participant of two-phase commit: locks keys and votes, applies the decision, and lets waiting attempts continue.
//! Its state is a lock in its shard. It takes steps 2 and 4 of the example in the parent module.

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use super::{send_refusal, send_vote};
use crate::store::Store;
use crate::txn::locks::Prepared;
use crate::txn::plan::prolongs_starvation;
use crate::txn::run::install;
use crate::txn::{Access, Attempt, Conflict, Decision, Step, TxnAnswer, pinning, seeded};

/// Locks the keys of an attempt in a shard, either all or none. Returns the vote, with the values that the attempt reads.
/// A repeated Prepare finds the same lock.
pub(super) fn prepare(
    store: &mut Store,
    attempt: Attempt,
    shard: ShardId,
    keys: Vec<(Vec<u8>, Access)>,
    step: &mut Step<'_>,
) -> TxnAnswer {
    let limits = store.limits.clone();
    let now = store.log_time;
    // A pending move and starving writers stop only new attempts. An earlier one may have voted already.
    let is_new = store.shard(shard).is_ok_and(|tables| tables.txns().locks().of_attempt(&attempt).is_none());
    let must_yield = store.shard(shard).is_ok_and(|tables| {
        is_new && keys.iter().any(|(key, access)| prolongs_starvation(store, tables, &attempt, key, *access))
    });
    let is_refused = is_new && store.refuses_locks(shard);
    let prepared = store.open(shard, |open| {
        let txns = open.shard().txns();
        if is_refused {
            return (Prepared::Refused(Conflict::Moving), Vec::new());
        }
        if must_yield {
            return (Prepared::Refused(Conflict::Older), Vec::new());
        }
        // The vote carries the values to the coordinator's log, so their size is limited.
        let values = keys.iter().filter(|(_, access)| access.needs_value());
        let values = values.filter_map(|(key, _)| open.shard().data().pairs.get(&key[..]));
        let read_bytes: u64 = values.map(|value| value.as_bytes().len() as u64).sum();
        if read_bytes > limits.txn_bytes {
            // `TooLarge` is final. If a key is locked, its holder may be about to make the value smaller.
            let conflict = if txns.locks().allows(&keys) { Conflict::TooLarge } else { Conflict::Older };
            return (Prepared::Refused(conflict), Vec::new());
        }
        // An attempt waits only for younger ones, and gives up before older ones. So there is no deadlock.
        open.change_txns(|id, txns, digest| txns.prepare(id, attempt, keys, now, &limits, digest))
    });
    let (prepared, dropped) = match prepared {
        Ok(prepared) => prepared,
        Err(not_serving) => return not_serving.txn_answer(),
    };
    if !dropped.is_empty() {
        // Other transactions may have waited behind the dropped ones.
        step.mark_unlocked(shard);
    }
    for younger in &dropped {
        send_refusal(store, *younger, shard, Conflict::Older, step);
    }
    match prepared {
        Prepared::Granted(lock) => {
            if is_new {
                store.last_batch.note_grant(shard, lock);
            }
            store.grant(shard, lock).map_or(TxnAnswer::Later, TxnAnswer::Granted)
        }
        Prepared::Waiting => TxnAnswer::Waiting,
        Prepared::Refused(conflict) => TxnAnswer::Refused(conflict),
    }
}

/// Applies a decision and releases the lock. Only the group that serves the shard may acknowledge it.
pub(super) fn apply_decision(
    store: &mut Store,
    attempt: &Attempt,
    shard: ShardId,
    decision: &Decision,
    step: &mut Step<'_>,
) -> TxnAnswer {
    let lock = match store.shard(shard) {
        Ok(tables) => tables.txns().locks().of_attempt(attempt),
        Err(_) if mutants::is_on(Mutant::StrangerAcknowledges) => return TxnAnswer::Done,
        Err(not_serving) => return not_serving.txn_answer(),
    };
    // Without a lock, the decision is a repetition, or aborts an attempt that holds nothing here.
    let Some(lock) = lock else { return TxnAnswer::Done };
    if let Some(named) = decision.lock() {
        // The decision was already applied under the lock that it names. The present lock was made by a late
        // Prepare.
        let pins_anyway = mutants::is_on(Mutant::PinAfterLapse) && decision.writes().next().is_none();
        if named != lock && !seeded::ignores_lock_number(decision) && !pins_anyway {
            return TxnAnswer::Done;
        }
        // The writes and the unlock share one log entry, so nobody sees the keys in between (P17).
        let installed = install(store, shard, decision.changes());
        debug_assert!(installed.is_ok(), "the shard of a lock is served here");
        let ranges =
            store.shard(shard).map_or(Vec::new(), |tables| tables.txns().locks().ranges_of(lock).to_vec());
        for locked in &ranges {
            pinning::pin(store, shard, locked);
        }
    }
    let unlocked = store.open(shard, |open| open.change_txns(|_, txns, digest| txns.unlock(lock, digest)));
    debug_assert!(unlocked.is_ok(), "the shard of a lock is served here");
    step.mark_unlocked(shard);
    TxnAnswer::Done
}

/// Grants the waiting locks of a shard whose keys are free, oldest first.
pub(crate) fn grant_locks(store: &mut Store, shard: ShardId, step: &mut Step<'_>) {
    while store.shard(shard).is_ok_and(|tables| tables.txns().locks().has_waiters()) {
        let granted =
            store.open(shard, |open| open.change_txns(|id, txns, digest| txns.grant_next(id, digest)));
        let Ok(Some(lock)) = granted else { return };
        store.last_batch.note_grant(shard, lock);
        deliver_grant(store, shard, lock, step);
    }
}

/// Delivers the vote for a lock that was granted after a wait.
fn deliver_grant(store: &mut Store, shard: ShardId, number: u64, step: &mut Step<'_>) {
    let Some(grant) = store.grant(shard, number) else { return };
    let Ok(tables) = store.shard(shard) else { return };
    let Some(lock) = tables.txns().locks().get(number) else { return };
    let attempt = lock.attempt;
    send_vote(store, attempt, shard, grant, step);
}

/// Refuses the attempts that wait for locks in a shard that is about to move.
pub(crate) fn refuse_waiters(store: &mut Store, shard: ShardId, step: &mut Step<'_>) {
    let draining = store.open(shard, |open| open.is_draining());
    if draining != Ok(true) {
        return;
    }
    let waiting = store.shard(shard).map_or(Vec::new(), |tables| tables.txns().locks().waiting());
    if waiting.is_empty() {
        // A repeated Freeze changes nothing, so requests that wait for a lock keep their places.
        return;
    }
    for number in waiting {
        let removed =
            store.open(shard, |open| open.change_txns(|_, txns, digest| txns.unlock(number, digest)));
        if let Ok(Some(attempt)) = removed {
            send_refusal(store, attempt, shard, Conflict::Moving, step);
        }
    }
    step.mark_unlocked(shard);
}
