//! Finds the next step of a transaction that holds no lock, from the locks and moves of its shards.

use shardmaster::ids::ShardId;

use crate::command::BusyReason;
use crate::store::Store;
use crate::txn::Attempt;
use crate::txn::locks::Locks;
use crate::txn::member::KeyUse;

/// The next step of a transaction that holds no lock.
pub(super) enum Plan {
    RunHere,
    Begin,
    /// Wait until something is unlocked in this shard.
    Wait(ShardId),
    Refuse(BusyReason),
}

/// The next action for a new transaction.
pub(super) enum Admission {
    RunHere,
    /// Wait for the next bundle.
    Enqueue,
    /// Wait until something is unlocked in this shard.
    Park(ShardId),
    Refuse(BusyReason),
    /// Begin an attempt of its own. Only a group without bundles does that.
    BeginAlone,
}

/// The next step of a transaction with these keys, which would lock them as a member of `attempt`.
pub(super) fn plan(store: &Store, keys: &[KeyUse<'_>], attempt: &Attempt) -> Plan {
    let is_draining = || keys.iter().any(|it| store.is_draining(it.shard));
    if keys.iter().all(|it| store.shard(it.shard).is_ok()) {
        match find_shard(store, keys, |locks, it| !locks.allows(&[(it.key, it.access)])) {
            None => return Plan::RunHere,
            // In a shard that is about to move, no more keys are locked. A transaction that one entry can execute
            // still waits. If it waits in the queue, the shard may freeze first, and its client tries the next owner.
            Some(shard) if is_draining() => return Plan::Wait(shard),
            Some(_) => {}
        }
    } else if is_draining() {
        return Plan::Refuse(BusyReason::Moving);
    }
    if !store.shard(attempt.home).is_ok_and(|home| home.txns().has_room(&store.limits)) {
        return Plan::Refuse(BusyReason::Transactions);
    }
    // The transaction holds no lock yet, so it may wait for older ones. For younger ones it waits in the lock table
    // instead, where it comes before later transactions. Otherwise, with many keys, it might never find all of them
    // free at once.
    find_shard(store, keys, |locks, it| locks.refuses(attempt, &[(it.key, it.access)]))
        .map_or(Plan::Begin, Plan::Wait)
}

/// The first shard of this group whose locks block one of the keys.
fn find_shard(
    store: &Store,
    keys: &[KeyUse<'_>],
    blocks: impl Fn(&Locks, &KeyUse<'_>) -> bool,
) -> Option<ShardId> {
    let is_blocked =
        |it: &&KeyUse<'_>| store.shard(it.shard).is_ok_and(|tables| blocks(tables.txns().locks(), it));
    keys.iter().find(is_blocked).map(|it| it.shard)
}
