//! The rules of a group without bundles. You can skip this file at first.
//!
//! A group follows them until its log has `StartBundles`, which a leader proposes during the group's first transaction
//! with another group, once all nodes can read it. A request or a `Prepare` in the formats of bundles starts them, too.
//! These rules must never change, because nodes without bundles apply the same entries, and old logs are replayed (P5).

use shardmaster::ids::ShardId;

use crate::command::{Refusal, Reply};
use crate::store::Store;
use crate::txn::bundled::Bundled;
use crate::txn::plan::{Admission, Plan};
use crate::txn::{Conflict, Step};

/// Lets one kind of waiters in a shard continue.
type Resume = fn(&mut Store, ShardId, &mut Step<'_>);

/// There is no queue. A transaction begins an attempt of its own, or waits in the shard that blocks it.
pub(super) fn admission(plan: Plan) -> Admission {
    match plan {
        Plan::RunHere => Admission::RunHere,
        Plan::Begin => Admission::BeginAlone,
        Plan::Wait(shard) => Admission::Park(shard),
        Plan::Refuse(reason) => Admission::Refuse(reason),
    }
}

/// A retry can't run while its original is undecided. So the decision only checks whether the client has given up.
pub(super) fn check_again(store: &Store, bundled: &Bundled) -> Option<Reply> {
    let home = store.shard(bundled.home(store.shard_count())).ok()?;
    let is_over = home.sessions().is_over(&bundled.head);
    is_over.then_some(Reply::Refused(Refusal::Conflict(Conflict::GivenUp)))
}

/// Whether a transaction that reads too much fails even if its client has given up. That leaves an outcome out of order,
/// so the shard can't move until the session has expired.
pub(super) fn fails_without_session_check(store: &Store) -> bool {
    !store.has_bundles() && !store.last_batch.clears_backlog()
}

/// Waiting locks come before parked requests, and an overdue key stays until the next tick.
pub(crate) fn resume_waiters(
    store: &mut Store,
    shard: ShardId,
    step: &mut Step<'_>,
    grant_locks: Resume,
    run_parked: Resume,
) {
    grant_locks(store, shard, step);
    run_parked(store, shard, step);
}
