//! Explains to operators why the cluster doesn't move a replica yet.

use kvstore::machine;
use parking_lot::Mutex;
use paxos::quorum::NodeSet;
use shardmaster::ids::SHARDMASTER;
use shardmaster::placement::{Cluster, Plan, Policy};
use shardmaster::query::{Answer, Query};

use crate::node::context::NodeContext;

/// The last plan for the placement of replicas, if this node leads the shardmaster and the plan has pending changes.
#[derive(Default)]
pub(crate) struct PendingChanges(Mutex<Option<PendingPlan>>);

/// The input of a plan with pending changes.
#[derive(Clone)]
pub(crate) struct PendingPlan {
    pub(crate) cluster: Cluster,
    pub(crate) policy: Policy,
    /// The reason why the change that was due couldn't be submitted.
    pub(crate) failure: Option<String>,
}

impl PendingChanges {
    pub(crate) fn set(&self, plan: Option<PendingPlan>) {
        *self.0.lock() = plan;
    }

    /// Returns the reasons why changes are pending. The plan is made again with the present members and the
    /// `reachable` nodes: since the last poll, an operator may have replaced or restarted a node.
    pub(crate) async fn reasons(&self, context: &NodeContext, reachable: &NodeSet) -> Vec<String> {
        let plan = self.0.lock().clone();
        let Some(PendingPlan { mut cluster, policy, failure }) = plan else { return Vec::new() };
        let layout = context.read(SHARDMASTER, machine::Query::Master(Query::Layout)).await;
        let Some(machine::Answer::Master(Answer::Layout(layout))) = layout else { return Vec::new() };
        for (id, node) in &mut cluster.nodes {
            node.is_drained = layout.drained.contains(id);
            node.silent_for.take_if(|_| reachable.contains(*id));
        }
        cluster.groups.retain_mut(|group| {
            let Some(members) = layout.staying().find(|members| members.group_ref.group == group.id) else {
                return false;
            };
            group.desired = members.desired.iter().map(|member| member.node).collect();
            group.is_settled = members.is_settled();
            group.is_pinned = layout.pinned.contains(&group.id);
            true
        });
        let Plan { change, waiting } = cluster.plan(&policy);
        let failed = change.zip(failure).map(|(change, reason)| format!("{change}, but not yet: {reason}"));
        waiting.iter().map(ToString::to_string).chain(failed).collect()
    }
}
