//! `group`: creates, removes and lists groups.

use client::Shardmaster;
use connections::context::Context;
use serde_json::json;

use super::change::{self, ChangeArgs, Goal};
use super::group_add;
use crate::admin::names::{self, NodeList};
use crate::failure::Failure;
use crate::output;

/// The commands of `group`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum GroupCommand {
    /// Create groups on the nodes that store the least, and give them their share of the shards
    #[command(
        after_help = "Examples:\n  kvctl group add --wait\n  kvctl group add --count 2 --dry-run\n\nA new group has as \
        many replicas as the others. The cluster can hold more data only if the group gets nodes of its own; \
        `kvctl status` says when nodes are free. Each call adds further groups, so after Ctrl-C, wait with \
        `kvctl migration watch`."
    )]
    Add {
        /// Number of groups
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=63))]
        count: u32,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Create a group on the given nodes and assign its share of the shards to it
    #[command(
        after_help = "Examples:\n  kvctl group join g3 n1 n2 n3 --wait\n  kvctl group join g3 n1 n2 n3 --dry-run"
    )]
    Join {
        /// The new group, such as g3
        #[arg(value_name = "G", value_parser = names::shard_group)]
        group: u32,
        /// Nodes that hold its replicas
        #[arg(required = true, value_name = "NODE", value_parser = names::node_id_list)]
        nodes: Vec<NodeList<u32>>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove a group after its shards have moved to other groups
    #[command(after_help = "Example:\n  kvctl group leave g3 --wait")]
    Leave {
        /// Group to remove
        #[arg(value_name = "G", value_parser = names::shard_group)]
        group: u32,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// List the groups with their state, nodes, leader, and current and desired number of shards
    #[command(after_help = "Example:\n  kvctl group list")]
    List,
}

pub(crate) async fn run(command: &GroupCommand, context: &Context) -> Result<(), Failure> {
    match command {
        GroupCommand::Add { count, change: args } => group_add::run(*count, args, context).await,
        GroupCommand::Join { group, nodes, change: args } => {
            let nodes = names::joined(nodes);
            let join = async |shardmaster: &Shardmaster| shardmaster.join(*group, &nodes, args.dry_run).await;
            change::make(&format!("adding group {group}"), join, &Goal::Joined(vec![*group]), args, context)
                .await
        }
        GroupCommand::Leave { group, change: args } => {
            let leave = async |shardmaster: &Shardmaster| shardmaster.leave(*group, args.dry_run).await;
            let what = format!("removing group {group}");
            change::make(&what, leave, &Goal::Left(*group), args, context).await
        }
        GroupCommand::List => list(context).await,
    }
}

async fn list(context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let map = client.shardmaster().query(0).await?;
    let routing = client.routing().await;
    let desired = |id: u32| map.desired.iter().filter(|group| **group == id).count();
    let actual = |id: u32| routing.owners.iter().filter(|group| group.0 == id).count();
    let leader = |id: u32| {
        let known = routing.groups.iter().find(|group| group.id.0 == id);
        known.and_then(|group| group.leader).map(|node| node.0)
    };
    if context.is_json() {
        let groups: Vec<_> = map
            .groups
            .iter()
            .map(|group| {
                json!({
                    "id": group.id,
                    "generation": group.generation,
                    "state": group.state,
                    "nodes": group.nodes,
                    "leader": leader(group.id),
                    "shards": actual(group.id),
                    "desired": desired(group.id),
                })
            })
            .collect();
        return output::object(json!({ "config": map.config, "groups": groups }));
    }
    let mut table = output::table(["group", "generation", "state", "nodes", "leader", "shards", "desired"]);
    for group in &map.groups {
        let nodes: Vec<String> = group.nodes.iter().map(|node| format!("n{node}")).collect();
        table.add_row([
            group.id.to_string(),
            group.generation.to_string(),
            group.state.clone(),
            nodes.join(" "),
            leader(group.id).map_or_else(|| "unknown".to_owned(), |node| format!("n{node}")),
            actual(group.id).to_string(),
            desired(group.id).to_string(),
        ]);
    }
    output::line(table.to_string())
}
