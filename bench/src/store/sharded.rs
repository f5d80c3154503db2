//! Synod with its groups on different nodes: three nodes found the cluster, and the others join it.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use client::FirstLayout;
use tonic::transport::Channel;
use wire::v1::kv_client::KvClient;

use super::nodes::{Node, addresses};
use super::{Cluster, Kind, Place, synod};
use crate::sample::Sample;

/// Number of members of each group, and of founders.
pub(crate) const REPLICAS: u32 = 3;
/// Maximum time until all groups have their members.
const PLACEMENT_TIME: Duration = Duration::from_secs(120);

/// Starts a cluster in which each group has the next three nodes. No node leads two data groups unless it must.
pub(crate) async fn start(place: &Place, nodes: u32, groups: u32) -> Result<Cluster> {
    let dir = tempfile::Builder::new().prefix("measured-").tempdir_in(&place.data)?;
    let ports = addresses(3 * nodes as usize)?;
    let configured = (1..=nodes).map(|id| configure(place, dir.path(), &ports, id, groups));
    let mut cluster =
        Cluster { kind: Kind::Synod { groups, nodes }, nodes: configured.collect::<Result<_>>()?, dir };
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.await_writes().await?;

    let layout = FirstLayout { nodes, groups, replicas: REPLICAS };
    let endpoints: Vec<_> = cluster.nodes.iter().map(|node| node.client.clone()).collect();
    layout.establish(&cluster.client().await?.shardmaster(), &endpoints, PLACEMENT_TIME).await?;
    for group in 1..=groups {
        let earlier_groups_on_these_nodes = (group - 1) * REPLICAS / nodes;
        let leader = layout.members(group)[(earlier_groups_on_these_nodes % REPLICAS) as usize];
        synod::hand_over(&cluster.nodes, group, leader as usize - 1).await?;
    }
    // Beside the leader of group 1, the cluster would move one of the two.
    synod::hand_over(&cluster.nodes, 0, REPLICAS as usize - 1).await?;
    Ok(cluster)
}

/// Returns the resource usage of each node so far.
pub(crate) fn sample_each(cluster: &Cluster) -> Result<Vec<Sample>> {
    cluster.pids().into_iter().map(|pid| Sample::of(&[pid], cluster.dir.path())).collect()
}

/// Connects to the unary service of a node.
pub(crate) async fn connect(node: &Node) -> Result<KvClient<Channel>> {
    Ok(KvClient::new(synod::channel(&node.client).await?))
}

/// Writes the file of a node. `ports` has three addresses for each node of the cluster.
fn configure(place: &Place, dir: &Path, ports: &[String], id: u32, groups: u32) -> Result<Node> {
    let ports_of = |node: u32| &ports[3 * (node as usize - 1)..][..3];
    let joins = id > REPLICAS;
    let mut text = format!("groups = {groups}\njoins = {joins}\nspread_after = \"0s\"\n");
    for node in (1..=REPLICAS).chain(joins.then_some(id)) {
        text += &synod::entry(node, ports_of(node));
    }
    synod::configure(place, dir, id, &ports_of(id)[0], &text, &[])
}
