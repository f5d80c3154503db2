//! Small files that are replaced atomically. The format is `magic (8) | version u16 | body | crc32c u32`. The
//! checksum covers everything before it, and integers are little-endian. Whenever the power fails, a reader
//! finds either the old contents or the new ones, and it detects any damage.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bincode::Decode;
use paxos::codec;

use crate::fs::Fs;

/// Maximum size of such a file, in bytes.
const BYTES_MAX: u64 = 16 << 20;

/// Name, magic and version of such a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileFormat {
    pub(crate) name: &'static str,
    pub(crate) magic: [u8; 8],
    pub(crate) version: u16,
}

/// Reasons why such a file can't be read or replaced.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The file is corrupt.
    #[error("{0} is corrupt")]
    Corrupt(PathBuf),
    /// The file was written by another version of the program.
    #[error("{path} has version {found}, this release reads {known}")]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u16,
        /// The version that this program can read.
        known: u16,
    },
    /// The operating system returned an error.
    #[error("{path}: {action}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The error of the operating system.
        error: io::Error,
    },
}

impl SealError {
    fn io(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> SealError {
        move |error| SealError::Io { path: path.to_owned(), action, error }
    }
}

impl FileFormat {
    /// Returns the decoded body, or `None` if there is no file.
    pub(crate) fn load<T: Decode<()>>(&self, fs: &dyn Fs, dir: &Path) -> Result<Option<T>, SealError> {
        let Some(body) = self.read(fs, dir)? else { return Ok(None) };
        codec::decode(&body).map(Some).map_err(|_| SealError::Corrupt(dir.join(self.name)))
    }

    fn read(&self, fs: &dyn Fs, dir: &Path) -> Result<Option<Vec<u8>>, SealError> {
        let path = dir.join(self.name);
        let failed = |action| SealError::io(&path, action);
        let file = match fs.open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("opening")(error)),
        };
        let length = file.length().map_err(failed("measuring"))?;
        let mut bytes = vec![0; usize::try_from(length.min(BYTES_MAX + 1)).unwrap_or_default()];
        let read = file.read_at(&mut bytes, 0).map_err(failed("reading"))?;
        if read as u64 != length {
            return Err(SealError::Corrupt(path));
        }
        match self.open(&bytes) {
            None => Err(SealError::Corrupt(path)),
            Some((version, body)) if version == self.version => Ok(Some(body.to_vec())),
            Some((found, _)) => Err(SealError::Version { path, found, known: self.version }),
        }
    }

    /// Replaces the body. The change is durable on return.
    pub(crate) fn replace(&self, fs: &dyn Fs, dir: &Path, body: &[u8]) -> Result<(), SealError> {
        let path = dir.join(self.name);
        let new = dir.join(format!("{}.tmp", self.name));
        let failed = |action| SealError::io(&path, action);
        match fs.remove(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(failed("removing a leftover")(error));
            }
            _ => {}
        }
        let file = fs.create(&new).map_err(failed("creating"))?;
        file.write_at(&self.close(body), 0).map_err(failed("writing"))?;
        file.sync_data().map_err(failed("syncing"))?;
        fs.rename(&new, &path).map_err(failed("renaming"))?;
        fs.sync_dir(dir).map_err(failed("syncing the directory"))
    }

    fn open<'a>(&self, bytes: &'a [u8]) -> Option<(u16, &'a [u8])> {
        let (sealed, crc) = bytes.split_last_chunk()?;
        if crc32c::crc32c(sealed) != u32::from_le_bytes(*crc) {
            return None;
        }
        let (version, body) = sealed.strip_prefix(&self.magic)?.split_first_chunk()?;
        Some((u16::from_le_bytes(*version), body))
    }

    fn close(&self, body: &[u8]) -> Vec<u8> {
        let mut bytes = [&self.magic[..], &self.version.to_le_bytes(), body].concat();
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::sim::{Loss, SimFs};

    const SEAL: FileFormat = FileFormat { name: "file", magic: *b"sealtest", version: 3 };

    #[test]
    fn every_flipped_bit_and_every_other_length_is_noticed() {
        let whole = SEAL.close(b"some body");
        assert_eq!(SEAL.open(&whole), Some((3, &b"some body"[..])));
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SEAL.open(&bytes), None, "bit {bit}");
        }
        for length in 0..whole.len() {
            assert_eq!(SEAL.open(&whole[..length]), None, "length {length}");
        }
        assert_eq!(SEAL.open(&[&whole[..], &[0]].concat()), None);
    }

    #[test]
    fn another_version_is_refused_by_name() {
        let fs = SimFs::new(1);
        let dir = Path::new("/data");
        fs.create_dir(dir).unwrap();
        assert!(SEAL.read(&fs, dir).unwrap().is_none());
        FileFormat { version: 4, ..SEAL }.replace(&fs, dir, b"").unwrap();
        assert!(matches!(SEAL.read(&fs, dir), Err(SealError::Version { found: 4, known: 3, .. })));
    }

    #[test]
    fn power_lost_at_any_operation_leaves_the_old_or_the_new() {
        let dir = Path::new("/data");
        let mut old = 0;
        let mut new = 0;
        for seed in 0..20 {
            for nth in 1..8 {
                let fs = SimFs::new(seed);
                fs.create_dir(dir).unwrap();
                SEAL.replace(&fs, dir, b"old").unwrap();
                fs.power_off_at(nth);
                let done = SEAL.replace(&fs, dir, b"new").is_ok();
                let fs = fs.crash(Loss::Random);
                match SEAL.read(&fs, dir).unwrap().as_deref() {
                    Some(b"old") if !done => old += 1,
                    Some(b"new") => new += 1,
                    other => panic!("{other:?} after operation {nth}, done: {done}"),
                }
                SEAL.replace(&fs, dir, b"next").unwrap();
                assert_eq!(SEAL.read(&fs, dir).unwrap().as_deref(), Some(&b"next"[..]));
            }
        }
        assert!(old > 20, "both came up: {old}, {new}");
        assert!(new > 20, "both came up: {old}, {new}");
    }
}
