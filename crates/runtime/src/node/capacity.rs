//! Checks whether there is room for more data: on this node's disk, in its memory, and on the other voters of
//! a group.
//!
//! Only the leader checks this, before it proposes a request. `apply` never depends on it. Requests that free
//! space are always accepted, and so are requests between groups, which must be completed.
//!
//! Only data counts towards the memory limit. The reclaimable part of the states doesn't: the program keeps it within
//! [`Capacity::room_for_reclaimable`]. Requests in progress make a write wait, but don't make it fail.
//!
//! Clones and kept entries need memory only for a while. They reduce the *headroom*, and writes slow down when that is
//! scarce.
//!
//! A new checkpoint is written before the old one is removed. Only checkpoints free disk space: that of
//! deleted data and that of the older log. Writes that add data are therefore rejected while there still is
//! room for a checkpoint.

use std::sync::Arc;

use paxos::ids::{MonotonicTime, Slot};
use paxos::message::{CaughtUpEntry, Message, Payload};
use paxos::quorum::Voters;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;

use crate::fs::Space;
use crate::log::{Log, Room, SegmentNo};
use crate::node::api::{Health, RefusedReason, WriteFlags};
use crate::node::group_replica::GroupReplica;
use crate::node::links::Links;
use crate::options::NodeOptions;
use crate::peers::{Network, UNLIMITED};

/// From this percentage of the memory limit on, the node logs a warning.
const LOW_PERCENT: u64 = 80;
/// From this percentage on, the node reports that its memory is full, because the next large value may not
/// fit.
const FULL_PERCENT: u64 = 95;
/// Maximum percentage of the node's memory for states, clones and entries. The rest is for buffers and the allocator.
const ALLOCATED_PERCENT: u64 = 75;
/// The headroom is scarce below this percentage of the node's memory.
const SCARCE_PERCENT: u64 = 10;
/// A state counts for at least this percentage of its allocated memory.
const COUNTED_PERCENT: u64 = 75;
/// Maximum size of a request that is accepted when only the reserved disk space is left, in bytes. Requests
/// that free space are small. Larger ones would use up the reserve.
const RESERVE_REQUEST_BYTES: usize = 256 << 10;
/// How often the free space is measured, in µs. Between measurements it is computed from the size of the log.
const MEASURE_US: u64 = 1_000_000;
/// Minimum time between checkpoints that are written only to free disk space, in µs. It is longer after a
/// checkpoint that failed.
const RETRY_US: u64 = 2_000_000;
const RETRY_FULL_US: u64 = 10_000_000;
/// Size of a checkpoint apart from the state, in bytes.
const CHECKPOINT_BYTES: u64 = 1 << 20;
/// Number of segments that the log may start before a checkpoint frees space.
const SEGMENTS: u64 = 2;
/// A checkpoint that is written only to free space must free at least this fraction (1/n) of its own size,
/// unless it is the last one that fits.
const GAIN_PART: u64 = 8;
/// Disk space reserved per byte of a request: in the log, and in the next checkpoint.
const REQUEST_FACTOR: u64 = 3;
/// A volume holds states of this fraction (1/n) of its size: two checkpoints, and the log between them.
const VOLUME_PART: u64 = 3;
/// A follower without space for a checkpoint fetches the leader's state, which may have become smaller. These
/// are the first and the longest time until the next attempt, in µs.
const FETCH_US: u64 = 5_000_000;
const FETCH_MAX_US: u64 = 600_000_000;

/// The memory usage of the states in this turn.
#[derive(Default)]
struct MemoryUse {
    /// Size of the states without the next two parts, in bytes.
    data_bytes: u64,
    /// Size of the part of the states that can be dropped, in bytes.
    reclaimable_bytes: u64,
    /// Size of the requests that were accepted and haven't ended yet, in bytes.
    pending_bytes: u64,
    /// The amount by which wasted memory raises the size of the data, in bytes.
    overhead_bytes: u64,
    /// The memory that may still be allocated, in bytes; `None` if it isn't known.
    headroom: Option<u64>,
    /// For each replica, the free space of its voters. Computed for the first request of a turn.
    of_voters: Vec<Option<OfVoters>>,
    level: Level,
}

/// The free space of all voters of a group.
#[derive(Clone, Copy)]
struct OfVoters {
    /// Room for the state on the voter with the least free memory, in bytes.
    least: u64,
    /// Whether the voters without a full disk are no quorum.
    most_disks_are_full: bool,
}

impl MemoryUse {
    /// Size of the states after all accepted requests are applied, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.data_bytes - self.overhead_bytes.min(self.data_bytes)
            + self.reclaimable_bytes
            + self.pending_bytes
    }
}

/// The fill level of the memory or the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    #[default]
    Ample,
    /// The node logs a warning, or writes a checkpoint if that frees enough disk space.
    Low,
    /// Writes that add data are rejected.
    Full,
}

impl Level {
    /// The highest level that `is_reached` confirms. Its second argument tells whether the level was reached
    /// already. The threshold is lower then, so that a node doesn't alternate between rejecting and accepting
    /// writes.
    fn next(self, is_reached: impl Fn(Level, bool) -> bool) -> Level {
        let levels = [Level::Full, Level::Low];
        levels.into_iter().find(|level| is_reached(*level, self >= *level)).unwrap_or(Level::Ample)
    }

    fn next_of_memory(self, state_bytes: u64, limit: u64) -> Level {
        let percent = u128::from(state_bytes) * 100 / u128::from(limit.max(1));
        self.next(|level, is_there| {
            let threshold = if level == Level::Full { FULL_PERCENT } else { LOW_PERCENT };
            percent >= u128::from(if is_there { threshold - 5 } else { threshold })
        })
    }

    fn next_of_disk(self, free: u64, checkpoint: u64, segment: u64) -> Level {
        self.next(|level, is_there| {
            let segments = if level == Level::Full { SEGMENTS } else { 2 * SEGMENTS };
            free < checkpoint + (segments + u64::from(is_there)) * segment
        })
    }
}

/// Disk usage of the data directory's volume.
#[derive(Default)]
pub(crate) struct Volume {
    free_bytes: u64,
    total_bytes: u64,
    /// Size of the log when the free space was measured.
    log_bytes: u64,
    /// When to measure again.
    due: MonotonicTime,
    /// When a checkpoint may be written only to free space.
    retry: MonotonicTime,
    /// Size of the latest checkpoint, 0 if there is none, and the oldest log segment needed with it.
    checkpoint: (u64, SegmentNo),
    /// Maximum size of the checkpoint that is being written; 0 if there is none.
    writing: u64,
    /// Free space in this turn, apart from the space reserved for the next checkpoint.
    spare_bytes: u64,
    level: Level,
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
        Volume { free_bytes: u64::MAX, spare_bytes: u64::MAX, checkpoint, ..Volume::default() }
    }

    fn is_writing(&self) -> bool {
        self.writing > 0
    }

    /// Whether writes that add data must wait until a checkpoint has freed space.
    pub(crate) fn is_full(&self) -> bool {
        self.level == Level::Full
    }

    /// Reserves space for a request that adds data. Returns false if there isn't enough.
    pub(crate) fn take(&mut self, request_bytes: usize) -> bool {
        let taken = REQUEST_FACTOR * request_bytes as u64;
        let fits = !self.is_full() && taken <= self.spare_bytes;
        if fits {
            self.spare_bytes -= taken;
        }
        fits
    }

    /// Whether the next checkpoint keeps its space when an entry of this size is stored. If the log can be
    /// trimmed, another segment of it must fit as well, because the checkpoint comes first.
    fn leaves_room_for_checkpoint(&self, entry_bytes: u64, segment_bytes: u64, can_trim: bool) -> bool {
        let needed = REQUEST_FACTOR * entry_bytes + segment_bytes;
        needed <= self.spare_bytes || (!can_trim && entry_bytes <= RESERVE_REQUEST_BYTES as u64)
    }

    /// Whether a node that is stuck should fetch a state now. The time between two attempts doubles.
    fn may_fetch(&mut self, now: MonotonicTime) -> bool {
        let is_due = self.is_stuck && now >= self.fetch;
        if is_due {
            self.fetch = now.plus(self.fetch_wait_us);
            self.fetch_wait_us = (2 * self.fetch_wait_us).min(FETCH_MAX_US);
        }
        is_due
    }
}

/// The room in the memory and on the disk of a node.
pub(crate) struct Capacity {
    options: NodeOptions,
    network: Arc<Network>,
    memory: MemoryUse,
    volume: Volume,
}

impl Capacity {
    pub(crate) fn new(options: NodeOptions, network: Arc<Network>, volume: Volume) -> Capacity {
        Capacity { options, network, memory: MemoryUse::default(), volume }
    }

    /// The last measurement of the volume, if there is one.
    pub(crate) fn space(&self) -> Option<Space> {
        let Volume { free_bytes, total_bytes, .. } = self.volume;
        (free_bytes != u64::MAX).then_some(Space { free_bytes, total_bytes })
    }

    /// Updates the free space that peers are informed about.
    pub(crate) fn publish(&mut self, disk_full: bool) {
        let room = match self.options.bounds.state_bytes_max() {
            Some(limit) => {
                self.log_level(limit);
                limit.saturating_sub(self.memory.data_bytes)
            }
            None => UNLIMITED,
        };
        self.network.rooms.set_own(room, disk_full);
        self.network.rooms.set_headroom(self.memory.headroom.filter(|bytes| *bytes < self.scarce_bytes()));
    }

    /// Measures the states at the beginning of a turn. `reserved` bytes of memory must stay free.
    pub(super) fn measure_states<S: StateMachine>(
        &mut self,
        replicas: &[GroupReplica<S>],
        links: &Links,
        reserved: u64,
    ) {
        self.memory.of_voters.clear();
        self.memory.of_voters.resize(replicas.len(), None);
        let (mut total, mut reclaimable, mut in_progress, mut unapplied) = (0, 0, 0, 0);
        for hosted in replicas {
            total += hosted.catch_up.unloaded.unwrap_or_else(|| hosted.machine.state_bytes());
            reclaimable += reclaimable_bytes(&hosted.machine, links);
            in_progress += hosted.machine.in_progress_bytes();
            unapplied += hosted.pending_bytes();
        }
        self.memory.data_bytes = total.saturating_sub(reclaimable + in_progress) + self.memory.overhead_bytes;
        self.memory.reclaimable_bytes = reclaimable;
        self.memory.pending_bytes = in_progress + unapplied;
        let entries: u64 = replicas.iter().map(|hosted| hosted.replica.log().bytes()).sum();
        let allocated =
            S::allocated_in_process().max(self.memory.data_bytes) + reclaimable + in_progress + entries;
        let allowed = self.options.bounds.memory_bytes / 100 * ALLOCATED_PERCENT;
        self.memory.headroom = (allowed > 0).then(|| allowed.saturating_sub(allocated + reserved));
    }

    /// Compares the states with their allocated memory. This takes too long for every turn.
    pub(super) fn measure_overhead<S: StateMachine>(&mut self, replicas: &[GroupReplica<S>]) {
        if self.options.bounds.counts_overhead {
            let of = |it: &GroupReplica<S>| {
                (it.machine.allocated_bytes() / 100 * COUNTED_PERCENT)
                    .saturating_sub(it.machine.state_bytes())
            };
            self.memory.overhead_bytes = replicas.iter().map(of).sum();
        }
    }

    fn scarce_bytes(&self) -> u64 {
        self.options.bounds.memory_bytes / 100 * SCARCE_PERCENT
    }

    /// Whether the states must give up their clones. A checkpoint frees its own clone soon, which may be enough.
    pub(crate) fn needs_clones_dropped(&self, is_checkpointing: bool) -> bool {
        let threshold = self.scarce_bytes() / if is_checkpointing { 16 } else { 4 };
        self.memory.headroom.is_some_and(|bytes| bytes < threshold)
    }

    /// The size of the log that a restart can easily hold in memory, in bytes.
    pub(crate) fn room_for_log(&self) -> u64 {
        self.memory.headroom.unwrap_or(UNLIMITED) / 3
    }

    /// The memory for the entries that a peer's catch-up needs, in bytes.
    pub(crate) fn room_for_entries(&self) -> u64 {
        let limit = self.options.bounds.state_bytes_max().unwrap_or(UNLIMITED);
        self.memory.headroom.unwrap_or(UNLIMITED).min(limit) / 3
    }

    /// The space that the data leaves for the reclaimable parts of all states, in memory and on disk, in bytes.
    pub(crate) fn room_for_reclaimable(&self, log: &Log) -> u64 {
        if self.disk_is_full(log) {
            return 0;
        }
        let Volume { free_bytes, log_bytes, checkpoint: (checkpoint_bytes, _), .. } = self.volume;
        let reserved = 4 * SEGMENTS * self.options.bounds.segment_bytes;
        let usable = free_bytes.saturating_add(log_bytes + checkpoint_bytes).saturating_sub(reserved);
        let limit = self.options.bounds.state_bytes_max().unwrap_or(UNLIMITED);
        limit.min(usable / VOLUME_PART).saturating_sub(self.memory.data_bytes)
    }

    /// Whether this node's disk has no room for more data.
    pub(crate) fn disk_is_full(&self, log: &Log) -> bool {
        log.disk_full() || self.volume.is_full()
    }

    fn log_level(&mut self, limit: u64) {
        let state_bytes = self.memory.data_bytes;
        let level = self.memory.level.next_of_memory(state_bytes, limit);
        if std::mem::replace(&mut self.memory.level, level) == level {
            return;
        }
        match level {
            Level::Ample => tracing::info!(state_bytes, limit, "the data is well below limits.state again"),
            Level::Low => tracing::warn!(
                state_bytes,
                limit,
                "the data is close to limits.state; at the limit, writes that add data are refused"
            ),
            Level::Full => tracing::error!(
                state_bytes,
                limit,
                "memory is full: writes that would exceed limits.state are refused; deletes still work"
            ),
        }
    }

    /// Reserves room for a request of this size to the replica at `index`.
    pub(crate) fn take_room(
        &mut self,
        log: &Log,
        index: usize,
        voters: &Voters,
        flags: WriteFlags,
        request_bytes: usize,
    ) -> Result<(), RefusedReason> {
        let OfVoters { least, most_disks_are_full } = self.of_voters(index, voters);
        let disk_takes = match log.room() {
            Room::Plenty => !flags.grows || (!most_disks_are_full && self.volume.take(request_bytes)),
            Room::Reserve => !flags.grows && request_bytes <= RESERVE_REQUEST_BYTES,
            Room::None => false,
        };
        if !disk_takes {
            return Err(RefusedReason::DiskFull);
        }
        if flags.grows && least < request_bytes as u64 {
            return Err(RefusedReason::StateFull);
        }
        // The requests in progress may only overwrite data, so this one may fit after them.
        if flags.grows && least - (request_bytes as u64) < self.memory.pending_bytes {
            return Err(RefusedReason::Busy);
        }
        self.memory.pending_bytes += request_bytes as u64;
        Ok(())
    }

    /// Returns the room for the state of a group: the free memory of the voter with the least, minus the
    /// requests in progress. `None` without a limit.
    pub(crate) fn room_bytes(&self, voters: &Voters) -> Option<u64> {
        let OfVoters { least, .. } = self.ask_voters(voters);
        (least != UNLIMITED).then(|| least.saturating_sub(self.memory.pending_bytes))
    }

    /// Size of the state of further replicas that this node can take, in bytes. Its memory shouldn't run low, and
    /// its disk must hold two checkpoints.
    pub(crate) fn room_for_replicas(&self, log: &Log) -> u64 {
        let limit =
            self.options.bounds.state_bytes_max().map_or(UNLIMITED, |limit| limit / 100 * LOW_PERCENT);
        let disk = if self.disk_is_full(log) { 0 } else { self.volume.spare_bytes / REQUEST_FACTOR };
        limit.saturating_sub(self.memory.data_bytes + self.memory.pending_bytes).min(disk)
    }

    /// The free space of a replica's voters in this turn.
    fn of_voters(&mut self, index: usize, voters: &Voters) -> OfVoters {
        if let Some(Some(known)) = self.memory.of_voters.get(index) {
            return *known;
        }
        let known = self.ask_voters(voters);
        if let Some(place) = self.memory.of_voters.get_mut(index) {
            *place = Some(known);
        }
        known
    }

    fn ask_voters(&self, voters: &Voters) -> OfVoters {
        let (own, _) = self.network.rooms.own();
        let least = self.network.rooms.least(|peer| voters.contains(peer)).min(own);
        let full = self.network.rooms.full_disks(|peer| voters.contains(peer));
        OfVoters { least, most_disks_are_full: full > 0 && 2 * (voters.len() - full) <= voters.len() }
    }

    /// Whether a replica that had to drop a message should fetch a state, which may be smaller than its own.
    /// Otherwise it catches up from the log of the others, after a checkpoint has freed space here.
    pub(crate) fn needs_snapshot<S: StateMachine>(
        &mut self,
        log: &Log,
        hosted: &mut GroupReplica<S>,
    ) -> bool {
        let now = self.options.env.now();
        // A large entry may never fit, although a checkpoint does. Only a newer state gets past it then.
        let is_too_large =
            log.room() == Room::Plenty && log.unsynced_bytes() <= self.options.bounds.unsynced_bytes;
        let is_blocked = is_too_large && !self.volume.is_stuck && hosted.stays_blocked(now, FETCH_US);
        !self.volume.is_writing() && (is_blocked || self.volume.may_fetch(now))
    }

    /// Whether an incoming message has entries that this node can't store, because the disk is full or too
    /// much of the log is unsynced.
    pub(crate) fn has_no_room_for<S: StateMachine>(
        &self,
        log: &Log,
        hosted: &[GroupReplica<S>],
        index: usize,
        message: &Message<Payload>,
    ) -> bool {
        let bytes = match message {
            Message::Accept { entry, .. } => entry.bytes(),
            Message::CatchUpResponse { entries, .. } if !entries.is_empty() => {
                let bytes = |caught: &CaughtUpEntry<Payload>| match caught {
                    CaughtUpEntry::Entry(entry) => entry.bytes(),
                    CaughtUpEntry::Same(_) => 0,
                };
                entries.iter().map(bytes).max().unwrap_or_default()
            }
            _ => return false,
        };
        let fits = match log.room() {
            Room::Plenty => {
                let segment_bytes = self.options.bounds.segment_bytes;
                self.volume.leaves_room_for_checkpoint(bytes, segment_bytes, self.can_trim_log(log))
            }
            // The leader may not know yet that this disk is full, or may have a majority without this node.
            Room::Reserve => bytes <= self.options.bounds.batch_bytes as u64,
            Room::None => false,
        };
        let excess = log.unsynced_bytes().saturating_sub(self.options.bounds.unsynced_bytes);
        let was_admitted = matches!(message, Message::CatchUpResponse { .. }) && log.room() == Room::Plenty;
        !fits || (excess > 0 && !was_admitted && excess > bytes_in_flight(hosted, index, message))
    }

    /// Whether an outgoing message requests entries while too much of the log is unsynced. The replica repeats it
    /// soon, whereas a dropped response would waste its transfer (P18).
    pub(crate) fn postpones(&self, log: &Log, message: &Message<Payload>) -> bool {
        matches!(message, Message::CatchUp { .. })
            && log.room() == Room::Plenty
            && log.unsynced_bytes() > self.options.bounds.unsynced_bytes
    }

    /// Whether a checkpoint that is started now, or the one that is being written, lets old segments be
    /// removed.
    fn can_trim_log(&self, log: &Log) -> bool {
        self.volume.is_writing() || log.newest_segment() > self.volume.checkpoint.1
    }

    /// Returns the problem and its description if the disk or the memory is full.
    pub(crate) fn lack_of_room(&self, log: &Log) -> Option<(Health, String)> {
        if self.disk_is_full(log) {
            let description = "the disk is full: writes are refused, except for deletes";
            return Some((Health::DiskFull, description.to_string()));
        }
        let limit = self.options.bounds.state_bytes_max().filter(|_| self.memory.level == Level::Full)?;
        let description = format!(
            "memory is full: the state has {} of {} MiB (limits.state); writes are refused, except for deletes",
            self.memory.data_bytes >> 20,
            limit >> 20
        );
        Some((Health::MemoryFull, description))
    }

    /// Checks whether there is room for the next checkpoint. Returns whether one should start now, because space is
    /// scarce and it frees enough.
    pub(crate) fn check_volume(&mut self, log: &mut Log) -> bool {
        let now = self.options.env.now();
        // While a checkpoint is being written, it uses the reserved space.
        if now >= self.volume.due && !self.volume.is_writing() {
            self.measure_volume(log);
        }
        let (last, segment) = self.volume.checkpoint;
        let free =
            (self.volume.free_bytes.saturating_add(self.volume.log_bytes)).saturating_sub(log.disk_bytes());
        let next = checkpoint_bytes(self.memory.bytes());
        // The checkpoint in progress needs space in addition to the last one until it is complete, and then
        // the next one does.
        let writing = self.volume.writing;
        let needed = writing.max(next + writing.saturating_sub(last));
        self.volume.spare_bytes = free.saturating_sub(needed);
        let is_stuck = free < needed && !self.volume.is_writing();
        if is_stuck != std::mem::replace(&mut self.volume.is_stuck, is_stuck) {
            self.volume.fetch = now.plus(FETCH_US);
            self.volume.fetch_wait_us = FETCH_US;
        }
        let segment_bytes = self.options.bounds.segment_bytes;
        let level = self.volume.level.next_of_disk(free, needed, segment_bytes);
        if std::mem::replace(&mut self.volume.level, level) != level {
            log.save_room(level > Level::Ample);
            self.report_room(level, free, needed);
        }
        if level > Level::Ample && now >= self.volume.retry && !self.volume.is_writing() {
            let log_bytes = log.newest_segment().0.saturating_sub(segment.0) * segment_bytes;
            let gain = last.saturating_sub(needed) + log_bytes;
            let is_worth_it = gain >= needed / GAIN_PART || (free < needed + segment_bytes && log_bytes > 0);
            if free >= needed && is_worth_it {
                self.volume.retry = now.plus(self.wait_us(RETRY_US));
                return true;
            }
        }
        false
    }

    /// Adds a delay that depends on the node id, so that nodes on the same volume write their checkpoints one
    /// after another.
    fn wait_us(&self, least_us: u64) -> u64 {
        least_us + least_us / 4 * u64::from(self.options.node.0 % 4)
    }

    fn measure_volume(&mut self, log: &Log) {
        self.volume.due = self.options.env.now().plus(MEASURE_US);
        // If the free space can't be measured, a failing write will show that the disk is full.
        let space = self.options.env.fs().space(&self.options.data_dir).unwrap_or(Space::UNLIMITED);
        self.volume.free_bytes = space.free_bytes;
        self.volume.total_bytes = space.total_bytes;
        self.volume.log_bytes = log.disk_bytes();
    }

    /// Logs that the disk is full, and later that it has room again. Short changes in between aren't logged.
    fn report_room(&mut self, level: Level, free: u64, needed: u64) {
        let (free_mib, needed_mib) = (free >> 20, needed >> 20);
        match (level, self.volume.is_reported) {
            (Level::Full, false) => tracing::error!(
                free_mib,
                needed_mib,
                "the disk is full, apart from the space for the next checkpoint: writes that add data are refused; deletes still work"
            ),
            (Level::Ample, true) => tracing::info!(free_mib, needed_mib, "the disk has room again"),
            _ => return,
        }
        self.volume.is_reported = level == Level::Full;
    }

    /// Reserves space for a checkpoint of the current states.
    pub(crate) fn expect_checkpoint(&mut self) {
        self.volume.writing = checkpoint_bytes(self.memory.bytes());
    }

    /// Whether memory and disk allow a log of this size to go on growing for the time of a snapshot.
    pub(crate) fn may_postpone_checkpoint(&self, log_bytes: u64) -> bool {
        log_bytes < self.memory.headroom.unwrap_or(UNLIMITED).min(self.volume.spare_bytes) / 2
    }

    /// Whether the disk has room for a checkpoint.
    pub(crate) fn fits_checkpoint(&self) -> bool {
        !self.volume.is_stuck
    }

    /// Lends the space of the next checkpoint to a snapshot. Returns its maximum size, in bytes.
    pub(crate) fn expect_spool(&mut self) -> u64 {
        self.expect_checkpoint();
        self.volume.writing + self.volume.spare_bytes / 2
    }

    pub(crate) fn end_spool(&mut self) {
        self.volume.writing = 0;
    }

    /// Handles the end of a checkpoint. `done` is its size and the first log segment that is still needed, or
    /// `None` if it failed.
    pub(crate) fn end_checkpoint(&mut self, log: &Log, done: Option<(u64, SegmentNo)>) {
        self.volume.writing = 0;
        self.measure_volume(log);
        match done {
            Some(done) => self.volume.checkpoint = done,
            None => {
                self.volume.retry = self.options.env.now().plus(self.wait_us(RETRY_FULL_US));
            }
        }
    }
}

/// Size of the part of a state that can be dropped, in bytes. While a node can't read the log entries that drop it,
/// it counts as data.
pub(super) fn reclaimable_bytes(machine: &impl StateMachine, links: &Links) -> u64 {
    let bytes = machine.reclaimable_bytes();
    if bytes > 0 && links.peer_below(Formats::CHANGELOG_TRIMS, None).is_some() { 0 } else { bytes }
}

/// The size of the votes that leaders still wait for, when an Accept for `hosted[index]` arrives. Their windows limit
/// these votes, and a group would stall if they made its followers drop the Accept (P18).
fn bytes_in_flight<S: StateMachine>(
    hosted: &[GroupReplica<S>],
    index: usize,
    message: &Message<Payload>,
) -> u64 {
    let Message::Accept { slot, chosen_end, .. } = *message else { return 0 };
    let of_group = |(group, GroupReplica { replica, catch_up, .. }): (usize, &GroupReplica<S>)| {
        let slots = if group == index {
            chosen_end.min(slot)..slot
        } else {
            replica.chosen_end().max(catch_up.leader_end)..Slot(u64::MAX)
        };
        let votes = replica.log().range(slots).filter_map(|(_, held)| held.vote.as_ref());
        votes.map(|(_, entry)| entry.bytes()).sum::<u64>()
    };
    hosted.iter().enumerate().map(of_group).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_left_only_some_way_below_where_it_began() {
        let levels = [79, 80, 76, 94, 95, 90, 89, 75, 74, 79].iter().scan(Level::Ample, |level, state| {
            *level = level.next_of_memory(*state, 100);
            Some(*level)
        });
        use Level::{Ample, Full, Low};
        let expected = [Ample, Low, Low, Low, Full, Full, Low, Low, Ample, Ample];
        assert_eq!(levels.collect::<Vec<_>>(), expected);
        assert_eq!(Ample.next_of_memory(u64::MAX, 1), Full);
    }

    #[test]
    fn a_level_is_left_only_a_segment_beyond_where_it_began() {
        // The next checkpoint takes 50, a segment 10.
        let free = [95, 90, 89, 95, 70, 69, 75, 79, 80, 99, 100];
        let levels = free.iter().scan(Level::Ample, |level, free| {
            *level = level.next_of_disk(*free, 50, 10);
            Some(*level)
        });
        use Level::{Ample, Full, Low};
        let expected = [Ample, Ample, Low, Low, Low, Full, Full, Full, Low, Low, Ample];
        assert_eq!(levels.collect::<Vec<_>>(), expected);
        assert_eq!(Full.next_of_disk(u64::MAX, 50, 10), Ample);
    }
}
