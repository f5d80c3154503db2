//! The data that a node shares with its handles.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use paxos::ids::{GroupId, Incarnation, MonotonicTime, NodeId};
use paxos::rsm::concerns::NodeMachine;
use tokio::sync::Notify;
use wire::ordered_watch;

use crate::genesis::Genesis;
use crate::node::api::status::Counters;
use crate::node::api::trace::Trace;
use crate::peers::{LinkFaults, Network};
use crate::record::GroupInstance;

/// Data that the node shares with its handles.
pub(crate) struct Shared {
    pub(crate) counters: Counters,
    pub(crate) trace: Trace,
    pub(crate) leaders: Mutex<Vec<PublishedReplica>>,
    /// Notified when a state or `leaders` changed.
    pub(crate) updates: ordered_watch::Sender<()>,
    pub(crate) identity: (NodeId, Incarnation),
    pub(crate) started: MonotonicTime,
    pub(crate) genesis: ordered_watch::Sender<Option<Arc<Genesis>>>,
    pub(crate) faults: Mutex<LinkFaults>,
    pub(crate) knows_group_reads: AtomicBool,
    pub(crate) network: Arc<Network>,
}

impl Shared {
    pub(crate) fn knows_group_reads(&self) -> bool {
        self.knows_group_reads.load(Ordering::Relaxed)
    }
}

/// The facts about a replica that handles read without a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct PublishedReplica {
    pub(crate) instance: GroupInstance,
    pub(crate) leader: Option<NodeId>,
    pub(crate) is_outvoted: bool,
    pub(crate) is_disputed: bool,
    pub(crate) may_supply: bool,
    pub(crate) reads_as_follower: bool,
}

/// Queue of tasks that state machines created in groups led by this node.
pub(crate) struct TaskQueue<S: NodeMachine> {
    pub(super) queue: Mutex<Vec<(GroupId, S::Due)>>,
    pub(super) changed: Notify,
}

/// Maximum number of queued tasks: those of four queues of the default length. Further ones are dropped, since all
/// tasks can also be derived from the state.
const TASKS_MAX: usize = 65_536;

impl<S: NodeMachine> Default for TaskQueue<S> {
    fn default() -> Self {
        TaskQueue { queue: Mutex::default(), changed: Notify::new() }
    }
}

impl<S: NodeMachine> TaskQueue<S> {
    pub(crate) fn push(&self, group: GroupId, due: Vec<S::Due>) {
        let mut queue = self.queue.lock();
        let room = TASKS_MAX.saturating_sub(queue.len());
        queue.extend(due.into_iter().take(room).map(|due| (group, due)));
        drop(queue);
        self.changed.notify_one();
    }
}
