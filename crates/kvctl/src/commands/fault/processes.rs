//! Sends signals to the processes of a demo's nodes, and restarts them.

use std::time::Duration;

use connections::launcher::cluster::{self, DemoNode};
use connections::launcher::process::{self, State};
use connections::nodes::{self, Node};
use rustix::process::Signal;
use wire::v1::RoutingRequest;
use wire::v1::admin_client::AdminClient;

use super::Demo;
use crate::failure::{Exit, Failure};
use crate::output::{self, message};

/// Maximum time for a node to drain and stop, unless `--timeout` is longer.
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// Maximum time for the system to end a killed process, unless `--timeout` is longer.
const KILLED_WITHIN: Duration = Duration::from_secs(5);
/// Maximum time for a node to replay its log and become ready, unless `--timeout` is longer.
const READY_WITHIN: Duration = Duration::from_secs(10);
/// Time after which the shardmaster is asked about a node that isn't ready.
const USUALLY_READY_WITHIN: Duration = Duration::from_secs(1);
const TAIL_LINES: usize = 15;

impl Demo<'_> {
    pub(crate) async fn kill(&self, ids: &[u32]) -> Result<(), Failure> {
        self.end(ids, Signal::KILL, KILLED_WITHIN, "killed").await
    }

    pub(super) async fn stop(&self, ids: &[u32]) -> Result<(), Failure> {
        self.end(ids, Signal::TERM, STOP_WITHIN, "stopped").await
    }

    /// Signals all nodes before it waits for any of them, so that several nodes end at the same time.
    async fn end(&self, ids: &[u32], what: Signal, within: Duration, did: &str) -> Result<(), Failure> {
        let within = within.max(self.context.settings.timeout);
        let running = self.in_state(ids, |state| state != State::Gone, "is already down")?;
        for node in &running {
            process::signal(node.pid, what)?;
            // A paused process handles SIGTERM only after it is resumed.
            process::signal(node.pid, Signal::CONT)?;
        }
        for node in &running {
            if !process::wait_gone(node.pid, &self.home.config_path(node.id), within).await {
                let message = format!("node {} is still running after {} s", node.id, within.as_secs());
                return Err(Failure::new(Exit::Failed, "STILL_RUNS", message)
                    .hint(format!("`kvctl fault kill n{}` ends it", node.id)));
            }
        }
        self.print_nodes(&running, did)
    }

    pub(crate) fn pause(&self, ids: &[u32]) -> Result<(), Failure> {
        let running = self.in_state(ids, |state| state == State::Running, "isn't running")?;
        running
            .iter()
            .try_for_each(|node| process::set_paused(node.pid, &self.home.config_path(node.id), true))?;
        self.print_nodes(&running, "paused")
    }

    pub(crate) fn resume(&self, ids: &[u32]) -> Result<(), Failure> {
        let paused = self.in_state(ids, |state| state == State::Paused, "isn't paused")?;
        paused
            .iter()
            .try_for_each(|node| process::set_paused(node.pid, &self.home.config_path(node.id), false))?;
        self.print_nodes(&paused, "resumed")
    }

    pub(crate) async fn start(&self, ids: &[u32]) -> Result<(), Failure> {
        let down = self.in_state(ids, |state| state == State::Gone, "is already running")?;
        let mut started = Vec::new();
        for node in &down {
            let mut child = self.home.spawn(node.id, self.context.parent_pipe.as_deref())?;
            let pid = child.id().unwrap_or(0);
            // Record the pid immediately, so that the demo can stop the node. If the demo has ended, nobody would.
            self.home.set_pid(node.id, pid).inspect_err(|_| drop(child.start_kill()))?;
            // Collects the exit code. If this process ends first, init does so.
            tokio::spawn(async move { child.wait().await });
            started.push(DemoNode { pid, ..(*node).clone() });
        }
        if !self.has_majority(&started).await {
            for node in &started {
                message(format!(
                    "node {} (pid {}) started; it will be ready once a majority is running",
                    node.id, node.pid
                ));
            }
            return Ok(());
        }
        let within = READY_WITHIN.max(self.context.settings.timeout);
        for node in &started {
            let runs = || self.home.state(node) != State::Gone;
            let is_ready = tokio::select! {
                biased;
                is_ready = cluster::wait_ready(&node.http, within, runs) => is_ready,
                failure = self.notice_removal(node.id) => return Err(failure),
            };
            if !is_ready {
                let what = if runs() { "is running but isn't ready" } else { "exited during startup" };
                let tail = self.home.log_tail(node.id, TAIL_LINES);
                let message = format!("node {} {what}; its log ends with:\n{}", node.id, tail.trim_end());
                return Err(Failure::new(Exit::Failed, "NOT_READY", message)
                    .hint("`kvctl fault list` and `kvctl status` show what else is broken"));
            }
        }
        self.print_nodes(&started.iter().collect::<Vec<_>>(), "is ready")
    }

    /// Returns only if the node was removed, and so never becomes ready. The shardmaster lists a first member only after it
    /// has registered, so the groups count, too.
    async fn notice_removal(&self, id: u32) -> Failure {
        tokio::time::sleep(USUALLY_READY_WITHIN).await;
        let is_known = async {
            let client = self.context.client().await.ok()?;
            let is_listed = client.shardmaster().nodes().await.ok()?.nodes.iter().any(|node| node.node == id);
            let groups = client.routing().await.groups;
            Some(
                is_listed || groups.iter().flat_map(|group| &group.members).any(|member| member.node.0 == id),
            )
        };
        if is_known.await != Some(false) {
            return std::future::pending().await;
        }
        let message =
            format!("node {id} is running, but never becomes ready: it was removed from the cluster");
        Failure::new(Exit::Failed, "NOT_READY", message).hint(format!("`kvctl fault stop n{id}` stops it"))
    }

    /// Returns the nodes whose state fits the command. For each of the others it prints a notice that nothing
    /// needs to be done.
    fn in_state(
        &self,
        ids: &[u32],
        fits: fn(State) -> bool,
        notice: &str,
    ) -> Result<Vec<&DemoNode>, Failure> {
        let nodes = ids.iter().map(|id| self.node(*id)).collect::<Result<Vec<_>, _>>()?;
        let (fitting, others): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| fits(self.home.state(node)));
        for node in others {
            message(format!("node {} {notice}", node.id));
        }
        Ok(fitting)
    }

    /// Whether enough nodes run to elect the leaders that the `started` nodes need.
    async fn has_majority(&self, started: &[DemoNode]) -> bool {
        let is_started = |id: u32| started.iter().any(|new| new.id == id);
        let running = self.file.nodes.iter().filter(|node| self.home.state(node) == State::Running);
        let running: Vec<Node> = running
            .filter(|node| !is_started(node.id))
            .map(|node| Node { id: Some(node.id), address: node.client.clone() })
            .collect();
        let runs = |id: u32| is_started(id) || running.iter().any(|node| node.id == Some(id));
        let is_majority = |ids: Vec<u32>| ids.iter().filter(|id| runs(**id)).count() > ids.len() / 2;
        let ask = |mut node: AdminClient<_>| async move { node.get_routing(RoutingRequest {}).await };
        let tables = nodes::on_all(&running, &nodes::reach(self.context), ask).await;
        let Some(table) = tables.into_iter().flatten().max_by_key(|table| table.version) else {
            return is_majority(self.file.nodes.iter().map(|node| node.id).collect());
        };
        let groups = table.groups.iter().map(|group| Vec::from_iter(group.members.iter().map(|it| it.node)));
        groups.filter(|members| members.iter().copied().any(is_started)).all(is_majority)
    }

    fn print_nodes(&self, nodes: &[&DemoNode], did: &str) -> Result<(), Failure> {
        let lines: Vec<String> =
            nodes.iter().map(|node| format!("node {} (pid {}) {did}", node.id, node.pid)).collect();
        if self.context.is_json() && !self.is_aside {
            let ids = Vec::from_iter(nodes.iter().map(|node| node.id));
            return output::object(serde_json::json!({ "done": lines.join("\n"), "nodes": ids }));
        }
        if lines.is_empty() { Ok(()) } else { self.print_result(&lines.join("\n")) }
    }
}
