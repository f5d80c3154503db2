//! Makes files durable and private, and replaces small files atomically.
//!
//! Network file systems lack some calls. A missing call is no failure, but a call that fails is. A failed sync
//! is never retried: the system may have dropped the data, and would report success the second time.
//!
//! `tempfile` creates and renames the files. The syncs are our own, because `atomic-write-file` fails on such file
//! systems. Both libraries would replace a symbolic link or a device, and not write to it.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use tempfile::NamedTempFile;

/// Maximum number of symbolic links in a chain.
const LINKS_MAX: usize = 40;

/// Replaces the contents of a file, atomically and durably. Only the owner can read the new file. A symbolic
/// link is followed, and a device such as `/dev/null` is written to instead of replaced.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_mode(path, bytes, 0o600)
}

/// Like [`replace`], but the umask decides who can read the file.
pub fn replace_public(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_mode(path, bytes, 0o666)
}

fn replace_with_mode(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return File::options().write(true).open(path)?.write_all(bytes);
    }
    let path = follow_links(path)?;
    write_beside(&path, bytes, mode)?.persist(&path)?;
    sync_name(&path)
}

/// Creates a whole file that only its owner can read. Fails if the path exists.
pub fn create_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_beside(path, bytes, 0o600)?.persist_noclobber(path)?;
    sync_name(path)
}

/// Writes a durable temporary file in the directory of `path`.
fn write_beside(path: &Path, bytes: &[u8], mode: u32) -> io::Result<NamedTempFile> {
    let create = |name: &Path| File::options().write(true).create_new(true).mode(mode).open(name);
    let file = tempfile::Builder::new().prefix(".kvctl-").make_in(directory_of(path), create)?;
    file.as_file().write_all(bytes)?;
    sync(file.as_file())?;
    Ok(file)
}

/// Creates a directory and its missing parents, which only their owner can enter.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Creates a temporary directory that only its owner can enter.
pub fn temporary_dir(prefix: &str) -> io::Result<tempfile::TempDir> {
    tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir()
}

/// Opens or creates a log for appending. Only its owner can read it, even if others could before.
pub fn open_log(path: &Path) -> io::Result<File> {
    let file = File::options().create(true).append(true).mode(0o600).open(path)?;
    if file.metadata()?.is_file() {
        ignore_unsupported(file.set_permissions(Permissions::from_mode(0o600)))?;
    }
    Ok(file)
}

/// Returns the path that a chain of symbolic links ends at. No file needs to exist there.
pub fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { return Ok(path) };
        path = directory_of(&path).join(target);
    }
    Err(Errno::LOOP.into())
}

/// Makes the contents of a file durable, as far as its file system can.
pub fn sync(file: &File) -> io::Result<()> {
    match file.sync_data() {
        // On macOS, some file systems support only the plain `fsync`.
        Err(error) if is_unsupported(&error) => {
            ignore_unsupported(rustix::fs::fsync(file).map_err(Into::into))
        }
        synced => synced,
    }
}

/// Makes the name of a new or renamed file durable, as far as its file system can.
pub fn sync_name(path: &Path) -> io::Result<()> {
    match File::open(directory_of(path)) {
        Ok(directory) => ignore_unsupported(directory.sync_all()),
        // A user may be allowed to write to a directory, but not to read it.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

/// Makes the output durable if it is redirected to a file. Some file systems report a full disk only then.
pub fn sync_stdout() -> io::Result<()> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if stdout.metadata()?.is_file() { sync(&stdout) } else { Ok(()) }
}

/// The result of an attempt to lock a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileLock {
    /// This process holds the lock until it closes the file.
    Acquired,
    /// Another process holds the lock.
    Busy,
    /// The file system has no locks.
    Unsupported,
}

/// Opens or creates a file that exists only to be locked. If it is a link, its target keeps its contents.
pub fn open_lock(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Tries to lock a file, without waiting.
pub fn try_lock(file: &File) -> io::Result<FileLock> {
    match file.try_lock() {
        Ok(()) => Ok(FileLock::Acquired),
        Err(TryLockError::WouldBlock) => Ok(FileLock::Busy),
        Err(TryLockError::Error(error)) if is_unsupported(&error) => Ok(FileLock::Unsupported),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Waits for the lock of a file. Returns at once if the file system has no locks.
pub fn lock(file: &File) -> io::Result<()> {
    ignore_unsupported(file.lock())
}

fn ignore_unsupported(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if is_unsupported(&error) { Ok(()) } else { Err(error) })
}

/// Whether an error means that the file system doesn't implement the call.
fn is_unsupported(error: &io::Error) -> bool {
    let codes = [Errno::INVAL, Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOLCK, Errno::NOTTY];
    Errno::from_io_error(error).is_some_and(|code| codes.contains(&code))
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileTypeExt as _, symlink};

    use super::*;

    #[test]
    fn a_replaced_file_is_private_and_links_to_it_stay() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| directory.path().join(name));
        symlink("file", &link).unwrap();
        replace(&link, b"1").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        replace(&link, b"2").unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read(&file).unwrap(), b"2");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_file_with_the_longest_name_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("n".repeat(255));
        replace(&file, b"1").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"1");
    }

    #[test]
    fn only_regular_files_are_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let [socket, circle] = ["socket", "circle"].map(|name| directory.path().join(name));
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        assert!(replace(&socket, b"1").is_err());
        assert!(fs::metadata(&socket).unwrap().file_type().is_socket());
        symlink("circle", &circle).unwrap();
        assert!(replace(&circle, b"1").is_err());
    }

    #[test]
    fn a_missing_call_differs_from_a_failed_one() {
        for missing in [Errno::NOLCK, Errno::NOSYS, Errno::OPNOTSUPP, Errno::INVAL] {
            assert!(is_unsupported(&missing.into()), "{missing}");
        }
        for failed in [Errno::IO, Errno::NOSPC, Errno::DQUOT, Errno::WOULDBLOCK] {
            assert!(!is_unsupported(&failed.into()), "{failed}");
        }
    }
}
