//! The code of the seeded bugs of quorums that need more than a line. You can skip this file.

use super::{DesiredMembers, Membership, NodeSet, Plan, Voters};
pub(super) use crate::seeded::bug;

/// Counts standbys like voters.
pub(super) fn is_quorum_with_standbys(membership: &Membership, nodes: &NodeSet) -> bool {
    let members = membership.nodes().filter(|node| nodes.contains(*node));
    members.count() >= membership.voters().quorum_size()
}

/// Makes all desired members voters in one step.
pub(super) fn jump(membership: &Membership, desired: &DesiredMembers) -> Plan {
    Plan::Propose(membership.change(Voters(desired.nodes()), desired))
}
