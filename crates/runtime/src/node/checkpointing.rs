//! The states of the replicas on their way to the disk and to other nodes: checkpoints, which let the log be
//! trimmed, and snapshots.
//!
//! A state replaces entries of a log only if it is whole and can be read again (P5, P6). So a node that has stopped
//! voting saves, sends and installs none: its state may lack an entry, or differ from that of the others.

use std::collections::BTreeMap;

use paxos::ids::{GroupId, MonotonicTime, NodeId, Slot};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::state_machine::StateMachine;

use crate::checkpoint::{CheckpointError, GroupState};
use crate::genesis::Genesis;
use crate::log::SegmentNo;
use crate::node::Node;
use crate::node::api::Counters;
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

/// The part of the log that the latest checkpoint covers.
pub(crate) struct Checkpoints {
    pub(crate) is_writing: bool,
    /// Whether a checkpoint had to be postponed.
    again: bool,
    /// Size of the log's records so far, and when the latest checkpoint was started, in bytes.
    pub(crate) log_bytes: u64,
    covered_bytes: u64,
    /// The newest segment when the latest checkpoint was started.
    covered_segment: SegmentNo,
    /// The time at which the node had loaded its states.
    pub(crate) loaded_at: MonotonicTime,
}

impl Checkpoints {
    /// Data that is in the log at the start counts. Otherwise a node that restarts often would never write a
    /// checkpoint.
    pub(crate) fn new(log_bytes: u64, oldest: SegmentNo) -> Checkpoints {
        Checkpoints {
            is_writing: false,
            again: false,
            log_bytes,
            covered_bytes: 0,
            covered_segment: oldest,
            loaded_at: MonotonicTime(0),
        }
    }

    /// Size of the records since the latest checkpoint was started, in bytes.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.log_bytes - self.covered_bytes
    }
}

/// Size of the live log at which a node starts a checkpoint for a state of this size, in bytes.
fn due_at(bounds: &Bounds, state_bytes: u64, node: NodeId) -> u64 {
    // The threshold differs between nodes. Otherwise all nodes would write their checkpoints at the same
    // time, because they have the same log.
    let stagger = bounds.checkpoint_log_bytes / 8 * u64::from(node.0 % 4);
    bounds.log_per_checkpoint(state_bytes) + stagger
}

impl<S: StateMachine> Node<S> {
    /// Starts a checkpoint if the live log has become too large for the size of the state.
    pub(crate) fn trim_log(&mut self) {
        // A checkpoint writes the whole state, so a larger state waits for more log.
        let live = self.checkpoints.live_bytes();
        let bounds = &self.options.bounds;
        let segments = self.log.newest_segment().0.saturating_sub(self.checkpoints.covered_segment.0);
        let live = live.max(segments * bounds.segment_bytes / DISK_PER_LOG);
        if live >= bounds.checkpoint_log_bytes {
            let state: u64 = self.hosted.iter().map(|h| h.machine.state_bytes()).sum();
            let waits = || {
                state >= bounds.spool_bytes
                    && self.env().now() < self.checkpoints.loaded_at.plus(START_US)
                    && self.capacity.may_postpone_checkpoint(live)
            };
            // A restart needs memory for the log, so a node with little of it writes checkpoints more often.
            let due = due_at(bounds, state, self.options.node);
            if live >= self.capacity.room_for_log().clamp(due / 3, due) && !waits() {
                self.begin_checkpoint();
            }
        }
    }

    /// Starts a checkpoint. If one is already being written, another one follows, because the current one may
    /// contain data that has been removed since.
    pub(crate) fn begin_checkpoint(&mut self) {
        if self.stop_reason.is_some() {
            return;
        }
        self.checkpoints.again = self.checkpoints.is_writing || self.postpones_checkpoints();
        if self.checkpoints.again {
            return;
        }
        debug_assert!(
            self.hosted.iter().all(|it| it.catch_up.own.unloaded.is_none()),
            "P6: all states are whole"
        );
        self.checkpoints.is_writing = true;
        self.fetches.unsaved = 0;
        self.capacity.expect_checkpoint();
        let state_bytes = self.hosted.iter().map(|hosted| hosted.machine.state_bytes()).sum();
        self.log.set_spares_max(self.options.bounds.spares_max(state_bytes));
        let segment = self.log.newest_segment();
        self.checkpoints.covered_bytes = self.checkpoints.log_bytes;
        self.checkpoints.covered_segment = segment;
        // Clone each state between two steps, so that it is exactly the result of the slots below its `applied_end`.
        let states: Vec<GroupState<BatchedStateMachine<S>>> = self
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
        let dir = self.options.data_dir.clone();
        let pace = self.options.bounds.checkpoint_bytes_per_s;
        let inbox = self.inbox.clone();
        let lock = self.identity.lock();
        let env = self.env().clone();
        let work = move || {
            // Keeps the directory locked even if the node ends in the meantime and another one is about to
            // start there.
            let _held = lock;
            let checked = states.iter().try_for_each(|group| group.state.check_pages());
            let outcome =
                checked.and_then(|()| env.write_checkpoint(&dir, states, pace).map_err(|e| e.to_string()));
            inbox.run(move |node| node.on_checkpointed(&ends, segment, outcome));
        };
        if let Err(error) = self.env().spawn_background_thread("checkpoint", work) {
            tracing::error!(%error, "abandoned a checkpoint, because its thread didn't start");
            self.end_checkpoint(None);
        }
    }

    /// Starts the checkpoint that was postponed, if there is one.
    pub(crate) fn resume_checkpoints(&mut self) {
        if self.checkpoints.again {
            self.begin_checkpoint();
        }
    }

    fn end_checkpoint(&mut self, done: Option<(u64, SegmentNo)>) {
        self.checkpoints.is_writing = false;
        self.capacity.end_checkpoint(&self.log, done);
        Counters::add(&self.shared.counters.checkpoint_failures, u64::from(done.is_none()));
    }

    /// Handles the end of a checkpoint, which contains the states up to `ends`. `segment` was the newest log
    /// segment when it was started, and `outcome` is its size, in bytes.
    fn on_checkpointed(
        &mut self,
        ends: &[(GroupInstance, Slot)],
        segment: SegmentNo,
        outcome: Result<u64, String>,
    ) {
        debug_assert!(self.checkpoints.is_writing, "a checkpoint ends once");
        self.end_checkpoint(outcome.as_ref().ok().map(|bytes| (*bytes, segment)));
        // A fetch or another checkpoint may have waited for this one.
        self.fetch_next();
        self.resume_checkpoints();
        // After a failure, the log keeps all its records, so nothing is lost.
        if let Err(reason) = outcome {
            return tracing::error!(%reason, "abandoned a checkpoint");
        }
        Counters::add(&self.shared.counters.checkpoints, 1);
        // The checkpoint is durable, so a restart no longer needs the records that it covers (P6).
        for (instance, end) in ends {
            if let Some(index) = self.index_of_instance(*instance) {
                // The replica may have left its group and joined again while the checkpoint was written. Then the
                // state in it is older than the log.
                let hosted = &mut self.hosted[index];
                hosted.positions.checkpoint_end = hosted.positions.checkpoint_end.max(*end);
                self.observe(|observer, me| observer.checkpointed(me, *instance, *end));
                self.release_records(index, *end);
            }
        }
        self.write_again();
    }

    /// Records `end` in the log, and then releases the replica's records below it. The log deletes nothing before this
    /// record is durable.
    ///
    /// A replica may restart without its checkpoint: the files may be lost, or a checkpoint may omit a removed replica
    /// before the removal is durable. It must then know which votes it can't report any more (P4, P6).
    fn release_records(&mut self, index: usize, end: Slot) {
        let hosted = &mut self.hosted[index];
        let instance = hosted.instance;
        if end > hosted.positions.durable_end {
            hosted.positions.durable_end = end;
            let state = hosted.state_record();
            self.append(instance, None, &state, true);
        }
        self.log.release(instance.0, instance.1, end);
    }

    /// Rewrites the live records of idle groups from memory to the end of the log, so that old segments can
    /// be removed.
    fn write_again(&mut self) {
        let Some(pinned) = self.log.pinned(PINNED_SEGMENTS) else { return };
        for instance in pinned.groups {
            let Some(index) = self.index_of_instance(instance) else { continue };
            let hosted = &self.hosted[index];
            if hosted.replica.log().compacted_end() > hosted.positions.durable_end {
                // The log in memory no longer contains all of these records. The old segments are needed
                // until the next checkpoint.
                return;
            }
            for write in copied_writes(hosted.replica.log(), hosted.positions.durable_end) {
                self.append(instance, slot_of(&write), &LogRecord::Write(write), false);
            }
            self.commit();
            self.log.reappended(instance.0, instance.1, pinned.since);
        }
    }

    pub(crate) fn load_checkpoint(
        &self,
        genesis: &Genesis,
    ) -> Result<BTreeMap<GroupId, (Slot, BatchedStateMachine<S>)>, CheckpointError> {
        let fresh = |group, generation| {
            let instance = (group, generation);
            self.instances.is_hosted(instance).then(|| self.initial_state(genesis, instance))
        };
        let found = self.env().load_checkpoint(&self.options.data_dir, fresh)?;
        Ok(found.into_iter().map(|s| (s.group, (s.applied_end, s.state))).collect())
    }

    pub(crate) fn snapshot_of(
        &self,
        instance: GroupInstance,
        at_least: Slot,
    ) -> Option<(Slot, BatchedStateMachine<S>)> {
        let hosted = &self.hosted[self.index_of_instance(instance)?];
        let end = hosted.replica.applied_end();
        let is_whole = self.stop_reason.is_none() && hosted.has_state();
        (is_whole && end >= at_least).then(|| (end, hosted.machine.clone()))
    }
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
