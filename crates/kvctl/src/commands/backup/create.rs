//! `backup create`: writes a snapshot of the cluster to a file or a pipe.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Instant;

use client::{BackupHeader, BackupWriter, Client, Snapshot, SnapshotOptions};
use connections::context::Context;
use connections::shutdown::{self, ShutdownSignals};
use connections::tally::{Tally, Work};
use serde_json::json;

use crate::commands::backup::pace::{Pace, Rate};
use crate::commands::backup::partial::Partial;
use crate::commands::backup::{Contents, date, described, now_s, progress, result, stream};
use crate::failure::{Exit, Failure};
use crate::files::shown;
use crate::output::{self, human_duration, message, plural};

pub(super) const HELP: &str = "\
Examples:
  kvctl backup create monday.backup
  kvctl backup create - | gzip > monday.backup.gz

FILE appears only when it is complete; until then the data is in FILE.partial.
If the command is interrupted and repeated within about a minute, it continues
with the same snapshot.

A backup to a pipe can't be continued, and is complete only if kvctl exits with
0.";

/// Maximum number of snapshots that one command takes, if the cluster loses them.
const SNAPSHOTS_MAX: u32 = 3;

/// Arguments of `backup create`.
#[derive(clap::Args, Debug)]
pub(crate) struct CreateArgs {
    /// The file to write, or - for stdout
    file: PathBuf,
    /// Maximum amount of data per second
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    rate: Rate,
    /// Replace FILE if it exists
    #[arg(long)]
    overwrite: bool,
}

pub(super) async fn run(args: &CreateArgs, context: &Context) -> Result<(), Failure> {
    let began = Instant::now();
    let mut stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let partial = if stream::is_stream(&args.file) {
        None
    } else {
        check_target(args)?;
        Some(Partial::open(&args.file)?)
    };
    let mut snapshot = None;
    context.tally.begin(Work::BackingUp);
    let work = async {
        match &partial {
            Some(partial) => write(partial, &mut snapshot, args.rate, context).await,
            None => stream::write(&args.file, &mut snapshot, args.rate, context).await,
        }
    };
    let written = tokio::select! {
        written = work => written,
        () = stops.any() => Err(shutdown::stopped()),
    };
    let may_continue = written.is_err() && partial.as_ref().is_some_and(Partial::leave);
    match snapshot {
        Some(snapshot) if may_continue => snapshot.detach(),
        Some(snapshot) => snapshot.release().await,
        None => {}
    }
    let contents = written?;
    context.tally.finish();
    if let Some(partial) = &partial {
        partial.sync()?;
        // The target may have appeared in the meantime.
        check_target(args).map_err(|failure| failure.hint(partial.complete_hint()))?;
        partial.rename(&args.file)?;
    }
    let took = began.elapsed();
    let name = if partial.is_some() { shown(&args.file) } else { "the backup".to_owned() };
    let text = format!("wrote {name} in {}: {}", human_duration(took), described(&contents));
    let line = result(&contents, json!({ "seconds": took.as_secs_f64() }), &text, context);
    if partial.is_some() {
        return output::line(line);
    }
    // The backup itself may be on stdout.
    message(line);
    Ok(())
}

fn check_target(args: &CreateArgs) -> Result<(), Failure> {
    let path = &args.file;
    let found = fs::symlink_metadata(path).ok();
    if found.as_ref().is_some_and(fs::Metadata::is_symlink) {
        let failure = Failure::usage("is a symbolic link, which the backup would replace");
        return Err(failure.at(shown(path)).hint("name the regular file that it points to"));
    }
    let names_directory = path.as_os_str().as_encoded_bytes().ends_with(b"/") || path.file_name().is_none();
    if names_directory || found.as_ref().is_some_and(|found| !found.is_file()) {
        return Err(Failure::usage("a backup needs a regular file or a pipe").at(shown(path)));
    }
    if found.is_some() && !args.overwrite {
        let failure = Failure::new(Exit::Precondition, "EXISTS", format!("{} exists", shown(path)));
        return Err(failure.hint("--overwrite replaces it once the new backup is complete"));
    }
    Ok(())
}

/// Fills the file. The snapshot is in `held`, so that the caller has it however this ends.
async fn write(
    partial: &Partial,
    held: &mut Option<Snapshot>,
    rate: Rate,
    context: &Context,
) -> Result<Contents, Failure> {
    let client = context.client().await?;
    let mut reopened = reopen(partial, &client).await?;
    let mut attempt = 0;
    loop {
        attempt += 1;
        let (snapshot, header, mut writer) = if let Some((snapshot, header)) = reopened.take() {
            let snapshot = held.insert(snapshot);
            let writer = partial.resume().await?;
            let keys = plural(writer.position().keys(), "key");
            message(format!("continuing the backup of {} after {keys}", date(&header)));
            (snapshot, header, writer)
        } else {
            let snapshot = held.insert(client.snapshot(SnapshotOptions::default()).await?);
            let header = snapshot.header(now_s());
            let writer = partial.begin(&header)?;
            (snapshot, header, writer)
        };
        match copy(snapshot, &mut writer, partial, rate, &context.tally).await {
            Ok(()) => {
                let keys = writer.position().keys();
                let bytes = writer.bytes();
                return Ok(Contents { header, keys, bytes, copy: None });
            }
            Err(failure) if failure.is_snapshot_gone() && attempt < SNAPSHOTS_MAX => {
                message(format!("{}; beginning again with a new one", failure.message()));
                if let Some(rest) = held.take() {
                    rest.release().await;
                }
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// Returns the snapshot of an earlier run, if the file has its header and the cluster still keeps it.
async fn reopen(partial: &Partial, client: &Client) -> Result<Option<(Snapshot, BackupHeader)>, Failure> {
    let Some(header) = partial.header() else { return Ok(None) };
    match client.reopen_snapshot(&header).await {
        Ok(snapshot) => Ok(Some((snapshot, header))),
        Err(error) if error.is_snapshot_gone() => {
            message("the snapshot of the interrupted backup is gone; beginning again with a new one");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

async fn copy(
    snapshot: &Snapshot,
    writer: &mut BackupWriter<&File>,
    partial: &Partial,
    rate: Rate,
    tally: &Tally,
) -> Result<(), Failure> {
    let progress = progress("writing", "{human_pos}/{human_len} keys", snapshot.keys());
    let progress = progress.with_position(writer.position().keys());
    let mut backup = snapshot.backup(writer.position().clone());
    let mut pace = Pace::new(rate);
    while let Some(part) = backup.next_part().await? {
        let before = writer.bytes();
        writer.write(&part).map_err(|e| partial.abandon(&e))?;
        partial.on_growth(before, writer.bytes())?;
        progress.set_position(writer.position().keys());
        tally.set(writer.position().keys());
        pace.pay(writer.bytes() - before).await;
    }
    Ok(())
}
