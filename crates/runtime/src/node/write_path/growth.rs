//! Decides how a leader limits the growth of its state (P19).
//!
//! Each batch contains the [`Room`], and `apply` charges each write what it really adds. The leader refuses a write at once
//! only if it is known not to fit.

use paxos::rsm::room::Room;
use paxos::rsm::state_machine::StateMachine;
use paxos::rsm::work;

use crate::node::Node;
use crate::node::api::RefusedReason;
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
    /// Reserves room for a write to the replica at `index`.
    pub(super) fn take_room(&mut self, index: usize, write: &Queued<Writer<S>>) -> Result<(), RefusedReason> {
        let Queued { request, flags, .. } = write;
        let hosted = &self.hosted[index];
        if flags.growth_max > 0 {
            let room = self.capacity.room(&self.log, &self.hosted, index);
            if flags.growth_max > room.free_bytes() && hosted.exceeds_room(request, &room) {
                return Err(room.shortage().into());
            }
        }
        let freed_bytes = || work::freed_bytes(&hosted.machine.value_uses(request));
        self.capacity.take_room(&self.log, index, hosted.replica.voters(), *flags, request.len(), freed_bytes)
    }

    /// Number of batches that count against `limits.pipeline`. Chosen batches behind a gap aren't applied, so no room
    /// contains their growth yet.
    pub(super) fn batches_in_flight(&self, index: usize) -> u64 {
        let replica = &self.hosted[index].replica;
        replica.next_slot().map_or(0, |next| next.0.saturating_sub(replica.applied_end().0))
    }

    /// The room for the next batch of a replica, if its state machine checks it.
    pub(super) fn room_for_batch(&mut self, index: usize) -> Option<Room> {
        if !self.hosted[index].machine.checks_room() {
            return None;
        }
        let mut room = self.capacity.room(&self.log, &self.hosted, index);
        let committed_bytes = self.hosted.iter().map(|hosted| hosted.machine.committed_bytes()).sum();
        room.share_bytes = self.share_bytes(&room, committed_bytes);
        Some(room)
    }

    /// The part of the room for one batch, in bytes. It is 0 only if transactions have committed more than fits.
    fn share_bytes(&self, room: &Room, committed_bytes: u64) -> u64 {
        let Some(left) = room.free_bytes().checked_sub(committed_bytes) else { return 0 };
        // Each group may have a full pipeline of batches that the room doesn't contain.
        let batches = self.capacity.sharing_groups(self.hosted.len()) * self.options.bounds.pipeline;
        (left / batches).max(1)
    }
}
