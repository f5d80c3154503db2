//! Determines whether this node can serve the groups that its routing table gives it.

use std::collections::BTreeSet;
use std::sync::Arc;

use daemon::config::Config;
use daemon::host::ClusterView;
use daemon::readiness::{Process, Readiness, replica_problem};
use paxos::ids::GroupId;
use runtime::api::NodeStatus;

use crate::node::context::NodeContext;
use crate::node::directory::GroupEntry;

/// Determines the readiness of a node.
#[derive(Clone)]
pub(crate) struct ReadinessProbe {
    context: Arc<NodeContext>,
    /// Whether this is one of the cluster's first nodes.
    founds: bool,
}

impl ReadinessProbe {
    pub(crate) fn new(context: Arc<NodeContext>, config: &Config) -> ReadinessProbe {
        ReadinessProbe { context, founds: !config.joins }
    }

    /// Returns the readiness of the node, which has this status or doesn't answer.
    pub(crate) fn readiness(&self, status: Option<&NodeStatus>) -> Readiness {
        let NodeContext { env, lifecycle, security, .. } = &*self.context;
        Process { env, lifecycle, security, founds: self.founds }
            .readiness(status, |status| self.reasons(status))
    }

    fn reasons(&self, status: &NodeStatus) -> Vec<String> {
        let mut reasons = Vec::new();
        if self.context.directory.shards() == 0 {
            reasons.push("the cluster's groups aren't known here yet".to_string());
        }
        let table = self.context.directory.table();
        let here =
            |group: &GroupEntry| group.members.iter().any(|(node, _)| *node == self.context.directory.node);
        if self.context.directory.is_removed() {
            reasons.push("this node was removed from the cluster".to_string());
        }
        // No client needs a group without shards.
        let has_shards = |group: GroupId| table.shards_of(group).next().is_some();
        for (group, _) in table.groups.iter().filter(|(id, group)| here(group) && has_shards(**id)) {
            let replica = status.replicas.iter().find(|replica| replica.group == *group);
            reasons.extend(replica_problem(replica).map(|problem| format!("group {} {problem}", group.0)));
        }
        reasons
    }
}

#[tonic::async_trait]
impl ClusterView for ReadinessProbe {
    async fn check_readiness(&self) -> Readiness {
        self.readiness(self.context.status().await.as_ref())
    }

    fn is_removed(&self) -> bool {
        self.context.directory.is_removed()
    }

    fn gone_nodes(&self) -> BTreeSet<u32> {
        let table = self.context.directory.table();
        table.nodes.iter().filter(|(_, entry)| entry.is_gone()).map(|(node, _)| node.0).collect()
    }
}

#[cfg(test)]
mod tests {
    use daemon::lifecycle::Phase;
    use runtime::api::{FIRST_START, Health};
    use runtime::env::Env;

    use super::*;
    use crate::fake::{FakeNode, run};
    use crate::parts::Parts;

    fn reasons_of(change: impl FnOnce(&FakeNode, &NodeContext)) -> Vec<String> {
        let readiness = readiness(false, change);
        assert_eq!(readiness.is_ready(), readiness == Readiness::Ready);
        readiness.reasons()
    }

    fn readiness(joins: bool, change: impl FnOnce(&FakeNode, &NodeContext)) -> Readiness {
        let node = Arc::new(FakeNode::default());
        let config = Config { shards: 256, groups: 2, joins, ..Config::example() };
        let context = Parts::new(Env::default(), node.clone(), &config, Arc::default()).context;
        change(&node, &context);
        let status = run(context.status());
        ReadinessProbe::new(context, &config).readiness(status.as_ref())
    }

    #[test]
    fn one_of_the_first_nodes_is_ready_before_the_others_run() {
        let waits =
            |node: &FakeNode, _: &NodeContext| *node.health.lock() = (Health::FirstStart, FIRST_START);
        let first = readiness(false, waits);
        assert_eq!((first.is_ready(), first.reasons()), (true, vec![FIRST_START.to_string()]));
        assert!(!readiness(true, waits).is_ready(), "the cluster that it joins could serve instead");
    }

    #[test]
    fn a_node_that_cant_lead_yet_isnt_ready() {
        let reasons = reasons_of(|node, _| *node.restarted.lock() = true);
        assert_eq!(reasons[0], "group 1 can't be led here for one lease after the restart");
        let reasons = reasons_of(|node, _| *node.catch_up.lock() = Some(wire::v1::CatchUp::default()));
        assert_eq!(reasons[0], "group 1 is catching up here");
    }

    #[test]
    fn a_node_that_votes_and_knows_its_leaders_is_ready() {
        assert!(reasons_of(|_, _| {}).is_empty());
        let full =
            |node: &FakeNode, _: &NodeContext| *node.health.lock() = (Health::DiskFull, "the disk is full");
        assert!(reasons_of(full).is_empty(), "it still answers reads");
    }

    #[test]
    fn every_reason_is_listed() {
        let reasons = reasons_of(|node, _| {
            *node.health.lock() = (Health::NotVoting, "disk failed");
            *node.leader.lock() = None;
        });
        assert_eq!(reasons.len(), 3);
        assert_eq!(reasons[0], "disk failed");
        assert_eq!(reasons[2], "group 2 has no leader that is known here");
        assert_eq!(
            reasons_of(|_, context| context.lifecycle.enter(Phase::Draining)),
            ["the process is stopping"]
        );
    }
}
