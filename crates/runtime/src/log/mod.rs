//! The write-ahead log. It stores the state of all acceptors of a node (P0, P6).
//!
//! The owner is the thread that steps the replicas. It calls [`Log::append`] for each record of a step, then
//! [`Log::commit`], and never waits for the disk. A log thread gathers committed records into a *frame*,
//! writes and syncs the frame, advances [`Log::durable`] and wakes the owner. All records appended between
//! two commits are in the same frame, so after a crash either all of them are there or none. Frames are
//! stored in *segments*. Each segment starts with the State records of every replica, so old segments can be
//! deleted once checkpoints cover their slots ([`Log::release`]).
//!
//! `docs/contributing/storage.md` describes the format and how recovery distinguishes a torn write from corruption. A
//! failed write or sync ends the process: it is never retried, and nothing is reported durable after it.

mod file_tasks;
mod format;
mod recovery;
mod trim;
mod writer;

#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use paxos::ids::{Generation, GroupId, Slot};
use tokio::sync::Notify;

use self::format::{HEADER_BYTES, PAYLOAD_BYTES_MAX, put_record};
pub use self::format::{Record, RecordBuf};
use self::recovery::Found;
use self::trim::{Key, Segments};
use self::writer::{FileTask, Frame, Performed, Queue, Shared, Writer, empty_buffer};
use crate::env::Platform;
use crate::fs::{Fs, FsLock};
use crate::histogram::Histogram;

/// Maximum size in bytes of the first segment after an open, if that segment must be created before anything
/// can be written.
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;
/// Maximum capacity in bytes of a buffer that is kept for the next commit.
const KEPT_BUFFER_BYTES: usize = 1 << 20;

/// The owner's handle of the log. Dropping it stops the threads. They first write everything that was
/// committed, and a mark, unless the disk is full.
pub struct Log {
    shared: Arc<Shared>,
    /// Records appended since the last commit.
    batch: Batch,
    segments: Segments,
    first_live: u64,
    threads: Vec<JoinHandle<()>>,
    /// The frame that holds the last committed record, lazy or not.
    newest: FrameNo,
    _lock: Box<dyn FsLock>,
}

struct Batch {
    buffer: Vec<u8>,
    urgent: bool,
    /// For each run of consecutive records of one group, their highest slot.
    touched: Vec<(Key, Slot)>,
}

/// Result of [`Log::commit_inline`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Committed {
    /// All committed records are durable, except lazy ones.
    Durable(FrameNo),
    /// The records are queued for the log thread. They are durable once [`Log::durable`] reaches this frame.
    Queued(FrameNo),
    /// The log has failed. Nothing more becomes durable.
    Failed,
}

/// The kinds of writes for which the log has disk space: see [`Log::room`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// There is space for every write.
    Plenty,
    /// The disk is full. The reserved space is for small writes that free space, such as deletes, and for
    /// writes that keep the node alive: promises, marks, and records that are appended again.
    Reserve,
    /// The disk is full, and the rest of the reserve is only for writes that keep the node alive.
    None,
}

/// Names the groups that keep the oldest segment from being deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pinned {
    /// These groups have records in the segment that weren't released.
    pub groups: Vec<(GroupId, Generation)>,
    /// The owner passes this to [`Log::reappended`].
    pub since: SegmentNo,
}

impl Log {
    /// Opens the log in `dir` and creates both if they are missing. Passes every record that survives to
    /// `on_record`, in the order in which they were appended. These include State records and records that
    /// were already released. Records lost at the end of the log, if any, had not been durable.
    ///
    /// # Errors
    /// [`LogError`]. After `Corrupt`, `Foreign` and `Version`, no replica of the node may vote, and the
    /// caller must discard the records that it received.
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: LogOptions,
        hooks: Hooks,
        on_record: &mut dyn FnMut(FrameNo, Record<'_>),
    ) -> Result<(Log, Recovery), LogError> {
        options.validate()?;
        let lock = lock(&*fs, dir)?;
        let found = recovery::recover(&*fs, dir, options.owner, true, on_record)?;
        let Found { recovery, predecessor, first_live, segments, files, dead, spares } = found;

        let length = files.last().map_or(0, |file| file.length);
        let writer = Writer::new(dir.to_owned(), options.owner, predecessor, length, first_live);
        let others = dead.iter().chain(&spares).map(|(_, length)| length);
        let disk_bytes = files.iter().map(|file| &file.length).chain(others).sum();
        // A spare from an earlier run is usually valid. Without one, a small segment is faster to create.
        let has_spare = spares.first().is_some_and(|(_, length)| *length == options.segment_bytes);
        let first_bytes =
            if has_spare { options.segment_bytes } else { options.segment_bytes.min(FIRST_SEGMENT_BYTES) };
        let queue = Queue {
            open: Frame::new(predecessor.last_frame + 1, first_live, empty_buffer()),
            writer: Some(writer),
            covered: predecessor.last_frame,
            segment_bytes: options.segment_bytes,
            first_capacity: first_bytes,
            spares_wanted: options.spares,
            spares_max: options.spares_max,
            next_spare: predecessor.number + 1,
            first_spare: predecessor.number + 1,
            old_spares: spares.into(),
            files: files.into(),
            file_tasks: dead.into_iter().map(|(number, length)| FileTask::Delete(number, length)).collect(),
            ..Queue::default()
        };

        let shared = Arc::new(Shared {
            fs,
            dir: dir.to_owned(),
            hooks,
            queue: Mutex::new(queue),
            work: Condvar::new(),
            task: Notify::new(),
            file_tasks: Condvar::new(),
            published: Condvar::new(),
            durable: AtomicU64::new(predecessor.last_frame),
            unsynced_bytes: AtomicU64::new(0),
            sync_times: Arc::default(),
            disk_bytes: AtomicU64::new(disk_bytes),
            disk_full: AtomicBool::new(false),
            has_reserve: AtomicBool::new(false),
            options,
        });
        let batch = Batch { buffer: empty_buffer(), urgent: false, touched: Vec::new() };
        let mut log = Log {
            shared,
            batch,
            segments,
            first_live,
            threads: Vec::new(),
            newest: FrameNo(predecessor.last_frame),
            _lock: lock,
        };
        if log.shared.options.threads {
            log.start("log", Shared::run)?;
            log.start("log-files", Shared::run_file_tasks)?;
        }
        Ok((log, recovery))
    }

    fn start(&mut self, name: &str, run: fn(&Shared)) -> Result<(), LogError> {
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || run(&shared));
        self.threads.push(thread.map_err(LogError::Thread)?);
        Ok(())
    }

    /// Adds a record to the next commit. A *lazy* record causes no sync of its own: it becomes durable with
    /// the next frame that is written.
    ///
    /// # Panics
    /// If the records appended between two commits exceed 1 GiB.
    pub fn append(&mut self, record: Record<'_>, lazy: bool) {
        let Record { group, generation, slot, bytes } = record;
        self.append_with(group, generation, slot, lazy, |buffer| buffer.extend_from_slice(bytes));
    }

    /// Like [`Log::append`], but `encode` appends the record's bytes directly to the write buffer, which
    /// saves a copy. `encode` must not change the bytes that are already in the buffer.
    ///
    /// # Panics
    /// If the records appended between two commits exceed 1 GiB.
    pub fn append_with(
        &mut self,
        group: GroupId,
        generation: Generation,
        slot: Option<Slot>,
        lazy: bool,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let batch = &mut self.batch;
        put_record(&mut batch.buffer, group, generation, slot, encode);
        assert!(batch.buffer.len() <= PAYLOAD_BYTES_MAX, "a commit must fit a frame");
        batch.urgent |= !lazy;
        let Some(slot) = slot else { return };
        match batch.touched.last_mut().filter(|(key, _)| *key == (group, generation)) {
            Some((_, highest)) => *highest = slot.max(*highest),
            None => batch.touched.push(((group, generation), slot)),
        }
    }

    /// Queues everything appended since the last commit for the log thread, as one unit. Returns the frame
    /// that covers every record appended so far, except lazy ones. If there are only lazy records, this frame
    /// may be durable already. After a failure it never becomes durable.
    ///
    /// `states` returns the State records of all replicas of the node, including the changes just appended.
    /// It is called when a new segment starts, and its records are written to the same frame.
    pub fn commit(&mut self, states: impl FnOnce() -> Vec<RecordBuf>) -> FrameNo {
        let covered = self.place(states);
        if covered > self.durable() {
            self.wake_writer();
        }
        covered
    }

    fn wake_writer(&self) {
        if self.shared.options.threads {
            self.shared.work.notify_one();
        } else {
            self.shared.task.notify_one();
        }
    }

    /// The frame that holds the last committed record, including lazy ones.
    pub(crate) fn newest(&self) -> FrameNo {
        self.newest
    }

    /// Returns a task that does the work of the threads, for a log without threads. It runs until the log is
    /// dropped and everything is written, or until the log fails.
    pub(crate) fn task(&self, platform: Arc<dyn Platform>) -> impl Future<Output = ()> + use<> {
        let shared = self.shared.clone();
        async move { shared.run_simulated(&*platform).await }
    }

    /// Like [`Log::commit`], but if no other thread is writing, the calling thread writes and syncs, which
    /// saves two wake-ups. It then blocks for the disk. The waker isn't called for frames that become durable
    /// in this call.
    pub fn commit_inline(&mut self, states: impl FnOnce() -> Vec<RecordBuf>) -> Committed {
        let covered = self.place(states);
        while covered > self.durable() {
            match self.write_one(false) {
                Some(Performed::Durable) => {}
                Some(Performed::Failed) => return Committed::Failed,
                Some(Performed::Full) => break,
                None if self.shared.queue.lock().failed => return Committed::Failed,
                None => break,
            }
        }
        if covered <= self.durable() {
            return Committed::Durable(covered);
        }
        self.shared.work.notify_one();
        Committed::Queued(covered)
    }

    /// Like [`Log::commit`], but waits until the records are durable, no matter which thread writes them or
    /// how long it takes. For the few records that must be durable before anything else happens. Never
    /// returns [`Committed::Queued`] if the log has threads.
    pub fn commit_and_wait(&mut self, states: impl FnOnce() -> Vec<RecordBuf>) -> Committed {
        let outcome = self.commit_inline(states);
        let Committed::Queued(covered) = outcome else { return outcome };
        let mut queue = self.shared.queue.lock();
        while self.shared.options.threads && covered > self.durable() && !queue.failed {
            self.shared.published.wait(&mut queue);
        }
        if covered <= self.durable() {
            Committed::Durable(covered)
        } else if queue.failed {
            Committed::Failed
        } else {
            outcome
        }
    }

    /// Writes the next frame on the calling thread, if there is an urgent one, and runs pending file tasks.
    /// Returns whether more became durable. Only for logs without threads.
    pub fn work(&mut self) -> bool {
        debug_assert!(!self.shared.options.threads, "the log's threads do its work");
        self.shared.do_file_tasks();
        self.write_one(false) == Some(Performed::Durable)
    }

    /// Writes a mark without waiting for the idle time, if the last frame has none yet or if disk space is to
    /// be freed. Returns whether the calling thread wrote one. If the log has threads, they write it.
    pub fn mark(&mut self) -> bool {
        if self.shared.options.threads {
            self.shared.queue.lock().mark_wanted = true;
            self.shared.work.notify_one();
            return false;
        }
        self.write_one(true) == Some(Performed::Durable)
    }

    fn write_one(&mut self, with_mark: bool) -> Option<Performed> {
        let has_threads = self.shared.options.threads;
        if !has_threads && self.shared.queue.lock().spares.is_empty() {
            self.shared.do_file_tasks();
        }
        let job = self.shared.queue.lock().take(with_mark)?;
        let performed = self.shared.perform(job);
        if !has_threads {
            self.shared.do_file_tasks();
        }
        Some(performed)
    }

    /// Adds the batch to the open frame. Starts a new segment if the batch doesn't fit into the current one.
    fn place(&mut self, states: impl FnOnce() -> Vec<RecordBuf>) -> FrameNo {
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.queue.lock();
        let bytes = self.batch.buffer.len() - HEADER_BYTES;
        if bytes == 0 || queue.failed {
            self.batch.clear();
            return FrameNo(queue.covered);
        }
        if queue.open.payload_bytes() + bytes > shared.options.frame_bytes_max {
            queue.seal_open();
        }
        if queue.must_roll(bytes) {
            queue.roll();
            self.segments.roll(self.segments.newest() + 1);
            for state in states() {
                let RecordBuf { group, generation, slot, bytes } = state;
                debug_assert_eq!(slot, None, "State records keep no segment alive");
                put_record(&mut queue.open.buffer, group, generation, slot, |b| b.extend_from_slice(&bytes));
            }
            shared.unsynced_bytes.fetch_add(queue.open.payload_bytes() as u64, Ordering::Relaxed);
        }
        for (key, slot) in self.batch.touched.drain(..) {
            self.segments.note(key, Some(slot));
        }
        shared.unsynced_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        queue.add(&mut self.batch.buffer, self.batch.urgent);
        self.newest = FrameNo(queue.open.number);
        let covered = FrameNo(queue.covered);
        drop(queue);
        self.batch.clear();
        self.trim();
        covered
    }

    /// The last durable frame. This frame and all earlier ones survive any crash.
    pub fn durable(&self) -> FrameNo {
        FrameNo(self.shared.durable.load(Ordering::Acquire))
    }

    /// Number of bytes that are appended but not durable yet, lazy records included.
    pub fn unsynced_bytes(&self) -> u64 {
        let pending = self.batch.buffer.len() - HEADER_BYTES;
        self.shared.unsynced_bytes.load(Ordering::Relaxed) + pending as u64
    }

    /// Whether the disk is full, so that only the reserve is left (see [`Log::room`]). Becomes false again
    /// once there is space for all spares.
    pub fn disk_full(&self) -> bool {
        self.shared.disk_full.load(Ordering::Acquire)
    }

    /// The kinds of writes that are allowed now. Writes that grow the state need [`Room::Plenty`], writes
    /// that free space need at least [`Room::Reserve`]. The reserve has room for at least one whole segment
    /// of such writes.
    pub fn room(&self) -> Room {
        match (self.disk_full(), self.shared.has_reserve.load(Ordering::Acquire)) {
            (false, _) => Room::Plenty,
            (true, true) => Room::Reserve,
            (true, false) => Room::None,
        }
    }

    /// Changes [`LogOptions::spares_max`], within its limits. Spares beyond a lower maximum stay until they are used.
    pub(crate) fn set_spares_max(&self, spares_max: usize) {
        let mut queue = self.shared.queue.lock();
        queue.spares_max = spares_max.clamp(queue.spares_wanted, SPARES_MAX);
    }

    /// If `saves` is set, the log keeps only the minimum number of spares, which leaves disk space for other
    /// uses.
    pub fn save_room(&self, saves: bool) {
        self.shared.queue.lock().saves_room = saves;
        self.shared.file_tasks.notify_one();
    }

    /// The time that it took to write and sync each frame. Simulated machines don't measure it.
    pub fn sync_times(&self) -> Arc<Histogram> {
        self.shared.sync_times.clone()
    }

    /// Whether a write or sync has failed. Nothing becomes durable after that.
    pub fn has_failed(&self) -> bool {
        self.shared.queue.lock().failed
    }

    /// Records that a durable checkpoint covers all slots of the group below `durable_end`, so its
    /// records below that slot are no longer needed. For a group or generation that was removed from this
    /// node, pass `Slot(u64::MAX)`. The released end never moves back.
    pub fn release(&mut self, group: GroupId, generation: Generation, durable_end: Slot) {
        self.segments.release((group, generation), durable_end);
        self.trim();
    }

    /// Records that no committed record of the group is needed any more, because its replica was removed
    /// from this node. Records that follow are needed again, whatever their slots.
    pub fn forget(&mut self, group: GroupId, generation: Generation) {
        self.segments.forget((group, generation));
        self.trim();
    }

    /// If there are more than `newest` live segments (at least 1), returns the groups that need the oldest
    /// one. For each of these groups the owner appends all records that are still live in memory again, in
    /// one or more commits, then calls [`Log::reappended`].
    pub fn pinned(&self, newest: usize) -> Option<Pinned> {
        let groups = self.segments.pinned(newest)?;
        Some(Pinned { groups, since: SegmentNo(self.segments.newest()) })
    }

    /// Records that all live records of the group in segments before `since` were appended again after
    /// [`Log::pinned`] returned `since`. The old records may be deleted as soon as the new ones are durable.
    pub fn reappended(&mut self, group: GroupId, generation: Generation, since: SegmentNo) {
        self.segments.reappended((group, generation), since.0);
        self.trim();
    }

    /// Lets segments that are no longer needed be deleted once the next frame is durable. If no other frame
    /// is due, a mark is written.
    fn trim(&mut self) {
        // Uncommitted records may be the reason why a segment is no longer needed. `place` calls this
        // function again after the commit.
        if self.batch.buffer.len() > HEADER_BYTES {
            return;
        }
        let first_live = self.segments.trim().filter(|number| *number > self.first_live);
        if let Some(first_live) = first_live {
            self.first_live = first_live;
            let mut queue = self.shared.queue.lock();
            queue.open.first_live = first_live;
            queue.mark_wanted = true;
            drop(queue);
            self.wake_writer();
        }
    }

    /// Total size in bytes of the log's files, spares included.
    pub fn disk_bytes(&self) -> u64 {
        self.shared.disk_bytes.load(Ordering::Relaxed)
    }

    /// Number of spares that the log has used, and hasn't replaced yet.
    pub(crate) fn missing_spares(&self) -> u64 {
        let queue = self.shared.queue.lock();
        queue.spares_wanted.saturating_sub(queue.spares.len() + queue.old_spares.len()) as u64
    }

    pub(crate) fn newest_segment(&self) -> SegmentNo {
        SegmentNo(self.segments.newest())
    }

    /// Number of live segments.
    pub fn segments(&self) -> usize {
        self.segments.count()
    }
}

impl Batch {
    fn clear(&mut self) {
        self.buffer.truncate(HEADER_BYTES);
        if self.buffer.capacity() > KEPT_BUFFER_BYTES {
            self.buffer = empty_buffer();
        }
        self.urgent = false;
        self.touched.clear();
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.shared.queue.lock().stop = true;
        self.shared.work.notify_all();
        self.wake_writer();
        for thread in self.threads.drain(..) {
            // The thread has already reported its own panic.
            let _ = thread.join();
            // The log thread is the first. It needs the file thread until it has ended.
            self.shared.queue.lock().stop_file_tasks = true;
            self.shared.file_tasks.notify_all();
        }
    }
}

/// Reads the log of a stopped node and changes nothing. Otherwise like [`Log::open`]. The data directory must
/// be locked.
pub(crate) fn read(
    fs: &dyn Fs,
    dir: &Path,
    owner: u64,
    on_record: &mut dyn FnMut(FrameNo, Record<'_>),
) -> Result<Recovery, LogError> {
    Ok(recovery::recover(fs, dir, owner, false, on_record)?.recovery)
}

fn lock(fs: &dyn Fs, dir: &Path) -> Result<Box<dyn FsLock>, LogError> {
    let path = dir.join("LOCK");
    let locked = fs.create_dir(dir).and_then(|()| fs.lock(&path));
    locked.map_err(|source| match source.kind() {
        ErrorKind::WouldBlock => LogError::Locked(dir.to_owned()),
        _ => LogError::Io { path, source },
    })
}

/// Maximum number of spares. Each one holds a file handle.
pub(crate) const SPARES_MAX: usize = 64;

/// Number of a frame, starting at 1. Frames become durable in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FrameNo(pub u64);

/// Number of a segment, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentNo(pub u64);

/// Options of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// Owner of the log, such as the incarnation of the node. A log with another owner is rejected as
    /// foreign.
    pub owner: u64,
    /// Size of a segment in bytes, at least 4 KiB. A segment is enlarged if a single commit doesn't fit.
    pub segment_bytes: u64,
    /// Number of spare segments to create in advance. If the first of them can't be created, the disk is
    /// considered full. The others are the reserve. The last one is only for writes that keep the node alive,
    /// see [`Log::room`].
    pub spares: usize,
    /// Maximum number of spares kept. Old segments are recycled as spares up to this number and deleted
    /// beyond it. At most 64, since each spare holds a file handle. Recycling uses no additional disk space,
    /// but doesn't free any.
    pub spares_max: usize,
    /// Maximum size in bytes up to which several commits are combined into one frame. A single commit may be
    /// larger, up to 1 GiB.
    pub frame_bytes_max: usize,
    /// The log writes a mark frame after this time without a commit.
    pub idle: Duration,
    /// How long the log waits before it retries when the disk is full.
    pub retry: Duration,
    /// Whether the log has its own threads. Without them it does work only in calls of
    /// [`Log::commit_inline`], [`Log::work`] and [`Log::mark`], for simulators and
    /// deterministic tests.
    pub threads: bool,
    /// Seed of the segments' salts, for deterministic tests. Without a seed the salts are random.
    pub salt_seed: Option<u64>,
}

impl LogOptions {
    /// The production options for the log of `owner`.
    pub fn new(owner: u64) -> LogOptions {
        LogOptions {
            owner,
            segment_bytes: 16 << 20,
            spares: 3,
            spares_max: 9,
            frame_bytes_max: 4 << 20,
            idle: Duration::from_millis(10),
            retry: Duration::from_millis(200),
            threads: true,
            salt_seed: None,
        }
    }

    fn validate(&self) -> Result<(), LogError> {
        let rules = [
            (self.segment_bytes >= 4096, "a segment needs 4 KiB"),
            (self.segment_bytes.is_multiple_of(4096), "segments are multiples of 4 KiB"),
            (self.spares >= 1, "at least one spare segment is needed"),
            (self.spares_max >= self.spares, "at least as many spares must be kept as are created"),
            (self.spares_max <= SPARES_MAX, "at most 64 spares are kept"),
            (self.frame_bytes_max <= PAYLOAD_BYTES_MAX, "frames are at most 1 GiB"),
            (!self.idle.is_zero() && !self.retry.is_zero(), "times must not be zero"),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(LogError::Options(rule)),
            None => Ok(()),
        }
    }
}

/// Callbacks of the log. It calls them from its own threads, without holding any of its locks.
pub struct Hooks {
    /// Called each time more frames become durable, except by [`Log::commit_inline`]. Must not block.
    pub waker: Box<dyn Fn() + Send + Sync>,
    /// Called once, after a write or sync failed. It can also be called on the owner's thread, inside a call
    /// of the log. In production it ends the process, see [`abort`].
    pub on_fatal: Box<dyn Fn(FatalError) + Send + Sync>,
}

/// The [`Hooks::on_fatal`] of production: reports the error and ends the process at once, so that nothing
/// more is acknowledged.
pub fn abort(error: FatalError) {
    // Ends the process even if the output below blocks because nobody reads it.
    let _thread = std::thread::Builder::new().spawn(|| {
        std::thread::sleep(Duration::from_secs(1));
        std::process::abort();
    });
    tracing::error!(%error, "the disk can't be trusted any more; the node exits");
    // The tracing subscriber may be buffered or missing.
    eprintln!("fatal: {error}; the disk can't be trusted any more, so the node exits");
    std::process::abort();
}

/// Report of what opening the log found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Whether the directory held no log.
    pub is_new: bool,
    /// Number of live segments.
    pub segments: usize,
    /// Number of frames in the live segments, marks included.
    pub frames: u64,
    /// Number of records in the live segments.
    pub records: u64,
    /// The last durable frame.
    pub last_frame: FrameNo,
    /// The frame that was cut off at the end. It was being written at the crash and had not become durable.
    pub torn_tail: Option<TornTail>,
}

/// A frame that was being written when the process or the machine stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment that contains it.
    pub segment: SegmentNo,
    /// Offset in the segment, in bytes.
    pub offset: u64,
    /// The number of the frame.
    pub frame: FrameNo,
}

/// Reasons why a log can't be opened. Opening it again helps only after [`LogError::Locked`] and
/// [`LogError::Io`].
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// Another process, or another part of this process, has the log open.
    #[error("{}: the log is in use", .0.display())]
    Locked(PathBuf),
    /// The file system returned an error.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the file system.
        source: io::Error,
    },
    /// Data that was durable is missing or changed. Votes of any group may be lost, so no replica of the node
    /// may vote until the node is rebuilt.
    #[error("log segment {segment} is corrupt at byte {offset}: {reason}")]
    Corrupt {
        /// Number of the segment.
        segment: u64,
        /// Offset in the segment's file, in bytes.
        offset: u64,
        /// A description of the problem.
        reason: Reason,
    },
    /// The segment belongs to another log or to an older copy of this one, or the file isn't a segment.
    #[error("log segment {segment} doesn't belong here: {reason}")]
    Foreign {
        /// Number of the segment.
        segment: u64,
        /// The evidence for it.
        reason: Reason,
    },
    /// A segment was written by another version of the program.
    #[error("log segment {segment} has format version {found}, this program reads {supported}")]
    Version {
        /// Number of the segment.
        segment: u64,
        /// The version it has.
        found: u32,
        /// The version that can be read.
        supported: u32,
    },
    /// An option is out of range.
    #[error("log options: {0}")]
    Options(&'static str),
    /// The operating system couldn't start a thread.
    #[error("log thread: {0}")]
    Thread(io::Error),
}

/// The damage in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// The first sector isn't a segment header.
    #[error("not a segment of a log")]
    NotASegment,
    /// The first sector is a damaged segment header.
    #[error("damaged segment header")]
    SegmentHeader,
    /// The format version isn't supported.
    #[error("format version {0}")]
    Version(u32),
    /// The file name and the header name different segments.
    #[error("the file name belongs to another segment")]
    Number,
    /// The log belongs to another owner.
    #[error("another owner")]
    Owner,
    /// The segment doesn't continue the one before it.
    #[error("it doesn't continue the segment before it")]
    Predecessor,
    /// A segment between the first live one and the newest is missing.
    #[error("the segment is missing")]
    Missing,
    /// The segment header is blank although the segment was in use.
    #[error("blank segment header before data")]
    BlankHeader,
    /// A frame header is unreadable, and this can't be a torn write.
    #[error("damaged frame header")]
    FrameHeader,
    /// The payload of a frame was changed, and this can't be a torn write.
    #[error("damaged frame")]
    Frame,
    /// A frame is missing or damaged although a later frame was started, so it had been durable.
    #[error("damaged frame, followed by frame {0}")]
    Followed(u64),
    /// An intact frame has the wrong number.
    #[error("frame {found} where {expected} belongs")]
    FrameNumber {
        /// The number it has.
        found: u64,
        /// The number it should have.
        expected: u64,
    },
    /// An intact frame contains something that isn't a record.
    #[error("malformed record")]
    Record,
}

/// A write or sync failed while the log was running. The contents of the disk are unknown from then on, and
/// the process must end. Nothing is reported durable after this error.
#[derive(Debug, thiserror::Error)]
#[error("log: {operation} of {} failed: {source}", path.display())]
pub struct FatalError {
    /// The operation that failed.
    pub operation: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The error of the operating system.
    pub source: io::Error,
}
