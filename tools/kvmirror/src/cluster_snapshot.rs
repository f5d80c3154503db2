//! A cluster snapshot: the state of one cluster at one moment.

use futures_util::future::{try_join_all, try_join3};
use kvstore::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotId, ClusterSnapshotQuery, Commit, Entry, Manifest, Reader, Summary,
};
use kvstore::command::ShardId;
use kvstore::mirror::{MirrorAnswer, MirrorQuery, ShardReport};
use kvstore::txn::Decision;
use shardmaster::ids::GroupRef;

use crate::error::Error;

/// A cluster that keeps snapshots.
#[expect(async_fn_in_trait, reason = "callers know the implementation")]
pub trait SnapshotSource {
    /// Reads a group's part of a snapshot. Fails with [`Error::SnapshotGone`] if the group doesn't have it.
    async fn read(
        &self,
        group: GroupRef,
        id: ClusterSnapshotId,
        query: ClusterSnapshotQuery,
    ) -> Result<ClusterSnapshotAnswer, Error>;
}

/// An open snapshot.
pub struct ClusterSnapshot<'a, C> {
    cluster: &'a C,
    /// Its id.
    pub id: ClusterSnapshotId,
    /// The group of each shard, and the log time.
    pub manifest: Manifest,
    /// The shards, in ascending order.
    pub reports: Vec<ShardReport>,
    /// The writes that transactions had committed, but not installed.
    pub(crate) pending: Vec<(ShardId, Decision)>,
}

impl<'a, C: SnapshotSource> ClusterSnapshot<'a, C> {
    /// Reads the summaries of a snapshot of these groups.
    ///
    /// # Errors
    /// Those of [`SnapshotSource::read`].
    pub async fn open(
        cluster: &'a C,
        id: ClusterSnapshotId,
        groups: &[GroupRef],
        shards: u16,
    ) -> Result<ClusterSnapshot<'a, C>, Error> {
        let parts = try_join_all(groups.iter().map(|group| read_part(cluster, *group, id))).await?;
        let summaries = groups.iter().zip(&parts).map(|(group, (summary, ..))| (*group, summary.clone()));
        let manifest = Manifest::new(shards, summaries.collect()).map_err(|_| Error::Outdated)?;
        let mut snapshot =
            ClusterSnapshot { cluster, id, manifest, reports: Vec::new(), pending: Vec::new() };
        for (group, (_, mut reports, commits)) in groups.iter().zip(parts) {
            reports.retain(|report| snapshot.group_of(report.shard) == *group);
            snapshot.reports.extend(reports);
            // A frozen copy may have the same decision as the one that has replaced it.
            let commits: Vec<Commit> =
                commits.into_iter().filter(|commit| snapshot.group_of(commit.home) == *group).collect();
            snapshot.pending.extend(snapshot.manifest.uninstalled(commits.clone()));
            snapshot.manifest.add_commits(commits);
        }
        snapshot.reports.sort_by_key(|report| report.shard);
        Ok(snapshot)
    }

    pub(crate) fn group_of(&self, shard: ShardId) -> GroupRef {
        self.manifest.copies()[usize::from(shard.0)].0
    }

    pub(crate) async fn query(&self, group: GroupRef, query: MirrorQuery) -> Result<MirrorAnswer, Error> {
        match self.cluster.read(group, self.id, ClusterSnapshotQuery::Mirror(query)).await? {
            ClusterSnapshotAnswer::Mirror(answer) => Ok(answer),
            _ => Err(Error::Unexpected),
        }
    }

    /// The shards of a group in an earlier snapshot. There are none if the group no longer has that snapshot.
    pub(crate) async fn reports_in(
        &self,
        group: GroupRef,
        base: ClusterSnapshotId,
    ) -> Result<Vec<ShardReport>, Error> {
        match reports(self.cluster, group, base).await {
            Err(Error::SnapshotGone) => Ok(Vec::new()),
            reports => reports,
        }
    }

    /// The next keys in order, at least one. Pending writes are included.
    pub(crate) async fn next_page(&self, reader: &mut Reader) -> Result<Option<Vec<Entry>>, Error> {
        loop {
            while let Some((group, query)) = reader.request() {
                let ClusterSnapshotAnswer::Entries(entries, end) =
                    self.cluster.read(group, self.id, query).await?
                else {
                    return Err(Error::Unexpected);
                };
                reader.add(group, entries, end);
            }
            match reader.take(&self.manifest) {
                Some(entries) if entries.is_empty() => {}
                page => return Ok(page),
            }
        }
    }
}

async fn read_part(
    cluster: &impl SnapshotSource,
    group: GroupRef,
    id: ClusterSnapshotId,
) -> Result<(Summary, Vec<ShardReport>, Vec<Commit>), Error> {
    let summary = cluster.read(group, id, ClusterSnapshotQuery::Summary);
    match try_join3(summary, reports(cluster, group, id), commits(cluster, group, id)).await? {
        (ClusterSnapshotAnswer::Summary(summary), reports, commits) => Ok((summary, reports, commits)),
        _ => Err(Error::Unexpected),
    }
}

async fn reports(
    cluster: &impl SnapshotSource,
    group: GroupRef,
    id: ClusterSnapshotId,
) -> Result<Vec<ShardReport>, Error> {
    match cluster.read(group, id, ClusterSnapshotQuery::Mirror(MirrorQuery::Reports)).await? {
        ClusterSnapshotAnswer::Mirror(MirrorAnswer::Reports(reports, _)) => Ok(reports),
        _ => Err(Error::Unexpected),
    }
}

async fn commits(
    cluster: &impl SnapshotSource,
    group: GroupRef,
    id: ClusterSnapshotId,
) -> Result<Vec<Commit>, Error> {
    let mut all: Vec<Commit> = Vec::new();
    loop {
        let query =
            ClusterSnapshotQuery::Commits { after: all.last().map(|commit| (commit.home, commit.number)) };
        let ClusterSnapshotAnswer::Commits(page, is_last) = cluster.read(group, id, query).await? else {
            return Err(Error::Unexpected);
        };
        all.extend(page);
        if is_last {
            return Ok(all);
        }
    }
}
