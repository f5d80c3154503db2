//! A node's knowledge of its cluster. It comes from the local replica and from gossip, so that a new or long absent node
//! finds the present members. Rosters and memberships in gossip were chosen by the group, so the newest one wins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::config::{Config, NodeEntry};
use daemon::host::ClusterView;
use daemon::ports::context::PortContext;
use daemon::readiness::{Process, Readiness, replica_problem};
use parking_lot::Mutex;
use paxos::codec;
use paxos::ids::{Incarnation, NodeId};
use paxos::quorum::Membership;
use runtime::api::{self, Health};
use runtime::env::Env;
use runtime::hosting::Peer;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::node::replica::{Replica, STATE_FULL};
use crate::state::roster::{NodeInfo, Roster};
use crate::status::{NodeStatus, Role, Status};

/// Time without gossip after which a node counts as down.
pub(super) const SILENCE: Duration = Duration::from_secs(2);
/// The problem of a replica whose checksums differ.
pub(super) const MISMATCH: &str =
    "some of its replies differed from the logged checksums: apply isn't deterministic, or has changed";

pub(super) struct Cluster {
    pub(super) env: Env,
    pub(super) replica: Replica,
    pub(super) ports: Arc<PortContext>,
    pub(super) own: NodeInfo,
    founds: bool,
    configured: Vec<NodeEntry>,
    pub(super) known: Mutex<Knowledge>,
}

#[derive(Default)]
pub(super) struct Knowledge {
    pub(super) roster: Arc<Roster>,
    /// The newest membership that a leader has reported.
    pub(super) membership: Arc<Membership>,
    /// The leader's next step in a change of the members.
    pub(super) progress: String,
    /// Number of checksums of the local replica that differed from the leader's.
    pub(super) mismatches: u64,
    /// Why the state of the local replica can't be saved.
    pub(super) unreadable: Option<String>,
    /// The last status of each other node, and its arrival.
    peers: BTreeMap<u32, (Instant, NodeStatus)>,
}

/// The message that nodes exchange.
#[derive(Serialize, Deserialize)]
pub(super) struct Gossip {
    cluster: String,
    pub(super) sender: NodeStatus,
    roster: Arc<Roster>,
    membership: Vec<u8>,
    progress: String,
}

impl Cluster {
    pub(super) fn new(env: Env, replica: Replica, ports: Arc<PortContext>, config: &Config) -> Cluster {
        let (NodeId(id), Incarnation(incarnation)) = replica.handle.identity();
        let entry = config.nodes.iter().find(|entry| entry.id == id).cloned().unwrap_or_default();
        let own = NodeInfo {
            id,
            incarnation,
            version: replica.definition.version,
            client: entry.client,
            peer: entry.peer,
        };
        Cluster {
            env,
            replica,
            ports,
            own,
            founds: !config.joins,
            configured: config.nodes.clone(),
            known: Mutex::default(),
        }
    }

    /// The cluster's id; empty until the node has a cluster.
    pub(super) fn id(&self) -> String {
        self.replica.handle.genesis().map(|genesis| format!("{:032x}", genesis.cluster)).unwrap_or_default()
    }

    pub(super) fn roster(&self) -> Arc<Roster> {
        self.known.lock().roster.clone()
    }

    /// The client ports of all nodes. Until a node has registered, its address comes from the configuration.
    pub(super) fn client_addresses(&self) -> Vec<String> {
        let roster = self.roster();
        let configured = self.configured.iter().filter(|node| !roster.removed.contains(&node.id));
        let mut addresses: BTreeMap<u32, &String> = configured.map(|node| (node.id, &node.client)).collect();
        addresses.extend(
            roster.nodes.values().filter(|node| !node.client.is_empty()).map(|node| (node.id, &node.client)),
        );
        addresses.into_values().cloned().collect()
    }

    /// The leader of the local replica. A node that isn't a member relies on gossip.
    pub(super) fn leader(&self) -> Option<u32> {
        let known = self.known.lock();
        let local = self.replica.handle.leaders().pop();
        match local {
            _ if known.roster.removed.contains(&self.own.id) => None,
            Some((_, Some(leader))) => Some(leader.0),
            Some((_, None)) if known.roster.desired.contains(&self.own.id) => None,
            Some((_, None)) | None => {
                let leaders =
                    known.peers.values().filter(|(at, it)| it.role == Role::Leader && at.elapsed() < SILENCE);
                leaders.max_by_key(|(at, _)| *at).map(|(_, leader)| leader.id)
            }
        }
    }

    /// Adopts a roster if it is newer, and connects to its nodes.
    pub(super) fn learn_roster(&self, roster: Arc<Roster>) {
        let mut known = self.known.lock();
        if roster.revision <= known.roster.revision {
            return;
        }
        let peers = roster.nodes.values().filter(|node| !node.peer.is_empty()).map(|node| Peer {
            node: NodeId(node.id),
            incarnation: Incarnation(node.incarnation),
            address: node.peer.clone(),
        });
        self.replica.handle.set_peers(peers.collect());
        if roster.version > known.roster.version {
            tracing::info!(version = roster.version, "a version of the service is active");
        }
        known.roster = roster;
    }

    pub(super) fn learn_membership(&self, membership: Arc<Membership>) {
        let mut known = self.known.lock();
        if membership.since > known.membership.since {
            known.membership = membership;
        }
    }

    pub(super) fn on_gossip(&self, gossip: Gossip) {
        let Gossip { cluster, sender, roster, membership, progress } = gossip;
        if cluster.is_empty() || cluster != self.id() {
            return;
        }
        self.learn_roster(roster);
        self.learn_membership(Arc::new(codec::decode(&membership).unwrap_or_default()));
        let mut known = self.known.lock();
        if sender.role == Role::Leader {
            known.progress = progress;
        }
        if known.roster.nodes.contains_key(&sender.id) {
            known.peers.insert(sender.id, (Instant::now(), sender));
        }
    }

    pub(super) async fn gossip(&self) -> Gossip {
        let sender = self.own_status().await;
        let Knowledge { roster, membership, progress, .. } = &*self.known.lock();
        Gossip {
            cluster: self.id(),
            sender,
            roster: roster.clone(),
            membership: codec::encode(&**membership),
            progress: progress.clone(),
        }
    }

    pub(super) async fn status(&self) -> Status {
        let own = self.own_status().await;
        let leader = self.leader();
        let Knowledge { roster, progress, peers, .. } = &*self.known.lock();
        let others = roster.nodes.values().filter(|node| node.id != self.own.id).map(|node| {
            let recent = peers.get(&node.id).filter(|(at, _)| at.elapsed() < SILENCE);
            recent.map_or_else(|| down(node), |(_, status)| status.clone())
        });
        let mut nodes: Vec<_> = others.chain([own]).collect();
        nodes.sort_by_key(|node| node.id);
        let progress =
            if leader.is_some() && !progress.is_empty() { progress } else { "waiting for a leader" };
        Status {
            service: self.replica.definition.name.to_owned(),
            version: roster.version,
            leader,
            nodes,
            removed: roster.removed.iter().copied().collect(),
            changes: roster.completed,
            pending: roster.pending().map(|_| progress.to_owned()),
        }
    }

    /// Returns `None` if the runtime's node doesn't answer.
    pub(super) async fn runtime_status(&self) -> Option<api::NodeStatus> {
        timeout(SILENCE, self.replica.handle.status()).await.ok().flatten()
    }

    async fn own_status(&self) -> NodeStatus {
        let Some(status) = self.runtime_status().await else { return down(&self.own) };
        let known = self.known.lock();
        let problem = known.roster.admit(&self.own).err();
        let problem = problem.or((status.health == Health::MemoryFull).then(|| STATE_FULL.to_owned()));
        let problem = problem.or((status.health != Health::Ok).then_some(status.condition));
        let problem = problem.or(known.unreadable.clone());
        let problem = problem.or((known.mismatches > 0).then(|| MISMATCH.to_owned()));
        let mut own = NodeStatus { role: Role::Spare, problem, ..down(&self.own) };
        let is_member = |replica: &&api::ReplicaStatus| {
            let newest = std::cmp::max_by_key(&known.membership, &replica.membership, |it| it.since);
            newest.contains(status.node)
        };
        if let Some(replica) = status.replicas.first().filter(is_member) {
            let follows = if replica.voters.contains(&status.node) { Role::Follower } else { Role::Standby };
            own.role = if replica.leads { Role::Leader } else { follows };
            own.applied_end = replica.applied_end.0;
            own.checkpoint_end = replica.checkpoint_end.0;
            own.state_bytes = replica.state_bytes;
        }
        own
    }

    pub(super) fn readiness(&self, status: Option<&api::NodeStatus>) -> Readiness {
        let PortContext { lifecycle, security, .. } = &*self.ports;
        Process { env: &self.env, lifecycle, security, founds: self.founds }.readiness(status, |status| {
            let roster = self.roster();
            let problem = if roster.nodes.get(&self.own.id) != Some(&self.own) {
                Some("hasn't registered this node yet")
            } else if roster.desired.contains(&self.own.id) {
                replica_problem(status.replicas.first())
            } else {
                self.leader().is_none().then_some("has no leader that is known here")
            };
            Vec::from_iter(
                roster.admit(&self.own).err().or(problem.map(|problem| format!("the service {problem}"))),
            )
        })
    }
}

/// The status of a node that doesn't answer.
fn down(node: &NodeInfo) -> NodeStatus {
    NodeStatus { id: node.id, address: node.client.clone(), version: node.version, ..NodeStatus::default() }
}

#[tonic::async_trait]
impl ClusterView for Cluster {
    async fn check_readiness(&self) -> Readiness {
        self.readiness(self.runtime_status().await.as_ref())
    }

    fn is_removed(&self) -> bool {
        self.roster().removed.contains(&self.own.id)
    }

    fn gone_nodes(&self) -> BTreeSet<u32> {
        self.roster().removed.clone()
    }
}
