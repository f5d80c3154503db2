//! Queries to the shardmaster and their answers. Every replica can answer them from its applied state.

use bincode::{Decode, Encode};
use paxos::ids::{GroupId, Incarnation, NodeId, Slot};

use crate::command::{Command, Policy, Reply};
use crate::duties::Duty;
use crate::group::{Group, NodeInfo};
use crate::history::{MapChange, ShardMap};
use crate::ids::{ConfigNum, Epoch, Owner, ShardId};
use crate::master::Master;
use crate::members::{GroupMembers, Layout};
use crate::moves::{Move, OrphanedCopy, Phase, RemnantKind};
use crate::rebalance::View;
use crate::tenants::Tenancy;

/// Maximum number of history lines in one answer.
pub const HISTORY_LINES_MAX: u32 = 1_000;

/// A query to the shardmaster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Query {
    /// A ShardMap; the latest one if no number is given.
    Map(Option<ConfigNum>),
    /// The changes of the desired assignment, in order.
    History {
        /// The first ShardMap.
        from: ConfigNum,
        /// Maximum number of lines, limited to [`HISTORY_LINES_MAX`].
        limit: u32,
    },
    /// The routing table.
    Routing {
        /// The version that the client already has; 0 for none.
        newer_than: u64,
    },
    /// All shards that are moving, are waiting to move, or have orphaned copies, with the reasons.
    Migrations,
    /// The registered nodes.
    Nodes,
    /// The open orders to groups.
    Duties,
    /// The rebalancing policy.
    Policy,
    /// The input for rebalancing.
    Rebalance,
    /// The reply that a command would get. Changes nothing.
    DryRun(Command),
    /// The drained nodes.
    Drained,
    /// The members of all groups.
    Members,
    /// The input for the placement of replicas.
    Layout,
    /// The tenants.
    Tenants,
}

/// The answer to the query of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Answer {
    /// `None` if the number doesn't exist.
    Map(Option<ShardMap>),
    /// Ordered by ascending number.
    History(Vec<MapChange>),
    /// Answer to Routing, if the client already has the latest version.
    Unchanged,
    /// Answer to Routing, with a newer version.
    Routing(RoutingTable),
    /// Ordered by ascending shard.
    Migrations(Vec<Migration>),
    /// Ordered by ascending id.
    Nodes(Vec<NodeInfo>),
    /// The order has no meaning.
    Duties(Vec<Duty>),
    /// The current settings.
    Policy {
        /// Whether moves are paused.
        paused: bool,
        /// The rebalancing policy.
        policy: Policy,
    },
    /// The input for rebalancing.
    Rebalance {
        /// The desired and the actual assignment.
        view: View,
        /// The rebalancing policy.
        policy: Policy,
    },
    /// The reply that the command would get.
    DryRun(Reply),
    /// Ordered by ascending id.
    Drained(Vec<NodeId>),
    /// The members of all groups.
    Members {
        /// Ordered by ascending group. The first one is the shardmaster's own.
        groups: Vec<GroupMembers>,
        /// The nodes that are being replaced, or are gone, in ascending order.
        replaced: Vec<NodeId>,
    },
    /// The input for the placement of replicas.
    Layout(Layout),
    /// The tenants, and all groups at the same moment.
    Tenants(Tenancy, Vec<Group>),
}

/// The group that serves each shard, and the addresses of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct RoutingTable {
    /// Increases with each change of this table.
    pub version: u64,
    /// The latest ShardMap.
    pub config: ConfigNum,
    /// Number of shards.
    pub shards: u16,
    /// The owner of each shard, indexed by shard.
    pub owners: Vec<Owner>,
    /// All groups, by ascending id. Nodes host replicas of these groups only.
    pub groups: Vec<Group>,
    /// The registered nodes, by ascending id.
    pub nodes: Vec<NodeInfo>,
}

/// A shard that is moving, is waiting to move, or has an orphaned copy. A shard that moves again while an
/// older copy is being dropped has several entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Migration {
    /// The shard.
    pub shard: ShardId,
    /// The source: the group that serves the shard, or did so when the move began.
    pub from: GroupId,
    /// The destination. For a completed move, the group that serves the shard now.
    pub to: GroupId,
    /// The epoch of the move; 0 if it hasn't started.
    pub epoch: Epoch,
    /// The current state.
    pub state: MigrationState,
    /// The reason for this state, or what the shard is waiting for, as text.
    pub reason: String,
}

/// The state of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum MigrationState {
    /// The move hasn't started.
    Waiting,
    /// The destination copies the data.
    Copying,
    /// The source is asked to cancel the move.
    Cancelling,
    /// The destination is asked to give up the move.
    Abandoning,
    /// The source is ordered to serve again.
    Thawing,
    /// The destination of a cancelled move drops its copy.
    Dropping,
    /// The source of a completed move drops its copy.
    Releasing,
    /// The shard can't move before a backup is restored, and no restore has begun. The shardmaster doesn't know this, so
    /// the node that lists the migrations sets it.
    AwaitingBackup,
}

impl MigrationState {
    /// The name of the state, for display.
    pub fn word(self) -> &'static str {
        match self {
            MigrationState::Waiting => "waiting",
            MigrationState::Copying => "copying",
            MigrationState::Cancelling => "cancelling",
            MigrationState::Abandoning => "abandoning",
            MigrationState::Thawing => "thawing",
            MigrationState::Dropping => "dropping",
            MigrationState::Releasing => "releasing",
            MigrationState::AwaitingBackup => "awaiting_backup",
        }
    }

    /// Whether a move has started, and its outcome isn't known yet.
    pub fn is_open(self) -> bool {
        match self {
            MigrationState::Copying
            | MigrationState::Cancelling
            | MigrationState::Abandoning
            | MigrationState::Thawing => true,
            MigrationState::Waiting
            | MigrationState::Dropping
            | MigrationState::Releasing
            | MigrationState::AwaitingBackup => false,
        }
    }
}

impl Master {
    /// The changes from a ShardMap on, at most `limit` and [`HISTORY_LINES_MAX`].
    pub(crate) fn history_lines(&self, from: ConfigNum, limit: u32) -> Vec<MapChange> {
        let lines = (from.0.max(1)..=self.history.latest().0).map(|n| self.history.change(ConfigNum(n)));
        let most = limit.min(HISTORY_LINES_MAX) as usize;
        lines.flatten().take(most).cloned().collect()
    }

    /// The current routing table.
    pub fn routing(&self) -> RoutingTable {
        RoutingTable {
            version: self.routing_version,
            config: self.history.latest(),
            shards: self.shard_count(),
            owners: self.rows.iter().map(|row| row.owner).collect(),
            groups: self.groups.values().map(|group| self.routed(group)).collect(),
            nodes: self.nodes.values().cloned().collect(),
        }
    }

    /// A group for the routing table. If its members have changed, the table doesn't name their data directories.
    /// So no node creates an empty replica, as it may only for a new group (P4).
    fn routed(&self, group: &Group) -> Group {
        let has_changed = |members: &GroupMembers| members.present.since > Slot(0);
        let mut group = group.clone();
        if self.members.get(&group.group_ref.group).is_some_and(has_changed) {
            for member in &mut group.members {
                member.incarnation = Incarnation(0);
            }
        }
        group
    }

    /// All shards that are moving, are waiting to move, or have orphaned copies, in ascending order.
    pub fn migrations(&self) -> Vec<Migration> {
        let pairs = self.pairs();
        let waiting = self.misplaced_shards().into_iter().map(|(shard, row)| Migration {
            shard,
            from: row.owner.group.group,
            to: row.desired,
            epoch: Epoch(0),
            state: MigrationState::Waiting,
            reason: self
                .waits(shard, &row, &pairs)
                .map_or_else(|| "begins with the next command".to_string(), |wait| wait.to_string()),
        });
        let moving = self.moves.values().map(Move::migration);
        let left = self.remnants.values().map(|remnant| self.dropping(remnant));
        let mut all: Vec<Migration> = waiting.chain(moving).chain(left).collect();
        all.sort_by_key(|migration| (migration.shard, migration.epoch));
        all
    }

    fn dropping(&self, remnant: &OrphanedCopy) -> Migration {
        let owner = self.owner(remnant.shard).map_or(remnant.group_ref.group, |owner| owner.group.group);
        let group = remnant.group_ref.group.0;
        let (from, to, state, reason) = match remnant.kind {
            RemnantKind::Frozen => (
                remnant.group_ref.group,
                owner,
                MigrationState::Releasing,
                format!("group {group} still has to drop its old copy"),
            ),
            RemnantKind::Staged => (
                owner,
                remnant.group_ref.group,
                MigrationState::Dropping,
                format!("group {group} still has to drop its partial copy: the move was cancelled"),
            ),
        };
        Migration { shard: remnant.shard, from, to, epoch: remnant.epoch, state, reason }
    }
}

impl Move {
    fn migration(&self) -> Migration {
        let from = self.from.group;
        let to = self.to.group;
        let (state, reason) = match self.phase {
            Phase::Ordered => {
                (MigrationState::Copying, format!("group {} copies from group {}", to.0, from.0))
            }
            Phase::Cancelling => (
                MigrationState::Cancelling,
                format!("no longer assigned to group {}: waiting for group {}", to.0, from.0),
            ),
            Phase::Recalling => (
                MigrationState::Cancelling,
                format!("group {} abandoned the move: waiting for group {}", to.0, from.0),
            ),
            Phase::Abandoning => (
                MigrationState::Abandoning,
                format!("frozen at group {}: only group {} can finish the move", from.0, to.0),
            ),
            Phase::Thawing => (MigrationState::Thawing, format!("group {} will serve it again", from.0)),
        };
        Migration { shard: self.shard, from, to, epoch: self.epoch, state, reason }
    }
}
