//! `node`: lists the nodes, drains them for maintenance, and replaces or removes them.

use std::collections::BTreeSet;
use std::time::Duration;

use connections::context::Context;
use connections::nodes::{self, Node, leader_of};
use connections::states::role_of;
use connections::tally::Work;
use paxos::ids::{GroupId, NodeId};
use serde_json::{Value as Json, json};
use shardmaster::group::GroupState;
use shardmaster::leaders::{GroupLeadership, LeaderTransfer, plan_all};
use views::states::Role;
use wire::v1::{ReplicaStatus, StatusResponse};

use crate::admin::members::{self, Change, MembersArgs};
use crate::admin::names::{self, NodeList, NodeName, group_name};
use crate::admin::releases;
use crate::deadline::Deadline;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::settings::duration;

const POLL: Duration = Duration::from_millis(250);
/// Maximum number of slots that a replica may lag and still take over. The nodes use the same value.
const LAG_SLOTS: u64 = 2_000;

/// The commands of `node`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum NodeCommand {
    /// List the nodes with their state, their replicas and the groups that they lead
    #[command(after_help = "Example:\n  kvctl node list")]
    List,
    /// Move all leaders off a node before maintenance, and keep them off
    #[command(after_help = "Examples:\n  kvctl node drain n3 --wait\n  kvctl node drain n3 --dry-run\n\n\
        The node keeps its replicas and still votes. It stays drained after a restart, until `kvctl node resume`. \
        Ctrl-C ends only the wait. You can repeat the command at any time.")]
    Drain {
        /// Node to drain, such as n3; `leader` is the leader of the first group with shards
        #[arg(value_name = "N", value_parser = names::node)]
        node: NodeName,
        /// Wait until the node leads no group and every group keeps a majority without it
        #[arg(long, conflicts_with = "dry_run")]
        wait: bool,
        #[command(flatten)]
        args: DrainArgs,
    },
    /// Replace a node with another in all groups, for instance because its disk is lost
    #[command(
        after_help = "Examples:\n  kvctl node replace n3 --with n4 --wait\n  kvctl node replace n3 --with n4 \
        --dry-run\n\nStart the new node first, with a new id and `joins = true`. The old node may be up or down. Its \
        id can't be used again. The cluster makes the change by itself: Ctrl-C ends only the wait, and you can repeat \
        the command at any time."
    )]
    Replace {
        /// Node to remove permanently
        #[arg(value_name = "OLD", value_parser = names::node_id)]
        old: u32,
        /// Node that takes its place
        #[arg(long = "with", value_name = "NEW", value_parser = names::node_id)]
        new: u32,
        #[command(flatten)]
        args: MembersArgs,
    },
    /// Move the replicas of nodes to other nodes, and remove them permanently
    #[command(
        after_help = "Examples:\n  kvctl node remove n5 --wait\n  kvctl node remove n4 n5 n6 --dry-run\n\nEach group \
        keeps its number of members. Name all nodes in one command, so that each replica is copied only once. A node \
        may be up or down. Its id can't be used again. The cluster makes the change by itself: Ctrl-C ends only the \
        wait, and you can repeat the command at any time."
    )]
    Remove {
        /// Nodes to remove permanently
        #[arg(required = true, value_name = "N", value_parser = names::node_id_list)]
        nodes: Vec<NodeList<u32>>,
        #[command(flatten)]
        args: MembersArgs,
    },
    /// Let a drained node lead groups again
    #[command(
        after_help = "Example:\n  kvctl node resume n3\n\nThe cluster starts to rebalance its leaders \
        after about ten seconds."
    )]
    Resume {
        /// Node to resume
        #[arg(value_name = "N", value_parser = names::node)]
        node: NodeName,
        /// Wait until the node leads its share of the groups
        #[arg(long, conflicts_with = "dry_run")]
        wait: bool,
        #[command(flatten)]
        args: DrainArgs,
    },
}

/// Flags of `drain` and `resume`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct DrainArgs {
    /// Maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration, requires = "wait")]
    wait_timeout: Duration,
    /// Show which leaders would change, without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(command: &NodeCommand, context: &Context) -> Result<(), Failure> {
    match command {
        NodeCommand::List => Leaders::take(context).await?.list(context),
        NodeCommand::Drain { node, wait, args } => change(*node, true, *wait, args, context).await,
        NodeCommand::Replace { old, new, args } => {
            members::change(&Change::Node { old: *old, new: *new }, args, context).await
        }
        NodeCommand::Remove { nodes, args } => {
            members::change(&Change::Removal { nodes: names::joined(nodes) }, args, context).await
        }
        NodeCommand::Resume { node, wait, args } => change(*node, false, *wait, args, context).await,
    }
}

async fn change(
    node: NodeName,
    drained: bool,
    wait: bool,
    args: &DrainArgs,
    context: &Context,
) -> Result<(), Failure> {
    let deadline = Deadline::after(wait.then_some(args.wait_timeout), context.settings.output);
    let node = deadline.retry(async || names::resolve_one(node, None, context).await).await?;
    let shardmaster = deadline.retry(async || context.client().await).await?.shardmaster();
    let request =
        async |dry_run| deadline.retry(async || Ok(shardmaster.drain(node, drained, dry_run).await?)).await;
    // This fails if the node is unknown, before anything is announced.
    request(true).await?;
    let before = deadline.retry(async || Leaders::take(context).await).await?;
    let already = before.drained.contains(&NodeId(node)) == drained;
    let transfers = before.transfers(node, drained);
    let risks = if drained { before.risks(node) } else { Vec::new() };
    if !context.is_json() {
        output::data(announcement(&transfers, &risks).as_bytes())?;
    }
    if !args.dry_run {
        request(false).await?;
    }
    if wait {
        context.tally.begin(Work::Waiting);
        await_change(node, drained, &deadline, context).await?;
    }
    if context.is_json() {
        return output::object(json!({
            "node": node,
            "drained": drained,
            "already": already,
            "dry_run": args.dry_run,
            "waited": wait,
            "transfers": transfers.iter().map(transfer_json).collect::<Vec<_>>(),
            "risks": risks.iter().map(Obstacle::json).collect::<Vec<_>>(),
        }));
    }
    let already = if already { " already" } else { "" };
    output::line(match (args.dry_run, drained, wait) {
        (true, _, _) => "nothing was changed".to_owned(),
        (false, true, true) => format!("n{node} leads no group and can be stopped"),
        (false, true, false) => format!("n{node} is{already} drained"),
        (false, false, _) => format!("n{node} can{already} lead groups"),
    })
}

/// Describes what follows from a change, one sentence per line.
fn announcement(transfers: &[LeaderTransfer], risks: &[Obstacle]) -> String {
    let transfers = transfers.iter().map(|LeaderTransfer { group, from, to }| {
        format!("{}: {to} will lead instead of {from}\n", group_name(group.0))
    });
    let text: String = transfers.chain(risks.iter().map(|risk| format!("{}\n", risk.text))).collect();
    if text.is_empty() { "no leader will change\n".to_owned() } else { text }
}

fn transfer_json(transfer: &LeaderTransfer) -> Json {
    json!({ "group": transfer.group.0, "from": transfer.from.0, "to": transfer.to.0 })
}

/// Waits until a node has given away all leaderships, or has got its share.
async fn await_change(
    node: u32,
    drained: bool,
    deadline: &Deadline,
    context: &Context,
) -> Result<(), Failure> {
    let bar = output::spinner();
    loop {
        let now = deadline.retry(async || Leaders::take(context).await).await.map_err(Failure::executed)?;
        let mut obstacles = if drained { now.before_stop(node) } else { now.before_share(node) };
        if obstacles.iter().any(|obstacle| now.leadership(obstacle.group).is_none()) {
            let joining = joining_groups(context).await.unwrap_or_default();
            obstacles.retain(|it| now.leadership(it.group).is_some() || !joining.contains(&it.group));
        }
        let Some(first) = obstacles.first() else {
            bar.finish_and_clear();
            return Ok(());
        };
        bar.set_message(first.text.clone());
        let is_hopeless = obstacles.iter().all(|obstacle| obstacle.is_permanent);
        if is_hopeless || deadline.has_passed() {
            bar.finish_and_clear();
            let texts: Vec<&str> = obstacles.iter().map(|obstacle| obstacle.text.as_str()).collect();
            let what = if drained {
                "drained, but isn't safe to stop"
            } else {
                "resumed, but doesn't lead its share of the groups yet"
            };
            let message = format!("n{node} is {what}: {}", texts.join("; "));
            return Err(if is_hopeless {
                Failure::new(Exit::Precondition, "PRECONDITION", message)
            } else {
                Failure::new(Exit::Failed, "TIMEOUT", message).executed()
            });
        }
        tokio::time::sleep(POLL).await;
    }
}

/// The groups that are joining. They have no shards, so nobody needs to wait for their leaders.
async fn joining_groups(context: &Context) -> Result<BTreeSet<u32>, Failure> {
    let groups = context.client().await?.shardmaster().query(0).await?.groups;
    Ok(groups
        .iter()
        .filter(|group| group.state == GroupState::Joining.word())
        .map(|group| group.id)
        .collect())
}

/// A group for which a command waits, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Obstacle {
    group: u32,
    text: String,
    /// Whether waiting doesn't help, because the group has too few replicas.
    is_permanent: bool,
}

impl Obstacle {
    fn json(&self) -> Json {
        json!({ "group": self.group, "reason": self.text })
    }
}

/// The leaders of all groups, as the nodes report them.
struct Leaders {
    nodes: Vec<Node>,
    /// In the same order as `nodes`.
    answers: Vec<Result<StatusResponse, Failure>>,
    drained: BTreeSet<NodeId>,
}

impl Leaders {
    async fn take(context: &Context) -> Result<Leaders, Failure> {
        let (all, registered) = nodes::discover_all(context).await?;
        let answers = nodes::statuses(&all, &nodes::reach(context)).await;
        if answers.iter().all(Result::is_err) {
            return Err(nodes::nobody(&all, nodes::reason(&answers)));
        }
        let drained = registered.iter().filter(|entry| entry.drained).map(|entry| NodeId(entry.node));
        Ok(Leaders { nodes: all, answers, drained: drained.collect() })
    }

    /// The groups of all nodes that answer.
    fn ids(&self) -> BTreeSet<u32> {
        let replicas = self.answers.iter().flatten().flat_map(|status| &status.replicas);
        replicas.map(|replica| replica.group).collect()
    }

    /// The replicas of a group, with their nodes.
    fn replicas(&self, group: u32) -> Vec<(u32, &ReplicaStatus)> {
        let replicas = self
            .answers
            .iter()
            .flatten()
            .flat_map(|status| status.replicas.iter().map(|replica| (status.node, replica)));
        replicas.filter(|(_, replica)| replica.group == group).collect()
    }

    /// The leader of a group, and the members that can take over. `None` if the group has no leader.
    fn leadership(&self, group: u32) -> Option<GroupLeadership> {
        let leader = leader_of(group, &self.answers)?;
        let replicas = self.replicas(group);
        let (_, leading) = replicas.iter().find(|(node, _)| *node == leader)?;
        let can_lead = |replica: &ReplicaStatus| {
            let lag = leading.applied_end.saturating_sub(replica.applied_end);
            let is_current = lag <= LAG_SLOTS && replica.catch_up.is_none();
            role_of(replica) == Role::Follower && replica.leader == leader && is_current
        };
        let successors = replicas.iter().filter(|(_, replica)| can_lead(replica));
        Some(GroupLeadership {
            group: GroupId(group),
            leader: NodeId(leader),
            successors: successors.map(|(node, _)| NodeId(*node)).collect(),
            stays: false,
        })
    }

    /// The transfers from or to a node that follow if it is drained or resumed now.
    fn transfers(&self, node: u32, drained: bool) -> Vec<LeaderTransfer> {
        let node = NodeId(node);
        let mut all_drained = self.drained.clone();
        if drained {
            all_drained.insert(node);
        } else {
            all_drained.remove(&node);
        }
        let groups = self.ids().into_iter().filter_map(|group| self.leadership(group)).collect();
        let mut transfers = plan_all(groups, &all_drained, !drained);
        transfers.retain(|transfer| node == if drained { transfer.from } else { transfer.to });
        transfers
    }

    /// The groups that would lose their majority without a node.
    fn risks(&self, node: u32) -> Vec<Obstacle> {
        self.ids().into_iter().filter_map(|group| self.risk(node, group)).collect()
    }

    fn risk(&self, node: u32, group: u32) -> Option<Obstacle> {
        let replicas = self.replicas(group);
        let name = group_name(group);
        let Some(leadership) = self.leadership(group) else {
            let is_member = replicas.iter().any(|(_, replica)| replica.voters.contains(&node));
            let obstacle = Obstacle { group, text: format!("{name} has no leader"), is_permanent: false };
            return is_member.then_some(obstacle);
        };
        let leader = leadership.leader.0;
        let voters = &replicas.iter().find(|(node, _)| *node == leader)?.1.voters;
        let majority = voters.len() / 2 + 1;
        let others: Vec<u32> = voters.iter().copied().filter(|voter| *voter != node).collect();
        let is_able = |voter: &u32| *voter == leader || leadership.successors.contains(&NodeId(*voter));
        let (able, missing): (Vec<u32>, Vec<u32>) = others.iter().partition(|voter| is_able(voter));
        if others.len() == voters.len() || able.len() >= majority {
            return None;
        }
        let is_permanent = others.len() < majority;
        let why = if is_permanent {
            format!("it has {}", output::plural(voters.len() as u64, "replica"))
        } else {
            format!("down or behind: {}", node_names(&missing))
        };
        let text = format!("{name} would lose its majority without n{node} ({why})");
        Some(Obstacle { group, text, is_permanent })
    }

    /// The reasons why a drained node shouldn't be stopped yet.
    fn before_stop(&self, node: u32) -> Vec<Obstacle> {
        let mut obstacles = self.risks(node);
        for group in self.ids() {
            let Some(leadership) = self.leadership(group).filter(|it| it.leader.0 == node) else { continue };
            let can_go = !leadership.successors.is_subset(&self.drained);
            if can_go || !obstacles.iter().any(|obstacle| obstacle.group == group) {
                let text = format!("{}: n{node} still leads", group_name(group));
                obstacles.push(Obstacle { group, text, is_permanent: false });
            }
        }
        obstacles
    }

    /// The leaderships that a resumed node hasn't got yet.
    fn before_share(&self, node: u32) -> Vec<Obstacle> {
        let obstacle = |LeaderTransfer { group, from, to: _ }| {
            let text = format!("{}: {from} still leads", group_name(group.0));
            Obstacle { group: group.0, text, is_permanent: false }
        };
        self.transfers(node, false).into_iter().map(obstacle).collect()
    }

    fn list(&self, context: &Context) -> Result<(), Failure> {
        let of = |status: &StatusResponse, leads: bool| -> Vec<u32> {
            let groups = status.replicas.iter().map(|replica| replica.group);
            groups.filter(|group| !leads || leader_of(*group, &self.answers) == Some(status.node)).collect()
        };
        let is_drained = |node: &Node| node.id.is_some_and(|id| self.drained.contains(&NodeId(id)));
        let zone = |answer: &Result<StatusResponse, Failure>| {
            answer.as_ref().ok().map(|status| status.zone.clone()).filter(|zone| !zone.is_empty())
        };
        let all = || self.nodes.iter().zip(&self.answers);
        if context.is_json() {
            let node = |(node, answer): (&Node, &Result<StatusResponse, Failure>)| {
                json!({
                    "id": node.id,
                    "address": node.address,
                    "up": answer.is_ok(),
                    "drained": is_drained(node),
                    "zone": zone(answer),
                    "version": answer.as_ref().ok().map(|status| &status.version),
                    "replicas": answer.as_ref().ok().map(|status| of(status, false)),
                    "leads": answer.as_ref().ok().map(|status| of(status, true)),
                })
            };
            return output::object(json!({ "nodes": all().map(node).collect::<Vec<_>>() }));
        }
        let mut table = output::table(["node", "address", "state", "replicas", "leads", "release"]);
        for (node, answer) in all() {
            let state = match (answer, is_drained(node)) {
                (Ok(_), false) => "up",
                (Ok(_), true) => "drained",
                (Err(_), false) => "down",
                (Err(_), true) => "drained, down",
            };
            let groups = |leads| answer.as_ref().map_or_else(|_| String::new(), |it| listed(&of(it, leads)));
            let name = zone(answer).map_or_else(|| node.name(), |zone| format!("{} ({zone})", node.name()));
            let release = answer.as_ref().map_or_else(|_| String::new(), releases::of);
            table.add_row([
                name,
                node.address.clone(),
                state.to_owned(),
                groups(false),
                groups(true),
                release,
            ]);
        }
        output::line(table.to_string())
    }
}

/// Formats the names of groups.
fn listed(groups: &[u32]) -> String {
    let groups: Vec<String> = groups.iter().copied().map(names::group_word).collect();
    if groups.is_empty() { "none".to_owned() } else { groups.join(" ") }
}

/// Formats the names of nodes.
fn node_names(nodes: &[u32]) -> String {
    nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes 1 to 3 with their replicas, each as the group, its leader and its number of voters.
    fn leaders(groups: &[(u32, u32, u32)], down: &[u32]) -> Leaders {
        let replica = |node: u32, (group, leader, voters): (u32, u32, u32)| ReplicaStatus {
            group,
            leader,
            role: if node == leader { "leader" } else { "follower" }.to_owned(),
            voters: (1..=voters).collect(),
            ..ReplicaStatus::default()
        };
        let answer = |node| {
            if down.contains(&node) {
                return Err(Failure::new(Exit::Unavailable, "TIMEOUT", "no answer"));
            }
            let here = groups.iter().filter(|(_, _, voters)| node <= *voters);
            let replicas = here.map(|group| replica(node, *group)).collect();
            Ok(StatusResponse { node, replicas, ..StatusResponse::default() })
        };
        let nodes = (1..=3).map(|id| Node { id: Some(id), address: format!("h:{id}") }).collect();
        Leaders { nodes, answers: (1..=3).map(answer).collect(), drained: BTreeSet::new() }
    }

    fn texts(obstacles: &[Obstacle]) -> Vec<&str> {
        obstacles.iter().map(|obstacle| obstacle.text.as_str()).collect()
    }

    #[test]
    fn a_drain_lists_transfers_and_risks() {
        let all = leaders(&[(0, 1, 3), (1, 1, 3), (2, 2, 3), (3, 3, 3)], &[]);
        let transfers = all.transfers(1, true);
        assert_eq!(
            announcement(&transfers, &all.risks(1)),
            "group 1: n2 will lead instead of n1\nshardmaster: n3 will lead instead of n1\n"
        );
        assert_eq!(texts(&all.before_stop(1)), ["shardmaster: n1 still leads", "group 1: n1 still leads"]);
        assert!(all.before_stop(4).is_empty());

        let without_3 = leaders(&[(1, 1, 3)], &[3]);
        let risk = "group 1 would lose its majority without n2 (down or behind: n3)";
        assert_eq!(texts(&without_3.before_stop(2)), [risk]);
        assert!(without_3.before_stop(3).is_empty(), "the group runs without it");

        let mut fetching = leaders(&[(1, 1, 3)], &[]);
        fetching.answers[2].as_mut().unwrap().replicas[0].catch_up = Some(wire::v1::CatchUp::default());
        assert_eq!(texts(&fetching.before_stop(2)), [risk]);
    }

    #[test]
    fn drain_obstacles_are_permanent_or_temporary() {
        let pair = leaders(&[(1, 2, 2)], &[]);
        let risks = pair.before_stop(1);
        assert_eq!(texts(&risks), ["group 1 would lose its majority without n1 (it has 2 replicas)"]);
        assert!(risks[0].is_permanent);
        // The leadership can still go to the other node.
        assert!(pair.before_stop(2).iter().any(|obstacle| !obstacle.is_permanent));
        assert!(leaders(&[(1, 1, 1)], &[]).before_stop(1).iter().all(|obstacle| obstacle.is_permanent));
        assert_eq!(texts(&leaders(&[(1, 3, 3)], &[3]).risks(1)), ["group 1 has no leader"]);
    }

    #[test]
    fn a_resumed_node_gets_its_share() {
        let all = leaders(&[(1, 1, 3), (2, 1, 3), (3, 2, 3)], &[]);
        assert_eq!(texts(&all.before_share(3)), ["group 1: n1 still leads"]);
        assert!(all.before_share(2).is_empty());
    }
}
