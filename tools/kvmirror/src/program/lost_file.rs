//! Writes the lost keys of a rejoin as JSON Lines. The file appears only when it is complete, and replaces no other.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use cmdline::files;
use cmdline::output::json_bytes;
use kvmirror::lost::{LostChange, LostKey, LostKeys};
use kvstore::cluster_snapshot::Entry;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

/// Maximum number that is added to the name of an existing file.
const NUMBER_MAX: u32 = 1000;

pub(crate) struct LostFile {
    path: PathBuf,
    writer: Option<BufWriter<NamedTempFile>>,
    keys: u64,
    /// Number of those that the primary has removed, perhaps on purpose.
    pub(crate) removed: u64,
    /// The complete file, and its number of keys.
    pub(crate) saved: Option<(PathBuf, u64)>,
}

impl LostFile {
    /// Fails at once if the file can't be created.
    pub(crate) fn new(path: &Path) -> io::Result<LostFile> {
        let mut file = LostFile { path: path.to_owned(), writer: None, keys: 0, removed: 0, saved: None };
        let is_folder = path.as_os_str().as_encoded_bytes().ends_with(b"/");
        if is_folder || path == "-" || path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Err(file.failed(&io::Error::other("it must be a regular file")));
        }
        file.folder().metadata().map_err(|error| file.failed(&error))?;
        file.begin()?;
        file.writer = None;
        Ok(file)
    }

    fn folder(&self) -> &Path {
        self.path.parent().filter(|folder| *folder != "").unwrap_or(Path::new("."))
    }

    fn persist(&mut self) -> io::Result<PathBuf> {
        let mut file = self.writer.take().ok_or(io::ErrorKind::NotFound)?.into_inner()?;
        file.as_file().sync_all()?;
        for number in 0..NUMBER_MAX {
            let path = if number == 0 {
                self.path.clone()
            } else {
                self.path.with_added_extension(number.to_string())
            };
            match file.persist_noclobber(&path) {
                Ok(_) => return File::open(self.folder())?.sync_all().map(|()| path),
                Err(error) if error.error.kind() == io::ErrorKind::AlreadyExists => file = error.file,
                Err(error) => return Err(error.error),
            }
        }
        Err(io::ErrorKind::AlreadyExists.into())
    }

    fn failed(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("cannot write {}: {error}", files::shown(&self.path)))
    }
}

impl LostKeys for LostFile {
    fn begin(&mut self) -> io::Result<()> {
        let file = NamedTempFile::with_prefix_in(".lost-", self.folder())
            .map_err(|error| self.failed(&error.kind().into()))?;
        self.writer = Some(BufWriter::new(file));
        self.keys = 0;
        self.removed = 0;
        Ok(())
    }

    fn add(&mut self, LostKey { key, change, lost, current }: LostKey) -> io::Result<()> {
        let line = json!({ "key": json_bytes(&key), "change": change, "lost": lost.map(entry), "current": current.map(entry) });
        self.keys += 1;
        self.removed += u64::from(change == LostChange::Removed);
        writeln!(self.writer.as_mut().ok_or(io::ErrorKind::NotFound)?, "{line}")
            .map_err(|error| self.failed(&error))
    }

    fn commit(&mut self) -> io::Result<()> {
        self.saved = Some((self.persist().map_err(|error| self.failed(&error))?, self.keys));
        Ok(())
    }
}

fn entry(Entry { value, version, ttl_ms, .. }: Entry) -> Value {
    json!({ "value": json_bytes(&value), "version": version, "ttl_ms": ttl_ms })
}
