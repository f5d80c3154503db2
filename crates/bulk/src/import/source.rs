//! The input of an import: a file, a pipe or stdin.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cmdline::durable::{self, FileLock};
use cmdline::failure::Failure;
use cmdline::files::shown;

use super::progress::Mark;

/// The input of an import.
pub(super) enum Input {
    Stdin,
    /// A pipe or a device, which can be read only once.
    Stream(Arc<File>),
    /// A regular file. It stays locked as long as this value exists, because two imports of one file would
    /// share its progress file.
    File {
        file: Arc<File>,
        mark: Mark,
        path: PathBuf,
    },
}

impl Input {
    pub(super) fn open(path: &Path) -> Result<Input, Failure> {
        if path.as_os_str() == "-" {
            return Ok(Input::Stdin);
        }
        let wrong = |error: io::Error| Failure::usage(error.to_string()).at(shown(path));
        let file = File::open(path).map_err(wrong)?;
        let facts = file.metadata().map_err(wrong)?;
        if facts.is_dir() {
            return Err(Failure::usage("is a directory").at(shown(path)));
        }
        // These paths may lead to a regular file, but to a different one each time.
        let is_alias = ["/dev/stdin", "/dev/fd", "/proc"].iter().any(|alias| path.starts_with(alias));
        if !facts.is_file() || is_alias {
            return Ok(Input::Stream(Arc::new(file)));
        }
        if durable::try_lock(&file).is_ok_and(|lock| lock == FileLock::Busy) {
            return Err(Failure::usage("another import of this file is running").at(shown(path)));
        }
        let mark = Mark {
            bytes: facts.len(),
            modified: (facts.mtime(), facts.mtime_nsec()),
            changed: (facts.ctime(), facts.ctime_nsec()),
        };
        Ok(Input::File { file: Arc::new(file), mark, path: path.to_owned() })
    }

    /// Returns the attributes that show whether the file was changed, or `None` if the input can be read only
    /// once.
    pub(super) fn mark(&self) -> Option<Mark> {
        match self {
            Input::Stdin | Input::Stream(_) => None,
            Input::File { mark, .. } => Some(*mark),
        }
    }

    /// Returns the path, or `None` if the input can be read only once.
    pub(super) fn path(&self) -> Option<&Path> {
        match self {
            Input::Stdin | Input::Stream(_) => None,
            Input::File { path, .. } => Some(path),
        }
    }

    /// Returns the bytes from the beginning. If the input can be read only once, returns the rest of it.
    pub(super) fn bytes(&self) -> Box<dyn Read + Send> {
        match self {
            Input::Stdin => Box::new(io::stdin()),
            Input::Stream(file) => Box::new(file.clone()),
            Input::File { file, .. } => Box::new(FromStart { file: file.clone(), offset: 0 }),
        }
    }
}

/// Reads a file from its beginning, independently of other readers.
struct FromStart {
    file: Arc<File>,
    offset: u64,
}

impl Read for FromStart {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(to, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn a_file_in_shared_memory_can_be_resumed_but_not_through_its_descriptor() {
        let file = tempfile::NamedTempFile::new_in("/dev/shm").unwrap();
        assert_eq!(Input::open(file.path()).unwrap().path(), Some(file.path()));
        for folder in ["/dev/fd", "/proc/self/fd"] {
            let alias = Path::new(folder).join(file.as_raw_fd().to_string());
            assert_eq!(Input::open(&alias).unwrap().path(), None, "{folder}");
        }
    }
}
