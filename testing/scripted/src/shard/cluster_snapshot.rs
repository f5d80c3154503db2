//! Reads a cluster snapshot from the stores that keep it, and restores it into a new store. A client does the
//! same over the network.

use std::collections::BTreeMap;

use kvstore::backup::{Export, Header, Position, RestoreCommand};
use kvstore::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotId, ClusterSnapshotQuery, Entry, Manifest, Reader,
};
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::GroupRef;

/// A cluster snapshot that its coordinator has completed.
pub struct KeptClusterSnapshot<'a> {
    /// The id of the cluster snapshot.
    pub id: ClusterSnapshotId,
    /// Number of shards in the cluster.
    pub shards: u16,
    /// A replica of each group that took part.
    pub stores: BTreeMap<GroupRef, &'a Store>,
}

impl KeptClusterSnapshot<'_> {
    /// All keys of the cluster snapshot, in order.
    ///
    /// # Errors
    /// The cluster snapshot can't be read, which violates P14.
    pub fn entries(&self) -> Result<Vec<Entry>, String> {
        let manifest = self.manifest()?;
        let mut reader = Reader::of_prefix(&manifest, &[], false);
        let mut all = Vec::new();
        loop {
            while let Some((at, query)) = reader.request() {
                let ClusterSnapshotAnswer::Entries(entries, end) = self.ask(at, query) else {
                    return Err(unreadable(at));
                };
                reader.add(at, entries, end);
            }
            let Some(entries) = reader.take(&manifest) else { return Ok(all) };
            all.extend(entries);
        }
    }

    /// The commands that restore a backup of the cluster snapshot, `now_s` seconds after 1970.
    pub(super) fn restore_commands(&self, now_s: u64) -> Result<Vec<RestoreCommand>, String> {
        let manifest = self.manifest()?;
        let backup = self.id;
        let header = Header::new(0, backup, self.stores.keys().copied().collect(), &manifest, now_s);
        let revision = header.restored_revision(now_s);
        let log_time = header.log_time;
        let mut commands = vec![RestoreCommand::Begin { backup, revision, log_time }];
        let mut export = Export::new(&manifest, Position::default());
        while let Some((at, query)) = export.request(&manifest) {
            let parts = export.take(&manifest, self.ask(at, query)).ok_or_else(|| unreadable(at))?;
            commands
                .extend(parts.into_iter().map(|part| RestoreCommand::Load { backup, part: Box::new(part) }));
        }
        Ok(commands)
    }

    fn manifest(&self) -> Result<Manifest, String> {
        let mut summaries = Vec::new();
        let mut commits = Vec::new();
        for at in self.stores.keys().copied() {
            // Scripts and models have too few transactions for a second page.
            let answers = (
                self.ask(at, ClusterSnapshotQuery::Summary),
                self.ask(at, ClusterSnapshotQuery::Commits { after: None }),
            );
            let (ClusterSnapshotAnswer::Summary(summary), ClusterSnapshotAnswer::Commits(page, true)) =
                answers
            else {
                return Err(unreadable(at));
            };
            summaries.push((at, summary));
            commits.extend(page);
        }
        let mut manifest = Manifest::new(self.shards, summaries).map_err(|missing| {
            format!("The snapshot lacks {}, so a backup would lose its keys.", missing.0)
        })?;
        manifest.add_commits(commits);
        Ok(manifest)
    }

    fn ask(&self, at: GroupRef, query: ClusterSnapshotQuery) -> ClusterSnapshotAnswer {
        match self
            .stores
            .get(&at)
            .map(|store| store.query(&Query::InClusterSnapshot(self.id, Box::new(query))))
        {
            Some(Answer::InClusterSnapshot(answer)) => answer,
            _ => ClusterSnapshotAnswer::Gone,
        }
    }
}

fn unreadable(at: GroupRef) -> String {
    format!("{} can't read its part of the snapshot, so a backup would fail.", super::text::group(at))
}
