//! The source of `scan` and `export`: the keys as they are while the command runs, or a snapshot.

use std::path::PathBuf;

use bulk::throttled::patiently;
use client::{Scan, ScanOptions, SnapshotEntry, SnapshotOptions, SnapshotScan};
use connections::context::Context;
use connections::shutdown::{self, ShutdownSignals};
use connections::tally::{Tally, Work};

use crate::commands::{watch, wildcard};
use crate::failure::Failure;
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
pub(crate) struct Listing<'a> {
    pages: Pages<'a>,
    prefix: &'a [u8],
    /// Numbers of the keys that were read, and of those among them that were written.
    read: u64,
    written: &'a Tally,
}

enum Pages<'a> {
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
    let written = &context.tally;
    if !flags.snapshot {
        let options =
            ScanOptions { limit, keys_only, consistency: context.consistency(), ..ScanOptions::default() };
        let scan = context.client().await?.scan(prefix, options);
        let pages = Pages::Live(if ttls { scan.with_ttls() } else { scan });
        written.begin(Work::Printing);
        return print(Listing { pages, prefix, read: 0, written }).await;
    }
    let mut stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let mut taken = None;
    let work = async {
        let options = SnapshotOptions { watch: flags.cursor.is_some() };
        let snapshot = taken.insert(context.client().await?.snapshot(options).await?);
        let pages =
            Pages::Snapshot { scan: snapshot.scan(prefix, keys_only), left: limit.unwrap_or(u64::MAX) };
        written.begin(Work::Printing);
        print(Listing { pages, prefix, read: 0, written }).await?;
        written.finish();
        let Some(path) = &flags.cursor else { return Ok(()) };
        // After a crash, the cursor must not be ahead of the output.
        cmdline::durable::sync_stdout()?;
        let saved = watch::replace(path, &watch::cursor_text(&snapshot.cursor()));
        saved.map_err(|e| Failure::local(files::shown(path), &e))
    };
    let printed = tokio::select! {
        printed = work => printed,
        () = stops.any() => Err(shutdown::stopped()),
    };
    if let Some(snapshot) = taken {
        snapshot.release().await;
    }
    printed
}

impl Listing<'_> {
    /// Returns the next keys, or `None` at the end.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<SnapshotEntry>>, Failure> {
        let page = patiently(async || self.pages.next().await).await?;
        match &page {
            Some(page) => self.read += page.len() as u64,
            None if self.read == 0 => wildcard::warn(self.prefix),
            None => {}
        }
        Ok(page)
    }

    /// Writes the keys that were read with `write`, and empties `page`. While a pager blocks the output, signals must be
    /// handled, and a snapshot must be kept alive.
    pub(crate) async fn write(
        &self,
        page: &mut Vec<u8>,
        write: fn(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let page = std::mem::take(page);
        output::write_in_background(move || write(&page)).await?;
        self.written.set(self.read);
        Ok(())
    }
}

impl Pages<'_> {
    async fn next(&mut self) -> Result<Option<Vec<SnapshotEntry>>, Failure> {
        match self {
            Pages::Live(scan) => {
                let Some(pairs) = scan.next_page().await? else { return Ok(None) };
                let entries = pairs.into_iter().map(|client::Pair { key, value, version }| {
                    // A key that is about to expire still does after an import.
                    let ttl = scan.take_ttl(&key);
                    let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1));
                    SnapshotEntry { key, value, version, ttl_ms }
                });
                Ok(Some(entries.collect()))
            }
            Pages::Snapshot { left: 0, .. } => Ok(None),
            Pages::Snapshot { scan, left } => {
                let Some(mut entries) = scan.next_page().await? else { return Ok(None) };
                entries.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= entries.len() as u64;
                Ok(Some(entries))
            }
        }
    }
}
