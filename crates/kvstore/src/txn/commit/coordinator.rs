//! The coordinator of two-phase commit: begins an attempt, counts its votes, decides, and keeps the decision until all
//! participants know it. Its state is a record in the attempt's home shard. It takes steps 1, 3 and 5 of the example in
//! the parent module.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::limits::BUNDLE_TXNS_MAX;
use crate::store::Store;
use crate::txn::bundled::{Bundled, KeyUse, Wait, by_shard, keys_of, owned};
use crate::txn::commit::participant::{apply_decision, prepare};
use crate::txn::record::{ParticipantVote, RecordState, Undecided};
use crate::txn::run::run_attempt;
use crate::txn::step::Response;
use crate::txn::{
    Attempt, Conflict, Decision, PreparedVote, Record, Step, TxnAnswer, TxnCommand, TxnDuty, seeded,
};

/// The attempt that would begin now, with this transaction as its oldest one.
pub(in crate::txn) fn next_attempt(store: &Store, oldest: &Bundled) -> Attempt {
    let home = oldest.home(store.shard_count());
    let tickets = store.shard(home).map_or(0, |tables| tables.txns().tickets());
    Attempt { home, number: tickets + 1, age: oldest.age() }
}

/// Begins two-phase commit: locks the keys that are served here, and queues a Prepare for each other shard. The attempt
/// gets the age and the home shard of the first transaction.
pub(in crate::txn) fn begin(store: &mut Store, mut txns: Vec<Bundled>, step: &mut Step<'_>) {
    debug_assert!(txns.is_sorted_by_key(Bundled::age), "the oldest transaction comes first (P10)");
    debug_assert!(txns.len() <= BUNDLE_TXNS_MAX, "participants reject a decision with more steps");
    if let [single] = &mut txns[..] {
        // The encoded record of a single transaction has no wait, and a restored replica must have the same state (P5).
        single.wait = Wait::default();
    }
    let Some(oldest) = txns.first() else { return };
    let oldest = seeded::take_youngest(oldest, &txns);
    // Use up a number of the home shard, so that late messages of one attempt never count for another.
    let attempt = next_attempt(store, oldest);
    let counted =
        store.open(attempt.home, |open| open.change_txns(|_, table, _| table.set_tickets(attempt.number)));
    debug_assert!(counted.is_ok(), "an attempt begins in the group that serves its home shard");

    // Prepare the local shards first. They need no message, and a refusal here may save all remote Prepares.
    let shards = store.shard_count();
    let txns = Arc::<[Bundled]>::from(txns);
    let keys = keys_of(&txns, shards);
    let votes = by_shard(&keys).map(|(shard, keys)| (shard, ParticipantVote::new(keys))).collect();
    let mut undecided = Undecided { txns: txns.clone(), votes, refusals: BTreeMap::new() };
    let remote = prepare_here(store, attempt, &keys, &mut undecided, step);
    if !undecided.is_complete(shards) {
        for duty in remote {
            store.due.push(duty);
        }
    } else if undecided.refusals.values().all(|conflict| *conflict != Conflict::TooLarge) {
        // No other group knows of the attempt, so none needs the decision. After `TooLarge` they get it anyway, because
        // all releases must reach the same state (P5).
        undecided.votes.retain(|shard, _| store.shard(*shard).is_ok());
    }
    decide_or_wait(store, attempt, store.log_time, undecided, step);
}

/// Prepares the participants that are served here, and records their answers. Returns the Prepares for the other ones.
fn prepare_here(
    store: &mut Store,
    attempt: Attempt,
    keys: &[KeyUse<'_>],
    undecided: &mut Undecided,
    step: &mut Step<'_>,
) -> Vec<TxnDuty> {
    let mut remote = Vec::new();
    let mut bytes_left = store.limits.txn_bytes;
    for (shard, keys) in by_shard(keys) {
        let attempt = seeded::age_per_shard(attempt, shard, &undecided.txns, store.shard_count());
        let keys = owned(keys);
        if store.shard(shard).is_err() {
            let command = TxnCommand::Prepare { attempt, shard, keys };
            remote.push(TxnDuty { to: shard, urgent: true, command });
            continue;
        }
        // One refusal aborts a single transaction. In a bundle, the other transactions may still need this shard.
        if !undecided.is_bundle() && !undecided.refusals.is_empty() {
            continue;
        }
        match prepare(store, attempt, shard, keys, step) {
            TxnAnswer::Granted(grant) => undecided.add_vote(shard, grant, &mut bytes_left),
            TxnAnswer::Refused(conflict) => undecided.add_refusal(shard, conflict),
            // The attempt waits in the lock table. The shard votes when it grants the lock.
            _ => {}
        }
    }
    remote
}

/// Handles the vote of a participant that has locked its keys, or its question about the decision.
pub(super) fn vote(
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
        // This shard hasn't begun such an attempt. An abort would be wrong if it did so later.
        return TxnAnswer::Later;
    }
    let lock = grant.lock;
    respond(store, attempt, shard, Response::Granted(grant), step);
    // The record keeps a commit until its participant has acknowledged it. So if it has no commit for this lock, the
    // answer is an abort.
    let abort = TxnAnswer::Decided(Decision::Abort);
    let Some(record) = store.record_of(attempt) else { return abort };
    match &record.state {
        RecordState::Undecided(undecided) if undecided.votes.contains_key(&shard) => TxnAnswer::Undecided,
        RecordState::Undecided(_) => abort,
        RecordState::Decided { pending } => match pending.get(&shard) {
            Some(decision) if decision.lock() == Some(lock) => TxnAnswer::Decided(decision.clone()),
            Some(_) | None => abort,
        },
    }
}

/// Counts a participant's response, at once or at the end of the log entry. The home shard must be served here.
pub(super) fn respond(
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
pub(super) fn expire(store: &mut Store, attempt: &Attempt, step: &mut Step<'_>) -> TxnAnswer {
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

/// Writes responses to the record of their attempt. Votes and refusals count only before the decision, and
/// acknowledgements only after it. The last acknowledgement removes the record.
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
                    Response::Granted(grant) => undecided.add_vote(shard, grant, &mut bytes_left),
                    Response::Refused(conflict) => undecided.add_refusal(shard, conflict),
                    Response::Acked => {}
                }
            }
            // A repeated response leaves the record as it is.
            let has_changed =
                undecided.refusals != before.refusals || undecided.missing().ne(before.missing());
            if has_changed {
                decide_or_wait(store, attempt, since, undecided, step);
            }
        }
        RecordState::Decided { pending: before } => {
            let acks = responses.iter().filter(|(_, response)| matches!(response, Response::Acked));
            let mut acked: Vec<_> = acks.map(|(shard, _)| shard).collect();
            acked.sort_unstable();
            if !acked.iter().any(|shard| before.contains_key(shard)) {
                return;
            }
            // A decision may be forgotten only when its participant has it: without a record, `vote` says
            // abort.
            let left = before.iter().filter(|(shard, _)| acked.binary_search(shard).is_err());
            let pending: BTreeMap<_, _> = left.map(|(shard, decision)| (*shard, decision.clone())).collect();
            if pending.is_empty() {
                set_record(store, &attempt, None);
            } else {
                let state = RecordState::Decided { pending };
                set_record(store, &attempt, Some(Record { attempt, since, state }));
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

/// Decides an attempt: runs its transactions, applies the decisions for shards that are served here, and keeps the others
/// until their participants know them.
fn decide(store: &mut Store, attempt: Attempt, since: LogTime, undecided: &Undecided, step: &mut Step<'_>) {
    // This is the commit point. The outcome depends only on the log, so a new leader reaches the same one.
    let decisions = run_attempt(store, attempt.home, undecided, step);
    // A shard with locks can't move, so the shards that were locked here are still served here.
    let (here, pending): (Vec<_>, _) =
        decisions.into_iter().partition(|(shard, _)| store.shard(*shard).is_ok());
    // The record lets any later leader repeat the decision until the other groups have applied it (P17).
    let keeps_record = !pending.is_empty() && !mutants::is_on(Mutant::DecisionNotLogged);
    let record =
        Record { attempt, since, state: RecordState::Decided { pending: BTreeMap::from_iter(pending) } };
    for duty in record.duties(store.shard_count()) {
        store.due.push(duty);
    }
    set_record(store, &attempt, keeps_record.then_some(record));
    for (shard, decision) in here {
        apply_decision(store, &attempt, shard, &decision, step);
    }
    step.mark_unlocked(attempt.home);
}

/// Replaces the record of an attempt, or removes it.
pub(in crate::txn) fn set_record(store: &mut Store, attempt: &Attempt, record: Option<Record>) {
    let stored = store.open(attempt.home, |open| open.set_record(attempt.number, record));
    debug_assert!(stored.is_ok(), "the shard of a record is served here");
}

/// Whether the attempt has ended: its home shard is served here and isn't waiting for votes.
pub(super) fn is_over(store: &Store, attempt: &Attempt) -> bool {
    store.shard(attempt.home).is_ok() && !store.record_of(attempt).is_some_and(Record::is_undecided)
}
