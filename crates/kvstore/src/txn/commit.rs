//! Executes transactions: those that one group can run alone, and two-phase commit over several groups.
//!
//! The home shard of a transaction coordinates it. If the group of the home shard serves all its shards, the
//! transaction runs in one step. Otherwise the group begins the transaction, collects votes, decides, and
//! sends the decision until all participants know it. The last missing vote causes the decision in the same
//! step. So the decision is a function of the log, and nothing is sent before it is applied (J. Gray and L.
//! Lamport, "Consensus on Transaction Commit", TODS 2006, §3; here the coordinator is a replicated state
//! machine instead of a process).

use std::collections::BTreeMap;
use std::sync::Arc;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::command::{BusyReason, Refusal, Reply, Request};
use crate::extensions;
use crate::handoff::{NotServing, Open};
use crate::key::shard_of;
use crate::limits::KEY_BYTES_MAX;
use crate::session::{Context, Head};
use crate::store::Store;
use crate::txn::evaluate::{Bounds, Evaluated, Writes, evaluate};
use crate::txn::locks::Prepared;
use crate::txn::record::{ParticipantVote, RecordState, Undecided};
use crate::txn::{
    Access, Age, Attempt, Conflict, Decision, Expiry, PreparedVote, Record, Step, Txn, TxnAnswer, TxnCommand,
    TxnDuty, TxnError,
};

/// Minimum number of operations for which prefetching pays.
const PREFETCHED_MIN: usize = 8;

/// Keys by shard.
type Parts = BTreeMap<ShardId, Vec<(Vec<u8>, Access)>>;
/// The changes of a transaction in one shard, in ascending order of keys.
#[derive(Default)]
pub(crate) struct Changes {
    /// New values, `None` to remove a key.
    writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// When keys expire. Written keys that aren't here never do.
    expiries: Vec<(Vec<u8>, Expiry)>,
}

impl Changes {
    /// Makes the changes in a shard. `led_ms` is the group's led time.
    pub(crate) fn install(&self, open: &mut Open<'_>, led_ms: u64) {
        for (key, value, expiry) in self.writes() {
            open.install_write(key, value, expiry, led_ms);
        }
        for (key, expiry) in self.other_expiries() {
            open.expire(key, expiry, led_ms);
        }
    }

    /// The written keys with their new values, and when they expire.
    pub(crate) fn writes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>, Expiry)> {
        self.writes.iter().map(|(key, value)| {
            let at = self.expiries.binary_search_by(|(other, _)| other.cmp(key));
            let expiry = at.ok().and_then(|at| self.expiries.get(at));
            (&key[..], value.as_deref(), expiry.map_or(Expiry::Never, |(_, expiry)| *expiry))
        })
    }

    /// When keys expire that aren't written.
    pub(crate) fn other_expiries(&self) -> impl Iterator<Item = (&[u8], Expiry)> {
        let is_written =
            |key: &Vec<u8>| self.writes.binary_search_by(|(written, _)| written.cmp(key)).is_ok();
        let others = self.expiries.iter().filter(move |(key, _)| !is_written(key));
        others.map(|(key, expiry)| (&key[..], *expiry))
    }
}

impl Decision {
    /// The lock that a commit names, and what the commit changes. `None` for an abort.
    pub(crate) fn committed(self) -> Option<(u64, Changes)> {
        match self {
            Decision::Commit { lock, writes } => Some((lock, Changes { writes, expiries: Vec::new() })),
            Decision::Install { lock, writes, expiries } => Some((lock, Changes { writes, expiries })),
            Decision::Abort => None,
        }
    }
}

/// Applies a client's transaction, whose log entry is `bytes`. Returns `None` if the reply comes in a later
/// step.
pub(crate) fn apply_txn(
    store: &mut Store,
    request: &Request<&[u8]>,
    txn: &Txn,
    bytes: &[u8],
    head: &Head,
    step: &mut Step<'_>,
) -> Result<Option<Reply>, NotServing> {
    let home = request.shard;
    let shard = store.shard(home)?;
    if let Some(number) = shard.txns().undecided(head.client, head.sequence) {
        return Ok(attach(store, home, number, head));
    }
    let limits = store.limits.clone();
    let context = Context { limits: &limits, log_time: store.log_time, led_ms: store.led_time.ms };
    if let Some(answer) = shard.sessions().check(head, !txn.is_read_only(), &context) {
        return Ok(Some(answer));
    }
    let parts = txn.parts(store.shard_count());
    let is_here = parts.keys().all(|shard| store.shard(*shard).is_ok());
    let is_locked = |(shard, keys): &(&ShardId, &Vec<_>)| {
        store.shard(**shard).is_ok_and(|tables| !tables.txns().locks().allows(keys))
    };
    match parts.iter().find(is_locked) {
        None if is_here => run_here(store, txn, &parts, head),
        // In a shard that is about to move, no more keys are locked. A transaction that one entry can execute
        // still waits and runs.
        Some((shard, _)) if is_here && parts.keys().any(|shard| store.is_draining(*shard)) => {
            park(store, *shard, bytes, step)
        }
        _ => begin(store, txn, parts, bytes, head, step),
    }
}

/// Makes a retry of an undecided transaction wait for the same decision.
fn attach(store: &mut Store, home: ShardId, number: u64, head: &Head) -> Option<Reply> {
    let record = store.record(home, number)?;
    let RecordState::Undecided(undecided) = &record.state else { return None };
    if undecided.request_hash != head.request_hash {
        // The other request may still be aborted, and then the sequence is unused.
        return Some(Reply::Refused(Refusal::Busy(BusyReason::Locked)));
    }
    let mut again = Record::clone(record);
    if let RecordState::Undecided(undecided) = &mut again.state {
        undecided.attached = undecided.attached.saturating_add(1);
    }
    set_record(store, home, number, Some(again));
    None
}

/// Runs a transaction in one step. All its shards are served here, and none of its keys is locked.
fn run_here(store: &mut Store, txn: &Txn, parts: &Parts, head: &Head) -> Result<Option<Reply>, NotServing> {
    for (shard, keys) in parts {
        // One more change, for the client's row.
        let changes = keys.len() as u64 + 1;
        if !store.open(*shard, |open| open.has_room(changes))? {
            return Ok(Some(Reply::Refused(Refusal::Busy(BusyReason::Moving))));
        }
    }
    if txn.then.len() >= PREFETCHED_MIN {
        store.prefetch_keys(
            parts.iter().flat_map(|(shard, keys)| keys.iter().map(|(key, _)| (*shard, &key[..]))),
        );
    }
    let shards = store.shard_count();
    let only_shard = parts.keys().next().copied().filter(|_| parts.len() == 1);
    let found = |key: &[u8]| {
        let value =
            store.shard(only_shard.unwrap_or_else(|| shard_of(key, shards))).ok()?.data().pairs.get(key)?;
        Some((value.as_bytes(), value.parts().0))
    };
    let (reply, changes) = match evaluate(txn, &bounds(store), found) {
        Ok(Evaluated { reply, writes, expiries }) => {
            let home = parts.keys().next().copied().unwrap_or_default();
            if let Err(refusal) = extensions::charge_writes(store, home, borrowed(&writes), |_| None) {
                return Ok(Some(Reply::Refused(refusal)));
            }
            (Reply::Txn(Box::new(reply)), by_shard(writes, expiries, shards))
        }
        Err((op, error)) => (Reply::TxnFailed { op, error }, BTreeMap::new()),
    };
    for (shard, changes) in &changes {
        install(store, *shard, changes)?;
    }
    remember(store, shard_of(txn.first_key().unwrap_or_default(), shards), txn, head, &reply)?;
    Ok(Some(reply))
}

/// Parks a request until something is unlocked in this shard. If the request has waited before, here or in
/// another shard, its waiting time continues.
pub(crate) fn park(
    store: &mut Store,
    shard: ShardId,
    bytes: &[u8],
    step: &Step<'_>,
) -> Result<Option<Reply>, NotServing> {
    let (limits, since) = (store.limits.clone(), step.waited_since.unwrap_or(store.log_time));
    let parked = store.open(shard, |open| {
        open.change_txns(|id, txns, digest| txns.park(id, bytes, since, &limits, digest))
    })?;
    Ok((!parked).then_some(Reply::Refused(Refusal::Busy(BusyReason::Locked))))
}

/// Begins two-phase commit: locks the keys that are served here, and queues a Prepare for each other shard.
fn begin(
    store: &mut Store,
    txn: &Txn,
    parts: Parts,
    bytes: &[u8],
    head: &Head,
    step: &mut Step<'_>,
) -> Result<Option<Reply>, NotServing> {
    let home = shard_of(txn.first_key().unwrap_or_default(), store.shard_count());
    let busy = if parts.keys().any(|shard| store.is_draining(*shard)) {
        Some(BusyReason::Moving)
    } else {
        (!store.shard(home)?.txns().has_room(&store.limits)).then_some(BusyReason::Transactions)
    };
    if let Some(busy) = busy {
        return Ok(Some(Reply::Refused(Refusal::Busy(busy))));
    }
    let age = Age { sent_at: head.sent_at, client: head.client, sequence: head.sequence };
    let number = store.shard(home)?.txns().tickets() + 1;
    let attempt = Attempt { home, number, age };
    // The transaction holds no lock yet, so it may wait for older ones by being parked. For younger ones it
    // waits in the lock table instead, where it comes before later transactions. Otherwise, with many keys,
    // it might never find all of them free at once.
    let refused = |(shard, keys): &(&ShardId, &Vec<_>)| {
        store.shard(**shard).is_ok_and(|tables| tables.txns().locks().refuses(&attempt, keys))
    };
    if let Some((shard, _)) = parts.iter().find(refused) {
        return park(store, *shard, bytes, step);
    }
    store.open(home, |open| open.change_txns(|_, txns, _| txns.set_tickets(number)))?;
    let mut votes = BTreeMap::new();
    let mut remote = Vec::new();
    let mut refused = None;
    for (shard, keys) in parts {
        let mut asked = ParticipantVote::new(keys.len());
        if store.shard(shard).is_err() {
            let command = TxnCommand::Prepare { attempt, shard, keys };
            remote.push(TxnDuty { to: shard, urgent: true, command });
        } else if refused.is_none() {
            match prepare(store, attempt, shard, keys, step) {
                TxnAnswer::Granted(grant) => asked.grant = Some(Arc::new(grant)),
                TxnAnswer::Refused(conflict) => refused = Some(conflict),
                _ => {}
            }
        }
        votes.insert(shard, asked);
    }
    let undecided = Undecided {
        ack_through: head.ack_through,
        request_hash: head.request_hash,
        attached: 1,
        txn: Arc::new(txn.clone()),
        votes,
    };
    let is_complete = undecided.missing().next().is_none();
    let state = RecordState::Undecided(Box::new(undecided));
    let record = Record { attempt, since: store.log_time, state };
    let complete = is_complete.then(|| record.clone());
    set_record(store, home, number, Some(record));
    match (refused, complete) {
        // No other group knows of the attempt yet.
        (Some(conflict), _) => give_up(store, &attempt, conflict, false, step),
        (None, Some(record)) => decide(store, &record, step),
        (None, None) => {
            for duty in remote {
                store.due.push(duty);
            }
        }
    }
    Ok(None)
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
    take_vote(store, attempt, shard, grant, step);
    // The home shard is served here and has no record of the attempt. A commit is remembered until all
    // participants have acknowledged it, so the answer is an abort.
    let unknown = TxnAnswer::Decided(Decision::Abort);
    let Some(record) = store.record_of(attempt) else { return unknown };
    match &record.state {
        RecordState::Undecided(undecided) if undecided.votes.contains_key(&shard) => TxnAnswer::Undecided,
        RecordState::Undecided(_) => unknown,
        RecordState::Decided { pending } => match pending.get(&shard) {
            Some(
                decision @ (Decision::Commit { lock: voted, .. } | Decision::Install { lock: voted, .. }),
            ) if *voted == lock => TxnAnswer::Decided(decision.clone()),
            Some(_) | None => unknown,
        },
    }
}

/// Records a vote that is missing. The last missing vote causes the decision.
fn take_vote(store: &mut Store, attempt: &Attempt, shard: ShardId, grant: PreparedVote, step: &mut Step<'_>) {
    let Some(record) = store.record_of(attempt) else { return };
    let RecordState::Undecided(undecided) = &record.state else { return };
    // A vote that only asks for the decision contains no values.
    if !undecided.votes.get(&shard).is_some_and(|asked| asked.is_answered_by(&grant)) {
        return;
    }
    let mut again = Record::clone(record);
    let RecordState::Undecided(undecided) = &mut again.state else { return };
    if let Some(asked) = undecided.votes.get_mut(&shard) {
        asked.grant = Some(Arc::new(grant));
    }
    if undecided.missing().next().is_none() {
        return decide(store, &again, step);
    }
    set_record(store, attempt.home, attempt.number, Some(again));
}

/// Decides an attempt from a record that has all votes. The decision replaces the stored record.
fn decide(store: &mut Store, record: &Record, step: &mut Step<'_>) {
    let attempt = &record.attempt;
    let RecordState::Undecided(undecided) = &record.state else { return };
    let head = record.head(undecided);
    // The client no longer waits for this request, so it must not take effect any more.
    if store.shard(attempt.home).is_ok_and(|home| home.sessions().is_over(&head)) {
        return give_up(store, attempt, Conflict::GivenUp, true, step);
    }
    let shards = store.shard_count();
    let parts = undecided.txn.parts(shards);
    let grants =
        || undecided.votes.iter().filter_map(|(shard, asked)| Some((shard, asked.grant.as_deref()?)));
    let found: BTreeMap<&[u8], (&[u8], u64)> = grants()
        .flat_map(|(shard, grant)| parts.get(shard).into_iter().flatten().zip(&grant.found))
        .filter_map(|((key, _), found)| {
            found.as_ref().map(|(value, version)| (&key[..], (&value[..], *version)))
        })
        .collect();
    match evaluate(&undecided.txn, &bounds(store), |key| found.get(key).copied()) {
        Err((op, error)) => fail(store, attempt, op, error, step),
        Ok(evaluated) => {
            // A participant can't refuse a commit, so this group pays for the growth in all groups (P16).
            let length = |key: &[u8]| {
                let (value, number) = found.get(key)?;
                let (_, access) =
                    parts.get(&shard_of(key, shards))?.iter().find(|(other, _)| other == key)?;
                Some(if access.reads { value.len() } else { usize::try_from(*number).ok()? })
            };
            if let Err(refusal) =
                extensions::charge_writes(store, attempt.home, borrowed(&evaluated.writes), length)
            {
                let aborts = undecided.votes.keys().map(|shard| (*shard, Decision::Abort)).collect();
                return end(store, attempt, aborts, &Reply::Refused(refusal), step);
            }
            let mut changes = by_shard(evaluated.writes, evaluated.expiries, shards);
            let commit = |(shard, grant): (&ShardId, &PreparedVote)| {
                let (lock, Changes { writes, expiries }) =
                    (grant.lock, changes.remove(shard).unwrap_or_default());
                let decision = if expiries.is_empty() {
                    Decision::Commit { lock, writes }
                } else {
                    Decision::Install { lock, writes, expiries }
                };
                (*shard, decision)
            };
            let decisions = grants().map(commit).collect();
            let reply = Reply::Txn(Box::new(evaluated.reply));
            // The home shard is served here, since this group has the record of the attempt.
            let _served = remember(store, attempt.home, &undecided.txn, &head, &reply);
            end(store, attempt, decisions, &reply, step);
        }
    }
}

/// Ends a transaction that can't be executed, and records the failure.
fn fail(store: &mut Store, attempt: &Attempt, op: u32, error: TxnError, step: &mut Step<'_>) {
    let Some(record) = store.record_of(attempt).cloned() else { return };
    let RecordState::Undecided(undecided) = &record.state else { return };
    let reply = Reply::TxnFailed { op, error };
    let _served = remember(store, attempt.home, &undecided.txn, &record.head(undecided), &reply);
    let decisions = undecided.votes.keys().map(|shard| (*shard, Decision::Abort)).collect();
    end(store, attempt, decisions, &reply, step);
}

/// Aborts an undecided attempt. It leaves no trace in the session table, so the transaction may be retried.
/// `is_announced` says whether other groups may know of the attempt.
fn give_up(store: &mut Store, attempt: &Attempt, why: Conflict, is_announced: bool, step: &mut Step<'_>) {
    let Some(record) = store.record_of(attempt) else { return };
    let RecordState::Undecided(undecided) = &record.state else { return };
    if why == Conflict::TooLarge {
        return fail(store, attempt, 0, TxnError::TooLarge, step);
    }
    let needs_decision = |shard: &&ShardId| is_announced || store.shard(**shard).is_ok();
    let decisions =
        undecided.votes.keys().filter(needs_decision).map(|shard| (*shard, Decision::Abort)).collect();
    end(store, attempt, decisions, &Reply::Refused(Refusal::Conflict(why)), step);
}

/// Ends an attempt: replies to the waiting requests, applies the decisions for shards that are served here,
/// and keeps the others until their participants know them.
fn end(
    store: &mut Store,
    attempt: &Attempt,
    decisions: BTreeMap<ShardId, Decision>,
    reply: &Reply,
    step: &mut Step<'_>,
) {
    let Some(record) = store.record_of(attempt) else { return };
    let RecordState::Undecided(undecided) = &record.state else { return };
    let (attached, since, id) = (undecided.attached, record.since, record.head(undecided).id());
    // A shard with locks can't move, so the shards that were locked here are still served here.
    let mut pending = decisions;
    let here: Vec<_> = pending.extract_if(.., |shard, _| store.shard(*shard).is_ok()).collect();
    let is_over = pending.is_empty() || mutants::is_on(Mutant::DecisionNotLogged);
    let record = Record { attempt: *attempt, since, state: RecordState::Decided { pending } };
    let due = record.duties(store.shard_count());
    set_record(store, attempt.home, attempt.number, (!is_over).then_some(record));
    for duty in due {
        store.due.push(duty);
    }
    for (shard, decision) in here {
        apply_decision(store, attempt, shard, decision, step);
    }
    for _ in 0..attached {
        step.reply(id, reply.clone());
    }
    step.mark_unlocked(attempt.home);
}

/// Handles a participant's acknowledgement of the decision. The last one removes the record.
fn acked(store: &mut Store, attempt: &Attempt, shard: ShardId) -> TxnAnswer {
    if let Err(not_serving) = store.shard(attempt.home) {
        return not_serving.txn_answer();
    }
    if let Some(record) = store.record_of(attempt)
        && let RecordState::Decided { pending } = &record.state
        && pending.contains_key(&shard)
    {
        let left = (pending.len() > 1).then(|| {
            let mut pending = pending.clone();
            pending.remove(&shard);
            Record { state: RecordState::Decided { pending }, ..*record }
        });
        set_record(store, attempt.home, attempt.number, left);
    }
    TxnAnswer::Done
}

/// Aborts an attempt because a participant refused it or because it took too long.
fn abort_attempt(store: &mut Store, attempt: &Attempt, why: Conflict, step: &mut Step<'_>) -> TxnAnswer {
    if let Err(not_serving) = store.shard(attempt.home) {
        return not_serving.txn_answer();
    }
    give_up(store, attempt, why, true, step);
    TxnAnswer::Done
}

/// Records the reply to a transaction in its home shard. For a read-only transaction, it only updates the
/// client's row.
fn remember(
    store: &mut Store,
    home: ShardId,
    txn: &Txn,
    head: &Head,
    reply: &Reply,
) -> Result<(), NotServing> {
    let limits = store.limits.clone();
    let context = Context { limits: &limits, log_time: store.log_time, led_ms: store.led_time.ms };
    let outcome = (!txn.is_read_only()).then_some(reply);
    store.open(home, |open| open.record(head, &context, outcome))
}

fn bounds(store: &Store) -> Bounds {
    Bounds { value_bytes_max: store.limits.value_bytes_max, txn_bytes_max: store.limits.txn_bytes }
}

fn set_record(store: &mut Store, home: ShardId, number: u64, record: Option<Record>) {
    // The shard of a record is always served here.
    let _served = store.open(home, |open| open.set_record(number, record));
}

// The participant's part, for transactions with any home shard: lock and vote, apply the decision, and let
// waiting requests continue.

/// Applies a command about a transaction, from another group or from this group's leader. `None` if the
/// command is invalid.
pub(crate) fn apply_between(
    store: &mut Store,
    command: TxnCommand,
    step: &mut Step<'_>,
) -> Option<TxnAnswer> {
    if !is_well_formed(store, &command) {
        return None;
    }
    Some(match command {
        // The Prepare arrived late. Its lock would belong to no transaction.
        TxnCommand::Prepare { attempt, .. } if is_over(store, &attempt) => {
            TxnAnswer::Decided(Decision::Abort)
        }
        TxnCommand::Prepare { attempt, shard, keys } => prepare(store, attempt, shard, keys, step),
        TxnCommand::Vote { attempt, shard, grant } => vote(store, &attempt, shard, grant, step),
        TxnCommand::Refuse { attempt, conflict, .. } => abort_attempt(store, &attempt, conflict, step),
        TxnCommand::Expire { attempt } => abort_attempt(store, &attempt, Conflict::TimedOut, step),
        TxnCommand::Decide { attempt, shard, decision } => {
            let is_refused = mutants::is_on(Mutant::ParticipantChecksQuota)
                && decision.clone().committed().is_some_and(|(_, changes)| {
                    extensions::charge_writes(
                        store,
                        shard,
                        changes.writes().map(|(key, value, _)| (key, value)),
                        |_| None,
                    )
                    .is_err()
                });
            apply_decision(store, &attempt, shard, if is_refused { Decision::Abort } else { decision }, step)
        }
        TxnCommand::Acked { attempt, shard } => acked(store, &attempt, shard),
    })
}

/// Whether the keys are in order, in their shard and within the limits. Anything else must not get into the
/// tables of a shard.
pub(crate) fn is_well_formed(store: &Store, command: &TxnCommand) -> bool {
    let shards = store.shard_count();
    let fits = |shard: ShardId, key: &[u8]| key.len() <= KEY_BYTES_MAX && shard_of(key, shards) == shard;
    match command {
        TxnCommand::Prepare { shard, keys, .. } => {
            let few = (1..=store.limits.txn_keys).contains(&(keys.len() as u64));
            few && keys.is_sorted_by(|a, b| a.0 < b.0) && keys.iter().all(|(key, _)| fits(*shard, key))
        }
        TxnCommand::Decide {
            shard,
            decision: decision @ (Decision::Commit { writes, .. } | Decision::Install { writes, .. }),
            ..
        } => {
            let expiries =
                if let Decision::Install { expiries, .. } = decision { &expiries[..] } else { &[] };
            let small = |value: &Option<Vec<u8>>| {
                value.as_ref().is_none_or(|value| value.len() as u64 <= store.limits.value_bytes_max)
            };
            writes.is_sorted_by(|a, b| a.0 < b.0)
                && writes.iter().all(|(key, value)| fits(*shard, key) && small(value))
                && expiries.is_sorted_by(|a, b| a.0 < b.0)
                && expiries.iter().all(|(key, _)| fits(*shard, key))
        }
        TxnCommand::Decide { .. }
        | TxnCommand::Vote { .. }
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
    decision: Decision,
    step: &mut Step<'_>,
) -> TxnAnswer {
    let lock = match store.shard(shard) {
        Ok(tables) => tables.txns().locks().of_attempt(attempt),
        Err(_) if mutants::is_on(Mutant::StrangerAcknowledges) => return TxnAnswer::Done,
        Err(not_serving) => return not_serving.txn_answer(),
    };
    let Some(lock) = lock else { return TxnAnswer::Done };
    if let Some((named, changes)) = decision.committed() {
        // The decision was already applied under the lock that it names. The present lock was made by a late
        // Prepare.
        if named != lock && !mutants::is_on(Mutant::LockNumberIgnored) {
            return TxnAnswer::Done;
        }
        // The shard is served here: it was looked up above.
        let _served = install(store, shard, &changes);
    }
    let _served = store.open(shard, |open| open.change_txns(|_, txns, digest| txns.unlock(lock, digest)));
    step.mark_unlocked(shard);
    TxnAnswer::Done
}

/// Writes the new values of a transaction, and sets when keys expire.
fn install(store: &mut Store, shard: ShardId, changes: &Changes) -> Result<(), NotServing> {
    let led_ms = store.led_time.ms;
    store.open(shard, |open| changes.install(open, led_ms))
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
        take_vote(store, &attempt, shard, grant, step);
    } else {
        let command = TxnCommand::Vote { attempt, shard, grant };
        store.due.push(TxnDuty { to: attempt.home, urgent: true, command });
    }
}

/// Aborts the attempts that wait for locks in a shard that is about to move.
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

/// Aborts the attempt of a dropped waiter. If another group serves the home shard, a message to it is queued.
/// That group would also notice at its next retry, but the message saves the wait.
fn drop_waiter(
    store: &mut Store,
    attempt: &Attempt,
    shard: ShardId,
    conflict: Conflict,
    step: &mut Step<'_>,
) {
    if store.shard(attempt.home).is_ok() {
        return give_up(store, attempt, conflict, true, step);
    }
    let command = TxnCommand::Refuse { attempt: *attempt, shard, conflict };
    store.due.push(TxnDuty { to: attempt.home, urgent: true, command });
}

fn borrowed<'a>(writes: &'a Writes<'_>) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
    writes.iter().map(|(key, value)| (&key[..], value.as_deref()))
}

fn by_shard(
    writes: Writes<'_>,
    expiries: BTreeMap<Vec<u8>, Expiry>,
    shards: u16,
) -> BTreeMap<ShardId, Changes> {
    let mut parts: BTreeMap<ShardId, Changes> = BTreeMap::new();
    for (key, value) in writes {
        parts.entry(shard_of(key, shards)).or_default().writes.push((key.to_vec(), value));
    }
    for (key, expiry) in expiries {
        parts.entry(shard_of(&key, shards)).or_default().expiries.push((key, expiry));
    }
    parts
}
