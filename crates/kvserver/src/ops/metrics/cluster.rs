//! The metrics of the cluster as a whole: its groups, nodes, moves and transactions. They come from the state on this
//! node, so that they remain when the majority is lost.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kvstore::{machine, query};
use monitoring::page::{Gauge, Page, label};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use runtime::api::NodeStatus;
use shardmaster::ids::{Epoch, SHARDMASTER, ShardId};
use shardmaster::members::Layout;
use shardmaster::query::{Answer, MigrationState, Query};
use tokio::time::Instant;

use crate::extensions::{GroupUsage, MirrorState, Role, write_tenant_storage};
use crate::node::context::NodeContext;
use crate::node::directory::Table;
use crate::ops::usage;

/// The time at which each running move was first seen. The shardmaster's state has no times.
#[derive(Default)]
pub(super) struct MoveAges(Mutex<BTreeMap<(ShardId, Epoch), Instant>>);

impl MoveAges {
    /// Takes the moves that run now, and returns the age of the oldest.
    fn update(&self, running: impl Iterator<Item = (ShardId, Epoch)>) -> Duration {
        let mut seen = self.0.lock();
        *seen = running.map(|id| (id, seen.get(&id).copied().unwrap_or_else(Instant::now))).collect();
        seen.values().map(Instant::elapsed).max().unwrap_or_default()
    }
}

/// This node's view of its cluster.
pub(super) struct ClusterView {
    table: Arc<Table>,
    /// These two need a replica of the shardmaster.
    layout: Option<Layout>,
    oldest_move: Option<Duration>,
    /// For the groups that this node leads.
    oldest_txns: Vec<(GroupId, Duration)>,
    usage: Vec<(GroupId, GroupUsage)>,
    /// For the replicas with mirrored shards.
    mirrored: Vec<(GroupId, MirrorState)>,
}

impl ClusterView {
    pub(super) async fn read(context: &NodeContext, status: &NodeStatus, ages: &MoveAges) -> ClusterView {
        let mut view = ClusterView {
            table: context.directory.table(),
            layout: None,
            oldest_move: None,
            oldest_txns: Vec::new(),
            usage: Vec::new(),
            mirrored: Vec::new(),
        };
        for replica in &status.replicas {
            let state =
                context.mirror_state(replica.group).await.filter(|state| state.role != Role::Unpaired);
            view.mirrored.extend(state.map(|state| (replica.group, state)));
            let read = |query| context.read(replica.group, query);
            if replica.group == SHARDMASTER {
                if let Some(machine::Answer::Master(Answer::Layout(layout))) =
                    read(machine::Query::Master(Query::Layout)).await
                {
                    view.layout = Some(layout);
                }
                if let Some(machine::Answer::Master(Answer::Migrations(moves))) =
                    read(machine::Query::Master(Query::Migrations)).await
                {
                    let running = moves.iter().filter(|it| it.state != MigrationState::Waiting);
                    view.oldest_move = Some(ages.update(running.map(|it| (it.shard, it.epoch))));
                }
            } else if replica.leads
                && let Some(machine::Answer::Store(query::Answer::Txns(txns))) =
                    read(machine::Query::Store(query::Query::Txns)).await
            {
                // The group measures time by its log, which doesn't advance while the group is idle.
                let oldest_ms = txns.iter().map(|txn| txn.since_ms + replica.idle_ms).max();
                view.oldest_txns.push((replica.group, Duration::from_millis(oldest_ms.unwrap_or(0))));
                view.usage.extend(
                    usage::of_replica(context, replica.group).await.map(|usage| (replica.group, usage)),
                );
            }
        }
        view
    }

    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let help = "Version of this node's routing table; the nodes with the highest one are up to date";
        page.metric("routing_version", help, Gauge(self.table.version))?;
        let groups = std::iter::once(&SHARDMASTER).chain(self.table.groups.keys());
        let shards = groups
            .map(|group| (vec![label("group", group.0)], Gauge(self.table.shards_of(*group).count() as u64)));
        page.family("group_shards", "Shards of each group in the cluster", shards)?;
        if let Some(Layout { nodes, drained, .. }) = &self.layout {
            let nodes = nodes.keys().map(|node| {
                (vec![label("member", node.0), label("drained", drained.contains(node))], Gauge(true))
            });
            page.family("registered", "Always 1, for each node of the cluster", nodes)?;
        }
        if let Some(age) = self.oldest_move {
            let help = "Time since a scrape first saw the oldest running shard move";
            page.metric("oldest_move_seconds", help, Gauge(age.as_secs_f64()))?;
        }
        write_tenant_storage(page, &self.usage)?;
        let roles = self.mirrored.iter().map(|(group, state)| {
            let pair = label("pair", format!("{:032x}", state.pair.id));
            (vec![label("group", group.0), label("role", state.role.name()), pair], Gauge(true))
        });
        page.family("mirror_role", "Always 1, for the role of each mirrored group", roles)?;
        let synced =
            self.mirrored.iter().filter(|(_, state)| state.role == Role::Secondary && state.synced_ms > 0);
        let synced =
            synced.map(|(group, state)| (vec![label("group", group.0)], Gauge(state.synced_ms as f64 / 1e3)));
        page.family("mirror_round_timestamp_seconds", "Time up to which a secondary has all writes", synced)?;
        let ages = self
            .oldest_txns
            .iter()
            .map(|(group, age)| (vec![label("group", group.0)], Gauge(age.as_secs_f64())));
        page.family(
            "oldest_txn_seconds",
            "Age of the oldest open transaction in a group that this node leads",
            ages,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_series_of_quick_moves_has_no_old_one() {
        let ages = MoveAges::default();
        for (running, oldest_s) in
            [(&[1][..], 0), (&[1, 2], 10), (&[1, 2], 20), (&[2, 3], 20), (&[4], 0), (&[], 0)]
        {
            assert_eq!(
                ages.update(running.iter().map(|epoch| (ShardId(7), Epoch(*epoch)))).as_secs(),
                oldest_s
            );
            tokio::time::advance(Duration::from_secs(10)).await;
        }
    }
}
