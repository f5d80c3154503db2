//! The calls to one cluster. They follow shards that move.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{
    Client, ClientOptions, ClusterSnapshotId, ErrorKind, GroupRef, LogTime, MirrorCalls, Outcome, Routing,
    ShardId,
};
use futures_util::future::join_all;
use kvstore::cluster_snapshot::{ClusterSnapshotAnswer, ClusterSnapshotQuery, MirrorSnapshot};
use kvstore::limits::Limits;
use kvstore::mirror::{Action, MirrorAnswer, MirrorCommand, MirrorQuery, ShardReport, Side};
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster_snapshot::{ClusterSnapshot, SnapshotSource};
use crate::error::Error;

/// Interval between two calls to a shard that is moving.
const MOVING_INTERVAL: Duration = Duration::from_millis(20);

/// A connection to a cluster.
pub(crate) struct Cluster {
    side: Side,
    id: u128,
    pub(crate) client: Client,
    calls: MirrorCalls,
}

/// The result of reading the shards of a cluster without claiming them.
#[derive(Debug, Default)]
pub struct Survey {
    /// The cluster's id, if a node has answered.
    pub id: Option<u128>,
    /// The shards that have answered, in ascending order.
    pub shards: Vec<ShardReport>,
    /// The replicated limits.
    pub limits: Option<Limits>,
    /// Set if some shards are missing.
    pub error: Option<Error>,
}

impl Cluster {
    pub(crate) async fn connect(side: Side, options: ClientOptions) -> Result<Cluster, Error> {
        let client = Client::connect(options).await.map_err(|error| Error::Call(side, error))?;
        let deadline = Instant::now() + client.timeout();
        while Instant::now() < deadline {
            if let Some(id) = client.cluster() {
                return Ok(Cluster { side, id, calls: client.mirror_calls(id), client });
            }
            sleep(MOVING_INTERVAL).await;
        }
        Err(unavailable(side, "the cluster is waiting for the first start of some nodes"))
    }

    /// Reads all shards that answer before the deadline.
    pub(crate) async fn survey(&self, deadline: Instant) -> Survey {
        let mut survey = Survey { id: Some(self.id), ..Survey::default() };
        let mut found = BTreeMap::new();
        let began = Instant::now();
        while survey.error.is_none() {
            let routing = self.client.routing().await;
            let missing: Vec<_> =
                (0..routing.shards).map(ShardId).filter(|shard| !found.contains_key(shard)).collect();
            let Some(first) = missing.first().copied() else { break };
            let groups =
                by_group(&routing, missing.into_iter().map(|shard| (shard, ())).collect()).into_keys();
            let read = |group| timeout_at(deadline, self.calls.query(group, &MirrorQuery::Reports));
            for answer in join_all(groups.map(read)).await {
                match answer {
                    Ok(Ok(Some(MirrorAnswer::Reports(reports, limits)))) => {
                        found.extend(reports.into_iter().map(|report| (report.shard, report)));
                        survey.limits = Some(*limits);
                    }
                    Ok(Ok(_)) => survey.error = Some(Error::Unexpected),
                    Ok(Err(error)) => survey.error = Some(self.failed(error)),
                    Err(_) => survey.error = Some(unavailable(self.side, "a group doesn't answer")),
                }
            }
            if survey.error.is_none() && !found.contains_key(&first) {
                survey.error = self.await_move(first, began).await.err();
            }
        }
        Survey { shards: found.into_values().collect(), ..survey }
    }

    /// Sends each action to the group of its shard, and returns the replies. Raises `log_time` to that of the groups.
    pub(crate) async fn send(
        &self,
        (peer, ballot): (u128, u64),
        log_time: &AtomicU64,
        mut actions: Vec<(ShardId, Action)>,
    ) -> Result<Vec<ShardReport>, Error> {
        let mut reports = BTreeMap::new();
        let began = Instant::now();
        while !actions.is_empty() {
            let groups = by_group(&self.client.routing().await, std::mem::take(&mut actions));
            let send = |(group, actions)| async move {
                let command = MirrorCommand {
                    peer,
                    ballot,
                    log_time: LogTime(log_time.load(Ordering::Relaxed)),
                    actions,
                };
                (self.calls.command(group, &command).await, command.actions)
            };
            for (reply, sent) in join_all(groups.into_iter().map(send)).await {
                let reply = reply.map_err(|error| self.failed(error))?;
                log_time.fetch_max(reply.log_time.0, Ordering::Relaxed);
                reports.extend(reply.shards.into_iter().map(|report| (report.shard, report)));
                actions.extend(sent.into_iter().filter(|(shard, _)| !reports.contains_key(shard)));
            }
            if let Some((shard, _)) = actions.first() {
                self.await_move(*shard, began).await?;
            }
        }
        Ok(reports.into_values().collect())
    }

    /// Reads the present state of a shard.
    pub(crate) async fn query(&self, shard: ShardId, query: &MirrorQuery) -> Result<MirrorAnswer, Error> {
        let began = Instant::now();
        loop {
            let group = owner(&self.client.routing().await, shard);
            if let Some(answer) = self.calls.query(group, query).await.map_err(|error| self.failed(error))? {
                return Ok(answer);
            }
            self.await_move(shard, began).await?;
        }
    }

    pub(crate) async fn take_snapshot(
        &self,
        request: MirrorSnapshot,
    ) -> Result<ClusterSnapshot<'_, Cluster>, Error> {
        let (id, groups) = self.calls.take_snapshot(request).await.map_err(|error| self.failed(error))?;
        ClusterSnapshot::open(self, id, &groups, self.client.routing().await.shards).await
    }

    /// Makes all groups keep a snapshot for another minute. If the snapshot is lost, the next read says so.
    pub(crate) async fn keep(&self, id: ClusterSnapshotId) {
        let groups = self.client.routing().await.groups.into_iter();
        join_all(groups.map(|it| self.calls.keep(GroupRef { group: it.id, generation: it.generation }, id)))
            .await;
    }

    async fn await_move(&self, shard: ShardId, began: Instant) -> Result<(), Error> {
        if began.elapsed() >= self.client.timeout() {
            return Err(unavailable(
                self.side,
                &format!("shard {} is moving, or waiting for a backup", shard.0),
            ));
        }
        self.calls.refresh_routing();
        sleep(MOVING_INTERVAL).await;
        Ok(())
    }

    fn failed(&self, error: client::Error) -> Error {
        if error.is_snapshot_gone() { Error::SnapshotGone } else { Error::Call(self.side, error) }
    }
}

impl SnapshotSource for Cluster {
    async fn read(
        &self,
        group: GroupRef,
        id: ClusterSnapshotId,
        query: ClusterSnapshotQuery,
    ) -> Result<ClusterSnapshotAnswer, Error> {
        self.calls.read(group, id, query).await.map_err(|error| self.failed(error))
    }
}

pub(crate) fn unavailable(side: Side, message: &str) -> Error {
    Error::Call(side, no_answer(message))
}

pub(crate) fn no_answer(message: &str) -> client::Error {
    client::Error::new(ErrorKind::Unavailable, Outcome::NotExecuted, message)
}

fn owner(routing: &Routing, shard: ShardId) -> GroupRef {
    let group = routing.owners.get(usize::from(shard.0)).copied().unwrap_or_default();
    GroupRef { group, generation: routing.group(group).map(|group| group.generation).unwrap_or_default() }
}

fn by_group<T>(routing: &Routing, items: Vec<(ShardId, T)>) -> BTreeMap<GroupRef, Vec<(ShardId, T)>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for item in items {
        groups.entry(owner(routing, item.0)).or_default().push(item);
    }
    groups
}
