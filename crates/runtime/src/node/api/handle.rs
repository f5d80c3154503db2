//! The [`Handle`] with which other threads use a node.

use std::sync::Arc;

use paxos::ids::{Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::quorum::DesiredMembers;
use paxos::rsm::concerns::NodeMachine;
use tokio::sync::oneshot;
use wire::channel::Channel;
use wire::ordered_watch;

use crate::file_format::SealError;
use crate::genesis::Genesis;
use crate::hosting::{
    Dismissal, HostError, HostSpec, JoinSpec, MembersError, MembersReport, Peer, TransferError,
};
use crate::node::api::inbox::{Inbox, Submitted};
use crate::node::api::shared::{Shared, TaskQueue};
use crate::node::api::status::{Counters, LogView, NodeStatus};
use crate::node::api::trace::{PastLine, TraceReader};
use crate::node::api::{Call, Sink};
use crate::node::{admin, reporting};
use crate::peers::addresses::AddressSource;
use crate::peers::{LinkFaults, dialing};
use crate::routing_file::RoutingFile;
use crate::upgrade::{Hold, Upgrade};

/// Access to a node. Cheap to clone, and usable from any thread.
pub struct Handle<S: NodeMachine> {
    pub(crate) inbox: Arc<Inbox<S>>,
    pub(crate) task_queue: Arc<TaskQueue<S>>,
    pub(crate) shared: Arc<Shared>,
}

impl<S: NodeMachine> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Handle { inbox: self.inbox.clone(), task_queue: self.task_queue.clone(), shared: self.shared.clone() }
    }
}

impl<S: NodeMachine> Handle<S> {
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
        self.task_queue.changed.notified().await;
    }

    /// Returns the tasks that state machines created since the last call, in groups led by this node, oldest
    /// first. This only avoids delays: the queue is limited in size and is lost in a crash.
    pub fn take_due(&self) -> Vec<(GroupId, S::Due)> {
        std::mem::take(&mut *self.task_queue.queue.lock())
    }

    /// The status of the node; `None` once it has stopped. Doesn't wait for a quorum.
    pub async fn status(&self) -> Option<NodeStatus> {
        self.inbox.ask(|node| reporting::status(&node.driver)).await
    }

    /// The slots `from..to` (at most 1,000) of a group's log on this node; `None` if it has no replica of the
    /// group.
    pub async fn log(&self, group: GroupId, from: Slot, to: Slot, with_batches: bool) -> Option<LogView> {
        self.inbox
            .ask(move |node| reporting::log_view(&node.driver, group, from, to, with_batches))
            .await
            .flatten()
    }

    /// Asks this node, if it leads the group, to transfer leadership to `to`, or to the most advanced
    /// follower.
    ///
    /// # Errors
    /// [`TransferError`].
    pub async fn transfer(&self, group: GroupId, to: Option<NodeId>) -> Result<(), TransferError> {
        let started = self.inbox.ask(move |node| admin::transfer(&mut node.driver, group, to)).await;
        started.unwrap_or(Err(TransferError::Stopped))
    }

    /// The leader of each group on this node, if known. Omits outvoted replicas, which never learn of a leader.
    pub fn leaders(&self) -> Vec<(GroupId, Option<NodeId>)> {
        let replicas = self.shared.leaders.lock();
        replicas.iter().filter(|it| !it.is_outvoted).map(|it| (it.instance.0, it.leader)).collect()
    }

    /// The generation of the group's replica on this node. `None` if there is no replica, or if it is outvoted.
    pub fn generation(&self, group: GroupId) -> Option<Generation> {
        let replicas = self.shared.leaders.lock();
        replicas.iter().find(|it| it.instance.0 == group && !it.is_outvoted).map(|it| it.instance.1)
    }

    /// Whether the group's replica on this node has stopped, because a majority has another state.
    pub fn is_outvoted(&self, group: GroupId) -> bool {
        self.shared.leaders.lock().iter().any(|it| it.instance.0 == group && it.is_outvoted)
    }

    /// Whether the group's replica on this node refuses calls, because it differs from another and no majority has decided.
    pub fn is_disputed(&self, group: GroupId) -> bool {
        self.shared.leaders.lock().iter().any(|it| it.instance.0 == group && it.is_disputed)
    }

    /// Whether data may be copied from the group's replica on this node. False in a dispute with a peer, and until the
    /// first comparison of a state that was just loaded.
    pub fn may_supply(&self, group: GroupId) -> bool {
        self.shared.leaders.lock().iter().any(|it| it.instance.0 == group && it.may_supply)
    }

    /// Whether the group's replica on this node follows, and takes reads with
    /// [`ReadConsistency::Follower`](super::ReadConsistency::Follower).
    pub fn reads_as_follower(&self, group: GroupId) -> bool {
        self.shared.leaders.lock().iter().any(|it| it.instance.0 == group && it.reads_as_follower)
    }

    /// Whether all nodes read [`Formats::GROUP_READS`](paxos::rsm::formats::Formats::GROUP_READS), and no hold forbids them.
    pub fn knows_group_reads(&self) -> bool {
        self.shared.knows_group_reads()
    }

    /// Notifies when a state on this node, a group's known leader, or the result of [`Handle::may_supply`] has changed.
    pub fn updates(&self) -> ordered_watch::Receiver<()> {
        self.shared.updates.subscribe()
    }

    /// The groups that have a replica on this node, with their generations.
    pub fn hosted(&self) -> Vec<(GroupId, Generation)> {
        self.shared.leaders.lock().iter().map(|replica| replica.instance).collect()
    }

    /// Reads the trace from now on: all lines, or the sample.
    pub fn trace(&self, sampled: bool) -> TraceReader {
        self.shared.trace.read(sampled)
    }

    /// The last events of elections in one group or in all, oldest first. `with_slots` adds the events of slots.
    pub async fn past_trace(
        &self,
        group: Option<GroupId>,
        last: usize,
        with_slots: bool,
    ) -> Option<Vec<PastLine>> {
        self.inbox.ask(move |node| reporting::past_trace(&node.driver, group, last, with_slots)).await
    }

    /// Counters of this node.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Replaces the injected network faults of this node.
    pub fn set_faults(&self, faults: LinkFaults) {
        *self.shared.faults.lock() = faults.clone();
        self.inbox.run(|node| {
            node.driver.links.has_faults = faults != LinkFaults::default();
            *node.driver.network.faults.lock() = faults;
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
        // A write in progress keeps the data directory locked.
        drop(self.shared.network.routing_file.lock().await);
    }

    /// Creates a replica with an empty log and the initial state of the group. The node keeps it across
    /// restarts until it is dropped. Returns `Ok` if the replica exists already. Otherwise returns once the
    /// change is durable and the replica is running.
    ///
    /// # Errors
    /// [`HostError`].
    pub async fn host(&self, spec: HostSpec) -> Result<(), HostError> {
        let (answer, wait) = oneshot::channel();
        self.inbox.run(|node| node.lifecycle.host(&mut node.driver, spec, answer));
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
        self.inbox.run(move |node| {
            node.lifecycle.unhost(&mut node.driver, &mut node.checkpoints, (group, generation), answer)
        });
        wait.await.unwrap_or(Err(HostError::Stopping))
    }

    /// Creates a replica that joins an existing group. It has no state, and fetches a snapshot. Otherwise like
    /// [`Handle::host`].
    ///
    /// # Errors
    /// [`HostError`].
    pub async fn join(&self, spec: JoinSpec) -> Result<(), HostError> {
        let (answer, wait) = oneshot::channel();
        self.inbox.run(|node| node.lifecycle.join(&mut node.driver, spec, answer));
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
        self.inbox.run(move |node| {
            node.lifecycle.leave(&mut node.driver, &mut node.checkpoints, dismissal, answer)
        });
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
        let asked = self.inbox.ask(move |node| admin::change_members(&mut node.driver, group, desired)).await;
        asked.unwrap_or(Err(MembersError::NotLeader(None)))
    }

    /// Starts a checkpoint, if the one on disk doesn't contain the present members of the group yet. They must
    /// be on the disks of a majority before nodes that left the group drop their replicas.
    pub fn save_members(&self, group: GroupId) {
        self.inbox.run(move |node| node.checkpoints.save_members(&mut node.driver, group));
    }

    /// Sets identities and addresses of peers. The node connects to new peers and admits them, and updates
    /// the addresses of known ones. Peers that aren't in the list stay unchanged. The list is kept only in
    /// memory, so it must be set again after a restart.
    pub fn set_peers(&self, peers: Vec<Peer>) {
        self.inbox.run(|node| node.driver.set_peers(peers));
    }

    /// Reads the bytes of the last [`Handle::save_routing`] in this data directory.
    ///
    /// # Errors
    /// The reason why the file can't be read.
    pub async fn load_routing(&self) -> Result<Option<Vec<u8>>, String> {
        self.with_routing_file(RoutingFile::load).await
    }

    /// Stores the program's routing table for the next start. It is durable on return.
    ///
    /// # Errors
    /// The reason why the file can't be written.
    pub async fn save_routing(&self, table: Vec<u8>) -> Result<(), String> {
        self.with_routing_file(move |file| file.replace(&table)).await
    }

    async fn with_routing_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(RoutingFile) -> Result<T, SealError> + Send + 'static,
    ) -> Result<T, String> {
        let network = &self.shared.network;
        let turn = network.routing_file.clone().lock_owned().await;
        let file = self.inbox.ask(|node| RoutingFile {
            fs: node.driver.options.env.fs(),
            dir: node.driver.options.data_dir.clone(),
            incarnation: node.driver.storage.directory.identity.incarnation(),
            _lock: node.driver.storage.directory.identity.lock(),
        });
        let file = file.await.ok_or("the node has stopped")?;
        let in_turn = move || {
            let _turn = turn;
            work(file).map_err(|error| error.to_string())
        };
        network.env.run_blocking(in_turn).await?
    }

    /// Sets the number of groups in the cluster. Their leaders may all use the room of the same node.
    pub fn set_group_count(&self, count: usize) {
        self.shared.network.rooms.set_groups(count as u64);
    }

    /// Whether the disk of this node or of a connected peer is full.
    pub fn has_full_disk(&self, node: NodeId) -> bool {
        let rooms = &self.shared.network.rooms;
        if node == self.identity().0 { rooms.own().1 } else { rooms.has_full_disk(node) }
    }

    /// Sets the nodes that are being replaced by others. The formats that they can read count only while they are
    /// connected.
    pub fn set_replaced(&self, nodes: Vec<NodeId>) {
        *self.shared.network.replaced.lock() = nodes;
    }

    /// Disconnects from a node that is gone for good.
    pub fn remove_peer(&self, peer: NodeId) {
        self.inbox.run(move |node| node.driver.links.remove(peer));
    }

    /// The other nodes whose addresses are known.
    pub fn peers(&self) -> Vec<NodeId> {
        self.shared.network.addresses.nodes()
    }

    /// `host:port` of a peer's port: the address where it last answered, otherwise the newest known one.
    /// The peer's link tries all addresses, so this one soon follows a change. `None` if no address is known.
    pub fn address_of(&self, peer: NodeId) -> Option<String> {
        self.shared.network.addresses.first(peer)
    }

    /// `host:port` of this node's port, as it tells its peers.
    pub fn own_address(&self) -> String {
        self.shared.network.myself.address.clone()
    }

    /// Adds an address that a peer has sent through another node. A link checks it before it relies on it.
    pub fn learn_address(&self, peer: NodeId, address: &str) {
        self.shared.network.addresses.learn(peer, AddressSource::Peer, address);
    }

    /// Connects to a peer's port, at the first of its addresses where it proves its identity. Returns that address and
    /// the connection.
    ///
    /// # Errors
    /// The reason for the failure at each address.
    pub async fn connect(&self, peer: NodeId) -> Result<(String, Channel), String> {
        let found = dialing::connect(&self.shared.network, peer).await?;
        Ok((found.address, found.channel))
    }

    /// The state of the cluster's upgrade, as far as this node knows.
    pub fn upgrade(&self) -> Upgrade {
        self.shared.network.upgrade()
    }

    /// Holds or releases the formats in use, unless the node knows a later decision. Returns the new state once it is
    /// durable.
    ///
    /// # Errors
    /// The reason why the decision couldn't be saved.
    pub async fn set_hold(&self, hold: Hold) -> Result<Upgrade, String> {
        let saved = self.inbox.ask(move |node| node.driver.storage.directory.set_hold(hold)).await;
        saved.ok_or("the node has stopped")?.map_err(|error| error.to_string())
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
