//! The owners of shards that are newer than the routing table. Refusals name them, also while the shardmaster is down (P24).
//!
//! A frozen copy names the destination of its move, and that move may still be cancelled. No table corrects such an owner.
//! So calls return to the table's owner if the named one doesn't serve or doesn't answer. The source then names it again,
//! or serves. A wrong owner costs only time, because a group refuses the shards of other groups (P8).

use std::collections::BTreeMap;

use kvstore::command::ShardId;
use paxos::ids::GroupId;
use shardmaster::ids::{GroupRef, Owner};

use super::Table;

/// At most one owner for each shard.
#[derive(Default)]
pub(super) struct NamedOwners(BTreeMap<ShardId, Named>);

struct Named {
    owner: Owner,
    /// Whether calls go to the table's owner for now.
    is_doubted: bool,
}

impl NamedOwners {
    /// The group to which the calls of a shard go.
    pub(super) fn owner(&self, table: &Table, shard: ShardId) -> Option<Owner> {
        let listed = table.owner(shard)?;
        let named = self.0.get(&shard).filter(|named| !named.is_doubted).map(|named| named.owner);
        // Nobody can be called in a group whose members are unknown.
        Some(named.filter(|it| it.epoch > listed.epoch && table.group(it.group).is_some()).unwrap_or(listed))
    }

    /// Takes an owner that a group or another node has named. Returns whether the shard's calls go there from now on.
    pub(super) fn learn(&mut self, table: &Table, shard: ShardId, owner: Owner) -> bool {
        if self.owner(table, shard).is_none_or(|known| owner.epoch <= known.epoch) {
            return false;
        }
        self.0.insert(shard, Named { owner, is_doubted: false });
        table.group(owner.group).is_some()
    }

    /// Whether a shard has this group as its newer owner.
    pub(super) fn has(&self, group: GroupRef) -> bool {
        self.0.values().any(|named| named.owner.group == group)
    }

    /// Handles the refusal of a group that names no newer owner.
    pub(super) fn on_refusal(&mut self, shard: ShardId, by: GroupId) {
        if let Some(named) = self.0.get_mut(&shard).filter(|named| named.owner.group.group == by) {
            named.is_doubted = true;
        }
    }

    /// Sends the calls for a group that doesn't answer to the other group that may have their shard.
    pub(super) fn on_silence(&mut self, table: &Table, silent: GroupId) {
        for (shard, named) in &mut self.0 {
            if named.owner.group.group == silent {
                named.is_doubted = true;
            } else if table.owner(*shard).is_some_and(|listed| listed.group.group == silent) {
                named.is_doubted = false;
            }
        }
    }

    /// Drops the owners that a new table has caught up with.
    pub(super) fn trim(&mut self, table: &Table) {
        self.0.retain(|shard, named| {
            table.owner(*shard).is_some_and(|listed| listed.epoch < named.owner.epoch)
        });
    }
}

#[cfg(test)]
mod tests {
    use paxos::ids::Generation;
    use shardmaster::ids::Epoch;

    use super::*;

    const SHARD: ShardId = ShardId(0);

    fn owner(group: u32, epoch: u64) -> Owner {
        Owner { group: GroupRef { group: GroupId(group), generation: Generation(1) }, epoch: Epoch(epoch) }
    }

    /// A table in which group 1 of three has the shard, and a refusal that has named group 2.
    fn after_a_move() -> (Table, NamedOwners) {
        let table = Table::configured(3, 3, []);
        let mut named = NamedOwners::default();
        assert!(named.learn(&table, SHARD, owner(2, 3)));
        (table, named)
    }

    #[test]
    fn the_owner_with_the_highest_epoch_wins() {
        let (mut table, mut named) = after_a_move();
        assert!(!named.learn(&table, SHARD, owner(3, 2)));
        assert_eq!(named.owner(&table, SHARD), Some(owner(2, 3)));
        table.owners[0] = owner(3, 4);
        assert_eq!(named.owner(&table, SHARD), Some(owner(3, 4)));
        named.trim(&table);
        assert!(named.0.is_empty());
    }

    #[test]
    fn calls_return_to_the_source_of_a_cancelled_move() {
        let (table, mut named) = after_a_move();
        named.on_refusal(SHARD, GroupId(1));
        assert_eq!(named.owner(&table, SHARD), Some(owner(2, 3)), "a late refusal of the source");
        named.on_refusal(SHARD, GroupId(2));
        assert_eq!(named.owner(&table, SHARD), Some(owner(1, 1)));
    }

    #[test]
    fn an_election_doesnt_lose_the_owner_that_a_lost_source_has_named() {
        let (table, mut named) = after_a_move();
        named.on_silence(&table, GroupId(2));
        assert_eq!(named.owner(&table, SHARD), Some(owner(1, 1)));
        named.on_silence(&table, GroupId(1));
        assert_eq!(named.owner(&table, SHARD), Some(owner(2, 3)));
    }

    #[test]
    fn an_owner_counts_only_once_its_members_are_known() {
        let (table, mut named) = after_a_move();
        assert!(!named.learn(&table, SHARD, owner(4, 4)));
        assert_eq!(named.owner(&table, SHARD), Some(owner(1, 1)));
        assert_eq!(named.owner(&Table::configured(4, 4, []), SHARD), Some(owner(4, 4)));
    }
}
