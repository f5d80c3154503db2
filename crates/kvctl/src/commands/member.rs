//! `member`: changes the members of a group, and transfers its leadership.

use std::time::{Duration, Instant};

use client::Authorized;
use connections::context::Context;
use connections::nodes::{self, Node, call_node, leader_of, statuses};
use connections::states::is_healthy;
use serde_json::json;
use wire::v1::admin_client::AdminClient;
use wire::v1::{Code, StatusResponse, TransferLeaderRequest};

use crate::admin::members::{self, Change, MembersArgs};
use crate::admin::names::{self, NodeList, NodeName, group_name};
use crate::failure::{Exit, Failure};
use crate::output;

/// Interval between checks whether the transfer is done.
const POLL: Duration = Duration::from_millis(20);
/// Time after which a transfer is requested again. A leader gives up a transfer after half a second, for
/// instance because the target has just started and can't lead yet.
const ORDER_AGAIN: Duration = Duration::from_millis(600);

/// The commands of `member`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum MemberCommand {
    /// List the members of all groups, and the progress of changes
    #[command(
        after_help = "Example:\n  kvctl member list\n\nA standby copies the data and gets all writes, but \
        doesn't vote yet."
    )]
    List,
    /// Add members to a group
    #[command(after_help = "Examples:\n  kvctl member add --group g1 n4 n5 --wait\n  \
        kvctl member add --group shardmaster n4 --dry-run\n\nThe cluster makes the change \
        by itself: Ctrl-C ends only the wait, and you can repeat the command at any time.")]
    Add {
        /// Group to add members to
        #[arg(long, value_name = "G", value_parser = names::group)]
        group: u32,
        /// Nodes to add
        #[arg(required = true, value_name = "NODE", value_parser = names::node_id_list)]
        nodes: Vec<NodeList<u32>>,
        #[command(flatten)]
        args: MembersArgs,
    },
    /// Remove members from a group
    #[command(after_help = "Example:\n  kvctl member remove --group g1 n5 --wait")]
    Remove {
        /// Group to remove members from
        #[arg(long, value_name = "G", value_parser = names::group)]
        group: u32,
        /// Nodes to remove
        #[arg(required = true, value_name = "NODE", value_parser = names::node_id_list)]
        nodes: Vec<NodeList<u32>>,
        #[command(flatten)]
        args: MembersArgs,
    },
    /// Replace a member of a group with another node
    #[command(after_help = "Example:\n  kvctl member replace --group g1 n3 --with n4 --wait\n\n\
        `kvctl node replace` does this for all groups.")]
    Replace {
        /// Group whose member is replaced
        #[arg(long, value_name = "G", value_parser = names::group)]
        group: u32,
        /// Member that leaves the group
        #[arg(value_name = "OLD", value_parser = names::node_id)]
        old: u32,
        /// Node that takes its place
        #[arg(long = "with", value_name = "NEW", value_parser = names::node_id)]
        new: u32,
        #[command(flatten)]
        args: MembersArgs,
    },
    /// Exclude a group from automatic replica placement
    #[command(
        after_help = "Example:\n  kvctl member pin --group g1\n\n`group join` and `member add`, `remove` and \
        `replace` pin a group, too. A member that is lost is still replaced."
    )]
    Pin {
        /// Group that keeps its members
        #[arg(long, value_name = "G", value_parser = names::group)]
        group: u32,
    },
    /// Let the cluster choose the members of a group
    #[command(after_help = "Example:\n  kvctl member unpin --group g1")]
    Unpin {
        /// Group whose replicas may move
        #[arg(long, value_name = "G", value_parser = names::group)]
        group: u32,
    },
    /// Transfer the leadership of a group to another node, without interrupting the service
    #[command(after_help = "Examples:\n  kvctl member transfer-leader --group g1\n  \
        kvctl member transfer-leader --group g1 --to n2\n\nThe new leader stays for an hour, unless its node \
        stops or is drained. After that, the cluster may transfer the leadership again, to spread its leaders.")]
    TransferLeader {
        /// Group that gets a new leader
        #[arg(long, value_name = "G", value_parser = names::group)]
        group: u32,
        /// Node that becomes the leader [default: the follower with the most complete log]
        #[arg(long, value_name = "N", value_parser = names::node)]
        to: Option<NodeName>,
    },
}

pub(crate) async fn run(command: &MemberCommand, context: &Context) -> Result<(), Failure> {
    let (change, args) = match command {
        MemberCommand::List => return members::list(context).await,
        MemberCommand::Pin { group } => return members::pin(*group, true, context).await,
        MemberCommand::Unpin { group } => return members::pin(*group, false, context).await,
        MemberCommand::TransferLeader { group, to } => {
            let to = names::resolve(to.as_slice(), Some(*group), context).await?.pop();
            return transfer_leader(*group, to, context).await;
        }
        MemberCommand::Add { group, nodes, args } => {
            (Change::Group { group: *group, add: names::joined(nodes), remove: Vec::new() }, args)
        }
        MemberCommand::Remove { group, nodes, args } => {
            (Change::Group { group: *group, add: Vec::new(), remove: names::joined(nodes) }, args)
        }
        MemberCommand::Replace { group, old, new, args } => {
            (Change::Group { group: *group, add: vec![*new], remove: vec![*old] }, args)
        }
    };
    members::change(&change, args, context).await
}

async fn transfer_leader(group: u32, to: Option<u32>, context: &Context) -> Result<(), Failure> {
    let end = Instant::now() + context.settings.timeout;
    let reach = nodes::reach(context);
    let all = nodes::discover(context).await?;
    if let Some(to) = to {
        let registered = nodes::registered(&all, &reach).await.unwrap_or_default();
        if registered.iter().any(|node| node.node == to && node.drained) {
            let message = format!("n{to} is drained, and would hand over the leadership again");
            return Err(Failure::new(Exit::Precondition, "PRECONDITION", message)
                .hint(format!("`kvctl node resume n{to}` lets it lead groups")));
        }
    }
    let mut first = None;
    let mut order: Option<Instant> = None;
    let mut refusal = None;
    loop {
        let answers = statuses(&all, &reach).await;
        let leader = leader_of(group, &answers);
        let from = match (first, leader) {
            (Some(from), _) => from,
            (None, Some(leader)) => *first.insert(leader),
            (None, None) => {
                check_group(group, &all, &answers)?;
                if Instant::now() >= end {
                    return Err(no_leader(group, &answers));
                }
                // The group may be electing one.
                tokio::time::sleep(POLL).await;
                continue;
            }
        };
        // The answers are in the order of the nodes.
        let at = answers.iter().position(|answer| answer.as_ref().is_ok_and(|it| Some(it.node) == leader));
        let request = TransferLeaderRequest { group, to: to.unwrap_or(0) };
        let ask = |mut node: AdminClient<Authorized>| async move { node.transfer_leader(request).await };
        if let Some(leader) = leader.filter(|leader| to.map_or(*leader != from, |to| *leader == to)) {
            if let Some(at) = at.filter(|_| leader == from) {
                // The group then stays there.
                let _refused = call_node(all[at].clone(), reach.clone(), ask).await;
            }
            return done(context, group, from, leader);
        }
        if Instant::now() >= end {
            let why = refusal.unwrap_or_else(|| obstacle(group, to, leader, &answers));
            let message = match leader {
                Some(leader) => format!("n{leader} still leads group {group}: {why}"),
                None => format!("group {group} has no leader now: {why}"),
            };
            return Err(Failure::new(Exit::Unknown, "TIMEOUT", message).unknown());
        }
        if let Some(at) = at.filter(|_| order.is_none_or(|order| order.elapsed() >= ORDER_AGAIN)) {
            order = Some(Instant::now());
            refusal = match call_node(all[at].clone(), reach.clone(), ask).await {
                Ok(answer) if answer.started => None,
                // A leader that has given up a transfer prepares again, and leads a moment later.
                Ok(answer) if answer.code() == Code::NotLeader => Some(answer.message),
                Ok(answer) if leader_of(group, &statuses(&all, &reach).await) == leader => {
                    return Err(Failure::new(Exit::Failed, "NOT_STARTED", answer.message));
                }
                // Another node has become the leader.
                Ok(answer) => Some(answer.message),
                Err(failure) if failure.exit() == Exit::Unavailable => Some(failure.message().to_owned()),
                Err(failure) => return Err(failure),
            };
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Fails if it is pointless to wait for a leader, because no node answers or the group doesn't exist.
fn check_group(group: u32, all: &[Node], answers: &[Result<StatusResponse, Failure>]) -> Result<(), Failure> {
    if answers.iter().all(Result::is_err) {
        return Err(nodes::nobody(all, nodes::reason(answers)));
    }
    let groups: Vec<u32> = answers.iter().flatten().flat_map(|it| &it.replicas).map(|it| it.group).collect();
    // During the first start of a cluster, no node has replicas yet.
    if answers.iter().all(Result::is_ok) && !groups.is_empty() && !groups.contains(&group) {
        return Err(Failure::new(Exit::Unavailable, "NO_GROUP", format!("there is no group {group}")));
    }
    Ok(())
}

fn no_leader(group: u32, answers: &[Result<StatusResponse, Failure>]) -> Failure {
    let reached = answers.iter().flatten().count();
    let message = format!("group {group} has no leader ({reached} of {} nodes reachable)", answers.len());
    Failure::new(Exit::Unavailable, "NO_LEADER", message)
}

/// Explains why the target node doesn't lead the group, as far as the nodes report it.
fn obstacle(
    group: u32,
    to: Option<u32>,
    leader: Option<u32>,
    answers: &[Result<StatusResponse, Failure>],
) -> String {
    let Some(to) = to else { return "no other node took over; `kvctl status` shows their state".to_owned() };
    let find = |node: u32| answers.iter().flatten().find(|status| status.node == node);
    let chosen_end = |node: u32| {
        let replica = find(node)?.replicas.iter().find(|replica| replica.group == group)?;
        Some(replica.chosen_end)
    };
    match (find(to), chosen_end(to), leader.and_then(chosen_end)) {
        (None, _, _) => format!("n{to} doesn't answer"),
        (Some(status), _, _) if !is_healthy(status) => {
            format!("n{to} is unhealthy: {}", status.condition)
        }
        (Some(_), None, _) => format!("n{to} has no replica of this group"),
        (Some(_), Some(has), Some(all)) if has < all => {
            format!("n{to} is still catching up, at slot {has} of {all}")
        }
        (Some(_), Some(_), _) => {
            format!(
                "n{to} didn't take over; a node that was just started can't lead for a moment, so try again"
            )
        }
    }
}

fn done(context: &Context, group: u32, from: u32, leader: u32) -> Result<(), Failure> {
    if context.is_json() {
        return output::object(json!({ "group": group, "from": from, "leader": leader }));
    }
    if from == leader {
        return output::line(format!("{}: n{leader} is already the leader", group_name(group)));
    }
    output::line(format!("{}: the leader changed from n{from} to n{leader}", group_name(group)))
}

#[cfg(test)]
mod tests {
    use wire::v1::ReplicaStatus;

    use super::*;

    #[test]
    fn a_transfer_that_fails_says_why() {
        let says = |node, condition: &str, chosen_end| {
            let replica = ReplicaStatus { group: 1, chosen_end, ..ReplicaStatus::default() };
            let condition = condition.to_owned();
            Ok(StatusResponse { node, condition, replicas: vec![replica], ..StatusResponse::default() })
        };
        let answers = [says(1, "ok", 9), says(2, "ok", 5), says(3, "the disk is full", 9)];
        let why = |group, to| obstacle(group, to, Some(1), &answers);
        assert_eq!(why(1, Some(2)), "n2 is still catching up, at slot 5 of 9");
        assert_eq!(why(1, Some(3)), "n3 is unhealthy: the disk is full");
        assert_eq!(why(1, Some(4)), "n4 doesn't answer");
        assert_eq!(why(2, Some(2)), "n2 has no replica of this group");
        assert!(obstacle(1, Some(2), None, &answers).contains("try again"));
        assert!(why(1, None).contains("kvctl status"));
    }
}
