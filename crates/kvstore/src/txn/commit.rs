//! Two-phase commit over several groups.
//!
//! The home shard of a transaction coordinates it. Its group begins an attempt, collects votes, decides, and
//! sends the decision until all participants know it. The last missing vote causes the decision in the same
//! step. So the decision is a function of the log, and nothing is sent before it is applied (J. Gray and L.
//! Lamport, "Consensus on Transaction Commit", TODS 2006, §3; here the coordinator is a replicated state
//! machine instead of a process).
//!
//! An attempt may have several transactions as its members. The protocol is the same for one and for many.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::extensions;
use crate::key::shard_of;
use crate::limits::{BUNDLE_MEMBERS_MAX, KEY_BYTES_MAX};
use crate::store::Store;
use crate::txn::locks::Prepared;
use crate::txn::member::{Member, Wait, by_shard, keys_of, owned};
use crate::txn::messages::ChangesView;
use crate::txn::record::{ParticipantVote, RecordState, Undecided, attempt_in};
use crate::txn::run::{install, run_members};
use crate::txn::step::Response;
use crate::txn::{
    Access, Attempt, Conflict, Decision, PreparedVote, Record, Step, TxnAnswer, TxnCommand, TxnDuty,
};

/// The attempt that would begin now for this transaction.
pub(super) fn next_attempt(store: &Store, member: &Member) -> Attempt {
    let home = member.home(store.shard_count());
    let tickets = store.shard(home).map_or(0, |tables| tables.txns().tickets());
    Attempt { home, number: tickets + 1, age: member.age() }
}

/// Begins two-phase commit: locks the keys that are served here, and queues a Prepare for each other shard. The first
/// member must be the oldest. The attempt gets its age and its home shard.
pub(super) fn begin(store: &mut Store, mut members: Vec<Member>, step: &mut Step<'_>) {
    if let [single] = &mut members[..] {
        single.wait = Wait::default();
    }
    let oldest = if mutants::is_on(Mutant::AgeOfYoungest) { members.last() } else { members.first() };
    let Some(attempt) = oldest.map(|oldest| next_attempt(store, oldest)) else { return };
    let _served =
        store.open(attempt.home, |open| open.change_txns(|_, txns, _| txns.set_tickets(attempt.number)));
    let (members, shards) = (Arc::<[Member]>::from(members), store.shard_count());
    let keys = keys_of(&members, shards);
    let votes = by_shard(&keys).map(|(shard, keys)| (shard, ParticipantVote::new(keys))).collect();
    let mut undecided = Undecided { members: members.clone(), votes, refusals: BTreeMap::new() };
    let (mut remote, mut bytes_left) = (Vec::new(), store.limits.txn_bytes);
    for (shard, keys) in by_shard(&keys) {
        let (attempt, keys) = (attempt_in(shard, attempt, &members, shards), owned(keys));
        if store.shard(shard).is_err() {
            remote.push(TxnDuty {
                to: shard,
                urgent: true,
                command: TxnCommand::Prepare { attempt, shard, keys },
            });
        } else if undecided.refusals.is_empty() || undecided.is_bundle() {
            match prepare(store, attempt, shard, keys, step) {
                TxnAnswer::Granted(grant) => undecided.grant(shard, grant, &mut bytes_left),
                TxnAnswer::Refused(conflict) => undecided.refuse(shard, conflict),
                _ => {}
            }
        }
    }
    if !undecided.is_complete(shards) {
        for duty in remote {
            store.due.push(duty);
        }
    } else if undecided.refusals.values().all(|conflict| *conflict != Conflict::TooLarge) {
        // No other group knows of the attempt, so none needs the decision. Earlier releases send it anyway after
        // `TooLarge`, and replicas must agree (P5).
        undecided.votes.retain(|shard, _| store.shard(*shard).is_ok());
    }
    decide_or_wait(store, attempt, store.log_time, undecided, step);
}

/// Handles the vote of a participant that has locked its keys, or its question about the decision.
fn vote(
    store: &mut Store,
    attempt: &Attempt,
    shard: ShardId,
    grant: PreparedVote,
    step: &mut Step<'_>,
) -> TxnAnswer {
    let tickets = match store.shard(attempt.home) {
        Ok(home) => home.txns().tickets(),
        Err(not_serving) => return not_serving.txn_answer(),
    };
    if attempt.number > tickets {
        return TxnAnswer::Later;
    }
    let lock = grant.lock;
    respond(store, attempt, shard, Response::Granted(grant), step);
    // The home shard is served here and has no record of the attempt. A commit is remembered until all
    // participants have acknowledged it, so the answer is an abort.
    let unknown = TxnAnswer::Decided(Decision::Abort);
    let Some(record) = store.record_of(attempt) else { return unknown };
    match &record.state {
        RecordState::Undecided(undecided) if undecided.votes.contains_key(&shard) => TxnAnswer::Undecided,
        RecordState::Undecided(_) => unknown,
        RecordState::Decided { pending } => match pending.get(&shard) {
            Some(decision) if decision.lock() == Some(lock) => TxnAnswer::Decided(decision.clone()),
            Some(_) | None => unknown,
        },
    }
}

/// Handles a participant's response, if the home shard is served here.
fn respond(
    store: &mut Store,
    attempt: &Attempt,
    shard: ShardId,
    response: Response,
    step: &mut Step<'_>,
) -> TxnAnswer {
    if let Err(not_serving) = store.shard(attempt.home) {
        return not_serving.txn_answer();
    }
    if step.joins_responses {
        step.responses.entry(*attempt).or_default().push((shard, response));
    } else {
        count_responses(store, attempt, vec![(shard, response)], step);
    }
    TxnAnswer::Done
}

/// Treats the missing votes of an attempt that has taken too long as refusals.
fn expire(store: &mut Store, attempt: &Attempt, step: &mut Step<'_>) -> TxnAnswer {
    if let Err(not_serving) = store.shard(attempt.home) {
        return not_serving.txn_answer();
    }
    if let Some(undecided) = store.record_of(attempt).and_then(Record::undecided) {
        let refusals =
            undecided.missing().map(|shard| (shard, Response::Refused(Conflict::TimedOut))).collect();
        count_responses(store, attempt, refusals, step);
    }
    TxnAnswer::Done
}

/// Writes responses to the record of their attempt. The last acknowledgement removes the record.
pub(crate) fn count_responses(
    store: &mut Store,
    attempt: &Attempt,
    responses: Vec<(ShardId, Response)>,
    step: &mut Step<'_>,
) {
    let Some(&Record { attempt, since, ref state }) = store.record_of(attempt) else { return };
    match state {
        RecordState::Undecided(before) => {
            let mut undecided = Undecided::clone(before);
            let mut bytes_left = store.limits.txn_bytes.saturating_sub(undecided.read_bytes());
            for (shard, response) in responses {
                match response {
                    Response::Granted(grant) => undecided.grant(shard, grant, &mut bytes_left),
                    Response::Refused(conflict) => undecided.refuse(shard, conflict),
                    Response::Acked => {}
                }
            }
            if undecided.refusals != before.refusals || undecided.missing().ne(before.missing()) {
                decide_or_wait(store, attempt, since, undecided, step);
            }
        }
        RecordState::Decided { pending: before } => {
            let acked = responses.iter().filter(|(_, response)| matches!(response, Response::Acked));
            let mut acked: Vec<_> = acked.map(|(shard, _)| shard).collect();
            acked.sort_unstable();
            if acked.iter().any(|shard| before.contains_key(shard)) {
                let left = before.iter().filter(|(shard, _)| acked.binary_search(shard).is_err());
                let pending: BTreeMap<_, _> =
                    left.map(|(shard, decision)| (*shard, decision.clone())).collect();
                let state = (!pending.is_empty()).then_some(RecordState::Decided { pending });
                set_record(store, &attempt, state.map(|state| Record { attempt, since, state }));
            }
        }
    }
}

/// The last missing vote causes the decision. Until then, the record keeps the votes.
fn decide_or_wait(
    store: &mut Store,
    attempt: Attempt,
    since: LogTime,
    undecided: Undecided,
    step: &mut Step<'_>,
) {
    if undecided.is_complete(store.shard_count()) {
        return decide(store, attempt, since, &undecided, step);
    }
    let state = RecordState::Undecided(Box::new(undecided));
    set_record(store, &attempt, Some(Record { attempt, since, state }));
}

/// Decides an attempt: runs its members, applies the decisions for shards that are served here, and keeps the others
/// until their participants know them.
fn decide(store: &mut Store, attempt: Attempt, since: LogTime, undecided: &Undecided, step: &mut Step<'_>) {
    let decisions = run_members(store, attempt.home, undecided, step);
    // A shard with locks can't move, so the shards that were locked here are still served here.
    let (here, pending): (Vec<_>, _) =
        decisions.into_iter().partition(|(shard, _)| store.shard(*shard).is_ok());
    let is_over = pending.is_empty() || mutants::is_on(Mutant::DecisionNotLogged);
    let record =
        Record { attempt, since, state: RecordState::Decided { pending: BTreeMap::from_iter(pending) } };
    for duty in record.duties(store.shard_count()) {
        store.due.push(duty);
    }
    set_record(store, &attempt, (!is_over).then_some(record));
    for (shard, decision) in here {
        apply_decision(store, &attempt, shard, &decision, step);
    }
    step.mark_unlocked(attempt.home);
}

pub(super) fn set_record(store: &mut Store, attempt: &Attempt, record: Option<Record>) {
    // The shard of a record is always served here.
    let _served = store.open(attempt.home, |open| open.set_record(attempt.number, record));
}

// The participant's part, for transactions with any home shard: lock and vote, apply the decision, and let
// waiting requests continue.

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
            let is_refused = mutants::is_on(Mutant::ParticipantChecksQuota) && {
                let writes = decision.writes().map(|(key, value, _)| (key, value));
                extensions::charge_writes(store, shard, writes, |_, stored| stored).is_err()
            };
            apply_decision(
                store,
                &attempt,
                shard,
                if is_refused { &Decision::Abort } else { &decision },
                step,
            )
        }
        TxnCommand::Acked { attempt, shard } => respond(store, &attempt, shard, Response::Acked, step),
    }
}

/// Whether the keys are in order, in their shard and within the limits. Anything else must not get into the
/// tables of a shard.
pub(crate) fn is_well_formed(store: &Store, command: &TxnCommand) -> bool {
    let shards = store.shard_count();
    let fits = |shard: ShardId, key: &[u8]| key.len() <= KEY_BYTES_MAX && shard_of(key, shards) == shard;
    match command {
        TxnCommand::Prepare { shard, keys, .. } => {
            let few = (1..=store.limits.txn_keys_max()).contains(&(keys.len() as u64));
            few && keys.is_sorted_by(|a, b| a.0 < b.0) && keys.iter().all(|(key, _)| fits(*shard, key))
        }
        TxnCommand::Decide { shard, decision, .. } => {
            let small = |value: &Option<Vec<u8>>| {
                value.as_ref().is_none_or(|value| value.len() as u64 <= store.limits.value_bytes_max)
            };
            decision.changes().count() <= BUNDLE_MEMBERS_MAX
                && decision.changes().all(|ChangesView { writes, expiries }| {
                    writes.is_sorted_by(|a, b| a.0 < b.0)
                        && writes.iter().all(|(key, value)| fits(*shard, key) && small(value))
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

/// Whether the attempt has ended: its home shard is served here and isn't waiting for votes.
fn is_over(store: &Store, attempt: &Attempt) -> bool {
    store.shard(attempt.home).is_ok() && !store.record_of(attempt).is_some_and(Record::is_undecided)
}

/// Locks the keys of an attempt in a shard, either all or none.
fn prepare(
    store: &mut Store,
    attempt: Attempt,
    shard: ShardId,
    keys: Vec<(Vec<u8>, Access)>,
    step: &mut Step<'_>,
) -> TxnAnswer {
    let (limits, now) = (store.limits.clone(), store.log_time);
    let is_new = store.shard(shard).is_ok_and(|tables| tables.txns().locks().of_attempt(&attempt).is_none());
    let prepared = store.open(shard, |open| {
        let txns = open.shard().txns();
        if open.is_draining() && is_new {
            return (Prepared::Refused(Conflict::Moving), Vec::new());
        }
        let values = keys.iter().filter(|(_, access)| access.reads);
        let values = values.filter_map(|(key, _)| open.shard().data().pairs.get(&key[..]));
        if values.map(|value| value.as_bytes().len() as u64).sum::<u64>() > limits.txn_bytes {
            // A transaction that holds a lock may be about to make a value smaller.
            let conflict = if txns.locks().allows(&keys) { Conflict::TooLarge } else { Conflict::Older };
            return (Prepared::Refused(conflict), Vec::new());
        }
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
        drop_waiter(store, younger, shard, Conflict::Older, step);
    }
    match prepared {
        Prepared::Granted(lock) => {
            if is_new {
                store.last_batch.grant(shard, lock);
            }
            store.grant(shard, lock).map_or(TxnAnswer::Later, TxnAnswer::Granted)
        }
        Prepared::Waiting => TxnAnswer::Waiting,
        Prepared::Refused(why) => TxnAnswer::Refused(why),
    }
}

/// Applies a decision and releases the lock. Only the group that serves the shard may acknowledge it.
fn apply_decision(
    store: &mut Store,
    attempt: &Attempt,
    shard: ShardId,
    decision: &Decision,
    step: &mut Step<'_>,
) -> TxnAnswer {
    let is_series = matches!(decision, Decision::Series { .. });
    let lock_mutant = if is_series { Mutant::SeriesLockIgnored } else { Mutant::LockNumberIgnored };
    let lock = match store.shard(shard) {
        Ok(tables) => tables.txns().locks().of_attempt(attempt),
        Err(_) if mutants::is_on(Mutant::StrangerAcknowledges) => return TxnAnswer::Done,
        Err(not_serving) => return not_serving.txn_answer(),
    };
    let Some(lock) = lock else { return TxnAnswer::Done };
    if let Some(named) = decision.lock() {
        // The decision was already applied under the lock that it names. The present lock was made by a late
        // Prepare.
        if named != lock && !mutants::is_on(lock_mutant) {
            return TxnAnswer::Done;
        }
        // The shard is served here: it was looked up above.
        let _served = install(store, shard, decision.changes());
    }
    let _served = store.open(shard, |open| open.change_txns(|_, txns, digest| txns.unlock(lock, digest)));
    step.mark_unlocked(shard);
    TxnAnswer::Done
}

/// Delivers the vote for a lock that was granted after waiting. If another group serves the home shard, the
/// vote is queued as a message.
pub(crate) fn deliver_grant(store: &mut Store, shard: ShardId, number: u64, step: &mut Step<'_>) {
    let Some(grant) = store.grant(shard, number) else { return };
    let Some(attempt) =
        store.shard(shard).ok().and_then(|tables| tables.txns().locks().get(number)).map(|lock| lock.attempt)
    else {
        return;
    };
    if store.shard(attempt.home).is_ok() {
        respond(store, &attempt, shard, Response::Granted(grant), step);
    } else {
        let command = TxnCommand::Vote { attempt, shard, grant };
        store.due.push(TxnDuty { to: attempt.home, urgent: true, command });
    }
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
            drop_waiter(store, &attempt, shard, Conflict::Moving, step);
        }
    }
    step.mark_unlocked(shard);
}

/// Refuses the attempt of a dropped waiter. If another group serves the home shard, a message to it is queued.
/// That group would also notice at its next retry, but the message saves the wait.
fn drop_waiter(
    store: &mut Store,
    attempt: &Attempt,
    shard: ShardId,
    conflict: Conflict,
    step: &mut Step<'_>,
) {
    if store.shard(attempt.home).is_ok() {
        respond(store, attempt, shard, Response::Refused(conflict), step);
    } else {
        let command = TxnCommand::Refuse { attempt: *attempt, shard, conflict };
        store.due.push(TxnDuty { to: attempt.home, urgent: true, command });
    }
}
