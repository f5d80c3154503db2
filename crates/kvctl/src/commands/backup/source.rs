//! Reads a backup from a file or a pipe, with a progress bar.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;

use client::{BackupFileError, BackupHeader, BackupPart, BackupReader};
use indicatif::ProgressBar;
use parking_lot::Mutex;

use crate::commands::backup::{in_background, name, progress};
use crate::failure::{Exit, Failure};

/// The facts about a complete backup.
pub(crate) struct Contents {
    pub(crate) header: BackupHeader,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// A temporary copy of a backup that came through a pipe, which can be read only once.
    pub(super) copy: Option<Arc<File>>,
}

/// Reads a whole backup to check it.
pub(super) async fn verify(path: &Path) -> Result<Contents, Failure> {
    let input = Input { file: open(path).await?, copy: None };
    Source::begin(path, input, "checking").await?.read_all(|_| ()).await
}

/// Checks a backup before it is restored, and shows each part to `visit`.
pub(crate) async fn check(path: &Path, visit: impl FnMut(&BackupPart)) -> Result<Contents, Failure> {
    let file = open(path).await?;
    let is_regular = !is_stdin(path) && file.metadata().is_ok_and(|file| file.is_file());
    let copy = (!is_regular).then(|| tempfile::tempfile().map(Arc::new)).transpose();
    let copy = copy.map_err(|error| {
        Failure::local(name(path), &copy_failed(&error)).hint(
            "a backup is checked before it is restored; set TMPDIR to a writable directory with room for it",
        )
    })?;
    let source = Source::begin(path, Input { file, copy: copy.clone() }, "checking").await?;
    Ok(Contents { copy, ..source.read_all(visit).await? })
}

/// An open backup.
pub(super) struct Source<'a> {
    path: &'a Path,
    reader: Arc<Mutex<BackupReader<BufReader<Input>>>>,
    progress: ProgressBar,
}

impl<'a> Source<'a> {
    /// Opens a backup again after [`check`], to restore it.
    pub(super) async fn reopen(path: &'a Path, checked: &Contents) -> Result<Source<'a>, Failure> {
        let failed = |error| Failure::local(name(path), &error);
        let mut file = match &checked.copy {
            Some(copy) => copy.try_clone().map_err(failed)?,
            None => open(path).await?,
        };
        file.rewind().map_err(failed)?;
        let source = Source::begin(path, Input { file, copy: None }, "restoring").await?;
        if *source.reader.lock().header() != checked.header {
            return Err(Failure::new(
                Exit::Failed,
                "IO",
                format!("{} was replaced after the check", name(path)),
            ));
        }
        Ok(source)
    }

    async fn begin(path: &'a Path, input: Input, purpose: &str) -> Result<Source<'a>, Failure> {
        let progress = match input.file.metadata() {
            Ok(file) if file.is_file() => {
                progress(purpose, "{binary_bytes}/{binary_total_bytes}", file.len())
            }
            _ => ProgressBar::hidden(),
        };
        let read_header = || {
            let mut input = BufReader::new(input);
            if input.fill_buf()?.is_empty() { Ok(None) } else { BackupReader::new(input).map(Some) }
        };
        let reader = in_background(read_header).await.map_err(|error| unreadable(path, &error))?;
        let reader = reader.ok_or_else(|| {
            Failure::new(Exit::CheckFailed, "BAD_BACKUP", format!("{} is empty", name(path)))
                .hint("check whether the command that should have written the backup has failed")
        })?;
        Ok(Source { path, reader: Arc::new(Mutex::new(reader)), progress })
    }

    /// Returns the next part with its size in bytes, or `None` at the end.
    pub(super) async fn next_part(&mut self) -> Result<Option<(BackupPart, u64)>, Failure> {
        let reader = self.reader.clone();
        let before = self.reader.lock().bytes();
        self.progress.set_position(before);
        let part = in_background(move || reader.lock().next_part()).await;
        let part = part.map_err(|error| unreadable(self.path, &error))?;
        Ok(part.map(|part| (part, self.reader.lock().bytes() - before)))
    }

    async fn read_all(mut self, mut visit: impl FnMut(&BackupPart)) -> Result<Contents, Failure> {
        while let Some((part, _)) = self.next_part().await? {
            visit(&part);
        }
        let reader = self.reader.lock();
        let header = reader.header().clone();
        let keys = reader.position().keys();
        Ok(Contents { header, keys, bytes: reader.bytes(), copy: None })
    }
}

/// Reads a file, and appends what it has read to `copy`.
struct Input {
    file: File,
    copy: Option<Arc<File>>,
}

impl Read for Input {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(to)?;
        if let Some(mut copy) = self.copy.as_deref() {
            copy.write_all(&to[..read]).map_err(|error| copy_failed(&error))?;
        }
        Ok(read)
    }
}

pub(super) fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

async fn open(path: &Path) -> Result<File, Failure> {
    let opened = if is_stdin(path) {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        let path = path.to_owned();
        in_background(move || File::open(path)).await
    };
    let file = opened.map_err(|e| Failure::usage(e.to_string()).at(name(path)))?;
    if file.is_terminal() {
        return Err(Failure::usage("a backup isn't read from a terminal").hint("name a file, or use a pipe"));
    }
    Ok(file)
}

fn copy_failed(error: &io::Error) -> io::Error {
    let directory = std::env::temp_dir();
    io::Error::other(format!("cannot keep a copy in {} (TMPDIR): {error}", directory.display()))
}

fn unreadable(path: &Path, error: &BackupFileError) -> Failure {
    let failure = Failure::new(Exit::CheckFailed, "BAD_BACKUP", format!("{} {error}", name(path)));
    match error {
        BackupFileError::Io(error) => Failure::local(name(path), error),
        BackupFileError::NotABackup => failure
            .hint("decompress a compressed backup first; `kvctl import` reads the files of `kvctl export`"),
        _ => failure,
    }
}
