//! Tracks which group serves each shard and which node leads each group, as far as this client knows.
//!
//! Each shard has the epoch of its owner's copy. The router doesn't replace an owner with one of a lower
//! epoch, whether that comes from a redirect or from a newer table. There is one exception. A redirect names
//! the destination of a move, and the move may still be cancelled. If the destination itself says that it
//! doesn't serve the shard, or if it is gone, the owner from the table applies again.
//!
//! Leaders are only hints. The client drops a leader when the node denies that it leads, adopts one that
//! another node names, and confirms one when it answers as the leader.
//!
//! # Example: shard 5 moves from group 1 to group 2
//!
//! | the client receives | owner and epoch afterwards | reason |
//! |---|---|---|
//! | table 8: group 1, epoch 3 | group 1, epoch 3 | |
//! | a redirect: group 2, epoch 4 | group 2, epoch 4 | The epoch is higher. |
//! | table 9: group 1, epoch 3 | group 2, epoch 4 | The table is newer, but doesn't contain the move yet. |
//! | table 10: group 2, epoch 4 | group 2, epoch 4 | |
//!
//! If the move is cancelled instead, no table names group 2. Group 2 then refuses the next call, and
//! [`Router::revert_redirect`] returns to group 1 with epoch 3.

use std::collections::BTreeMap;

use base::ids::{Generation, GroupId, NodeId};
use types::command::ShardId;
use types::ids::{ConfigNum, Epoch, GroupRef, Owner};

use crate::routing::{Group, Member, Routing};

/// Position of a group in this router. Never reused for another id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupIndex(pub(crate) usize);

/// State of a group.
#[derive(Debug)]
pub(crate) struct GroupRoute {
    pub(crate) id: GroupId,
    /// Empty if the group's current generation is known only from a redirect, or if the group is gone.
    pub(crate) members: Vec<NodeId>,
    pub(crate) leader: Option<NodeId>,
    /// The member that last lacked the shard of a stale read. Stale reads begin at the member after it.
    lacked_shard: Option<NodeId>,
    generation: Generation,
    /// The group is neither in the table nor the owner of a shard. Its entry stays, since calls may refer to it.
    gone: bool,
    /// Number of denials since a leader was last confirmed. Their limit stops the client from following two members
    /// that name each other.
    denials: usize,
}

impl GroupRoute {
    /// Returns the members in the order in which stale reads try them.
    pub(crate) fn stale_read_order(&self) -> impl Iterator<Item = NodeId> + Clone {
        let lacked_at = self.members.iter().position(|node| Some(*node) == self.lacked_shard);
        let (tried, untried) = self.members.split_at(lacked_at.map_or(0, |place| place + 1));
        untried.iter().chain(tried).copied()
    }
}

/// The owner of a shard.
#[derive(Clone, Copy, Debug, Default)]
struct ShardRoute {
    group: Option<GroupIndex>,
    epoch: Epoch,
}

/// The routing table, updated by redirects and answers.
#[derive(Debug, Default)]
pub(crate) struct Router {
    version: u64,
    config: ConfigNum,
    shards: u16,
    /// The owners that the client uses, by shard: those of the table, updated by redirects.
    seats: Vec<ShardRoute>,
    /// The owners according to the table, without redirects.
    tabled: Vec<ShardRoute>,
    groups: Vec<GroupRoute>,
    addresses: BTreeMap<NodeId, String>,
}

impl Router {
    /// Whether there is a routing table.
    pub(crate) fn is_ready(&self) -> bool {
        self.shards > 0
    }

    /// Number of shards.
    pub(crate) fn shards(&self) -> u16 {
        self.shards
    }

    /// The groups, by index.
    pub(crate) fn groups(&self) -> &[GroupRoute] {
        &self.groups
    }

    pub(crate) fn group(&self, index: GroupIndex) -> &GroupRoute {
        &self.groups[index.0]
    }

    /// Finds the group with this id.
    pub(crate) fn index(&self, id: GroupId) -> Option<GroupIndex> {
        self.place(id).filter(|index| !self.group(*index).gone)
    }

    fn place(&self, id: GroupId) -> Option<GroupIndex> {
        self.groups.iter().position(|g| g.id == id).map(GroupIndex)
    }

    /// Whether a leader or a member of the group is known.
    pub(crate) fn is_reachable(&self, group: GroupIndex) -> bool {
        let route = self.group(group);
        route.leader.is_some() || !route.members.is_empty()
    }

    /// The group that serves a shard.
    pub(crate) fn owner(&self, shard: ShardId) -> Option<GroupIndex> {
        self.seats.get(usize::from(shard.0))?.group
    }

    /// Any shard that the group serves.
    pub(crate) fn a_shard_of(&self, group: GroupIndex) -> Option<ShardId> {
        (0..).map(ShardId).zip(&self.seats).find(|(_, s)| s.group == Some(group)).map(|(shard, _)| shard)
    }

    /// The index of a group that serves a shard. The leader of any other group can't be probed, and has nothing to read.
    pub(crate) fn serving(&self, id: GroupId) -> Option<GroupIndex> {
        self.index(id).filter(|group| self.a_shard_of(*group).is_some())
    }

    /// The address of a node. Empty if it is unknown.
    pub(crate) fn address(&self, node: NodeId) -> &str {
        self.addresses.get(&node).map_or("", String::as_str)
    }

    /// Applies a table if it is newer, except for shards for which a higher epoch is known. Returns whether
    /// it was newer. The caller decides about the leaders that the table names.
    pub(crate) fn update(&mut self, table: &Routing) -> bool {
        if self.is_ready() && table.version <= self.version {
            return false;
        }
        self.version = table.version;
        self.config = self.config.max(table.config);
        self.shards = table.shards;
        for group in &table.groups {
            self.update_group(group);
        }
        self.seats.resize_with(usize::from(table.shards), ShardRoute::default);
        let seat =
            |(owner, epoch): (&GroupId, &Epoch)| ShardRoute { group: self.index(*owner), epoch: *epoch };
        self.tabled = table.owners.iter().zip(&table.epochs).map(seat).collect();
        for shard in 0..self.tabled.len() {
            let seat = self.seats[shard];
            let tabled = self.tabled[shard];
            if tabled.epoch >= seat.epoch || seat.group.is_none_or(|group| self.has_left(group, table)) {
                self.seats[shard] = tabled;
            }
        }
        self.drop_gone(table);
        true
    }

    fn update_group(&mut self, group: &Group) {
        self.addresses.extend(group.members.iter().map(|m| (m.node, m.address.clone())));
        let index = self.register(group.id, group.generation);
        let route = &mut self.groups[index.0];
        if route.generation > group.generation {
            return;
        }
        route.members = group.members.iter().map(|m| m.node).collect();
        route.leader = route.leader.filter(|leader| route.members.contains(leader));
    }

    /// Returns the entry of a group that is known to exist in this generation or a later one. Creates it if
    /// necessary.
    fn register(&mut self, id: GroupId, generation: Generation) -> GroupIndex {
        let index = self.place(id).unwrap_or(GroupIndex(self.groups.len()));
        if index.0 == self.groups.len() {
            self.groups.push(GroupRoute {
                id,
                members: Vec::new(),
                leader: None,
                lacked_shard: None,
                generation,
                gone: false,
                denials: 0,
            });
        }
        let route = &mut self.groups[index.0];
        route.gone = false;
        if route.generation < generation {
            // A new generation may have other members.
            route.generation = generation;
            route.members.clear();
            route.leader = None;
            route.denials = 0;
        }
        index
    }

    fn drop_gone(&mut self, table: &Routing) {
        for index in 0..self.groups.len() {
            let owns = self.seats.iter().any(|seat| seat.group == Some(GroupIndex(index)));
            let route = &mut self.groups[index];
            if !owns && table.group(route.id).is_none() {
                route.gone = true;
                route.members.clear();
                route.leader = None;
            }
        }
    }

    /// Applies a redirect. Returns whether it changes the owner. An epoch of 0 means that the epoch is
    /// unknown; such a redirect applies until a higher epoch is known or a newer table arrives.
    pub(crate) fn apply_redirect(&mut self, shard: ShardId, owner: &Owner) -> bool {
        let GroupRef { group, generation } = owner.group;
        let Some(seat) = self.seats.get(usize::from(shard.0)).copied() else { return false };
        let named = owner.epoch > Epoch(0);
        if (named && owner.epoch < seat.epoch) || (!named && self.index(group).is_none()) {
            return false;
        }
        let group = self.register(group, generation);
        let news = seat.group != Some(group);
        let epoch = owner.epoch.max(seat.epoch);
        self.seats[usize::from(shard.0)] = ShardRoute { group: Some(group), epoch };
        news
    }

    /// Whether the group is gone: the table is new enough to contain this generation of the group, but
    /// doesn't.
    fn has_left(&self, group: GroupIndex, table: &Routing) -> bool {
        let route = self.group(group);
        let known = table.group(route.id).is_some_and(|known| known.generation >= route.generation);
        !known && table.config.0 >= route.generation.0
    }

    /// Handles a group that says that it doesn't serve the shard. If a redirect had named this group, the
    /// move was cancelled, and the owner from the table applies again. Returns whether that is so.
    pub(crate) fn revert_redirect(&mut self, shard: ShardId, group: GroupIndex) -> bool {
        let place = usize::from(shard.0);
        let Some(seat) = self.seats.get(place) else { return false };
        let Some(tabled) = self.tabled.get(place) else { return false };
        let is_cancelled =
            seat.group == Some(group) && tabled.group != seat.group && seat.epoch > tabled.epoch;
        if is_cancelled {
            self.seats[place] = *tabled;
        }
        is_cancelled
    }

    /// Records that this member's replica lacks the shard of a stale read.
    pub(crate) fn set_lacked_shard(&mut self, group: GroupIndex, node: Option<NodeId>) {
        self.groups[group.0].lacked_shard = node;
    }

    /// Sets the node to ask as the group's leader.
    pub(crate) fn set_leader(&mut self, group: GroupIndex, node: NodeId) {
        self.groups[group.0].leader = Some(node);
    }

    /// Records that `node` answered as the group's leader. Returns whether no leader was known before.
    pub(crate) fn confirm(&mut self, group: GroupIndex, node: NodeId) -> bool {
        let route = &mut self.groups[group.0];
        if route.leader.is_none() {
            route.leader = Some(node);
            route.denials = 0;
            return true;
        }
        if route.leader == Some(node) {
            route.denials = 0;
        }
        false
    }

    /// Records that `node` denies that it leads the group. Returns whether the client may follow the node's
    /// hint, if there is one.
    pub(crate) fn deny(&mut self, group: GroupIndex, node: NodeId) -> bool {
        let route = &mut self.groups[group.0];
        match route.leader {
            Some(leader) if leader != node => false,
            _ => {
                route.leader = None;
                route.denials += 1;
                // This is enough to ask each member once, and one of them again.
                route.denials <= route.members.len() + 1
            }
        }
    }

    /// Forgets the leader, because it can't be reached.
    pub(crate) fn forget_leader(&mut self, group: GroupIndex) {
        self.groups[group.0].leader = None;
    }

    /// Allows one more hint to be followed.
    pub(crate) fn allow_one_hint(&mut self, group: GroupIndex) {
        let route = &mut self.groups[group.0];
        route.denials = route.denials.min(route.members.len());
    }

    /// Forgets `node` as the leader of all its groups, because it can't be reached.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        for route in &mut self.groups {
            route.leader = route.leader.filter(|leader| *leader != node);
        }
    }

    /// The current table in its public form.
    pub(crate) fn snapshot(&self) -> Routing {
        let member = |node: &NodeId| Member { node: *node, address: self.address(*node).to_string() };
        let group = |route: &GroupRoute| Group {
            id: route.id,
            generation: route.generation,
            members: route.members.iter().map(member).collect(),
            leader: route.leader,
        };
        let owner = |seat: &ShardRoute| seat.group.map_or(GroupId(0), |index| self.group(index).id);
        let mut groups: Vec<Group> = self.groups.iter().filter(|route| !route.gone).map(group).collect();
        groups.sort_by_key(|g| g.id);
        Routing {
            version: self.version,
            shards: self.shards,
            groups,
            owners: self.seats.iter().map(owner).collect(),
            epochs: self.seats.iter().map(|seat| seat.epoch).collect(),
            config: self.config,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const G1: GroupIndex = GroupIndex(0);

    fn table(version: u64, owners: [u32; 4]) -> Routing {
        let member = |n: u32| Member { node: NodeId(n), address: format!("node-{n}:1") };
        let group = |id: u32| Group {
            id: GroupId(id),
            generation: Generation(1),
            members: (1..=3).map(member).collect(),
            leader: None,
        };
        Routing {
            version,
            shards: 4,
            groups: vec![group(1), group(2)],
            owners: owners.into_iter().map(GroupId).collect(),
            epochs: vec![Epoch(1); 4],
            config: ConfigNum(1),
        }
    }

    fn owner(group: u32, epoch: u64) -> Owner {
        Owner { group: GroupRef { group: GroupId(group), generation: Generation(1) }, epoch: Epoch(epoch) }
    }

    fn router() -> Router {
        let mut router = Router::default();
        assert!(router.update(&table(5, [1, 1, 2, 2])));
        router
    }

    #[test]
    fn an_older_table_is_not_taken() {
        let mut router = router();
        assert!(!router.update(&table(4, [2, 2, 2, 2])));
        assert!(!router.update(&table(5, [2, 2, 2, 2])));
        assert_eq!(router.snapshot(), table(5, [1, 1, 2, 2]));
    }

    #[test]
    fn a_redirect_of_no_known_epoch_holds_until_a_newer_table() {
        let mut router = router();
        assert!(router.apply_redirect(ShardId(0), &owner(2, 0)));
        assert!(!router.apply_redirect(ShardId(0), &owner(2, 0)), "no news");
        assert!(!router.apply_redirect(ShardId(0), &owner(9, 0)), "a group nobody told us of");
        assert!(!router.update(&table(5, [1, 1, 2, 2])));
        assert_eq!(router.owner(ShardId(0)), router.index(GroupId(2)));
        assert!(router.update(&table(6, [1, 1, 2, 2])));
        assert_eq!(router.owner(ShardId(0)), Some(G1));
    }

    #[test]
    fn a_redirect_of_a_higher_epoch_outlives_newer_tables_of_lower_ones() {
        let mut router = router();
        assert!(router.apply_redirect(ShardId(0), &owner(2, 3)));
        assert!(!router.apply_redirect(ShardId(0), &owner(1, 2)), "an old redirect");
        assert!(router.update(&table(6, [1, 2, 2, 2])));
        assert_eq!(router.owner(ShardId(0)), router.index(GroupId(2)));
        assert_eq!(router.owner(ShardId(1)), router.index(GroupId(2)), "the other shards are taken");
        let mut next = table(7, [1, 1, 2, 2]);
        next.epochs[0] = Epoch(4);
        router.update(&next);
        assert_eq!(router.owner(ShardId(0)), Some(G1));
    }

    #[test]
    fn a_redirect_to_a_move_that_was_called_off_is_forgotten() {
        let mut router = router();
        assert!(router.apply_redirect(ShardId(0), &owner(2, 3)));
        let second = router.owner(ShardId(0)).unwrap();
        assert!(!router.revert_redirect(ShardId(0), G1), "only who was named can tell");
        assert!(router.revert_redirect(ShardId(0), second));
        assert_eq!(router.owner(ShardId(0)), Some(G1));
        assert!(!router.revert_redirect(ShardId(0), G1), "what the table says isn't refuted");
        assert!(router.apply_redirect(ShardId(0), &owner(2, 3)), "the next move may have begun");
    }

    #[test]
    fn a_redirect_to_a_group_that_left_is_forgotten() {
        let mut router = router();
        let group = GroupRef { group: GroupId(3), generation: Generation(2) };
        assert!(router.apply_redirect(ShardId(0), &Owner { group, epoch: Epoch(3) }));
        assert!(router.update(&table(6, [1, 1, 2, 2])), "too old to know of group 3");
        assert_ne!(router.owner(ShardId(0)), Some(G1));
        let newer = Routing { config: ConfigNum(2), ..table(7, [1, 1, 2, 2]) };
        assert!(router.update(&newer));
        assert_eq!(router.owner(ShardId(0)), Some(G1));
        assert_eq!(router.index(GroupId(3)), None);
    }

    #[test]
    fn a_group_is_unreachable_until_a_table_names_its_members_and_goes_with_its_last_shard() {
        let mut router = router();
        assert!(router.apply_redirect(ShardId(0), &owner(3, 2)));
        let third = router.owner(ShardId(0)).unwrap();
        assert!(!router.is_reachable(third));
        let mut next = table(6, [3, 1, 2, 2]);
        next.epochs[0] = Epoch(2);
        let members = next.groups[0].members.clone();
        next.groups.push(Group { id: GroupId(3), generation: Generation(1), members, leader: None });
        router.update(&next);
        assert!(router.is_reachable(third));
        let mut last = table(7, [1, 1, 2, 2]);
        last.epochs[0] = Epoch(3);
        router.update(&last);
        assert_eq!(router.index(GroupId(3)), None);
        assert_eq!(router.snapshot(), last);
    }

    #[test]
    fn a_denial_from_a_non_leader_is_ignored() {
        let mut router = router();
        router.set_leader(G1, NodeId(2));
        assert!(!router.deny(G1, NodeId(1)));
        assert_eq!(router.group(G1).leader, Some(NodeId(2)));
        assert!(router.deny(G1, NodeId(2)));
        assert_eq!(router.group(G1).leader, None);
    }

    #[test]
    fn a_cycle_of_leader_hints_is_bounded() {
        let mut router = router();
        let mut followed = 0;
        let mut node = 1;
        while router.deny(G1, NodeId(node)) {
            followed += 1;
            node = 3 - node;
            router.set_leader(G1, NodeId(node));
        }
        assert_eq!(followed, 4);
        router.allow_one_hint(G1);
        assert!(router.deny(G1, NodeId(1)), "one more");
        assert!(!router.deny(G1, NodeId(1)), "only one");
    }

    #[test]
    fn another_generation_forgets_the_leader() {
        let mut router = router();
        router.set_leader(G1, NodeId(2));
        router.update(&table(6, [1, 1, 2, 2]));
        assert_eq!(router.group(G1).leader, Some(NodeId(2)));
        let mut next = table(7, [1, 1, 2, 2]);
        next.groups[0].generation = Generation(7);
        router.update(&next);
        assert_eq!(router.group(G1).leader, None);
    }

    proptest! {
        /// The table with the highest version applies, in whatever order the tables arrive.
        #[test]
        fn the_highest_version_wins(versions in prop::collection::vec(1_u64..50, 1..40)) {
            let mut router = Router::default();
            let mut highest = 0;
            for version in versions {
                let owner = if version % 2 == 0 { 1 } else { 2 };
                prop_assert_eq!(router.update(&table(version, [owner; 4])), version > highest);
                highest = highest.max(version);
                let owner = if highest % 2 == 0 { 1 } else { 2 };
                prop_assert_eq!(router.snapshot(), table(highest, [owner; 4]));
            }
        }

        /// For any order of tables and redirects, the router keeps the highest epoch that it received for
        /// each shard, and the owner with this epoch.
        #[test]
        fn epochs_never_go_back(
            moves in prop::collection::vec((0_u16..4, 1_u32..3), 1..30),
            received in prop::collection::vec((any::<bool>(), any::<prop::sample::Index>()), 1..60),
        ) {
            // The true state after each move, as one table per version.
            let mut tables = vec![table(1, [1, 1, 2, 2])];
            for (shard, to) in &moves {
                let mut next = tables.last().unwrap().clone();
                let shard = usize::from(*shard);
                next.version += 1;
                next.epochs[shard] = Epoch(next.version);
                next.owners[shard] = GroupId(*to);
                tables.push(next);
            }
            let mut router = Router::default();
            router.update(&tables[0]);
            let mut highest = tables[0].clone();
            for (is_table, pick) in received {
                let at = pick.index(moves.len());
                let table = &tables[at + 1];
                let mut shards = vec![usize::from(moves[at].0)];
                if is_table {
                    router.update(table);
                    shards = (0..4).collect();
                } else {
                    let shard = shards[0];
                    router.apply_redirect(ShardId(moves[at].0), &owner(table.owners[shard].0, table.epochs[shard].0));
                }
                for shard in shards {
                    if table.epochs[shard] > highest.epochs[shard] {
                        highest.epochs[shard] = table.epochs[shard];
                        highest.owners[shard] = table.owners[shard];
                    }
                }
                let now = router.snapshot();
                prop_assert_eq!(&now.epochs, &highest.epochs);
                prop_assert_eq!(&now.owners, &highest.owners);
            }
        }
    }
}
