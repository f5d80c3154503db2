//! The source of `scan` and `export`: a scan of a range, or a snapshot of the whole cluster.

use std::path::PathBuf;

use bulk::throttled::patiently;
use client::{ErrorKind, Scan, SnapshotEntry, SnapshotOptions, SnapshotScan};
use connections::context::Context;
use connections::shutdown::{self, ShutdownSignals};
use connections::tally::{Tally, Work};
use kvstore::range::KeyRange;

use crate::commands::values::Key;
use crate::commands::{watch, wildcard};
use crate::failure::Failure;
use crate::{files, output};

/// Flags that choose the moment of the keys.
#[derive(clap::Args, Debug, Default)]
pub(crate) struct SnapshotFlags {
    /// Read each page at its own time; this never delays a write, but may show half of a transaction
    #[arg(long, conflicts_with = "snapshot")]
    pub(crate) paged: bool,
    /// Read from a snapshot of the whole cluster, as a backup does; this needs the role of an administrator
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

/// Flags that narrow a prefix to a range.
#[derive(clap::Args, Debug, Default)]
pub(crate) struct Bounds {
    /// Leave out the keys below KEY
    #[arg(long, value_name = "KEY", conflicts_with = "snapshot")]
    start: Option<Key>,
    /// Leave out KEY and the keys above it
    #[arg(long, value_name = "KEY", conflicts_with = "snapshot")]
    end: Option<Key>,
    /// Begin with the highest key
    #[arg(long, conflicts_with = "snapshot")]
    reverse: bool,
}

impl Bounds {
    pub(crate) fn is_any_set(&self) -> bool {
        self.start.is_some() || self.end.is_some() || self.reverse
    }

    fn warn_if_empty(&self, prefix: &[u8]) {
        let range = KeyRange::of_prefix(prefix).from(self.start.as_ref().map_or(&[], |start| &start.0));
        if self.end.iter().fold(range, |range, end| range.before(&end.0)).is_empty() {
            output::message(
                "warning: no key can lie within these bounds; they include the prefix, and --start is the lower one",
            );
        }
    }
}

/// The keys to read.
pub(crate) struct Selection<'a> {
    pub(crate) prefix: &'a [u8],
    pub(crate) bounds: &'a Bounds,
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
    Live(&'a mut Scan),
    Snapshot { scan: SnapshotScan<'a>, left: u64 },
}

impl Selection<'_> {
    /// The scan of these keys.
    pub(crate) async fn scan(&self, flags: &SnapshotFlags, context: &Context) -> Result<Scan, Failure> {
        let Selection { prefix, bounds, limit, keys_only, ttls } = *self;
        bounds.warn_if_empty(prefix);
        let client = context.client().await?.with_consistency(context.consistency());
        let mut scan = client.scan(prefix).limit(limit.unwrap_or(u64::MAX));
        if keys_only {
            scan = scan.keys_only();
        }
        if let Some(Key(start)) = &bounds.start {
            scan = scan.from(start);
        }
        if let Some(Key(end)) = &bounds.end {
            scan = scan.before(end);
        }
        if bounds.reverse {
            scan = scan.reverse();
        }
        if flags.paged {
            scan = scan.paged();
        }
        Ok(if ttls { scan.with_ttls() } else { scan })
    }
}

/// The failure of a scan, with the way out if only its moment is the problem.
pub(crate) fn failure_of(error: client::Error) -> Failure {
    let hint = if error.is_snapshot_gone() {
        "--paged reads each page at its own time"
    } else if error.is_old_release() {
        "until the upgrade is finished, --snapshot reads one moment, and --paged reads each page at its own time"
    } else if error.kind == ErrorKind::DiskFull {
        "--paged needs no space, and reads each page at its own time"
    } else {
        return error.into();
    };
    Failure::from(error).hint(hint)
}

/// Passes a listing to `print`. A snapshot is released afterwards, also after a signal or an error.
pub(crate) async fn list(
    selection: Selection<'_>,
    flags: &SnapshotFlags,
    context: &Context,
    print: impl AsyncFnOnce(Listing<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let Selection { prefix, limit, keys_only, .. } = selection;
    let written = &context.tally;
    if !flags.snapshot {
        let mut scan = selection.scan(flags, context).await?;
        written.begin(Work::Printing);
        let printed = print(Listing { pages: Pages::Live(&mut scan), prefix, read: 0, written }).await;
        scan.close().await;
        return printed;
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

    /// Whether keys with the same deadline have the same time to live.
    pub(crate) fn has_ttls_of_one_moment(&self) -> bool {
        match &self.pages {
            Pages::Live(scan) => scan.has_ttls_of_one_moment(),
            Pages::Snapshot { .. } => true,
        }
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
                let Some(pairs) = scan.next_page().await.map_err(failure_of)? else { return Ok(None) };
                let entries = pairs.into_iter().map(|client::Entry { key, value, version }| {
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
