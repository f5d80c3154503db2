//! Replaces lost nodes and spreads replicas. The node that leads the shardmaster does this for the whole cluster. The
//! plan is a pure function, see [`shardmaster::placement`].
//!
//! Only this leader counts how long a node has been silent. Its successor begins at zero, so a node may be replaced
//! late, but never early.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::config::Config;
use daemon::lifecycle::Phase;
use paxos::ids::{Incarnation, NodeId};
use shardmaster::command::{Command, Reply};
use shardmaster::ids::SHARDMASTER;
use shardmaster::members::{GroupMembers, Layout};
use shardmaster::placement::{Change, Cluster, Group, Node, Plan, Policy};
use shardmaster::query::{Answer, Query};
use tokio::time::{Instant, sleep};
use wire::v1;

use crate::cluster::balance::Balancer;
use crate::groups::client::GroupClient;
use crate::load::pending_changes::{PendingChanges, PendingPlan};
use crate::node::context::NodeContext;

/// Interval at which the shardmaster's leader polls all nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time that one poll counts for. While this node was paused, it couldn't receive any answer.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How long to wait for the answer of a node.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces lost nodes and spreads replicas, while this node leads the shardmaster.
pub(crate) struct ReplicaPlacer {
    context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
    balancer: Arc<Balancer>,
    policy: Policy,
    pending: Arc<PendingChanges>,
    /// The previous poll of this leader.
    last: Option<(Instant, Cluster)>,
}

impl ReplicaPlacer {
    pub(crate) fn new(
        groups: Arc<GroupClient>,
        balancer: Arc<Balancer>,
        pending: Arc<PendingChanges>,
        config: &Config,
    ) -> ReplicaPlacer {
        let time = |us: u64| (us > 0).then(|| Duration::from_micros(us));
        let policy = Policy {
            replace_after: time(config.replace_after_us),
            spread_after: time(config.spread_after_us),
        };
        ReplicaPlacer { context: groups.context.clone(), groups, balancer, policy, pending, last: None }
    }

    /// Places replicas until the process stops.
    pub(crate) async fn run(mut self) {
        while self.context.lifecycle.phase() == Phase::Serving {
            sleep(POLL_INTERVAL).await;
            let plan = self.round().await;
            self.pending.set(plan);
        }
    }

    /// Makes one change if one is due. Returns the plan if a part of it has to wait.
    async fn round(&mut self) -> Option<PendingPlan> {
        // A leader prepares again after each change of its members, so only another leader ends the count.
        match self.context.leader_of(SHARDMASTER) {
            Some(leader) if leader == self.context.directory.node => {}
            other => {
                self.last.take_if(|(at, _)| other.is_some() || at.elapsed() > POLL_INTERVAL_MAX);
                return None;
            }
        }
        let Ok(Answer::Layout(layout)) = self.groups.query(Query::Layout, Duration::ZERO).await else {
            return None;
        };
        let mut cluster = survey(&self.context, &self.balancer, &layout).await;
        if let Some((at, before)) = &self.last {
            count_time(&mut cluster, before, at.elapsed().min(POLL_INTERVAL_MAX));
            keep_zones(&mut cluster, before);
        }
        let Plan { change, waiting } = cluster.plan(&self.policy);
        self.last = Some((Instant::now(), cluster.clone()));
        let mut failure = None;
        if let Some(change) = change {
            match self.submit(&layout, &change).await {
                Ok(()) => tracing::info!(%change, "the cluster moves a replica"),
                Err(reason) => failure = Some(reason),
            }
        }
        (!waiting.is_empty() || failure.is_some()).then_some(PendingPlan {
            cluster,
            policy: self.policy,
            failure,
        })
    }

    async fn submit(&self, layout: &Layout, change: &Change) -> Result<(), String> {
        let command = Command::Place { changes: layout.planned(std::slice::from_ref(change)), removes: None };
        match self.groups.submit(command, Duration::ZERO).await.map_err(|error| error.to_string())? {
            Reply::Refused(refusal) => Err(refusal.to_string()),
            Reply::Done | Reply::Changed { .. } => Ok(()),
        }
    }
}

/// A node that doesn't answer is still in its last known zone.
fn keep_zones(cluster: &mut Cluster, before: &Cluster) {
    for (id, node) in cluster.nodes.iter_mut().filter(|(_, node)| !node.is_up) {
        if let Some(known) = before.nodes.get(id) {
            node.zone.clone_from(&known.zone);
        }
    }
}

/// Asks all nodes how they are. All times in the result are zero.
pub(super) async fn survey(context: &NodeContext, balancer: &Balancer, layout: &Layout) -> Cluster {
    let mut loads: BTreeMap<NodeId, v1::LoadResponse> =
        balancer.gather_within(LOAD_TIMEOUT).await.loads.into_iter().collect();
    loads.retain(|node, load| {
        !context.is_partitioned_from(*node)
            && layout.nodes.get(node).is_none_or(|directory| can_vote(load, *directory))
    });
    let reports = loads.values().filter_map(|load| load.node.as_ref());
    let reachable: BTreeSet<u32> = reports.flat_map(|node| node.hears.iter().copied()).collect();
    let node = |id: &NodeId| {
        let is_up = loads.contains_key(id);
        let v1::NodeHealth { zone, room_bytes, .. } =
            loads.get(id).and_then(|load| load.node.clone()).unwrap_or_default();
        let silent_for = (!is_up && !reachable.contains(&id.0)).then_some(Duration::ZERO);
        (*id, Node { is_up, silent_for, is_drained: layout.drained.contains(id), zone, room_bytes })
    };
    let group = |members: &GroupMembers| {
        let id = members.group_ref.group;
        let replicas = loads.iter().flat_map(|(node, load)| load.groups.iter().map(move |it| (node, it)));
        let replicas = replicas.filter(|(_, replica)| replica.group == id.0);
        Group {
            id,
            desired: members.desired.iter().map(|member| member.node).collect(),
            voters: members.present.voters().iter().collect(),
            is_settled: members.is_settled(),
            is_pinned: layout.pinned.contains(&id),
            has_leader: replicas.clone().any(|(node, replica)| replica.leader == node.0),
            state_bytes: replicas.map(|(_, replica)| replica.state_bytes).max().unwrap_or(0),
        }
    };
    Cluster {
        nodes: layout.nodes.keys().map(node).collect(),
        groups: layout.staying().map(group).collect(),
        calm_for: Duration::ZERO,
    }
}

/// A node that was restarted with an empty disk may answer, but its replicas are lost.
fn can_vote(load: &v1::LoadResponse, directory: Incarnation) -> bool {
    load.node.as_ref().is_none_or(|node| node.incarnation == directory.0 && !node.stopped)
}

/// Continues the times of the previous poll. The end of a drain gives a node the full time to come back.
fn count_time(cluster: &mut Cluster, before: &Cluster, passed: Duration) {
    let usable = |cluster: &Cluster| -> Vec<NodeId> {
        cluster.nodes.iter().filter(|(_, node)| node.is_up && !node.is_drained).map(|(id, _)| *id).collect()
    };
    if usable(cluster) == usable(before) {
        cluster.calm_for = before.calm_for + passed;
    }
    for (id, node) in &mut cluster.nodes {
        let earlier = before.nodes.get(id).filter(|it| !it.is_drained).and_then(|it| it.silent_for);
        if let (Some(silent_for), Some(earlier)) = (&mut node.silent_for, earlier) {
            *silent_for = earlier + passed;
        }
    }
}
