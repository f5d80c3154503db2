//! Gathers queued transactions into bundles. A bundle is one attempt of two-phase commit that many transactions share.
//! It locks their keys once and runs them one after the other. Each transaction succeeds or fails by itself, and each
//! client receives its own reply.
//!
//! # Example: three transactions in one bundle
//!
//! Group 1 serves shard 0, where `ann` is 100. Group 2 serves shard 1, where `bob` is 0. Three clients send payments
//! from Ann to Bob. T1 is the oldest, and T3 the youngest:
//!
//! ```text
//! T1: if ann > 59 then incr ann -60, incr bob 60
//! T2: if ann > 49 then incr ann -50, incr bob 50
//! T3: if ann > 29 then incr ann -30, incr bob 30
//! ```
//!
//! The first key of each transaction is `ann`. So its home shard is shard 0, and the clients send it to group 1.
//!
//! **1. Group 1 applies a batch with the three requests.** Each needs a key of another group, so `admit::apply_txn`
//! adds it to the queue. Nothing is locked yet, and no client receives a reply.
//!
//! **2. At the end of that batch, `begin_bundle` begins the bundle.** It calls `offer` for each queued transaction,
//! oldest first, and all three fit. `coordinator::begin` then creates one attempt, with the age and the home shard of
//! T1. It locks `ann`, stores a record with the three transactions in shard 0, and queues one `Prepare` for `bob`.
//!
//! **3. Group 2 applies the `Prepare`.** `participant::prepare` locks `bob`, and answers with a vote that contains
//! the value 0. Group 2 never sees the transactions, only their keys.
//!
//! **4. Group 1 applies the `Vote`.** Its own leader has proposed the answer of group 2 as this command. It is the last
//! missing vote, so `coordinator::decide` calls `run::run_attempt`. That function runs the transactions in order on an
//! `Overlay`, which holds the values of the votes and the writes of the earlier transactions:
//!
//! ```text
//!       sees               compare   writes             its client receives
//! T1    ann=100, bob=0     holds     ann=40, bob=60     held: true,  results: [40, 60]
//! T2    ann=40,  bob=60    fails     nothing            held: false, results: []
//! T3    ann=40,  bob=60    holds     ann=10, bob=90     held: true,  results: [10, 90]
//! ```
//!
//! The failed compare of T2 aborts nothing. It only selects the branch `otherwise`, which is empty here. All three
//! replies are final. They are sent now, and the session table keeps them for retries. In the same step, group 1
//! writes `ann=40` and then `ann=10`, and unlocks `ann`. The record now holds the decision for shard 1.
//!
//! **5. Group 2 applies the `Decide`.** `participant::apply_decision` writes `bob=60` and then `bob=90` in one step,
//! and unlocks `bob`. A watcher sees both changes. The clients may have their replies before this step, but no
//! linearizable read sees the old value, because it waits for the lock.
//!
//! **6. Group 1 applies the `Acked`**, which its leader proposes when group 2 has confirmed step 5.
//! `coordinator::count_responses` removes the record.
//!
//! # Other outcomes
//!
//! - **An operation of T2 fails**, such as an `incr` of a value that isn't a number. T2 writes nothing, and its client
//!   receives the final reply `TxnFailed`. T1 and T3 commit.
//! - **T2 needs the version of `ann`**, because it compares that version, or because `otherwise` has a `get ann`,
//!   whose result contains it. Shard 0 assigns the version only when it installs the write of T1. So T2 is *deferred*:
//!   it returns to the queue without a reply, and runs in a later bundle. T1 and T3 commit, so T3 takes effect before T2.
//! - **Shard 1 refuses the `Prepare`**, because an older attempt has locked `bob`, or it doesn't vote in time. Each
//!   transaction with a key in shard 1 receives `Refusal::Conflict`, and its client retries. A transaction of the bundle
//!   without such a key still runs. `Run::outcome_of_refusal` has the exceptions.
//!
//! # When a bundle begins
//!
//! While a bundle is undecided, new transactions that need locks wait in the queue. The next bundle begins when that
//! one is decided, when it is `BUNDLE_WAIT_MS` old, or when the queue can fill a bundle. So bundles grow with the load.
//! In an idle group, a transaction begins an attempt of its own in the batch in which it arrives. ADR 47 gives the
//! reasons for this design.

use std::collections::BTreeMap;
use std::slice;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::command::{BusyReason, Reply};
use crate::handoff::NotServing;
use crate::limits::{BUNDLE_KEYS_MAX, BUNDLE_TXNS_MAX, BUNDLE_WAIT_MS, Limits};
use crate::store::Store;
use crate::txn::Step;
use crate::txn::admission::Plan;
use crate::txn::admit::{attach, busy, undecided_original};
use crate::txn::bundled::{Bundled, KeyUse, by_shard, keys_of};
use crate::txn::commit::{begin, next_attempt};
use crate::txn::plan::plan;
use crate::txn::run::{check_again, run_here};
use crate::work;

/// Number of returns to the queue after which a transaction no longer joins a bundle that writes its keys.
///
/// A deferred transaction keeps its age, so it usually comes first in the next bundle, and one return is enough. A
/// second return suggests that many transactions each need the version of the previous one's write. Without this
/// limit, all of them would join every bundle, although only one can run.
const RETURNS_MAX: u8 = 2;

/// Begins the next bundle if it is due. Returns whether a bundle has begun.
pub(crate) fn begin_bundle(store: &mut Store, step: &mut Step<'_>) -> bool {
    if due_in_ms(store) != Some(0) {
        return false;
    }
    // The caller counts the responses afterwards. So no bundle is decided during the loop, and no transaction returns to
    // the queue.
    step.joins_responses = true;
    let queued: Vec<_> = store.queued_txns().cloned().collect();
    let mut bundle = Bundle::new(store.shard_count());
    for candidate in &queued {
        match offer(store, candidate, &mut bundle, step) {
            Ok(Offered::Stays) => continue,
            Ok(Offered::Full) => break,
            Ok(Offered::Taken) => {}
            Ok(Offered::Answered(reply)) => step.reply_to(candidate, reply),
            Err(not_serving) => step.reply_to(candidate, Reply::Refused(not_serving.refusal())),
        }
        dequeue(store, candidate);
    }
    if bundle.txns.is_empty() {
        return false;
    }
    begin(store, bundle.txns, step);
    true
}

/// Time from the last batch until the queue needs another one, in ms. `None` if the queue is empty.
pub(crate) fn wakes_in_ms(store: &Store) -> Option<u64> {
    match due_in_ms(store)? {
        // A bundle is due but hasn't begun, so the transactions wait for locks. They need a batch only to time out.
        0 => Some(BUNDLE_WAIT_MS),
        due_in_ms => Some(due_in_ms),
    }
}

/// Refuses the transactions that have been in the queue for too long.
pub(crate) fn expire_queued(store: &mut Store, step: &mut Step<'_>) {
    let oldest_allowed = store.log_time.0.saturating_sub(store.limits.parked_ms);
    let expired: Vec<_> =
        store.queued_txns().filter(|queued| queued.wait.since.0 < oldest_allowed).cloned().collect();
    for queued in expired {
        dequeue(store, &queued);
        step.reply_to(&queued, busy(BusyReason::Locked));
    }
}

/// Time until the next bundle is due, in ms of log time. `None` if the queue is empty.
fn due_in_ms(store: &Store) -> Option<u64> {
    let queued = store.queue.as_ref()?.txns().len();
    if queued == 0 {
        return None;
    }
    if queued >= BUNDLE_TXNS_MAX {
        // A full bundle gains nothing by waiting.
        return Some(0);
    }
    let undecided = store.busy().filter_map(|shard| store.shard(shard).ok()?.txns().newest_undecided());
    let Some(newest) = undecided.max() else { return Some(0) };
    let due_at = newest.0.saturating_add(BUNDLE_WAIT_MS);
    Some(due_at.saturating_sub(store.log_time.0))
}

fn dequeue(store: &mut Store, queued: &Bundled) {
    let removed = store.queue_mut().remove(queued);
    debug_assert!(removed.is_some(), "a transaction leaves the queue only once");
}

/// The result of offering a queued transaction to a bundle.
enum Offered {
    /// The transaction is now part of this bundle or of another attempt. Its reply comes with the decision.
    Taken,
    /// The transaction has ended without an attempt, with this reply.
    Answered(Reply),
    /// The transaction stays in the queue. Younger ones may still join the bundle.
    Stays,
    /// The bundle is full. The transaction and all younger ones stay in the queue.
    Full,
}

/// Adds a queued transaction to the bundle if it still needs locks. Locks, shards and sessions may have changed during
/// its wait, so it is checked again like a new request.
fn offer<'a>(
    store: &mut Store,
    candidate: &'a Bundled,
    bundle: &mut Bundle<'a>,
    step: &mut Step<'_>,
) -> Result<Offered, NotServing> {
    if let Some(number) = undecided_original(store, candidate)? {
        return Ok(attach(store, number, candidate).map_or(Offered::Taken, Offered::Answered));
    }
    let keys = keys_of(slice::from_ref(candidate), store.shard_count());
    let needs_own_attempt = bundle.excludes(candidate);
    // An attempt has the age and the home shard of its oldest transaction.
    let oldest = if needs_own_attempt { candidate } else { bundle.txns.first().unwrap_or(candidate) };
    let attempt = next_attempt(store, oldest);
    let offered = match plan(store, &keys, &attempt) {
        Plan::Wait(_) => Offered::Stays,
        Plan::Refuse(reason) => Offered::Answered(busy(reason)),
        Plan::RunHere => match check_again(store, candidate) {
            Some(reply) => Offered::Answered(reply),
            None if !work::may_resume(store, keys.iter().map(|used| used.key)) => Offered::Stays,
            None => Offered::Answered(run_here(store, candidate, &keys)?),
        },
        Plan::Begin => match check_again(store, candidate) {
            Some(reply) => Offered::Answered(reply),
            None if needs_own_attempt => {
                begin(store, vec![candidate.clone()], step);
                Offered::Taken
            }
            None => bundle.add(candidate, &keys, &store.limits),
        },
    };
    Ok(offered)
}

/// Such a transaction joins no bundle, because the writes of the others would change the count of a range after its votes.
fn has_ranges(candidate: &Bundled) -> bool {
    candidate.txn.has_ranges() && !mutants::is_on(Mutant::RangeInBundle)
}

/// A bundle that hasn't begun yet.
struct Bundle<'a> {
    /// The transactions, oldest first.
    txns: Vec<Bundled>,
    /// The keys of all transactions, each with whether one of them may write it.
    keys: BTreeMap<(ShardId, &'a [u8]), bool>,
    /// Number of keys, indexed by shard.
    keys_per_shard: Vec<u64>,
    /// Number of keys, counted once for each transaction that uses them.
    key_uses: usize,
    /// Size of the transactions, in bytes.
    bytes: u64,
}

impl<'a> Bundle<'a> {
    fn new(shards: u16) -> Bundle<'a> {
        let keys_per_shard = vec![0; usize::from(shards)];
        Bundle { txns: Vec::new(), keys: BTreeMap::new(), keys_per_shard, key_uses: 0, bytes: 0 }
    }

    /// Whether the transaction needs an attempt of its own. It can't have one if the oldest transaction of the bundle has
    /// the same client and sequence, because a shard has at most one undecided attempt for them.
    fn excludes(&self, candidate: &Bundled) -> bool {
        let has_same_id = self.txns.first().is_some_and(|oldest| oldest.head.id() == candidate.head.id());
        (candidate.wait.runs_alone || has_ranges(candidate)) && !has_same_id
    }

    /// Adds a transaction with these keys, if it fits. The first one always fits, so that a large one can't block the
    /// queue.
    fn add(&mut self, candidate: &Bundled, keys: &[KeyUse<'a>], limits: &Limits) -> Offered {
        if has_ranges(candidate) || (candidate.wait.returns >= RETURNS_MAX && self.may_write_any(keys)) {
            return Offered::Stays;
        }
        if !self.txns.is_empty() && !self.has_room(candidate, keys, limits) {
            return Offered::Full;
        }
        for used in keys {
            let is_written = self.keys.entry((used.shard, used.key)).or_insert_with(|| {
                self.keys_per_shard[usize::from(used.shard.0)] += 1;
                false
            });
            *is_written |= used.access.writes;
        }
        self.key_uses += keys.len();
        self.bytes += candidate.txn.bytes();
        self.txns.push(candidate.clone());
        Offered::Taken
    }

    /// Whether a transaction of the bundle may write one of these keys.
    fn may_write_any(&self, keys: &[KeyUse<'a>]) -> bool {
        keys.iter().any(|used| self.keys.get(&(used.shard, used.key)) == Some(&true))
    }

    /// Whether the bundle stays within its limits with one more transaction.
    fn has_room(&self, candidate: &Bundled, keys: &[KeyUse<'a>], limits: &Limits) -> bool {
        self.txns.len() < BUNDLE_TXNS_MAX
            && self.key_uses + keys.len() <= BUNDLE_KEYS_MAX
            && self.bytes + candidate.txn.bytes() <= limits.txn_bytes
            && by_shard(keys).all(|(shard, keys)| self.has_room_in(shard, keys, limits))
    }

    /// Whether the Prepare for a shard stays within its limit with these additional keys.
    fn has_room_in(&self, shard: ShardId, keys: &[KeyUse<'a>], limits: &Limits) -> bool {
        let free = limits.txn_keys.saturating_sub(self.keys_per_shard[usize::from(shard.0)]);
        let new_keys = keys.iter().filter(|used| !self.keys.contains_key(&(shard, used.key)));
        // The first comparison usually saves the search.
        keys.len() as u64 <= free || new_keys.count() as u64 <= free
    }
}
