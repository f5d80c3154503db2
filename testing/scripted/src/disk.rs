//! The simulated disk of a node, with a log and one checkpoint.
//!
//! Each step's writes wait in a queue until they are synced, together with the messages that must not be sent
//! before. A crash loses the whole queue, or all but its first writes, as after a torn write.

use std::collections::VecDeque;
use std::sync::Arc;

use paxos::durable::Durable;
use paxos::ids::Slot;
use paxos::io::Write;
use paxos::message::Envelope;
use paxos::quorum::Membership;
use paxos::replica::{FIRST_SLOT, Recovered};

use crate::command::{State, Text};

/// Maximum number of replays that begin at later segments. Each one slows the checks down.
const LATER_REPLAYS_MAX: usize = 3;

/// The writes and messages of one step.
#[derive(Clone, Debug)]
struct Unsynced {
    writes: Vec<Write<Text>>,
    after_sync: Vec<Envelope<Text>>,
}

/// The result of a sync.
#[derive(Clone, Debug, Default)]
pub struct Synced {
    /// The writes that became durable, in order.
    pub writes: Vec<Write<Text>>,
    /// The messages that waited for these writes, in order.
    pub released: Vec<Envelope<Text>>,
}

/// The disk of one node.
#[derive(Clone, Debug)]
pub struct Disk {
    durable: Durable<Text>,
    /// What would remain of `durable` if the log began at one of its last segments, the oldest first. Only checks read it.
    later: Vec<Durable<Text>>,
    first: State,
    checkpoint: State,
    trimmed_end: Slot,
    /// The membership with which the replica joined its group. `None` if it belongs to the first members.
    joined: Option<Arc<Membership>>,
    queue: VecDeque<Unsynced>,
}

impl Disk {
    /// Creates the disk of a new replica. `first` is the first state of its group.
    pub fn new(first: State) -> Disk {
        Disk {
            durable: Durable::default(),
            later: Vec::new(),
            checkpoint: first.clone(),
            first,
            trimmed_end: FIRST_SLOT,
            joined: None,
            queue: VecDeque::new(),
        }
    }

    /// Drops everything about the node's last replica, and writes down the beginning of the next one.
    pub fn join(&mut self, joining: &Recovered<Text>) {
        *self = Disk {
            durable: joining.durable.clone(),
            trimmed_end: joining.trimmed_end,
            joined: joining.membership.clone(),
            ..Disk::new(self.first.clone())
        };
    }

    /// Returns the first state of the group.
    pub fn first(&self) -> &State {
        &self.first
    }

    /// Returns what the replica restarts with.
    pub fn recovered(&self, restarted: bool) -> Recovered<Text> {
        let in_state = self.checkpoint.stored_membership();
        let newest = in_state.into_iter().chain(&self.joined).max_by_key(|membership| membership.since);
        Recovered {
            durable: self.durable.clone(),
            state_end: self.checkpoint.end,
            trimmed_end: self.trimmed_end,
            restarted,
            membership: newest.cloned(),
        }
    }

    /// Appends the writes of a step, without syncing them.
    pub fn append(&mut self, writes: Vec<Write<Text>>, after_sync: Vec<Envelope<Text>>) {
        if !writes.is_empty() || !after_sync.is_empty() {
            self.queue.push_back(Unsynced { writes, after_sync });
        }
    }

    /// Returns the number of steps whose writes aren't durable yet.
    pub fn unsynced(&self) -> usize {
        self.queue.len()
    }

    /// Syncs the writes of the oldest `steps`.
    pub fn sync(&mut self, steps: usize) -> Synced {
        let mut synced = Synced::default();
        for step in self.queue.drain(..steps.min(self.queue.len())) {
            synced.writes.extend(step.writes);
            synced.released.extend(step.after_sync);
        }
        self.store(&synced.writes);
        synced
    }

    /// Crashes the node. Only the first `survive` writes of the queue become durable; they are returned. No
    /// message is sent.
    pub fn crash(&mut self, survive: usize) -> Vec<Write<Text>> {
        let mut survivors: Vec<_> = self.queue.drain(..).flat_map(|step| step.writes).collect();
        let lost = survivors.split_off(survive.min(survivors.len()));
        if let (Some(Write::Accepted { slot, .. }), Some(Write::Chosen { slot: next, .. })) =
            (survivors.last(), lost.first())
            && slot == next
        {
            // A real log writes both copies of a slot in one frame. Half a copy can't replace the older segments.
            self.later.clear();
        }
        self.store(&survivors);
        survivors
    }

    fn store(&mut self, writes: &[Write<Text>]) {
        for replay in std::iter::once(&mut self.durable).chain(&mut self.later) {
            for write in writes {
                replay.replay(write.clone());
            }
        }
    }

    /// Begins a segment after the durable writes. The disk deletes no segment, but [`Disk::replays`] shows the effect.
    pub(crate) fn begin_segment(&mut self) {
        if self.later.len() == LATER_REPLAYS_MAX {
            self.later.remove(0);
        }
        self.later.push(Durable::default());
    }

    /// Returns the replays of the whole log and of its last segments, with the writes that aren't durable yet.
    pub(crate) fn replays(&self) -> Vec<Durable<Text>> {
        let mut replays: Vec<_> = std::iter::once(&self.durable).chain(&self.later).cloned().collect();
        for replay in &mut replays {
            for write in self.pending_writes() {
                replay.replay(write.clone());
            }
        }
        replays
    }

    /// Returns the writes that a crash could lose.
    pub fn pending_writes(&self) -> impl Iterator<Item = &Write<Text>> {
        self.queue.iter().flat_map(|step| &step.writes)
    }

    /// Returns the number of writes that a crash could lose.
    pub fn unsynced_writes(&self) -> usize {
        self.pending_writes().count()
    }

    /// Replaces the checkpoint by a newer one.
    pub fn set_checkpoint(&mut self, state: State) {
        assert!(state.end >= self.checkpoint.end, "P6: a checkpoint never moves back");
        self.checkpoint = state;
    }

    /// Removes the part of the log that the checkpoint covers.
    pub fn trim(&mut self) {
        self.trimmed_end = self.trimmed_end.max(self.checkpoint.end);
        for replay in std::iter::once(&mut self.durable).chain(&mut self.later) {
            replay.trim(self.trimmed_end);
        }
    }

    /// Loses the checkpoint, as if its file were unreadable.
    pub fn lose_checkpoint(&mut self) {
        self.checkpoint = self.first.clone();
    }

    /// Whether the checkpoint ends before the log begins, so that the state can't be restored.
    pub fn state_lost(&self) -> bool {
        self.checkpoint.end < self.trimmed_end
    }

    /// Returns the durable part of the log.
    pub fn durable(&self) -> &Durable<Text> {
        &self.durable
    }

    /// Returns the state in the last checkpoint.
    pub fn checkpoint(&self) -> &State {
        &self.checkpoint
    }

    /// Returns the first slot that wasn't removed from the log.
    pub fn trimmed_end(&self) -> Slot {
        self.trimmed_end
    }
}
