//! Keeps room on the disk for the next checkpoint.
//!
//! A new checkpoint is written before the old one is removed. Only checkpoints free disk space: that of
//! deleted data and that of the older log. Writes that add data are therefore rejected while there still is
//! room for a checkpoint.
//!
//! For example, the next checkpoint needs 500 MiB, and a log segment has 16 MiB. Below 564 MiB of free space the level is
//! `Low`, and the node writes a checkpoint early if that frees enough. Below 548 MiB it is `Full`. Below 500 MiB the node
//! is *stuck*: it can only fetch the leader's state from time to time, in the hope that it has become smaller.
//!
//! A full node still accepts overwrites and deletes, and they fill the log. Below 516 MiB, the next segment would take
//! the space of the checkpoint. So the node writes that checkpoint at once, and clients get `BUSY` until it is done.

use paxos::ids::MonotonicTime;

use crate::fs::Space;
use crate::log::{Log, SegmentNo};
use crate::node::api::RefusedReason;
use crate::node::capacity::level::Level;
use crate::options::NodeOptions;

/// Maximum size of a request that is accepted when only the reserved disk space is left, in bytes. Requests
/// that free space are small. Larger ones would use up the reserve.
pub(super) const RESERVE_REQUEST_BYTES: usize = 256 << 10;
/// Time between two measurements of the free space, in µs. In between, it is computed from the size of the log, so only the
/// files of other programs go unnoticed.
const MEASURE_US: u64 = 1_000_000;
/// Minimum time between checkpoints that are written only to free disk space, in µs. It is longer after a
/// checkpoint that failed, because each attempt fills the disk for a moment.
const RETRY_US: u64 = 2_000_000;
const RETRY_FULL_US: u64 = 10_000_000;
/// Maximum time that the log needs to delete the segments that a checkpoint has released, in µs.
const TRIM_US: u64 = 2_000_000;
/// Size of a checkpoint apart from the state, in bytes. Even an empty database has files.
const CHECKPOINT_BYTES: u64 = 1 << 20;
/// Number of segments that the log may start before a checkpoint frees space: one before it begins, and one while it runs.
const SEGMENTS: u64 = 2;
/// A checkpoint that is written only to free space must free at least this fraction (1/n) of its own size,
/// unless it is the last one that fits. Otherwise a nearly full node would write checkpoints all the time.
const GAIN_PART: u64 = 8;
/// Disk space reserved per byte of a request: in the log, and in the next checkpoint.
const REQUEST_FACTOR: u64 = 3;
/// A volume holds states of this fraction (1/n) of its size: two checkpoints, and the log between them.
const VOLUME_PART: u64 = 3;
/// A follower without space for a checkpoint fetches the leader's state, which may have become smaller. These
/// are the first and the longest time until the next attempt, in µs. Each attempt transfers the whole state.
pub(super) const FETCH_US: u64 = 5_000_000;
const FETCH_MAX_US: u64 = 600_000_000;

/// A node's response to a lack of disk space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Nothing helps now, or nothing is needed.
    Wait,
    Checkpoint,
    Snapshot,
}

/// The space for further log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogSpace {
    /// The next checkpoint keeps its space.
    Free,
    /// There will be space soon, when a checkpoint has trimmed the log or earlier entries are written.
    Soon,
    /// No checkpoint can free space now, so more entries take the space of the next one.
    Last,
}

/// Disk usage of the data directory's volume.
#[derive(Default)]
pub(crate) struct Volume {
    free_bytes: u64,
    total_bytes: u64,
    /// Size of the log when the free space was measured.
    log_bytes: u64,
    /// The time of the next measurement.
    due: MonotonicTime,
    /// The earliest time for a checkpoint whose only purpose is to free space.
    retry: MonotonicTime,
    /// Size of the latest checkpoint, 0 if there is none, and the oldest log segment needed with it.
    checkpoint: (u64, SegmentNo),
    /// Maximum size of the checkpoint that is being written; 0 if there is none.
    writing: u64,
    /// Free space in this turn, apart from the space reserved for the next checkpoint.
    spare_bytes: u64,
    /// The same at the beginning of the turn, without the space that requests in progress have reserved.
    settled_spare_bytes: u64,
    level: Level,
    /// Whether the latest attempt to write a checkpoint has failed.
    has_failed: bool,
    /// The time until which the log may be deleting segments, after a checkpoint.
    trims_until: Option<MonotonicTime>,
    /// Whether an error about the full disk was logged.
    is_reported: bool,
    /// Whether there is no space for a checkpoint, so that this node can't free any by itself.
    is_stuck: bool,
    /// While it is stuck: when it may fetch a state, and how long it waits after that.
    fetch: MonotonicTime,
    fetch_wait_us: u64,
}

/// Maximum size of a checkpoint for a state of this size, in bytes. Large values take 6 % more space on disk
/// than in memory, small ones less.
fn checkpoint_bytes(state_bytes: u64) -> u64 {
    CHECKPOINT_BYTES + state_bytes / 8 * 9
}

impl Volume {
    pub(crate) fn new(checkpoint_bytes: u64, oldest: SegmentNo) -> Volume {
        let checkpoint = (checkpoint_bytes, oldest);
        Volume {
            free_bytes: u64::MAX,
            spare_bytes: u64::MAX,
            checkpoint,
            fetch_wait_us: 2 * FETCH_US,
            ..Volume::default()
        }
    }

    /// The last measurement, if there is one.
    pub(super) fn space(&self) -> Option<Space> {
        let Volume { free_bytes, total_bytes, .. } = *self;
        (free_bytes != u64::MAX).then_some(Space { free_bytes, total_bytes })
    }

    /// Whether a checkpoint or a snapshot is being written.
    pub(super) fn is_writing(&self) -> bool {
        self.writing > 0
    }

    /// Whether writes that add data are refused until a checkpoint has freed space.
    pub(super) fn is_full(&self) -> bool {
        self.level == Level::Full
    }

    pub(super) fn fits_checkpoint(&self) -> bool {
        !self.is_stuck
    }

    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare_bytes
    }

    /// Size of the requests that still fit, in bytes.
    pub(super) fn room_for_requests(&self) -> u64 {
        self.spare_bytes / REQUEST_FACTOR
    }

    /// Maximum size of the states that this volume can hold in the long run, in bytes.
    pub(super) fn state_bytes_max(&self, segment_bytes: u64) -> u64 {
        let (checkpoint_bytes, _) = self.checkpoint;
        // Twice the space at which the level becomes `Low`.
        let reserved = 4 * SEGMENTS * segment_bytes;
        self.free_bytes.saturating_add(self.log_bytes + checkpoint_bytes).saturating_sub(reserved)
            / VOLUME_PART
    }

    /// Reserves space for a request that adds data.
    pub(super) fn take(&mut self, request_bytes: usize) -> Result<(), RefusedReason> {
        let taken = REQUEST_FACTOR * request_bytes as u64;
        if self.is_full() || taken > self.spare_bytes {
            return Err(RefusedReason::DiskFull);
        }
        self.spare_bytes -= taken;
        Ok(())
    }

    /// Reserves space for the log entry of a request that adds no data, if the result is [`LogSpace::Free`].
    pub(super) fn take_log(&mut self, log: &Log, request_bytes: usize, segment_bytes: u64) -> LogSpace {
        if self.level == Level::Ample {
            return LogSpace::Free;
        }
        // A segment that has just begun takes its space only when its spare is replaced.
        if self.spare_bytes >= segment_bytes * (1 + log.missing_spares()) {
            self.spare_bytes = self.spare_bytes.saturating_sub(request_bytes as u64);
            return LogSpace::Free;
        }
        if self.is_stuck || self.has_failed {
            return LogSpace::Last;
        }
        let is_writing_entries = log.missing_spares() > 0 || self.settled_spare_bytes >= segment_bytes;
        if self.can_trim(log) || self.trims_until.is_some() || is_writing_entries {
            LogSpace::Soon
        } else {
            LogSpace::Last
        }
    }

    /// Whether a checkpoint would let the log delete a segment.
    fn can_trim(&self, log: &Log) -> bool {
        let (_, oldest_needed) = self.checkpoint;
        self.is_writing() || log.newest_segment() > oldest_needed
    }

    /// Whether the next checkpoint keeps its space when an entry of this size is stored. If the log can be
    /// trimmed, another segment of it must fit as well, because the checkpoint comes first.
    pub(super) fn leaves_room_for_checkpoint(&self, log: &Log, entry_bytes: u64, segment_bytes: u64) -> bool {
        let needed = REQUEST_FACTOR * entry_bytes + segment_bytes;
        needed <= self.spare_bytes || (!self.can_trim(log) && entry_bytes <= RESERVE_REQUEST_BYTES as u64)
    }

    /// Uses up the next attempt of a stuck node to fetch a state, if one is due. The time between two attempts doubles.
    pub(super) fn take_fetch(&mut self, now: MonotonicTime) -> Remedy {
        if !self.is_stuck || now < self.fetch {
            return Remedy::Wait;
        }
        self.fetch = now.plus(self.fetch_wait_us);
        self.fetch_wait_us = (2 * self.fetch_wait_us).min(FETCH_MAX_US);
        Remedy::Snapshot
    }

    /// Updates the level for states of this size. Asks for a checkpoint if space is scarce and one frees enough.
    /// `pending_bytes` is the part of the states that belongs to requests in progress.
    pub(super) fn check(
        &mut self,
        log: &mut Log,
        state_bytes: u64,
        pending_bytes: u64,
        options: &NodeOptions,
    ) -> Remedy {
        let now = options.env.now();
        self.trims_until = self.trims_until.filter(|until| now < *until);
        // While a checkpoint is being written, it uses the reserved space.
        if now >= self.due && !self.is_writing() {
            self.measure(log, options);
        }
        let (last, segment) = self.checkpoint;
        let free = self.free_bytes.saturating_add(self.log_bytes).saturating_sub(log.disk_bytes());
        let next = checkpoint_bytes(state_bytes);
        // The checkpoint in progress needs space in addition to the last one until it is complete, and then
        // the next one does.
        let needed = self.writing.max(next + self.writing.saturating_sub(last));
        self.spare_bytes = free.saturating_sub(needed);
        self.settled_spare_bytes =
            self.spare_bytes.saturating_add(next - checkpoint_bytes(state_bytes - pending_bytes));
        self.update_stuck(free, needed, now);
        let segment_bytes = options.bounds.segment_bytes;
        let level = next_level(self.level, free, needed, segment_bytes);
        if std::mem::replace(&mut self.level, level) != level {
            log.save_room(level > Level::Ample);
            self.report_room(free, needed);
        }
        if level > Level::Ample && !self.is_writing() {
            let log_bytes = log.newest_segment().0.saturating_sub(segment.0) * segment_bytes;
            let gain = last.saturating_sub(needed) + log_bytes;
            let is_last_chance = free < needed + segment_bytes && log_bytes > 0;
            // Clients wait for the last checkpoint that fits.
            let may_begin = now >= self.retry || (is_last_chance && !self.has_failed);
            if may_begin && free >= needed && (gain >= needed / GAIN_PART || is_last_chance) {
                self.retry = now.plus(staggered(RETRY_US, options));
                return Remedy::Checkpoint;
            }
        }
        Remedy::Wait
    }

    fn update_stuck(&mut self, free: u64, needed: u64, now: MonotonicTime) {
        let is_stuck = free < needed && !self.is_writing();
        if is_stuck && !self.is_stuck {
            self.fetch = self.fetch.max(now.plus(FETCH_US));
        }
        self.is_stuck = is_stuck;
        // A checkpoint or a snapshot that is being written only interrupts the shortage.
        if !is_stuck && !self.is_writing() {
            self.fetch = now;
            self.fetch_wait_us = 2 * FETCH_US;
        }
    }

    fn measure(&mut self, log: &Log, options: &NodeOptions) {
        self.due = options.env.now().plus(MEASURE_US);
        // If the free space can't be measured, a failing write will show that the disk is full.
        let space = options.env.fs().space(&options.data_dir).unwrap_or(Space::UNLIMITED);
        self.free_bytes = space.free_bytes;
        self.total_bytes = space.total_bytes;
        self.log_bytes = log.disk_bytes();
    }

    /// Logs that the disk is full, and later that it has room again. Short changes in between aren't logged.
    fn report_room(&mut self, free: u64, needed: u64) {
        let free_mib = free >> 20;
        let needed_mib = needed >> 20;
        match (self.level, self.is_reported) {
            (Level::Full, false) => tracing::error!(
                target: "runtime::node::capacity",
                free_mib,
                needed_mib,
                "the disk is full, apart from the space for the next checkpoint: writes that add data are refused; deletes still work"
            ),
            (Level::Ample, true) => {
                tracing::info!(target: "runtime::node::capacity", free_mib, needed_mib, "the disk has room again");
            }
            _ => return,
        }
        self.is_reported = self.is_full();
    }

    /// Reserves space for a checkpoint or a snapshot of states of this size, and returns that space, in bytes.
    pub(super) fn begin_writing(&mut self, state_bytes: u64) -> u64 {
        self.writing = checkpoint_bytes(state_bytes);
        self.writing
    }

    pub(super) fn end_writing(&mut self) {
        self.writing = 0;
    }

    /// Handles the end of a checkpoint. `done` is its size and the first log segment that is still needed, or
    /// `None` if it failed.
    pub(super) fn end_checkpoint(
        &mut self,
        log: &Log,
        done: Option<(u64, SegmentNo)>,
        options: &NodeOptions,
    ) {
        self.end_writing();
        self.measure(log, options);
        self.has_failed = done.is_none();
        self.trims_until = done.map(|_| options.env.now().plus(TRIM_US));
        match done {
            Some(done) => self.checkpoint = done,
            None => self.retry = options.env.now().plus(staggered(RETRY_FULL_US, options)),
        }
    }
}

/// A checkpoint also saves the data of the newest segment, which stays. So `Full` begins one segment earlier.
fn next_level(level: Level, free: u64, checkpoint: u64, segment: u64) -> Level {
    level.next(|level, is_there| {
        let segments = if level == Level::Full { SEGMENTS + 1 } else { 2 * SEGMENTS };
        free < checkpoint + (segments + u64::from(is_there)) * segment
    })
}

/// Adds a delay that depends on the node id, so that nodes on the same volume write their checkpoints one
/// after another.
fn staggered(least_us: u64, options: &NodeOptions) -> u64 {
    least_us + least_us / 4 * u64::from(options.node.0 % 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_left_only_a_segment_beyond_where_it_began() {
        // The next checkpoint takes 50, a segment 10.
        let free = [95, 90, 89, 95, 80, 79, 85, 89, 90, 99, 100];
        let levels = free.iter().scan(Level::Ample, |level, free| {
            *level = next_level(*level, *free, 50, 10);
            Some(*level)
        });
        use Level::{Ample, Full, Low};
        let expected = [Ample, Ample, Low, Low, Low, Full, Full, Full, Low, Low, Ample];
        assert_eq!(levels.collect::<Vec<_>>(), expected);
        assert_eq!(next_level(Full, u64::MAX, 50, 10), Ample);
    }
}
