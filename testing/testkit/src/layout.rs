//! The true layout of a cluster at one moment: the members of the groups and the copies of the shards, according to the
//! chosen entries. It decides when P24 and P25 apply. Neither clients nor the operator see it.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::command::ShardId;
use kvstore::handoff::CopyPhase;
use paxos::ids::Slot;
use shardmaster::ids::{GroupRef, SHARDMASTER};

/// A set of nodes.
pub type Nodes = BTreeSet<u32>;

/// The groups that haven't retired, including the shardmaster.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// Number of shards.
    pub shards: u16,
    /// The groups.
    pub groups: BTreeMap<GroupRef, GroupLayout>,
}

/// A group of a [`Layout`].
#[derive(Clone, Debug, Default)]
pub struct GroupLayout {
    /// The voters.
    pub voters: Nodes,
    /// The voters before the last change of members.
    pub former_voters: Nodes,
    /// The slot of that change.
    pub since: Slot,
    /// For each replica with a state, the slot and the voters of the last change that it knows to be chosen.
    pub known: BTreeMap<u32, (Slot, Nodes)>,
    /// The voters and the standbys.
    pub members: Nodes,
    /// The nodes that run a replica with a state.
    pub with_state: Nodes,
    /// The leader with the highest ballot.
    pub leader: Option<u32>,
    /// The phases of the group's copies.
    pub copies: BTreeMap<ShardId, CopyPhase>,
    /// The shards that the group has received or given away at any time.
    pub moved: BTreeSet<ShardId>,
}

impl GroupLayout {
    /// Whether most voters have a state, and are among the chosen nodes.
    pub fn has_majority(&self, is_chosen: impl Fn(u32) -> bool) -> bool {
        let chosen = self.voters.intersection(&self.with_state).filter(|node| is_chosen(**node));
        2 * chosen.count() > self.voters.len()
    }

    /// Whether the chosen nodes can learn the last change of members: from one that knows it, or from most former voters.
    /// After restarts, they may know only an earlier change, and then need most of its voters too.
    pub fn can_learn_members(&self, is_chosen: impl Fn(u32) -> bool) -> bool {
        let has_most = |voters: &Nodes| {
            2 * voters.intersection(&self.with_state).filter(|node| is_chosen(**node)).count() > voters.len()
        };
        let newest = self.known.iter().filter(|(node, _)| is_chosen(**node)).map(|(_, known)| known).max();
        newest.is_some_and(|(since, voters)| {
            *since >= self.since || (has_most(&self.former_voters) && has_most(voters))
        })
    }

    /// Whether the other nodes can elect a leader without these.
    pub fn survives(&self, lost: &Nodes) -> bool {
        let remains = |node| !lost.contains(&node);
        self.has_majority(remains) && self.can_learn_members(remains)
    }

    /// Whether the group serves a shard.
    pub fn serves(&self, shard: ShardId) -> bool {
        matches!(self.copies.get(&shard), Some(CopyPhase::Serving | CopyPhase::Moving))
    }
}

impl Layout {
    /// The shardmaster's group.
    pub fn shardmaster(&self) -> Option<GroupRef> {
        self.groups.keys().copied().find(|group| group.group == SHARDMASTER)
    }

    /// The groups without which a shard can't be used. That is its owner. While it is frozen, these are all groups with a
    /// copy, and the shardmaster if the move was cancelled.
    pub fn holders(&self, shard: ShardId) -> BTreeSet<GroupRef> {
        if let Some((owner, _)) = self.groups.iter().find(|(_, group)| group.serves(shard)) {
            return [*owner].into();
        }
        let copies = || self.groups.iter().filter_map(|(at, group)| Some((*at, *group.copies.get(&shard)?)));
        let is_cancelled = copies().all(|(_, phase)| phase != CopyPhase::Staging);
        copies().map(|(at, _)| at).chain(self.shardmaster().filter(|_| is_cancelled)).collect()
    }

    /// Whether a shard has a copy that doesn't simply serve.
    pub fn has_move(&self) -> bool {
        self.groups.values().flat_map(|group| group.copies.values()).any(|phase| *phase != CopyPhase::Serving)
    }

    /// The groups that have no majority without these nodes.
    pub fn lost_groups(&self, lost: &Nodes) -> BTreeSet<GroupRef> {
        let is_lost = |group: &GroupLayout| {
            let loses_former_voter = !group.former_voters.is_disjoint(lost) && group.has_majority(|_| true);
            (!group.members.is_disjoint(lost) || loses_former_voter) && !group.survives(lost)
        };
        self.groups.iter().filter(|(_, group)| is_lost(group)).map(|(at, _)| *at).collect()
    }

    /// Whether the shardmaster and every shard keep a majority without these nodes. This is the condition of P25.
    pub fn survives(&self, lost: &Nodes) -> bool {
        let lost_groups = self.lost_groups(lost);
        let needs_lost_group = |shard| {
            let is_served = self.groups.values().any(|group| group.serves(shard));
            // The destination of a frozen shard may be lost before it has logged its copy.
            let may_be_lost = !is_served && !lost_groups.is_empty();
            may_be_lost || !self.holders(shard).is_disjoint(&lost_groups)
        };
        // A former member may have the only state of a group whose voters have restarted.
        let lacks_state = |group: &GroupLayout| {
            group.members.is_disjoint(lost) && !group.copies.is_empty() && !group.has_majority(|_| true)
        };
        let has_shardmaster = self.shardmaster().is_some_and(|master| self.groups[&master].survives(lost));
        has_shardmaster
            && !self.groups.values().any(lacks_state)
            && !(0..self.shards).map(ShardId).any(needs_lost_group)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use paxos::ids::{Generation, GroupId};

    use super::*;

    pub(crate) fn group(id: u32) -> GroupRef {
        GroupRef { group: GroupId(id), generation: Generation(1) }
    }

    /// Groups on these nodes, from the shardmaster on. The first node leads. Group 1 serves shard 0, and so on.
    pub(crate) fn layout(places: &[&[u32]]) -> Layout {
        let of_group = |(id, nodes): (u16, &&[u32])| {
            let voters: Nodes = nodes.iter().copied().collect();
            let layout = GroupLayout {
                members: voters.clone(),
                with_state: voters.clone(),
                former_voters: voters.clone(),
                since: Slot(0),
                known: voters.iter().map(|node| (*node, (Slot(0), voters.clone()))).collect(),
                voters,
                leader: Some(nodes[0]),
                copies: id
                    .checked_sub(1)
                    .map(|shard| (ShardId(shard), CopyPhase::Serving))
                    .into_iter()
                    .collect(),
                moved: BTreeSet::new(),
            };
            (group(id.into()), layout)
        };
        Layout { shards: places.len() as u16 - 1, groups: (0..).zip(places).map(of_group).collect() }
    }

    /// Makes the voters the result of a change from `former`, which only the `informed` nodes know.
    pub(crate) fn change_voters(group: &mut GroupLayout, former: &[u32], informed: &[u32]) {
        group.since = Slot(9);
        group.former_voters = former.iter().copied().collect();
        group.known =
            group.with_state.iter().map(|node| (*node, (Slot(5), group.former_voters.clone()))).collect();
        group.known.extend(informed.iter().map(|node| (*node, (group.since, group.voters.clone()))));
    }

    #[test]
    fn voters_that_restart_with_an_old_state_need_the_voters_of_that_state() {
        let mut group = layout(&[&[1, 2, 3]]).groups.remove(&group(0)).unwrap();
        change_voters(&mut group, &[1, 2], &[]);
        group.with_state.insert(4);
        assert!(group.survives(&[4].into()));
        group.known.values_mut().for_each(|known| *known = (Slot(2), [4].into()));
        assert!(!group.survives(&[4].into()));
        assert!(group.survives(&[3].into()));
    }

    #[test]
    fn a_cluster_survives_the_loss_of_minorities_but_not_of_an_owner_or_the_shardmaster() {
        let layout = layout(&[&[1, 2, 3], &[3, 4, 5], &[6]]);
        assert!(layout.survives(&[1, 4].into()));
        assert!(!layout.survives(&[1, 2].into()));
        assert!(!layout.survives(&[3, 4].into()));
        assert!(!layout.survives(&[6].into()));
    }

    #[test]
    fn a_cluster_survives_the_loss_of_a_removed_voter_once_the_other_knows_of_the_removal() {
        let mut layout = layout(&[&[1], &[3]]);
        let mut survives = |informed: &[u32]| {
            let owner = layout.groups.get_mut(&group(1)).unwrap();
            change_voters(owner, &[2, 3], informed);
            layout.survives(&[2].into())
        };
        assert!(!survives(&[2]));
        assert!(survives(&[2, 3]));
    }

    #[test]
    fn a_cluster_survives_the_loss_of_a_destination_until_the_source_freezes() {
        let mut layout = layout(&[&[1], &[2], &[3]]);
        layout.shards = 1;
        let mut survives = |source| {
            layout.groups.get_mut(&group(1)).unwrap().copies = [(ShardId(0), source)].into();
            layout.groups.get_mut(&group(2)).unwrap().copies = [(ShardId(0), CopyPhase::Staging)].into();
            layout.survives(&[3].into())
        };
        assert!(survives(CopyPhase::Moving));
        assert!(!survives(CopyPhase::Frozen));
    }
}
