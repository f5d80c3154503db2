//! The shards: their owners, moves, and transactions that hold locks.

use crate::event::{Map, Move, Txn};
use crate::picture::Ring;
use crate::states::MoveState;

/// Maximum number of moves that are shown.
const MOVES_SHOWN: usize = 20;
/// Maximum number of transactions that are shown.
const TXNS_SHOWN: usize = 5;

/// The newest report about the shards.
#[derive(Clone, Debug, Default)]
pub(super) struct Shards {
    map: Map,
    moves: Vec<Move>,
    txns: Vec<Txn>,
    /// The time at which the transactions were reported.
    txns_at: u64,
}

impl Shards {
    /// Takes the assignment. Returns the change if there is a new ShardMap.
    pub(super) fn assigned(&mut self, map: &Map) -> Option<String> {
        let is_new = self.map.config != 0 && map.config > self.map.config;
        // The change may be reported a little later than its number.
        let is_named_late = map.config == self.map.config && self.map.change.is_empty() && map.config > 1;
        self.map.clone_from(map);
        ((is_new || is_named_late) && !map.change.is_empty()).then(|| map.change.clone())
    }

    pub(super) fn moving(&mut self, moves: &[Move]) {
        self.moves = moves.to_vec();
        // Those under way come first.
        self.moves.sort_by_key(|shard| (shard.state == MoveState::Waiting, shard.shard));
    }

    pub(super) fn locked(&mut self, t: u64, txns: &[Txn]) {
        self.txns = txns.to_vec();
        self.txns.sort_by_key(|txn| std::cmp::Reverse(txn.since_ms));
        self.txns.truncate(TXNS_SHOWN);
        self.txns_at = t;
    }

    pub(super) fn picture(&self, t: u64) -> Ring {
        let Map { config, change, owners, .. } = &self.map;
        let since = t.saturating_sub(self.txns_at) / 1000;
        let txns =
            self.txns.iter().cloned().map(|txn| Txn { since_ms: txn.since_ms.saturating_add(since), ..txn });
        Ring {
            shards: owners.iter().fold(0, |all: u32, (shards, _)| all.saturating_add(*shards)),
            config: *config,
            change: change.clone(),
            owners: owners.clone(),
            moving: self.moves.iter().take(MOVES_SHOWN).cloned().collect(),
            moving_count: self.moves.len(),
            txns: txns.collect(),
        }
    }
}
