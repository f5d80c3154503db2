//! The source of `scan` and `export`: the keys as they are while the command runs, or a snapshot.

use std::path::PathBuf;

use client::{Scan, ScanOptions, SnapshotEntry, SnapshotOptions, SnapshotScan};

use crate::commands::watch;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::shutdown::ShutdownSignals;
use crate::{files, output};

/// Flags for reading a snapshot.
#[derive(clap::Args, Debug, Default)]
pub(crate) struct SnapshotFlags {
    /// Read all keys from one consistent snapshot, without blocking writes
    #[arg(long)]
    pub(crate) snapshot: bool,
    /// Write the position of the snapshot to FILE; `watch --from @FILE` then reports all later changes
    #[arg(long, value_name = "FILE", requires = "snapshot")]
    cursor: Option<PathBuf>,
}

impl SnapshotFlags {
    /// Whether the command writes a cursor file.
    pub(crate) fn writes_file(&self) -> bool {
        self.cursor.is_some()
    }
}

/// The keys to read.
pub(crate) struct Selection<'a> {
    pub(crate) prefix: &'a [u8],
    pub(crate) limit: Option<u64>,
    pub(crate) keys_only: bool,
    /// Whether the times until keys expire are needed.
    pub(crate) ttls: bool,
}

/// Pages of keys, in key order.
pub(crate) enum Listing<'a> {
    Live(Scan),
    Snapshot { scan: SnapshotScan<'a>, left: u64 },
}

/// Passes a listing to `print`. A snapshot is released afterwards, also after a signal or an error.
pub(crate) async fn list(
    selection: Selection<'_>,
    flags: &SnapshotFlags,
    context: &Context,
    print: impl AsyncFnOnce(Listing<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let Selection { prefix, limit, keys_only, ttls } = selection;
    if !flags.snapshot {
        let options =
            ScanOptions { limit, keys_only, consistency: context.consistency(), ..ScanOptions::default() };
        let scan = context.client().await?.scan(prefix, options);
        return print(Listing::Live(if ttls { scan.with_ttls() } else { scan })).await;
    }
    let mut stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let mut taken = None;
    let work = async {
        let options = SnapshotOptions { watch: flags.cursor.is_some() };
        let snapshot = taken.insert(context.client().await?.snapshot(options).await?);
        print(Listing::Snapshot { scan: snapshot.scan(prefix, keys_only), left: limit.unwrap_or(u64::MAX) })
            .await?;
        let Some(path) = &flags.cursor else { return Ok(()) };
        // After a crash, the cursor must not be ahead of the output.
        crate::durable::sync_stdout()?;
        let saved = watch::replace(path, &watch::cursor_text(&snapshot.cursor()));
        saved.map_err(|e| Failure::local(files::shown(path), &e))
    };
    let printed = tokio::select! {
        printed = work => printed,
        () = stops.any() => Err(Failure::silent(Exit::Interrupted)),
    };
    if let Some(snapshot) = taken {
        snapshot.release().await;
    }
    printed
}

impl Listing<'_> {
    /// Returns the next keys, or `None` at the end.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<SnapshotEntry>>, Failure> {
        match self {
            Listing::Live(scan) => {
                let Some(pairs) = scan.next_page().await? else { return Ok(None) };
                let entries = pairs.into_iter().map(|client::Pair { key, value, version }| {
                    // A key that is about to expire still does after an import.
                    let ttl = scan.take_ttl(&key);
                    let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1));
                    SnapshotEntry { key, value, version, ttl_ms }
                });
                Ok(Some(entries.collect()))
            }
            Listing::Snapshot { left: 0, .. } => Ok(None),
            Listing::Snapshot { scan, left } => {
                let Some(mut entries) = scan.next_page().await? else { return Ok(None) };
                entries.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= entries.len() as u64;
                Ok(Some(entries))
            }
        }
    }

    /// Writes a page with `write`, and empties it. A snapshot must be kept alive while a pager blocks the output.
    pub(crate) async fn write(
        &self,
        page: &mut Vec<u8>,
        write: fn(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let page = std::mem::take(page);
        match self {
            Listing::Live(_) => write(&page),
            Listing::Snapshot { .. } => output::write_in_background(move || write(&page)).await,
        }
    }
}
