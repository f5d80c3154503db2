//! Describes a cluster to the planner of placements, from the answers that a client gets.

use connections::states::is_healthy;
use paxos::ids::{GroupId, NodeId};
use shardmaster::placement::{Cluster, Group, Node};
use wire::v1::{GroupMembers, MembersResponse, StatusResponse};

/// Returns the cluster with the nodes that have answered. Their free space isn't known, so the result suits only the
/// placement of empty groups.
pub(crate) fn cluster<'a>(
    statuses: impl Iterator<Item = &'a StatusResponse>,
    is_drained: impl Fn(u32) -> bool,
    members: &MembersResponse,
) -> Cluster {
    let node = |status: &StatusResponse| Node {
        is_up: is_healthy(status),
        silent_for: None,
        is_drained: is_drained(status.node),
        zone: status.zone.clone(),
        room_bytes: u64::MAX,
    };
    let group = |members: &GroupMembers| Group {
        id: GroupId(members.group),
        desired: members.desired.iter().copied().map(NodeId).collect(),
        voters: members.voters.iter().copied().map(NodeId).collect(),
        is_settled: members.settled,
        is_pinned: members.pinned,
        has_leader: members.leader != 0,
        state_bytes: 0,
    };
    Cluster {
        nodes: statuses.map(|status| (NodeId(status.node), node(status))).collect(),
        groups: members.groups.iter().map(group).collect(),
        ..Cluster::default()
    }
}
