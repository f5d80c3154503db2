//! Finds the next step of a transaction that holds no lock, from the locks and moves of its shards.

use shardmaster::ids::ShardId;

use crate::backlog;
use crate::command::BusyReason;
use crate::shard::Shard;
use crate::store::Store;
use crate::txn::bundled::KeyUse;
use crate::txn::{Access, Attempt, Lock, Plan};

/// Age of a lock from which readers no longer yield, in ms of log time. Its coordinator is probably down, so the key
/// wouldn't become free anyway. `apply` uses the value, so it is the same in all releases.
const STUCK_MS: u64 = 3_000;

/// The next step of a transaction with these keys, which would lock them as part of `attempt`.
pub(super) fn plan(store: &Store, keys: &[KeyUse<'_>], attempt: &Attempt) -> Plan {
    let is_draining = || keys.iter().any(|used| store.refuses_locks(used.shard));
    if keys.iter().all(|used| store.shard(used.shard).is_ok()) {
        match find_shard(store, keys, |shard, used| !shard.txns().locks().allows(&[(used.key, used.access)]))
        {
            None => return Plan::RunHere,
            // A shard that is about to move grants no new locks. This transaction needs none once its keys are free, so
            // it waits. If it waits in the queue, the shard may freeze first, and its client then tries the next owner.
            Some(shard) if is_draining() => return Plan::Wait(shard),
            Some(_) => {}
        }
    } else if is_draining() {
        return Plan::Refuse(BusyReason::Moving);
    }
    if !store.shard(attempt.home).is_ok_and(|home| home.txns().has_room(&store.limits)) {
        return Plan::Refuse(BusyReason::Transactions);
    }
    // An older attempt would make the shard refuse this one. The transaction holds no lock yet, so it can wait for that
    // attempt without a deadlock. If only younger attempts are in its way, it begins, and waits in the lock table. There
    // it comes before later transactions. Otherwise a transaction with many keys might never find all of them free.
    let refuses = |shard: &Shard, used: &KeyUse<'_>| {
        shard.txns().locks().refuses(attempt, &[(used.key, used.access)])
            || prolongs_starvation(store, shard, attempt, used.key, used.access)
    };
    find_shard(store, keys, refuses).map_or(Plan::Begin, Plan::Wait)
}

/// Whether an attempt would share this key with an older reader, although the key's writes or its expiry may be starving.
/// It is refused like a writer then. Only older attempts can still join the readers, so the key becomes free (P10, P12).
/// A range yields to all older readers of its shard.
pub(super) fn prolongs_starvation(
    store: &Store,
    shard: &Shard,
    attempt: &Attempt,
    key: &[u8],
    access: Access,
) -> bool {
    let locks = shard.txns().locks();
    let is_stuck = |lock: &Lock| store.log_time.0.saturating_sub(lock.since.0) >= STUCK_MS;
    if access.is_range {
        return locks.older_than(attempt).any(|lock| !is_stuck(lock))
            && backlog::may_starve_any(store, shard);
    }
    !store.rules().lets_writes_starve()
        && locks.refuses(attempt, &[(key, Access::WRITE)])
        && backlog::may_starve(store, shard, key)
        && !locks.holders_of(key).any(is_stuck)
}

/// The first shard of this group whose locks block one of the keys.
fn find_shard(
    store: &Store,
    keys: &[KeyUse<'_>],
    blocks: impl Fn(&Shard, &KeyUse<'_>) -> bool,
) -> Option<ShardId> {
    let is_blocked = |used: &&KeyUse<'_>| store.shard(used.shard).is_ok_and(|tables| blocks(tables, used));
    keys.iter().find(is_blocked).map(|used| used.shard)
}
