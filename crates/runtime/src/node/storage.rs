//! The durable data of a node, and the messages that wait for it.
//!
//! Keeps P0: messages that must wait for the disk are queued with the number of the log frame that contains the writes of
//! their step. They are released when the log reports that this frame is durable.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use paxos::codec;
use paxos::ids::Slot;
use paxos::io::Write;
use paxos::message::{Envelope, Payload};
use paxos::rsm::concerns::NodeMachine;

use crate::genesis::Genesis;
use crate::log::{FrameNo, Log, RecordBuf};
use crate::node::api::{Counters, Shared};
use crate::node::group_replica::GroupReplica;
use crate::node::marking::DataDirectory;
use crate::node::verdicts::Verdicts;
use crate::options::NodeOptions;
use crate::record::{GroupInstance, GroupInstances, LogRecord, NODE, slot_of};

/// Number of a frame that isn't known before the next commit.
const NEXT_COMMIT: FrameNo = FrameNo(u64::MAX);

/// Messages or writes of a replica that wait until a log frame is durable.
struct AfterSync<T> {
    frame: FrameNo,
    replica: GroupInstance,
    items: Vec<T>,
}

/// The log of a node, and the facts that its records establish.
pub(super) struct Storage {
    options: Arc<NodeOptions>,
    shared: Arc<Shared>,
    pub(super) directory: DataDirectory,
    pub(super) log: Log,
    pub(super) genesis: Option<Genesis>,
    /// The replicas that belong to this node according to the log, including records that aren't durable yet.
    pub(super) instances: GroupInstances,
    pub(super) verdicts: Verdicts,
    /// Size of the log's records so far, in bytes. Those from before this start count, too.
    pub(super) log_bytes: u64,
    /// Whether a checkpoint is being written.
    pub(super) is_checkpointing: bool,
    after_sync: VecDeque<AfterSync<Envelope<Payload>>>,
    /// Writes that are reported to the observer once they are durable. Empty without an observer.
    watched: VecDeque<AfterSync<Write<Payload>>>,
    /// The last log frame from before this start.
    first_frame: FrameNo,
}

impl Storage {
    pub(super) fn new(
        options: Arc<NodeOptions>,
        shared: Arc<Shared>,
        directory: DataDirectory,
        log: Log,
        log_bytes: u64,
        verdicts: Verdicts,
    ) -> Storage {
        Storage {
            options,
            shared,
            directory,
            first_frame: log.durable(),
            log,
            genesis: None,
            instances: GroupInstances::default(),
            verdicts,
            log_bytes,
            is_checkpointing: false,
            after_sync: VecDeque::new(),
            watched: VecDeque::new(),
        }
    }

    /// Appends the record of a replica's write.
    pub(super) fn write(&mut self, instance: GroupInstance, write: Write<Payload>) {
        if let Write::Accepted { entry, .. } | Write::Chosen { entry, .. } = &write {
            self.directory.assert_marked(entry);
        }
        let slot = slot_of(&write);
        let lazy = write.is_lazy();
        self.append(instance, slot, &LogRecord::Write(write), lazy);
    }

    /// Adds a record to the buffer of the next commit. A lazy one causes no sync.
    pub(super) fn append(
        &mut self,
        (group, generation): GroupInstance,
        slot: Option<Slot>,
        record: &LogRecord,
        lazy: bool,
    ) {
        let mut bytes = 0;
        self.log.append_with(group, generation, slot, lazy, |buffer| {
            let before = buffer.len();
            codec::encode_into(record, buffer);
            bytes = buffer.len() - before;
        });
        Counters::add(&self.shared.counters.log_bytes, bytes as u64);
        self.log_bytes += bytes as u64;
    }

    /// Keeps messages until all records so far are durable.
    pub(super) fn hold_back(&mut self, replica: GroupInstance, items: Vec<Envelope<Payload>>) {
        self.after_sync.push_back(AfterSync { frame: NEXT_COMMIT, replica, items });
    }

    /// Tells the observer when these writes are durable.
    pub(super) fn watch(&mut self, replica: GroupInstance, items: Vec<Write<Payload>>) {
        self.watched.push_back(AfterSync { frame: NEXT_COMMIT, replica, items });
    }

    /// Commits the appended records to the log, and queues the messages that wait for them. Returns the frame
    /// that contains the records.
    pub(super) fn commit<S: NodeMachine>(&mut self, hosted: &[GroupReplica<S>]) -> FrameNo {
        // Each new segment begins with the promises and Genesis, so that older segments can be deleted (P1).
        let frame = self.log.commit(|| state_records(self.genesis.as_ref(), &self.instances, hosted));
        let newest = self.log.newest();
        let new = self.watched.iter_mut().rev().take_while(|made| made.frame == NEXT_COMMIT);
        for made in new {
            made.frame = newest;
        }
        // The messages since the last commit now learn which frame they wait for (P0).
        let new = self.after_sync.iter_mut().rev().take_while(|waiting| waiting.frame == NEXT_COMMIT);
        for waiting in new {
            waiting.frame = frame;
        }
        frame
    }

    /// Takes the oldest messages that were held back, if the log has synced their writes (P0).
    pub(super) fn release(&mut self) -> Option<(GroupInstance, Vec<Envelope<Payload>>)> {
        let durable = self.log.durable();
        self.shared.counters.syncs.store(durable.0 - self.first_frame.0, Ordering::Relaxed);
        while let Some(AfterSync { replica, items, .. }) =
            self.watched.pop_front_if(|made| made.frame <= durable)
        {
            self.options.observe(|observer, me| observer.durable(me, replica, &items));
        }
        // The queue is in the order of the frames, so nothing behind a waiting entry is ready.
        let ready = self.after_sync.pop_front_if(|waiting| waiting.frame <= durable)?;
        Some((ready.replica, ready.items))
    }

    /// Whether [`Storage::release`] would return messages.
    pub(super) fn can_release(&self) -> bool {
        self.after_sync.front().is_some_and(|front| front.frame <= self.log.durable())
    }

    pub(super) fn holds_messages(&self) -> bool {
        !self.after_sync.is_empty()
    }

    /// The messages that are held back, if they come from one step since the last commit.
    pub(super) fn only_held_step(&self) -> Option<(GroupInstance, &[Envelope<Payload>])> {
        let AfterSync { frame, replica, items } = self.after_sync.front()?;
        (*frame == NEXT_COMMIT && self.after_sync.len() == 1).then_some((*replica, items))
    }

    /// Drops the messages of a replica that has stopped.
    pub(super) fn drop_messages(&mut self, instance: GroupInstance) {
        self.after_sync.retain(|waiting| waiting.replica != instance);
    }

    /// Drops everything that waits for the writes of a removed replica.
    pub(super) fn forget(&mut self, instance: GroupInstance) {
        self.drop_messages(instance);
        self.watched.retain(|written| written.replica != instance);
    }
}

/// The records at the beginning of every log segment.
fn state_records<S: NodeMachine>(
    genesis: Option<&Genesis>,
    instances: &GroupInstances,
    hosted: &[GroupReplica<S>],
) -> Vec<RecordBuf> {
    let record = |((group, generation), record): (GroupInstance, LogRecord)| {
        let bytes = codec::encode(&record);
        RecordBuf { group, generation, slot: None, bytes }
    };
    let first = genesis.map(|genesis| (NODE, LogRecord::Genesis(genesis.clone())));
    let states = hosted.iter().map(|hosted| (hosted.instance, hosted.state_record()));
    first.into_iter().chain(instances.records()).chain(states).map(record).collect()
}
