//! Decides how a leader limits the growth of its state (P19).
//!
//! Each batch contains the [`Room`], and `apply` charges each write what it really adds. The leader refuses a write at once
//! only if it is known not to fit.

use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::room::Room;
use paxos::rsm::work;

use crate::node::api::RefusedReason;
use crate::node::calls::queue::Queued;
use crate::node::calls::writes::Writer;
use crate::node::driver::Driver;
use crate::node::group_replica::GroupReplica;

/// Minimum size to which the room limits a batch, in bytes. Overwrites need no room, and shouldn't go one by one.
const BATCH_BYTES_MIN: u64 = 64 << 10;

/// Maximum size of a batch with this room, in bytes. Further writes wait in the queue, instead of being refused as busy.
pub(super) fn batch_bytes(room: &Room) -> usize {
    // A small pair takes more memory than its request.
    usize::try_from((room.share_bytes / 2).max(BATCH_BYTES_MIN)).unwrap_or(usize::MAX)
}

/// Reserves room for a write to the replica at `index`.
pub(super) fn take_room<S: NodeMachine>(
    driver: &mut Driver<S>,
    index: usize,
    write: &Queued<Writer<S>>,
) -> Result<(), RefusedReason> {
    let Queued { request, flags, .. } = write;
    let hosted = &driver.hosted[index];
    if flags.growth_max > 0 {
        let room = driver.capacity.room(&driver.storage.log, &driver.hosted, index);
        if flags.growth_max > room.free_bytes() && hosted.exceeds_room(request, &room) {
            return Err(room.shortage().into());
        }
    }
    let freed_bytes = || work::freed_bytes(&hosted.state().value_uses(request));
    driver.capacity.take_room(
        &driver.storage.log,
        index,
        hosted.replica.voters(),
        *flags,
        request.len(),
        freed_bytes,
    )
}

/// Number of batches that count against `limits.pipeline`. Chosen batches behind a gap aren't applied, so no room
/// contains their growth yet.
pub(super) fn batches_in_flight<S: NodeMachine>(hosted: &GroupReplica<S>) -> u64 {
    let replica = &hosted.replica;
    replica.next_slot().map_or(0, |next| next.0.saturating_sub(replica.applied_end().0))
}

/// The room for the next batch of a replica, if its state machine checks it.
pub(super) fn room_for_batch<S: NodeMachine>(driver: &mut Driver<S>, index: usize) -> Option<Room> {
    if !driver.hosted[index].state().checks_room() {
        return None;
    }
    let mut room = driver.capacity.room(&driver.storage.log, &driver.hosted, index);
    let committed_bytes = driver.hosted.iter().map(|hosted| hosted.state().committed_bytes()).sum();
    room.share_bytes = share_bytes(driver, &room, committed_bytes);
    Some(room)
}

/// The part of the room for one batch, in bytes. It is 0 only if transactions have committed more than fits.
fn share_bytes<S: NodeMachine>(driver: &Driver<S>, room: &Room, committed_bytes: u64) -> u64 {
    let Some(left) = room.free_bytes().checked_sub(committed_bytes) else { return 0 };
    // Each group may have a full pipeline of batches that the room doesn't contain.
    let batches = driver.capacity.sharing_groups(driver.hosted.len()) * driver.options.bounds.pipeline;
    (left / batches).max(1)
}
