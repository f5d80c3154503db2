//! The replicated state of the shardmaster. `apply` changes it.
//!
//! A clone takes O(1), because large parts share their structure. Open orders aren't stored, but computed
//! from this state, see `duties`.

use bincode::{Decode, Encode};
use imbl::{OrdMap, OrdSet, Vector};
use paxos::ids::{Generation, GroupId, LogTime, NodeId};

use crate::balance::ShardPlacement;
use crate::command::Policy;
use crate::dedup::Memory;
use crate::group::{Group, GroupState, Member, NodeInfo};
use crate::history::History;
use crate::ids::{Epoch, GroupRef, Owner, SHARDMASTER, ShardId};
use crate::limits::Limits;
use crate::members::{FormerMember, GroupMembers};
use crate::moves::{Move, OrphanedCopy};
use crate::tenants::Tenancy;

/// The replicated state of the shardmaster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Master {
    pub(crate) limits: Limits,
    pub(crate) log_time: LogTime,
    /// Number of batches that this release couldn't read.
    pub(crate) unreadable: u64,
    pub(crate) history: History,
    /// The shards, indexed by id.
    pub(crate) rows: Vector<Row>,
    pub(crate) groups: OrdMap<GroupId, Group>,
    pub(crate) nodes: OrdMap<NodeId, NodeInfo>,
    pub(crate) moves: OrdMap<ShardId, Move>,
    pub(crate) remnants: OrdMap<(ShardId, GroupRef), OrphanedCopy>,
    /// Increases with each change of a ShardMap, an owner, a group or a node.
    pub(crate) routing_version: u64,
    pub(crate) paused: bool,
    pub(crate) policy: Policy,
    pub(crate) memory: Memory,
    /// Nodes that shouldn't lead groups.
    pub(crate) drained: OrdSet<NodeId>,
    /// The first members of the shardmaster's own group. They are in Genesis, so no snapshot contains them.
    pub(crate) founders: Vec<Member>,
    /// The groups whose members were ever changed.
    pub(crate) members: OrdMap<GroupId, GroupMembers>,
    /// The nodes that were ever removed from a group.
    pub(crate) former: OrdMap<NodeId, FormerMember>,
    /// The groups that were pinned or unpinned by a command, each with its id and whether it is pinned.
    pub(crate) pins: OrdMap<GroupId, (GroupId, bool)>,
    pub(crate) tenancy: Tenancy,
}

/// The state of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Row {
    /// The group that should serve it, according to the latest ShardMap.
    pub(crate) desired: GroupId,
    /// The group that serves it.
    pub(crate) owner: Owner,
    /// The epoch for the next move. Higher than all epochs assigned so far.
    pub(crate) next_epoch: Epoch,
}

impl Master {
    /// The initial state of a cluster: ShardMap 1, all groups active in generation 1 with replicas on all
    /// `members`, and each shard served at epoch 1 by its group in `owners`. No node is registered yet.
    ///
    /// # Panics
    /// If the arguments are inconsistent, which a validated Genesis excludes. There must be at least one
    /// shard, an owner for each shard that is one of the groups, and no group 0.
    pub fn new(shards: u16, groups: &[GroupId], members: &[Member], owners: Vec<GroupId>) -> Master {
        Master::with_limits(Limits::default(), shards, groups, members, owners)
    }

    /// Like [`Master::new`], with other limits.
    ///
    /// # Panics
    /// Like [`Master::new`].
    pub fn with_limits(
        limits: Limits,
        shards: u16,
        groups: &[GroupId],
        members: &[Member],
        owners: Vec<GroupId>,
    ) -> Master {
        assert!(shards > 0, "a Genesis names an owner for each shard");
        assert_eq!(owners.len(), usize::from(shards), "a Genesis names an owner for each shard");
        assert!(owners.iter().all(|owner| groups.contains(owner)), "a Genesis names each owner as a group");
        assert!(!groups.contains(&SHARDMASTER), "group 0 is the shardmaster's own");
        let group_ref = |group: GroupId| GroupRef { group, generation: Generation(1) };
        let mut members = members.to_vec();
        members.sort_unstable();
        let group = |id: &GroupId| {
            (*id, Group { group_ref: group_ref(*id), state: GroupState::Active, members: members.clone() })
        };
        let row = |id: GroupId| Row {
            desired: id,
            owner: Owner { group: group_ref(id), epoch: Epoch(1) },
            next_epoch: Epoch(2),
        };
        let mut master = Master {
            limits,
            log_time: LogTime(0),
            unreadable: 0,
            history: History::new(),
            rows: owners.iter().copied().map(row).collect(),
            groups: groups.iter().map(group).collect(),
            nodes: OrdMap::new(),
            moves: OrdMap::new(),
            remnants: OrdMap::new(),
            routing_version: 1,
            paused: false,
            policy: Policy::default(),
            memory: Memory::default(),
            drained: OrdSet::new(),
            founders: members,
            members: OrdMap::new(),
            former: OrdMap::new(),
            pins: OrdMap::new(),
            tenancy: Tenancy::default(),
        };
        let groups = master.groups.values();
        master.history.push("genesis".to_string(), LogTime(0), Vec::new(), groups, owners.into_iter());
        master
    }

    /// Number of shards in the cluster.
    pub fn shard_count(&self) -> u16 {
        u16::try_from(self.rows.len()).unwrap_or(u16::MAX)
    }

    /// The replicated limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The group that serves a shard; `None` if the shard doesn't exist.
    pub fn owner(&self, shard: ShardId) -> Option<Owner> {
        self.row(shard).map(|row| row.owner)
    }

    /// The group that should serve a shard, according to the latest ShardMap; `None` if the shard doesn't
    /// exist.
    pub fn desired(&self, shard: ShardId) -> Option<GroupId> {
        self.row(shard).map(|row| row.desired)
    }

    /// All groups, by ascending id.
    pub fn groups(&self) -> impl Iterator<Item = &Group> + '_ {
        self.groups.values()
    }

    /// The moves in progress, by ascending shard. A shard has at most one.
    pub fn moves(&self) -> impl Iterator<Item = &Move> + '_ {
        self.moves.values()
    }

    /// The copies that groups must drop, by ascending shard.
    pub fn remnants(&self) -> impl Iterator<Item = &OrphanedCopy> + '_ {
        self.remnants.values()
    }

    /// Whether every shard is at its desired group, no copy must be dropped, and all groups are active.
    pub fn is_at_rest(&self) -> bool {
        self.moves.is_empty()
            && self.remnants.is_empty()
            && self.groups.values().all(|group| group.state == GroupState::Active)
            && self.rows.iter().all(|row| row.desired == row.owner.group.group)
    }

    pub(crate) fn owns_shard(&self, group: GroupId) -> bool {
        self.rows.iter().any(|row| row.owner.group.group == group)
    }

    pub(crate) fn has_move_to(&self, group: GroupId) -> bool {
        self.moves.values().any(|moving| moving.to.group == group)
    }

    pub(crate) fn row(&self, shard: ShardId) -> Option<&Row> {
        self.rows.get(usize::from(shard.0))
    }

    pub(crate) fn shard_rows(&self) -> impl Iterator<Item = (ShardId, Row)> + '_ {
        self.rows.iter().copied().zip(0..).map(|(row, shard)| (ShardId(shard), row))
    }

    /// The desired and the actual group of each shard, indexed by shard.
    pub(crate) fn placements(&self) -> Vec<ShardPlacement> {
        let placement = |row: &Row| ShardPlacement { desired: row.desired, actual: row.owner.group.group };
        self.rows.iter().map(placement).collect()
    }
}
