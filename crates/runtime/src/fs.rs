//! The file system interface of the runtime, and its implementation for the real file system. Tests and the
//! simulator use a simulated disk instead.
//!
//! The interface promises only what POSIX does. Written bytes are durable once `sync_data` of their file
//! returned, and a name is durable once `sync_dir` of its directory returned. Anything that wasn't synced may
//! be there after a crash, or missing, or there in part ([`sim::SimFs`] chooses at random). Nothing here
//! retries a failed sync, because it leaves the kernel's pages in an unknown state, and a later successful
//! sync says nothing about them.
//!
//! Only the user that runs the process can access the files and directories that it creates.

use std::cell::RefCell;
use std::fs::{OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;

use crate::system;

pub(crate) mod private;
pub mod read_only;
pub mod sim;

/// Size of a logical sector, in bytes. This is the smallest unit that a disk reads and writes, and it is
/// written atomically.
pub const SECTOR_BYTES: usize = 512;

/// Maximum size of a physical sector of current disks, in bytes. To write less than a physical sector, such a
/// disk reads the whole sector, changes a part and writes it back. If the power fails in between, the whole
/// sector may be lost, including data that was synced long ago. So data that must be kept must not share a
/// physical sector with data that is written later, unless each write covers the whole sector.
pub const PHYSICAL_SECTOR_BYTES: usize = 4096;

/// Permissions of a new file, and of a new directory.
const FILE_MODE: u32 = 0o600;
pub(crate) const DIR_MODE: u32 = 0o700;

/// Zeros are written in pieces of this size, and each piece is synced. A concurrent sync of the log then
/// waits for one piece at most.
const ZEROS_BYTES: usize = 1 << 20;

/// An open file that is read and written at offsets.
pub trait FsFile: Send + Sync {
    /// Reads up to `bytes.len()` bytes at `offset`. Returns fewer only at the end of the file.
    ///
    /// # Errors
    /// The error of the operating system.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all bytes at `offset`, and enlarges the file if needed. They are durable only after
    /// [`FsFile::sync_data`].
    ///
    /// # Errors
    /// The error of the operating system. A part of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Enlarges the file to `length` bytes. The new bytes are zeros that are actually written, so that later
    /// writes to them change no metadata and need no journal. The zeros are durable on return. Never makes
    /// the file smaller.
    ///
    /// # Errors
    /// The error of the operating system. The file may have grown in part.
    fn preallocate(&self, length: u64) -> io::Result<()>;

    /// Truncates the file to `length` bytes, which frees disk space. Never makes the file larger.
    ///
    /// # Errors
    /// The error of the operating system.
    fn truncate(&self, length: u64) -> io::Result<()>;

    /// Makes all written bytes and the length durable (`fdatasync`).
    ///
    /// # Errors
    /// The error of the operating system. Don't retry: the process must end.
    fn sync_data(&self) -> io::Result<()>;

    /// Whether large writes stay in the kernel's cache until a sync. That sync then takes long and delays
    /// others.
    fn gathers(&self) -> bool {
        true
    }

    /// Length in bytes.
    ///
    /// # Errors
    /// The error of the operating system.
    fn length(&self) -> io::Result<u64>;
}

/// Disk space of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Number of bytes that this process may still use.
    pub free_bytes: u64,
    /// Total size in bytes.
    pub total_bytes: u64,
}

impl Space {
    /// A volume that reports no limit.
    pub const UNLIMITED: Space = Space { free_bytes: u64::MAX, total_bytes: u64::MAX };
}

/// A lock that is held until this value is dropped or the process ends.
pub trait FsLock: Send + Sync {}

/// A file system.
pub trait Fs: Send + Sync {
    /// Creates a directory, and its parents if they are missing. The names are durable on return.
    ///
    /// # Errors
    /// The error of the operating system.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates a file that must not exist yet. Its name is durable after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// `AlreadyExists`, or another error of the operating system.
    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;

    /// Opens a file that must exist.
    ///
    /// # Errors
    /// `NotFound`, or another error of the operating system.
    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;

    /// Renames a file and replaces the target atomically. Durable after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// The error of the operating system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// The error of the operating system.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Names of the files in a directory, sorted.
    ///
    /// # Errors
    /// The error of the operating system.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// The error of the operating system. Don't retry.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// The disk space of a directory's volume. This causes no disk access.
    ///
    /// # Errors
    /// The error of the operating system.
    fn space(&self, dir: &Path) -> io::Result<Space>;

    /// Takes the lock named `path`, and creates its file if needed.
    ///
    /// # Errors
    /// `WouldBlock` if this process or another one holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>>;

    /// Keeps other users from the entries of a directory whose names are the caller's own, and from their contents. A
    /// file system without users does nothing.
    ///
    /// # Errors
    /// `PermissionDenied` if other users can still access one, or another error of the operating system.
    fn make_private(&self, _dir: &Path, _is_own: fn(&str) -> bool) -> io::Result<()> {
        Ok(())
    }
}

/// Overwrites a part of a file. Also rewrites the rest of the physical sectors in which the bytes start and
/// end, so that the disk never changes only a part of a sector.
///
/// # Errors
/// The error of the operating system.
pub fn write_whole_sectors(file: &dyn FsFile, bytes: &[u8], offset: u64) -> io::Result<()> {
    let skipped = (offset % PHYSICAL_SECTOR_BYTES as u64) as usize;
    let mut whole = vec![0; (skipped + bytes.len()).next_multiple_of(PHYSICAL_SECTOR_BYTES)];
    let start = offset - skipped as u64;
    let found = file.read_at(&mut whole, start)?;
    whole.truncate(found.max(skipped + bytes.len()));
    whole[skipped..skipped + bytes.len()].copy_from_slice(bytes);
    file.write_at(&whole, start)
}

/// Whether the error means that the disk is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Whether the error means that the process or the machine has no file handle or memory left for the call.
/// Nothing was done in this case, so the call may be retried. Not used for writes and syncs.
pub fn is_scarce(error: &io::Error) -> bool {
    let scarce = [Errno::MFILE, Errno::NFILE, Errno::NOMEM];
    error.raw_os_error().is_some_and(|code| scarce.iter().any(|errno| errno.raw_os_error() == code))
}

/// The real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

/// A file, opened twice: normally, and for direct I/O if the file system supports that. Logs and checkpoints
/// are read again only once, at a start, so caching them would waste a copy of each byte and the kernel's
/// work for the cached pages.
struct RealFile {
    file: std::fs::File,
    direct: Option<std::fs::File>,
    refused: AtomicBool,
}

/// Alignment of the memory and maximum size of a transfer for direct I/O, in bytes.
const DIRECT_ALIGNMENT: usize = 4096;
const DIRECT_BYTES: usize = 256 << 10;

thread_local! {
    static ALIGNED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

fn with_aligned<T>(work: impl FnOnce(&mut [u8]) -> T) -> T {
    ALIGNED.with_borrow_mut(|buffer| {
        buffer.resize(DIRECT_BYTES + DIRECT_ALIGNMENT, 0);
        let start = buffer.as_ptr().align_offset(DIRECT_ALIGNMENT);
        work(&mut buffer[start..start + DIRECT_BYTES])
    })
}

fn write_direct(file: &std::fs::File, bytes: &[u8], offset: u64) -> io::Result<()> {
    with_aligned(|aligned| {
        for (at, piece) in (offset..).step_by(DIRECT_BYTES).zip(bytes.chunks(DIRECT_BYTES)) {
            aligned[..piece.len()].copy_from_slice(piece);
            file.write_all_at(&aligned[..piece.len()], at)?;
        }
        Ok(())
    })
}

/// Like [`FsFile::read_at`], for any offset.
fn read_direct(file: &std::fs::File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    with_aligned(|aligned| {
        let mut read = 0;
        while read < bytes.len() {
            let at = offset + read as u64;
            let skipped = (at % DIRECT_ALIGNMENT as u64) as usize;
            let wanted = (skipped + bytes.len() - read).next_multiple_of(DIRECT_ALIGNMENT).min(DIRECT_BYTES);
            let found = read_some(file, &mut aligned[..wanted], at - skipped as u64)?;
            let fresh = found.saturating_sub(skipped).min(bytes.len() - read);
            if fresh == 0 {
                break;
            }
            bytes[read..read + fresh].copy_from_slice(&aligned[skipped..skipped + fresh]);
            read += fresh;
        }
        Ok(read)
    })
}

fn read_some(file: &std::fs::File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    loop {
        match file.read_at(bytes, offset) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}

impl RealFile {
    fn open(options: &OpenOptions, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let file = options.open(path)?;
        Ok(Box::new(RealFile { file, direct: system::open_direct(path), refused: AtomicBool::new(false) }))
    }

    /// Runs `work` with direct I/O. Returns `None` if that isn't possible for this file.
    fn past_cache<T>(&self, work: impl FnOnce(&std::fs::File) -> io::Result<T>) -> Option<io::Result<T>> {
        let direct = self.direct.as_ref().filter(|_| !self.refused.load(Ordering::Relaxed))?;
        match work(direct) {
            // The sectors of this disk may be larger, or the file system doesn't support direct I/O.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                self.refused.store(true, Ordering::Relaxed);
                None
            }
            done => Some(done),
        }
    }
}

/// An open file with an `flock`.
struct RealLock(std::fs::File);

impl FsLock for RealLock {}

impl Drop for RealLock {
    /// Closing the file isn't enough: a process that another thread is starting has a copy of its descriptor.
    fn drop(&mut self) {
        let _closed_anyway = self.0.unlock();
    }
}

/// Explains the error of a file system that has no locks.
fn lock_error(error: io::Error) -> io::Error {
    use rustix::io::Errno;
    let unsupported = [Errno::NOLCK, Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::INVAL];
    if !Errno::from_io_error(&error).is_some_and(|code| unsupported.contains(&code)) {
        return error;
    }
    let reason = "its file system has no locks, so a second process could damage the data; use a local disk";
    io::Error::new(ErrorKind::Unsupported, format!("{reason}: {error}"))
}

impl FsFile for RealFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let is_large = bytes.len() >= DIRECT_BYTES;
        if is_large && let Some(done) = self.past_cache(|file| read_direct(file, bytes, offset)) {
            return done;
        }
        let mut read = 0;
        while read < bytes.len() {
            match read_some(&self.file, &mut bytes[read..], offset + read as u64)? {
                0 => break,
                some => read += some,
            }
        }
        Ok(read)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let grain = SECTOR_BYTES as u64;
        let is_whole = offset.is_multiple_of(grain) && (bytes.len() as u64).is_multiple_of(grain);
        if is_whole && let Some(done) = self.past_cache(|file| write_direct(file, bytes, offset)) {
            return done;
        }
        self.file.write_all_at(bytes, offset)
    }

    fn preallocate(&self, length: u64) -> io::Result<()> {
        static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];
        let mut end = self.length()?;
        while end < length {
            let piece = usize::try_from(length - end).map_or(ZEROS_BYTES, |left| left.min(ZEROS_BYTES));
            self.file.write_all_at(&ZEROS[..piece], end)?;
            self.file.sync_data()?;
            end += piece as u64;
        }
        Ok(())
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        if length < self.length()? { self.file.set_len(length) } else { Ok(()) }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn gathers(&self) -> bool {
        self.direct.is_none() || self.refused.load(Ordering::Relaxed)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

/// Creates a directory with these permissions, and its parents with the default ones.
fn make_dir(dir: &Path, mode: u32) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        make_dir(parent, 0o777)?;
    }
    match std::fs::DirBuilder::new().mode(mode).create(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => RealFs.sync_dir(parent.unwrap_or(Path::new("."))),
    }
}

impl Fs for RealFs {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        make_dir(dir, DIR_MODE)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        RealFile::open(OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE), path)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        RealFile::open(OpenOptions::new().read(true).write(true), path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::File::open(dir)?.sync_all()
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let found = rustix::fs::statvfs(dir)?;
        // Some in-memory and user-space file systems don't report their size.
        if found.f_blocks == 0 {
            return Ok(Space::UNLIMITED);
        }
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(Space { free_bytes: bytes(found.f_bavail), total_bytes: bytes(found.f_blocks) })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock(file))),
            Err(TryLockError::WouldBlock) => Err(ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(lock_error(error)),
        }
    }

    fn make_private(&self, dir: &Path, is_own: fn(&str) -> bool) -> io::Result<()> {
        private::restrict_own(dir, is_own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_owner_can_look_into_a_new_directory() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("parent").join("data");
        RealFs.create_dir(&dir).unwrap();
        assert_eq!(std::fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_lock_is_released_while_a_child_process_has_a_copy_of_its_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let lock = RealLock(std::fs::File::create(&path).unwrap());
        lock.0.lock().unwrap();
        let _inherited = lock.0.try_clone().unwrap();
        assert_eq!(RealFs.lock(&path).err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
        drop(lock);
        assert!(RealFs.lock(&path).is_ok());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn refused_direct_writes_fall_back_to_the_page_cache() {
        let dir = tempfile::tempdir().unwrap();
        let file =
            OpenOptions::new().read(true).write(true).create_new(true).open(dir.path().join("a")).unwrap();
        // Writing anything but a number to this file returns EINVAL, as file systems do for sectors that are
        // too small.
        let refuses = OpenOptions::new().write(true).open("/proc/self/oom_score_adj").unwrap();
        assert_eq!(write_direct(&refuses, &[7; 512], 0).unwrap_err().kind(), ErrorKind::InvalidInput);
        let file = RealFile { file, direct: Some(refuses), refused: AtomicBool::new(false) };
        for (byte, offset) in [(7, 0), (8, 512)] {
            file.write_at(&[byte; 512], offset).unwrap();
        }
        let mut found = [0; 1024];
        assert_eq!(file.read_at(&mut found, 0).unwrap(), 1024);
        assert_eq!(found[..512], [7; 512]);
        assert_eq!(found[512..], [8; 512]);
    }
    /// Reads start at any offset and may cross the end of a file whose size isn't a multiple of the page
    /// size.
    #[test]
    fn reads_of_any_size_and_offset_are_correct() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.create(&dir.path().join("a")).unwrap();
        let bytes: Vec<u8> = (0..DIRECT_BYTES * 3 + 777).map(|at| (at / 251) as u8).collect();
        file.write_at(&bytes, 0).unwrap();
        for offset in [0, 1, 511, 4096, 5000, DIRECT_BYTES, bytes.len() - 5, bytes.len(), bytes.len() + 5000]
        {
            let expected = &bytes[offset.min(bytes.len())..];
            for length in [100, DIRECT_BYTES - 1, DIRECT_BYTES, DIRECT_BYTES + 1, 4 * DIRECT_BYTES] {
                let mut found = vec![0; length];
                let read = file.read_at(&mut found, offset as u64).unwrap();
                assert_eq!(read, length.min(expected.len()), "{length} bytes from {offset} on");
                assert!(found[..read] == expected[..read], "{length} bytes from {offset} on");
            }
        }
    }
}
