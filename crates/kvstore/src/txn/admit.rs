//! Admits a client's transaction: runs it at once if possible, and otherwise lets it wait.
//!
//! For example, this group serves the keys `ann` and `cy`, and another group serves `bob`:
//!
//! | keys         | locked | admission                                                             |
//! |--------------|--------|-----------------------------------------------------------------------|
//! | `ann`, `cy`  | none   | It runs in this log entry, without locks or messages.                 |
//! | `ann`        | `ann`  | It is parked like a put, and runs in the step that unlocks `ann`.     |
//! | `ann`, `cy`  | `ann`  | It joins the queue, and runs when its keys are free or in a bundle.   |
//! | `ann`, `bob` | any    | It joins the queue for the next bundle, which needs two-phase commit. |
//!
//! A retry never takes effect twice (P9). It receives the stored reply, or waits for the same decision as its original.
//! In a bundle, only a retry of the oldest transaction can wait for it. Other retries are queued, and checked again
//! before they run.

use std::slice;
use std::sync::Arc;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::command::{BusyReason, Refusal, Reply};
use crate::handoff::NotServing;
use crate::session::Head;
use crate::store::Store;
use crate::txn::bundled::{Bundled, KeyUse, Wait, keys_of};
use crate::txn::commit::{begin, next_attempt, set_record};
use crate::txn::plan::plan;
use crate::txn::run::{check_session, run_here};
use crate::txn::{Admission, Plan, RecordState, Step, Txn};
use crate::{legacy, work};

/// Applies a client's transaction, whose log entry is `bytes`. Returns `None` if the reply comes in a later step.
pub(crate) fn apply_txn(
    store: &mut Store,
    txn: Txn,
    head: Head,
    bytes: &[u8],
    step: &mut Step<'_>,
) -> Result<Option<Reply>, NotServing> {
    let wait = Wait { since: step.waited_since.unwrap_or(store.log_time), ..Wait::default() };
    let bundled = Bundled { head, attached: 1, txn: Arc::new(txn), wait };
    if let Some(number) = undecided_original(store, &bundled)? {
        return Ok(attach(store, number, &bundled));
    }
    if let Some(answer) = check_session(store, &bundled)? {
        return Ok(Some(answer));
    }
    let shards = store.shard_count();
    let runs_alone = store.rules().runs_transactions_alone() && !mutants::is_on(Mutant::BundlesBeforeSwitch);
    let needs_other_group = || bundled.shards(shards).any(|shard| store.shard(shard).is_err());
    if !runs_alone && needs_other_group() {
        return Ok(enqueue(store, bundled));
    }
    let keys = keys_of(slice::from_ref(&bundled), shards);
    let plan = plan(store, &keys, &next_attempt(store, &bundled));
    let admission = if runs_alone { legacy::admission(plan) } else { admission(plan, &keys) };
    match admission {
        Admission::RunHere
            if step.waited_since.is_some() && !work::may_resume(store, keys.iter().map(|used| used.key)) =>
        {
            Ok(Some(busy(BusyReason::Locked)))
        }
        Admission::RunHere => run_here(store, &bundled, &keys).map(Some),
        Admission::Refuse(reason) => Ok(Some(busy(reason))),
        Admission::Park(shard) => park(store, shard, bytes, step),
        Admission::Enqueue => Ok(enqueue(store, bundled)),
        Admission::BeginAlone => {
            begin(store, vec![bundled], step);
            Ok(None)
        }
    }
}

/// Only a bundle begins an attempt, so a transaction that needs locks joins the queue.
fn admission(plan: Plan, keys: &[KeyUse<'_>]) -> Admission {
    match (plan, keys) {
        (Plan::RunHere, _) => Admission::RunHere,
        (Plan::Refuse(reason), _) => Admission::Refuse(reason),
        // A transaction on one key runs in the step that unlocks the key, like a put. So a client's lock is renewed
        // before it expires (P12).
        (Plan::Begin | Plan::Wait(_), [only]) if !only.access.is_range => Admission::Park(only.shard),
        (Plan::Begin | Plan::Wait(_), _) => Admission::Enqueue,
    }
}

/// Number of the undecided attempt whose oldest transaction has the same client and sequence.
pub(super) fn undecided_original(store: &Store, retry: &Bundled) -> Result<Option<u64>, NotServing> {
    let home = store.shard(retry.home(store.shard_count()))?;
    Ok(home.txns().undecided(retry.head.client, retry.head.sequence))
}

/// Makes a retry wait for the decision of the undecided attempt with this number. Returns a refusal if that attempt has a
/// different request with the same sequence.
pub(super) fn attach(store: &mut Store, number: u64, retry: &Bundled) -> Option<Reply> {
    let mut record = store.record(retry.home(store.shard_count()), number)?.clone();
    let RecordState::Undecided(undecided) = &mut record.state else { return None };
    let mut txns = Arc::make_mut(&mut undecided.txns).iter_mut();
    let Some(original) = txns.find(|bundled| bundled.head.request_hash == retry.head.request_hash) else {
        // The refusal isn't final: the other request may still be aborted, and then the sequence is unused.
        return Some(busy(BusyReason::Locked));
    };
    original.attached = original.attached.saturating_add(retry.attached);
    let attempt = record.attempt;
    set_record(store, &attempt, Some(record));
    None
}

/// Adds a transaction to the queue. Returns a refusal if the queue is full.
fn enqueue(store: &mut Store, bundled: Bundled) -> Option<Reply> {
    if store.queue.as_ref().is_some_and(|queue| !queue.has_room(&bundled, &store.limits)) {
        return Some(busy(BusyReason::Locked));
    }
    store.queue_mut().push(bundled);
    None
}

/// Parks a request until something is unlocked in this shard. If the request has waited before, here or in
/// another shard, its waiting time continues. Returns a refusal if too many requests are parked.
pub(crate) fn park(
    store: &mut Store,
    shard: ShardId,
    bytes: &[u8],
    step: &Step<'_>,
) -> Result<Option<Reply>, NotServing> {
    let limits = store.limits.clone();
    let since = step.waited_since.unwrap_or(store.log_time);
    let is_parked = store.open(shard, |open| {
        open.change_txns(|id, txns, digest| txns.park(id, bytes, since, &limits, digest))
    })?;
    Ok(if is_parked { None } else { Some(busy(BusyReason::Locked)) })
}

pub(super) fn busy(reason: BusyReason) -> Reply {
    Reply::Refused(Refusal::Busy(reason))
}
