//! Holds a received snapshot in a file, so that the old state can be freed before the new one is built.
//!
//! The file isn't part of the durable state. Only the process that wrote it can read it, and a start deletes it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use paxos::codec;
use paxos::rsm::state_machine::Page;

use crate::fs::{Fs, FsFile, PHYSICAL_SECTOR_BYTES};

/// Name of the file in the data directory.
const NAME: &str = "snapshot.tmp";

/// The chunks of a snapshot. Dropping it deletes the file, which may take long.
pub(crate) struct Spool {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    file: Box<dyn FsFile>,
    chunks: Vec<Place>,
    end: u64,
    /// Maximum size of the file, in bytes. The log needs the rest of the disk.
    bytes_max: u64,
}

/// The position and the checksum of a chunk.
struct Place {
    offset: u64,
    length: usize,
    crc: u32,
}

impl Spool {
    pub(crate) fn create(fs: Arc<dyn Fs>, dir: PathBuf, bytes_max: u64) -> io::Result<Spool> {
        Spool::remove(&*fs, &dir);
        let file = fs.create(&dir.join(NAME))?;
        Ok(Spool { fs, dir, file, chunks: Vec::new(), end: 0, bytes_max })
    }

    /// Appends a chunk, and checks that it can be read again.
    pub(crate) fn push(&mut self, pages: &[Page]) -> io::Result<()> {
        let mut bytes = codec::encode(&pages.iter().map(|page| (&page.key, &page.body)).collect::<Vec<_>>());
        let place = Place { offset: self.end, length: bytes.len(), crc: crc32c::crc32c(&bytes) };
        // Whole sectors bypass the kernel's cache, which counts towards the memory of a container.
        bytes.resize(bytes.len().next_multiple_of(PHYSICAL_SECTOR_BYTES), 0);
        if self.end + bytes.len() as u64 > self.bytes_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_at(&bytes, self.end)?;
        self.read(&place)?;
        self.end += bytes.len() as u64;
        self.chunks.push(place);
        Ok(())
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = io::Result<Vec<Page>>> {
        self.chunks.iter().map(|place| {
            let pages: Vec<(Vec<u8>, Vec<u8>)> =
                codec::decode(&self.read(place)?).map_err(io::Error::other)?;
            Ok(pages.into_iter().map(|(key, body)| Page { key, body }).collect())
        })
    }

    /// Deletes the file of a data directory, if there is one.
    pub(crate) fn remove(fs: &dyn Fs, dir: &Path) {
        // If this fails, the next snapshot or start tries again.
        drop(fs.remove(&dir.join(NAME)));
    }

    fn read(&self, place: &Place) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; place.length];
        self.file.read_at(&mut bytes, place.offset)?;
        if crc32c::crc32c(&bytes) != place.crc {
            return Err(io::Error::other(format!("{NAME} is corrupt")));
        }
        Ok(bytes)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        Spool::remove(&*self.fs, &self.dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::sim::SimFs;

    #[test]
    fn damage_is_detected_and_no_file_remains() {
        let fs = Arc::new(SimFs::new(1));
        let dir = PathBuf::from("/data");
        let pages = |byte| vec![Page { key: vec![byte], body: vec![byte; 5000] }];
        let mut spool = Spool::create(fs.clone(), dir.clone(), 20_000).unwrap();
        spool.push(&pages(1)).unwrap();
        spool.push(&pages(2)).unwrap();
        fs.flip_bit(&dir.join(NAME), 100, 0);
        assert!(spool.chunks().map(Result::ok).eq([None, Some(pages(2))]));
        assert!(spool.push(&pages(3)).is_err(), "the file has reached its limit");
        drop(spool);
        assert!(fs.paths().is_empty());
    }
}
