//! Stores the pages of a checkpoint as records in one file, with the location of each chunk of
//! records in an embedded store.
//!
//! **Records**: a page is split into pieces, each with a checksum over its key and bytes.
//! - Key: `group u32 | page u64 | piece u32`, big-endian, so the records keep the order of writing.
//! - Value: `crc32c u32 | last u8 | bytes`.
//! - The joined pieces of a page: `key length u32 | page key | page body`.
//!
//! **File**: records are written to one file in chunks. So the store stays small, and when it splits and
//! merges its nodes it doesn't copy the records (L. Lu et al., "WiscKey: Separating Keys from Values in
//! SSD-conscious Storage", 2016).
//!
//! **Store**: sled 0.34 never syncs, may write when it is opened, and may panic on damaged files. So the
//! caller syncs the files, computes their checksums, and opens only verified files. Catching panics is a
//! second safeguard.

use std::any::Any;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use paxos::codec;
use paxos::ids::GroupId;
use paxos::rsm::state_machine::Page;

use super::{CheckpointError, FileSum};
use crate::fs::private::restrict_tree;
use crate::fs::{Fs, FsFile, RealFs};
use crate::system;

/// Name of the file in the checkpoint's directory.
pub(super) const RECORDS: &str = "records";
/// The file is written in multiples of this size, in bytes, which allows direct I/O on any disk.
const GRAIN: usize = 4 << 10;
/// Number of buffered bytes after which the file is synced, because the log shares the disk.
const SYNC_BYTES: u64 = 1 << 20;
/// Number of bytes that the kernel is asked to read ahead.
const AHEAD_BYTES: u64 = 2 << 20;
/// Size of sled's cache in bytes, far more than its tree needs.
const CACHE_BYTES: u64 = 1 << 20;
/// Maximum size of a piece, in bytes. A typical page fits into one piece.
const PIECE_BYTES: usize = 6000;
const KEY_BYTES: usize = 16;

/// Key and value of a record in the store.
pub(crate) type Record = (Vec<u8>, Vec<u8>);

fn key(group: GroupId, page: u64, piece: u32) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..4].copy_from_slice(&group.0.to_be_bytes());
    key[4..12].copy_from_slice(&page.to_be_bytes());
    key[12..].copy_from_slice(&piece.to_be_bytes());
    key
}

fn crc(key: &[u8], last: u8, bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(key), &[last]), bytes).to_le_bytes()
}

/// Returns the records of a page. `number` is its position in the group.
pub(super) fn records_of(group: GroupId, number: u64, page: &Page) -> Vec<Record> {
    let key_length = u32::try_from(page.key.len()).unwrap_or(u32::MAX);
    let whole = [&key_length.to_le_bytes()[..], &page.key, &page.body].concat();
    let pieces = whole.chunks(PIECE_BYTES);
    let count = pieces.len();
    let record = |(at, bytes): (u32, &[u8])| {
        let key = key(group, number, at);
        let last = u8::from(at as usize + 1 == count);
        (key.to_vec(), [&crc(&key, last, bytes)[..], &[last], bytes].concat())
    };
    (0..).zip(pieces).map(record).collect()
}

/// Iterates over the pages of a group, in order. Callers must stop at the first error.
pub(super) fn pages<P: Pages>(
    store: &P,
    group: GroupId,
) -> impl Iterator<Item = Result<Page, CheckpointError>> + '_ {
    let mut records = store.range(&key(group, 0, 0), &key(group, u64::MAX, u32::MAX)).peekable();
    let mut number = 0;
    std::iter::from_fn(move || {
        records.peek()?;
        let page = next_page(group, number, &mut records);
        number += 1;
        Some(page)
    })
}

fn next_page(
    group: GroupId,
    number: u64,
    records: &mut dyn Iterator<Item = Result<Record, StoreError>>,
) -> Result<Page, CheckpointError> {
    let mut whole = Vec::new();
    for piece in 0.. {
        let damaged = || CheckpointError::pages(group, format!("page {number}, piece {piece}"));
        let (found, value) = records.next().ok_or_else(damaged)??;
        let (sum, rest) = value.split_first_chunk::<4>().ok_or_else(damaged)?;
        let (last, bytes) = rest.split_first().ok_or_else(damaged)?;
        let expected = key(group, number, piece);
        if found != expected || *sum != crc(&expected, *last, bytes) {
            return Err(damaged());
        }
        whole.extend_from_slice(bytes);
        if *last == 1 {
            break;
        }
    }
    let unpacked = whole.split_first_chunk().and_then(|(length, rest)| {
        let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
        let (key, body) = rest.split_at_checked(length)?;
        Some(Page { key: key.to_vec(), body: body.to_vec() })
    });
    unpacked.ok_or_else(|| CheckpointError::pages(group, format!("page {number}")))
}

/// An error of the store.
#[derive(Debug, thiserror::Error)]
#[error("store: {0}")]
pub struct StoreError(io::Error);

impl StoreError {
    /// Wraps an I/O error of a store.
    pub(crate) fn new(error: io::Error) -> StoreError {
        StoreError(error)
    }

    /// Whether the disk is full.
    pub(crate) fn is_full(&self) -> bool {
        crate::fs::is_full(&self.0)
    }
}

/// Records that can be read.
pub(crate) trait Pages {
    /// The records from `first` to `last`, both included, in order.
    fn range<'a>(
        &'a self,
        first: &[u8],
        last: &[u8],
    ) -> Box<dyn Iterator<Item = Result<Record, StoreError>> + 'a>;
}

/// A store of records. It is written once in ascending order of keys, then closed, then read.
pub(crate) trait PageStore: Pages + Sized {
    /// Creates a store in a directory that has none.
    ///
    /// # Errors
    /// [`StoreError`].
    fn create(dir: &Path) -> Result<Self, StoreError>;

    /// Opens a store that was closed.
    ///
    /// # Errors
    /// [`StoreError`].
    fn open(dir: &Path) -> Result<Self, StoreError>;

    /// Adds a record. Its key must be higher than all existing keys.
    ///
    /// # Errors
    /// [`StoreError`]. The store is unusable after that.
    fn put(&mut self, record: Record) -> Result<(), StoreError>;

    /// Writes everything to the operating system and closes the files. The caller must sync them.
    ///
    /// # Errors
    /// [`StoreError`].
    fn close(self) -> Result<(), StoreError>;
}

/// Number of attempts to open a locked store. A store that was dropped in this process releases its lock a
/// moment later, on a thread of its own.
const LOCK_TRIES: u32 = 100;
/// Pause between these attempts.
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The default store, based on sled.
pub(crate) struct SledStore(sled::Db);

fn failed(error: sled::Error) -> StoreError {
    match error {
        sled::Error::Io(error) => StoreError(error),
        other => StoreError(io::Error::other(other)),
    }
}

fn caught<T>(what: impl FnOnce() -> sled::Result<T>) -> Result<T, StoreError> {
    match catch_unwind(AssertUnwindSafe(what)) {
        Ok(result) => result.map_err(failed),
        Err(panic) => Err(StoreError(io::Error::other(panic_text(panic.as_ref())))),
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "panicked".to_string())
}

impl SledStore {
    fn open_when_unlocked(dir: &Path) -> Result<SledStore, StoreError> {
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None)
            .use_compression(false)
            .mode(sled::Mode::HighThroughput);
        for _ in 0..LOCK_TRIES {
            match caught(|| config.open()) {
                // sled has no error kind for a locked directory.
                Err(StoreError(error)) if error.to_string().contains("could not acquire lock") => {
                    std::thread::sleep(LOCK_PAUSE);
                }
                opened => return opened.map(SledStore),
            }
        }
        caught(|| config.open()).map(SledStore)
    }
}

impl Pages for SledStore {
    fn range<'a>(
        &'a self,
        first: &[u8],
        last: &[u8],
    ) -> Box<dyn Iterator<Item = Result<Record, StoreError>> + 'a> {
        let mut records = self.0.range(first.to_vec()..=last.to_vec());
        let next = move || caught(|| records.next().transpose()).transpose();
        Box::new(
            std::iter::from_fn(next).map(|found| found.map(|(key, value)| (key.to_vec(), value.to_vec()))),
        )
    }
}

impl PageStore for SledStore {
    fn create(dir: &Path) -> Result<SledStore, StoreError> {
        SledStore::open(dir)
    }

    fn open(dir: &Path) -> Result<SledStore, StoreError> {
        let store = SledStore::open_when_unlocked(dir)?;
        // sled creates its files by the umask. Their directory is private even if their modes can't be changed.
        restrict_tree(dir).map_err(StoreError)?;
        Ok(store)
    }

    fn put(&mut self, (key, value): Record) -> Result<(), StoreError> {
        caught(|| self.0.insert(key, value)).map(drop)
    }

    fn close(self) -> Result<(), StoreError> {
        let flushed = caught(|| self.0.flush());
        let dropped = caught(|| {
            drop(self.0);
            Ok(())
        });
        flushed.and(dropped)
    }
}

/// Writes the file with the records.
pub(super) struct ChunkWriter {
    path: PathBuf,
    file: Box<dyn FsFile>,
    /// The last bytes, which don't fill a block of `GRAIN` bytes yet. They will be written at offset
    /// `written`.
    rest: Vec<u8>,
    written: u64,
    synced: u64,
    crc: u32,
}

impl ChunkWriter {
    pub(super) fn create(dir: &Path) -> Result<ChunkWriter, CheckpointError> {
        let path = dir.join(RECORDS);
        let file = RealFs.create(&path).map_err(CheckpointError::io(&path))?;
        Ok(ChunkWriter { path, file, rest: Vec::new(), written: 0, synced: 0, crc: 0 })
    }

    /// Adds a chunk of records in ascending order. Returns the entry for the store, or `None` if the chunk is
    /// empty.
    pub(super) fn put(&mut self, records: &[Record]) -> Result<Option<Record>, CheckpointError> {
        let Some((last, _)) = records.last() else { return Ok(None) };
        let offset = self.written + self.rest.len() as u64;
        let chunk = codec::encode(&records);
        self.crc = crc32c::crc32c_append(self.crc, &chunk);
        self.rest.extend_from_slice(&chunk);
        self.write(self.rest.len() / GRAIN * GRAIN)?;
        Ok(Some((last.clone(), place(offset, chunk.len() as u64).to_vec())))
    }

    fn write(&mut self, bytes: usize) -> Result<(), CheckpointError> {
        let written = self.file.write_at(&self.rest[..bytes], self.written);
        written.map_err(CheckpointError::io(&self.path))?;
        self.written += bytes as u64;
        self.rest.drain(..bytes);
        if self.file.gathers() && self.written - self.synced >= SYNC_BYTES {
            self.synced = self.written;
            self.file.sync_data().map_err(CheckpointError::io(&self.path))?;
        }
        Ok(())
    }

    /// Writes the remaining bytes and returns the checksum of the file. The file isn't synced yet.
    pub(super) fn finish(mut self) -> Result<FileSum, CheckpointError> {
        self.write(self.rest.len())?;
        Ok(FileSum { path: RECORDS.to_owned(), length: self.written, crc: self.crc })
    }
}

/// Encodes offset and length of a chunk for the store.
pub(super) fn place(offset: u64, length: u64) -> [u8; 16] {
    (u128::from(offset) << 64 | u128::from(length)).to_be_bytes()
}

/// Reads the records with the help of the store.
pub(super) struct ChunkReader<P> {
    store: P,
    // Not an `FsFile`, which would use direct I/O. With the page cache the kernel reads ahead while a chunk
    // is decoded.
    file: File,
    length: u64,
}

impl<P: PageStore> ChunkReader<P> {
    pub(super) fn open(dir: &Path) -> Result<ChunkReader<P>, CheckpointError> {
        ChunkReader::with_store(dir, P::open(dir)?)
    }

    pub(super) fn close(self) -> Result<(), StoreError> {
        self.store.close()
    }
}

impl<P: Pages> ChunkReader<P> {
    /// Reads the records with a store that is open.
    pub(super) fn with_store(dir: &Path, store: P) -> Result<ChunkReader<P>, CheckpointError> {
        let path = dir.join(RECORDS);
        let file = File::open(&path).map_err(CheckpointError::io(&path))?;
        let length = file.metadata().map_err(CheckpointError::io(&path))?.len();
        Ok(ChunkReader { store, file, length })
    }

    fn read(&self, place: &[u8]) -> Result<Vec<Record>, StoreError> {
        let malformed = || StoreError::new(io::Error::other("a chunk is missing at its recorded position"));
        let place = u128::from_be_bytes(place.try_into().map_err(|_| malformed())?);
        // The casts keep the lower 64 bits.
        let offset = (place >> 64) as u64;
        let length = place as u64;
        if offset.checked_add(length).is_none_or(|end| end > self.length) {
            return Err(malformed());
        }
        let mut bytes = vec![0; usize::try_from(length).map_err(|_| malformed())?];
        // Chunks are read in order, so the next ones are needed soon.
        system::read_ahead(&self.file, offset + length, AHEAD_BYTES);
        self.file.read_exact_at(&mut bytes, offset).map_err(StoreError::new)?;
        codec::decode(&bytes).map_err(|_| malformed())
    }
}

impl<P: Pages> Pages for ChunkReader<P> {
    fn range<'a>(
        &'a self,
        first: &[u8],
        last: &[u8],
    ) -> Box<dyn Iterator<Item = Result<Record, StoreError>> + 'a> {
        let first = first.to_vec();
        let last = last.to_vec();
        // The store contains each chunk under its last key.
        let chunks = self.store.range(&first, &[u8::MAX; 32]).map(|found| self.read(&found?.1));
        let records = chunks.flat_map(|chunk| match chunk {
            Ok(records) => records.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        });
        let is_before = move |record: &Result<Record, _>| record.as_ref().is_ok_and(|(key, _)| *key < first);
        let is_beyond = move |record: &Result<Record, _>| record.as_ref().is_ok_and(|(key, _)| *key > last);
        Box::new(records.skip_while(is_before).take_while(move |record| !is_beyond(record)))
    }
}
