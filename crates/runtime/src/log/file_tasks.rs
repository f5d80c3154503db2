//! Creates spare segments ahead of time and deletes segments that are no longer needed, in the background.
//!
//! The log gets a spare only after its contents, length and name are durable. A spare is either filled with
//! zeros or recycled from an old segment. In a recycled spare every sector is blank or belongs to the old
//! segment. Spares are created in ascending order and removed in descending order, so a gap always means that
//! a segment was lost. If the disk is full or there are no file handles left, the task waits and retries.
//! Every other error ends the process, as in the log itself.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use tokio::time::Instant;

use super::FatalError;
use super::format::{SegmentFile, SpareHeader, segment_path};
use super::recovery::{any_written, spare_header};
use super::writer::{FileTask, Shared, Spare};
use crate::fs::{FsFile, PHYSICAL_SECTOR_BYTES, is_full, is_scarce, write_whole_sectors};

/// Segments are cleared in pieces of this size when they are recycled.
const PIECE_BYTES: usize = 1 << 20;

impl Shared {
    /// Body of the background thread.
    pub(super) fn run_file_tasks(&self) {
        let mut queue = self.queue.lock();
        while !queue.failed && !queue.stop_file_tasks {
            match queue.next_file_task() {
                Some(file_task) => MutexGuard::unlocked(&mut queue, || self.do_file_task(file_task)),
                None => match queue.full_until.filter(|_| queue.lacks_spares()) {
                    Some(at) => {
                        self.file_tasks.wait_until(&mut queue, at.into_std());
                    }
                    None => self.file_tasks.wait(&mut queue),
                },
            }
        }
    }

    /// Runs all pending file tasks. Tries only once if the disk is full. For logs without threads.
    pub(super) fn do_file_tasks(&self) {
        self.queue.lock().full_until = None;
        loop {
            let mut queue = self.queue.lock();
            if queue.failed || queue.full_until.is_some() {
                return;
            }
            let Some(file_task) = queue.next_file_task() else { return };
            drop(queue);
            self.do_file_task(file_task);
        }
    }

    fn do_file_task(&self, file_task: FileTask) {
        let (number, done) = match file_task {
            FileTask::Delete(number, bytes) => (number, self.delete(number, bytes)),
            FileTask::Cut(number, bytes, end) => (number, self.cut(number, bytes, end)),
            FileTask::Adopt(number, bytes) => (number, self.adopt(number, bytes)),
            FileTask::Create(number, bytes) => (number, self.create(number, bytes)),
            FileTask::Recycle(file, number) => (file.number, self.recycle(file, number)),
        };
        if let Err(source) = done {
            if is_scarce(&source) && self.queue.lock().stop_file_tasks {
                // The next start completes the task.
                return;
            }
            let path = segment_path(&self.dir, number);
            self.fail(FatalError { operation: file_task.name(), path, source });
        }
    }

    /// Retries while the process has no file handle left, so that a flood of connections doesn't end the
    /// node.
    fn retry_without_handles<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match call() {
                Err(error) if is_scarce(&error) && !self.queue.lock().stop_file_tasks => {
                    tracing::warn!(%error, "postponed the maintenance of the log's files");
                    std::thread::sleep(self.options.retry);
                }
                done => return done,
            }
        }
    }

    fn sync_names(&self) -> io::Result<()> {
        self.retry_without_handles(|| self.fs.sync_dir(&self.dir))
    }

    fn delete(&self, number: u64, bytes: u64) -> io::Result<()> {
        self.retry_without_handles(|| self.fs.remove(&segment_path(&self.dir, number)))?;
        self.sync_names()?;
        self.room_returned(bytes);
        Ok(())
    }

    fn cut(&self, number: u64, bytes: u64, end: u64) -> io::Result<()> {
        self.retry_without_handles(|| self.fs.open(&segment_path(&self.dir, number)))?.truncate(end)?;
        self.room_returned(bytes - end);
        Ok(())
    }

    fn room_returned(&self, bytes: u64) {
        self.disk_bytes.fetch_sub(bytes, Ordering::Relaxed);
        let mut queue = self.queue.lock();
        let now = Instant::now();
        queue.full_until = queue.full_until.map(|_| now);
        queue.stalled_until = queue.stalled_until.map(|_| now);
        self.work.notify_one();
    }

    /// Takes over a spare from an earlier run if it is valid. Otherwise removes it and all later ones.
    fn adopt(&self, number: u64, bytes: u64) -> io::Result<()> {
        let file = self.retry_without_handles(|| self.fs.open(&segment_path(&self.dir, number)))?;
        let is_meant = |header: &SpareHeader| bytes == self.options.segment_bytes && header.number == number;
        let recycled_from = match spare_header(&*file, number)?.filter(is_meant) {
            Some(header) if !any_written(&*file, header.recycled_from, |_| true)? => header.recycled_from,
            _ => return self.remove_old_spares(number, bytes),
        };
        file.sync_data()?;
        self.sync_names()?;
        self.ready(Spare { number, recycled_from, file, length: bytes });
        Ok(())
    }

    /// Makes a spare of a segment that is no longer needed. Until the rename, recovery deletes the file.
    fn recycle(&self, segment: SegmentFile, number: u64) -> io::Result<()> {
        let SegmentFile { number: old, salt: recycled_from, length, .. } = segment;
        let file = self.retry_without_handles(|| self.fs.open(&segment_path(&self.dir, old)))?;
        match clear(&*file, segment, number) {
            // On this file system, overwriting data needs free space. Deleting the segment provides some.
            Err(error) if is_full(&error) => return self.delete(old, length),
            cleared => cleared?,
        }
        file.sync_data()?;
        let old = segment_path(&self.dir, old);
        let new = segment_path(&self.dir, number);
        self.retry_without_handles(|| self.fs.rename(&old, &new))?;
        self.sync_names()?;
        self.ready(Spare { number, recycled_from, file, length });
        Ok(())
    }

    fn remove_old_spares(&self, number: u64, bytes: u64) -> io::Result<()> {
        let mut old = std::mem::take(&mut self.queue.lock().old_spares);
        old.push_front((number, bytes));
        for (number, bytes) in old.into_iter().rev() {
            self.delete(number, bytes)?;
        }
        Ok(())
    }

    fn create(&self, number: u64, bytes: u64) -> io::Result<()> {
        match self.try_create(number, bytes) {
            Ok(spare) => {
                self.disk_bytes.fetch_add(bytes, Ordering::Relaxed);
                self.ready(spare);
                Ok(())
            }
            Err(error) if is_full(&error) => {
                match self.fs.remove(&segment_path(&self.dir, number)) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    _ => self.sync_names()?,
                }
                let mut queue = self.queue.lock();
                queue.full_until = Some(Instant::now() + self.options.retry);
                self.refresh_full(&queue);
                // The log thread may be about to stop, and must not wait for this spare.
                self.work.notify_one();
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn try_create(&self, number: u64, bytes: u64) -> io::Result<Spare> {
        let file = self.retry_without_handles(|| self.fs.create(&segment_path(&self.dir, number)))?;
        file.preallocate(bytes)?;
        file.sync_data()?;
        self.sync_names()?;
        Ok(Spare { number, recycled_from: 0, file, length: bytes })
    }

    fn ready(&self, spare: Spare) {
        let mut queue = self.queue.lock();
        debug_assert_eq!(spare.number, queue.next_spare, "spares are made in order");
        queue.next_spare = spare.number + 1;
        queue.spares.push_back(spare);
        queue.full_until = None;
        self.refresh_full(&queue);
        self.work.notify_one();
    }
}

/// Prepares a segment for reuse. Writes zeros after its last frame, because sectors from even earlier uses
/// would look like damage there. Then writes the header of a spare, which isn't synced yet.
fn clear(file: &dyn FsFile, segment: SegmentFile, number: u64) -> io::Result<()> {
    let SegmentFile { salt: recycled_from, end, length, .. } = segment;
    let mut cleared = end.next_multiple_of(PHYSICAL_SECTOR_BYTES as u64).min(length);
    write_whole_sectors(file, &vec![0; (cleared - end) as usize], end)?;
    while cleared < length {
        let piece = usize::try_from(length - cleared).map_or(PIECE_BYTES, |left| left.min(PIECE_BYTES));
        file.write_at(&vec![0; piece], cleared)?;
        file.sync_data()?;
        cleared += piece as u64;
    }
    write_whole_sectors(file, &SpareHeader { number, recycled_from }.encode(), 0)
}

impl FileTask {
    fn name(self) -> &'static str {
        match self {
            FileTask::Delete(..) => "removing",
            FileTask::Cut(..) => "cutting",
            FileTask::Adopt(..) => "taking over",
            FileTask::Create(..) => "creating",
            FileTask::Recycle(..) => "recycling",
        }
    }
}
