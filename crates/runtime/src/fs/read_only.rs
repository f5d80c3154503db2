//! The real file system, without any way to change it.
//!
//! Data directories of stopped nodes are read through it, also on volumes that are mounted read-only. Every
//! operation that would change something fails with `ReadOnlyFilesystem`.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::Path;

use super::{Fs, FsFile, FsLock, RealFs, RealLock, Space, read_some};

/// The real file system for reading.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOnlyFs;

struct ReadOnlyFile(File);

fn refused<T>() -> io::Result<T> {
    Err(ErrorKind::ReadOnlyFilesystem.into())
}

impl FsFile for ReadOnlyFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut read = 0;
        while read < bytes.len() {
            match read_some(&self.0, &mut bytes[read..], offset + read as u64)? {
                0 => break,
                some => read += some,
            }
        }
        Ok(read)
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        refused()
    }

    fn preallocate(&self, _length: u64) -> io::Result<()> {
        refused()
    }

    fn truncate(&self, _length: u64) -> io::Result<()> {
        refused()
    }

    fn sync_data(&self) -> io::Result<()> {
        refused()
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

impl Fs for ReadOnlyFs {
    fn create_dir(&self, _dir: &Path) -> io::Result<()> {
        refused()
    }

    fn create(&self, _path: &Path) -> io::Result<Box<dyn FsFile>> {
        refused()
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        Ok(Box::new(ReadOnlyFile(File::open(path)?)))
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        refused()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFs.list(dir)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        refused()
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        RealFs.space(dir)
    }

    /// Takes a lock that other readers may share. No node can start while it is held. The file must exist.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>> {
        let file = File::open(path)?;
        match file.try_lock_shared() {
            Ok(()) => Ok(Box::new(RealLock(file))),
            Err(TryLockError::WouldBlock) => Err(ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(super::lock_error(error)),
        }
    }
}
