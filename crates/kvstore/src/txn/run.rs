//! Runs transactions whose keys nobody else can change: one whose keys are all here and free, or the members of an
//! attempt that has its votes. Each is checked, charged and answered by itself.

use std::collections::BTreeMap;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::command::{BusyReason, Refusal, Reply};
use crate::extensions;
use crate::handoff::NotServing;
use crate::key::shard_of;
use crate::session::Context;
use crate::store::Store;
use crate::txn::evaluate::{Bounds, Evaluated, Writes, evaluate};
use crate::txn::member::{KeyUse, Member, by_shard};
use crate::txn::overlay::Overlay;
use crate::txn::record::{ParticipantVote, Undecided};
use crate::txn::{Changes, ChangesView, Conflict, Decision, Expiry, Step, TxnError, legacy, seeded};

/// Minimum number of operations for which prefetching pays.
const PREFETCHED_MIN: usize = 8;
/// Age from which a refused member gets an attempt of its own, in ms of log time. `apply` uses it, so it is the same in
/// all releases.
const ALONE_AFTER_MS: u64 = 250;

/// Runs a transaction in one step. All its shards are served here, and none of its keys is locked.
pub(super) fn run_here(store: &mut Store, member: &Member, keys: &[KeyUse<'_>]) -> Result<Reply, NotServing> {
    for (shard, keys) in by_shard(keys) {
        // One more change, for the client's row.
        let changes = keys.len() as u64 + 1;
        if !store.open(shard, |open| open.has_room(changes))? {
            return Ok(Reply::Refused(Refusal::Busy(BusyReason::Moving)));
        }
    }
    if member.txn.then.len() >= PREFETCHED_MIN {
        store.prefetch_keys(keys.iter().map(|it| (it.shard, it.key)));
    }
    let shards = store.shard_count();
    let lowest = keys.first().map(|it| it.shard).unwrap_or_default();
    let has_one_shard = keys.last().is_some_and(|it| it.shard == lowest);
    let found = |key: &[u8]| {
        let shard = if has_one_shard { lowest } else { shard_of(key, shards) };
        let value = store.shard(shard).ok()?.data().pairs.get(key)?;
        Some((value.as_bytes(), value.parts().0))
    };
    let deadline = |key: &[u8]| store.shard(shard_of(key, shards)).ok()?.data().deadline(key);
    let reply = match evaluate(&member.txn, &bounds(store), found, deadline) {
        Ok(Evaluated { reply, writes, expiries }) => {
            if let Err(refusal) =
                extensions::charge_writes(store, lowest, borrowed(&writes), |_, stored| stored)
            {
                return Ok(Reply::Refused(refusal));
            }
            for (shard, changes) in split(writes, expiries, shards) {
                install(store, shard, [changes.view()])?;
            }
            Reply::Txn(Box::new(reply))
        }
        Err((op, error)) => Reply::TxnFailed { op, error },
    };
    remember(store, member.home(shards), member, &reply)?;
    Ok(reply)
}

/// Runs the members of an attempt in order, and replies to them. `anchor` is the shard with its record. Returns the
/// decision for each participant.
pub(super) fn run_members(
    store: &mut Store,
    anchor: ShardId,
    undecided: &Undecided,
    step: &mut Step<'_>,
) -> Vec<(ShardId, Decision)> {
    let shards = store.shard_count();
    let overlay = Overlay::new(undecided, shards);
    let mut run = Run { undecided, overlay, changes: BTreeMap::new(), bytes: 0, commits: false };
    for member in undecided.members.iter() {
        let home = if mutants::is_on(Mutant::SessionInAnchor) { anchor } else { member.home(shards) };
        match run.member(store, home, member) {
            Outcome::Executed(reply) => {
                let stored = remember(store, home, member, &reply);
                debug_assert!(stored.is_ok(), "a member is executed only if its home shard serves");
                step.reply_to(member, reply);
            }
            Outcome::Skipped(reply) => step.reply_to(member, reply),
            Outcome::Deferred { runs_alone } => {
                let mut member = member.clone();
                member.wait.returns = member.wait.returns.saturating_add(1);
                member.wait.runs_alone = runs_alone;
                store.queue_mut().push(member);
            }
        }
    }
    undecided.votes.iter().map(|(shard, asked)| (*shard, run.take_decision(*shard, asked))).collect()
}

/// The results of the members so far.
struct Run<'a> {
    undecided: &'a Undecided,
    overlay: Overlay<'a>,
    changes: BTreeMap<ShardId, Vec<Changes>>,
    /// Size of the changes and replies, in bytes.
    bytes: u64,
    /// Whether a member has succeeded.
    commits: bool,
}

enum Outcome {
    /// The member has succeeded or failed for good, so its reply is stored.
    Executed(Reply),
    /// It was refused, or had run before. This leaves no trace.
    Skipped(Reply),
    /// It returns to the queue because of other members.
    Deferred { runs_alone: bool },
}

impl Run<'_> {
    fn member(&mut self, store: &mut Store, home: ShardId, member: &Member) -> Outcome {
        let is_bundle = self.undecided.is_bundle();
        let is_old = store.log_time.0.saturating_sub(member.head.sent_at.0) > ALONE_AFTER_MS;
        let too_large = Outcome::Executed(Reply::TxnFailed { op: 0, error: TxnError::TooLarge });
        match self.undecided.refusal_of(member, store.shard_count()) {
            Some(_) if is_bundle && mutants::is_on(Mutant::RefusalIgnored) => {
                self.execute(store, home, member)
            }
            // Another member may be the one that reads too much.
            Some(Conflict::TooLarge) if is_bundle && !mutants::is_on(Mutant::TooLargeFailsAll) => {
                Outcome::Deferred { runs_alone: true }
            }
            Some(Conflict::TooLarge) if legacy::fails_without_session_check(store) => too_large,
            Some(Conflict::TooLarge) => check_again(store, member).map_or(too_large, Outcome::Skipped),
            // The shard may refuse every bundle because of other members, whose key is stuck (P10).
            Some(Conflict::Older) if is_bundle && is_old => Outcome::Deferred { runs_alone: true },
            Some(conflict) => Outcome::Skipped(Reply::Refused(Refusal::Conflict(conflict))),
            None => {
                check_again(store, member).map_or_else(|| self.execute(store, home, member), Outcome::Skipped)
            }
        }
    }

    /// The first member to succeed is never deferred, so bundles make progress.
    fn execute(&mut self, store: &mut Store, home: ShardId, member: &Member) -> Outcome {
        let deferred = Outcome::Deferred { runs_alone: false };
        let (bounds, overlay) = (bounds(store), &mut self.overlay);
        if self.commits && (self.bytes > bounds.txn_bytes_max || overlay.lacks_compared(&member.txn)) {
            return deferred;
        }
        let evaluated =
            match evaluate(&member.txn, &bounds, |key| overlay.get(key), |key| overlay.deadline(key)) {
                Ok(evaluated) => evaluated,
                Err((op, error)) => {
                    seeded::keep_first_writes(overlay, &member.txn, op as usize, &bounds);
                    return Outcome::Executed(Reply::TxnFailed { op, error });
                }
            };
        self.bytes += evaluated.bytes();
        if self.commits && (self.bytes > bounds.txn_bytes_max || !overlay.accepts(&evaluated)) {
            return deferred;
        }
        // A participant can't refuse a commit, so this group pays for the growth in all groups (P16).
        let length = |key: &[u8], stored| overlay.length(key, stored);
        if let Err(refusal) = extensions::charge_writes(store, home, borrowed(&evaluated.writes), length) {
            if mutants::is_on(Mutant::FailedMemberWrites) {
                overlay.apply(&evaluated);
            }
            self.bytes -= evaluated.bytes();
            return Outcome::Skipped(Reply::Refused(refusal));
        }
        if self.undecided.is_bundle() && !mutants::is_on(Mutant::NoOverlay) {
            overlay.apply(&evaluated);
        }
        for (shard, changes) in split(evaluated.writes, evaluated.expiries, store.shard_count()) {
            self.changes.entry(shard).or_insert_with(|| Vec::with_capacity(1)).push(changes);
        }
        self.commits = true;
        Outcome::Executed(Reply::Txn(Box::new(evaluated.reply)))
    }

    fn take_decision(&mut self, shard: ShardId, asked: &ParticipantVote) -> Decision {
        let Some(grant) = asked.grant.as_ref().filter(|_| self.commits) else { return Decision::Abort };
        let mut steps = self.changes.remove(&shard).unwrap_or_default();
        if mutants::is_on(Mutant::LastWriteOnly) {
            let mut later = std::collections::BTreeSet::new();
            for changes in steps.iter_mut().rev() {
                changes.writes.retain(|(key, _)| later.insert(key.clone()));
            }
        }
        Decision::commit(grant.lock, steps)
    }
}

/// The reply to a transaction that must not run, because it has run before or its session refuses it (P9).
pub(super) fn check_session(store: &Store, member: &Member) -> Result<Option<Reply>, NotServing> {
    let context = Context { limits: &store.limits, log_time: store.log_time, led_ms: store.led_time.ms };
    let sessions = store.shard(member.home(store.shard_count()))?.sessions();
    Ok(sessions.check(&member.head, !member.txn.is_read_only(), &context))
}

/// Checks the session of a transaction that has waited. A retry may have run in another bundle meanwhile, or the client
/// may have given up.
pub(super) fn check_again(store: &Store, member: &Member) -> Option<Reply> {
    if !store.has_bundles() {
        return legacy::check_again(store, member);
    }
    match check_session(store, member) {
        Ok(reply) => reply.filter(|_| !mutants::is_on(Mutant::CheckedOnArrival)),
        Err(_) if mutants::is_on(Mutant::PausedHomeRuns) => None,
        Err(not_serving) => Some(Reply::Refused(not_serving.refusal())),
    }
}

/// Writes the new values of transactions, and sets when keys expire.
pub(super) fn install<'a>(
    store: &mut Store,
    shard: ShardId,
    all: impl IntoIterator<Item = ChangesView<'a>>,
) -> Result<(), NotServing> {
    let led_ms = store.led_time.ms;
    store.open(shard, |open| {
        for changes in all {
            open.install(changes, led_ms);
        }
    })
}

/// Records the reply to a transaction in its home shard. For a read-only transaction, it only updates the
/// client's row.
fn remember(store: &mut Store, home: ShardId, member: &Member, reply: &Reply) -> Result<(), NotServing> {
    let limits = store.limits.clone();
    let context = Context { limits: &limits, log_time: store.log_time, led_ms: store.led_time.ms };
    let outcome = (!member.txn.is_read_only()).then_some(reply);
    store.open(home, |open| open.record(&member.head, &context, outcome))
}

fn bounds(store: &Store) -> Bounds {
    Bounds { value_bytes_max: store.limits.value_bytes_max, txn_bytes_max: store.limits.txn_bytes }
}

fn borrowed<'a>(writes: &'a Writes<'_>) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
    writes.iter().map(|(key, value)| (&key[..], value.as_deref()))
}

/// Splits the changes of a transaction into shards.
fn split(writes: Writes<'_>, expiries: BTreeMap<Vec<u8>, Expiry>, shards: u16) -> BTreeMap<ShardId, Changes> {
    let mut parts: BTreeMap<ShardId, Changes> = BTreeMap::new();
    for (key, value) in writes {
        // Most transactions write one key in a shard.
        let first = || Changes { writes: Vec::with_capacity(1), expiries: Vec::new() };
        parts.entry(shard_of(key, shards)).or_insert_with(first).writes.push((key.to_vec(), value));
    }
    for (key, expiry) in expiries {
        parts.entry(shard_of(&key, shards)).or_default().expiries.push((key, expiry));
    }
    parts
}
