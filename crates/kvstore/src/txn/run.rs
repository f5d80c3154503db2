//! Runs transactions whose keys nobody else can change. Each is checked, evaluated, charged and answered by itself.
//!
//! - `run_here` runs one transaction whose keys are all served here and unlocked. It writes to the shards at once.
//! - `run_attempt` runs the transactions of an attempt whose votes have arrived. It reads the values from the votes,
//!   and returns the writes as one decision for each participant. The example in `bundle` shows it in step 4.
//!
//! Each transaction of an attempt has one of three outcomes:
//!
//! | outcome    | cause                                               | its client receives                  |
//! |------------|-----------------------------------------------------|--------------------------------------|
//! | `Executed` | a branch ran, whether or not the compares held      | `Reply::Txn`                         |
//! | `Executed` | an operation failed, or it reads too much           | `Reply::TxnFailed`                   |
//! | `Skipped`  | a participant, a limit or the session refused it    | `Reply::Refused`                     |
//! | `Skipped`  | it is a retry, and the original has run             | the stored reply                     |
//! | `Deferred` | the other transactions of the bundle are in its way | nothing yet; it returns to the queue |

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;

use paxos::mutants::{self, Mutant};
use paxos::rsm::room::Room;
use paxos::rsm::work::BATCH_WORK_BYTES;
use shardmaster::ids::ShardId;

use crate::command::{BusyReason, Refusal, Reply};
use crate::extensions;
use crate::growth::Growth;
use crate::handoff::NotServing;
use crate::key::shard_of;
use crate::legacy;
use crate::session::Head;
use crate::store::Store;
use crate::txn::bundled::{Bundled, KeyUse, Wait, by_shard, keys_of};
use crate::txn::overlay::Overlay;
use crate::txn::record::{ParticipantVote, Record, Undecided};
use crate::txn::{
    Changes, ChangesView, Conflict, Decision, Expiry, LockedRange, Step, Txn, TxnError, pinning, seeded,
};
use types::txn::{Bounds, Evaluated, Writes, evaluate};

/// Number of operations from which the keys of a transaction are prefetched. Prefetching overlaps the cache misses of
/// several searches, but costs an extra search for each key, so it doesn't pay for a few keys. The value affects only
/// the speed.
const PREFETCHED_MIN: usize = 8;
/// Maximum age at which a transaction is refused if its bundle loses a conflict, in ms of log time. Above this age, it
/// gets an attempt of its own instead.
///
/// A conflict usually ends with the next decision, and then the client's retry succeeds. This time is five times
/// `BUNDLE_WAIT_MS`, so a transaction that still loses may share its bundles with a stuck key. `apply` uses the value,
/// so it is the same in all releases.
const ALONE_AFTER_MS: u64 = 250;

/// The reply to a transaction that reads too much in a shard.
const TOO_LARGE: Reply = Reply::TxnFailed { op: 0, error: TxnError::TooLarge };

/// Runs a transaction in one step, without locks.
pub(super) fn run_here(
    store: &mut Store,
    bundled: &Bundled,
    keys: &[KeyUse<'_>],
) -> Result<Reply, NotServing> {
    debug_assert!(are_here_and_free(store, keys), "a transaction without locks uses only unlocked keys");
    let shards = store.shard_count();
    let may_change = |shard, first: &KeyUse<'_>| !first.access.is_range || shard == bundled.home(shards);
    for (shard, keys) in by_shard(keys).filter(|(shard, keys)| may_change(*shard, &keys[0])) {
        // A moving shard limits its unsent changes. The client's session row is one more change.
        let changes = keys.len() as u64 + 1;
        if !store.open(shard, |open| open.has_room(changes))? {
            return Ok(Reply::Refused(Refusal::Busy(BusyReason::Moving)));
        }
    }
    if bundled.txn.then.len() >= PREFETCHED_MIN {
        store.prefetch_keys(keys.iter().map(|used| (used.shard, used.key)));
    }
    let reply = match evaluate_here(store, bundled, keys) {
        Ok(evaluated) => {
            if let Err(refusal) = charge_here(store, bundled, keys, &evaluated) {
                return Ok(Reply::Refused(refusal));
            }
            for (shard, changes) in split(evaluated.writes, evaluated.expiries, shards) {
                install(store, shard, [changes.view()])?;
            }
            for (locked, ..) in bundled.txn.ranges() {
                for shard in locked.range.shards(shards) {
                    pinning::pin(store, shard, &locked);
                }
            }
            Reply::Txn(Box::new(evaluated.reply))
        }
        Err((op, error)) => Reply::TxnFailed { op, error },
    };
    remember(store, bundled.home(shards), bundled, &reply)?;
    Ok(reply)
}

/// Whether this group serves all the keys, and no lock conflicts with their use.
fn are_here_and_free(store: &Store, keys: &[KeyUse<'_>]) -> bool {
    keys.iter().all(|used| {
        store.shard(used.shard).is_ok_and(|here| here.txns().locks().allows(&[(used.key, used.access)]))
    })
}

/// Evaluates a transaction on the current values. All its shards are served here.
fn evaluate_here<'t>(
    store: &Store,
    bundled: &'t Bundled,
    keys: &[KeyUse<'_>],
) -> Result<Evaluated<'t>, (u32, TxnError)> {
    let shards = store.shard_count();
    let lowest = lowest_shard(keys);
    let has_one_shard = keys.last().is_some_and(|used| used.shard == lowest);
    let lookup = |key: &[u8]| {
        // With one shard, the key needn't be hashed again.
        let shard = if has_one_shard { lowest } else { shard_of(key, shards) };
        let value = store.shard(shard).ok()?.data().pairs.get(key)?;
        Some((value.as_bytes(), value.parts().0))
    };
    let deadline = |key: &[u8]| store.shard(shard_of(key, shards)).ok()?.data().deadline(key);
    let count = |encoded: &[u8]| {
        let Some(LockedRange { range, .. }) = LockedRange::decode(encoded) else { return 0 };
        range
            .shards(shards)
            .flat_map(|id| store.shard(id))
            .map(|shard| shard.data().pairs.count(&range))
            .sum()
    };
    evaluate(&bundled.txn, &bounds(store), lookup, deadline, count)
}

/// Charges a transaction without locks to the room of this group's nodes, and to the quotas of its tenants.
fn charge_here(
    store: &mut Store,
    bundled: &Bundled,
    keys: &[KeyUse<'_>],
    evaluated: &Evaluated<'_>,
) -> Result<(), Refusal> {
    if let Some(room) = store.last_batch.room() {
        let growth = growth_of(store, bundled, evaluated, Some(room), None);
        growth.charge(store).map_err(Refusal::NoRoom)?;
    }
    extensions::charge_writes(store, lowest_shard(keys), borrowed(&evaluated.writes), |_, stored| stored)
}

fn lowest_shard(keys: &[KeyUse<'_>]) -> ShardId {
    keys.first().map(|used| used.shard).unwrap_or_default()
}

/// The growth of the state if a transaction ran now. It is empty for a retry, and for a transaction that needs other
/// groups or has to wait.
pub(crate) fn foresee_growth(store: &Store, txn: Txn, head: Head, room: Room) -> Growth {
    let bundled = Bundled { head, attached: 1, txn: Arc::new(txn), wait: Wait::default() };
    let keys = keys_of(slice::from_ref(&bundled), store.shard_count());
    if !are_here_and_free(store, &keys) || check_session(store, &bundled) != Ok(None) {
        return Growth::default();
    }
    let Ok(evaluated) = evaluate_here(store, &bundled, &keys) else { return Growth::default() };
    growth_of(store, &bundled, &evaluated, Some(room), None)
}

/// The growth of the state by the writes of a transaction and by its stored reply. `own_room` is the room of this group.
/// If the transaction is part of an attempt, `run` has the rooms of the other groups.
fn growth_of(
    store: &Store,
    bundled: &Bundled,
    evaluated: &Evaluated<'_>,
    own_room: Option<Room>,
    run: Option<&Run<'_>>,
) -> Growth {
    let mut growth = Growth::default();
    for (key, value) in borrowed(&evaluated.writes) {
        let shard = shard_of(key, store.shard_count());
        let here = store.shard(shard).ok();
        let room = match run {
            Some(run) if here.is_none() => {
                run.undecided.room_of(shard).map(|voted| smaller_room(voted, own_room))
            }
            Some(_) | None => own_room,
        };
        let Some(room) = room else { continue };
        let stored = here.and_then(|here| here.data().pairs.get(key)).map(|value| value.as_bytes().len());
        let before = run.map_or(stored, |run| run.overlay.length(key, stored));
        growth.add_write(room, key, before, value.map(<[u8]>::len));
    }
    if let Some(room) = own_room
        && !bundled.txn.is_read_only()
    {
        growth.add_reply(room, &evaluated.reply);
    }
    growth
}

/// The room in a vote may be seconds old. If this group runs on the same nodes, it has a later measurement, and the
/// smaller one counts.
fn smaller_room(voted: Room, own: Option<Room>) -> Room {
    own.filter(|own| own.voters == voted.voters && own.bytes < voted.bytes).unwrap_or(voted)
}

/// Runs the transactions of an attempt, oldest first, and replies to their clients. `anchor` is the shard with the
/// attempt's record. Returns the decision for each participant.
pub(super) fn run_attempt(
    store: &mut Store,
    anchor: ShardId,
    undecided: &Undecided,
    step: &mut Step<'_>,
) -> Vec<(ShardId, Decision)> {
    let shards = store.shard_count();
    debug_assert!(undecided.is_complete(shards), "each transaction has all its votes or a refusal");
    let mut run = Run::new(store, undecided);
    for bundled in undecided.txns.iter() {
        let home = seeded::take_anchor(bundled.home(shards), anchor);
        match run.run_next(store, home, bundled) {
            Outcome::Executed(reply) => {
                let stored = remember(store, home, bundled, &reply);
                debug_assert!(
                    stored.is_ok() || mutants::is_on(Mutant::PausedHomeRuns),
                    "a transaction is executed only if its home shard is served here"
                );
                step.reply_to(bundled, reply);
            }
            Outcome::Skipped(reply) => step.reply_to(bundled, reply),
            Outcome::Deferred { runs_alone } => {
                debug_assert!(undecided.is_bundle(), "only other transactions can defer a transaction");
                let mut deferred = bundled.clone();
                deferred.wait.returns = deferred.wait.returns.saturating_add(1);
                deferred.wait.runs_alone = runs_alone;
                store.queue_mut().push(deferred);
            }
        }
    }
    undecided.votes.iter().map(|(shard, vote)| (*shard, run.take_decision(*shard, vote))).collect()
}

/// Size of the values in decisions that other groups haven't installed yet, in bytes.
fn decided_bytes(store: &Store) -> u64 {
    sum_of_records(store, Record::decided_bytes)
}

/// The most that other groups will grow by these decisions, in bytes. It includes the keys, and `apply` doesn't use it.
pub(crate) fn committed_bytes(store: &Store) -> u64 {
    sum_of_records(store, Record::committed_bytes)
}

fn sum_of_records(store: &Store, size: fn(&Record) -> u64) -> u64 {
    let tables = store.busy().filter_map(|shard| store.shard(shard).ok());
    tables.flat_map(|tables| tables.txns().records()).map(|(_, record)| size(record)).sum()
}

/// An attempt while its transactions run.
struct Run<'a> {
    undecided: &'a Undecided,
    /// The values that the next transaction sees.
    overlay: Overlay<'a>,
    /// Whether growth is checked, because the batch or a vote contains a room.
    checks_room: bool,
    /// The result of [`decided_bytes`] if growth is checked, otherwise 0.
    decided_bytes: u64,
    /// For each shard, the changes of each transaction so far. They become the decisions.
    changes: BTreeMap<ShardId, Vec<Changes>>,
    /// Size of the changes and replies so far, in bytes. It includes those that were evaluated and then deferred.
    bytes: u64,
    /// Size of the values that the transactions so far have used, in bytes, also if they failed or were refused.
    work_bytes: u64,
    /// Whether a transaction has run one of its branches to the end. If none does, the attempt aborts.
    commits: bool,
}

/// The fate of one transaction in an attempt.
enum Outcome {
    /// It has run a branch, or has failed. The reply is final, and the session table stores it.
    Executed(Reply),
    /// It was refused, or had run before. Nothing is stored.
    Skipped(Reply),
    /// It returns to the queue without a reply, because of the other transactions of the bundle.
    Deferred { runs_alone: bool },
}

impl<'a> Run<'a> {
    fn new(store: &Store, undecided: &'a Undecided) -> Run<'a> {
        let checks_room = store.last_batch.room().is_some()
            || undecided.votes.keys().any(|shard| undecided.room_of(*shard).is_some());
        Run {
            undecided,
            overlay: Overlay::new(undecided, store.shard_count()),
            checks_room,
            decided_bytes: if checks_room { decided_bytes(store) } else { 0 },
            changes: BTreeMap::new(),
            bytes: 0,
            work_bytes: 0,
            commits: false,
        }
    }

    /// Executes the next transaction, unless one of its shards or its session prevents that.
    fn run_next(&mut self, store: &mut Store, home: ShardId, bundled: &Bundled) -> Outcome {
        let prevented = match self.undecided.refusal_of(bundled, store.shard_count()) {
            Some(_) if mutants::is_on(Mutant::RefusalIgnored) && self.undecided.is_bundle() => None,
            Some(conflict) => Some(self.outcome_of_refusal(store, bundled, conflict)),
            None => check_again(store, bundled).map(Outcome::Skipped),
        };
        prevented.unwrap_or_else(|| self.execute(store, home, bundled))
    }

    /// The outcome of a transaction if one of its shards has refused the attempt.
    fn outcome_of_refusal(&self, store: &Store, bundled: &Bundled, conflict: Conflict) -> Outcome {
        let is_bundle = self.undecided.is_bundle();
        let is_old = store.log_time.0.saturating_sub(bundled.head.sent_at.0) > ALONE_AFTER_MS;
        match conflict {
            // Another transaction of the bundle may be the one that reads too much.
            Conflict::TooLarge if is_bundle && !mutants::is_on(Mutant::TooLargeFailsAll) => {
                Outcome::Deferred { runs_alone: true }
            }
            Conflict::TooLarge if store.rules().fails_without_session_check() => Outcome::Executed(TOO_LARGE),
            Conflict::TooLarge => {
                check_again(store, bundled).map_or(Outcome::Executed(TOO_LARGE), Outcome::Skipped)
            }
            // The shard may refuse every bundle because the key of another transaction is stuck (P10).
            Conflict::Older if is_bundle && is_old => Outcome::Deferred { runs_alone: true },
            Conflict::Older | Conflict::Moving | Conflict::TimedOut | Conflict::Full | Conflict::GivenUp => {
                Outcome::Skipped(Reply::Refused(Refusal::Conflict(conflict)))
            }
        }
    }

    /// Evaluates a transaction on the overlay, and adds its changes to those of the earlier ones.
    ///
    /// The transaction is deferred if the decisions would become too large, or if it depends on a version or deadline
    /// that isn't known yet. It is also deferred if the earlier ones have used much data. Each of these happens only
    /// after an earlier one has its reply, so bundles make progress.
    fn execute(&mut self, store: &mut Store, home: ShardId, bundled: &Bundled) -> Outcome {
        let bounds = bounds(store);
        let txn = &*bundled.txn;
        if self.commits && (self.bytes > bounds.txn_bytes_max || self.overlay.lacks_compared(txn)) {
            return Outcome::Deferred { runs_alone: false };
        }

        if self.undecided.is_bundle() && !store.rules().ignores_large_values() {
            if self.work_bytes >= BATCH_WORK_BYTES {
                return Outcome::Deferred { runs_alone: false };
            }
            let used = txn.uses().filter(|(_, access)| access.needs_value());
            self.work_bytes += used
                .filter_map(|(key, _)| self.overlay.get(key))
                .map(|(value, _)| value.len() as u64)
                .sum::<u64>();
        }

        let evaluated = match self.overlay.evaluate(txn, &bounds) {
            Ok(evaluated) => evaluated,
            Err((op, error)) => {
                seeded::effects::keep_first_writes(&mut self.overlay, txn, op as usize, &bounds);
                return Outcome::Executed(Reply::TxnFailed { op, error });
            }
        };
        self.bytes += evaluated.bytes();
        if self.commits && (self.bytes > bounds.txn_bytes_max || !self.overlay.accepts(&evaluated)) {
            return Outcome::Deferred { runs_alone: false };
        }
        if let Err(refusal) = self.charge(store, home, bundled, &evaluated) {
            seeded::effects::keep_refused_writes(&mut self.overlay, &evaluated);
            self.bytes -= evaluated.bytes();
            return Outcome::Skipped(Reply::Refused(refusal));
        }

        // After a single transaction, nobody reads the overlay.
        if self.undecided.is_bundle() && !mutants::is_on(Mutant::NoOverlay) {
            self.overlay.apply(&evaluated);
        }
        for (shard, changes) in split(evaluated.writes, evaluated.expiries, store.shard_count()) {
            self.changes.entry(shard).or_insert_with(|| Vec::with_capacity(1)).push(changes);
        }
        self.commits = true;
        Outcome::Executed(Reply::Txn(Box::new(evaluated.reply)))
    }

    /// Charges a transaction to the room of the nodes, and to the quotas of its tenants. A participant can't refuse a
    /// commit, so this group checks the growth in all groups (P16, P19).
    fn charge(
        &self,
        store: &mut Store,
        home: ShardId,
        bundled: &Bundled,
        evaluated: &Evaluated<'_>,
    ) -> Result<(), Refusal> {
        if self.checks_room {
            let growth = growth_of(store, bundled, evaluated, store.last_batch.room(), Some(self));
            growth.charge_after(store, self.decided_bytes).map_err(Refusal::NoRoom)?;
        }
        let length = |key: &[u8], stored| self.overlay.length(key, stored);
        extensions::charge_writes(store, home, borrowed(&evaluated.writes), length)
    }

    /// Removes the changes in a shard, and returns them as its decision. A shard that hasn't voted gets an abort, even if
    /// transactions in other shards commit.
    fn take_decision(&mut self, shard: ShardId, vote: &ParticipantVote) -> Decision {
        let Some(grant) = &vote.grant else { return Decision::Abort };
        if !self.commits {
            return Decision::Abort;
        }
        let steps = self.changes.remove(&shard).unwrap_or_default();
        let steps = seeded::drop_earlier_writes(steps);
        Decision::commit(grant.lock, steps)
    }
}

/// The reply to a transaction that must not run, because it has run before or its session refuses it (P9). `None` if it
/// may run.
pub(super) fn check_session(store: &Store, bundled: &Bundled) -> Result<Option<Reply>, NotServing> {
    let context = store.context(&store.limits);
    let sessions = store.shard(bundled.home(store.shard_count()))?.sessions();
    let is_recorded = !bundled.txn.is_read_only();
    Ok(sessions.check(&bundled.head, is_recorded, &context))
}

/// Like [`check_session`], for a transaction that has waited. Meanwhile a retry may have run in another bundle, the
/// client may have given up, or the home shard may have moved.
pub(super) fn check_again(store: &Store, bundled: &Bundled) -> Option<Reply> {
    if store.rules().runs_transactions_alone() {
        let home = store.shard(bundled.home(store.shard_count())).ok()?;
        return legacy::check_again(home.sessions(), &bundled.head);
    }
    match check_session(store, bundled) {
        Ok(reply) => reply.filter(|_| !mutants::is_on(Mutant::CheckedOnArrival)),
        Err(_) if mutants::is_on(Mutant::PausedHomeRuns) => None,
        Err(not_serving) => Some(Reply::Refused(not_serving.refusal())),
    }
}

/// Writes the changes of transactions to a shard, in order.
pub(super) fn install<'a>(
    store: &mut Store,
    shard: ShardId,
    all: impl IntoIterator<Item = ChangesView<'a>>,
) -> Result<(), NotServing> {
    let led_ms = store.led_time.ms;
    let mut deadlines = 0;
    store.open(shard, |open| {
        for changes in all {
            deadlines += changes.expiries.len();
            open.install(changes, led_ms);
        }
    })?;
    store.last_batch.add_deadlines(deadlines);
    Ok(())
}

/// Stores the reply to a transaction in the session table of its home shard. A read-only transaction only updates the
/// client's row, because its retry can run again.
fn remember(store: &mut Store, home: ShardId, bundled: &Bundled, reply: &Reply) -> Result<(), NotServing> {
    let limits = store.limits.clone();
    let context = store.context(&limits);
    let is_repeatable =
        bundled.txn.is_read_only() || (mutants::is_on(Mutant::PinRepeated) && bundled.txn.is_pin());
    let outcome = (!is_repeatable).then_some(reply);
    store.open(home, |open| open.record(&bundled.head, &context, outcome))
}

fn bounds(store: &Store) -> Bounds {
    Bounds { value_bytes_max: store.limits.value_bytes_max, txn_bytes_max: store.limits.txn_bytes }
}

fn borrowed<'a>(writes: &'a Writes<'_>) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
    writes.iter().map(|(key, value)| (&key[..], value.as_deref()))
}

/// Splits the changes of a transaction by shard.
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
