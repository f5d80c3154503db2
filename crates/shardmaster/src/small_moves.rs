//! Chooses further shards to move while the moves between two groups are small.
//!
//! `apply` knows no sizes, so it starts only [a few moves](crate::limits::Limits::moves_per_pair) for each pair of
//! groups. The time of a small move consists of round trips, which many moves can share. So the shardmaster's leader
//! measures the shards, and proposes [`Command::StartMoves`](crate::command::Command::StartMoves).

use std::collections::BTreeMap;

use paxos::ids::GroupId;

use crate::ids::ShardId;
use crate::limits::SMALL_MOVES_PER_PAIR;
use crate::query::{Migration, MigrationState};

/// The moves from one group to another.
#[derive(Default)]
struct Pair {
    moves: u64,
    bytes: u64,
}

/// Returns the waiting shards with which the moves of their pair of groups stay within `bytes_max`. A shard without a
/// size counts as large.
pub fn plan(migrations: &[Migration], sizes: &BTreeMap<ShardId, u64>, bytes_max: u64) -> Vec<ShardId> {
    let size = |migration: &Migration| sizes.get(&migration.shard).copied().unwrap_or(u64::MAX);
    let mut pairs: BTreeMap<(GroupId, GroupId), Pair> = BTreeMap::new();
    for open in migrations.iter().filter(|migration| migration.state.is_open()) {
        let pair = pairs.entry((open.from, open.to)).or_default();
        pair.moves += 1;
        pair.bytes = pair.bytes.saturating_add(size(open));
    }
    let mut shards = Vec::new();
    for waiting in migrations.iter().filter(|migration| migration.state == MigrationState::Waiting) {
        // Without an open move, the shard waits for something else than the limit.
        let Some(pair) = pairs.get_mut(&(waiting.from, waiting.to)) else { continue };
        let bytes = pair.bytes.saturating_add(size(waiting));
        if pair.moves < SMALL_MOVES_PER_PAIR && bytes <= bytes_max {
            *pair = Pair { moves: pair.moves + 1, bytes };
            shards.push(waiting.shard);
        }
    }
    shards
}
