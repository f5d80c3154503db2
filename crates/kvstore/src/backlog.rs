//! The backlog of a group: work that is overdue, and that no request may ever finish.
//!
//! - Sessions expire after their clients have left. [`sweep_sessions`] drops them as log time passes (P22).
//! - Overlapping readers can keep a key locked forever, so that its writes and its expiry starve. While a key
//!   [may be starving](may_starve), a reader doesn't join older ones.
//! - Large batches can set more deadlines than a batch removes keys. `expiry` raises its limit by their number.
//!
//! An idle leader proposes empty batches while its group [has a backlog](exists). `apply` uses the constants below, so
//! they are the same in all releases (P5).

use paxos::ids::LogTime;
use shardmaster::ids::ShardId;

use crate::shard::Shard;
use crate::store::Store;

/// Maximum work of one sweep: one unit for each row that it checks, and one for each KiB that it frees. The limit keeps
/// a batch short, so that it causes no election.
const SWEEP_WORK_MAX: u64 = 4096;
/// Time for which a write or an expiry waits before it counts as starving, in ms. Most locks end far sooner.
const STARVING_MS: u64 = 100;

/// Whether the group has a backlog.
pub(crate) fn exists(store: &Store) -> bool {
    let has_overdue_key = store.next_expiry().is_some_and(|at_ms| has_waited(at_ms, store.led_time.ms));
    let mut served = store.shards().filter_map(|id| store.shard(id).ok());
    has_overdue_key
        || served.any(|shard| has_overdue_write(store, shard) || sweep_due_since(store, shard).is_some())
}

/// Whether the expiry of this key has waited for long, or a write of any key in its shard. To find the key of a write, the
/// shard would have to decode every parked request.
pub(crate) fn may_starve(store: &Store, shard: &Shard, key: &[u8]) -> bool {
    let shard_ms = shard.time_ms(store.led_time.ms);
    has_overdue_write(store, shard)
        || shard.data().deadline(key).is_some_and(|at_ms| has_waited(at_ms, shard_ms))
}

/// Whether a write or an expiry of any key in the shard has waited for long.
pub(crate) fn may_starve_any(store: &Store, shard: &Shard) -> bool {
    has_overdue_write(store, shard)
        || shard.expires_at().is_some_and(|at_ms| has_waited(at_ms, store.led_time.ms))
}

fn has_overdue_write(store: &Store, shard: &Shard) -> bool {
    shard.txns().first_parked().is_some_and(|parked| has_waited(parked.since.0, store.log_time.0))
}

fn has_waited(since_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(since_ms) >= STARVING_MS
}

/// Drops expired sessions. The shard with the oldest session comes first, so that no shard starves.
pub(crate) fn sweep_sessions(store: &mut Store) {
    let due_since = |id| Some((sweep_due_since(store, store.shard(id).ok()?)?, id));
    let mut due: Vec<(LogTime, ShardId)> = store.shards().filter_map(due_since).collect();
    due.sort_unstable();

    let limits = store.limits.clone();
    let context = store.context(&limits);
    let mut work_left = SWEEP_WORK_MAX;
    for (_, id) in due {
        let work = store.open(id, |open| open.sweep_sessions(&context, work_left));
        debug_assert!(work.is_ok(), "only served shards are due");
        work_left = work_left.saturating_sub(work.unwrap_or(0));
        if work_left == 0 {
            return;
        }
    }
}

fn sweep_due_since(store: &Store, shard: &Shard) -> Option<LogTime> {
    shard.sessions().sweep_due_since(&store.context(&store.limits))
}
