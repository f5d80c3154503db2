//! Decides how a leader limits the growth of its state (P19).
//!
//! Each write has an upper bound of its growth. While all unanswered writes fit with these, nothing needs a check. After
//! that, batches contain the [`Room`], and `apply` charges each write what it really adds. So a cluster begins to use
//! [`Formats::ROOM`] only when it needs them.
//!
//! Until the leader knows that all nodes allow these formats, a write is charged the size of its request. That says nothing
//! about a copy, so copies that might not fit together go one by one.

use paxos::mutants::{self, Mutant};
use paxos::rsm::formats::Formats;
use paxos::rsm::room::Room;
use paxos::rsm::state_machine::StateMachine;
use paxos::rsm::work;

use crate::node::Node;
use crate::node::api::{RefusedReason, WriteFlags};
use crate::node::calls::queue::Queued;
use crate::node::calls::writes::Writer;

/// Minimum size to which the room limits a batch, in bytes. Overwrites need no room, and shouldn't go one by one.
const BATCH_BYTES_MIN: u64 = 64 << 10;

/// Maximum size of a batch with this room, in bytes. Further writes wait in the queue, instead of being refused as busy.
pub(super) fn batch_bytes(room: &Room) -> usize {
    // A small pair takes more memory than its request.
    usize::try_from((room.share_bytes / 2).max(BATCH_BYTES_MIN)).unwrap_or(usize::MAX)
}

impl<S: StateMachine> Node<S> {
    fn may_use_room(&self) -> bool {
        self.links.peer_below(Formats::ROOM, None).is_none() && !mutants::is_on(Mutant::RequestCharged)
    }

    /// The growth to expect of a write until it is answered, in bytes. If `apply` won't check it, clears it in the flags.
    pub(super) fn expect_growth(&self, flags: &mut WriteFlags) -> u64 {
        if flags.growth_max == 0 || self.may_use_room() {
            return flags.growth_max;
        }
        let growth_max = std::mem::take(&mut flags.growth_max);
        if flags.copies && !mutants::is_on(Mutant::RequestCharged) { growth_max } else { 0 }
    }

    /// Reserves room for a write to the replica at `index`.
    pub(super) fn take_room(&mut self, index: usize, write: &Queued<Writer<S>>) -> Result<(), RefusedReason> {
        let Queued { request, flags, caller: Writer { growth_max, .. }, .. } = write;
        let hosted = &self.hosted[index];
        if *growth_max > 0 {
            let room = self.capacity.room(&self.log, &self.hosted, index);
            if *growth_max > room.free_bytes() && hosted.exceeds_room(request, &room) {
                return Err(room.shortage().into());
            }
            let is_unchecked = flags.growth_max == 0;
            let is_alone = hosted.writes.growth_max() == *growth_max;
            if is_unchecked && !is_alone && self.might_not_fit(index, &room) {
                return Err(RefusedReason::Busy);
            }
        }
        let freed_bytes = || work::freed_bytes(&hosted.machine.value_uses(request));
        self.capacity.take_room(&self.log, index, hosted.replica.voters(), *flags, request.len(), freed_bytes)
    }

    /// Whether the unanswered writes of a replica might exceed its group's part of the room.
    fn might_not_fit(&self, index: usize, room: &Room) -> bool {
        self.hosted[index].writes.growth_max()
            > room.free_bytes() / self.capacity.sharing_groups(self.hosted.len())
    }

    /// Number of batches that count against `limits.pipeline`. Chosen batches behind a gap aren't applied, so no room
    /// contains their growth yet.
    pub(super) fn batches_in_flight(&self, index: usize) -> u64 {
        let replica = &self.hosted[index].replica;
        match replica.next_slot().filter(|_| self.identity.formats() >= Formats::ROOM) {
            Some(next) => next.0.saturating_sub(replica.applied_end().0),
            None => replica.in_flight() as u64,
        }
    }

    /// The room for the next batch of a replica, if it needs one. Marks the data directory for it.
    pub(super) fn room_for_batch(&mut self, index: usize) -> Option<Room> {
        let hosted = &self.hosted[index];
        // Once the formats are in use, every batch has a room. It may resume transactions that an earlier leader admitted.
        let is_in_use = self.identity.formats() >= Formats::ROOM;
        if !hosted.machine.checks_room() || !(is_in_use || hosted.writes.growth_max() > 0) {
            return None;
        }
        let mut room = self.capacity.room(&self.log, &self.hosted, index);
        let committed_bytes = self.hosted.iter().map(|hosted| hosted.machine.committed_bytes()).sum();
        room.share_bytes = self.share_bytes(&room, committed_bytes);
        let is_needed = is_in_use || room.share_bytes == 0 || self.might_not_fit(index, &room);
        (is_needed && self.may_use_room() && self.mark(Formats::ROOM).is_ok()).then_some(room)
    }

    /// The part of the room for one batch, in bytes. It is 0 only if transactions have committed more than fits.
    fn share_bytes(&self, room: &Room, committed_bytes: u64) -> u64 {
        let Some(left) = room.free_bytes().checked_sub(committed_bytes) else { return 0 };
        // Each group may have a full pipeline of batches that the room doesn't contain.
        let batches = self.capacity.sharing_groups(self.hosted.len()) * self.options.bounds.pipeline;
        (left / batches).max(1)
    }

    /// The formats that make `apply` respect an empty share, if the cluster may use them. Marks the data directory for them.
    pub(super) fn formats_for_room(&mut self, room: Option<Room>) -> Formats {
        let is_wanted = room.is_some_and(|room| room.share_bytes == 0);
        let is_allowed = is_wanted && self.links.peer_below(Formats::EMPTY_SHARES, None).is_none();
        if is_allowed && self.mark(Formats::EMPTY_SHARES).is_ok() {
            Formats::EMPTY_SHARES
        } else {
            Formats::BASE
        }
    }
}
