//! `group add`: chooses ids and nodes for new groups, and creates them.

use client::{ErrorKind, Outcome, Shardmaster};
use connections::context::Context;
use connections::nodes;
use connections::tally::Work;
use paxos::ids::{GroupId, NodeId};
use serde_json::json;
use shardmaster::limits::Limits;
use shardmaster::placement::Cluster;
use wire::v1::ChangeResponse;

use super::change::{self, ChangeArgs, Goal};
use crate::admin::placement;
use crate::deadline::Deadline;
use crate::failure::{Exit, Failure};
use crate::output;

/// The id of a group that no command adds, for dry runs.
const UNUSED_ID: u32 = u32::MAX;

/// A group that the command adds.
struct NewGroup {
    id: u32,
    nodes: Vec<u32>,
    /// Whether one of its nodes has another data group.
    shares_nodes: bool,
}

pub(super) async fn run(count: u32, args: &ChangeArgs, context: &Context) -> Result<(), Failure> {
    let deadline = args.deadline(context);
    let shardmaster = deadline.retry(async || context.client().await).await?.shardmaster();
    let cluster = deadline.retry(async || survey(&shardmaster, context).await).await?;
    let spare = cluster.spare_groups();
    let mut groups = Vec::new();
    let created =
        create_all(plan(cluster, count)?, &mut groups, args, &deadline, &shardmaster, context).await;
    if !context.is_json() {
        output::data(announcement(&groups, spare).as_bytes())?;
    }
    let has_begun = !groups.is_empty() && !args.dry_run;
    let config = created.map_err(|failure| if has_begun { failure.partly() } else { failure })?;
    if args.wait {
        context.tally.begin(Work::Waiting);
        let ids = groups.iter().map(|group| group.id).collect();
        let all = ChangeResponse { config, already: true, changes: Vec::new() };
        change::wait(&all, &Goal::Joined(ids), &deadline, &shardmaster).await?;
    }
    if context.is_json() {
        let groups: Vec<_> =
            groups.iter().map(|group| json!({ "id": group.id, "nodes": group.nodes })).collect();
        let config = (!args.dry_run).then_some(config);
        return output::object(
            json!({ "config": config, "dry_run": args.dry_run, "waited": args.wait, "groups": groups }),
        );
    }
    output::line(if args.dry_run {
        "nothing was changed"
    } else if args.wait {
        "done"
    } else {
        "the shards will move in the background (`kvctl migration watch`)"
    })
}

async fn survey(shardmaster: &Shardmaster, context: &Context) -> Result<Cluster, Failure> {
    let members = shardmaster.members().await?;
    let registered = shardmaster.nodes().await?.nodes;
    let (all, _) = nodes::discover_all(context).await?;
    let statuses = nodes::statuses(&all, &nodes::reach(context)).await;
    let is_registered = |id: u32| registered.iter().any(|entry| entry.node == id);
    let is_drained = |id: u32| registered.iter().any(|entry| entry.node == id && entry.drained);
    let usable = statuses.iter().flatten().filter(|status| is_registered(status.node));
    let mut cluster = placement::cluster(usable, is_drained, &members);
    // A removed node is listed until its groups have let it go. Only the answer to a join shows that it is removed.
    let is_wanted = |node: &u32| members.groups.iter().any(|group| group.desired.contains(node));
    for node in registered.iter().map(|entry| entry.node).filter(|node| !is_wanted(node)) {
        let trial = shardmaster.join(UNUSED_ID, &[node], true).await;
        if trial.is_err_and(|error| error.kind == ErrorKind::Precondition) {
            cluster.nodes.remove(&NodeId(node));
        }
    }
    Ok(cluster)
}

fn next_id(cluster: &Cluster) -> u32 {
    cluster.groups.iter().map(|group| group.id.0).max().unwrap_or(0).saturating_add(1)
}

fn plan(mut cluster: Cluster, count: u32) -> Result<Vec<NewGroup>, Failure> {
    // One of the groups is the shardmaster's.
    let present = cluster.groups.len().saturating_sub(1) as u64;
    let max = Limits::default().groups_max;
    if present + u64::from(count) > max {
        let message = format!("the cluster has {present} groups, and may have at most {max}");
        return Err(Failure::new(Exit::Precondition, "PRECONDITION", message));
    }
    let mut groups = Vec::new();
    for _ in 0..count {
        let id = next_id(&cluster);
        let before = cluster.clone();
        let nodes = cluster.add_group(GroupId(id)).map_err(|needed| {
            let message = format!("a new group needs {needed} nodes that are healthy and aren't drained");
            Failure::new(Exit::Precondition, "PRECONDITION", message).hint("`kvctl status` shows the nodes")
        })?;
        let shares_nodes = nodes.iter().any(|node| before.stores_data(*node));
        groups.push(NewGroup { id, nodes: nodes.into_iter().map(|node| node.0).collect(), shares_nodes });
    }
    Ok(groups)
}

/// Lists the new groups. `spare` is the number of new groups that can have nodes of their own.
fn announcement(groups: &[NewGroup], spare: usize) -> String {
    let line = |group: &NewGroup| {
        let nodes: Vec<String> = group.nodes.iter().map(|node| format!("n{node}")).collect();
        let note = if group.shares_nodes { " (shared with other groups)" } else { "" };
        format!("group {}: {}{note}\n", group.id, nodes.join(" "))
    };
    let mut text: String = groups.iter().map(line).collect();
    if (1..groups.len()).contains(&spare) {
        text +=
            &format!("some groups will share nodes, which then fill first; `--count {spare}` avoids that\n");
    }
    text
}

/// Creates the planned groups, and adds them to `created`. Returns the number of the last shard map.
///
/// If another command takes an id first, the remaining groups are planned again. The maximum number of groups ends that.
async fn create_all(
    mut planned: Vec<NewGroup>,
    created: &mut Vec<NewGroup>,
    args: &ChangeArgs,
    deadline: &Deadline,
    shardmaster: &Shardmaster,
    context: &Context,
) -> Result<u64, Failure> {
    let mut config = 0;
    while let Some(group) = planned.first() {
        let id = group.id;
        match join(group, args.dry_run, deadline, shardmaster).await {
            Ok(joined) => config = joined.config,
            Err(failure) if failure.exit() == Exit::Precondition => {
                let cluster = deadline.retry(async || survey(shardmaster, context).await).await?;
                if next_id(&cluster) <= id {
                    return Err(failure);
                }
                planned = plan(cluster, planned.len() as u32)?;
                continue;
            }
            Err(failure) => return Err(failure),
        }
        created.push(planned.remove(0));
        if !args.dry_run {
            // The cluster may move the group like its first groups.
            let unpinned = deadline.retry(async || Ok(shardmaster.pin(id, false).await?)).await;
            let hint = format!("group {id} exists; `kvctl member unpin --group {id}` completes it");
            unpinned.map_err(|failure| failure.hint(hint))?;
        }
    }
    Ok(config)
}

/// Joins a group. Fails if another command has created it.
async fn join(
    group: &NewGroup,
    dry_run: bool,
    deadline: &Deadline,
    shardmaster: &Shardmaster,
) -> Result<ChangeResponse, Failure> {
    let mut may_have_run = false;
    let attempt = async || {
        if dry_run || may_have_run {
            return Ok(shardmaster.join(group.id, &group.nodes, dry_run).await?);
        }
        let joined = shardmaster.join_new(group.id, &group.nodes).await;
        may_have_run = joined.as_ref().is_err_and(|error| error.outcome != Outcome::NotExecuted);
        Ok(joined?)
    };
    deadline.retry(attempt).await
}
