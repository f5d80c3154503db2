//! The responses of one state of the shipped `Store` to every watch query. States with equal responses count
//! as one replica, so that there are few of them.

use std::collections::BTreeMap;

use kvstore::query::{Answer, Change, ChangeKind, Query, ShardChanges};
use kvstore::store::Store;
use paxos::rsm::state_machine::StateMachine;

use crate::watch::bounds::{Bounds, KEYS, SHARD, Scope};

/// The answer to a read of changes. Values are shortened to their first byte.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Changes {
    /// The changes through a version.
    Through(u64, Vec<Change>),
    /// Some changes are gone.
    Gap,
}

/// A page of the shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Page {
    pub(super) revision: u64,
    /// The keys with their versions.
    pub(super) pairs: Vec<(usize, u64)>,
    pub(super) end: bool,
}

/// The responses of a replica. Those that make the watcher retry or redirect it are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Replica {
    /// The revision of the shard, if it is served.
    pub(super) revision: Option<u64>,
    /// By the version after which the watcher asks. `None` begins now.
    pub(super) changes: BTreeMap<(Scope, Option<u64>), Changes>,
    /// By the key after which the watcher asks.
    pub(super) pages: BTreeMap<(Scope, Option<usize>), Page>,
}

impl Replica {
    pub(super) fn of(store: &Store, bounds: &Bounds) -> Replica {
        let revision = store.shard_status(SHARD).map(|status| status.revision);
        let mut replica = Replica { revision, ..Replica::default() };
        for scope in Scope::ALL {
            for after in (0..=bounds.last_version()).map(Some).chain([None]) {
                replica.changes.extend(changes(store, scope, after).map(|found| ((scope, after), found)));
            }
            for after in (0..KEYS.len()).map(Some).chain([None]) {
                replica.pages.extend(page(store, scope, after).map(|found| ((scope, after), found)));
            }
        }
        replica
    }

    /// The lowest version from which a watcher can go on here.
    pub(super) fn floor(&self) -> Option<u64> {
        let answered = self.changes.iter().filter(|(_, found)| **found != Changes::Gap);
        answered.filter_map(|((_, after), _)| *after).min()
    }
}

/// The index of a key.
pub(super) fn index(key: &[u8]) -> usize {
    KEYS.iter().position(|known| known.as_bytes() == key).expect("no other keys are written")
}

fn changes(store: &Store, scope: Scope, after: Option<u64>) -> Option<Changes> {
    let query =
        Query::Changes { shards: vec![(SHARD, after)], keys: scope.keys(), previous: false, keys_only: None };
    let Answer::Changes(mut shards) = store.query(&query) else { return None };
    match shards.pop()?.1 {
        ShardChanges::Changes { through, mut changes, .. } => {
            for change in &mut changes {
                if let ChangeKind::Put(value) = &mut change.kind {
                    *value = value[..1].into();
                }
            }
            Some(Changes::Through(through, changes))
        }
        ShardChanges::Gap => Some(Changes::Gap),
        ShardChanges::Unwatched | ShardChanges::Behind | ShardChanges::Elsewhere(_) => None,
    }
}

fn page(store: &Store, scope: Scope, after: Option<usize>) -> Option<Page> {
    let query = Query::State { shard: SHARD, keys: scope.keys(), after: after.map(|key| KEYS[key].into()) };
    let Answer::State { revision, pairs, end } = store.query(&query) else { return None };
    Some(Page { revision, pairs: pairs.iter().map(|pair| (index(&pair.key), pair.version)).collect(), end })
}
