//! `backup create`: writes a snapshot to `FILE.partial`, and renames that when it is complete and durable.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use client::{BackupFileError, BackupHeader, BackupReader, BackupWriter, Client, Snapshot, SnapshotOptions};
use serde_json::json;

use crate::backup::pace::{Pace, Rate};
use crate::backup::{Contents, date, described, now_s, progress, report};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::files::shown;
use crate::output::{human_duration, message, plural};
use crate::shutdown::ShutdownSignals;

pub(super) const HELP: &str = "\
Example:
  kvctl backup create monday.backup

FILE appears only when it is complete; until then the data is in FILE.partial. If the command is
interrupted and repeated within about a minute, it continues with the same snapshot.";

/// Maximum number of snapshots that one command takes, if the cluster loses them.
const SNAPSHOTS_MAX: u32 = 3;
/// The file is synced whenever it has grown by this many bytes. One large sync would stall nodes on the same disk.
const SYNC_BYTES: u64 = 2 << 20;

/// Arguments of `backup create`.
#[derive(clap::Args, Debug)]
pub(crate) struct CreateArgs {
    /// The file to write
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
    check_target(args)?;
    let mut stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let partial = Partial::open(&args.file)?;
    let mut snapshot = None;
    let written = tokio::select! {
        written = write(&partial, &mut snapshot, args.rate, context) => written,
        () = stops.any() => Err(Failure::new(Exit::Interrupted, "INTERRUPTED", "the backup is incomplete")
            .hint("the same command continues it within a minute, and begins again after that")),
    };
    match (snapshot, &written) {
        (Some(snapshot), Ok(_)) => snapshot.release().await,
        (Some(snapshot), Err(_)) => snapshot.detach(),
        (None, _) => partial.remove_if_empty(),
    }
    let contents = written?;
    partial.finish(&args.file).map_err(|e| Failure::local(shown(&args.file), &e))?;
    let took = began.elapsed();
    let text = format!("wrote {} in {}: {}", shown(&args.file), human_duration(took), described(&contents));
    report(&contents, json!({ "seconds": took.as_secs_f64() }), &text, context)
}

fn check_target(args: &CreateArgs) -> Result<(), Failure> {
    let path = &args.file;
    // Renaming would replace a link or a device, such as /dev/stdout.
    let found = fs::symlink_metadata(path).ok();
    let names_directory = path.as_os_str().as_encoded_bytes().ends_with(b"/");
    if path == Path::new("-") || names_directory || found.as_ref().is_some_and(|found| !found.is_file()) {
        return Err(Failure::usage("a backup needs the name of a regular file").at(shown(path)));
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
    let mut resumed = partial.resume(&client).await?;
    let mut attempt = 0;
    loop {
        attempt += 1;
        let (snapshot, header, mut writer) = match resumed.take() {
            Some(resumed) => resumed,
            None => partial.begin(&client).await?,
        };
        match copy(held.insert(snapshot), &mut writer, partial, rate).await {
            Ok(()) => return Ok(Contents { header, keys: writer.position().keys(), bytes: writer.bytes() }),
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

async fn copy(
    snapshot: &Snapshot,
    writer: &mut BackupWriter<&File>,
    partial: &Partial,
    rate: Rate,
) -> Result<(), Failure> {
    let progress = progress("writing", "{human_pos}/{human_len} keys", snapshot.keys());
    let progress = progress.with_position(writer.position().keys());
    let (mut backup, mut pace) = (snapshot.backup(writer.position().clone()), Pace::new(rate));
    while let Some(part) = backup.next_part().await? {
        let before = writer.bytes();
        writer.write(&part).map_err(|e| partial.failed(&e))?;
        if before / SYNC_BYTES != writer.bytes() / SYNC_BYTES {
            partial.file.sync_data().map_err(|e| partial.failed(&e))?;
        }
        progress.set_position(writer.position().keys());
        pace.pay(writer.bytes() - before).await;
    }
    Ok(())
}

/// The file of an incomplete backup. It is locked, so only one process writes it.
struct Partial {
    path: PathBuf,
    file: File,
}

type Begun<'a> = (Snapshot, BackupHeader, BackupWriter<&'a File>);

impl Partial {
    fn open(target: &Path) -> Result<Partial, Failure> {
        let path = target.with_added_extension("partial");
        let opened = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(&path);
        let file = opened.map_err(|e| Failure::local(shown(&path), &e))?;
        let in_use = |_| {
            Failure::new(Exit::Precondition, "IN_USE", format!("another kvctl is writing {}", shown(&path)))
        };
        file.try_lock().map_err(in_use)?;
        Ok(Partial { path, file })
    }

    async fn begin(&self, client: &Client) -> Result<Begun<'_>, Failure> {
        let snapshot = client.snapshot(SnapshotOptions::default()).await?;
        let header = snapshot.header(now_s());
        match self.file.set_len(0).and_then(|()| BackupWriter::new(&self.file, &header)) {
            Ok(writer) => Ok((snapshot, header, writer)),
            Err(error) => {
                snapshot.release().await;
                Err(self.failed(&error))
            }
        }
    }

    /// Continues after the last intact part, if the file has a header and the cluster still keeps its snapshot.
    async fn resume(&self, client: &Client) -> Result<Option<Begun<'_>>, Failure> {
        let mut reader = match BackupReader::new(BufReader::new(&self.file)) {
            Ok(reader) => reader,
            Err(BackupFileError::NotABackup) if !self.is_empty() => {
                let text =
                    format!("{} is in the way, and isn't the beginning of a backup", shown(&self.path));
                return Err(Failure::new(Exit::Precondition, "EXISTS", text));
            }
            Err(_) => return Ok(None),
        };
        let header = reader.header().clone();
        let snapshot = match client.reopen_snapshot(&header).await {
            Err(error) if error.is_snapshot_gone() => {
                message(format!(
                    "the snapshot of {} is gone; beginning again with a new one",
                    shown(&self.path)
                ));
                return Ok(None);
            }
            reopened => reopened?,
        };
        while let Ok(Some(_)) = reader.next_part() {
            // Lets the client keep the snapshot.
            tokio::task::yield_now().await;
        }
        self.file.set_len(reader.bytes()).map_err(|e| self.failed(&e))?;
        message(format!(
            "continuing the backup of {} after {}",
            date(&header),
            plural(reader.position().keys(), "key")
        ));
        Ok(Some((snapshot, header, BackupWriter::resume(&self.file, &reader))))
    }

    fn finish(self, target: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, target)?;
        let directory = target.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
    }

    fn is_empty(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| metadata.len() == 0)
    }

    fn remove_if_empty(&self) {
        if self.is_empty() {
            // The command fails for another reason, which matters more.
            let _removed = fs::remove_file(&self.path);
        }
    }

    fn failed(&self, error: &io::Error) -> Failure {
        Failure::local(shown(&self.path), error)
    }
}
