//! Snapshots: all keys of the cluster as they were at one moment (P14). `backup` reads a whole snapshot, `file` stores
//! it, and `restore` loads it into a new cluster.

mod backup;
mod calls;
mod file;
mod mirror;
mod restore;

use std::sync::Arc;
use std::time::Duration;

use base::ids::{Generation, GroupId};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::backup::{Header, Position};
use types::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotQuery, Entry, Manifest,
    Reader,
};
use types::entry::GroupCommand;
use types::ids::GroupRef;
use types::limits::{CLUSTER_SNAPSHOT_KEEP_MS, KEY_BYTES_MAX};
use types::watch::cursor::Cursor;

use crate::background::Connection;
use crate::call::{self, unexpected};
use crate::error::{Error, ErrorKind};
use crate::watch::WatchCursor;
pub use backup::Backup;
use calls::Calls;
pub use file::{BackupFileError, BackupReader, BackupWriter};
pub use mirror::MirrorCalls;
pub use restore::Restore;

/// Interval between requests to the groups to keep the snapshot.
const KEEP_EVERY: Duration = Duration::from_millis(CLUSTER_SNAPSHOT_KEEP_MS / 12);
/// How long [`Snapshot::release`] waits for the groups.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Options of a [`Snapshot`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotOptions {
    /// Record all changes after the snapshot, so that a watch can continue from [`Snapshot::cursor`] within ten
    /// minutes.
    pub watch: bool,
}

/// All keys of the cluster at one moment, see [`crate::Client::snapshot`].
///
/// The nodes keep the snapshot in memory until it is released or dropped. If this program vanishes, they keep it for
/// another minute.
pub struct Snapshot {
    cluster: u128,
    hold: Hold,
    manifest: Manifest,
}

/// Keeps a snapshot in its groups, and releases it when it is dropped.
struct Hold {
    connection: Arc<Connection>,
    calls: Calls,
    id: ClusterSnapshotId,
    groups: Vec<GroupRef>,
    keepers: JoinSet<()>,
    /// Whether the snapshot outlives this value, so that a backup can continue.
    is_detached: bool,
}

impl Snapshot {
    pub(crate) async fn take(
        connection: Arc<Connection>,
        options: SnapshotOptions,
    ) -> Result<Snapshot, Error> {
        let calls = Calls::new(connection.shared.clone());
        let taken = calls.take(options.watch).await?;
        let number = |bytes: &[u8]| bytes.try_into().map(u128::from_be_bytes).map_err(|_| unexpected());
        let calls = calls.within(number(&taken.cluster)?);
        let groups = taken.groups.iter();
        let groups =
            groups.map(|at| GroupRef { group: GroupId(at.group), generation: Generation(at.generation) });
        let hold = Hold::new(connection, calls, ClusterSnapshotId(number(&taken.id)?), groups.collect());
        Snapshot::open(number(&taken.cluster)?, hold).await
    }

    pub(crate) async fn reopen(connection: Arc<Connection>, header: &Header) -> Result<Snapshot, Error> {
        let calls = Calls::new(connection.shared.clone());
        let mut hold = Hold::new(connection, calls, header.id, header.groups.clone());
        hold.is_detached = true;
        Snapshot::open(header.cluster, hold).await
    }

    async fn open(cluster: u128, mut hold: Hold) -> Result<Snapshot, Error> {
        match hold.manifest().await {
            Ok(manifest) => Ok(Snapshot { cluster, hold, manifest }),
            Err(error) => {
                if !hold.is_detached || error.is_snapshot_gone() {
                    hold.release().await;
                }
                Err(error)
            }
        }
    }

    /// Approximate number of keys: those that transactions were just adding or removing may be miscounted.
    pub fn keys(&self) -> u64 {
        self.manifest.keys()
    }

    /// Reads the keys with a prefix, in key order. With `keys_only`, the values are empty.
    pub fn scan(&self, prefix: &[u8], keys_only: bool) -> SnapshotScan<'_> {
        let reader = Error::check_size(prefix, KEY_BYTES_MAX, "the prefix");
        SnapshotScan {
            snapshot: self,
            reader: reader.map(|()| Reader::of_prefix(&self.manifest, prefix, keys_only)),
        }
    }

    /// The position from which a watch reports all later changes, if [`SnapshotOptions::watch`] was set. The watch
    /// also reports the writes of transactions that were just being installed, although the snapshot has them.
    pub fn cursor(&self) -> WatchCursor {
        let versions = self.manifest.copies().iter().map(|(_, copy)| (copy.shard, copy.revision));
        let pair = self.hold.connection.shared.with(|engine| engine.cluster.pair.id);
        WatchCursor(Cursor::new(pair.unwrap_or(self.cluster), versions.collect()))
    }

    /// The header for a backup of this snapshot. `created_s` is the present time, in seconds since 1970.
    pub fn header(&self, created_s: u64) -> Header {
        Header::new(self.cluster, self.hold.id, self.hold.groups.clone(), &self.manifest, created_s)
    }

    /// Reads the parts of a backup that follow a position, see [`BackupWriter::position`].
    pub fn backup(&self, position: Position) -> Backup<'_> {
        Backup::new(self, position)
    }

    /// Lets the nodes free the snapshot, and waits briefly until they have. Call this before the program ends.
    pub async fn release(mut self) {
        self.hold.release().await;
    }

    /// Lets the nodes keep the snapshot for about a minute, for [`crate::Client::reopen_snapshot`].
    pub fn detach(mut self) {
        self.hold.is_detached = true;
    }
}

impl Hold {
    fn new(connection: Arc<Connection>, calls: Calls, id: ClusterSnapshotId, groups: Vec<GroupRef>) -> Hold {
        let mut keepers = JoinSet::new();
        for (at, calls) in groups.iter().map(|at| (*at, calls.clone())) {
            keepers.spawn(async move {
                loop {
                    // If the snapshot is lost, the next read says so.
                    let _kept = calls
                        .command(at, GroupCommand::ClusterSnapshot(ClusterSnapshotCommand::Keep(id)))
                        .await;
                    sleep(KEEP_EVERY).await;
                }
            });
        }
        Hold { connection, calls, id, groups, keepers, is_detached: false }
    }

    async fn read(&self, at: GroupRef, query: ClusterSnapshotQuery) -> Result<ClusterSnapshotAnswer, Error> {
        self.calls.read(at, self.id, query).await
    }

    async fn manifest(&self) -> Result<Manifest, Error> {
        let mut summaries = Vec::new();
        for at in &self.groups {
            let ClusterSnapshotAnswer::Summary(summary) =
                self.read(*at, ClusterSnapshotQuery::Summary).await?
            else {
                return Err(unexpected());
            };
            summaries.push((*at, summary));
        }
        let shards = self.connection.shared.with(|engine| engine.cluster.router.shards());
        let mut manifest = Manifest::new(shards, summaries)
            .map_err(|missing| Error::not_executed(ErrorKind::Precondition, missing.to_string()))?;
        for at in &self.groups {
            let mut after = None;
            let mut is_done = false;
            while !is_done {
                let ClusterSnapshotAnswer::Commits(commits, end) =
                    self.read(*at, ClusterSnapshotQuery::Commits { after }).await?
                else {
                    return Err(unexpected());
                };
                after = commits.last().map(|commit| (commit.home, commit.number));
                is_done = end;
                manifest.add_commits(commits);
            }
        }
        Ok(manifest)
    }

    /// Releases the snapshot in the background. The future waits briefly for that, and needn't be polled.
    fn release(&mut self) -> impl Future<Output = ()> + use<> {
        self.keepers.abort_all();
        let calls = self.calls.clone();
        let id = self.id;
        let groups = std::mem::take(&mut self.groups);
        let (done, released) = tokio::sync::oneshot::channel::<()>();
        self.connection.spawn(async move {
            let release =
                |at| calls.command(at, GroupCommand::ClusterSnapshot(ClusterSnapshotCommand::Release(id)));
            // A group that doesn't get the command drops the snapshot by itself.
            call::all(groups.into_iter().map(release)).await;
            drop(done);
        });
        async { drop(timeout(RELEASE_TIMEOUT, released).await) }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if !self.is_detached && !self.groups.is_empty() && tokio::runtime::Handle::try_current().is_ok() {
            drop(self.release());
        }
    }
}

/// A scan of a snapshot, see [`Snapshot::scan`].
pub struct SnapshotScan<'a> {
    snapshot: &'a Snapshot,
    reader: Result<Reader, Error>,
}

impl SnapshotScan<'_> {
    /// Returns the next keys in order, at least one. Returns `None` at the end.
    ///
    /// # Errors
    /// The same as for a read; the call can then be repeated. If [`Error::is_snapshot_gone`], begin again with a new
    /// snapshot.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        let reader = self.reader.as_mut().map_err(|error| error.clone())?;
        loop {
            while let Some((at, query)) = reader.request() {
                let ClusterSnapshotAnswer::Entries(entries, end) = self.snapshot.hold.read(at, query).await?
                else {
                    return Err(unexpected());
                };
                reader.add(at, entries, end);
            }
            match reader.take(&self.snapshot.manifest) {
                Some(entries) if entries.is_empty() => {}
                page => return Ok(page),
            }
        }
    }
}
