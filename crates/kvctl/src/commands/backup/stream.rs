//! `backup create -`: writes a backup to stdout or a named pipe. Such a backup can't be continued.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::sync::Arc;

use client::{BackupWriter, Snapshot, SnapshotOptions};
use cmdline::durable;
use connections::context::Context;

use crate::commands::backup::pace::{Pace, Rate};
use crate::commands::backup::{Contents, in_background, now_s, progress};
use crate::failure::Failure;
use crate::files::shown;

/// Whether a path names stdout, a pipe or a device.
pub(super) fn is_stream(path: &Path) -> bool {
    let kind = fs::metadata(path).map(|found| found.file_type());
    is_stdout(path) || kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device())
}

fn is_stdout(path: &Path) -> bool {
    path == Path::new("-") || path == Path::new("/dev/stdout")
}

/// Writes a backup. The snapshot is in `held`, so that the caller has it however this ends.
pub(super) async fn write(
    path: &Path,
    held: &mut Option<Snapshot>,
    rate: Rate,
    context: &Context,
) -> Result<Contents, Failure> {
    let to = Arc::new(open(path).await?);
    // Unlike for other commands, a closed pipe is a failure: nobody has the backup.
    let failed = |error| Failure::local("cannot write the backup", &error);
    let snapshot = held.insert(context.client().await?.snapshot(SnapshotOptions::default()).await?);
    let header = snapshot.header(now_s());
    let mut writer = BackupWriter::new(Vec::new(), &header).map_err(failed)?;
    let progress = progress("writing", "{human_pos}/{human_len} keys", snapshot.keys());
    let mut backup = snapshot.backup(writer.position().clone());
    let mut pace = Pace::new(rate);
    while let Some(part) = backup.next_part().await? {
        writer.write(&part).map_err(failed)?;
        let to = to.clone();
        let bytes = std::mem::take(writer.get_mut());
        let length = bytes.len() as u64;
        in_background(move || (&*to).write_all(&bytes)).await.map_err(failed)?;
        progress.set_position(writer.position().keys());
        context.tally.set(writer.position().keys());
        pace.pay(length).await;
    }
    if to.metadata().map_err(failed)?.is_file() {
        durable::sync(&to).map_err(failed)?;
    }
    Ok(Contents { header, keys: writer.position().keys(), bytes: writer.bytes(), copy: None })
}

async fn open(path: &Path) -> Result<File, Failure> {
    let opened = if is_stdout(path) {
        io::stdout().as_fd().try_clone_to_owned().map(File::from)
    } else {
        let path = path.to_owned();
        in_background(move || File::options().write(true).open(path)).await
    };
    let file = opened.map_err(|e| Failure::local(shown(path), &e))?;
    if file.is_terminal() {
        return Err(Failure::usage("a backup is binary, so it isn't written to a terminal")
            .hint("name a file, or use a pipe: kvctl backup create - | gzip > monday.backup.gz"));
    }
    Ok(file)
}
