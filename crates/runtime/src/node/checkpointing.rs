//! The states of the replicas on their way to the disk and to other nodes: checkpoints, which let the log be
//! trimmed, and snapshots.
//!
//! A state replaces entries of a log only if it is whole and can be read again (P5, P6). So a node that has stopped
//! voting saves, sends and installs none: its state may lack an entry, or differ from that of the others.

use std::sync::Arc;

use paxos::ids::{GroupId, MonotonicTime, NodeId, Slot};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::{NodeMachine, Snapshots};
use paxos::rsm::state_machine::StateMachine;

use crate::checkpoint::GroupState;
use crate::log::SegmentNo;
use crate::node::api::{Counters, Inbox};
use crate::node::driver::Driver;
use crate::node::storage::Storage;
use crate::options::Bounds;
use crate::record::{GroupInstance, LogRecord, copied_writes, slot_of};

/// Number of log segments that an idle group may keep alive before its live records are rewritten. With a small state,
/// checkpoints are only a few segments apart, so this is rarely needed.
const PINNED_SEGMENTS: usize = 8;
/// The log's size on disk, divided by this number, also counts as its length. Each frame occupies whole
/// physical sectors, so short frames need much more space on disk than they contain.
const DISK_PER_LOG: u64 = 4;
/// Time after a start in which a large state isn't saved, in µs. A snapshot may be about to replace it.
const START_US: u64 = 1_000_000;

/// Decides when the node writes a checkpoint, and knows the part of the log that the latest one covers.
pub(super) struct Checkpoints<S: NodeMachine> {
    inbox: Arc<Inbox<S>>,
    /// Whether a checkpoint had to be postponed.
    again: bool,
    /// Size of the log's records when the latest checkpoint was started, in bytes.
    covered_bytes: u64,
    /// The newest segment when the latest checkpoint was started.
    covered_segment: SegmentNo,
    /// Number of snapshots that were installed since then.
    unsaved_snapshots: usize,
    /// The time at which the node had loaded its states.
    pub(super) loaded_at: MonotonicTime,
}

impl<S: NodeMachine> Checkpoints<S> {
    /// Nothing counts as covered at the start. Otherwise a node that restarts often would never write a
    /// checkpoint.
    pub(super) fn new(inbox: Arc<Inbox<S>>, oldest: SegmentNo) -> Self {
        Checkpoints {
            inbox,
            again: false,
            covered_bytes: 0,
            covered_segment: oldest,
            unsaved_snapshots: 0,
            loaded_at: MonotonicTime(0),
        }
    }

    /// Size of the records since the latest checkpoint was started, in bytes.
    pub(super) fn live_bytes(&self, storage: &Storage) -> u64 {
        storage.log_bytes - self.covered_bytes
    }

    /// Starts a checkpoint if the live log has become too large for the size of the state.
    pub(super) fn begin_if_due(&mut self, driver: &mut Driver<S>) {
        // A checkpoint writes the whole state, so a larger state waits for more log.
        let live = self.live_bytes(&driver.storage);
        let bounds = &driver.options.bounds;
        let segments = driver.storage.log.newest_segment().0.saturating_sub(self.covered_segment.0);
        let live = live.max(segments * bounds.segment_bytes / DISK_PER_LOG);
        if live >= bounds.checkpoint_log_bytes {
            let state: u64 = driver.hosted.iter().map(|h| h.machine.state_bytes()).sum();
            let waits = || {
                state >= bounds.spool_bytes
                    && driver.env().now() < self.loaded_at.plus(START_US)
                    && driver.capacity.may_postpone_checkpoint(live)
            };
            // A restart needs memory for the log, so a node with little of it writes checkpoints more often.
            let due = due_at(bounds, state, driver.options.node);
            if live >= driver.capacity.room_for_log().clamp(due / 3, due) && !waits() {
                self.begin(driver);
            }
        }
    }

    /// Starts a checkpoint, if the one on disk lacks the present members of a group.
    pub(super) fn save_members(&mut self, driver: &mut Driver<S>, group: GroupId) {
        let Some(hosted) = driver.hosted.index_of(group).map(|index| &driver.hosted[index]) else { return };
        let since = hosted.replica.membership().since;
        let is_applied = !hosted.replica.state_lost() && hosted.replica.applied_end() > since;
        if is_applied && hosted.positions.checkpoint_end <= since && !driver.storage.is_checkpointing {
            self.begin(driver);
        }
    }

    /// Saves a snapshot that has just been installed. One checkpoint saves those of all groups.
    pub(super) fn on_installed(&mut self, driver: &mut Driver<S>) {
        self.unsaved_snapshots += 1;
        if self.unsaved_snapshots < driver.hosted.len()
            && driver.capacity.may_postpone_checkpoint(self.live_bytes(&driver.storage))
        {
            driver.fetcher().start_next();
        }
        self.begin(driver);
    }

    /// Starts a checkpoint. If one is already being written, another one follows, because the current one may
    /// contain data that has been removed since.
    pub(super) fn begin(&mut self, driver: &mut Driver<S>) {
        if !driver.hosted.is_voting() {
            return;
        }
        self.again = driver.storage.is_checkpointing || driver.fetches.postpones_checkpoints(&driver.hosted);
        if self.again {
            return;
        }
        debug_assert!(
            driver.hosted.iter().all(|it| it.catch_up.own.unloaded.is_none()),
            "P6: all states are whole"
        );
        driver.storage.is_checkpointing = true;
        self.unsaved_snapshots = 0;
        driver.capacity.expect_checkpoint();
        let state_bytes = driver.hosted.iter().map(|hosted| hosted.machine.state_bytes()).sum();
        driver.storage.log.set_spares_max(driver.options.bounds.spares_max(state_bytes));
        let segment = driver.storage.log.newest_segment();
        self.covered_bytes = driver.storage.log_bytes;
        self.covered_segment = segment;
        // Clone each state between two steps, so that it is exactly the result of the slots below its `applied_end`.
        let states: Vec<GroupState<BatchedStateMachine<S>>> = driver
            .hosted
            .iter()
            // A replica that lost its state has nothing to save.
            .filter(|h| !h.replica.state_lost())
            .map(|h| GroupState {
                group: h.instance.0,
                generation: h.instance.1,
                applied_end: h.replica.applied_end(),
                state: h.machine.clone(),
            })
            .collect();
        let ends: Vec<(GroupInstance, Slot)> =
            states.iter().map(|s| ((s.group, s.generation), s.applied_end)).collect();
        // Another thread writes the clones, while the replicas go on. The log is trimmed only when it has finished.
        let dir = driver.options.data_dir.clone();
        let pace = driver.options.bounds.checkpoint_bytes_per_s;
        let inbox = self.inbox.clone();
        let lock = driver.storage.directory.identity.lock();
        let env = driver.env().clone();
        let work = move || {
            // Keeps the directory locked even if the node ends in the meantime and another one is about to
            // start there.
            let _held = lock;
            let checked = states.iter().try_for_each(|group| group.state.check_pages());
            let outcome =
                checked.and_then(|()| env.write_checkpoint(&dir, states, pace).map_err(|e| e.to_string()));
            inbox
                .run(move |node| node.checkpoints.on_checkpointed(&mut node.driver, &ends, segment, outcome));
        };
        if let Err(error) = driver.env().spawn_background_thread("checkpoint", work) {
            tracing::error!(%error, "abandoned a checkpoint, because its thread didn't start");
            end(driver, None);
        }
    }

    /// Starts the checkpoint that was postponed, if there is one.
    pub(super) fn resume(&mut self, driver: &mut Driver<S>) {
        if self.again {
            self.begin(driver);
        }
    }

    /// Handles the end of a checkpoint, which contains the states up to `ends`. `segment` was the newest log
    /// segment when it was started, and `outcome` is its size, in bytes.
    fn on_checkpointed(
        &mut self,
        driver: &mut Driver<S>,
        ends: &[(GroupInstance, Slot)],
        segment: SegmentNo,
        outcome: Result<u64, String>,
    ) {
        debug_assert!(driver.storage.is_checkpointing, "a checkpoint ends once");
        end(driver, outcome.as_ref().ok().map(|bytes| (*bytes, segment)));
        // A fetch or another checkpoint may have waited for this one.
        driver.fetcher().start_next();
        self.resume(driver);
        // After a failure, the log keeps all its records, so nothing is lost.
        if let Err(reason) = outcome {
            return tracing::error!(%reason, "abandoned a checkpoint");
        }
        Counters::add(&driver.shared.counters.checkpoints, 1);
        // The checkpoint is durable, so a restart no longer needs the records that it covers (P6).
        for (instance, end) in ends {
            if let Some(index) = driver.hosted.index_of_instance(*instance) {
                // The replica may have left its group and joined again while the checkpoint was written. Then the
                // state in it is older than the log.
                let hosted = &mut driver.hosted[index];
                hosted.positions.checkpoint_end = hosted.positions.checkpoint_end.max(*end);
                driver.options.observe(|observer, me| observer.checkpointed(me, *instance, *end));
                release_records(driver, index, *end);
            }
        }
        write_again(driver);
    }
}

/// Size of the live log at which a node starts a checkpoint for a state of this size, in bytes.
fn due_at(bounds: &Bounds, state_bytes: u64, node: NodeId) -> u64 {
    // The threshold differs between nodes. Otherwise all nodes would write their checkpoints at the same
    // time, because they have the same log.
    let stagger = bounds.checkpoint_log_bytes / 8 * u64::from(node.0 % 4);
    bounds.log_per_checkpoint(state_bytes) + stagger
}

fn end<S: NodeMachine>(driver: &mut Driver<S>, done: Option<(u64, SegmentNo)>) {
    driver.storage.is_checkpointing = false;
    driver.capacity.end_checkpoint(&driver.storage.log, done);
    Counters::add(&driver.shared.counters.checkpoint_failures, u64::from(done.is_none()));
}

/// Records `end` in the log, and then releases the replica's records below it. The log deletes nothing before this
/// record is durable.
///
/// A replica may restart without its checkpoint: the files may be lost, or a checkpoint may omit a removed replica
/// before the removal is durable. It must then know which votes it can't report any more (P4, P6).
fn release_records<S: NodeMachine>(driver: &mut Driver<S>, index: usize, end: Slot) {
    let hosted = &mut driver.hosted[index];
    let instance = hosted.instance;
    if end > hosted.positions.durable_end {
        hosted.positions.durable_end = end;
        let state = hosted.state_record();
        driver.storage.append(instance, None, &state, true);
    }
    driver.storage.log.release(instance.0, instance.1, end);
}

/// Rewrites the live records of idle groups from memory to the end of the log, so that old segments can
/// be removed.
fn write_again<S: NodeMachine>(driver: &mut Driver<S>) {
    let Some(pinned) = driver.storage.log.pinned(PINNED_SEGMENTS) else { return };
    for instance in pinned.groups {
        let Some(index) = driver.hosted.index_of_instance(instance) else { continue };
        let hosted = &driver.hosted[index];
        if hosted.replica.log().compacted_end() > hosted.positions.durable_end {
            // The log in memory no longer contains all of these records. The old segments are needed
            // until the next checkpoint.
            return;
        }
        for write in copied_writes(hosted.replica.log(), hosted.positions.durable_end) {
            driver.storage.append(instance, slot_of(&write), &LogRecord::Write(write), false);
        }
        driver.submit_to_log();
        driver.storage.log.reappended(instance.0, instance.1, pinned.since);
    }
}

/// A clone of a whole state that reaches `at_least`, and the first slot that it lacks.
pub(super) fn snapshot_of<S: NodeMachine>(
    driver: &Driver<S>,
    instance: GroupInstance,
    at_least: Slot,
) -> Option<(Slot, BatchedStateMachine<S>)> {
    let hosted = &driver.hosted[driver.hosted.index_of_instance(instance)?];
    let end = hosted.replica.applied_end();
    let is_whole = driver.hosted.is_voting() && hosted.has_state();
    (is_whole && end >= at_least).then(|| (end, hosted.machine.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_waits_for_a_third_of_its_size_in_log_and_nodes_take_turns() {
        const MIB: u64 = 1 << 20;
        let bounds = Bounds { checkpoint_log_bytes: 64 * MIB, ..Bounds::default() };
        let due = |state, node| due_at(&bounds, state, NodeId(node));
        assert_eq!(due(0, 4), 64 * MIB);
        assert_eq!(due(192 * MIB, 4), 64 * MIB);
        assert_eq!(due(1536 * MIB, 4), 512 * MIB);
        assert_eq!([1, 2, 3].map(|node| due(1536 * MIB, node)), [520, 528, 536].map(|mib| mib * MIB));
    }
}
