//! Determines whether this node is ready for clients, and the reasons if it isn't. The HTTP port and the gRPC
//! health service give the same answer.
//!
//! While a cluster is being created, a node counts as ready even though it waits for the other nodes: there
//! is no cluster yet that could serve instead, and Kubernetes starts the second node only when the first one
//! is ready.

use std::sync::Arc;
use std::time::Duration;

use runtime::api::{FIRST_START, Health, NodeStatus};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use wire::v1::{admin_server, client_server, kv_server};

use crate::config::Config;
use crate::lifecycle::Phase;
use crate::node::context::NodeContext;
use crate::node::directory::GroupEntry;

/// How often readiness is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Names in the health service. The empty name stands for the whole process.
const SERVICES: [&str; 4] =
    ["", client_server::SERVICE_NAME, kv_server::SERVICE_NAME, admin_server::SERVICE_NAME];

/// The readiness of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// The node serves clients.
    Ready,
    /// The node waits for the other nodes of a new cluster.
    FirstStart,
    /// The node isn't ready, for these reasons.
    NotReady(Vec<String>),
}

impl Readiness {
    pub(crate) fn is_ready(&self) -> bool {
        match self {
            Readiness::Ready | Readiness::FirstStart => true,
            Readiness::NotReady(_) => false,
        }
    }

    /// Returns the reasons why the node doesn't serve.
    pub(crate) fn reasons(&self) -> Vec<String> {
        match self {
            Readiness::Ready => Vec::new(),
            Readiness::FirstStart => vec![FIRST_START.to_string()],
            Readiness::NotReady(reasons) => reasons.clone(),
        }
    }
}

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
        if status.is_some_and(|it| it.health == Health::FirstStart)
            && self.founds
            && self.context.lifecycle.phase() == Phase::Serving
            && self.certificate_problem().is_none()
        {
            return Readiness::FirstStart;
        }
        let reasons = self.reasons(status);
        if reasons.is_empty() { Readiness::Ready } else { Readiness::NotReady(reasons) }
    }

    fn reasons(&self, status: Option<&NodeStatus>) -> Vec<String> {
        if self.context.lifecycle.phase() > Phase::Serving {
            return vec!["the process is stopping".to_string()];
        }
        let Some(status) = status else { return vec!["the node doesn't answer".to_string()] };
        let mut reasons = Vec::from_iter(self.certificate_problem());
        // A node without memory for more data still answers reads, and executes deletes.
        if !status.health.serves() {
            reasons.push(status.condition.clone());
        }
        if self.context.directory.shards() == 0 {
            reasons.push("the cluster's groups aren't known here yet".to_string());
        }
        let table = self.context.directory.table();
        let here =
            |group: &GroupEntry| group.members.iter().any(|(node, _)| *node == self.context.directory.node);
        if self.context.directory.is_removed() {
            reasons.push("this node was removed from the cluster".to_string());
        }
        for (group, _) in table.groups.iter().filter(|(_, group)| here(group)) {
            match status.replicas.iter().find(|replica| replica.group == *group) {
                None => reasons.push(format!("group {} has no replica here yet", group.0)),
                Some(replica) if replica.leader.is_none() => {
                    reasons.push(format!("group {} has no leader that is known here", group.0));
                }
                // Before the lease has expired, the next node of a rolling restart couldn't transfer its
                // leaderships to this one.
                Some(replica) if replica.waits_after_restart => {
                    reasons
                        .push(format!("group {} can't be led here for one lease after the restart", group.0));
                }
                Some(_) => {}
            }
        }
        reasons
    }

    fn certificate_problem(&self) -> Option<String> {
        let problem = self.context.security.loaded().date_problem(self.context.env.unix_ms() / 1000)?;
        Some(format!("tls.cert: {problem}"))
    }

    /// Updates the health service until the process stops.
    pub(crate) async fn publish(self, health: HealthReporter) {
        let mut before: Option<Readiness> = None;
        loop {
            let status = self.context.status().await;
            let now = self.readiness(status.as_ref());
            if before.as_ref() != Some(&now) {
                set_health(&health, now.is_ready()).await;
                tracing::info!(ready = now.is_ready(), reasons = now.reasons().join("; "), "readiness");
                before = Some(now);
            }
            if self.context.lifecycle.phase() > Phase::Serving {
                return;
            }
            tokio::select! {
                biased;
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.context.lifecycle.reached(Phase::Draining) => {}
            }
        }
    }
}

/// Sets the health of all services. It is called before the first connection is accepted.
pub(crate) async fn set_health(health: &HealthReporter, ready: bool) {
    let status = if ready { ServingStatus::Serving } else { ServingStatus::NotServing };
    for service in SERVICES {
        health.set_service_status(service, status).await;
    }
}

#[cfg(test)]
mod tests {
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
        let config = Config { groups: 2, joins, ..Config::example() };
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
