//! Writes the directory of one checkpoint, and verifies its files. The write rate is limited, because the log
//! shares the disk and must never wait for a large write.

use std::fs::{DirBuilder, File};
use std::io::Read;
use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{io, mem, slice, thread};

use paxos::rsm::concerns::Snapshots;

use super::store::{ChunkWriter, PageStore, Pages, Record, StoreError, records_of};
use super::{CheckpointError, Current, FileSum, GroupMeta, GroupState};
use crate::fs::DIR_MODE;

/// Records are written, and files are read, in pieces of this size, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of times that the store is opened until this changes none of its files. Two or three times
/// are usually enough.
const SETTLE_ROUNDS: usize = 10;

/// A checkpoint that is being written.
pub(super) struct Writer<P: PageStore> {
    dir: PathBuf,
    records: ChunkWriter,
    /// Contains the location of each chunk of records.
    store: P,
    /// Checksum of all entries of the store.
    sum: u64,
    chunk: Vec<Record>,
    chunk_bytes: usize,
    groups: Vec<GroupMeta>,
    page_bytes: u64,
    started: Instant,
    bytes_per_s: u64,
}

impl<P: PageStore> Writer<P> {
    /// Starts a checkpoint in a directory that must not exist yet.
    pub(super) fn create(dir: &Path, bytes_per_s: u64) -> Result<Writer<P>, CheckpointError> {
        DirBuilder::new().mode(DIR_MODE).create(dir).map_err(CheckpointError::io(dir))?;
        Ok(Writer {
            dir: dir.to_owned(),
            records: ChunkWriter::create(dir)?,
            store: P::create(dir)?,
            sum: 0,
            chunk: Vec::new(),
            chunk_bytes: 0,
            groups: Vec::new(),
            page_bytes: 0,
            started: Instant::now(),
            bytes_per_s,
        })
    }

    /// Writes the pages of a group.
    pub(super) fn write_group<S: Snapshots>(&mut self, state: GroupState<S>) -> Result<(), CheckpointError> {
        let GroupState { group, generation, applied_end, state } = state;
        let state_hash = state.state_hash();
        let mut pages = 0;
        let mut outcome = Ok(());
        state.into_pages(&mut |page| {
            outcome = records_of(group, pages, &page).into_iter().try_for_each(|record| self.put(record));
            pages += 1;
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        self.groups.push(GroupMeta { group, generation, applied_end, state_hash, pages });
        outcome
    }

    fn put(&mut self, record: Record) -> Result<(), CheckpointError> {
        let bytes = record.0.len() + record.1.len();
        self.chunk.push(record);
        self.chunk_bytes += bytes;
        self.page_bytes += bytes as u64;
        if self.chunk_bytes >= CHUNK_BYTES {
            self.put_chunk()?;
            let due = Duration::from_secs_f64(self.page_bytes as f64 / self.bytes_per_s.max(1) as f64);
            thread::sleep(due.saturating_sub(self.started.elapsed()));
        }
        Ok(())
    }

    fn put_chunk(&mut self) -> Result<(), CheckpointError> {
        self.chunk_bytes = 0;
        if let Some(entry) = self.records.put(&mem::take(&mut self.chunk))? {
            self.sum = sum_with(self.sum, &entry);
            self.store.put(entry)?;
        }
        Ok(())
    }

    /// Closes the store and makes all files durable. Returns the contents of `CURRENT` for this checkpoint.
    pub(super) fn finish(mut self, number: u64) -> Result<Current, CheckpointError> {
        self.put_chunk()?;
        let records = self.records.finish()?;
        self.store.close()?;
        let files = settle::<P>(&self.dir, self.sum, &records)?;
        sync_all(&self.dir)?;
        Ok(Current { number, groups: self.groups, files })
    }
}

/// Opens, reads and closes the store until this changes none of its files any more, so that their checksums
/// stay valid. Verifies by checksum that the store returns what was put into it. Returns the checksums of all
/// files. The one of the records file is already known.
fn settle<P: PageStore>(dir: &Path, sum: u64, records: &FileSum) -> Result<Vec<FileSum>, CheckpointError> {
    let mut sums = file_sums(dir, slice::from_ref(records))?;
    for _ in 0..SETTLE_ROUNDS {
        let store = P::open(dir)?;
        let found = sum_of(&store);
        store.close()?;
        if found? != sum {
            return Err(
                StoreError::new(io::Error::other("it returns different data than was written")).into()
            );
        }
        let before = mem::replace(&mut sums, file_sums(dir, slice::from_ref(records))?);
        if sums == before {
            return Ok(sums);
        }
    }
    Err(StoreError::new(io::Error::other("its files change each time it is opened")).into())
}

/// The checksum of all records of a store.
fn sum_of(store: &impl Pages) -> Result<u64, StoreError> {
    store.range(&[], &[u8::MAX; 32]).try_fold(0, |sum, record| Ok(sum_with(sum, &record?)))
}

/// Adds an entry to the checksum. The order of the entries doesn't matter.
fn sum_with(sum: u64, (key, value): &Record) -> u64 {
    sum.wrapping_add(crc32c::crc32c_append(crc32c::crc32c(key), value).into())
}

/// Returns the checksums of all files below a directory, sorted by path. Files in `known` aren't read.
pub(super) fn file_sums(dir: &Path, known: &[FileSum]) -> Result<Vec<FileSum>, CheckpointError> {
    let mut sums = known.to_vec();
    walk(dir, &mut |path| {
        let name = path.strip_prefix(dir).unwrap_or(path).to_string_lossy().into_owned();
        if !path.is_dir() && known.iter().all(|file| file.path != name) {
            let (length, crc) = sum_of_file(path)?;
            sums.push(FileSum { path: name, length, crc });
        }
        Ok(())
    })?;
    sums.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(sums)
}

/// Compares the files below a directory with the expected checksums. Files in `known` aren't read.
pub(super) fn verify(dir: &Path, expected: &[FileSum], known: &[FileSum]) -> Result<(), CheckpointError> {
    if !dir.is_dir() {
        return Err(CheckpointError::Corrupt(dir.to_owned()));
    }
    let found = &file_sums(dir, known)?;
    let differs =
        |a: &[FileSum], b: &[FileSum]| a.iter().find(|file| !b.contains(file)).map(|f| f.path.clone());
    match differs(expected, found).or_else(|| differs(found, expected)) {
        Some(path) => Err(CheckpointError::Corrupt(dir.join(path))),
        None => Ok(()),
    }
}

/// Syncs all files and directories below a directory, and the directory itself.
pub(super) fn sync_all(dir: &Path) -> Result<(), CheckpointError> {
    walk(dir, &mut |path| {
        File::open(path).and_then(|file| file.sync_all()).map_err(CheckpointError::io(path))
    })?;
    sync_directory(dir)
}

/// Makes the file names in a directory durable.
pub(super) fn sync_directory(dir: &Path) -> Result<(), CheckpointError> {
    File::open(dir).and_then(|file| file.sync_all()).map_err(CheckpointError::io(dir))
}

/// Visits everything below a directory. The contents of a directory are visited before the directory itself.
fn walk(
    dir: &Path,
    visit: &mut dyn FnMut(&Path) -> Result<(), CheckpointError>,
) -> Result<(), CheckpointError> {
    for entry in std::fs::read_dir(dir).map_err(CheckpointError::io(dir))? {
        let path = entry.map_err(CheckpointError::io(dir))?.path();
        if path.is_dir() {
            walk(&path, visit)?;
        }
        visit(&path)?;
    }
    Ok(())
}

fn sum_of_file(path: &Path) -> Result<(u64, u32), CheckpointError> {
    let mut file = File::open(path).map_err(CheckpointError::io(path))?;
    let mut piece = vec![0; CHUNK_BYTES];
    let mut length = 0;
    let mut crc = 0;
    loop {
        match file.read(&mut piece).map_err(CheckpointError::io(path))? {
            0 => return Ok((length, crc)),
            read => {
                length += read as u64;
                crc = crc32c::crc32c_append(crc, &piece[..read]);
            }
        }
    }
}
