//! Checks an operator's request to change members against the present state of the nodes, and turns it into commands
//! for the shardmaster. A request that was made before passes, so that it can be repeated at any time.

use std::collections::BTreeSet;

use daemon::refusal::status;
use paxos::ids::{GroupId, Incarnation, NodeId};
use paxos::quorum::VOTERS_MAX;
use shardmaster::command::Command;
use shardmaster::group::Member;
use shardmaster::ids::SHARDMASTER;
use shardmaster::members::{GroupMembers, Layout};
use shardmaster::placement::{Cluster, Group};
use shardmaster::refusal::group_name;
use tonic::{Code, Status};
use wire::v1;

/// A request to change members.
pub(super) enum MemberRequest {
    /// Adds and removes members of one group.
    Change { group: GroupId, add: Vec<NodeId>, remove: Vec<NodeId> },
    /// Gives all replicas of a node to another one.
    Replace { old: NodeId, new: NodeId },
    /// Gives all replicas of a node to those that suit best, and also the replicas of the nodes that leave `with` it.
    Remove { node: NodeId, with: BTreeSet<NodeId> },
}

/// The shardmaster command for a request, and the groups that it affects.
pub(super) struct Prepared {
    pub(super) command: Command,
    /// The groups that the caller should wait for, with the members that they should have afterwards.
    pub(super) groups: Vec<GroupMembers>,
}

impl MemberRequest {
    /// The node that leaves the cluster for good.
    fn removed(&self) -> Option<NodeId> {
        match self {
            MemberRequest::Change { .. } => None,
            MemberRequest::Replace { old, .. } | MemberRequest::Remove { node: old, .. } => Some(*old),
        }
    }

    /// `holders` are the groups that own a shard, or are the destination of an open move. Only `Remove` needs them.
    pub(super) fn prepare(
        self,
        layout: &Layout,
        cluster: &Cluster,
        holders: &BTreeSet<GroupId>,
    ) -> Result<Prepared, Status> {
        let is_repeated = self.removed().is_some_and(|node| !layout.nodes.contains_key(&node));
        match self {
            MemberRequest::Change { group, add, remove } => {
                let concerned = layout.staying().filter(|members| members.group_ref.group == group);
                let groups = concerned.map(|members| edited(members, &add, &remove)).collect();
                Ok(Prepared { command: Command::ChangeMembers { group, add, remove }, groups })
            }
            MemberRequest::Replace { old, new } => {
                let groups = layout.staying().filter_map(|members| {
                    if members.wants(old) {
                        Some(edited(members, &[new], &[old]))
                    } else {
                        (members.involves(old) || members.wants(new)).then(|| members.clone())
                    }
                });
                Ok(Prepared { command: Command::ReplaceNode { old, new }, groups: groups.collect() })
            }
            MemberRequest::Remove { node, mut with } => {
                with.insert(node);
                check_lost_groups(&with, cluster, holders)?;
                with.iter().try_for_each(|node| check_leaving_groups(*node, layout, cluster, holders))?;
                removal(node, &Vec::from_iter(with), is_repeated, layout, cluster)
            }
        }
    }
}

/// Moves the replicas of all `leaving` nodes, and removes `node`, which is one of them.
fn removal(
    node: NodeId,
    leaving: &[NodeId],
    is_repeated: bool,
    layout: &Layout,
    cluster: &Cluster,
) -> Result<Prepared, Status> {
    let changes = cluster.clone().removal(leaving).map_err(|(node, group)| {
        let advice = removal_advice(node, group, leaving, cluster);
        precondition(&format!("no node can take the place of {node} in {}: {advice}", group_name(group)))
    })?;
    let groups = layout.staying().filter_map(|members| {
        let of_group = changes.iter().filter(|change| change.group == members.group_ref.group);
        let add: Vec<NodeId> = of_group.flat_map(|change| change.add.iter().copied()).collect();
        if !add.is_empty() {
            return Some(edited(members, &add, leaving));
        }
        let is_open = members.involves(node) || (!members.is_settled() && (is_repeated || !members.saved));
        is_open.then(|| members.clone())
    });
    let command = Command::Place { changes: layout.planned(&changes), removes: Some(node) };
    Ok(Prepared { command, groups: groups.collect() })
}

/// Says what would let the `leaving` nodes go, if `node` can't be replaced in `group`.
fn removal_advice(node: NodeId, group: GroupId, leaving: &[NodeId], cluster: &Cluster) -> String {
    if cluster.groups.iter().any(|it| it.id == group && it.desired.len() > VOTERS_MAX) {
        return format!(
            "first shrink the group to {VOTERS_MAX} voters or fewer with `kvctl member remove --group {} NODE...`",
            group.0
        );
    }
    let mut with_room = cluster.clone();
    for other in with_room.nodes.values_mut() {
        other.room_bytes = u64::MAX;
    }
    if with_room.removal(leaving).is_ok() {
        return "the other nodes lack room, because each must stay below 80 % of limits.state and needs disk space \
                for three copies: delete keys, or add a node"
            .to_owned();
    }
    format!("add a node, or shrink the group with `kvctl member remove --group {} {}`", group.0, node.0)
}

/// A group without a majority gets no other members. If it has no data, it can leave instead.
fn check_lost_groups(
    nodes: &BTreeSet<NodeId>,
    cluster: &Cluster,
    holders: &BTreeSet<GroupId>,
) -> Result<(), Status> {
    let is_lost = |group: &&Group| {
        let up = group.voters.iter().filter(|voter| is_up(cluster, **voter)).count();
        !group.has_leader && 2 * up <= group.voters.len()
    };
    let is_empty = |group: &&Group| group.id != SHARDMASTER && !holders.contains(&group.id);
    match cluster.groups.iter().filter(is_lost).filter(is_empty).find(|it| !it.desired.is_disjoint(nodes)) {
        Some(Group { id: GroupId(id), .. }) => Err(precondition(&format!(
            "group {id} has no majority and no shards: `kvctl group leave {id}` comes first"
        ))),
        None => Ok(()),
    }
}

/// The operator will stop a node after its removal, and a group that is leaving gets no other members.
fn check_leaving_groups(
    node: NodeId,
    layout: &Layout,
    cluster: &Cluster,
    holders: &BTreeSet<GroupId>,
) -> Result<(), Status> {
    let is_needed = |members: &GroupMembers| {
        let voters = members.present.voters();
        is_up(cluster, node)
            || 2 * voters.iter().filter(|voter| is_up(cluster, *voter)).count() <= voters.len()
    };
    let has_data = |group: GroupId| layout.leaving.contains(&group) && holders.contains(&group);
    let mut leaving = layout.groups.iter().filter(|members| has_data(members.group_ref.group));
    match leaving.find(|members| members.involves(node) && is_needed(members)) {
        Some(members) => {
            let group = group_name(members.group_ref.group);
            Err(precondition(&format!("{group} is leaving, and needs {node} until its shards have moved")))
        }
        None => Ok(()),
    }
}

impl Prepared {
    /// Checks that an oversized group shrinks to an allowed size. It can't get other members before.
    pub(super) fn check_size(&self, layout: &Layout) -> Result<(), Status> {
        for before in layout.staying().filter(|members| members.present.is_oversized()) {
            let Some(after) = self.groups.iter().find(|it| it.group_ref == before.group_ref) else {
                continue;
            };
            if after.desired.len() > VOTERS_MAX {
                let group = before.group_ref.group;
                return Err(precondition(&format!(
                    "{} has {} voters, and must first shrink to {VOTERS_MAX} or fewer in one step: \
                     `kvctl member remove --group {} NODE...`",
                    group_name(group),
                    before.present.voters().len(),
                    group.0
                )));
            }
        }
        Ok(())
    }

    /// Checks that new members answer and aren't drained, and that each group that changes would keep a majority.
    pub(super) fn check(&self, cluster: &Cluster) -> Result<(), Status> {
        for before in &cluster.groups {
            let Some(after) = self.groups.iter().find(|it| it.group_ref.group == before.id) else { continue };
            let desired: BTreeSet<NodeId> = after.desired.iter().map(|member| member.node).collect();
            if desired == before.desired {
                continue;
            }
            let group = group_name(before.id);
            desired.difference(&before.desired).try_for_each(|new| check_new(cluster, *new, &group))?;
            let down = desired.iter().filter(|node| !is_up(cluster, **node));
            let down: Vec<String> = down.map(NodeId::to_string).collect();
            if 2 * down.len() >= desired.len() {
                let verb = if down.len() == 1 { "doesn't" } else { "don't" };
                let message = format!("{group} would have no majority: {} {verb} answer", down.join(", "));
                return Err(status(Code::Unavailable, &message, "NO_MAJORITY", v1::Outcome::NotExecuted));
            }
            if !before.has_leader {
                let message = format!("the members of {group} can't change now: no leader answers");
                return Err(status(Code::Unavailable, &message, "NO_LEADER", v1::Outcome::NotExecuted));
            }
        }
        Ok(())
    }
}

fn check_new(cluster: &Cluster, node: NodeId, group: &str) -> Result<(), Status> {
    match cluster.nodes.get(&node) {
        Some(found) if found.is_drained => {
            Err(precondition(&format!("{node} is drained: `kvctl node resume {}` comes first", node.0)))
        }
        Some(found) if found.is_up => Ok(()),
        Some(_) | None => {
            Err(precondition(&format!("{node} doesn't answer, so it can't become a member of {group}")))
        }
    }
}

fn is_up(cluster: &Cluster, node: NodeId) -> bool {
    cluster.nodes.get(&node).is_some_and(|node| node.is_up)
}

fn precondition(message: &str) -> Status {
    status(Code::FailedPrecondition, message, "PRECONDITION", v1::Outcome::NotExecuted)
}

/// A group with other desired members, for display. Their data directories are left out.
fn edited(members: &GroupMembers, add: &[NodeId], remove: &[NodeId]) -> GroupMembers {
    let kept = members.desired.iter().map(|member| member.node).filter(|node| !remove.contains(node));
    let nodes: BTreeSet<NodeId> = kept.chain(add.iter().copied()).collect();
    let desired = nodes.into_iter().map(|node| Member { node, incarnation: Incarnation(0) }).collect();
    GroupMembers { desired, ..members.clone() }
}
