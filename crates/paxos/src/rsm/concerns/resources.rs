//! The concerns that bound the memory and the processor time that a state takes.

use crate::rsm::room::{Room, Shortage};
use crate::rsm::state_machine::StateMachine;
use crate::rsm::work::ValueUse;

/// Describes the memory of a state, and gives some of it up.
pub trait Memory: StateMachine {
    /// The part of [`StateMachine::state_bytes`] that the program drops when memory or disk space is scarce, such as
    /// recent changes. No write is refused because of it.
    fn reclaimable_bytes(&self) -> u64 {
        0
    }

    /// The part of [`StateMachine::state_bytes`] that belongs to requests in progress. A write that doesn't fit only
    /// because of it is refused as busy, so that the client retries.
    fn in_progress_bytes(&self) -> u64 {
        0
    }

    /// The memory that is allocated for this state, in bytes; 0 if it isn't measured. It may differ between replicas.
    fn allocated_bytes(&self) -> u64 {
        0
    }

    /// Like [`Memory::allocated_bytes`], for all states and clones of the process. Shared memory counts once.
    fn allocated_in_process() -> u64 {
        0
    }

    /// Whether the state keeps a clone whose reader fails without it, such as a backup. When memory runs out, writes
    /// then wait for the reader.
    fn keeps_needed_clone(&self) -> bool {
        false
    }

    /// Removes and returns earlier clones that the state keeps for readers. Called when memory is scarce. It must not
    /// change the replicated state.
    fn take_clones(&mut self) -> Option<Box<dyn Send>> {
        None
    }

    /// Returns data that `apply` removed and that takes long to free. Called after each apply. The caller
    /// drops the data on another thread.
    fn discarded(&mut self) -> Option<Box<dyn Send>> {
        None
    }
}

/// Keeps a state within the [`Room`] of its replicas (P19).
pub trait Growth: StateMachine {
    /// Whether `apply` checks the growth of the state against the [`Room`] of a batch.
    fn checks_room(&self) -> bool {
        false
    }

    /// Whether the state follows that of another cluster, which decides about its size.
    fn is_standby(&self) -> bool {
        false
    }

    /// Whether `apply` would refuse this request now, because it exceeds the room. The leader then needn't replicate
    /// it. False if that isn't known.
    fn exceeds_room(&self, _request: &[u8], _room: &Room) -> bool {
        false
    }

    /// The shortage, if this is the reply to a request that had no room. The caller then gets a refusal instead.
    fn shortage(_reply: &Self::Reply) -> Option<Shortage> {
        None
    }

    /// The most that states will still grow by writes that this one has committed, in bytes. Such writes can't be refused
    /// any more, so the leader keeps their part of the [`Room`] from other writes.
    fn committed_bytes(&self) -> u64 {
        0
    }
}

/// Estimates the [work](crate::rsm::work) of requests, so that no batch takes too long.
pub trait Work: StateMachine {
    /// Whether some value is so large that requests on it take long.
    fn has_large_values(&self) -> bool {
        false
    }

    /// The uses of stored values by a request, from which the leader estimates its work. The leader asks only if the
    /// state [has large values](Work::has_large_values), or if requests in progress may be costly.
    fn value_uses(&self, _request: &[u8]) -> Vec<ValueUse> {
        Vec::new()
    }
}
