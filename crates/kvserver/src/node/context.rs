//! The replicas of this node, with the routing table and the log time that belong to them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use daemon::lifecycle::Lifecycle;
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query};
use paxos::ids::{GroupId, NodeId};
use rand::RngExt as _;
use runtime::api::{Call, CallResult, LinkFaults, NodeStatus, ReadConsistency};
use runtime::env::Env;
use security::Security;
use shardmaster::ids::SHARDMASTER;
use tonic::Status;
use types::mirror::{MirrorAnswer, MirrorQuery, MirrorState};

use crate::node::Node;
use crate::node::directory::Directory;
use crate::node::mirror_role::KnownRole;

/// How long to wait for the status of the node.
const ASK_TIMEOUT: Duration = Duration::from_millis(1500);

/// The access of a service to this node.
pub(crate) struct NodeContext {
    pub(crate) env: Env,
    pub(crate) node: Arc<dyn Node>,
    pub(crate) directory: Directory,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) security: Arc<Security>,
    pub(crate) mirror_role: KnownRole,
    log_time: AtomicU64,
}

impl NodeContext {
    pub(crate) fn new(
        env: Env,
        node: Arc<dyn Node>,
        directory: Directory,
        lifecycle: Arc<Lifecycle>,
        security: Arc<Security>,
    ) -> NodeContext {
        NodeContext {
            env,
            node,
            directory,
            lifecycle,
            security,
            mirror_role: KnownRole::default(),
            log_time: AtomicU64::new(0),
        }
    }

    /// Returns the highest log time received from any group. Clients receive it. It is old if no call has reached a
    /// group for a long time.
    pub(crate) fn log_time(&self) -> u64 {
        self.log_time.load(Ordering::Relaxed)
    }

    pub(crate) fn raise_log_time(&self, time: u64) {
        if time > self.log_time() {
            self.log_time.fetch_max(time, Ordering::Relaxed);
        }
    }

    /// Submits a call to the replica of `group` on this node. Returns `None` if the node stops first.
    pub(crate) async fn ask(&self, group: GroupId, call: Call<Machine>) -> Option<CallResult<Machine>> {
        let (result, log_time) = self.node.ask(group, call).await?;
        if group != SHARDMASTER {
            self.raise_log_time(log_time);
        }
        Some(result)
    }

    /// Reads the state of the replica on this node, which may be stale.
    pub(crate) async fn read(&self, group: GroupId, query: machine::Query) -> Option<machine::Answer> {
        match self.ask(group, Call::Read { query, consistency: ReadConsistency::Stale }).await? {
            CallResult::Found(answer) => Some(answer),
            CallResult::Reply(_) | CallResult::Refused(_) => None,
        }
    }

    /// The newest state of a shard in the replica on this node. `None` if the replica has no shard.
    pub(crate) async fn mirror_state(&self, group: GroupId) -> Option<MirrorState> {
        match self.read(group, machine::Query::Store(Query::Mirror(Box::new(MirrorQuery::Newest)))).await? {
            machine::Answer::Store(Answer::Mirror(MirrorAnswer::Newest(state))) => state.map(|state| *state),
            _ => None,
        }
    }

    /// Updates the cluster's role from the replicas on this node. Returns whether any of them has a shard.
    pub(crate) async fn read_mirror_role(&self) -> bool {
        let mut has_shard = false;
        for (group, _) in self.node.leaders().into_iter().filter(|(group, _)| *group != SHARDMASTER) {
            if let Some(state) = self.mirror_state(group).await {
                self.mirror_role.learn(&state);
                has_shard = true;
            }
        }
        has_shard
    }

    /// Returns the node's status; `None` if the node has stopped or doesn't answer in time.
    pub(crate) async fn status(&self) -> Option<NodeStatus> {
        let status = tokio::time::timeout(ASK_TIMEOUT, self.node.status()).await.ok().flatten()?;
        for replica in &status.replicas {
            self.raise_log_time(replica.log_time);
        }
        Some(status)
    }

    /// Like [`NodeContext::status`], but returns an error for the caller of a service.
    pub(crate) async fn status_or_unavailable(&self) -> Result<NodeStatus, Status> {
        self.status().await.ok_or_else(|| Status::unavailable("the node is stopping or doesn't answer"))
    }

    /// The resident memory of the process. A simulated node has none, or two runs of a seed would send different bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        if self.env.platform().is_some() { 0 } else { monitoring::process::memory_bytes() }
    }

    /// Whether the disk of this node is full. Its followers then apply nothing, although they know their leaders.
    pub(crate) fn has_full_disk(&self) -> bool {
        self.node.has_full_disk(self.directory.node)
    }

    /// A replica of an earlier group with this id doesn't count. It stays until the shardmaster confirms that it is gone.
    pub(crate) fn has_replica(&self, group: GroupId) -> bool {
        let listed = self.directory.table().groups.get(&group).map(|entry| entry.generation);
        self.node.generation(group).is_some_and(|own| listed.is_none_or(|listed| own >= listed))
    }

    pub(crate) fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.node.leaders().into_iter().find(|(id, _)| *id == group).and_then(|(_, leader)| leader)
    }

    /// The groups that this node leads.
    pub(crate) fn led(&self) -> Vec<GroupId> {
        let led = |(group, leader)| (leader == Some(self.directory.node)).then_some(group);
        self.node.leaders().into_iter().filter_map(led).collect()
    }

    /// Whether any network fault is injected.
    pub(crate) fn has_faults(&self) -> bool {
        self.node.faults() != LinkFaults::default()
    }

    /// Whether an injected fault cuts the link to `node`.
    pub(crate) fn is_partitioned_from(&self, node: NodeId) -> bool {
        let faults = self.node.faults();
        faults.drop_from.contains(&node) || faults.drop_to.contains(&node)
    }

    /// Whether an injected fault loses the message that has just arrived.
    pub(crate) fn is_lost(&self) -> bool {
        let percent = self.node.faults().loss_percent;
        percent > 0 && self.env.rng().random_range(0..100) < percent
    }

    /// Waits as long as an injected fault delays messages to `node`.
    pub(crate) async fn slow_down(&self, node: NodeId) {
        let faults = self.node.faults();
        if let Some((_, ms)) = faults.slow.iter().find(|(slow, _)| *slow == node) {
            tokio::time::sleep(Duration::from_millis(u64::from(*ms))).await;
        }
    }
}

/// The cluster's id in 16 bytes, big-endian; empty until the cluster has been created.
pub(crate) fn cluster_bytes(cluster: Option<u128>) -> Bytes {
    cluster.map_or(Bytes::new(), |id| Bytes::copy_from_slice(&id.to_be_bytes()))
}
