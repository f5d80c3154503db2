//! Reads a checkpoint without changing its directory.
//!
//! sled may write to its files when it opens them, so it isn't used here. It only stores where each chunk of
//! records is, and the file of the records contains the chunks one after the other.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use paxos::codec;
use paxos::ids::Slot;
use paxos::rsm::state_machine::StateMachine;

use super::flat::Records;
use super::store::{ChunkReader, RECORDS, place};
use super::{CheckpointError, Current, directory, load_group, read_current};
use crate::fs::read_only::ReadOnlyFs;
use crate::record::GroupInstance;

/// Maximum length of a chunk, in bytes. Chunks are written when they reach 256 KiB.
const CHUNK_BYTES_MAX: usize = 1 << 20;
/// The file is read in pieces of this size, in bytes.
const PIECE_BYTES: usize = 4 * CHUNK_BYTES_MAX;

/// The current checkpoint of a stopped node.
pub(crate) struct StoredCheckpoint {
    dir: PathBuf,
    current: Current,
    /// Set when the first group is loaded.
    records: Option<ChunkReader<Records>>,
}

impl StoredCheckpoint {
    /// Opens the checkpoint. Returns `None` if there is none.
    pub(crate) fn open(data_dir: &Path) -> Result<Option<StoredCheckpoint>, CheckpointError> {
        let current = read_current(&ReadOnlyFs, data_dir)?;
        Ok(current.map(|current| StoredCheckpoint {
            dir: directory(data_dir, current.number),
            current,
            records: None,
        }))
    }

    /// The groups in the checkpoint, and where their states end.
    pub(crate) fn ends(&self) -> impl Iterator<Item = (GroupInstance, Slot)> + '_ {
        self.current.groups.iter().map(|meta| ((meta.group, meta.generation), meta.applied_end))
    }

    /// Loads the state of one group into a new state machine.
    pub(crate) fn load<S: StateMachine>(
        &mut self,
        instance: GroupInstance,
        fresh: S,
    ) -> Result<S, CheckpointError> {
        let meta = self.current.groups.iter().find(|meta| (meta.group, meta.generation) == instance);
        let meta = meta.ok_or_else(|| CheckpointError::pages(instance.0, "it isn't in the checkpoint"))?;
        let records = match &mut self.records {
            Some(records) => records,
            none => none.insert(ChunkReader::with_store(&self.dir, find_chunks(&self.dir, &self.current)?)?),
        };
        Ok(load_group(records, meta, fresh)?.state)
    }
}

/// Reads the whole file of the records, checks its checksum, and returns what sled stores: the location of
/// each chunk, by its last key.
fn find_chunks(dir: &Path, current: &Current) -> Result<Records, CheckpointError> {
    let path = dir.join(RECORDS);
    let corrupt = || CheckpointError::Corrupt(path.clone());
    let expected = current.files.iter().find(|file| file.path == RECORDS).ok_or_else(corrupt)?;
    let mut file = File::open(&path).map_err(CheckpointError::io(&path))?;
    let mut chunks = BTreeMap::new();
    let mut crc = 0;
    let mut offset = 0;
    let mut piece = Vec::new();
    let mut used = 0;
    loop {
        if piece.len() - used < CHUNK_BYTES_MAX {
            piece.drain(..used);
            used = 0;
            let held = piece.len();
            let more = (&mut file).take((PIECE_BYTES - held) as u64).read_to_end(&mut piece);
            more.map_err(CheckpointError::io(&path))?;
            crc = crc32c::crc32c_append(crc, &piece[held..]);
        }
        if used == piece.len() {
            break;
        }
        let next = codec::decode_next::<Vec<(&[u8], &[u8])>>(&piece[used..]);
        let (records, length) = next.map_err(|_| corrupt())?;
        let (last, _) = records.last().ok_or_else(corrupt)?;
        chunks.insert(last.to_vec(), place(offset, length as u64).to_vec());
        used += length;
        offset += length as u64;
    }
    if (offset, crc) == (expected.length, expected.crc) { Ok(Records(chunks)) } else { Err(corrupt()) }
}
