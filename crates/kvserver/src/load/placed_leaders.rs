//! Remembers the leaders that operators have chosen, so that the cluster doesn't move them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::{GroupId, NodeId};
use tokio::time::Instant;

/// Time for which a leader that an operator has chosen stays in place.
const PLACED_FOR: Duration = Duration::from_secs(3600);

/// How long an operator's transfer may take.
const PLACING: Duration = Duration::from_secs(5);

/// The leaders that operators have chosen by hand. The node that led the group at that time remembers them.
#[derive(Default)]
pub(crate) struct PlacedLeaders(Mutex<BTreeMap<GroupId, Placed>>);

struct Placed {
    at: Instant,
    /// The new leader; `None` until the transfer is complete.
    leader: Option<NodeId>,
}

impl PlacedLeaders {
    /// Records that an operator has started a transfer on this node, or has chosen the present leader.
    pub(crate) fn insert(&self, group: GroupId, leader: Option<NodeId>, now: Instant) {
        self.0.lock().insert(group, Placed { at: now, leader });
    }

    /// Whether the group should keep the leader that an operator has chosen. This ends when another node
    /// becomes the leader. After a transfer that failed, `own` still leads.
    pub(crate) fn stays(&self, group: GroupId, leader: Option<NodeId>, own: NodeId, now: Instant) -> bool {
        let mut groups = self.0.lock();
        let Some(placed) = groups.get_mut(&group) else { return false };
        let age = now - placed.at;
        if age < PLACING {
            return true;
        }
        if placed.leader.is_none() {
            placed.leader = leader.filter(|leader| *leader != own);
        }
        let stays = age < PLACED_FOR && (leader.is_none() || leader == placed.leader);
        if !stays {
            groups.remove(&group);
        }
        stays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    #[test]
    fn a_leader_that_an_operator_chose_stays_until_another_one_leads() {
        let own = NodeId(1);
        let began = Instant::now();
        let stays_with = |chosen: Option<NodeId>, leaders: &[(u32, Duration)]| {
            let placed = PlacedLeaders::default();
            placed.insert(GROUP, chosen, began);
            let look = |(leader, after): &(u32, Duration)| {
                let leader = (*leader != 0).then_some(NodeId(*leader));
                placed.stays(GROUP, leader, own, began + *after)
            };
            leaders.iter().map(look).collect::<Vec<_>>()
        };
        let stays = |leaders: &[(u32, Duration)]| stays_with(None, leaders);
        let second = Duration::from_secs(1);
        assert_eq!(stays(&[(1, second), (2, PLACING), (0, PLACING * 2), (2, PLACING * 3)]), [true; 4]);
        assert_eq!(stays(&[(2, PLACING), (3, PLACING * 2), (2, PLACING * 3)]), [true, false, false]);
        assert_eq!(stays(&[(1, PLACING)]), [false], "the transfer failed");
        assert_eq!(stays(&[(2, PLACING), (2, PLACED_FOR)]), [true, false]);
        assert_eq!(stays_with(Some(own), &[(1, PLACING), (2, PLACING * 2)]), [true, false]);
        assert!(!PlacedLeaders::default().stays(GROUP, Some(own), own, began));
    }
}
