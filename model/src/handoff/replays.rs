//! Computes all valid contents of the shard.

use std::collections::HashMap;

use kvstore::command::Reply;
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use paxos::rsm::state_machine::StateMachine;

use crate::groups::{ask, is_answer, tick};
use crate::handoff::bounds::{Bounds, SHARD, late};
use crate::reference::Reference;

/// The reply of each operation that was executed.
pub type Replies = Vec<Option<Reply>>;

/// The results of executing some of the operations once each, in every order, by the digest of the shard: the
/// state of the group, and the replies.
#[derive(Clone, Debug, Default)]
pub struct Replays(HashMap<u128, Vec<(u128, Replies)>>);

impl Replays {
    /// Executes all orders on a group that has never taken part in a move, with retries, and with time that
    /// passes if it may.
    ///
    /// # Panics
    /// If the group holds anything else than a plain map would.
    pub fn new(bounds: &Bounds) -> Replays {
        let mut reference = Reference::new(1);
        for request in &bounds.before {
            reference.execute(&request.op);
        }
        let mut replays = Replays::default();
        replays.add(bounds, &bounds.store(0), &reference, &vec![None; bounds.ops.len()]);
        replays
    }

    /// The replies with which a shard of this digest is possible. There may be several, since it forgets what
    /// was acknowledged, or none.
    pub fn of(&self, digest: u128) -> impl Iterator<Item = &Replies> + '_ {
        self.0.get(&digest).into_iter().flatten().map(|(_, replies)| replies)
    }

    fn add(&mut self, bounds: &Bounds, store: &Store, reference: &Reference, replies: &Replies) {
        check(store, reference);
        let digest = store.shard_status(SHARD).map(|status| status.digest).unwrap_or_default();
        let seen = (store.state_hash(), replies.clone());
        let known = self.0.entry(digest).or_default();
        if known.contains(&seen) {
            return;
        }
        known.push(seen);
        if bounds.ages && store.log_time() < late() {
            let mut store = store.clone();
            tick(&mut store, late());
            self.add(bounds, &store, reference, replies);
        }
        for (n, request) in bounds.ops.iter().enumerate() {
            if !bounds.is_issued(request, replies) {
                continue;
            }
            let mut store = store.clone();
            let mut reference = reference.clone();
            let mut replies = replies.clone();
            let reply = ask(&mut store, request);
            if replies[n].is_none() && is_answer(&reply) {
                reference.execute(&request.op);
                replies[n] = Some(reply);
            }
            self.add(bounds, &store, &reference, &replies);
        }
    }
}

fn check(store: &Store, reference: &Reference) {
    let keys = store.shard_status(SHARD).map(|status| status.keys);
    assert_eq!(keys, Some(reference.values.len() as u64), "as many keys");
    for (key, found) in &reference.values {
        let query = Query::Get { shard: SHARD, key: key.clone() };
        assert_eq!(store.query(&query), Answer::Value(Some(found.clone())), "the value of {key:?}");
    }
}
