//! The coordinator of two-phase commit: begins an attempt, counts its votes, decides, and keeps the decision until all
//! participants know it. Its state is a record in the attempt's home shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::store::Store;
use crate::txn::commit::participant::{apply_decision, prepare};
use crate::txn::member::{Member, Wait, by_shard, keys_of, owned};
use crate::txn::record::{ParticipantVote, RecordState, Undecided, attempt_in};
use crate::txn::run::run_members;
use crate::txn::step::Response;
use crate::txn::{Attempt, Conflict, Decision, PreparedVote, Record, Step, TxnAnswer, TxnCommand, TxnDuty};

/// The attempt that would begin now for this transaction.
pub(in crate::txn) fn next_attempt(store: &Store, member: &Member) -> Attempt {
    let home = member.home(store.shard_count());
    let tickets = store.shard(home).map_or(0, |tables| tables.txns().tickets());
    Attempt { home, number: tickets + 1, age: member.age() }
}

/// Begins two-phase commit: locks the keys that are served here, and queues a Prepare for each other shard. The first
/// member must be the oldest. The attempt gets its age and its home shard.
pub(in crate::txn) fn begin(store: &mut Store, mut members: Vec<Member>, step: &mut Step<'_>) {
    if let [single] = &mut members[..] {
        single.wait = Wait::default();
    }
    let oldest = if mutants::is_on(Mutant::AgeOfYoungest) { members.last() } else { members.first() };
    let Some(attempt) = oldest.map(|oldest| next_attempt(store, oldest)) else { return };
    let counted =
        store.open(attempt.home, |open| open.change_txns(|_, txns, _| txns.set_tickets(attempt.number)));
    debug_assert!(counted.is_ok(), "an attempt begins in the group that serves its home shard");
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

pub(in crate::txn) fn set_record(store: &mut Store, attempt: &Attempt, record: Option<Record>) {
    let stored = store.open(attempt.home, |open| open.set_record(attempt.number, record));
    debug_assert!(stored.is_ok(), "the shard of a record is served here");
}

/// Whether the attempt has ended: its home shard is served here and isn't waiting for votes.
pub(super) fn is_over(store: &Store, attempt: &Attempt) -> bool {
    store.shard(attempt.home).is_ok() && !store.record_of(attempt).is_some_and(Record::is_undecided)
}
