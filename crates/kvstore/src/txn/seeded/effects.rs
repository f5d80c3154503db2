//! The seeded bugs that change the store or an overlay. While its bug is off, each function changes nothing.

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::extensions;
use crate::store::Store;
use crate::txn::overlay::Overlay;
use crate::txn::{Decision, Txn};
use types::txn::{Bounds, Evaluated};

/// The bug turns a commit into an abort if the participant has no allowance for its writes.
pub(in crate::txn) fn check_quota_again(store: &mut Store, shard: ShardId, decision: Decision) -> Decision {
    if !mutants::is_on(Mutant::ParticipantChecksQuota) {
        return decision;
    }
    let writes = decision.writes().map(|(key, value, _)| (key, value));
    let charged = extensions::charge_writes(store, shard, writes, |_, stored| stored);
    if charged.is_ok() { decision } else { Decision::Abort }
}

/// The bug keeps the writes of the `count` operations before a failed one.
pub(in crate::txn) fn keep_first_writes(overlay: &mut Overlay<'_>, txn: &Txn, count: usize, bounds: &Bounds) {
    if !mutants::is_on(Mutant::FailedMemberWrites) {
        return;
    }
    let mut first = txn.clone();
    first.then.truncate(count);
    first.otherwise.truncate(count);
    if let Ok(evaluated) = overlay.evaluate(&first, bounds) {
        overlay.apply(&evaluated);
    }
}

/// The bug keeps the writes of a transaction that was refused.
pub(in crate::txn) fn keep_refused_writes(overlay: &mut Overlay<'_>, evaluated: &Evaluated<'_>) {
    if mutants::is_on(Mutant::FailedMemberWrites) {
        overlay.apply(evaluated);
    }
}
