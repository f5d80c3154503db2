//! Two-phase commit over several groups.
//!
//! The home shard of a transaction coordinates it. Its group begins an attempt, collects votes, decides, and
//! sends the decision until all participants know it. The last missing vote causes the decision in the same
//! step. So the decision is a function of the log, and nothing is sent before it is applied (J. Gray and L.
//! Lamport, "Consensus on Transaction Commit", TODS 2006, §3; here the coordinator is a replicated state
//! machine instead of a process).
//!
//! # Example
//!
//! The transaction `incr ann -60, incr bob 60` has its first key in group 1, where `ann` is 100. Group 2 serves `bob`,
//! which is 0. Each numbered step is one entry in the log of a group:
//!
//! ```text
//! group 1: coordinator, and participant for ann         group 2: participant for bob
//!
//! 1. the client's request: `begin`
//!    locks ann, stores an undecided record
//!                           ------- Prepare bob ------->
//!                                                       2. Prepare: `prepare`
//!                                                          locks bob under number 1
//!                           <-- Granted lock 1, bob=0 --
//! 3. Vote: `vote`, `decide`
//!    runs the transaction, replies to the client,
//!    writes ann=40, unlocks ann,
//!    keeps the decision in the record
//!                           --- Decide lock 1, bob=60 ->
//!                                                       4. Decide: `apply_decision`
//!                                                          writes bob=60, unlocks bob
//!                           <---------- Done -----------
//! 5. Acked: `count_responses`
//!    removes the record
//! ```
//!
//! The transaction commits in step 3. Until step 4, linearizable reads and all writes of `bob` wait for the lock.
//!
//! # Failures
//!
//! - **A message is lost, or a leader crashes.** The leader derives its messages from the records and locks in the
//!   state, and repeats them. A repeated command has no second effect.
//! - **Group 2 refuses the Prepare.** Step 3 applies a `Refuse` instead. The decision is an abort, and the client retries.
//! - **Group 2 doesn't answer.** The leader of group 1 proposes `Expire`, which counts as a refusal.
//! - **The Prepare arrives after the attempt has ended.** Group 2 locks `bob`, and later asks for the decision. Group 1
//!   has no record, so it answers with an abort, which unlocks `bob`.
//!
//! Several transactions can share one attempt. The protocol stays the same; `bundle` has an example.
//!
//! This file passes each command to the `coordinator` or to a `participant`. If one group has both roles, they call
//! each other in the same step, without a message.

mod coordinator;
mod participant;

use shardmaster::ids::ShardId;

use self::coordinator::{expire, is_over, respond, vote};
use self::participant::{apply_decision, prepare};
use crate::key::shard_of;
use crate::limits::{BUNDLE_TXNS_MAX, KEY_BYTES_MAX, LARGE_TXN_KEYS_FACTOR, TXN_RANGES_MAX};
use crate::store::Store;
use crate::txn::locks::are_in_order;
use crate::txn::step::Response;
use crate::txn::{
    Attempt, Conflict, Decision, LockedRange, PreparedVote, Step, TxnAnswer, TxnCommand, TxnDuty, seeded,
};
use types::txn::ChangesView;

pub(crate) use self::coordinator::count_responses;
pub(super) use self::coordinator::{begin, next_attempt, set_record};
pub(crate) use self::participant::{grant_locks, refuse_waiters};

/// Applies a command about a transaction, from another group or from this group's leader. The command must
/// be [well-formed](is_well_formed).
pub(crate) fn apply_between(store: &mut Store, command: TxnCommand, step: &mut Step<'_>) -> TxnAnswer {
    match command {
        // The Prepare arrived late. Its lock would belong to no transaction.
        TxnCommand::Prepare { attempt, .. } if is_over(store, &attempt) => {
            TxnAnswer::Decided(Decision::Abort)
        }
        TxnCommand::Prepare { attempt, shard, keys } => prepare(store, attempt, shard, keys, step),
        TxnCommand::Vote { attempt, shard, grant } => vote(store, &attempt, shard, grant, step),
        TxnCommand::Refuse { attempt, shard, conflict } => {
            respond(store, &attempt, shard, Response::Refused(conflict), step)
        }
        TxnCommand::Expire { attempt } => expire(store, &attempt, step),
        TxnCommand::Decide { attempt, shard, decision } => {
            let decision = seeded::effects::check_quota_again(store, shard, decision);
            apply_decision(store, &attempt, shard, &decision, step)
        }
        TxnCommand::Acked { attempt, shard } => respond(store, &attempt, shard, Response::Acked, step),
    }
}

/// Passes a vote to its coordinator. If another group serves the home shard, it is queued as a message.
fn send_vote(store: &mut Store, attempt: Attempt, shard: ShardId, grant: PreparedVote, step: &mut Step<'_>) {
    if store.shard(attempt.home).is_ok() {
        respond(store, &attempt, shard, Response::Granted(grant), step);
    } else {
        let command = TxnCommand::Vote { attempt, shard, grant };
        store.due.push(TxnDuty { to: attempt.home, urgent: true, command });
    }
}

/// Like [`send_vote`], for an attempt that has lost its place among the waiters. The coordinator would also find
/// that out when it repeats its Prepare, but the message saves the wait.
pub(super) fn send_refusal(
    store: &mut Store,
    attempt: Attempt,
    shard: ShardId,
    conflict: Conflict,
    step: &mut Step<'_>,
) {
    if store.shard(attempt.home).is_ok() {
        respond(store, &attempt, shard, Response::Refused(conflict), step);
    } else {
        let command = TxnCommand::Refuse { attempt, shard, conflict };
        store.due.push(TxnDuty { to: attempt.home, urgent: true, command });
    }
}

/// Whether the keys of a command are in order, in their shard and within the limits. Any other command must not reach
/// the tables of a shard.
pub(crate) fn is_well_formed(store: &Store, command: &TxnCommand) -> bool {
    let shards = store.shard_count();
    let fits = |shard: ShardId, key: &[u8]| key.len() <= KEY_BYTES_MAX && shard_of(key, shards) == shard;
    match command {
        TxnCommand::Prepare { shard, keys, .. } => {
            let keys_max = store.limits.txn_keys_max() * LARGE_TXN_KEYS_FACTOR;
            // The lock of a pin lapses, so it must hold nothing else.
            let is_valid = |LockedRange { range, pin }| {
                range.shard_numbers(shards).contains(&shard.0) && (pin.is_none() || keys.len() == 1)
            };
            (1..=keys_max + TXN_RANGES_MAX).contains(&(keys.len() as u64))
                && keys.iter().filter(|(_, access)| !access.is_range).count() as u64 <= keys_max
                && are_in_order(keys)
                && keys.iter().all(|(key, access)| {
                    if access.is_range {
                        LockedRange::decode(key).is_some_and(is_valid)
                    } else {
                        fits(*shard, key)
                    }
                })
        }
        TxnCommand::Decide { shard, decision, .. } => {
            let is_small = |value: &Option<Vec<u8>>| {
                value.as_ref().is_none_or(|value| value.len() as u64 <= store.limits.value_bytes_max)
            };
            decision.changes().count() <= BUNDLE_TXNS_MAX
                && decision.changes().all(|ChangesView { writes, expiries }| {
                    writes.is_sorted_by(|a, b| a.0 < b.0)
                        && writes.iter().all(|(key, value)| fits(*shard, key) && is_small(value))
                        && expiries.is_sorted_by(|a, b| a.0 < b.0)
                        && expiries.iter().all(|(key, _)| fits(*shard, key))
                })
        }
        TxnCommand::Vote { .. }
        | TxnCommand::Refuse { .. }
        | TxnCommand::Expire { .. }
        | TxnCommand::Acked { .. } => true,
    }
}
