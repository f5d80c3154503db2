//! An in-memory disk for tests and the simulator. It gives only the guarantees of a real disk.
//!
//! Synced data survives [`SimFs::crash`], with one exception: an unsynced write to a part of a physical
//! sector can destroy synced data in the same sector. A seeded random number generator decides which unsynced
//! sectors and names survive, each independently of the others. So torn writes, reordered sectors, lost
//! renames and files of the wrong length all occur.
//!
//! Faults are set in advance: the nth sync fails, the power fails at the nth operation, the disk is full, a
//! bit flips, syncs block. The same seed and calls produce the same disk. Clones share one disk,
//! [`SimFs::fork`] copies it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::io::Errno;

use super::{Fs, FsFile, FsLock, PHYSICAL_SECTOR_BYTES, SECTOR_BYTES, Space};

/// Probability that a crash destroys a physical sector that was being changed in part.
const RUIN: f64 = 0.25;

/// The simulated disk, as used by one run of a machine. After [`SimFs::crash`] all calls on this value fail,
/// and the next run uses the returned value.
#[derive(Clone)]
pub struct SimFs {
    shared: Arc<Shared>,
    life: u64,
}

struct Shared {
    disk: Mutex<Disk>,
    syncs_released: Condvar,
}

/// The effect of a crash on unsynced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Each unsynced sector and name may or may not survive, depending on the seed. Sometimes nearly all
    /// survive, sometimes nearly none. A physical sector that was being changed in part may be destroyed as a
    /// whole.
    Random,
    /// No unsynced data survives.
    All,
    /// Nothing is lost yet, as when only the process dies. Unsynced data stays unsynced.
    Nothing,
}

struct SimFile {
    fs: SimFs,
    file: u64,
}

struct SimLock {
    fs: SimFs,
    path: PathBuf,
}

impl SimFs {
    /// An empty disk. The same seed and calls produce the same disk.
    pub fn new(seed: u64) -> SimFs {
        SimFs::from_disk(Disk::new(seed))
    }

    fn from_disk(disk: Disk) -> SimFs {
        let life = disk.life;
        SimFs { shared: Arc::new(Shared { disk: Mutex::new(disk), syncs_released: Condvar::new() }), life }
    }

    /// Copies the disk in its current state, with its unsynced data, and gives the copy another seed. Handles
    /// and locks stay with the original.
    #[must_use]
    pub fn fork(&self, seed: u64) -> SimFs {
        let mut disk = self.shared.disk.lock().clone();
        disk.fork(seed);
        SimFs::from_disk(disk)
    }

    /// Simulates a power failure and a restart. Unsynced data is lost according to `loss`, and locks are
    /// released. This value and the files opened through it fail from then on. Pending faults are cleared,
    /// except the capacity.
    #[must_use]
    pub fn crash(&self, loss: Loss) -> SimFs {
        let mut disk = self.shared.disk.lock();
        disk.crash(loss);
        self.shared.syncs_released.notify_all();
        SimFs { shared: Arc::clone(&self.shared), life: disk.life }
    }

    /// The power fails at the nth operation from now on that changes the disk (1 is the next one). This
    /// operation and all later ones fail until [`SimFs::crash`]. The data of a write that fails in this way
    /// may or may not have reached the disk.
    pub fn power_off_at(&self, nth: u64) {
        let mut disk = self.shared.disk.lock();
        disk.faults.power_off_at = Some(disk.operations + nth);
    }

    /// Whether the power has failed.
    pub fn is_off(&self) -> bool {
        self.shared.disk.lock().faults.off
    }

    /// Number of operations so far that changed the disk: writes, syncs, and changes of names.
    pub fn operations(&self) -> u64 {
        self.shared.disk.lock().operations
    }

    /// Number of writes so far that covered a physical sector only in part, so that a power failure could
    /// destroy the rest of it.
    pub fn writes_in_part(&self) -> u64 {
        self.shared.disk.lock().files.values().map(|file| file.writes_in_part).sum()
    }

    /// Number of bytes that were written since the last call.
    pub fn take_written_bytes(&self) -> u64 {
        std::mem::take(&mut self.shared.disk.lock().written_bytes)
    }

    /// Number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.shared.disk.lock().syncs
    }

    /// The nth sync of a file from now on (1 is the next one) fails once with EIO. Its data can still be read
    /// until a crash, which may lose it. Later syncs don't cover this data. Real kernels behave like this,
    /// because they mark the pages as clean after the failure.
    pub fn fail_sync(&self, nth: u64) {
        let mut disk = self.shared.disk.lock();
        disk.faults.sync_fails_at = Some(disk.syncs + nth);
    }

    /// Cancels the fault set with [`SimFs::fail_sync`].
    pub fn spare_sync(&self) {
        self.shared.disk.lock().faults.sync_fails_at = None;
    }

    /// Limits the total size of all files, `None` removes the limit. Existing files above the limit are kept.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.shared.disk.lock().capacity_bytes = bytes;
    }

    /// The next `count` writes fail because the disk is full, even if they only overwrite data, as on a full
    /// copy-on-write file system. A part of the bytes may have been written.
    pub fn refuse_writes(&self, count: u64) {
        self.shared.disk.lock().faults.writes_refused = count;
    }

    /// Total size of all files, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.shared.disk.lock().used_bytes()
    }

    /// The next `count` calls that need a file handle (open, create, sync of a directory) fail with EMFILE.
    pub fn refuse_handles(&self, count: u64) {
        self.shared.disk.lock().faults.handles_refused = count;
    }

    /// While `held` is true, syncs of files block. [`SimFs::crash`] ends this, too.
    pub fn hold_syncs(&self, held: bool) {
        self.shared.disk.lock().faults.syncs_held = held;
        self.shared.syncs_released.notify_all();
    }

    /// Number of syncs that are blocked now, see [`SimFs::hold_syncs`].
    pub fn syncs_blocked(&self) -> usize {
        self.shared.disk.lock().syncs_blocked
    }

    /// Flips bit `bit` of the byte at `offset`, durably.
    ///
    /// # Panics
    /// If there is no such file or byte.
    pub fn flip_bit(&self, path: &Path, offset: usize, bit: u32) {
        self.edit(path, |bytes| bytes[offset] ^= 1 << bit);
    }

    /// The current contents of the file.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn contents(&self, path: &Path) -> Vec<u8> {
        let disk = self.shared.disk.lock();
        disk.files[&disk.names[path]].bytes.clone()
    }

    /// Changes a file durably, without using a file handle.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn edit(&self, path: &Path, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut disk = self.shared.disk.lock();
        let id = disk.names[path];
        let file = disk.files.entry(id).or_default();
        edit(&mut file.bytes);
        file.touch(0, file.bytes.len());
        file.sync();
    }

    /// Creates, replaces or removes (`None`) a file durably, without using a file handle.
    pub fn put(&self, path: &Path, contents: Option<Vec<u8>>) {
        let mut disk = self.shared.disk.lock();
        let id = contents.map(|bytes| disk.add_file(bytes));
        disk.set_name(path, id);
        disk.sync_names(path.parent().unwrap_or(Path::new("")));
    }

    /// Paths of all files, sorted.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.shared.disk.lock().names.keys().cloned().collect()
    }

    /// Runs an operation that changes the disk, unless the power is off or fails during it.
    fn change<T>(&self, change: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut disk = self.shared.disk.lock();
        let goes_off = disk.begin(self.life)?;
        let done = change(&mut disk)?;
        if goes_off { Err(power_off()) } else { Ok(done) }
    }

    /// The disk, for an operation that doesn't change it.
    fn look(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let disk = self.shared.disk.lock();
        if disk.faults.off || disk.life != self.life { Err(power_off()) } else { Ok(disk) }
    }

    fn handle(&self, file: u64) -> Box<dyn FsFile> {
        Box::new(SimFile { fs: self.clone(), file })
    }
}

impl FsFile for SimFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let disk = self.fs.look()?;
        let found = &disk.files[&self.file].bytes;
        let start = usize::try_from(offset).map_or(found.len(), |at| at.min(found.len()));
        let read = bytes.len().min(found.len() - start);
        bytes[..read].copy_from_slice(&found[start..start + read]);
        Ok(read)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.fs.change(|disk| {
            let start = usize::try_from(offset).map_err(io::Error::other)?;
            let end = start + bytes.len();
            disk.grow(self.file, end)?;
            let is_refused = disk.faults.writes_refused > 0;
            disk.faults.writes_refused = disk.faults.writes_refused.saturating_sub(1);
            // Half of the bytes are written.
            let end = if is_refused {
                start + bytes.len() / 2 / PHYSICAL_SECTOR_BYTES * PHYSICAL_SECTOR_BYTES
            } else {
                end
            };
            let bytes = &bytes[..end - start];
            disk.written_bytes += bytes.len() as u64;
            let file = disk.files.entry(self.file).or_default();
            file.bytes[start..end].copy_from_slice(bytes);
            file.touch(start, end);
            if is_refused { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
        })
    }

    fn preallocate(&self, length: u64) -> io::Result<()> {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        self.fs.change(|disk| disk.grow(self.file, length))?;
        self.sync_data()
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        self.fs.change(|disk| {
            let file = disk.files.entry(self.file).or_default();
            file.cut |= length < file.bytes.len();
            file.bytes.truncate(length);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut disk = self.fs.shared.disk.lock();
        disk.syncs_blocked += 1;
        while disk.faults.syncs_held && disk.life == self.fs.life {
            self.fs.shared.syncs_released.wait(&mut disk);
        }
        disk.syncs_blocked -= 1;
        if disk.begin(self.fs.life)? {
            return Err(power_off());
        }
        disk.syncs += 1;
        if disk.faults.sync_fails_at == Some(disk.syncs) {
            disk.files.entry(self.file).or_default().fail_sync();
            return Err(io::Error::other("injected EIO"));
        }
        disk.files.entry(self.file).or_default().sync();
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.fs.look()?.files[&self.file].bytes.len() as u64)
    }
}

impl FsLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut disk = self.fs.shared.disk.lock();
        if disk.life == self.fs.life {
            disk.locks.remove(&self.path);
        }
    }
}

impl Fs for SimFs {
    /// Does nothing: every directory exists.
    fn create_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let file = self.change(|disk| {
            disk.take_handle()?;
            if disk.names.contains_key(path) {
                return Err(ErrorKind::AlreadyExists.into());
            }
            let id = disk.add_file(Vec::new());
            disk.set_name(path, Some(id));
            Ok(id)
        })?;
        Ok(self.handle(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let mut disk = self.look()?;
        disk.take_handle()?;
        match disk.names.get(path) {
            Some(id) => Ok(self.handle(*id)),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|disk| {
            let id = disk.names.get(from).copied().ok_or(ErrorKind::NotFound)?;
            disk.set_names(vec![(from.to_owned(), None), (to.to_owned(), Some(id))]);
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change(|disk| {
            if !disk.names.contains_key(path) {
                return Err(ErrorKind::NotFound.into());
            }
            disk.set_name(path, None);
            Ok(())
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let disk = self.look()?;
        let here = disk.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(here.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned())).collect())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.shared.disk.lock();
        if disk.begin(self.life)? {
            return Err(power_off());
        }
        disk.take_handle()?;
        disk.sync_names(dir);
        Ok(())
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let disk = self.look()?;
        Ok(disk.capacity_bytes.map_or(Space::UNLIMITED, |total_bytes| Space {
            free_bytes: total_bytes.saturating_sub(disk.used_bytes()),
            total_bytes,
        }))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>> {
        if !self.look()?.locks.insert(path.to_owned()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { fs: self.clone(), path: path.to_owned() }))
    }
}

/// The contents of the disk. Every file has its current contents, its synced contents, and the set of sectors
/// that differ. The same holds for names. A crash keeps or discards each pending change, independently of the
/// others. A physical sector that a pending write covers only in part may be destroyed as a whole, including
/// its synced data.
#[derive(Clone)]
struct Disk {
    rng: SmallRng,
    files: BTreeMap<u64, FileData>,
    next_file: u64,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    /// Changes of names since the last sync of their directory. Each entry is applied as a whole or not at
    /// all.
    pending_names: Vec<Vec<(PathBuf, Option<u64>)>>,
    locks: BTreeSet<PathBuf>,
    /// Number of the current run. Handles of earlier runs fail.
    life: u64,
    operations: u64,
    syncs: u64,
    written_bytes: u64,
    capacity_bytes: Option<u64>,
    faults: Faults,
    syncs_blocked: usize,
}

/// The faults that a crash ends.
#[derive(Clone, Default)]
struct Faults {
    power_off_at: Option<u64>,
    off: bool,
    sync_fails_at: Option<u64>,
    handles_refused: u64,
    writes_refused: u64,
    syncs_held: bool,
}

#[derive(Clone, Default)]
struct FileData {
    bytes: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors that may differ from `durable`.
    dirty: BTreeSet<usize>,
    /// Sectors that may differ from `durable` and aren't covered by later syncs, because a sync failed. They
    /// must be written again.
    forgotten: BTreeSet<usize>,
    /// Physical sectors that a write since the last sync covered only in part.
    changed_in_part: BTreeSet<usize>,
    /// Number of such writes so far.
    writes_in_part: u64,
    /// Whether the file was truncated since the last sync.
    cut: bool,
}

fn power_off() -> io::Error {
    io::Error::other("the power is off")
}

impl Disk {
    /// An empty disk.
    fn new(seed: u64) -> Disk {
        Disk {
            rng: SmallRng::seed_from_u64(seed),
            files: BTreeMap::new(),
            next_file: 0,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending_names: Vec::new(),
            locks: BTreeSet::new(),
            life: 0,
            operations: 0,
            syncs: 0,
            written_bytes: 0,
            capacity_bytes: None,
            faults: Faults::default(),
            syncs_blocked: 0,
        }
    }

    /// Starts another run on a copy.
    fn fork(&mut self, seed: u64) {
        self.rng = SmallRng::seed_from_u64(seed);
        self.life += 1;
        self.locks.clear();
        self.faults.syncs_held = false;
        self.syncs_blocked = 0;
    }

    /// Counts an operation by a handle of run `life`. Returns true if the power fails during this operation.
    fn begin(&mut self, life: u64) -> io::Result<bool> {
        if self.faults.off || life != self.life {
            return Err(power_off());
        }
        self.operations += 1;
        self.faults.off = self.faults.power_off_at == Some(self.operations);
        Ok(self.faults.off)
    }

    /// Must be called at the start of every call that needs a file handle.
    fn take_handle(&mut self) -> io::Result<()> {
        if self.faults.handles_refused == 0 {
            return Ok(());
        }
        self.faults.handles_refused -= 1;
        Err(Errno::MFILE.into())
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().map(|id| self.files[id].bytes.len() as u64).sum()
    }

    /// Enlarges a file, unless the disk is too small.
    fn grow(&mut self, file: u64, length: usize) -> io::Result<()> {
        let growth = length.saturating_sub(self.files[&file].bytes.len());
        let has_room = self.capacity_bytes.is_none_or(|bytes| self.used_bytes() + growth as u64 <= bytes);
        if growth > 0 && !has_room {
            return Err(ErrorKind::StorageFull.into());
        }
        let file = self.files.entry(file).or_default();
        let old = file.bytes.len();
        if length > old {
            file.bytes.resize(length, 0);
            file.touch(old, length);
        }
        Ok(())
    }

    fn add_file(&mut self, bytes: Vec<u8>) -> u64 {
        let id = self.next_file;
        self.next_file += 1;
        self.files.insert(id, FileData { durable: bytes.clone(), bytes, ..FileData::default() });
        id
    }

    fn set_name(&mut self, path: &Path, id: Option<u64>) {
        self.set_names(vec![(path.to_owned(), id)]);
    }

    fn set_names(&mut self, changes: Vec<(PathBuf, Option<u64>)>) {
        for change in &changes {
            apply_name(&mut self.names, change);
        }
        self.pending_names.push(changes);
    }

    fn sync_names(&mut self, dir: &Path) {
        let (synced, pending) = std::mem::take(&mut self.pending_names)
            .into_iter()
            .partition(|changes: &Vec<_>| changes.iter().any(|(path, _)| path.parent() == Some(dir)));
        self.pending_names = pending;
        for changes in synced {
            for change in &changes {
                apply_name(&mut self.durable_names, change);
            }
        }
        self.forget_lost_files();
    }

    fn forget_lost_files(&mut self) {
        let pending = self.pending_names.iter().flatten().filter_map(|(_, id)| *id);
        let live: BTreeSet<u64> =
            self.names.values().chain(self.durable_names.values()).copied().chain(pending).collect();
        self.files.retain(|id, _| live.contains(id));
    }

    fn crash(&mut self, loss: Loss) {
        if loss != Loss::Nothing {
            self.lose(loss);
        }
        self.locks.clear();
        self.life += 1;
        self.faults = Faults::default();
    }

    fn lose(&mut self, loss: Loss) {
        let Disk { rng, files, durable_names, pending_names, .. } = self;
        let survival = match loss {
            Loss::Nothing => 1.0,
            Loss::All => 0.0,
            // Extreme values are common, because recovery bugs often need a disk that lost or kept a single
            // sector.
            Loss::Random => *[0.02, 0.1, 0.5, 0.9, 0.98].get(rng.random_range(0..5)).unwrap_or(&0.5),
        };
        for changes in pending_names.drain(..) {
            if rng.random_bool(survival) {
                for change in &changes {
                    apply_name(durable_names, change);
                }
            }
        }
        for file in files.values_mut() {
            file.crash(rng, survival);
        }
        self.names = self.durable_names.clone();
        self.forget_lost_files();
    }
}

fn apply_name(names: &mut BTreeMap<PathBuf, u64>, (path, id): &(PathBuf, Option<u64>)) {
    match id {
        Some(id) => names.insert(path.clone(), *id),
        None => names.remove(path),
    };
}

impl FileData {
    /// Notes that the bytes from `start` to `end` were written in a single write.
    fn touch(&mut self, start: usize, end: usize) {
        if start >= end {
            return;
        }
        self.dirty.extend(start / SECTOR_BYTES..=(end - 1) / SECTOR_BYTES);
        // After the end of the file there is nothing to lose.
        let is_whole_at_end = end.is_multiple_of(PHYSICAL_SECTOR_BYTES) || end == self.bytes.len();
        let in_part = [
            (start / PHYSICAL_SECTOR_BYTES, start.is_multiple_of(PHYSICAL_SECTOR_BYTES)),
            (end / PHYSICAL_SECTOR_BYTES, is_whole_at_end),
        ];
        let in_part = in_part.into_iter().filter(|(_, is_whole)| !is_whole).map(|(sector, _)| sector);
        let before = self.changed_in_part.len();
        self.changed_in_part.extend(in_part);
        self.writes_in_part += u64::from(self.changed_in_part.len() > before);
    }

    /// Simulates a failed sync: the kernel treats the data as written.
    fn fail_sync(&mut self) {
        self.forgotten.append(&mut self.dirty);
    }

    fn sync(&mut self) {
        self.durable.resize(self.bytes.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            self.forgotten.remove(&sector);
            let start = (sector * SECTOR_BYTES).min(self.bytes.len());
            let end = (start + SECTOR_BYTES).min(self.bytes.len());
            self.durable[start..end].copy_from_slice(&self.bytes[start..end]);
        }
        self.changed_in_part.clear();
        self.cut = false;
    }

    fn crash(&mut self, rng: &mut SmallRng, survival: f64) {
        let mut kept = std::mem::take(&mut self.durable);
        let resized = self.bytes.len() != kept.len() || self.cut;
        if resized && rng.random_bool(survival) {
            kept.resize(self.bytes.len(), 0);
        }
        self.dirty.append(&mut self.forgotten);
        for sector in std::mem::take(&mut self.dirty) {
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(kept.len()).min(self.bytes.len());
            if start < end && rng.random_bool(survival) {
                kept[start..end].copy_from_slice(&self.bytes[start..end]);
            }
        }
        for sector in std::mem::take(&mut self.changed_in_part) {
            let start = (sector * PHYSICAL_SECTOR_BYTES).min(kept.len());
            let end = (start + PHYSICAL_SECTOR_BYTES).min(kept.len());
            // If nothing was lost, or none of the written data arrived, no sector was being changed.
            if survival > 0.0 && rng.random_bool(RUIN) {
                rng.fill(&mut kept[start..end]);
            }
        }
        self.bytes.clone_from(&kept);
        self.durable = kept;
        self.cut = false;
    }
}
