//! Two clusters of two groups each, and the reads of `kvmirror` in them.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use kvmirror::Error;
use kvmirror::cluster_snapshot::{ClusterSnapshot, SnapshotSource};
use kvmirror::round::Secondary;
use kvstore::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotQuery, MirrorSnapshot,
};
use kvstore::command::{Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::limits::Limits;
use kvstore::mirror::{MirrorAnswer, MirrorQuery, Part, ShardReport, Side};
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use paxos::rsm::concerns::Queries;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::ids::GroupRef;

use crate::cluster_snapshot::bounds::KEYS;
use crate::groups::{
    GROUPS, apply_batch, batch_of, check, enter_command, group, hash_of_store, index, tick_of,
};
use crate::hashed::{Hashed, Shared};
use crate::memo::Memo;
use crate::steps::{Checked, Steps};
use crate::txn::bounds::SHARDS;

/// The state of a group, with values derived from it.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) store: Store,
    /// The shards that the group owns.
    pub(super) reports: Vec<ShardReport>,
    /// For each shard, the value that a read of its key returns now.
    pub(super) values: [Option<Vec<u8>>; KEYS.len()],
}

/// The groups of both clusters, indexed by [`Side`].
#[derive(Clone, PartialEq, Hash)]
pub(super) struct Clusters(pub(super) [[Shared<Group>; GROUPS]; 2]);

pub(super) type Replies = Arc<[(RequestId, Reply)]>;

/// All states and steps of groups in a search.
pub(super) struct Machines {
    pub(super) steps: Steps<(Shared<Group>, Replies)>,
    groups: Memo<Checked<Shared<Group>>>,
}

/// The first state of a group, which has the shard with its index.
pub(super) fn empty(at: usize) -> Store {
    Store::new(Limits::default(), SHARDS, &[ShardId(at as u16)])
}

impl Machines {
    pub(super) fn new() -> Machines {
        Machines { steps: Steps::default(), groups: Memo::default() }
    }

    /// Applies a batch after some led time.
    pub(super) fn log(
        &self,
        clusters: &mut Clusters,
        (side, at): (Side, usize),
        entries: &[Vec<u8>],
        step_ms: u64,
    ) -> Checked<Replies> {
        let group = &mut clusters.0[side as usize][at];
        let (after, replies) = self.steps.take(&(&*group, entries, step_ms), || {
            let mut store = group.store.clone();
            let mut batch = batch_of(entries);
            batch.need(Formats::NEWEST);
            batch.tick(tick_of(1, Some(step_ms)));
            let replies = apply_batch(&mut store, batch).into();
            Ok((self.group(at, store)?, replies))
        })?;
        *group = after;
        Ok(replies)
    }

    pub(super) fn group(&self, at: usize, store: Store) -> Checked<Shared<Group>> {
        let hash = hash_of_store(at, &store);
        self.groups.get_or(hash, || {
            check(empty(at), &store)?;
            let Answer::Mirror(MirrorAnswer::Reports(reports, _)) =
                store.query(&Query::Mirror(MirrorQuery::Reports.into()))
            else {
                return Err("a group doesn't report its shards".into());
            };
            let values = std::array::from_fn(|shard| {
                let query = Query::Get { shard: ShardId(shard as u16), key: KEYS[shard].into() };
                let Answer::Value(found) = store.query(&query) else { return None };
                (!store.is_blocked(&query, false)).then(|| found.unwrap_or_default().0)
            });
            Ok(Arc::new(Hashed { hash, value: Group { store, reports, values } }))
        })
    }
}

impl Clusters {
    pub(super) fn of(&self, side: Side) -> &[Shared<Group>; GROUPS] {
        &self.0[side as usize]
    }

    /// The index of the group that owns a shard, and its report. There is none while the shard is frozen.
    pub(super) fn owner(&self, side: Side, shard: ShardId) -> Option<(usize, &ShardReport)> {
        (0..GROUPS)
            .find_map(|at| Some((at, self.of(side)[at].reports.iter().find(|report| report.shard == shard)?)))
    }

    pub(super) fn reports(&self, side: Side) -> impl Iterator<Item = &ShardReport> {
        self.of(side).iter().flat_map(|group| &group.reports)
    }

    /// The shards that answer a read, each with its group and its value.
    pub(super) fn served(&self, side: Side) -> impl Iterator<Item = (&Store, &ShardReport, &[u8])> {
        self.of(side).iter().flat_map(|group| {
            group.reports.iter().filter_map(|report| {
                Some((&group.store, report, group.values[usize::from(report.shard.0)].as_deref()?))
            })
        })
    }
}

/// Clones of a cluster's groups that were closed at the same moment. The models named `cut` check how that is done.
pub(super) struct Closed(ClusterSnapshotId, [Store; GROUPS]);

impl Closed {
    pub(super) fn new(groups: &[Shared<Group>; GROUPS], id: ClusterSnapshotId) -> Closed {
        let mirror = MirrorSnapshot { ballot: u64::MAX, base: None };
        let close = ClusterSnapshotCommand::CloseForMirror { id, after: 0, hold_ms: 1, mirror };
        let mut stores = groups.each_ref().map(|group| group.store.clone());
        for store in &mut stores {
            enter_command(store, GroupCommand::ClusterSnapshot(close));
        }
        Closed(id, stores)
    }

    pub(super) fn open(&self) -> Checked<ClusterSnapshot<'_, Closed>> {
        at_once(ClusterSnapshot::open(self, self.0, &[group(0), group(1)], SHARDS))
    }
}

impl SnapshotSource for Closed {
    async fn read(
        &self,
        group: GroupRef,
        id: ClusterSnapshotId,
        query: ClusterSnapshotQuery,
    ) -> Result<ClusterSnapshotAnswer, Error> {
        match index(group).map(|at| self.1[at].query(&Query::InClusterSnapshot(id, query.into()))) {
            Some(Answer::InClusterSnapshot(answer)) => Ok(answer),
            _ => Err(Error::Unexpected),
        }
    }
}

/// A secondary whose parts are collected, to be sent over the network of the model.
pub(super) struct Collector<'a> {
    pub(super) groups: &'a [Shared<Group>; GROUPS],
    pub(super) parts: RefCell<Vec<(ShardId, Part)>>,
}

impl Secondary for Collector<'_> {
    async fn query(&self, _: ShardId, query: MirrorQuery) -> Result<MirrorAnswer, Error> {
        let query = Query::Mirror(query.into());
        let mut answers = self.groups.iter().map(|group| group.store.query(&query));
        answers
            .find_map(|answer| if let Answer::Mirror(answer) = answer { Some(answer) } else { None })
            .ok_or(Error::Unexpected)
    }

    async fn stage(&self, parts: Vec<(ShardId, Part)>) -> Result<(), Error> {
        self.parts.borrow_mut().extend(parts);
        Ok(())
    }
}

/// The result of work that waits for nothing.
pub(super) fn at_once<T>(work: impl Future<Output = Result<T, Error>>) -> Checked<T> {
    match pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result.map_err(|error| error.to_string().into()),
        Poll::Pending => Err("a read of a snapshot waits".into()),
    }
}
