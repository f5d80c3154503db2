//! Gathers queued transactions into bundles. A bundle is one attempt of two-phase commit, which locks the keys of all
//! its members once.
//!
//! The next bundle waits until the last one is decided. So bundles grow with the load, and a transaction in an idle
//! group begins in the batch in which it arrives.

use std::collections::BTreeMap;
use std::slice;

use shardmaster::ids::ShardId;

use crate::command::{BusyReason, Reply};
use crate::handoff::NotServing;
use crate::limits::{BUNDLE_KEYS_MAX, BUNDLE_MEMBERS_MAX, BUNDLE_WAIT_MS, Limits};
use crate::store::Store;
use crate::txn::Step;
use crate::txn::admit::{attach, busy, undecided_original};
use crate::txn::commit::{begin, next_attempt};
use crate::txn::member::{KeyUse, Member, by_shard, keys_of};
use crate::txn::plan::{Plan, plan};
use crate::txn::run::{check_again, run_here};

/// Number of returns to the queue after which a transaction no longer joins a bundle that writes its keys.
/// Otherwise, of many that each need the last one's version, all would join every bundle although only one can run.
const RETURNS_MAX: u8 = 2;

/// Begins the next bundle, if it is due. Returns whether one has begun.
pub(crate) fn begin_bundle(store: &mut Store, step: &mut Step<'_>) -> bool {
    if wait_ms(store) != Some(0) {
        return false;
    }
    // No bundle is decided before the caller counts the responses, so nothing returns to the queue during the loop.
    step.joins_responses = true;
    let queued: Vec<_> = store.queued_members().cloned().collect();
    let mut bundle = Bundle { counts: vec![0; usize::from(store.shard_count())], ..Bundle::default() };
    for member in &queued {
        match offer(store, member, &mut bundle, step) {
            Ok(Offered::Stays) => continue,
            Ok(Offered::Full) => break,
            Ok(Offered::Taken) => {}
            Ok(Offered::Answered(reply)) => step.reply_to(member, reply),
            Err(not_serving) => step.reply_to(member, Reply::Refused(not_serving.refusal())),
        }
        store.queue_mut().remove(member);
    }
    let has_members = !bundle.members.is_empty();
    begin(store, bundle.members, step);
    has_members
}

/// When the queue needs the next batch, in ms after the last one.
pub(crate) fn wakes_in_ms(store: &Store) -> Option<u64> {
    // If a bundle is due and hasn't begun, the transactions wait for locks. They need batches only to time out.
    wait_ms(store).map(|wait_ms| if wait_ms == 0 { BUNDLE_WAIT_MS } else { wait_ms })
}

/// Refuses the transactions that have been in the queue for too long.
pub(crate) fn expire_queued(store: &mut Store, step: &mut Step<'_>) {
    let oldest = store.log_time.0.saturating_sub(store.limits.parked_ms);
    let expired: Vec<_> =
        store.queued_members().filter(|member| member.wait.since.0 < oldest).cloned().collect();
    for member in expired {
        store.queue_mut().remove(&member);
        step.reply_to(&member, busy(BusyReason::Locked));
    }
}

/// Time until the next bundle is due, in ms of log time. `None` if the queue is empty.
fn wait_ms(store: &Store) -> Option<u64> {
    match store.queue.as_ref()?.members().len() {
        0 => None,
        // A full bundle gains nothing by waiting.
        BUNDLE_MEMBERS_MAX.. => Some(0),
        _ => {
            let newest =
                store.busy().filter_map(|shard| store.shard(shard).ok()?.txns().newest_undecided()).max();
            Some(
                newest.map_or(0, |since| {
                    since.0.saturating_add(BUNDLE_WAIT_MS).saturating_sub(store.log_time.0)
                }),
            )
        }
    }
}

enum Offered {
    /// The transaction is now a member of an attempt.
    Taken,
    Answered(Reply),
    /// It stays in the queue.
    Stays,
    /// It stays, and so do all younger ones.
    Full,
}

/// Checks a queued transaction like one that has just arrived, and adds it to the bundle if it needs locks.
fn offer<'a>(
    store: &mut Store,
    member: &'a Member,
    bundle: &mut Bundle<'a>,
    step: &mut Step<'_>,
) -> Result<Offered, NotServing> {
    if let Some(number) = undecided_original(store, member)? {
        return Ok(attach(store, number, member).map_or(Offered::Taken, Offered::Answered));
    }
    let keys = keys_of(slice::from_ref(member), store.shard_count());
    // A shard has at most one undecided attempt in the name of a request.
    let joins = |oldest: &&Member| !member.wait.runs_alone || oldest.head.id() == member.head.id();
    let oldest = bundle.members.first().filter(joins);
    Ok(match plan(store, &keys, &next_attempt(store, oldest.unwrap_or(member))) {
        Plan::Wait(_) => Offered::Stays,
        Plan::Refuse(reason) => Offered::Answered(busy(reason)),
        Plan::RunHere => {
            Offered::Answered(check_again(store, member).map_or_else(|| run_here(store, member, &keys), Ok)?)
        }
        Plan::Begin => match check_again(store, member) {
            Some(reply) => Offered::Answered(reply),
            None if member.wait.runs_alone && oldest.is_none() => {
                begin(store, vec![member.clone()], step);
                Offered::Taken
            }
            None => bundle.add(member, &keys, &store.limits),
        },
    })
}

/// A bundle that hasn't begun yet.
#[derive(Default)]
struct Bundle<'a> {
    members: Vec<Member>,
    /// The keys, each with whether a member may write it.
    keys: BTreeMap<(ShardId, &'a [u8]), bool>,
    /// Number of keys, indexed by shard.
    counts: Vec<u64>,
    /// Sum of the members' numbers of keys.
    uses: usize,
    bytes: u64,
}

impl<'a> Bundle<'a> {
    /// The first member always fits.
    fn add(&mut self, member: &Member, keys: &[KeyUse<'a>], limits: &Limits) -> Offered {
        let is_written = |it: &KeyUse<'a>| self.keys.get(&(it.shard, it.key)) == Some(&true);
        if member.wait.returns >= RETURNS_MAX && keys.iter().any(is_written) {
            return Offered::Stays;
        }
        let (uses, bytes) = (self.uses + keys.len(), self.bytes + member.txn.bytes());
        let is_small =
            self.members.len() < BUNDLE_MEMBERS_MAX && uses <= BUNDLE_KEYS_MAX && bytes <= limits.txn_bytes;
        let fits = is_small && by_shard(keys).all(|(shard, keys)| self.has_room(shard, keys, limits));
        if !fits && !self.members.is_empty() {
            return Offered::Full;
        }
        for it in keys {
            let is_written = self.keys.entry((it.shard, it.key)).or_insert_with(|| {
                self.counts[usize::from(it.shard.0)] += 1;
                false
            });
            *is_written |= it.access.writes;
        }
        (self.uses, self.bytes) = (uses, bytes);
        self.members.push(member.clone());
        Offered::Taken
    }

    /// Whether a participant would still accept the Prepare with these further keys.
    fn has_room(&self, shard: ShardId, keys: &[KeyUse<'a>], limits: &Limits) -> bool {
        let room = limits.txn_keys.saturating_sub(self.counts[usize::from(shard.0)]);
        let new = keys.iter().filter(|it| !self.keys.contains_key(&(shard, it.key)));
        keys.len() as u64 <= room || new.count() as u64 <= room
    }
}
