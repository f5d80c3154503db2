//! Reads a snapshot as the parts of a backup.

use std::collections::VecDeque;

use types::backup::{Export, Part, Position};

use crate::call::unexpected;
use crate::error::Error;
use crate::snapshot::Snapshot;

/// The parts of a backup, see [`Snapshot::backup`].
///
/// ```no_run
/// # use client as synod;
/// # async fn example(db: synod::Client, now_s: u64) -> Result<(), Box<dyn std::error::Error>> {
/// let snapshot = db.snapshot(synod::SnapshotOptions::default()).await?;
/// let mut file = synod::BackupWriter::new(Vec::new(), &snapshot.header(now_s))?;
/// let mut backup = snapshot.backup(file.position().clone());
/// while let Some(part) = backup.next_part().await? {
///     file.write(&part)?;
/// }
/// snapshot.release().await;
/// # Ok(())
/// # }
/// ```
pub struct Backup<'a> {
    snapshot: &'a Snapshot,
    export: Export,
    ready: VecDeque<Part>,
}

impl Backup<'_> {
    pub(super) fn new(snapshot: &Snapshot, position: Position) -> Backup<'_> {
        Backup { snapshot, export: Export::new(&snapshot.manifest, position), ready: VecDeque::new() }
    }

    /// Returns the next part, or `None` after the last one.
    ///
    /// # Errors
    /// The same as for [`crate::SnapshotScan::next_page`].
    pub async fn next_part(&mut self) -> Result<Option<Part>, Error> {
        let Snapshot { hold, manifest, .. } = self.snapshot;
        while self.ready.is_empty()
            && let Some((at, query)) = self.export.request(manifest)
        {
            let answer = hold.read(at, query).await?;
            self.ready = self.export.take(manifest, answer).ok_or_else(unexpected)?.into();
        }
        Ok(self.ready.pop_front())
    }
}
