//! Parses the names of nodes, groups, shards and slots. Every form that `kvctl` prints is accepted: `3`, `n3` and
//! `node 3` are the same node.

use std::ops::Range;
use std::str::FromStr;

use connections::context::Context;
use connections::nodes::{self, leader_of};
use connections::states::role_of;
use shardmaster::ids::SHARDMASTER;
use views::states::Role;
use wire::v1::StatusResponse;

use crate::failure::{Exit, Failure};

/// A node, named by its id or by its role in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeName {
    Id(u32),
    Leader,
    /// The follower with the lowest id.
    Follower,
}

/// Nodes in one argument, separated by commas or spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeList<T>(pub(crate) Vec<T>);

/// Parses a node that may be named by its role.
pub(crate) fn node(text: &str) -> Result<NodeName, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "leader" => Ok(NodeName::Leader),
        "follower" => Ok(NodeName::Follower),
        _ => match number(text, &["node", "n"]) {
            None | Some(0) => Err("expected a node, such as n1 or 1".to_owned()),
            Some(id) => Ok(NodeName::Id(id)),
        },
    }
}

/// Parses a node for a change of members. Such a command may be repeated, and a role could then name another node.
pub(crate) fn node_id(text: &str) -> Result<u32, String> {
    match node(text)? {
        NodeName::Id(id) => Ok(id),
        NodeName::Leader | NodeName::Follower => {
            Err("roles can change at any time, so this command needs an id such as n1; see `kvctl status`"
                .to_owned())
        }
    }
}

/// Parses a list of nodes, such as `n1,leader`.
pub(crate) fn node_list(text: &str) -> Result<NodeList<NodeName>, String> {
    list(text, node)
}

/// Parses a list of nodes for a change of members, such as `n1,n2`.
pub(crate) fn node_id_list(text: &str) -> Result<NodeList<u32>, String> {
    list(text, node_id)
}

/// Joins the nodes of several arguments.
pub(crate) fn joined<T: Copy>(lists: &[NodeList<T>]) -> Vec<T> {
    lists.iter().flat_map(|list| list.0.iter().copied()).collect()
}

fn list<T>(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<NodeList<T>, String> {
    let words = text.split([',', ' ']).filter(|word| !matches!(*word, "" | "node"));
    let nodes = words.map(parse).collect::<Result<Vec<T>, String>>()?;
    if nodes.is_empty() {
        return Err("expected a node, such as n1 or 1".to_owned());
    }
    Ok(NodeList(nodes))
}

/// Returns the name of a group for messages.
pub(crate) fn group_name(group: u32) -> String {
    if group == SHARDMASTER.0 { "shardmaster".to_owned() } else { format!("group {group}") }
}

/// Parses any group, including that of the shardmaster.
pub(crate) fn group(text: &str) -> Result<u32, String> {
    if text.trim().eq_ignore_ascii_case("shardmaster") {
        return Ok(SHARDMASTER.0);
    }
    number(text, &["group", "g"]).ok_or_else(|| "expected a group, such as g1, 1 or shardmaster".to_owned())
}

/// Parses a group that can hold shards.
pub(crate) fn shard_group(text: &str) -> Result<u32, String> {
    match group(text) {
        Ok(id) if id == SHARDMASTER.0 => {
            Err("the shardmaster holds no shards; other groups begin at g1".to_owned())
        }
        Ok(id) => Ok(id),
        Err(_) => Err("expected a group, such as g1 or 1".to_owned()),
    }
}

/// Returns the name of a group as a single word, for lists.
pub(crate) fn group_word(group: u32) -> String {
    if group == SHARDMASTER.0 { "shardmaster".to_owned() } else { format!("g{group}") }
}

/// Parses a shard.
pub(crate) fn shard(text: &str) -> Result<u64, String> {
    let shard: Option<u16> = number(text, &["shard", "s"]);
    shard.map(u64::from).ok_or_else(|| "expected a shard, such as 12 or s12".to_owned())
}

/// Parses a slot.
pub(crate) fn slot(text: &str) -> Result<u64, String> {
    number(text, &["slot", "s"]).ok_or_else(|| "expected a slot, such as 12 or s12".to_owned())
}

/// Parses the number of a shard map.
pub(crate) fn config(text: &str) -> Result<u64, String> {
    number(text, &["config"])
        .filter(|number| *number > 0)
        .ok_or_else(|| "expected a number from 1".to_owned())
}

/// Parses a half-open range `A..B` that isn't empty, or a single item.
pub(crate) fn range(text: &str, item: fn(&str) -> Result<u64, String>) -> Result<Range<u64>, String> {
    let range = match text.split_once("..") {
        Some((from, to)) => item(from)?..item(to)?,
        None => item(text).map(|one| one..one.saturating_add(1))?,
    };
    if range.is_empty() {
        return Err("the range is empty: A..B doesn't include B".to_owned());
    }
    Ok(range)
}

/// Parses a number that may follow one of these prefixes.
fn number<T: FromStr>(text: &str, prefixes: &[&str]) -> Option<T> {
    let text = text.trim().to_ascii_lowercase();
    let digits = prefixes.iter().find_map(|prefix| text.strip_prefix(prefix)).unwrap_or(&text);
    digits.trim_start().parse().ok()
}

/// Returns the ids of nodes. Roles refer to `group`, by default to the first group that can hold shards. The nodes
/// are asked only if a role is named, and an election is awaited until the timeout.
pub(crate) async fn resolve(
    names: &[NodeName],
    group: Option<u32>,
    context: &Context,
) -> Result<Vec<u32>, Failure> {
    const POLL: std::time::Duration = std::time::Duration::from_millis(100);
    let end = tokio::time::Instant::now() + context.settings.timeout;
    let mut ids = ids_in(names, group, &[]);
    while ids.is_err() && tokio::time::Instant::now() < end {
        let all = nodes::discover(context).await?;
        let answers = nodes::statuses(&all, &nodes::reach(context)).await;
        if answers.iter().all(Result::is_err) {
            return Err(nodes::nobody(&all, nodes::reason(&answers)));
        }
        ids = ids_in(names, group, &answers);
        if ids.is_err() {
            tokio::time::sleep(POLL).await;
        }
    }
    ids
}

/// Returns the id of one node, like [`resolve`].
pub(crate) async fn resolve_one(
    name: NodeName,
    group: Option<u32>,
    context: &Context,
) -> Result<u32, Failure> {
    Ok(resolve(&[name], group, context).await?[0])
}

fn ids_in(
    names: &[NodeName],
    group: Option<u32>,
    answers: &[Result<StatusResponse, Failure>],
) -> Result<Vec<u32>, Failure> {
    let replicas =
        || answers.iter().flatten().flat_map(|it| it.replicas.iter().map(|replica| (it.node, replica)));
    let first = || replicas().map(|(_, replica)| replica.group).filter(|id| *id != SHARDMASTER.0).min();
    let group = group.or_else(first).unwrap_or(1);
    let missing = |code, role| {
        Failure::new(Exit::Unavailable, code, format!("no reachable node is {role} of {}", group_word(group)))
            .hint("`kvctl status` shows nodes and groups")
    };
    let id = |name: &NodeName| match name {
        NodeName::Id(id) => Ok(*id),
        NodeName::Leader => leader_of(group, answers).ok_or_else(|| missing("NO_LEADER", "the leader")),
        NodeName::Follower => {
            let followers = replicas()
                .filter(|(_, replica)| replica.group == group && role_of(replica) == Role::Follower);
            followers.map(|(node, _)| node).min().ok_or_else(|| missing("UNAVAILABLE", "a follower"))
        }
    };
    names.iter().map(id).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use wire::v1::ReplicaStatus;

    use super::*;
    use crate::cli::Cli;

    fn parsed(line: &str) -> Result<String, String> {
        let words = crate::shell::words::split(&format!("kvctl {line}")).unwrap().concat();
        Cli::try_parse_from(words).map(|cli| format!("{:?}", cli.command)).map_err(|error| error.to_string())
    }

    #[test]
    fn printed_names_mean_the_same_as_numbers() {
        for (names, numbers) in [
            ("fault kill n1", "fault kill 1"),
            ("fault start --node 'n1, N2 node 3'", "fault start --node 1,2,3"),
            ("fault isolate --node n2", "fault isolate --node 2"),
            ("fault partition 'n1, n2 | n3'", "fault partition '1,2|3'"),
            ("fault oneway n1 n2", "fault oneway 1 2"),
            ("fault slow n1 n2 0.05s", "fault slow 1 2 50"),
            ("fault loss 20%", "fault loss 20"),
            ("fault pause leader --group g2", "fault pause leader --group 2"),
            ("node drain n3", "node drain 3"),
            ("node resume 'node 3'", "node resume 3"),
            ("node replace n3 --with n4", "node replace 3 --with 4"),
            ("node remove n3", "node remove 3"),
            ("member add --group shardmaster n4,n5", "member add --group 0 4,5"),
            ("member remove --group 'group 1' n4", "member remove --group 1 4"),
            ("member replace --group g1 n3 --with n4", "member replace --group 1 3 --with 4"),
            ("member pin --group g1", "member pin --group 1"),
            ("member unpin --group g0", "member unpin --group 0"),
            ("member transfer-leader --group g1 --to n2", "member transfer-leader --group 1 --to 2"),
            ("group join g3 n1 n2 n3", "group join 3 1 2 3"),
            ("group leave g3", "group leave 3"),
            ("shard move s7 'shard 9' s10..s12 --to g2", "shard move 7 9 10..12 --to 2"),
            ("config query 'config 2'", "config query 2"),
            (
                "log show --group shardmaster --slot s1..s5 --node n2",
                "log show --group 0 --slot 1..5 --node 2",
            ),
            ("explain --group g1 --slot s12", "explain --group 1 --slot 12"),
            ("trace --group g1", "trace --group 1"),
            ("bench --seconds 1m --value-bytes 4KiB", "bench --seconds 60 --value-bytes 4096"),
            ("check linearizable --seconds 1m", "check linearizable --seconds 60"),
        ] {
            assert_eq!(parsed(names), Ok(parsed(numbers).unwrap()), "{names}");
        }
    }

    #[test]
    fn a_name_of_the_wrong_kind_is_refused() {
        for (line, reason) in [
            ("fault kill g1", "expected a node"),
            ("fault kill n0", "expected a node"),
            ("fault kill ,", "expected a node"),
            ("fault kill n4294967296", "expected a node"),
            ("trace --group n1", "expected a group"),
            ("group leave shardmaster", "holds no shards"),
            ("shard move g1 --to 2", "expected a shard"),
            ("node remove leader", "needs an id"),
            ("member remove --group g1 leader", "needs an id"),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }

    #[test]
    fn roles_refer_to_the_first_shard_group_unless_another_is_named() {
        let answers = [1, 2, 3].map(|node| {
            let replica = |(group, leader): (u32, u32)| {
                let role = if node == leader { "leader" } else { "follower" };
                ReplicaStatus { group, role: role.to_owned(), ..ReplicaStatus::default() }
            };
            let replicas = [(0, 2), (4, 1), (5, 3)].map(replica).to_vec();
            Ok(StatusResponse { node, replicas, ..StatusResponse::default() })
        });
        let names = [NodeName::Leader, NodeName::Follower, NodeName::Id(9)];
        assert_eq!(ids_in(&names, None, &answers).unwrap(), [1, 2, 9]);
        assert_eq!(ids_in(&names, Some(0), &answers).unwrap(), [2, 1, 9]);
        assert_eq!(ids_in(&names, None, &answers[1..]).unwrap_err().exit(), Exit::Unavailable);
    }
}
