//! Checks whether there is room for more data: on this node's disk, in its memory, and on the other voters of
//! a group.
//!
//! The leader checks this before it proposes a request, or writes the [`Room`] into the batch for `apply` to check.
//! Requests that free space are still accepted, and so are requests between groups, which must be completed. Only a
//! disk without any reserve refuses those.
//!
//! For example, a put of 1 MiB arrives, and the fullest voter has room for 3 MiB. [`Capacity::take_room`] reserves disk
//! space for it, and counts it as pending. If requests of 2.5 MiB were pending already, the put might fit once they have
//! ended, because they may only overwrite data. So it is queued, and `apply` checks its real growth. In a cluster that
//! can't use such batches yet, it gets `BUSY`.

mod disk;
mod level;
mod memory;

use std::sync::Arc;

use paxos::ids::Slot;
use paxos::message::{CaughtUpEntry, Message, Payload};
use paxos::quorum::Voters;
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::room::Room;
use paxos::rsm::state_machine::StateMachine;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::disk::{FETCH_US, LogSpace, RESERVE_REQUEST_BYTES};
pub(crate) use self::disk::{Remedy, Volume};
use self::memory::{LOW_PERCENT, MemoryUse};
use crate::fs::Space;
use crate::log::{self, Log, SegmentNo};
use crate::node::api::{Health, RefusedReason, WriteFlags};
use crate::node::catch_up::Blockage;
use crate::node::group_replica::GroupReplica;
use crate::options::NodeOptions;
use crate::peers::Network;
use crate::peers::rooms::UNLIMITED;

/// The headroom is scarce below this percentage of the node's memory. Writers then slow down gradually, before it is gone.
const SCARCE_PERCENT: u64 = 10;
/// The reserve for small changes is this fraction (1/n) of the limit, and at most this many bytes. That is enough for the
/// session rows of the clients that drain a store.
const RESERVE_PART: u64 = 64;
const RESERVE_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of a transaction that counts as a delete although it also writes, in bytes. Its deletes may be in another
/// group, whose values the leader doesn't know. A consumer's record of its progress fits.
const SHORT_DELETE_BYTES: usize = 4 << 10;
/// The secondary of a mirror (a *standby*) may exceed the limit by this fraction (1/n). Its source has the same limit,
/// but may be above it by the writes that were in flight, and by sessions.
const STANDBY_PART: u64 = 2;

/// The free space of all voters of a group.
#[derive(Clone, Copy)]
struct OfVoters {
    /// Room for the state on the voter with the least free memory, in bytes.
    least: u64,
    /// A hash of the voters' ids.
    hash: u64,
    /// Whether the voters without a full disk are no quorum.
    most_disks_are_full: bool,
}

/// The room in the memory and on the disk of a node.
pub(crate) struct Capacity {
    options: Arc<NodeOptions>,
    network: Arc<Network>,
    memory: MemoryUse,
    volume: Volume,
    /// For each replica, the free space of its voters. Computed for the first request of a turn.
    of_voters: Vec<Option<OfVoters>>,
}

impl Capacity {
    pub(crate) fn new(options: Arc<NodeOptions>, network: Arc<Network>, volume: Volume) -> Capacity {
        Capacity { options, network, memory: MemoryUse::default(), volume, of_voters: Vec::new() }
    }

    /// The last measurement of the volume, if there is one.
    pub(crate) fn space(&self) -> Option<Space> {
        self.volume.space()
    }

    /// Updates the free space that peers are informed about.
    pub(crate) fn publish(&mut self, disk_full: bool) {
        let room = match self.options.bounds.state_bytes_max() {
            Some(limit) => {
                self.memory.update_level(limit);
                let extra = if self.memory.is_standby { limit / STANDBY_PART } else { 0 };
                limit.saturating_add(extra).saturating_sub(self.memory.data_bytes)
            }
            None => UNLIMITED,
        };
        self.network.rooms.set_own(room, disk_full);
        self.network.rooms.set_headroom(self.memory.headroom.filter(|bytes| *bytes < self.scarce_bytes()));
    }

    /// Measures the states at the beginning of a turn. `reserved` bytes of memory must stay free.
    pub(super) fn measure_states<S: NodeMachine>(&mut self, replicas: &[GroupReplica<S>], reserved: u64) {
        self.of_voters.clear();
        self.of_voters.resize(replicas.len(), None);
        self.memory.measure(replicas, self.options.bounds.memory_bytes, reserved);
    }

    /// Compares the states with their allocated memory. This takes too long for every turn.
    pub(super) fn measure_overhead<S: NodeMachine>(&mut self, replicas: &[GroupReplica<S>]) {
        if self.options.bounds.counts_overhead {
            self.memory.measure_overhead(replicas);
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

    /// Whether writes that add data must get `BUSY` while a clone is needed, because a member has only this much
    /// headroom.
    pub(crate) fn is_used_up(&self, headroom: u64) -> bool {
        headroom < self.scarce_bytes() / 2
    }

    /// Whether even needed clones must go, because the writes that don't wait have taken memory from the buffers.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.memory.excess_bytes > self.scarce_bytes() / 2
    }

    /// The size of the log that a restart can easily hold in memory, in bytes. The catch-up of a peer and a clone may each
    /// take another third of the headroom.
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
        let limit = self.options.bounds.state_bytes_max().unwrap_or(UNLIMITED);
        let on_disk = self.volume.state_bytes_max(self.options.bounds.segment_bytes);
        limit.min(on_disk).saturating_sub(self.memory.data_bytes)
    }

    /// Whether this node's disk has no room for more data.
    pub(crate) fn disk_is_full(&self, log: &Log) -> bool {
        log.disk_full() || self.volume.is_full()
    }

    /// Reserves room for a request of this size to the replica at `index`. `freed_bytes` estimates by how much it shrinks
    /// the state.
    pub(crate) fn take_room(
        &mut self,
        log: &Log,
        index: usize,
        voters: &Voters,
        flags: WriteFlags,
        request_bytes: usize,
        freed_bytes: impl FnOnce() -> u64,
    ) -> Result<(), RefusedReason> {
        let OfVoters { least, most_disks_are_full, .. } = self.of_voters(index, voters);
        let may_add_data = log.room() == log::Room::Plenty && !most_disks_are_full;
        if !(flags.grows && may_add_data && self.volume.take(request_bytes).is_ok()) {
            self.take_log_space(log, flags, request_bytes, freed_bytes)?;
        }
        self.memory.take(flags, request_bytes as u64, least, &self.options.bounds)
    }

    /// Reserves disk space for a request that must add no data. Its log entry still takes space until the next checkpoint.
    fn take_log_space(
        &mut self,
        log: &Log,
        flags: WriteFlags,
        bytes: usize,
        freed_bytes: impl FnOnce() -> u64,
    ) -> Result<(), RefusedReason> {
        let is_checked_later = flags.growth_max > 0;
        let is_small = bytes <= RESERVE_REQUEST_BYTES;
        if flags.grows && !(is_small && is_checked_later) {
            return Err(RefusedReason::DiskFull);
        }
        // Without a checkpoint, only deletes lead out of a full disk. So overwrites must leave them the last space.
        let is_short_delete = flags.deletes && bytes <= SHORT_DELETE_BYTES;
        let may_use_last_space = || !flags.grows || is_short_delete || freed_bytes() >= bytes as u64;
        let fits = match log.room() {
            log::Room::Plenty => match self.volume.take_log(log, bytes, self.options.bounds.segment_bytes) {
                LogSpace::Free => true,
                LogSpace::Soon if flags.sheddable || flags.grows => return Err(RefusedReason::Busy),
                LogSpace::Soon | LogSpace::Last => may_use_last_space(),
            },
            log::Room::Reserve => is_small && may_use_last_space(),
            log::Room::None => false,
        };
        if fits { Ok(()) } else { Err(RefusedReason::DiskFull) }
    }

    /// The room of `hosted[index]`, without a share.
    pub(crate) fn room<S: NodeMachine>(
        &mut self,
        log: &Log,
        hosted: &[GroupReplica<S>],
        index: usize,
    ) -> Room {
        let GroupReplica { replica, machine, .. } = &hosted[index];
        let OfVoters { least, hash, most_disks_are_full } = self.of_voters(index, replica.voters());
        let is_disk_full = most_disks_are_full || self.disk_is_full(log) || log.room() != log::Room::Plenty;
        let on_disk = if is_disk_full { 0 } else { self.volume.room_for_requests() };
        // During a switchover, the other groups may still be standbys.
        let limit = self.options.bounds.state_bytes_max();
        let least = limit.map_or(least, |limit| least.min(limit.saturating_sub(self.memory.data_bytes)));
        let mut room = Room::default();
        room.voters = hash;
        room.is_disk = on_disk <= least;
        room.bytes = least.min(on_disk);
        if !room.is_disk {
            // Voters don't report their limits. The lowest one is at least this high.
            let limit = least.saturating_add(machine.state_bytes() - machine.machine().reclaimable_bytes());
            room.reserve_bytes = (limit / RESERVE_PART).min(RESERVE_BYTES_MAX);
        }
        room
    }

    /// Maximum number of groups that share the room of a voter. It may host more than this node.
    pub(crate) fn sharing_groups(&self, hosted: usize) -> u64 {
        self.network.rooms.groups().max(hosted as u64)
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
        let disk = if self.disk_is_full(log) { 0 } else { self.volume.room_for_requests() };
        limit.saturating_sub(self.memory.data_bytes + self.memory.pending_bytes).min(disk)
    }

    /// The free space of a replica's voters in this turn.
    fn of_voters(&mut self, index: usize, voters: &Voters) -> OfVoters {
        if let Some(Some(known)) = self.of_voters.get(index) {
            return *known;
        }
        let known = self.ask_voters(voters);
        if let Some(place) = self.of_voters.get_mut(index) {
            *place = Some(known);
        }
        known
    }

    fn ask_voters(&self, voters: &Voters) -> OfVoters {
        let (own, _) = self.network.rooms.own();
        let least = self.network.rooms.least(|peer| voters.contains(peer)).min(own);
        let full = self.network.rooms.full_disks(|peer| voters.contains(peer));
        let hash = voters.iter().fold(0, |hash, voter| xxh3_64_with_seed(&voter.0.to_le_bytes(), hash));
        OfVoters { least, hash, most_disks_are_full: full > 0 && 2 * (voters.len() - full) <= voters.len() }
    }

    /// Decides whether a replica that had to drop a message should fetch a state, which may be smaller than its own.
    /// Otherwise it catches up from the log of the others, after a checkpoint has freed space here.
    pub(crate) fn on_dropped<S: NodeMachine>(&mut self, log: &Log, hosted: &mut GroupReplica<S>) -> Remedy {
        let now = self.options.env.now();
        // A large entry may never fit, although a checkpoint does. Only a newer state gets past it then.
        let is_too_large =
            log.room() == log::Room::Plenty && log.unsynced_bytes() <= self.options.bounds.unsynced_bytes;
        let is_blocked = is_too_large
            && self.volume.fits_checkpoint()
            && hosted.catch_up.record_no_room(hosted.replica.applied_end(), now, FETCH_US)
                == Blockage::Lasting;
        if self.volume.is_writing() {
            Remedy::Wait
        } else if is_blocked {
            Remedy::Snapshot
        } else {
            self.volume.take_fetch(now)
        }
    }

    /// Uses up the next attempt of a stuck node to fetch a state. Returns `Wait` if none is due.
    pub(crate) fn take_fetch(&mut self) -> Remedy {
        self.volume.take_fetch(self.options.env.now())
    }

    /// Whether an incoming message has entries that this node can't store, because the disk is full or too
    /// much of the log is unsynced.
    pub(crate) fn has_no_room_for<S: NodeMachine>(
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
            log::Room::Plenty => {
                self.volume.leaves_room_for_checkpoint(log, bytes, self.options.bounds.segment_bytes)
            }
            // The leader may not know yet that this disk is full, or may have a majority without this node.
            log::Room::Reserve => bytes <= self.options.bounds.batch_bytes as u64,
            log::Room::None => false,
        };
        let excess = log.unsynced_bytes().saturating_sub(self.options.bounds.unsynced_bytes);
        let was_admitted =
            matches!(message, Message::CatchUpResponse { .. }) && log.room() == log::Room::Plenty;
        !fits || (excess > 0 && !was_admitted && excess > bytes_in_flight(hosted, index, message))
    }

    /// Whether an outgoing message requests entries while too much of the log is unsynced. The replica repeats it
    /// soon, whereas a dropped response would waste its transfer (P18).
    pub(crate) fn postpones(&self, log: &Log, message: &Message<Payload>) -> bool {
        matches!(message, Message::CatchUp { .. })
            && log.room() == log::Room::Plenty
            && log.unsynced_bytes() > self.options.bounds.unsynced_bytes
    }

    /// Returns the problem and its description if the disk or the memory is full.
    pub(crate) fn lack_of_room(&self, log: &Log) -> Option<(Health, String)> {
        if self.disk_is_full(log) {
            let description = "the disk is full: writes that add data are refused";
            return Some((Health::DiskFull, description.to_string()));
        }
        let limit = self.options.bounds.state_bytes_max().filter(|_| self.memory.is_full())?;
        let description = format!(
            "memory is full: the state has {} of {} MiB (limits.state); writes that would exceed the limit are refused",
            self.memory.data_bytes.div_ceil(1 << 20),
            limit.div_ceil(1 << 20)
        );
        Some((Health::MemoryFull, description))
    }

    /// Checks whether there is room for the next checkpoint, and whether one should start now to free space.
    pub(crate) fn check_volume(&mut self, log: &mut Log) -> Remedy {
        self.volume.check(log, self.memory.bytes(), self.memory.pending_bytes, &self.options)
    }

    /// Reserves space for a checkpoint of the current states.
    pub(crate) fn expect_checkpoint(&mut self) {
        self.volume.begin_writing(self.memory.bytes());
    }

    /// Whether memory and disk allow a log of this size to go on growing for the time of a snapshot.
    pub(crate) fn may_postpone_checkpoint(&self, log_bytes: u64) -> bool {
        log_bytes < self.memory.headroom.unwrap_or(UNLIMITED).min(self.volume.spare_bytes()) / 2
    }

    /// Whether the disk has room for a checkpoint.
    pub(crate) fn fits_checkpoint(&self) -> bool {
        self.volume.fits_checkpoint()
    }

    /// Lends the space of the next checkpoint to a snapshot. Returns its maximum size, in bytes.
    pub(crate) fn expect_spool(&mut self) -> u64 {
        let reserved = self.volume.begin_writing(self.memory.bytes());
        reserved + self.volume.spare_bytes() / 2
    }

    pub(crate) fn end_spool(&mut self) {
        self.volume.end_writing();
    }

    /// Handles the end of a checkpoint. `done` is its size and the first log segment that is still needed, or
    /// `None` if it failed.
    pub(crate) fn end_checkpoint(&mut self, log: &Log, done: Option<(u64, SegmentNo)>) {
        self.volume.end_checkpoint(log, done, &self.options);
    }
}

/// The size of the votes that leaders still wait for, when an Accept for `hosted[index]` arrives. Their windows limit
/// these votes, and a group would stall if they made its followers drop the Accept (P18).
fn bytes_in_flight<S: NodeMachine>(
    hosted: &[GroupReplica<S>],
    index: usize,
    message: &Message<Payload>,
) -> u64 {
    let Message::Accept { slot, chosen_end, .. } = *message else { return 0 };
    let of_group = |(group, GroupReplica { replica, catch_up, .. }): (usize, &GroupReplica<S>)| {
        let slots = if group == index {
            chosen_end.min(slot)..slot
        } else {
            replica.chosen_end().max(catch_up.own.leader_end)..Slot(u64::MAX)
        };
        let votes = replica.log().range(slots).filter_map(|(_, held)| held.vote.as_ref());
        votes.map(|(_, entry)| entry.bytes()).sum::<u64>()
    };
    hosted.iter().enumerate().map(of_group).sum()
}
