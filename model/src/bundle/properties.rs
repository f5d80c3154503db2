//! The properties of bundles, as predicates over one state. Most compare the groups with the plain map.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use kvstore::cluster_snapshot::{ClusterSnapshotCommand, ClusterSnapshotId};
use kvstore::command::{Request, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::query::{Answer, ChangeKind, Query, ShardChanges, Ttl, WatchedKeys};
use kvstore::store::Store;
use kvstore::usage::Usage;
use paxos::rsm::concerns::Queries;
use paxos::rsm::state_machine::StateMachine;
use scripted::shard::cluster_snapshot::KeptClusterSnapshot;
use stateright::Property;

use super::bounds::{Bounds, NAMES, SHARDS, Situation, key, shard};
use super::{Bundles, State};
use crate::groups::{enter_command, group};
use crate::hashed::hash_of;
use crate::reference::Reference;
use crate::search::{Search, World};

/// In every step.
pub const STEPS: &str =
    "P0, P5, P7, P9: no assertion fails, states survive a snapshot, and replies are those of a plain map";
/// In every state.
pub const READS: &str = "P7, P12: a read that needn't wait finds the decided value and time to live";
/// In every state.
pub const CHANGES: &str = "P11: the changelog has the writes of all transactions, in order";
/// In every state.
pub const SNAPSHOT: &str = "P14: a snapshot has the decided values and times to live";
/// In every state.
pub const CHARGES: &str =
    "P16: a tenant pays for the growth of each transaction, and a pending key counts once";
/// From every state.
pub const COMPLETES: &str =
    "P9, P10: without timeouts, all transactions end, and each retry gets the first reply";

type P = Property<Search<Bundles>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let situation = match bounds.reaches {
        Situation::Shared => "several transactions of a bundle run",
        Situation::Loser => "a transaction is refused while another one runs",
        Situation::Deferred => "a transaction returns to the queue",
    };
    let mut all = vec![
        P::always(STEPS, |_, state| state.fault.is_none()),
        P::always(READS, |model, state| compare(model, state, READS, has_values)),
        P::always(CHANGES, |model, state| compare(model, state, CHANGES, has_changes)),
        P::always(SNAPSHOT, |model, state| compare(model, state, SNAPSHOT, has_snapshot)),
        P::always(CHARGES, |model, state| compare(model, state, CHARGES, has_charges)),
        P::always(COMPLETES, |model, state| model.completes(state).is_ok()),
        P::sometimes(situation, |_, state| state.has_reached),
    ];
    if bounds.faults.overlaps > 0 {
        all.push(P::sometimes("a group has two undecided bundles", |_, state| {
            state.groups.iter().any(|group| group.bundles.len() > 1)
        }));
    }
    if bounds.moves.is_some() {
        all.push(P::sometimes("the shard moves before all participants know a decision", |model, state| {
            let has_moved = |shard| state.owner(shard) == Some(model.bounds.next_owner(shard));
            model.bounds.moves.map(shard).is_some_and(has_moved)
                && state.has_reached
                && unlocked(state).count() < NAMES.len()
        }));
    }
    all
}

/// Whether a quota may refuse a request: it adds a key, and an allowance may be spent.
pub(super) fn needs_room(model: &Bundles, reference: &Reference, request: &Request) -> bool {
    let mut after = reference.clone();
    after.execute(&request.op);
    (model.bounds.allowance..growth(&after).keys).contains(&growth(reference).keys)
}

fn compare(model: &Bundles, state: &State, property: &str, holds: fn(&State) -> bool) -> bool {
    model.comparisons.get_or(hash_of(&(&state.groups, &state.reference, property)), || holds(state))
}

/// The keys that a client can read now, each with its group and shard.
fn unlocked(state: &State) -> impl Iterator<Item = (&Store, ShardId, &'static Vec<u8>)> {
    static KEYS: LazyLock<[Vec<u8>; NAMES.len()]> = LazyLock::new(|| NAMES.map(key));
    NAMES.map(shard).into_iter().zip(KEYS.iter()).filter_map(|(shard, key)| {
        let store = &state.groups[state.owner(shard)?].store;
        let get = Query::Get { shard, key: key.clone() };
        (!store.is_blocked(&get, false) && matches!(store.query(&get), Answer::Value(_)))
            .then_some((store, shard, key))
    })
}

fn has_values(state: &State) -> bool {
    unlocked(state).all(|(store, shard, key)| {
        let value = state.reference.values.get(key).map(|(value, _)| value);
        let ttl =
            value.map_or(Ttl::Absent, |_| state.reference.ttls.get(key).copied().map_or(Ttl::Never, Ttl::In));
        let found = store.query(&Query::Get { shard, key: key.clone() });
        matches!(found, Answer::Value(found) if found.as_ref().map(|(value, _)| value) == value)
            && store.query(&Query::Ttl { shard, key: key.clone() }) == Answer::Ttl(ttl)
    })
}

pub(super) fn has_changes(state: &State) -> bool {
    unlocked(state).all(|(store, shard, key)| {
        let keys = WatchedKeys::Prefix(key.clone());
        let query = Query::Changes { shards: vec![(shard, Some(0))], keys, previous: false, keys_only: None };
        let Answer::Changes(shards) = store.query(&query) else { return false };
        let [(_, ShardChanges::Changes { changes, .. })] = &shards[..] else { return false };
        let values = changes.iter().map(|change| match &change.kind {
            ChangeKind::Put(value) => Some(&value[..]),
            ChangeKind::Deleted | ChangeKind::Expired => None,
        });
        values.eq(state.reference.changes.get(key).into_iter().flatten().map(Option::as_deref))
    })
}

/// Closes clones of all groups at the same moment. The models named `cut` check how that is done.
fn has_snapshot(state: &State) -> bool {
    let id = ClusterSnapshotId(1);
    let close = ClusterSnapshotCommand::Close { id, after: 0, hold_ms: 1, watch: false };
    let mut stores: Vec<Store> = state.groups.iter().map(|group| group.store.clone()).collect();
    for store in &mut stores {
        enter_command(store, GroupCommand::ClusterSnapshot(close));
    }
    let snapshot =
        KeptClusterSnapshot { id, shards: SHARDS, stores: (0..).map(group).zip(&stores).collect() };
    let Reference { values, ttls, .. } = &state.reference.value;
    let expected = values.iter().map(|(key, (value, _))| (key, value, ttls.get(key).copied()));
    snapshot.entries().as_ref().is_ok_and(|entries| {
        entries.iter().map(|entry| (&entry.key, &entry.value, entry.ttl_ms)).eq(expected)
    })
}

fn has_charges(state: &State) -> bool {
    let mut spent = Usage::default();
    for group in &state.groups {
        let Answer::QuotaCounters(counters) = group.store.query(&Query::QuotaCounters) else { return false };
        let allowances = counters.accounts.accounts[0].allowances;
        spent += Usage { keys: allowances.keys.spent, bytes: allowances.bytes.spent };
        let decided = group.duties.iter().filter(|duty| duty.urgent).map(|duty| duty.command.attempt());
        // A paused shard has no duties, but may have a decision.
        let attempts = decided.collect::<BTreeSet<_>>().len() + usize::from(state.role_changes == 1);
        let count = |key| counters.pending.iter().filter(|(other, _)| other == key).count();
        if counters.pending.iter().any(|(key, _)| count(key) > attempts) {
            return false;
        }
    }
    spent == growth(&state.reference)
}

/// The sum of the growth of all writes. Deletes don't lower it.
fn growth(reference: &Reference) -> Usage {
    let mut growth = Usage::default();
    for (key, values) in &reference.changes {
        let mut before = Usage::default();
        for after in values.iter().map(|value| Usage::of(key, value.as_ref().map(Vec::len))) {
            growth += after - before;
            before = after;
        }
    }
    growth
}
