//! The backlog of a group: work that is overdue, and that no request may ever finish.
//!
//! - Sessions expire after their clients have left. [`sweep_sessions`] drops them as log time passes.
//! - Overlapping readers can keep a key locked forever, so that its writes and its expiry starve. While a shard
//!   [is starving](is_starving), a reader doesn't join older ones.
//! - Large batches can set more deadlines than a batch removes keys. `expiry` raises its limit by their number.
//!
//! These rules apply to batches with [`Formats::BACKLOG`]. A leader begins to use these formats when its group first
//! [has a backlog](exists). `apply` uses the constants below, so they are the same in all releases (P5).
//!
//! [`Formats::BACKLOG`]: paxos::rsm::formats::Formats::BACKLOG

use paxos::ids::LogTime;
use shardmaster::ids::ShardId;

use crate::shard::Shard;
use crate::store::Store;

/// Maximum number of session rows that one sweep checks. That takes a few milliseconds.
const SWEPT_ROWS_MAX: usize = 4096;
/// Time for which a write or an expiry waits before it counts as starving, in ms. Most locks end far sooner.
const STARVING_MS: u64 = 100;

/// Whether the group has a backlog.
pub(crate) fn exists(store: &Store) -> bool {
    let mut served = store.shards().filter_map(|id| store.shard(id).ok());
    served.any(|shard| is_starving(store, shard) || sweep_due_since(store, shard).is_some())
}

/// Whether a parked request or an expired key of the shard has waited for long. The rule doesn't ask for which key,
/// because that would mean decoding every parked request.
pub(crate) fn is_starving(store: &Store, shard: &Shard) -> bool {
    let has_waited = |since_ms: u64, now_ms: u64| now_ms.saturating_sub(since_ms) >= STARVING_MS;
    shard.txns().first_parked().is_some_and(|parked| has_waited(parked.since.0, store.log_time.0))
        || shard.expires_at().is_some_and(|at_ms| has_waited(at_ms, store.led_time.ms))
}

/// Drops expired sessions. The shard with the oldest session comes first, so that no shard starves.
pub(crate) fn sweep_sessions(store: &mut Store) {
    let due_since = |id| Some((sweep_due_since(store, store.shard(id).ok()?)?, id));
    let mut due: Vec<(LogTime, ShardId)> = store.shards().filter_map(due_since).collect();
    due.sort_unstable();

    let limits = store.limits.clone();
    let context = store.context(&limits);
    let mut rows_left = SWEPT_ROWS_MAX;
    for (_, id) in due {
        let checked = store.open(id, |open| open.sweep_sessions(&context, rows_left));
        debug_assert!(checked.is_ok(), "only served shards are due");
        rows_left -= checked.unwrap_or(0);
        if rows_left == 0 {
            return;
        }
    }
}

fn sweep_due_since(store: &Store, shard: &Shard) -> Option<LogTime> {
    shard.sessions().sweep_due_since(&store.context(&store.limits))
}
