//! Admits a client's transaction. If its keys are all here and free, it runs at once. Otherwise it needs two-phase
//! commit: it joins the queue for the next bundle.

use std::slice;
use std::sync::Arc;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::command::{BusyReason, Refusal, Reply};
use crate::handoff::NotServing;
use crate::session::Head;
use crate::store::Store;
use crate::txn::commit::{begin, next_attempt, set_record};
use crate::txn::member::{KeyUse, Member, Wait, keys_of};
use crate::txn::plan::{Admission, Plan, plan};
use crate::txn::run::{check_session, run_here};
use crate::txn::{RecordState, Step, Txn, legacy};

/// Applies a client's transaction, whose log entry is `bytes`. Returns `None` if the reply comes in a later
/// step.
pub(crate) fn apply_txn(
    store: &mut Store,
    txn: Txn,
    head: Head,
    bytes: &[u8],
    step: &mut Step<'_>,
) -> Result<Option<Reply>, NotServing> {
    let wait = Wait { since: step.waited_since.unwrap_or(store.log_time), ..Wait::default() };
    let member = Member { head, attached: 1, txn: Arc::new(txn), wait };
    if let Some(number) = undecided_original(store, &member)? {
        return Ok(attach(store, number, &member));
    }
    if let Some(answer) = check_session(store, &member)? {
        return Ok(Some(answer));
    }
    let shards = store.shard_count();
    let has_bundles = store.has_bundles() || mutants::is_on(Mutant::BundlesBeforeSwitch);
    if has_bundles && member.shards(shards).any(|shard| store.shard(shard).is_err()) {
        return Ok(enqueue(store, member));
    }
    let keys = keys_of(slice::from_ref(&member), shards);
    let plan = plan(store, &keys, &next_attempt(store, &member));
    let admission = if has_bundles { admission(plan, &keys) } else { legacy::admission(plan) };
    match admission {
        Admission::RunHere => run_here(store, &member, &keys).map(Some),
        Admission::Refuse(reason) => Ok(Some(busy(reason))),
        Admission::Park(shard) => park(store, shard, bytes, step),
        Admission::Enqueue => Ok(enqueue(store, member)),
        Admission::BeginAlone => {
            begin(store, vec![member], step);
            Ok(None)
        }
    }
}

/// Only a bundle begins an attempt, so a transaction that needs locks joins the queue.
fn admission(plan: Plan, keys: &[KeyUse<'_>]) -> Admission {
    match (plan, keys) {
        (Plan::RunHere, _) => Admission::RunHere,
        (Plan::Refuse(reason), _) => Admission::Refuse(reason),
        // Like a put, it runs in the step that unlocks its key. So the renewal of a lock comes before its expiry (P12).
        (Plan::Begin | Plan::Wait(_), [only]) => Admission::Park(only.shard),
        (Plan::Begin | Plan::Wait(_), _) => Admission::Enqueue,
    }
}

/// Number of the undecided attempt whose oldest member has the same client and sequence.
pub(super) fn undecided_original(store: &Store, retry: &Member) -> Result<Option<u64>, NotServing> {
    let home = store.shard(retry.home(store.shard_count()))?;
    Ok(home.txns().undecided(retry.head.client, retry.head.sequence))
}

/// Makes a retry of an undecided transaction wait for the same decision.
pub(super) fn attach(store: &mut Store, number: u64, retry: &Member) -> Option<Reply> {
    let mut record = store.record(retry.home(store.shard_count()), number)?.clone();
    let RecordState::Undecided(undecided) = &mut record.state else { return None };
    let mut members = Arc::make_mut(&mut undecided.members).iter_mut();
    let Some(original) = members.find(|member| member.head.request_hash == retry.head.request_hash) else {
        // The other request may still be aborted, and then the sequence is unused.
        return Some(busy(BusyReason::Locked));
    };
    original.attached = original.attached.saturating_add(retry.attached);
    let attempt = record.attempt;
    set_record(store, &attempt, Some(record));
    None
}

fn enqueue(store: &mut Store, member: Member) -> Option<Reply> {
    if store.queue.as_ref().is_some_and(|queue| !queue.has_room(&member, &store.limits)) {
        return Some(busy(BusyReason::Locked));
    }
    store.queue_mut().push(member);
    None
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
    Ok((!parked).then_some(busy(BusyReason::Locked)))
}

pub(super) fn busy(reason: BusyReason) -> Reply {
    Reply::Refused(Refusal::Busy(reason))
}
