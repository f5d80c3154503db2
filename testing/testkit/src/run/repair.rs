//! An operator who repairs a cluster that has lost nodes for good (P25). The operator sees only what `kvctl status` asks
//! for, and does what `docs/how-to/recover.md` and the errors of the commands say.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use client::{Client, ErrorKind, Shardmaster};
use tokio::time::{Instant, sleep, timeout};
use wire::v1::{GroupMembers, MapGroup, RegisteredNode, StatusRequest};

use super::cluster::Cluster;
use super::snapshots;
use crate::layout::Nodes;

/// Maximum time until the cluster is healthy.
const REPAIR_WITHIN: Duration = Duration::from_secs(30);
/// Timeout of a command.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before the next look at the status.
const PAUSE: Duration = Duration::from_millis(500);

/// Repairs the cluster, and then takes a backup.
pub(super) async fn run(cluster: &Cluster) {
    let deadline = Instant::now() + REPAIR_WITHIN;
    while let Err(problem) = take_next_step(cluster).await {
        cluster.observer.trace_line(|| format!("operator: {problem}"));
        if cluster.observer.violation().is_some() {
            return;
        }
        if Instant::now() > deadline {
            return cluster.violated("P25", format!("the operator is stuck: {problem}"));
        }
        sleep(PAUSE).await;
    }
    snapshots::check_backup(cluster).await;
    cluster.observer.count(|figures| figures.repairs += 1);
}

/// Reads the status, and acts on its first problem. Returns that problem, or the error of the command.
async fn take_next_step(cluster: &Cluster) -> Result<()> {
    let client = cluster.client_within(TIMEOUT).await?;
    let status = Status::read(cluster, &client).await?;
    let master = client.shardmaster();
    let is_lost = |group: &&GroupMembers| 2 * status.count_down(&group.voters) >= group.voters.len();
    for group in status.groups.iter().filter(is_lost) {
        status.remove_group(&master, group.group).await?;
    }
    if !status.down.is_empty() {
        status.remove_nodes(&master, cluster.plan.seed.is_multiple_of(2)).await?;
        let problem = status.check_health(&master).await.err().map(|error| format!(": {error}"));
        bail!("the nodes {:?} are being removed{}", status.down, problem.unwrap_or_default());
    }
    status.check_health(&master).await
}

/// What the operator sees.
struct Status {
    up: Nodes,
    down: Nodes,
    /// The conditions other than `ok`.
    conditions: Vec<String>,
    groups: Vec<GroupMembers>,
    map: Vec<MapGroup>,
}

impl Status {
    async fn read(cluster: &Cluster, client: &Client) -> Result<Status> {
        let master = client.shardmaster();
        let groups = master.members().await?.groups;
        let map = master.query(0).await?.groups;
        let mut status = Status { up: Nodes::new(), down: Nodes::new(), conditions: Vec::new(), groups, map };
        for RegisteredNode { node, client_address, .. } in master.nodes().await?.nodes {
            let asking = async {
                let mut admin = client::admin(&client_address, TIMEOUT, &cluster.access).await.ok()?;
                Some(admin.status(StatusRequest {}).await.ok()?.into_inner())
            };
            match timeout(TIMEOUT, asking).await {
                Ok(Some(answer)) if answer.node == node => {
                    status.up.insert(node);
                    status
                        .conditions
                        .extend((answer.condition != "ok").then(|| format!("n{node}: {}", answer.condition)));
                }
                // The operator knows which machines are gone, and waits for the others.
                _ if cluster.lost.lock().contains(&node) => _ = status.down.insert(node),
                _ => bail!("n{node} doesn't answer at {client_address}"),
            }
        }
        Ok(status)
    }

    fn count_down(&self, nodes: &[u32]) -> usize {
        nodes.iter().filter(|node| self.down.contains(node)).count()
    }

    /// Lets a lost group leave. If all others are leaving, one of them must stay.
    async fn remove_group(&self, master: &Shardmaster, lost: u32) -> Result<()> {
        let Err(error) = master.leave(lost, false).await else { return Ok(()) };
        let is_whole = |group: &&MapGroup| 2 * self.count_down(&group.nodes) < group.nodes.len();
        if let Some(other) = self.map.iter().find(is_whole).filter(|_| error.kind == ErrorKind::Precondition)
        {
            master.join(other.id, &other.nodes, false).await?;
        }
        bail!("group {lost} can't leave: {error}")
    }

    /// Replaces a lost node by a spare one, or removes them all. If no node can take a replica, its group shrinks.
    async fn remove_nodes(&self, master: &Shardmaster, prefers_spare: bool) -> Result<()> {
        let down = Vec::from_iter(self.down.iter().copied());
        let busy: BTreeSet<&u32> =
            self.groups.iter().flat_map(|it| it.desired.iter().chain(&it.voters)).collect();
        // A replaced node stays registered until all groups have their members, so the next one mustn't wait for it.
        let is_desired = |node: &&u32| self.groups.iter().any(|group| group.desired.contains(node));
        let lost = *down.iter().find(is_desired).unwrap_or(&down[0]);
        if let Some(spare) = self.up.iter().find(|node| prefers_spare && !busy.contains(node))
            && master.replace_node(lost, *spare, false).await.is_ok()
        {
            return Ok(());
        }
        let Err(error) = master.remove_nodes(&down, false).await else { return Ok(()) };
        if error.kind == ErrorKind::Precondition {
            let has_no_substitute = |group: &&GroupMembers| {
                // A node that is up may be leaving, which only the error shows.
                let others = self.up.iter().filter(|node| !group.desired.contains(node));
                others.count() < self.count_down(&group.desired)
                    || error.message.contains(&format!("kvctl member remove --group {} ", group.group))
            };
            for group in self.groups.iter().filter(has_no_substitute) {
                // A group that is leaving refuses this.
                let _may_fail = master.change_members(group.group, &[], &down, false).await;
            }
        }
        bail!("the nodes {down:?} can't be removed: {error}")
    }

    async fn check_health(&self, master: &Shardmaster) -> Result<()> {
        for GroupMembers { group, leader, settled, progress, .. } in &self.groups {
            ensure!(*leader != 0, "group {group} has no leader");
            ensure!(*settled, "the members of group {group} haven't settled: {progress}");
        }
        for MapGroup { id, state, .. } in &self.map {
            ensure!(state == "active", "group {id} is {state}");
        }
        if let Some(moving) = master.migrations().await?.migrations.first() {
            bail!("shard {} is {}: {}", moving.shard, moving.state, moving.reason);
        }
        ensure!(self.conditions.is_empty(), "{}", self.conditions.join("; "));
        Ok(())
    }
}
