//! The interface between a node and the rest of its process. Calls go through a [`Handle`], answers come back
//! through a [`Sink`].
//!
//! Submitting a call never blocks. The call is added to the node's inbox, and the node answers it in one of
//! its next turns.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use paxos::ids::{Ballot, Generation, GroupId, Incarnation, MonotonicTime, NodeId, Slot};
use paxos::quorum::{DesiredMembers, Membership, NodeSet};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{Counts, RequestId, StateMachine};
use tokio::sync::{Notify, oneshot, watch};
use wire::v1;

use super::Node;
use crate::fs::Space;
use crate::genesis::Genesis;
use crate::histogram::Histogram;
use crate::hosting::{
    Dismissal, HostError, HostSpec, JoinSpec, MembersError, MembersReport, Peer, TransferError,
};
pub use crate::node::leader_changes::LeaderChanges;
pub use crate::node::shedding::Grace;
pub use crate::node::trace::{Trace, TraceLine, TraceReader};
pub use crate::peers::LinkFaults;
use crate::peers::Network;
use crate::record::GroupInstance;

/// A request of a client to a group.
#[derive(Clone)]
pub enum Call<S: StateMachine> {
    /// Appends a request to the log.
    Write {
        /// Identifies the request. The caller gets the reply when the request has been applied.
        id: RequestId,
        /// The request as encoded in the log.
        request: Bytes,
        /// The highest log time that the client has received. The group's log time is raised to it, within
        /// limits.
        sent_at: u64,
        /// Properties of the request that the leader must know.
        flags: WriteFlags,
    },
    /// Reads the state.
    Read {
        /// The query.
        query: S::Query,
        /// The required consistency.
        consistency: ReadConsistency,
    },
}

/// Properties of a request that a leader must know before it proposes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteFlags {
    /// The log entry formats that every node of the cluster must be able to read.
    pub formats: Formats,
    /// Whether the cluster already depends on these formats. A new node whose formats are unknown then doesn't block
    /// the request.
    pub formats_in_use: bool,
    /// Whether the request may grow the state. Such requests are rejected when memory or disk are full.
    /// Requests that free space, and requests between groups, are still accepted.
    pub grows: bool,
    /// The node that the request replaces by another one, if it does.
    pub replaces: Option<NodeId>,
    /// The lane in the leader's queue. Lane 0 goes first, and the others share the rest of each batch equally.
    pub lane: u16,
    /// Whether the leader may drop the request from its queue when it has expired, or under overload. Requests between
    /// groups and those of a lock's holder always stay.
    pub sheddable: bool,
    /// Whether the request counts towards the rate of a tenant. It may then wait a moment for a larger batch.
    pub rate_limited: bool,
}

/// The consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Linearizable. Confirmed by a round of heartbeats.
    Quorum,
    /// Linearizable. Covered by the leader's lease, or confirmed by a round of heartbeats if the leader has
    /// no valid lease.
    Lease,
    /// Not linearizable. Reads the current state of this node.
    Stale,
}

/// The result of a call.
pub enum CallResult<S: StateMachine> {
    /// The reply to a write that was applied.
    Reply(S::Reply),
    /// The answer to a read.
    Found(S::Answer),
    /// The node couldn't answer the call.
    Refused(Refused),
}

/// The reason why this node didn't answer a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The reason.
    pub reason: RefusedReason,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// Whether the request may have been executed, or may still be.
    pub outcome_unknown: bool,
}

/// The reason why a call was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusedReason {
    /// This replica isn't the leader. There may be none.
    NotLeader,
    /// This node has no replica of the group.
    UnknownGroup,
    /// A queue is full or too slow, or the requests in progress take the free memory.
    Busy,
    /// The disk has no room for writes.
    DiskFull,
    /// A node of the group has reached its memory limit, see [`crate::options::Bounds::state_bytes`].
    StateFull,
    /// The request is too large for a batch.
    TooLarge,
    /// This node runs a release that can't read the request.
    OldRelease(NodeId),
    /// The node is stopping, or doesn't vote any more. Its status shows the reason.
    Stopping,
    /// The request also involves this group, which doesn't answer.
    Unreachable(GroupId),
}

/// Receives the answers for one client stream. Called on the node's thread, and on other threads for long
/// reads. Must not block.
pub trait Sink<S: StateMachine>: Send + Sync {
    /// Passes the answer to `call`, and the group's log time.
    fn answer(&self, call: u64, result: CallResult<S>, log_time: u64);

    /// Whether the caller of a queued write has stopped waiting.
    fn has_expired(&self, _call: u64) -> bool {
        false
    }

    /// For traces: a write leaves the queue, and is proposed in this slot.
    fn proposed(&self, _slot: Slot, _at: MonotonicTime) {}

    /// For traces: the entry that answers a write was chosen at this time.
    fn chosen(&self, _at: MonotonicTime) {}
}

/// The status of a node.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// This node.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The cluster's id; `None` until the cluster has been created.
    pub cluster: Option<u128>,
    /// How often a process was started on this data directory.
    pub boot: u64,
    /// Time since the start, in ms.
    pub uptime_ms: u64,
    /// The replicas on this node, by group.
    pub replicas: Vec<ReplicaStatus>,
    /// Size of the log on disk, including spare segments, in bytes.
    pub log_disk_bytes: u64,
    /// The volume of the data directory; `None` if it can't be measured.
    pub disk: Option<Space>,
    /// The other nodes, and whether this node has a connection to each.
    pub peers: Vec<(NodeId, bool)>,
    /// The links that carry less than this node sends.
    pub saturated_links: Vec<v1::SaturatedLink>,
    /// Maximum size of the states before writes that add data are rejected, in bytes; `None` without a limit.
    pub state_bytes_max: Option<u64>,
    /// Size of the state of further replicas that memory and disk can take, in bytes.
    pub room_bytes: u64,
    /// The space that the data leaves for the reclaimable parts of all states, in memory and on disk, in bytes.
    pub reclaimable_room_bytes: u64,
    /// The members that answer in the groups that this node leads.
    pub reachable: NodeSet,
    /// The most serious current problem, if there is one.
    pub health: Health,
    /// The same for people: `"ok"`, or a description of the problem.
    pub condition: String,
}

/// The state of a node. Problems are listed from the most serious one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Health {
    /// The node has stopped voting permanently.
    NotVoting,
    /// The cluster doesn't exist yet.
    FirstStart,
    /// A voter on this node has lost its state, and waits for a snapshot.
    StateLost,
    /// The disk has no room for more data.
    DiskFull,
    /// The states have nearly reached their memory limit.
    MemoryFull,
    /// The node has no problem.
    Ok,
}

impl Health {
    /// Whether the node votes and answers reads. This is still true if disk or memory are full.
    pub fn serves(self) -> bool {
        match self {
            Health::NotVoting | Health::FirstStart | Health::StateLost => false,
            Health::DiskFull | Health::MemoryFull | Health::Ok => true,
        }
    }
}

/// The condition of a node whose cluster doesn't exist yet.
pub const FIRST_START: &str = "waiting for the first start of all nodes";

/// The status of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// The group of the replica.
    pub group: GroupId,
    /// The generation of the group.
    pub generation: Generation,
    /// The name of the role, for display: `leader`, `candidate`, `canvassing`, `follower` or `stopped`.
    pub role: &'static str,
    /// Whether this replica leads its group.
    pub leads: bool,
    /// The current leader as far as known. It may be this replica.
    pub leader: Option<NodeId>,
    /// Whether the replica restarted less than one lease ago. Until the lease expires it neither votes for a
    /// leader nor becomes one.
    pub waits_after_restart: bool,
    /// The highest ballot promised.
    pub promised: Ballot,
    /// All slots below are known to be chosen.
    pub chosen_end: Slot,
    /// All slots below have been applied.
    pub applied_end: Slot,
    /// Slots below were removed from the log in memory.
    pub compacted_end: Slot,
    /// Slots below aren't needed from the log any more.
    pub durable_end: Slot,
    /// `applied_end` of the checkpoint on disk; 0 if it doesn't contain the group.
    pub checkpoint_end: Slot,
    /// Size of the log entries in memory, in bytes.
    pub log_bytes: u64,
    /// Size of the state, in bytes.
    pub state_bytes: u64,
    /// The part of it that can be dropped, in bytes. 0 while a node runs a release that can't do that.
    pub reclaimable_bytes: u64,
    /// Room for the state until a voter reaches its memory limit, in bytes; `None` if no voter
    /// has a limit.
    pub room_bytes: Option<u64>,
    /// Log time, in ms.
    pub log_time: u64,
    /// Time since the log time last changed, in ms. The log time of an idle group doesn't advance.
    pub idle_ms: u64,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// Number of voters that have answered this replica recently, including itself. Only leaders know it.
    pub reachable_voters: usize,
    /// Number of writes that wait to be proposed.
    pub queued_requests: usize,
    /// Number of times that this replica became leader.
    pub leader_changes: LeaderChanges,
    /// The members, as far as this replica knows.
    pub membership: Arc<Membership>,
    /// Hash of the state at `applied_end`.
    pub state_hash: u128,
    /// Statistics of the state.
    pub counts: Counts,
    /// The progress, if the replica is catching up with a snapshot.
    pub catch_up: Option<v1::CatchUp>,
    /// Whether the replica lags by seconds, and the lag isn't shrinking.
    pub not_gaining: bool,
    /// The limit for which this leader has lately delayed writes.
    pub slowdown: Option<v1::Slowdown>,
    /// How long the oldest queued write has waited, in ms.
    pub queue_wait_ms: u64,
}

/// A slot, as shown by `kvctl log show`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotView {
    /// The slot.
    pub slot: Slot,
    /// `EMPTY`, `ACCEPTED`, `CHOSEN`, `APPLIED` or `COMPACTED`.
    pub state: &'static str,
    /// The ballot of this replica's vote.
    pub ballot: Option<Ballot>,
    /// `noop`, or a description of the batch; empty if unknown.
    pub entry: String,
    /// Size of the entry, in bytes.
    pub bytes: u64,
    /// The encoded batch, if requested and available.
    pub batch: Option<Bytes>,
}

/// A part of a replica's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogView {
    /// All slots below are known to be chosen.
    pub chosen_end: Slot,
    /// All slots below have been applied.
    pub applied_end: Slot,
    /// Slots below were removed from the log in memory.
    pub compacted_end: Slot,
    /// The requested slots, in order.
    pub slots: Vec<SlotView>,
    /// For a single slot: the recorded events on this node, oldest first.
    pub events: Vec<String>,
}

/// Counters since the start of the node. They never decrease.
#[derive(Debug, Default)]
pub struct Counters {
    /// Batches proposed.
    pub batches: AtomicU64,
    /// Requests in the proposed batches.
    pub requests: AtomicU64,
    /// Slots applied.
    pub applied: AtomicU64,
    /// Reads answered under a lease.
    pub lease_reads: AtomicU64,
    /// Reads confirmed by a round of heartbeats.
    pub quorum_reads: AtomicU64,
    /// Reads answered without linearizability.
    pub stale_reads: AtomicU64,
    /// Calls refused.
    pub refused: AtomicU64,
    /// Frames of the log synced.
    pub syncs: AtomicU64,
    /// Bytes written to the log.
    pub log_bytes: AtomicU64,
    /// Messages sent to peers.
    pub sent: AtomicU64,
    /// Messages received from peers.
    pub received: AtomicU64,
    /// Messages dropped because a peer wasn't connected, or its outbox was full.
    pub dropped: AtomicU64,
    /// How often a replica on this node became leader.
    pub elected: AtomicU64,
    /// Checkpoints completed.
    pub checkpoints: AtomicU64,
    /// Snapshots installed from a peer.
    pub snapshots: AtomicU64,
    /// Checkpoints abandoned.
    pub checkpoint_failures: AtomicU64,
    /// The time from proposing a batch until it and all earlier ones are chosen.
    pub commit_times: Histogram,
    /// The time to write and sync a frame of the log.
    pub sync_times: Arc<Histogram>,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

/// Queue of tasks that state machines created in groups led by this node.
pub(crate) struct Dues<S: StateMachine> {
    queue: Mutex<Vec<(GroupId, S::Due)>>,
    changed: Notify,
}

/// Maximum number of queued tasks. Further ones are dropped, since all tasks can also be derived from the
/// state.
const DUES_MAX: usize = 65_536;

impl<S: StateMachine> Default for Dues<S> {
    fn default() -> Self {
        Dues { queue: Mutex::default(), changed: Notify::new() }
    }
}

impl<S: StateMachine> Dues<S> {
    pub(crate) fn push(&self, group: GroupId, due: Vec<S::Due>) {
        let mut queue = self.queue.lock();
        let room = DUES_MAX.saturating_sub(queue.len());
        queue.extend(due.into_iter().take(room).map(|due| (group, due)));
        drop(queue);
        self.changed.notify_one();
    }
}

/// Access to a node. Cheap to clone, and usable from any thread.
pub struct Handle<S: StateMachine> {
    pub(crate) inbox: Arc<Inbox<S>>,
    pub(crate) dues: Arc<Dues<S>>,
    pub(crate) shared: Arc<Shared>,
}

/// Data that the node shares with its handles.
pub(crate) struct Shared {
    pub(crate) counters: Counters,
    pub(crate) trace: Trace,
    pub(crate) leaders: Mutex<Vec<(GroupInstance, Option<NodeId>)>>,
    /// Notified when a state or `leaders` changed.
    pub(crate) updates: watch::Sender<()>,
    pub(crate) identity: (NodeId, Incarnation),
    pub(crate) genesis: watch::Sender<Option<Arc<Genesis>>>,
    pub(crate) faults: Mutex<LinkFaults>,
    pub(crate) network: Arc<Network>,
}

impl<S: StateMachine> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Handle { inbox: self.inbox.clone(), dues: self.dues.clone(), shared: self.shared.clone() }
    }
}

impl<S: StateMachine> Handle<S> {
    /// Submits a call. `sink` receives exactly one answer, with this `number`.
    pub fn call(&self, group: GroupId, call: Call<S>, number: u64, sink: &Arc<dyn Sink<S>>) {
        self.call_many([(group, call, number)], sink);
    }

    /// Submits many calls of one stream at once.
    pub fn call_many(
        &self,
        calls: impl IntoIterator<Item = (GroupId, Call<S>, u64)>,
        sink: &Arc<dyn Sink<S>>,
    ) {
        let submitted = calls.into_iter().map(|(group, call, number)| Submitted {
            group,
            call,
            number,
            sink: sink.clone(),
        });
        self.inbox.submit(submitted);
    }

    /// Waits until [`Handle::take_due`] may return tasks. Only one task should use it, because each entry is
    /// returned once.
    pub async fn due(&self) {
        self.dues.changed.notified().await;
    }

    /// Returns the tasks that state machines created since the last call, in groups led by this node, oldest
    /// first. This only avoids delays: the queue is limited in size and is lost in a crash.
    pub fn take_due(&self) -> Vec<(GroupId, S::Due)> {
        std::mem::take(&mut *self.dues.queue.lock())
    }

    /// The status of the node; `None` once it has stopped. Doesn't wait for a quorum.
    pub async fn status(&self) -> Option<NodeStatus> {
        self.inbox.ask(|node| node.status()).await
    }

    /// The slots `from..to` (at most 1,000) of a group's log on this node; `None` if it has no replica of the
    /// group.
    pub async fn log(&self, group: GroupId, from: Slot, to: Slot, with_batches: bool) -> Option<LogView> {
        self.inbox.ask(move |node| node.log_view(group, from, to, with_batches)).await.flatten()
    }

    /// Asks this node, if it leads the group, to transfer leadership to `to`, or to the most advanced
    /// follower.
    ///
    /// # Errors
    /// [`TransferError`].
    pub async fn transfer(&self, group: GroupId, to: Option<NodeId>) -> Result<(), TransferError> {
        let started = self.inbox.ask(move |node| node.transfer(group, to)).await;
        started.unwrap_or(Err(TransferError::Stopped))
    }

    /// The leader of each group on this node, if known.
    pub fn leaders(&self) -> Vec<(GroupId, Option<NodeId>)> {
        self.shared.leaders.lock().iter().map(|((group, _), leader)| (*group, *leader)).collect()
    }

    /// Notifies when a state on this node changed, or when a group's known leader changed.
    pub fn updates(&self) -> watch::Receiver<()> {
        self.shared.updates.subscribe()
    }

    /// The groups that have a replica on this node, with their generations.
    pub fn hosted(&self) -> Vec<(GroupId, Generation)> {
        self.shared.leaders.lock().iter().map(|(instance, _)| *instance).collect()
    }

    /// Reads the trace from now on: all lines, or the sample.
    pub fn trace(&self, sampled: bool) -> TraceReader {
        self.shared.trace.read(sampled)
    }

    /// Counters of this node.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Replaces the injected network faults of this node.
    pub fn set_faults(&self, faults: LinkFaults) {
        *self.shared.faults.lock() = faults.clone();
        self.inbox.run(|node| {
            node.links.has_faults = faults != LinkFaults::default();
            *node.network.faults.lock() = faults;
        });
    }

    /// The injected network faults of this node.
    pub fn faults(&self) -> LinkFaults {
        self.shared.faults.lock().clone()
    }

    /// Stops the node: transfers leadership where possible, rejects new calls, and syncs the log.
    pub async fn stop(&self) {
        let (answer, wait) = oneshot::channel();
        self.inbox.run(|node| node.begin_stop(answer));
        let _stopped = wait.await;
    }

    /// Creates a replica with an empty log and the initial state of the group. The node keeps it across
    /// restarts until it is dropped. Returns `Ok` if the replica exists already. Otherwise returns once the
    /// change is durable and the replica is running.
    ///
    /// # Errors
    /// [`HostError`].
    pub async fn host(&self, spec: HostSpec) -> Result<(), HostError> {
        let (answer, wait) = oneshot::channel();
        self.inbox.run(|node| node.host(spec, answer));
        wait.await.unwrap_or(Err(HostError::Stopping))
    }

    /// Permanently drops this node's replica of the group in `generation` or an earlier one, with its votes
    /// and its state. This node never hosts any of these generations again, even if it never had a replica of
    /// them. Pending calls to the replica fail. Returns once the change is durable.
    ///
    /// # Errors
    /// [`HostError::NoGenesis`] or [`HostError::Stopping`].
    pub async fn unhost(&self, group: GroupId, generation: Generation) -> Result<(), HostError> {
        let (answer, wait) = oneshot::channel();
        self.inbox.run(move |node| node.unhost((group, generation), answer));
        wait.await.unwrap_or(Err(HostError::Stopping))
    }

    /// Creates a replica that joins an existing group. It has no state, and fetches a snapshot. Otherwise like
    /// [`Handle::host`].
    ///
    /// # Errors
    /// [`HostError`].
    pub async fn join(&self, spec: JoinSpec) -> Result<(), HostError> {
        let (answer, wait) = oneshot::channel();
        self.inbox.run(|node| node.join(spec, answer));
        wait.await.unwrap_or(Err(HostError::Stopping))
    }

    /// Drops this node's replica of a group that it doesn't belong to any more. Only the promise remains, so
    /// the node can join again. Returns `Ok` if there is no such replica. Otherwise returns once the change is
    /// durable.
    ///
    /// # Errors
    /// [`HostError::StillNeeded`] or [`HostError::Stopping`].
    pub async fn leave(&self, dismissal: Dismissal) -> Result<(), HostError> {
        let (answer, wait) = oneshot::channel();
        self.inbox.run(move |node| node.leave(dismissal, answer));
        wait.await.unwrap_or(Err(HostError::Stopping))
    }

    /// Asks this node, if it leads the group, to bring the group one step closer to these members. With `None`,
    /// only returns the present ones. Must be repeated until the progress is `Done`: the node remembers no
    /// request.
    ///
    /// # Errors
    /// [`MembersError`].
    pub async fn change_members(
        &self,
        group: GroupId,
        desired: Option<DesiredMembers>,
    ) -> Result<MembersReport, MembersError> {
        let asked = self.inbox.ask(move |node| node.change_members(group, desired)).await;
        asked.unwrap_or(Err(MembersError::NotLeader(None)))
    }

    /// Starts a checkpoint, if the one on disk doesn't contain the present members of the group yet. They must
    /// be on the disks of a majority before nodes that left the group drop their replicas.
    pub fn save_members(&self, group: GroupId) {
        self.inbox.run(move |node| node.save_members(group));
    }

    /// Sets identities and addresses of peers. The node connects to new peers and admits them, and updates
    /// the addresses of known ones. Peers that aren't in the list stay unchanged. The list is kept only in
    /// memory, so it must be set again after a restart.
    pub fn set_peers(&self, peers: Vec<Peer>) {
        self.inbox.run(|node| node.set_peers(peers));
    }

    /// Sets the nodes that are being replaced by others. The formats that they can read count only while they are
    /// connected.
    pub fn set_replaced(&self, nodes: Vec<NodeId>) {
        *self.shared.network.replaced.lock() = nodes;
    }

    /// Disconnects from a node that is gone for good.
    pub fn remove_peer(&self, peer: NodeId) {
        self.inbox.run(move |node| node.remove_peer(peer));
    }

    /// The other nodes whose addresses are known.
    pub fn peers(&self) -> Vec<NodeId> {
        self.shared.network.addresses.nodes()
    }

    /// `host:port` of a peer's port: the address where it last answered, otherwise the newest known one.
    /// `None` if no address is known.
    pub fn address_of(&self, peer: NodeId) -> Option<String> {
        self.shared.network.addresses.of(peer).into_iter().next()
    }

    /// Whether `peer`, or any peer if `None`, runs a release whose messages don't name their cluster. This is
    /// known once the peer has connected to this node.
    pub fn omits_cluster(&self, peer: Option<NodeId>) -> bool {
        self.shared.network.memory.lock().is_older(peer)
    }

    /// The log entry formats that `peer` can read. Only the oldest ones if it has never connected.
    pub fn formats_of(&self, peer: NodeId) -> Formats {
        self.shared.network.formats_of(peer)
    }

    /// The node's id and the incarnation of its data directory, with which it becomes a member of groups.
    pub fn identity(&self) -> (NodeId, Incarnation) {
        self.shared.identity
    }

    /// The Genesis of the cluster, or `None` if this node doesn't have it yet.
    pub fn genesis(&self) -> Option<Arc<Genesis>> {
        self.shared.genesis.borrow().clone()
    }

    /// Waits until this node has the Genesis of its cluster. This never happens if the cluster doesn't accept
    /// the node, see the node's status.
    pub async fn known_genesis(&self) -> Arc<Genesis> {
        let mut genesis = self.shared.genesis.subscribe();
        loop {
            if let Some(known) = genesis.borrow_and_update().clone() {
                return known;
            }
            if genesis.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// A submitted call.
pub(crate) struct Submitted<S: StateMachine> {
    pub(crate) group: GroupId,
    pub(crate) call: Call<S>,
    pub(crate) number: u64,
    pub(crate) sink: Arc<dyn Sink<S>>,
}

/// Work that the node does before the calls of its next turn: administrative requests, which aren't
/// performance-critical, and results of background work.
type Task<S> = Box<dyn FnOnce(&mut Node<S>) + Send>;

/// Calls and orders that wait for the node's next turn.
pub(crate) struct Inbox<S: StateMachine> {
    /// `None` once the node has ended, like `tasks`. New calls are then rejected immediately.
    pub(super) calls: Mutex<Option<VecDeque<Submitted<S>>>>,
    pub(super) tasks: Mutex<Option<VecDeque<Task<S>>>>,
    pub(crate) wake: Notify,
    /// Size of the calls since the last turn, in bytes. It changes only under the lock of `calls`.
    new_bytes: AtomicUsize,
}

/// Closes the inbox when its node is dropped, also by a crash. Waiting calls can refer to the inbox through
/// their sinks, so they would never be freed.
pub(super) struct InboxGuard<S: StateMachine>(pub(super) Arc<Inbox<S>>);

impl<S: StateMachine> Drop for InboxGuard<S> {
    fn drop(&mut self) {
        // They are dropped without the locks, because a sink may use the inbox when it is dropped.
        let calls = self.0.calls.lock().take();
        let tasks = self.0.tasks.lock().take();
        drop((calls, tasks));
    }
}

/// Maximum size of the calls between two turns, in bytes. Other threads go on submitting while the node's thread stalls.
const NEW_BYTES_MAX: usize = 256 << 20;
/// Estimated memory of a call beside a write's request, in bytes.
const CALL_BYTES: usize = 512;
/// Maximum number of unblocked reads answered per turn. Replies are sent before the next turn, so that
/// clients can continue.
const READS_PER_TURN: usize = 32;

impl<S: StateMachine> Inbox<S> {
    pub(crate) fn new() -> Inbox<S> {
        let (calls, tasks) = (Some(VecDeque::new()), Some(VecDeque::new()));
        Inbox {
            calls: Mutex::new(calls),
            tasks: Mutex::new(tasks),
            wake: Notify::new(),
            new_bytes: AtomicUsize::new(0),
        }
    }

    /// Takes the calls for one turn. If there are too many reads, the rest stays in the inbox and another
    /// turn follows.
    pub(crate) fn take_calls(&self) -> VecDeque<Submitted<S>> {
        let mut calls = self.calls.lock();
        let Some(waiting) = calls.as_mut() else { return VecDeque::new() };
        self.new_bytes.store(0, Ordering::Relaxed);
        let mut reads = waiting.iter().enumerate().filter(|(_, submitted)| match submitted.call {
            Call::Read { consistency: ReadConsistency::Lease | ReadConsistency::Stale, .. } => true,
            // One round of heartbeats confirms all waiting reads.
            Call::Read { consistency: ReadConsistency::Quorum, .. } | Call::Write { .. } => false,
        });
        let Some((next, _)) = reads.nth(READS_PER_TURN) else { return std::mem::take(waiting) };
        self.wake.notify_one();
        waiting.drain(..next).collect()
    }

    /// Submits calls, or rejects them if the node has ended or doesn't take any.
    pub(crate) fn submit(&self, submitted: impl Iterator<Item = Submitted<S>>) {
        let mut calls = self.calls.lock();
        let mut bytes = self.new_bytes.load(Ordering::Relaxed);
        if let Some(waiting) = calls.as_mut().filter(|_| bytes < NEW_BYTES_MAX) {
            waiting.extend(submitted.inspect(|submitted| match &submitted.call {
                Call::Write { request, .. } => bytes += CALL_BYTES + request.len(),
                Call::Read { .. } => bytes += CALL_BYTES,
            }));
            self.new_bytes.store(bytes, Ordering::Relaxed);
            drop(calls);
            return self.wake.notify_one();
        }
        let reason = if calls.is_some() { RefusedReason::Busy } else { RefusedReason::Stopping };
        drop(calls);
        let refused = Refused { reason, leader: None, outcome_unknown: false };
        for Submitted { number, sink, .. } in submitted {
            sink.answer(number, CallResult::Refused(refused), 0);
        }
    }

    /// Lets the node do this in its next turn, unless it has ended.
    pub(crate) fn run(&self, work: impl FnOnce(&mut Node<S>) + Send + 'static) {
        if let Some(tasks) = self.tasks.lock().as_mut() {
            tasks.push_back(Box::new(work));
        }
        self.wake.notify_one();
    }

    /// Like [`Inbox::run`]. Returns the result, or `None` if the node has ended.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Node<S>) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, wait) = oneshot::channel();
        self.run(|node| {
            // The caller may be gone.
            let _gone = answer.send(work(node));
        });
        wait.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::tests::Machine;

    impl Sink<Machine> for () {
        fn answer(&self, _call: u64, _result: CallResult<Machine>, _log_time: u64) {}
    }

    #[test]
    fn the_inbox_of_a_stalled_node_is_bounded() {
        let inbox = Inbox::<Machine>::new();
        let id = RequestId { client: paxos::ids::ClientId(1), sequence: paxos::ids::Sequence(1) };
        let request = Bytes::from(vec![0; 1 << 20]);
        for _turn in 0..2 {
            for number in 0..300 {
                let call =
                    Call::Write { id, request: request.clone(), sent_at: 0, flags: WriteFlags::default() };
                inbox.submit([Submitted { group: GroupId(1), call, number, sink: Arc::new(()) }].into_iter());
            }
            assert_eq!(inbox.take_calls().len(), 256);
        }
    }

    #[test]
    fn a_crash_frees_the_calls_and_tasks_that_wait() {
        let (inbox, sink) = (Arc::new(Inbox::<Machine>::new()), Arc::new(()));
        let call = Call::Read { query: (), consistency: ReadConsistency::Lease };
        inbox.submit([Submitted { group: GroupId(1), call, number: 0, sink: sink.clone() }].into_iter());
        let cycle = inbox.clone();
        inbox.run(move |_| drop(cycle));
        drop(InboxGuard(inbox.clone()));
        assert_eq!((Arc::strong_count(&sink), Arc::strong_count(&inbox)), (1, 1));
    }

    /// Without another turn the remaining reads would wait for the next timer.
    #[tokio::test]
    async fn reads_beyond_a_turn_cause_another() {
        let inbox = Inbox::<Machine>::new();
        let read = |number| {
            let call = Call::Read { query: (), consistency: ReadConsistency::Lease };
            Submitted { group: GroupId(1), call, number, sink: Arc::new(()) }
        };
        inbox.submit((0..80).map(read));
        for taken in [0..32, 32..64] {
            assert!(inbox.take_calls().iter().map(|call| call.number).eq(taken));
            inbox.wake.notified().await;
        }
        assert_eq!(inbox.take_calls().len(), 16);
        let woken = tokio::time::timeout(std::time::Duration::from_millis(1), inbox.wake.notified());
        assert!(woken.await.is_err(), "nothing waits any more");
    }
}
