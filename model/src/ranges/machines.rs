//! The states and steps of the groups, which are the shipped state machine. A state also has what a replica keeps outside of
//! its replicated state: the pin, and the last removals.

use std::sync::Arc;

use kvstore::command::{Op, Reply, ShardId};
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::query::{Answer, Query, RangeQuery, Source};
use kvstore::range::Order;
use kvstore::store::Store;
use kvstore::txn::{TxnCommand, TxnDuty};
use paxos::codec;
use paxos::ids::LogTime;
use paxos::rsm::concerns::{Duties, Memory, Queries};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{RequestId, StateMachine};

use super::bounds::{Bounds, NAMES, OBSERVER, PIN, SHARDS, TTL_MS, Write, key, purged_keys, range, request};
use super::observer::page_of;
use crate::groups::{GROUPS, batch_of, check, enter_at, hash_of_store, tick_of};
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::Memo;
use crate::steps::{Checked, Steps};
use crate::txn::moves;

/// The value of the keys that exist at first.
pub(super) const FIRST_VALUE: &[u8] = b"0";

pub(super) type Replies = Vec<(RequestId, Reply)>;
pub(super) type Groups = [Shared<Group>; GROUPS];

/// The state of a group, with values derived from it.
pub(super) struct Group {
    pub(super) store: Store,
    pub(super) served: Vec<ShardId>,
    pub(super) duties: Vec<TxnDuty>,
    /// The keys of the served shards.
    pub(super) keys: Vec<StoredKey>,
    /// The shard and the number of each granted lock of the observer. Each of them includes the range.
    pub(super) range_locks: Vec<(ShardId, u64)>,
    /// Its answer to a read of the pin.
    pub(super) pin: Answer,
}

/// The state of a key in its group.
pub(super) struct StoredKey {
    pub(super) key: Vec<u8>,
    pub(super) shard: ShardId,
    /// Its value and version.
    pub(super) found: Option<(Vec<u8>, u64)>,
    /// Whether a transaction is about to change it.
    pub(super) is_locked: bool,
}

/// A group after a batch, and its output.
pub(super) struct Done {
    pub(super) group: Shared<Group>,
    pub(super) replies: Replies,
    pub(super) due: Vec<TxnDuty>,
}

/// The time between two batches, in ms.
#[derive(Clone, Copy, Default, Hash)]
pub(super) struct Elapsed {
    /// Locks lapse in log time.
    pub(super) log_ms: u64,
    /// Keys expire in led time.
    pub(super) led_ms: u64,
}

/// All states and steps of groups in a search.
#[derive(Default)]
pub(super) struct Machines {
    pub(super) batches: Steps<Arc<Done>>,
    moves: Steps<(Groups, Replies)>,
    restarts: Steps<Shared<Group>>,
    groups: Memo<Checked<Shared<Group>>>,
}

impl Machines {
    /// A group at the beginning of the search.
    pub(super) fn first(&self, at: usize, bounds: &Bounds) -> Checked<Shared<Group>> {
        let mut store = empty(at);
        enter_at(&mut store, tick_of(1, None), None);
        let purges = bounds.writers.iter().any(|writes| writes.contains(&Write::Purge));
        let put = |key| {
            if bounds.expires.map(super::bounds::key).as_ref() == Some(&key) {
                Op::PutFor { key, value: FIRST_VALUE.into(), ttl_ms: TTL_MS }
            } else {
                Op::Put { key, value: FIRST_VALUE.into() }
            }
        };
        // The group refuses the keys of the other one.
        let keys = bounds.present.chars().map(key).chain(purged_keys().filter(|_| purges));
        let entries: Vec<_> =
            (100..).zip(keys).map(|(client, key)| codec::encode(&request(client, put(key)))).collect();
        Ok(self.log(at, &self.group(at, store)?, &entries, Elapsed::default())?.group.clone())
    }

    /// Applies a batch.
    pub(super) fn log(
        &self,
        at: usize,
        group: &Shared<Group>,
        entries: &[Vec<u8>],
        elapsed: Elapsed,
    ) -> Checked<Arc<Done>> {
        self.batches.take(&(group, entries, elapsed), || {
            let mut store = group.store.clone();
            let mut batch = batch_of(entries);
            batch.need(Formats::NEWEST);
            batch.tick(tick_of(1, Some(elapsed.led_ms)));
            let batch = batch.finish(LogTime(store.log_time().0 + elapsed.log_ms));
            let mut replies = Vec::new();
            store.apply_each(&batch, |id, reply| replies.push((id, reply)));
            let due = store.due();
            Ok(Arc::new(Done { group: self.group(at, store)?, replies, due }))
        })
    }

    /// A move begins or continues, as far as it can.
    pub(super) fn advance_move(&self, groups: &Groups, shard: ShardId) -> Checked<(Groups, Replies)> {
        self.moves.take(groups, || {
            let mut stores = groups.each_ref().map(|group| group.store.clone());
            let ends = [usize::from(shard.0), 1 - usize::from(shard.0)];
            let replies = moves::advance_move(
                stores.get_disjoint_mut(ends).expect("there are two groups"),
                shard,
                ends,
            );
            let [first, second] = stores;
            Ok(([self.group(0, first)?, self.group(1, second)?], replies))
        })
    }

    /// The group continues with a replica that is restored from its pages.
    pub(super) fn restart(&self, at: usize, group: &Shared<Group>) -> Checked<Shared<Group>> {
        self.restarts.take(group, || {
            self.group(at, empty(at).restore(&mut group.store.pages()).map_err(|error| error.to_string())?)
        })
    }

    fn group(&self, at: usize, mut store: Store) -> Checked<Shared<Group>> {
        // Neither is part of the state.
        drop((store.due(), store.discarded()));
        let served: Vec<_> =
            (0..SHARDS).map(ShardId).filter(|shard| store.removals_hash(*shard).is_some()).collect();
        let removals: Vec<_> = served.iter().map(|shard| store.removals_hash(*shard)).collect();
        let pin = store.query(&pin_query());
        let hash = hash_of(&(hash_of_store(at, &store), removals, codec::encode(&pin)));
        self.groups.get_or(hash, || {
            check(empty(at), &store)?;
            let duties = store.txn_duties();
            let range_locks = duties.iter().filter_map(|duty| range_lock(&duty.command)).collect();
            let keys = NAMES.into_iter().filter_map(|name| stored_key(&store, key(name))).collect();
            Ok(Arc::new(Hashed { hash, value: Group { store, served, duties, keys, range_locks, pin } }))
        })
    }
}

/// The query for all pairs of the pin.
pub(super) fn pin_query() -> Query {
    let source = Source::Pin { id: PIN.id, user: PIN.user };
    Query::Range(Box::new(RangeQuery { source, range: range(), page: page_of(Order::Ascending, u64::MAX) }))
}

fn empty(at: usize) -> Store {
    Store::new(Limits::default(), SHARDS, &[ShardId(at as u16)])
}

/// The holder of each granted lock has the duty to ask for the decision.
fn range_lock(command: &TxnCommand) -> Option<(ShardId, u64)> {
    let TxnCommand::Vote { attempt, shard, grant } = command else { return None };
    (attempt.age.client.0 == OBSERVER).then_some((*shard, grant.lock))
}

fn stored_key(store: &Store, key: Vec<u8>) -> Option<StoredKey> {
    let shard = shard_of(&key, SHARDS);
    let get = Query::Get { shard, key: key.clone() };
    let Answer::Value(found) = store.query(&get) else { return None };
    Some(StoredKey { key, shard, found, is_locked: store.is_blocked(&get, false) })
}
