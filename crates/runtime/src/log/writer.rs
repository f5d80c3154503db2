//! The log thread: takes the gathered commits, writes and syncs them as frames, publishes the new durable
//! frame and wakes the owner.
//!
//! [`Shared::sync`] is the only way to advance `durable`. This happens after the sync returned, in the order
//! of frame numbers (P0), and never again after a failure. Each frame is synced before the next one is
//! written. If no commit arrives for a while, the thread writes a mark.
//!
//! One lock protects the [`Queue`]. It is held only briefly, never during I/O. A thread that writes takes the
//! [`Writer`] out of the queue and puts it back afterwards, so only one frame is written at a time.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::format::{
    HEADER_BYTES, Kind, Predecessor, SEGMENT_HEADER_BYTES, STREAM_BYTES, SectorKind, SegmentFile,
    SegmentHeader, fill_frame, frame_end, put_sectors, seal_frame, segment_path,
};
use super::{FatalError, Hooks, LogOptions};
use crate::env::Platform;
use crate::fs::{Fs, FsFile, PHYSICAL_SECTOR_BYTES, SECTOR_BYTES, is_full};
use crate::histogram::Histogram;

/// When the log moves on to a new segment, it truncates the old one if at least 1/3 of a segment's size is
/// unused. With the default sizes a frame is at most a quarter of a segment, so continuous load doesn't leave
/// that much unused.
const WASTE_PART: u64 = 3;
/// Frame number returned for commits after a failure. It never becomes durable.
const NEVER: u64 = u64::MAX;
/// Number of buffers kept for reuse, and the maximum capacity of such a buffer in bytes.
const FREE_BUFFERS: usize = 3;
const FREE_BUFFER_BYTES: usize = 2 << 20;
/// A frame is split into sectors and written in pieces of this size, which is a multiple of the physical
/// sector size. Nearly all frames need only one piece, and large frames need no large buffer.
const PIECE_BYTES: usize = 64 * PHYSICAL_SECTOR_BYTES;

/// The part of a log that its owner and its threads share.
pub(super) struct Shared {
    pub(super) fs: Arc<dyn Fs>,
    pub(super) dir: PathBuf,
    pub(super) options: LogOptions,
    pub(super) hooks: Hooks,
    pub(super) queue: Mutex<Queue>,
    /// Wakes the log thread, or the task that replaces the threads.
    pub(super) work: Condvar,
    pub(super) task: Notify,
    /// Wakes the background thread.
    pub(super) file_tasks: Condvar,
    /// Wakes an owner that waits for a frame to become durable.
    pub(super) published: Condvar,
    pub(super) durable: AtomicU64,
    pub(super) unsynced_bytes: AtomicU64,
    pub(super) sync_times: Arc<Histogram>,
    pub(super) disk_bytes: AtomicU64,
    pub(super) disk_full: AtomicBool,
    /// While the disk is full: whether a whole spare is left in addition to the newest segment.
    pub(super) has_reserve: AtomicBool,
}

/// Result of writing a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Performed {
    /// The frame is on disk.
    Durable,
    /// The disk had no space. The frame will be the next one again.
    Full,
    /// The log has failed.
    Failed,
}

/// A frame that is written but not synced. A crash may lose or tear it.
struct Written {
    job: Job,
    end: u64,
}

impl Shared {
    /// Body of the log thread.
    pub(super) fn run(&self) {
        let mut queue = self.queue.lock();
        loop {
            match queue.next(self.options.idle) {
                Next::Write(job) => MutexGuard::unlocked(&mut queue, || {
                    if self.perform(job) == Performed::Durable {
                        (self.hooks.waker)();
                    }
                }),
                Next::Sleep(wake_at) => {
                    queue.asleep = wake_at.is_none();
                    match wake_at {
                        Some(at) => {
                            self.work.wait_until(&mut queue, at.into_std());
                        }
                        None => self.work.wait(&mut queue),
                    }
                    queue.asleep = false;
                }
                Next::Stop => return,
            }
        }
    }

    /// Does the work of both threads as one task, for nodes whose disk latency is simulated. Time passes
    /// between the write of a frame and its sync. A crash in between leaves the frame in whatever state the
    /// simulated disk gives to unsynced data.
    pub(super) async fn run_simulated(&self, platform: &dyn Platform) {
        loop {
            self.do_file_tasks();
            let next = self.queue.lock().next(self.options.idle);
            match next {
                Next::Write(job) => {
                    let Ok(written) = self.write(job) else { continue };
                    platform.sync_pause().await;
                    if self.sync(written) == Performed::Durable {
                        (self.hooks.waker)();
                    }
                }
                Next::Sleep(Some(at)) => {
                    let _woken = timeout_at(at, self.task.notified()).await;
                }
                Next::Sleep(None) => self.task.notified().await,
                Next::Stop => return,
            }
        }
    }

    /// Writes a frame, syncs it and publishes that it is durable.
    pub(super) fn perform(&self, job: Job) -> Performed {
        let began = Instant::now();
        let performed = self.write(job).map_or_else(|performed| performed, |written| self.sync(written));
        if performed == Performed::Durable {
            self.sync_times.observe(began.elapsed());
        }
        performed
    }

    /// Writes a frame without a sync.
    fn write(&self, mut job: Job) -> Result<Written, Performed> {
        if let Some(spare) = job.spare.take() {
            let salt = self.salt(spare.number);
            job.writer.roll(spare, salt);
        }
        let begun = job.writer.begin().map(|left| left.into_iter().for_each(|left| self.leave(left)));
        match begun.and_then(|()| job.writer.write(&mut job.frame, job.kind)) {
            Ok(end) => Ok(Written { job, end }),
            Err(WriteError::Full) => Err(self.give_back(job)),
            Err(WriteError::Fatal(error)) => Err(self.fail(error)),
        }
    }

    /// Syncs a written frame and publishes that it is durable.
    fn sync(&self, written: Written) -> Performed {
        let Written { mut job, end } = written;
        match job.writer.sync(&job.frame, end) {
            Ok(()) => self.publish(job),
            // A failed sync is never retried: the kernel may have dropped the data, and report success the next time.
            Err(error) => self.fail(error),
        }
    }

    fn salt(&self, segment: u64) -> u64 {
        let salt: u64 = match self.options.salt_seed {
            Some(seed) => SmallRng::seed_from_u64(seed ^ segment).random(),
            None => rand::random(),
        };
        // Salt 0 means that there was no segment.
        salt.max(1)
    }

    fn publish(&self, job: Job) -> Performed {
        let Job { writer, frame, kind, .. } = job;
        let mut queue = self.queue.lock();
        if queue.failed {
            return Performed::Failed;
        }
        // From this moment, the node may send the messages that have waited for the frame.
        let previous = self.durable.swap(frame.number, Ordering::Release);
        assert_eq!(previous + 1, frame.number, "P0: frames become durable in order");
        self.unsynced_bytes.fetch_sub(frame.payload_bytes() as u64, Ordering::Relaxed);
        self.published.notify_all();
        queue.unmarked_since = (kind == Kind::Data).then(Instant::now);
        queue.stalled_until = None;

        let newest = writer.newest();
        let old_length = queue.update(newest);
        self.disk_bytes.fetch_add(newest.length - old_length, Ordering::Relaxed);
        // The frame names the oldest segment that a recovery needs. Only now may older ones be recycled (P6).
        queue.drop_below(frame.first_live);
        queue.writer = Some(writer);
        queue.keep(frame.buffer);
        self.refresh_full(&queue);
        if queue.lacks_spares() || !queue.file_tasks.is_empty() || !queue.unneeded.is_empty() {
            self.file_tasks.notify_one();
        }
        if queue.asleep {
            self.work.notify_one();
        }
        Performed::Durable
    }

    /// Truncates a recovered segment, or one that was left early, if much of it is unused. The header of the
    /// next segment records its end, so later bytes are ignored.
    fn leave(&self, left: SegmentFile) {
        let SegmentFile { number, end, length, .. } = left;
        let is_cut = number > 0 && length.saturating_sub(end) >= self.options.segment_bytes / WASTE_PART;
        let mut queue = self.queue.lock();
        queue.update(SegmentFile { length: if is_cut { end } else { length }, ..left });
        if is_cut {
            queue.file_tasks.push_back(FileTask::Cut(number, length, end));
        }
    }

    fn give_back(&self, mut job: Job) -> Performed {
        let mut queue = self.queue.lock();
        // The frame's segment has been started already, so the frame doesn't start another one. It isn't a
        // mark either.
        job.frame.urgent |= std::mem::take(&mut job.frame.rolls);
        queue.sealed.push_front(job.frame);
        queue.writer = Some(job.writer);
        queue.stalled_until = Some(Instant::now() + self.options.retry);
        self.refresh_full(&queue);
        // Lets the background thread delete surplus spares.
        self.file_tasks.notify_one();
        Performed::Full
    }

    /// Updates `disk_full`: it is set on the first failure for lack of space, and cleared once all spares
    /// exist again.
    pub(super) fn refresh_full(&self, queue: &Queue) {
        let refused = queue.stalled_until.is_some() || queue.full_until.is_some();
        let was_full = self.disk_full.load(Ordering::Relaxed);
        // Stored before `disk_full`, so that a reader that sees a full disk doesn't see an outdated reserve.
        self.has_reserve.store(queue.stalled_until.is_none() && !queue.spares.is_empty(), Ordering::Release);
        self.disk_full.store(refused || (was_full && queue.lacks_spares()), Ordering::Release);
    }

    /// Marks the log as failed, and reports the first error.
    pub(super) fn fail(&self, error: FatalError) -> Performed {
        let mut queue = self.queue.lock();
        let is_first = !std::mem::replace(&mut queue.failed, true);
        queue.covered = NEVER;
        self.work.notify_all();
        self.file_tasks.notify_all();
        self.published.notify_all();
        drop(queue);
        if is_first {
            (self.hooks.on_fatal)(error);
        }
        Performed::Failed
    }
}

/// A frame that is being filled or waits to be written.
#[derive(Default)]
pub(super) struct Frame {
    pub(super) number: u64,
    /// Space for the header, followed by the payload.
    pub(super) buffer: Vec<u8>,
    /// Whether this frame starts a segment.
    pub(super) rolls: bool,
    /// Whether the owner waits for this frame.
    pub(super) urgent: bool,
    /// Segments below this number may be deleted once the frame is durable. It is set only while the frame is
    /// open, so every record that replaces those segments is in this frame or an earlier one.
    pub(super) first_live: u64,
}

/// A file in which a new segment can start. All of it is written and synced, and so is its name.
pub(super) struct Spare {
    pub(super) number: u64,
    /// Salt of the segment that was in this file before, 0 if it is filled with zeros.
    pub(super) recycled_from: u64,
    pub(super) file: Box<dyn FsFile>,
    pub(super) length: u64,
}

/// A task for the background thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileTask {
    /// Delete a segment. Fields: number, length.
    Delete(u64, u64),
    /// Truncate a segment. Fields: number, length, new length.
    Cut(u64, u64, u64),
    /// Take over a spare from an earlier run if it is valid. Fields: number, length.
    Adopt(u64, u64),
    /// Create a spare. Fields: number, length.
    Create(u64, u64),
    /// Turn a segment that is no longer needed into the spare with this number.
    Recycle(SegmentFile, u64),
}

/// A frame to write, with the writer and the spare that it needs.
pub(super) struct Job {
    writer: Writer,
    frame: Frame,
    kind: Kind,
    spare: Option<Spare>,
}

/// The next action of the log thread.
#[expect(clippy::large_enum_variant, reason = "one is moved for each frame, and boxing it would allocate")]
enum Next {
    Write(Job),
    /// Sleep until this time, or until there is more work.
    Sleep(Option<Instant>),
    Stop,
}

/// Frames to be written, spare segments and old segments. Shared by the owner, the log thread and the
/// background thread.
#[derive(Default)]
pub(super) struct Queue {
    /// Full frames, oldest first.
    pub(super) sealed: VecDeque<Frame>,
    /// The frame that is being filled.
    pub(super) open: Frame,
    /// `None` while a thread writes a frame.
    pub(super) writer: Option<Writer>,
    /// The frame that covers every urgent record so far.
    pub(super) covered: u64,
    pub(super) free: Vec<Vec<u8>>,

    /// End of the newest segment's frames taken or sealed so far, and the offset where it should end. Both
    /// are 0 before the first segment.
    pub(super) placed_end: u64,
    pub(super) capacity: u64,
    pub(super) segment_bytes: u64,
    /// Capacity of the first segment after the open. It is smaller if that segment must be created first.
    pub(super) first_capacity: u64,

    pub(super) spares: VecDeque<Spare>,
    pub(super) spares_wanted: usize,
    /// Maximum number of spares made by recycling old segments.
    pub(super) spares_max: usize,
    /// Number of the next spare to create, and of the first one after the open.
    pub(super) next_spare: u64,
    pub(super) first_spare: u64,
    /// Spares from an earlier run, in order. They are to be taken over or deleted.
    pub(super) old_spares: VecDeque<(u64, u64)>,
    /// Live segments. The end of the newest one is updated only when a frame becomes durable.
    pub(super) files: VecDeque<SegmentFile>,
    /// Keeps only `spares_wanted` spares, because others need the disk space.
    pub(super) saves_room: bool,
    /// Segments that are no longer needed.
    pub(super) unneeded: VecDeque<SegmentFile>,
    pub(super) file_tasks: VecDeque<FileTask>,
    /// The disk had no space for a spare. The next attempt is at this time.
    pub(super) full_until: Option<Instant>,
    /// The disk had no space for the next frame. The next attempt is at this time.
    pub(super) stalled_until: Option<Instant>,

    /// When the last data frame was written, if no mark follows it yet.
    pub(super) unmarked_since: Option<Instant>,
    /// A mark should be written without waiting for the idle time.
    pub(super) mark_wanted: bool,
    /// The log thread sleeps without a timeout.
    pub(super) asleep: bool,
    /// The log thread stops after it has written all pending frames. The background thread stops after that.
    pub(super) stop: bool,
    pub(super) stop_file_tasks: bool,
    /// A write or sync failed. Nothing becomes durable any more.
    pub(super) failed: bool,
}

impl Frame {
    pub(super) fn new(number: u64, first_live: u64, buffer: Vec<u8>) -> Frame {
        Frame { number, buffer, first_live, ..Frame::default() }
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.buffer.len() - HEADER_BYTES
    }
}

/// Length of a segment whose last frame ends at `end`, with space for a mark.
fn enlarged(end: u64) -> u64 {
    end + PHYSICAL_SECTOR_BYTES as u64
}

/// A buffer with space for a frame's header.
pub(super) fn empty_buffer() -> Vec<u8> {
    vec![0; HEADER_BYTES]
}

impl Queue {
    /// Whether the segment is too small for this many more bytes of payload and a mark.
    pub(super) fn must_roll(&self, payload_bytes: usize) -> bool {
        enlarged(frame_end(self.placed_end, self.open.buffer.len() + payload_bytes)) > self.capacity
    }

    /// Starts a segment. Records in the open frame go into the old segment, later ones into the new one.
    pub(super) fn roll(&mut self) {
        self.seal_open();
        self.capacity = if self.capacity == 0 { self.first_capacity } else { self.segment_bytes };
        self.placed_end = SEGMENT_HEADER_BYTES as u64;
        self.open.rolls = true;
    }

    /// Closes the open frame, unless it is empty, and opens the next one.
    pub(super) fn seal_open(&mut self) {
        if self.open.payload_bytes() > 0 {
            let frame = self.take_open();
            self.sealed.push_back(frame);
        }
    }

    fn take_open(&mut self) -> Frame {
        let buffer = self.free.pop().unwrap_or_else(empty_buffer);
        let next = Frame::new(self.open.number + 1, self.open.first_live, buffer);
        self.placed_end = frame_end(self.placed_end, self.open.buffer.len());
        if self.placed_end > self.capacity {
            self.capacity = enlarged(self.placed_end);
        }
        self.mark_wanted = false;
        std::mem::replace(&mut self.open, next)
    }

    /// Adds a commit of the owner to the open frame, without a copy if the frame is empty. Leaves an empty
    /// buffer in `batch`.
    pub(super) fn add(&mut self, batch: &mut Vec<u8>, urgent: bool) {
        if self.open.payload_bytes() == 0 {
            std::mem::swap(&mut self.open.buffer, batch);
        } else {
            self.open.buffer.extend_from_slice(&batch[HEADER_BYTES..]);
        }
        batch.truncate(HEADER_BYTES);
        if urgent {
            self.open.urgent = true;
            self.covered = self.open.number;
        }
    }

    /// Decides what the log thread does next. A mark is due this long after the last data frame.
    fn next(&mut self, idle: Duration) -> Next {
        let now = Instant::now();
        let mark_at = self.unmarked_since.map(|since| since + idle);
        let with_mark = self.stop || self.mark_wanted || mark_at.is_some_and(|at| at <= now);
        if let Some(job) = self.take(with_mark) {
            return Next::Write(job);
        }
        if self.failed || (self.stop && !self.can_write()) {
            return Next::Stop;
        }
        // If a due frame can't be written now (another thread is writing, or there is no spare), a
        // notification follows.
        let times = [mark_at, self.stalled_until, self.full_until];
        Next::Sleep(times.into_iter().flatten().filter(|at| *at > now).min())
    }

    /// The next frame to write, if there is one, its segment is ready and no other thread is writing.
    pub(super) fn take(&mut self, with_mark: bool) -> Option<Job> {
        let rolls = match self.sealed.front() {
            Some(frame) => frame.rolls,
            None if self.open.urgent || (with_mark && self.can_mark()) => self.open.rolls,
            None => return None,
        };
        let stalled = self.stalled_until.is_some_and(|until| Instant::now() < until);
        if self.writer.is_none() || self.failed || stalled || (rolls && self.spares.is_empty()) {
            return None;
        }
        let frame = match self.sealed.pop_front() {
            Some(frame) => frame,
            None => self.take_open(),
        };
        let kind = if frame.urgent || frame.rolls { Kind::Data } else { Kind::Mark };
        let spare = if frame.rolls { self.spares.pop_front() } else { None };
        let begun =
            |spare: &Spare| SegmentFile { number: spare.number, salt: 0, end: 0, length: spare.length };
        self.files.extend(spare.as_ref().map(begun));
        self.writer.take().map(|writer| Job { writer, frame, kind, spare })
    }

    /// Whether a frame is waiting that can be written soon. Only a full disk prevents that.
    fn can_write(&self) -> bool {
        let is_full = self.full_until.is_some() || self.stalled_until.is_some();
        (self.open.urgent || !self.sealed.is_empty()) && !is_full
    }

    /// A mark is written only if the segment has space for it. Otherwise a full disk would block all later
    /// frames. Without a mark, the next frame serves the same purpose. No mark is written before the first
    /// segment of this run, because a segment must start with State records.
    fn can_mark(&self) -> bool {
        let has_room = frame_end(self.placed_end, self.open.buffer.len()) <= self.capacity;
        has_room && (self.unmarked_since.is_some() || self.mark_wanted)
    }

    fn keep(&mut self, mut buffer: Vec<u8>) {
        if self.free.len() < FREE_BUFFERS && buffer.capacity() <= FREE_BUFFER_BYTES {
            buffer.truncate(HEADER_BYTES);
            self.free.push(buffer);
        }
    }

    /// Segments below `first_live` may be deleted.
    fn drop_below(&mut self, first_live: u64) {
        let unneeded = self.files.partition_point(|file| file.number < first_live);
        self.unneeded.extend(self.files.drain(..unneeded));
    }

    /// Updates the entry of a live segment. Returns its previous length.
    fn update(&mut self, now: SegmentFile) -> u64 {
        let file = self.files.iter_mut().rev().find(|file| file.number == now.number);
        file.map_or(now.length, |file| std::mem::replace(file, now).length)
    }

    /// Whether more spares should be created.
    pub(super) fn lacks_spares(&self) -> bool {
        self.spares.len() < self.spares_wanted
    }

    /// The next file task. Tasks that free disk space come before those that use it.
    pub(super) fn next_file_task(&mut self) -> Option<FileTask> {
        if let Some(file_task) = self.file_tasks.pop_front() {
            return Some(file_task);
        }
        if let Some(file_task) = self.make_use_of_unneeded().or_else(|| self.give_spares_back()) {
            return Some(file_task);
        }
        if !self.lacks_spares() || self.full_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        let number = self.next_spare;
        match self.old_spares.front().copied() {
            Some((old, length)) => {
                self.old_spares.pop_front();
                debug_assert_eq!(old, number, "spares are contiguous");
                Some(FileTask::Adopt(old, length))
            }
            None if number == self.first_spare => Some(FileTask::Create(number, self.first_capacity)),
            None => Some(FileTask::Create(number, self.segment_bytes)),
        }
    }

    /// Recycles a segment that is no longer needed if another spare is wanted and the segment has the right
    /// size. Otherwise deletes it.
    fn make_use_of_unneeded(&mut self) -> Option<FileTask> {
        let file = *self.unneeded.front()?;
        let is_wanted = self.spares.len() + self.old_spares.len() < self.spares_max;
        if is_wanted && file.length == self.segment_bytes && !self.is_short_of_room() {
            // Spares from an earlier run must be taken over first, because the number of the next spare
            // depends on them.
            if let Some((old, length)) = self.old_spares.pop_front() {
                return Some(FileTask::Adopt(old, length));
            }
            self.unneeded.pop_front();
            return Some(FileTask::Recycle(file, self.next_spare));
        }
        self.unneeded.pop_front();
        Some(FileTask::Delete(file.number, file.length))
    }

    /// Whether a frame is waiting for disk space, or the owner asked to save space.
    fn is_short_of_room(&self) -> bool {
        self.saves_room || self.stalled_until.is_some()
    }

    /// If disk space is short, deletes the spares beyond `spares_wanted`.
    fn give_spares_back(&mut self) -> Option<FileTask> {
        let spares = self.spares.len() + self.old_spares.len();
        if !self.is_short_of_room() || spares <= self.spares_wanted {
            return None;
        }
        if let Some((number, length)) = self.old_spares.pop_back() {
            return Some(FileTask::Delete(number, length));
        }
        let Spare { number, length, .. } = self.spares.pop_back()?;
        self.next_spare = number;
        Some(FileTask::Delete(number, length))
    }
}

/// The end of the log on disk.
pub(super) struct Writer {
    dir: PathBuf,
    owner: u64,
    /// The newest segment, as the header of its successor will describe it.
    newest: Predecessor,
    /// The file of the newest segment, if this process started it.
    file: Option<Box<dyn FsFile>>,
    length: u64,
    /// First live segment according to the last durable frame. The next header must not contain a later one,
    /// because it becomes durable before the State records that replace the older segments.
    first_live: u64,
    /// The header of the newest segment, if this process started it.
    header: [u8; SEGMENT_HEADER_BYTES],
    /// The previous segment, until the new header is durable.
    left: Option<SegmentFile>,
    /// The piece that is being written.
    sectors: Vec<u8>,
}

/// Reasons why a frame wasn't written.
enum WriteError {
    /// The disk has no space: the segment had to be enlarged, or the file system needs space to overwrite
    /// data (btrfs and others copy on write). Nothing was synced, so the same bytes may be written again.
    Full,
    /// The log can't continue.
    Fatal(FatalError),
}

impl Writer {
    pub(super) fn new(dir: PathBuf, owner: u64, newest: Predecessor, length: u64, first_live: u64) -> Writer {
        Writer {
            dir,
            owner,
            newest,
            file: None,
            length,
            first_live,
            header: [0; SEGMENT_HEADER_BYTES],
            left: None,
            sectors: Vec::new(),
        }
    }

    fn newest(&self) -> SegmentFile {
        let Predecessor { number, end, salt, .. } = self.newest;
        SegmentFile { number, salt, end, length: self.length }
    }

    /// Classifies the error of a write that failed or was incomplete.
    fn refused(&self, operation: &'static str, source: io::Error) -> WriteError {
        if is_full(&source) { WriteError::Full } else { self.fatal(operation, source) }
    }

    fn fatal(&self, operation: &'static str, source: io::Error) -> WriteError {
        WriteError::Fatal(self.fatal_error(operation, source))
    }

    fn fatal_error(&self, operation: &'static str, source: io::Error) -> FatalError {
        let path = segment_path(&self.dir, self.newest.number);
        FatalError { operation, path, source }
    }

    /// Moves on to the next segment. [`Writer::begin`] writes its header.
    fn roll(&mut self, spare: Spare, salt: u64) {
        assert_eq!(spare.number, self.newest.number + 1, "P6: segments follow each other");
        self.left = Some(self.newest());
        let number = spare.number;
        let owner = self.owner;
        let predecessor = self.newest;
        let first_live = self.first_live;
        let recycled_from = spare.recycled_from;
        let header = SegmentHeader { number, salt, owner, predecessor, first_live, recycled_from };
        self.header = header.encode();
        self.newest = Predecessor { number, end: SEGMENT_HEADER_BYTES as u64, salt, ..predecessor };
        self.length = spare.length;
        self.file = Some(spare.file);
    }

    /// Makes the header of the newest segment durable, if it isn't yet. Returns the previous segment, whose
    /// end the header records, once that is done.
    fn begin(&mut self) -> Result<Option<SegmentFile>, WriteError> {
        let (Some(_), Some(file)) = (self.left, self.file.as_ref()) else { return Ok(None) };
        // The rest of the header's physical sector has no frame yet, so it can be overwritten with zeros.
        self.sectors.clear();
        self.sectors.extend_from_slice(&self.header);
        self.sectors.resize(PHYSICAL_SECTOR_BYTES, 0);
        file.write_at(&self.sectors, 0).map_err(|source| self.refused("writing the header", source))?;
        file.sync_data().map_err(|source| self.fatal("syncing the header", source))?;
        Ok(self.left.take())
    }

    /// Writes a frame and returns its end. Nothing else may be written before the frame is synced.
    fn write(&mut self, frame: &mut Frame, kind: Kind) -> Result<u64, WriteError> {
        assert_eq!(frame.number, self.newest.last_frame + 1, "P0: frames become durable in order");
        let start = self.newest.end;
        let salt = self.newest.salt;
        let end = frame_end(start, frame.buffer.len());
        let Some(file) = self.file.as_ref() else {
            return Err(self.fatal("writing", io::Error::other("no segment was begun")));
        };
        if end > self.length {
            match file.preallocate(enlarged(end)) {
                Ok(()) => self.length = enlarged(end),
                Err(error) => return Err(self.refused("enlarging", error)),
            }
        }
        let unfilled = frame.buffer.len();
        fill_frame(&mut frame.buffer, start);
        seal_frame(&mut frame.buffer, kind, frame.number, frame.first_live);
        // The first frame shares a physical sector with the segment's header, which is written again
        // unchanged.
        self.sectors.clear();
        if start == SEGMENT_HEADER_BYTES as u64 {
            self.sectors.extend_from_slice(&self.header);
        }
        let mut offset = start - self.sectors.len() as u64;
        let mut place = SectorKind::First;
        let mut rest = frame.buffer.as_slice();
        let mut written = Ok(());
        while !rest.is_empty() && written.is_ok() {
            let room = (PIECE_BYTES - self.sectors.len()) / SECTOR_BYTES * STREAM_BYTES;
            let (piece, later) = rest.split_at(room.min(rest.len()));
            let at = offset + self.sectors.len() as u64;
            put_sectors(&mut self.sectors, salt, at, place, piece);
            written = file.write_at(&self.sectors, offset);
            offset += self.sectors.len() as u64;
            place = SectorKind::Later;
            rest = later;
            self.sectors.clear();
        }
        // Removes the filler, so that the frame can be written again.
        frame.buffer.truncate(unfilled);
        written.map_err(|source| self.refused("writing", source))?;
        debug_assert_eq!(offset, end, "a frame is filled up to its end");
        Ok(end)
    }

    /// Syncs the last written frame.
    fn sync(&mut self, frame: &Frame, end: u64) -> Result<(), FatalError> {
        let synced = match self.file.as_ref() {
            Some(file) => file.sync_data(),
            None => Err(io::Error::other("no segment was begun")),
        };
        synced.map_err(|source| self.fatal_error("syncing", source))?;
        self.newest.end = end;
        self.newest.last_frame = frame.number;
        self.first_live = frame.first_live;
        Ok(())
    }
}
