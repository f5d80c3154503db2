//! Changes the members of groups, and waits until the groups have them. The cluster carries out a change by itself,
//! so a command can be interrupted and repeated at any time.

use std::time::{Duration, Instant};

use client::Shardmaster;
use connections::context::Context;
use connections::tally::Work;
use serde_json::json;
use wire::v1::{GroupMembers, MembersResponse};

use crate::admin::json::members_json;
use crate::admin::names::group_name;
use crate::deadline::Deadline;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::settings::duration;

const POLL: Duration = Duration::from_millis(200);
/// Time after which a command without a progress bar prints the reason why it still waits.
const EXPLAIN_AFTER: Duration = Duration::from_secs(5);

/// Flags of the commands that change members.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct MembersArgs {
    /// Wait until the groups have the new members, and a removed node is gone
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration, requires = "wait")]
    wait_timeout: Duration,
    /// Show which groups would change, without changing anything
    #[arg(long)]
    dry_run: bool,
}

/// A change of members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds and removes members of one group.
    Group { group: u32, add: Vec<u32>, remove: Vec<u32> },
    /// Replaces a node in all groups.
    Node { old: u32, new: u32 },
    /// Gives the replicas of these nodes to others.
    Removal { nodes: Vec<u32> },
}

impl Change {
    async fn request(
        &self,
        shardmaster: &Shardmaster,
        dry_run: bool,
    ) -> Result<MembersResponse, client::Error> {
        match self {
            Change::Group { group, add, remove } => {
                shardmaster.change_members(*group, add, remove, dry_run).await
            }
            Change::Node { old, new } => shardmaster.replace_node(*old, *new, dry_run).await,
            Change::Removal { nodes } => shardmaster.remove_nodes(nodes, dry_run).await,
        }
    }

    /// The nodes that leave the cluster.
    fn removed(&self) -> &[u32] {
        match self {
            Change::Group { .. } => &[],
            Change::Node { old, .. } => std::slice::from_ref(old),
            Change::Removal { nodes } => nodes,
        }
    }

    /// Says how a later change has undone this one.
    fn contradiction(&self, groups: &[GroupMembers]) -> Option<String> {
        // The removal of a node is permanent.
        let Change::Group { group, add, remove } = self else { return None };
        let Some(GroupMembers { desired, .. }) = groups.iter().find(|it| it.group == *group) else {
            return Some(format!("has removed {}", group_name(*group)));
        };
        let is_undone = add.iter().any(|node| !desired.contains(node) && !remove.contains(node))
            || remove.iter().any(|node| desired.contains(node) && !add.contains(node));
        is_undone.then(|| format!("gives {} the members {}", group_name(*group), names(desired)))
    }
}

/// Announces a change, makes it unless this is a dry run, and waits for it if requested.
pub(crate) async fn change(change: &Change, args: &MembersArgs, context: &Context) -> Result<(), Failure> {
    let deadline = Deadline::after(args.wait.then_some(args.wait_timeout), context.settings.output);
    let shardmaster = deadline.retry(async || context.client().await).await?.shardmaster();
    let request =
        async |dry_run| deadline.retry(async || Ok(change.request(&shardmaster, dry_run).await?)).await;
    // This fails if the change is impossible, before anything is announced.
    let mut planned = request(true).await?.groups;
    let mut already = planned.iter().all(|group| group.settled);
    if already && !change.removed().is_empty() {
        // A node without replicas still has to be removed.
        let nodes = deadline.retry(async || Ok(shardmaster.nodes().await?)).await?.nodes;
        already = nodes.iter().all(|registered| !change.removed().contains(&registered.node));
    }
    if !context.is_json() {
        output::data(announcement(&planned).as_bytes())?;
    }
    if !args.dry_run {
        planned = request(false).await?.groups;
    }
    if args.wait {
        context.tally.begin(Work::Waiting);
        wait(change, &planned, &deadline, &shardmaster).await?;
    }
    if context.is_json() {
        return output::object(json!({
            "already": already,
            "dry_run": args.dry_run,
            "waited": args.wait,
            "groups": planned.iter().map(|group| json!({
                "group": group.group,
                "before": group.voters,
                "after": group.desired,
            })).collect::<Vec<_>>(),
        }));
    }
    output::line(match (args.dry_run, already, args.wait || planned.is_empty()) {
        (true, _, _) => "nothing was changed",
        (false, true, _) => "nothing to do: the change was already made",
        (false, false, true) => "done",
        (false, false, false) => "the change has started (`kvctl member list` shows its progress)",
    })
}

/// Describes what a change does to each group, one per line.
fn announcement(groups: &[GroupMembers]) -> String {
    let lines = groups.iter().filter(|group| !group.settled).map(|group| {
        let before = names(&group.voters);
        let after = names(&group.desired);
        let new: Vec<u32> =
            group.desired.iter().copied().filter(|node| !group.voters.contains(node)).collect();
        let copy = match new.as_slice() {
            [] => String::new(),
            new => format!("; the data is first copied to {}", names(new)),
        };
        format!("{}: members {before} -> {after}{copy}\n", group_name(group.group))
    });
    let text: String = lines.collect();
    if text.is_empty() { "no group will change\n".to_owned() } else { text }
}

fn names(nodes: &[u32]) -> String {
    nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
}

/// Waits until these groups have their new members, and the removed nodes are gone.
async fn wait(
    change: &Change,
    changed: &[GroupMembers],
    deadline: &Deadline,
    shardmaster: &Shardmaster,
) -> Result<(), Failure> {
    let bar = output::spinner();
    let began = Instant::now();
    loop {
        let left = match look(change, shardmaster).await {
            Ok((groups, _)) if let Some(how) = change.contradiction(&groups) => {
                bar.finish_and_clear();
                let message = format!("the change was made, but a later one {how}");
                return Err(Failure::new(Exit::Precondition, "PRECONDITION", message).executed());
            }
            Ok((groups, registered)) => {
                let is_changed = |group: &GroupMembers| changed.iter().any(|it| it.group == group.group);
                let left = groups.iter().filter(|group| is_changed(group) && !group.settled);
                let left = left.map(|group| format!("{} {}", group_name(group.group), group.progress));
                left.chain(registered.iter().map(|node| format!("a group may still need n{node}"))).collect()
            }
            // Leaders may change in the meantime, so only the timeout ends the wait.
            Err(error) if error.is_temporary() => {
                vec![error.message]
            }
            Err(error) => return Err(Failure::from(error).executed()),
        };
        let Some(first) = left.first() else {
            bar.finish_and_clear();
            return Ok(());
        };
        bar.set_message(first.clone());
        if bar.is_hidden() && began.elapsed() >= EXPLAIN_AFTER {
            deadline.explain(first);
        }
        if deadline.has_passed() {
            bar.finish_and_clear();
            let message = format!("the change is still in progress: {}", left.join("; "));
            return Err(Failure::new(Exit::Failed, "TIMEOUT", message)
                .hint("repeat the command to wait longer")
                .executed());
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns the members of all groups, and the nodes that the change removes but that are still registered.
async fn look(
    change: &Change,
    shardmaster: &Shardmaster,
) -> Result<(Vec<GroupMembers>, Vec<u32>), client::Error> {
    let groups = shardmaster.members().await?.groups;
    if change.removed().is_empty() {
        return Ok((groups, Vec::new()));
    }
    let registered = shardmaster.nodes().await?.nodes.into_iter().map(|registered| registered.node);
    Ok((groups, registered.filter(|node| change.removed().contains(node)).collect()))
}

/// Lists the members of all groups.
pub(crate) async fn list(context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let members = client.shardmaster().members().await?;
    if context.is_json() {
        return output::object(members_json(&members));
    }
    let mut table = output::table(["group", "leader", "voters", "standbys", "desired", "state"]);
    for group in &members.groups {
        let leader = if group.leader == 0 { "unknown".to_owned() } else { format!("n{}", group.leader) };
        let state = if group.settled { "as desired" } else { &group.progress };
        let state = format!("{state}{}", if group.pinned { ", pinned" } else { "" });
        let voters = names(&group.voters);
        let standbys = names(&group.standbys);
        table.add_row([group_name(group.group), leader, voters, standbys, names(&group.desired), state]);
    }
    output::line(table.to_string())?;
    members.waiting.iter().try_for_each(output::line)
}

/// Pins or unpins a group.
pub(crate) async fn pin(group: u32, pinned: bool, context: &Context) -> Result<(), Failure> {
    context.client().await?.shardmaster().pin(group, pinned).await?;
    if context.is_json() {
        return output::object(json!({ "group": group, "pinned": pinned }));
    }
    let state = if pinned { "keeps its members, unless one is lost" } else { "may move to other nodes" };
    output::line(format!("{} {state}", group_name(group)))
}

/// Describes the changes that are under way and those that wait, one per line.
pub(crate) fn under_way(members: &MembersResponse) -> Vec<String> {
    let changing = members.groups.iter().filter(|group| !group.settled).map(|group| {
        format!("{} is moving to {}, and {}", group_name(group.group), names(&group.desired), group.progress)
    });
    changing.chain(members.waiting.iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_change_contradicts_a_change_of_members() {
        let change = Change::Group { group: 1, add: vec![4], remove: vec![3] };
        let group = |desired: &[u32]| {
            [GroupMembers { group: 1, desired: desired.to_vec(), ..GroupMembers::default() }]
        };
        assert_eq!(change.contradiction(&group(&[1, 4, 5])), None);
        assert!(change.contradiction(&group(&[1, 2, 5])).is_some());
        assert!(change.contradiction(&group(&[1, 3, 4])).is_some());
        assert!(change.contradiction(&[]).is_some());
    }

    #[test]
    fn a_change_lists_old_and_new_members() {
        let group = |group, desired: &[u32], settled| GroupMembers {
            group,
            voters: vec![1, 2, 3],
            desired: desired.to_vec(),
            settled,
            ..GroupMembers::default()
        };
        let changes = [group(0, &[1, 2, 4], false), group(1, &[1, 2], false), group(2, &[1, 2, 3], true)];
        assert_eq!(
            announcement(&changes),
            "shardmaster: members n1 n2 n3 -> n1 n2 n4; the data is first copied to n4\ngroup 1: members n1 n2 n3 -> n1 n2\n"
        );
        assert_eq!(announcement(&changes[2..]), "no group will change\n");
    }
}
