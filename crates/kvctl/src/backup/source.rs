//! Reads a backup file, with a progress bar.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use client::{BackupFileError, BackupHeader, BackupPart, BackupReader};
use indicatif::ProgressBar;

use crate::backup::progress;
use crate::failure::{Exit, Failure};
use crate::files::shown;

/// The facts about a complete backup.
pub(crate) struct Contents {
    pub(crate) header: BackupHeader,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

/// Reads a whole file to check it, and shows each part to `visit`.
pub(crate) async fn check(path: &Path, mut visit: impl FnMut(&BackupPart)) -> Result<Contents, Failure> {
    let mut source = Source::open(path, "checking")?;
    while let Some((part, _)) = source.next_part().await? {
        visit(&part);
    }
    let reader = source.reader;
    Ok(Contents { header: reader.header().clone(), keys: reader.position().keys(), bytes: reader.bytes() })
}

/// An open backup file.
pub(super) struct Source<'a> {
    path: &'a Path,
    reader: BackupReader<BufReader<File>>,
    progress: ProgressBar,
}

impl<'a> Source<'a> {
    /// Opens a file again after [`check`], to restore it.
    pub(super) fn reopen(path: &'a Path, checked: &Contents) -> Result<Source<'a>, Failure> {
        if !path.is_file() {
            return Err(
                Failure::usage("a backup is read twice, so it must be a file and not a pipe").at(shown(path))
            );
        }
        let source = Source::open(path, "restoring")?;
        match *source.reader.header() == checked.header {
            true => Ok(source),
            false => Err(Failure::new(Exit::Failed, "IO", format!("{} was replaced meanwhile", shown(path)))),
        }
    }

    fn open(path: &'a Path, purpose: &str) -> Result<Source<'a>, Failure> {
        let file = File::open(path).map_err(|e| Failure::usage(e.to_string()).at(shown(path)))?;
        let bytes = file.metadata().map_or(0, |metadata| metadata.len());
        let reader = BackupReader::new(BufReader::new(file)).map_err(|error| unreadable(path, &error))?;
        Ok(Source { path, reader, progress: progress(purpose, "{binary_bytes}/{binary_total_bytes}", bytes) })
    }

    /// Returns the next part with its size in bytes, or `None` at the end.
    pub(super) async fn next_part(&mut self) -> Result<Option<(BackupPart, u64)>, Failure> {
        // Lets the caller notice Ctrl-C.
        tokio::task::yield_now().await;
        let before = self.reader.bytes();
        self.progress.set_position(before);
        let part = self.reader.next_part().map_err(|error| unreadable(self.path, &error))?;
        Ok(part.map(|part| (part, self.reader.bytes() - before)))
    }
}

fn unreadable(path: &Path, error: &BackupFileError) -> Failure {
    let failure = Failure::new(Exit::CheckFailed, "BAD_BACKUP", format!("{} {error}", shown(path)));
    match error {
        BackupFileError::Io(error) => Failure::local(shown(path), error),
        BackupFileError::NotABackup => {
            failure.hint("unpack a compressed backup first; `kvctl import` reads the files of `kvctl export`")
        }
        _ => failure,
    }
}
