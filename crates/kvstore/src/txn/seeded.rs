//! The code of seeded bugs that need more than a condition. The protocol calls each of them in one line. You can skip
//! this file and those lines: while a bug is off, its line has no effect.
//!
//! The functions here replace a value. Those in `effects` also change state.

pub(super) mod effects;

use std::collections::BTreeSet;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::btree::HAS_DEADLINE;
use crate::txn::bundled::Bundled;
use crate::txn::{Attempt, Changes, Decision};

/// A bundle must have the age of its oldest transaction. The bug returns the youngest one instead.
pub(super) fn take_youngest<'a>(oldest: &'a Bundled, txns: &'a [Bundled]) -> &'a Bundled {
    if mutants::is_on(Mutant::AgeOfYoungest) { txns.last().unwrap_or(oldest) } else { oldest }
}

/// An attempt must have the same age in all shards, or bundles could wait for each other in a cycle. The bug gives it
/// the age of its oldest transaction with a key in this shard.
pub(super) fn age_per_shard(attempt: Attempt, shard: ShardId, txns: &[Bundled], shards: u16) -> Attempt {
    if mutants::is_on(Mutant::AgePerShard)
        && let Some(oldest) = txns.iter().find(|bundled| bundled.shards(shards).any(|used| used == shard))
    {
        return Attempt { age: oldest.age(), ..attempt };
    }
    attempt
}

/// A transaction must wait for all its shards. With the bug, the votes of its home shard and of one other are enough.
pub(super) fn stops_waiting(bundled: &Bundled, shards: u16, is_missing: impl Fn(ShardId) -> bool) -> bool {
    if !mutants::is_on(Mutant::FirstVoteDecides) {
        return false;
    }
    let home = bundled.home(shards);
    !is_missing(home) && bundled.shards(shards).any(|shard| shard != home && !is_missing(shard))
}

/// A participant must install a commit only under the lock that the commit names. With the bug, `apply_decision`
/// installs it under any lock of the attempt.
pub(super) fn ignores_lock_number(decision: &Decision) -> bool {
    let is_series = matches!(decision, Decision::Series { .. });
    mutants::is_on(if is_series { Mutant::SeriesLockIgnored } else { Mutant::LockNumberIgnored })
}

/// A reply must be stored in the home shard of its transaction. The bug returns the shard with the record instead.
pub(super) fn take_anchor(home: ShardId, anchor: ShardId) -> ShardId {
    if mutants::is_on(Mutant::SessionInAnchor) { anchor } else { home }
}

/// The version of a new value is unknown until its shard installs it. The bug returns the previous version instead.
pub(super) fn keep_version(unknown: u64, previous: Option<u64>) -> u64 {
    if mutants::is_on(Mutant::VotedVersion) { previous.unwrap_or(0) & !HAS_DEADLINE } else { unknown }
}

/// A commit must contain the writes of all transactions. The bug keeps only the last write of each key.
pub(super) fn drop_earlier_writes(mut steps: Vec<Changes>) -> Vec<Changes> {
    if mutants::is_on(Mutant::LastWriteOnly) {
        let mut later = BTreeSet::new();
        for changes in steps.iter_mut().rev() {
            changes.writes.retain(|(key, _)| later.insert(key.clone()));
        }
    }
    steps
}
