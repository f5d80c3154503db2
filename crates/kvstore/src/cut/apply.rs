//! Applies commands about cuts to a store, and drops cuts whose time is over.

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::cut::{CutCommand, CutId, CutReply, CutTable, Cuts};
use crate::store::Store;
use crate::watch;

/// Applies a command about a cut.
pub(crate) fn apply(store: &mut Store, command: CutCommand) -> CutReply {
    let now_ms = store.led_time.ms;
    match command {
        CutCommand::Close { id, after, hold_ms, watch } => {
            store.cuts.judge_close(id, after).unwrap_or_else(|| close(store, id, hold_ms, watch))
        }
        CutCommand::Open(id) => {
            // Waiting reads are only checked again after something was unlocked.
            store.last_batch.unlock();
            store.cuts.open(id, now_ms)
        }
        CutCommand::Keep(id) => store.cuts.keep(id, now_ms),
        CutCommand::Release(id) => {
            release(store, id);
            CutReply::Gone
        }
    }
}

/// Drops the cuts whose time is over. So a group opens itself if the coordinator fails, and frees the memory of a
/// cut whose reader has gone.
pub(crate) fn end_overdue(store: &mut Store) {
    while let Some((deadline, id)) = store.cuts.next_deadline()
        && deadline <= store.led_time.ms
    {
        if mutants::is_on(Mutant::ReopenedCounts) && store.cuts.closed() == Some(id) {
            apply(store, CutCommand::Open(id));
            continue;
        }
        release(store, id);
    }
}

fn close(store: &mut Store, id: CutId, hold_ms: u64, watch: bool) -> CutReply {
    if watch {
        let shards: Vec<ShardId> = store.shards().collect();
        watch::begin(store, &shards, false);
    }
    let mut state = store.clone();
    // Otherwise each cut would keep the memory of the one before it.
    state.cuts = Cuts::new(CutTable::default());
    store.cuts.close(id, state, store.led_time.ms, hold_ms);
    CutReply::Closed
}

fn release(store: &mut Store, id: CutId) {
    store.last_batch.unlock();
    let state = store.cuts.release(id);
    store.discarded.put(state);
}
