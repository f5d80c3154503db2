//! Measures the memory that the states of a node use.
//!
//! Only data counts towards the memory limit. The reclaimable part of the states doesn't: the program keeps it within
//! `Capacity::room_for_reclaimable`. Requests in progress may cause `BUSY`, but never `STATE_FULL`.
//!
//! A *clone* is a copy-on-write copy of a state, for a checkpoint, a snapshot or a backup. Clones and kept entries need
//! memory only for a while. They reduce the *headroom*, and writes slow down when that is scarce.

use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::state_machine::StateMachine;

use crate::node::api::{RefusedReason, WriteFlags};
use crate::node::capacity::level::Level;
use crate::node::group_replica::GroupReplica;
use crate::options::Bounds;

/// From this percentage of the memory limit on, the node logs a warning. The operator then still has time to act.
pub(super) const LOW_PERCENT: u64 = 80;
/// From this percentage on, the node reports that its memory is full, because the next large value may not
/// fit.
const FULL_PERCENT: u64 = 95;
/// A level ends this many percentage points below its beginning, so that single writes don't change it back and forth.
const HYSTERESIS_PERCENT: u64 = 5;
/// Maximum percentage of the node's memory for states, clones and entries. The rest is for buffers and the allocator.
const ALLOCATED_PERCENT: u64 = 75;
/// A state counts for at least this percentage of its allocated memory. Under the default limit of 45 % of the node's
/// memory, the states then take at most 60 % of it.
const COUNTED_PERCENT: u64 = 75;

/// The memory usage of the states in this turn.
#[derive(Default)]
pub(super) struct MemoryUse {
    /// Size of the states without `reclaimable_bytes` and `in_progress_bytes`, and with `overhead_bytes`.
    pub(super) data_bytes: u64,
    /// Size of the part of the states that can be dropped, in bytes.
    reclaimable_bytes: u64,
    /// Size of the requests that were accepted and haven't ended yet, in bytes.
    pub(super) pending_bytes: u64,
    /// The part of `pending_bytes` that is in the states already.
    in_progress_bytes: u64,
    /// The amount by which wasted memory raises the size of the data, in bytes.
    overhead_bytes: u64,
    /// Whether a state follows another cluster. The node then reports more room.
    pub(super) is_standby: bool,
    /// The memory that may still be allocated, in bytes; `None` if it isn't known.
    pub(super) headroom: Option<u64>,
    /// The memory that is allocated beyond the headroom, in bytes.
    pub(super) excess_bytes: u64,
    level: Level,
}

impl MemoryUse {
    /// Measures the states. The node has `memory_bytes`, or 0 if that isn't known, and `reserved` bytes must stay free.
    pub(super) fn measure<S: NodeMachine>(
        &mut self,
        replicas: &[GroupReplica<S>],
        memory_bytes: u64,
        reserved: u64,
    ) {
        let mut total = 0;
        let mut reclaimable = 0;
        let mut in_progress = 0;
        let mut unapplied = 0;
        let mut entries = 0;
        for hosted in replicas {
            total += hosted.catch_up.own.unloaded.unwrap_or_else(|| hosted.machine.state_bytes());
            reclaimable += hosted.state().reclaimable_bytes();
            in_progress += hosted.state().in_progress_bytes() + hosted.machine.incomplete_bytes();
            unapplied += hosted.writes.pending_bytes();
            entries += hosted.replica.log().bytes();
        }
        self.data_bytes = total.saturating_sub(reclaimable + in_progress) + self.overhead_bytes;
        self.reclaimable_bytes = reclaimable;
        self.pending_bytes = in_progress + unapplied;
        self.in_progress_bytes = in_progress;
        self.is_standby = replicas.iter().any(|hosted| hosted.state().is_standby());
        let allocated = S::allocated_in_process().max(self.data_bytes) + reclaimable + in_progress + entries;
        let allowed = memory_bytes / 100 * ALLOCATED_PERCENT;
        self.headroom = (allowed > 0).then(|| allowed.saturating_sub(allocated + reserved));
        self.excess_bytes = if allowed > 0 { (allocated + reserved).saturating_sub(allowed) } else { 0 };
    }

    /// Compares the states with their allocated memory.
    pub(super) fn measure_overhead<S: NodeMachine>(&mut self, replicas: &[GroupReplica<S>]) {
        let overhead = |GroupReplica { machine, .. }: &GroupReplica<S>| {
            (machine.machine().allocated_bytes() / 100 * COUNTED_PERCENT)
                .saturating_sub(machine.state_bytes())
        };
        self.overhead_bytes = replicas.iter().map(overhead).sum();
    }

    /// Size of the states after all accepted requests are applied, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.data_bytes.saturating_sub(self.overhead_bytes) + self.reclaimable_bytes + self.pending_bytes
    }

    /// Counts a request as pending, or refuses it. `least` is the room on the fullest voter of its group, in bytes.
    pub(super) fn take(
        &mut self,
        flags: WriteFlags,
        bytes: u64,
        least: u64,
        bounds: &Bounds,
    ) -> Result<(), RefusedReason> {
        let is_checked_later = flags.growth_max > 0;
        if flags.grows && flags.is_staged {
            // The staged data may replace all data of this node.
            let room = least.saturating_add(self.data_bytes);
            // This request isn't counted, because it may repeat one that is staged already. Those in pieces count twice
            // until they are applied, so only a state at rest proves that there is no room.
            let MemoryUse { pending_bytes, in_progress_bytes, .. } = *self;
            if least == 0 || (pending_bytes > room && pending_bytes == in_progress_bytes) {
                return Err(RefusedReason::StateFull);
            }
            if pending_bytes > room {
                return Err(RefusedReason::Busy);
            }
        } else if flags.grows && is_checked_later {
            // Even a full store needs some requests in progress.
            if self.pending_bytes > least.saturating_add(bounds.queue_bytes as u64 / 4) {
                return Err(RefusedReason::Busy);
            }
        } else if flags.grows && least < bytes {
            return Err(RefusedReason::StateFull);
        } else if flags.grows && least - bytes < self.pending_bytes {
            // The requests in progress may only overwrite data, so this one may fit after them.
            return Err(RefusedReason::Busy);
        }
        self.pending_bytes += bytes;
        Ok(())
    }

    /// Updates the fill level, and logs a change.
    pub(super) fn update_level(&mut self, limit: u64) {
        let state_bytes = self.data_bytes;
        let level = next_level(self.level, state_bytes, limit);
        if std::mem::replace(&mut self.level, level) == level {
            return;
        }
        match level {
            Level::Ample => {
                tracing::info!(target: "runtime::node::capacity", state_bytes, limit, "the data is well below limits.state again")
            }
            Level::Low => tracing::warn!(
                target: "runtime::node::capacity",
                state_bytes,
                limit,
                "the data is close to limits.state; at the limit, writes that add data are refused"
            ),
            Level::Full => tracing::error!(
                target: "runtime::node::capacity",
                state_bytes,
                limit,
                "memory is full: writes that would exceed limits.state are refused; deletes still work"
            ),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.level == Level::Full
    }
}

fn next_level(level: Level, state_bytes: u64, limit: u64) -> Level {
    let percent = u128::from(state_bytes) * 100 / u128::from(limit.max(1));
    level.next(|level, is_there| {
        let threshold = if level == Level::Full { FULL_PERCENT } else { LOW_PERCENT };
        percent >= u128::from(if is_there { threshold - HYSTERESIS_PERCENT } else { threshold })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_left_only_some_way_below_where_it_began() {
        let levels = [79, 80, 76, 94, 95, 90, 89, 75, 74, 79].iter().scan(Level::Ample, |level, state| {
            *level = next_level(*level, *state, 100);
            Some(*level)
        });
        use Level::{Ample, Full, Low};
        let expected = [Ample, Low, Low, Low, Full, Full, Low, Low, Ample, Ample];
        assert_eq!(levels.collect::<Vec<_>>(), expected);
        assert_eq!(next_level(Ample, u64::MAX, 1), Full);
    }
}
