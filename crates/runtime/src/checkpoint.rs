//! Writes and loads checkpoints. A checkpoint contains the state of all groups of a node, so the log records
//! that it covers can be deleted (P6).
//!
//! Each checkpoint is a new directory `checkpoint-<number>`. A directory that isn't named in the file
//! `CURRENT` is incomplete. It is never read, and the next start deletes it. A checkpoint is written in this
//! order:
//!
//! 1. Write all pages and close the store.
//! 2. Open and close the store until this changes none of its files any more.
//! 3. Compute the checksums of all files, and sync the files and all directories.
//! 4. Replace `CURRENT`, which contains the checksums and, for each group, its generation, `applied_end`,
//!    state hash and page count. Sync the data directory.
//! 5. Delete the old directory.
//!
//! Only then may the log be trimmed. The checksums of the store's files are verified before the store opens
//! them, and the records have their own checksums. So damage is always reported as an error.

pub(crate) mod flat;
pub(crate) mod read_only;
mod store;
mod writer;

use std::io;
use std::path::{Path, PathBuf};

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::ids::{Generation, GroupId, Slot};
use paxos::rsm::concerns::Snapshots;
use paxos::rsm::state_machine::{Page, RestoreError, StateMachine};

pub(crate) use self::store::SledStore;
use self::store::{ChunkReader, PageStore, Pages, RECORDS, StoreError};
use self::writer::{Writer, sync_directory, verify};
use crate::file_format::{FileFormat, SealError};
use crate::fs::{self, Fs, RealFs};

/// Name of the file that names the current checkpoint.
pub(crate) const CURRENT: &str = "CURRENT";
const SEAL: FileFormat = FileFormat { name: CURRENT, magic: *b"synod-cp", version: 2 };

/// The state of one group, up to a slot.
#[derive(Clone, Debug)]
pub(crate) struct GroupState<S> {
    pub(crate) group: GroupId,
    pub(crate) generation: Generation,
    /// The state includes all slots below this one.
    pub(crate) applied_end: Slot,
    /// A clone of the state.
    pub(crate) state: S,
}

/// Reasons why a checkpoint can't be written or read.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The disk is full. The new checkpoint was abandoned, and the previous one is still valid.
    #[error("checkpoint abandoned: the disk is full")]
    DiskFull,
    /// `CURRENT` can't be read or replaced, or is corrupt.
    #[error("checkpoint: {0}")]
    Current(SealError),
    /// A file listed in `CURRENT` is missing or corrupt.
    #[error("checkpoint is corrupt: {0}")]
    Corrupt(PathBuf),
    /// The pages of a group are corrupt.
    #[error("checkpoint of group {group} is corrupt: {reason}")]
    Pages {
        /// The group.
        group: GroupId,
        /// The damage in the pages.
        reason: String,
    },
    /// The store failed.
    #[error("checkpoint: {0}")]
    Store(StoreError),
    /// The operating system returned an error.
    #[error("checkpoint: {path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
}

impl From<SealError> for CheckpointError {
    fn from(error: SealError) -> CheckpointError {
        match error {
            SealError::Io { error, .. } if fs::is_full(&error) => CheckpointError::DiskFull,
            error => CheckpointError::Current(error),
        }
    }
}

impl CheckpointError {
    fn io(path: &Path) -> impl Fn(io::Error) -> CheckpointError {
        move |error| {
            if fs::is_full(&error) {
                CheckpointError::DiskFull
            } else {
                CheckpointError::Io { path: path.to_owned(), error }
            }
        }
    }

    fn pages(group: GroupId, reason: impl Into<String>) -> CheckpointError {
        CheckpointError::Pages { group, reason: reason.into() }
    }
}

impl From<StoreError> for CheckpointError {
    fn from(error: StoreError) -> CheckpointError {
        if error.is_full() { CheckpointError::DiskFull } else { CheckpointError::Store(error) }
    }
}

/// The body of `CURRENT`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Current {
    number: u64,
    groups: Vec<GroupMeta>,
    files: Vec<FileSum>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct GroupMeta {
    group: GroupId,
    generation: Generation,
    applied_end: Slot,
    state_hash: u128,
    pages: u64,
}

/// Length and checksum of a file.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct FileSum {
    /// Path relative to the checkpoint's directory.
    path: String,
    /// Length in bytes.
    length: u64,
    /// CRC-32C of the contents.
    crc: u32,
}

impl Current {
    /// Size of the checkpoint's files, in bytes.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.length).sum()
    }
}

/// Writes a checkpoint of all groups of a node, at no more than `bytes_per_s` of pages on average, and
/// deletes the previous one. This takes long, so call it on its own thread. The data directory must be
/// locked, and only one checkpoint may be written at a time.
///
/// After an error the incomplete checkpoint is deleted, and the previous one is still valid. There is one
/// exception: if `CURRENT` was replaced and only deleting the old directory failed, the new checkpoint is
/// valid, and the next start deletes the old one.
pub(crate) fn write<P: PageStore, S: Snapshots>(
    data_dir: &Path,
    states: Vec<GroupState<S>>,
    bytes_per_s: u64,
) -> Result<Current, CheckpointError> {
    let current = read_current(&RealFs, data_dir)?;
    remove_others(data_dir, current.as_ref())?;
    let number = current.map_or(0, |current| current.number) + 1;
    let written = write_new::<P, S>(data_dir, number, states, bytes_per_s);
    match &written {
        Err(_) => give_up(data_dir, number),
        Ok(current) => remove_others(data_dir, Some(current))?,
    }
    written
}

/// Deletes the files of a checkpoint that failed, unless `CURRENT` names it: an error is also possible after
/// the rename.
fn give_up(data_dir: &Path, number: u64) {
    if let Ok(current) = read_current(&RealFs, data_dir)
        && current.is_none_or(|current| current.number != number)
    {
        // If this fails, the next start tries again.
        drop(std::fs::remove_dir_all(directory(data_dir, number)));
    }
}

fn write_new<P: PageStore, S: Snapshots>(
    data_dir: &Path,
    number: u64,
    mut states: Vec<GroupState<S>>,
    bytes_per_s: u64,
) -> Result<Current, CheckpointError> {
    // Sorted like the keys of the store.
    states.sort_by_key(|state| state.group);
    let mut writer = Writer::<P>::create(&directory(data_dir, number), bytes_per_s)?;
    for state in states {
        writer.write_group(state)?;
    }
    // Until `publish` replaces `CURRENT`, a crash leaves the old checkpoint in force (P6).
    let current = writer.finish(number)?;
    publish(data_dir, &current)?;
    Ok(current)
}

/// Makes a new directory the current checkpoint by naming it in `CURRENT`.
fn publish(data_dir: &Path, current: &Current) -> Result<(), CheckpointError> {
    // The name of the new directory must be durable before `CURRENT` refers to it.
    sync_directory(data_dir)?;
    SEAL.replace(&RealFs, data_dir, &codec::encode(current))?;
    Ok(())
}

/// Loads the states of the checkpoint, and deletes directories that aren't part of it. `fresh` returns the
/// empty state for a generation of a group, or `None` if this node has no replica of that generation. Such a
/// group is skipped. Fails if there is a checkpoint but it is damaged or can't be read.
pub(crate) fn load<P: PageStore, S: StateMachine>(
    data_dir: &Path,
    fresh: impl Fn(GroupId, Generation) -> Option<S>,
) -> Result<Vec<GroupState<S>>, CheckpointError> {
    let current = read_current(&RealFs, data_dir)?;
    remove_others(data_dir, current.as_ref())?;
    let Some(current) = current else { return Ok(Vec::new()) };
    let dir = directory(data_dir, current.number);
    // The records have their own checksums and the state has a hash, so the file of the records needs to be
    // read only once.
    let records: Vec<_> = current.files.iter().filter(|file| file.path == RECORDS).cloned().collect();
    verify(&dir, &current.files, &records)?;
    let states = load_records::<P, S>(&dir, &current, fresh);
    if states.is_err() {
        // If a file is damaged, report that file.
        verify(&dir, &current.files, &[])?;
    }
    states
}

fn load_records<P: PageStore, S: StateMachine>(
    dir: &Path,
    current: &Current,
    fresh: impl Fn(GroupId, Generation) -> Option<S>,
) -> Result<Vec<GroupState<S>>, CheckpointError> {
    let records = ChunkReader::<P>::open(dir)?;
    let states = load_groups(&records, current, fresh);
    records.close()?;
    states
}

fn load_groups<S: StateMachine>(
    pages: &impl Pages,
    current: &Current,
    fresh: impl Fn(GroupId, Generation) -> Option<S>,
) -> Result<Vec<GroupState<S>>, CheckpointError> {
    let wanted = current.groups.iter().filter_map(|meta| Some((meta, fresh(meta.group, meta.generation)?)));
    wanted.map(|(meta, fresh)| load_group(pages, meta, fresh)).collect()
}

fn load_group<P: Pages, S: StateMachine>(
    store: &P,
    meta: &GroupMeta,
    fresh: S,
) -> Result<GroupState<S>, CheckpointError> {
    let mut failed = None;
    let mut count = 0;
    let mut pages = store::pages(store, meta.group)
        .inspect(|_| count += 1)
        .map_while(|page: Result<Page, CheckpointError>| page.map_err(|error| failed = Some(error)).ok());
    let restored = fresh.restore(&mut pages);
    drop(pages);
    if let Some(error) = failed {
        return Err(error);
    }
    let state = restored.map_err(|RestoreError(reason)| CheckpointError::pages(meta.group, reason))?;
    if count != meta.pages || state.state_hash() != meta.state_hash {
        return Err(CheckpointError::pages(meta.group, "the state differs from the one that was written"));
    }
    let GroupMeta { group, generation, applied_end, .. } = *meta;
    Ok(GroupState { group, generation, applied_end, state })
}

fn read_current(fs: &dyn Fs, data_dir: &Path) -> Result<Option<Current>, CheckpointError> {
    Ok(SEAL.load(fs, data_dir)?)
}

/// Size of the files of the current checkpoint, in bytes. 0 if there is none.
pub(crate) fn disk_bytes(fs: &dyn Fs, data_dir: &Path) -> u64 {
    read_current(fs, data_dir).ok().flatten().map_or(0, |current| current.disk_bytes())
}

pub(crate) const PREFIX: &str = "checkpoint-";

fn directory(data_dir: &Path, number: u64) -> PathBuf {
    data_dir.join(format!("{PREFIX}{number}"))
}

/// Deletes all checkpoint directories except the current one.
fn remove_others(data_dir: &Path, current: Option<&Current>) -> Result<(), CheckpointError> {
    let keep = current.map(|current| directory(data_dir, current.number));
    for entry in std::fs::read_dir(data_dir).map_err(CheckpointError::io(data_dir))? {
        let path = entry.map_err(CheckpointError::io(data_dir))?.path();
        let is_checkpoint = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
        if is_checkpoint && Some(&path) != keep.as_ref() {
            std::fs::remove_dir_all(&path).map_err(CheckpointError::io(&path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod hostile;
#[cfg(test)]
pub(crate) mod tests;
