//! The routing table of this node: which group serves which shard, the members of each group, and the
//! addresses of the nodes. It is initialised from the configuration or a saved table, and later follows the
//! state of the shardmaster.
//!
//! The directory is the only place in a node that knows the owners of shards. It also learns them from refusals.

mod owners;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use daemon::config::{self, Config};
use daemon::refusal::{
    Rejected, SPARE_NODES, STATE_FULL, disputed, group_unreachable, old_release, refusal, refusal_of,
};
use kvstore::command::ShardId;
use kvstore::routing;
use parking_lot::{Mutex, RwLock};
use paxos::ids::{Generation, GroupId, Incarnation, NodeId};
use paxos::mutants::{self, Mutant};
use runtime::api::{Refused, RefusedReason};
use shardmaster::ids::{Epoch, GroupRef, Owner, SHARDMASTER};
use shardmaster::members::GroupMembers;
use shardmaster::placement::spare_groups;
use tokio::sync::Notify;
use wire::v1;

use owners::NamedOwners;

/// The routing table. It is always replaced as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    /// The shardmaster's version; 0 for the table of the configuration, and for a saved one.
    pub(crate) version: u64,
    /// Number of the newest ShardMap.
    pub(crate) config: u64,
    /// Owner of each shard, indexed by shard.
    pub(crate) owners: Vec<Owner>,
    pub(crate) groups: BTreeMap<GroupId, GroupEntry>,
    pub(crate) nodes: BTreeMap<NodeId, NodeEntry>,
}

/// A group with its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupEntry {
    pub(crate) generation: Generation,
    /// Each voter with its incarnation. 0 in the table of the configuration, and if the members have changed: then
    /// no replica may begin with an empty log.
    pub(crate) members: Vec<(NodeId, Incarnation)>,
}

/// The addresses of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeEntry {
    pub(crate) incarnation: Incarnation,
    pub(crate) client: String,
    pub(crate) peer: String,
    pub(crate) http: String,
}

impl NodeEntry {
    /// Whether the node was replaced for good.
    pub(crate) fn is_gone(&self) -> bool {
        let addresses = [&self.client, &self.peer, &self.http];
        self.incarnation != Incarnation(0) && addresses.iter().all(|address| address.is_empty())
    }
}

/// The members of all groups, as far as the shardmaster knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AllMembers {
    pub(crate) groups: Vec<GroupMembers>,
    /// The nodes that are being replaced, or are gone.
    pub(crate) replaced: Vec<NodeId>,
}

/// The shardmaster's group. It is never removed, so it has only one generation.
pub(crate) const MASTER: GroupRef = GroupRef { group: SHARDMASTER, generation: Generation(1) };

/// The current routing table, and facts that never change.
pub(crate) struct Directory {
    pub(crate) node: NodeId,
    /// The cluster's first nodes. They have the first replicas of the shardmaster.
    pub(crate) founders: Vec<NodeId>,
    /// Number of shards in the table. It is read for every call, so it is available without the lock.
    shards: AtomicU16,
    table: RwLock<Arc<Table>>,
    /// Locked after `table`.
    named: RwLock<NamedOwners>,
    /// The leaders that other nodes have named since the last table. They may be outdated, so they never count as members.
    named_leaders: Mutex<BTreeSet<(GroupRef, NodeId)>>,
    members: RwLock<Arc<AllMembers>>,
    /// Notified when a call has found no group that serves its shard.
    doubted: Notify,
    /// Notified when the table is replaced.
    replaced: Notify,
}

impl Table {
    /// Creates the table of the configuration: groups `1..=groups` on all nodes, each with an equal part of
    /// the shards.
    pub(crate) fn configured(
        shards: u16,
        groups: u16,
        nodes: impl IntoIterator<Item = (NodeId, NodeEntry)>,
    ) -> Table {
        let nodes: BTreeMap<NodeId, NodeEntry> = nodes.into_iter().collect();
        let generation = Generation(1);
        let members: Vec<_> = nodes.keys().map(|node| (*node, Incarnation(0))).collect();
        let group = |id| (id, GroupEntry { generation, members: members.clone() });
        let owner = |group| Owner { group: GroupRef { group, generation }, epoch: Epoch(1) };
        let owners = (0..shards).filter_map(|shard| routing::group_of(ShardId(shard), shards, groups));
        Table {
            version: 0,
            config: 1,
            owners: owners.map(owner).collect(),
            groups: routing::groups(groups).map(group).collect(),
            nodes,
        }
    }

    /// Number of shards; 0 until a joined node has its first table.
    pub(crate) fn shards(&self) -> u16 {
        u16::try_from(self.owners.len()).unwrap_or(u16::MAX)
    }

    pub(crate) fn owner(&self, shard: ShardId) -> Option<Owner> {
        self.owners.get(usize::from(shard.0)).copied()
    }

    /// The group, if it has this generation.
    pub(crate) fn group(&self, at: GroupRef) -> Option<&GroupEntry> {
        self.groups.get(&at.group).filter(|group| group.generation == at.generation)
    }

    /// The shards that `group` owns.
    pub(crate) fn shards_of(&self, group: GroupId) -> impl Iterator<Item = ShardId> + '_ {
        let owned = move |(_, owner): &(ShardId, &Owner)| owner.group.group == group;
        (0..).map(ShardId).zip(&self.owners).filter(owned).map(|(shard, _)| shard)
    }

    /// Whether there are enough nodes for another group that shares none of them.
    fn has_spare_nodes(&self) -> bool {
        let sizes: Vec<usize> = self.groups.values().map(|group| group.members.len()).collect();
        spare_groups(self.nodes.values().filter(|node| !node.is_gone()).count(), &sizes) > 0
    }

    /// `host:port` of the client port; empty if it isn't known.
    pub(crate) fn client_address(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |entry| &entry.client)
    }

    /// Encodes the table for clients, with `leaders` as hints.
    pub(crate) fn routing(&self, leaders: &[(GroupId, Option<NodeId>)]) -> v1::Routing {
        let member = |(node, _): &(NodeId, Incarnation)| v1::Member {
            node: node.0,
            client_address: self.client_address(*node).to_string(),
        };
        let leader_of = |group| leaders.iter().find(|(id, _)| *id == group).and_then(|(_, leader)| *leader);
        let groups = self.groups.iter().map(|(id, group)| v1::Group {
            id: id.0,
            generation: group.generation.0,
            members: group.members.iter().map(member).collect(),
            leader: leader_of(*id).map_or(0, |leader| leader.0),
        });
        v1::Routing {
            // A client accepts a table only if its version is above 0.
            version: self.version + 1,
            shards: u32::try_from(self.owners.len()).unwrap_or(u32::MAX),
            groups: groups.collect(),
            owners: self.owners.iter().map(|owner| owner.group.group.0).collect(),
            epochs: self.owners.iter().map(|owner| owner.epoch.0).collect(),
            config: self.config,
        }
    }
}

impl Directory {
    pub(crate) fn new(config: &Config) -> Directory {
        let node = |entry: &config::NodeEntry| {
            let at = NodeEntry {
                incarnation: Incarnation(0),
                client: entry.client.clone(),
                peer: entry.peer.clone(),
                http: entry.http.clone(),
            };
            (NodeId(entry.id), at)
        };
        let nodes = config.nodes.iter().map(node);
        let table = if config.joins {
            // Only the shardmaster knows the shards of an existing cluster.
            Table::configured(0, 0, nodes)
        } else if config.shards == 0 || config.groups == 0 {
            // Genesis will name the shards. Until then, the first group shows operators who the founders are.
            Table::configured(0, 1, nodes)
        } else {
            Table::configured(config.shards, config.groups, nodes)
        };
        let own = NodeId(config.node);
        let founders = table.nodes.keys().copied().filter(|node| !config.joins || *node != own).collect();
        Directory { founders, ..Directory::with(own, table) }
    }

    pub(crate) fn with(node: NodeId, table: Table) -> Directory {
        let shards = AtomicU16::new(table.shards());
        let founders = table.nodes.keys().copied().collect();
        let table = RwLock::new(Arc::new(table));
        let members = RwLock::default();
        let named = RwLock::default();
        Directory {
            node,
            founders,
            shards,
            table,
            named,
            named_leaders: Mutex::default(),
            members,
            doubted: Notify::new(),
            replaced: Notify::new(),
        }
    }

    /// The members of all groups. Empty as long as the shardmaster wasn't asked.
    pub(crate) fn members(&self) -> Arc<AllMembers> {
        self.members.read().clone()
    }

    pub(crate) fn set_members(&self, members: AllMembers) {
        *self.members.write() = Arc::new(members);
    }

    /// The nodes that have the replicas of the shardmaster.
    pub(crate) fn masters(&self) -> Vec<NodeId> {
        let members = self.members();
        let known = members.groups.iter().find(|members| members.group_ref == MASTER);
        known.map_or_else(|| self.founders.clone(), |known| known.present.voters().iter().collect())
    }

    /// The current table.
    pub(crate) fn table(&self) -> Arc<Table> {
        self.table.read().clone()
    }

    /// Replaces the table if this one is newer. Nodes that haven't registered yet keep their configured
    /// addresses.
    pub(crate) fn replace(&self, mut table: Table) {
        let version = table.version;
        let mut held = self.table.write();
        if version <= held.version {
            return;
        }
        for (node, entry) in &held.nodes {
            table.nodes.entry(*node).or_insert_with(|| entry.clone());
        }
        self.shards.store(table.shards(), Ordering::Relaxed);
        self.named.write().trim(&table);
        self.named_leaders.lock().clear();
        *held = Arc::new(table);
        drop(held);
        self.replaced.notify_waiters();
    }

    /// Takes a saved table, which any table of the shardmaster replaces. The configured addresses may be newer, and stay.
    pub(crate) fn restore(&self, mut table: Table) {
        let mut held = self.table.write();
        assert_eq!(held.version, 0, "a saved table is loaded before the shardmaster is asked");
        for (node, entry) in &held.nodes {
            if !table.nodes.get(node).is_some_and(NodeEntry::is_gone) {
                table.nodes.insert(*node, entry.clone());
            }
        }
        self.shards.store(table.shards(), Ordering::Relaxed);
        *held = Arc::new(Table { version: 0, ..table });
    }

    /// Lets any table replace the present one.
    pub(crate) fn reset_version(&self) {
        Arc::make_mut(&mut self.table.write()).version = 0;
        *self.named.write() = NamedOwners::default();
    }

    /// Number of shards in the cluster; 0 while it is unknown.
    pub(crate) fn shards(&self) -> u16 {
        self.shards.load(Ordering::Relaxed)
    }

    /// The version of the current table.
    pub(crate) fn version(&self) -> u64 {
        self.table.read().version
    }

    /// Waits for a newer table. Returns its version.
    pub(crate) async fn newer_than(&self, version: u64) -> u64 {
        loop {
            let replaced = self.replaced.notified();
            let now = self.version();
            if now > version {
                return now;
            }
            replaced.await;
        }
    }

    /// The group to which the calls of a shard go: that of the table, or a newer one that a refusal has named.
    pub(crate) fn owner(&self, shard: ShardId) -> Option<Owner> {
        let table = self.table.read();
        self.named.read().owner(&table, shard)
    }

    /// The [`Directory::owner`] of each shard, at one moment.
    pub(crate) fn owners(&self) -> Vec<Owner> {
        let table = self.table.read();
        let named = self.named.read();
        (0..table.shards()).filter_map(|shard| named.owner(&table, ShardId(shard))).collect()
    }

    pub(crate) fn group_of(&self, shard: ShardId) -> Option<GroupId> {
        self.owner(shard).map(|owner| owner.group.group)
    }

    /// Learns that the group `by` doesn't serve a shard, and which owner it names. Returns whether that one is news.
    pub(crate) fn on_refusal(&self, shard: ShardId, by: GroupId, owner: Option<Owner>) -> bool {
        if mutants::is_on(Mutant::NewOwnerIgnored) {
            return false;
        }
        let table = self.table.read();
        let mut named = self.named.write();
        let is_news = owner.is_some_and(|owner| named.learn(&table, shard, owner));
        if !is_news {
            named.on_refusal(shard, by);
            self.doubt();
        }
        is_news
    }

    /// Learns that no leader of a group answers. It may have left, or be the destination of a cancelled move.
    pub(crate) fn on_silence(&self, group: GroupId) {
        if group != SHARDMASTER {
            let table = self.table.read();
            self.named.write().on_silence(&table, group);
            self.doubt();
        }
    }

    /// Reports that the table may be outdated.
    pub(crate) fn doubt(&self) {
        self.doubted.notify_one();
    }

    /// Waits for the next [`Directory::doubt`]. Only one task may wait.
    pub(crate) async fn doubted(&self) {
        self.doubted.notified().await;
    }

    /// Learns the newer owners in another node's table, the members of their groups, and all leaders. No replica is created
    /// for those, since their incarnations are unknown.
    pub(crate) fn learn_from_node(&self, routing: &v1::Routing) {
        let mut held = self.table.write();
        if routing.shards != u32::from(held.shards()) || mutants::is_on(Mutant::NewOwnerIgnored) {
            return;
        }
        let table = Arc::make_mut(&mut held);
        // A table that the shardmaster has sent since a node's start probably has newer members than a saved one.
        let has_newer_members = table.version == 0 && routing.version > 1;
        let mut named = self.named.write();
        for group in &routing.groups {
            let at = GroupRef { group: GroupId(group.id), generation: Generation(group.generation) };
            let shards = (0..table.shards()).map(ShardId).zip(routing.owners.iter().zip(&routing.epochs));
            let owned = shards.filter(|(_, (owner, _))| **owner == group.id);
            let newer: Vec<(ShardId, Owner)> = owned
                .map(|(shard, (_, epoch))| (shard, Owner { group: at, epoch: Epoch(*epoch) }))
                .filter(|(shard, owner)| table.owner(*shard).is_some_and(|listed| listed.epoch < owner.epoch))
                .collect();
            let is_newer = match table.groups.get(&at.group) {
                Some(known) if known.generation >= at.generation => {
                    known.generation == at.generation && has_newer_members
                }
                // A group without a newer shard may have left. But no table has a move whose end the shardmaster has missed.
                Some(_) | None => !newer.is_empty() || named.has(at),
            };
            if is_newer {
                let members =
                    group.members.iter().map(|member| (NodeId(member.node), Incarnation(0))).collect();
                table.groups.insert(at.group, GroupEntry { generation: at.generation, members });
            }
            if group.leader != 0 {
                self.named_leaders.lock().insert((at, NodeId(group.leader)));
            }
            for (shard, owner) in newer {
                named.learn(table, shard, owner);
            }
        }
    }

    /// Adds the named leaders of a group to the nodes that a search asks. The shardmaster may have failed before any table
    /// had the group's new members.
    pub(crate) fn with_named_leaders(&self, at: GroupRef, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        for (group, leader) in self.named_leaders.lock().iter() {
            if *group == at && !nodes.contains(leader) {
                nodes.push(*leader);
            }
        }
        nodes
    }

    /// Encodes a refusal by the node.
    pub(crate) fn refused(&self, refused: Refused) -> v1::Refusal {
        let leader = refused
            .leader
            .filter(|leader| *leader != self.node || refused.reason != RefusedReason::NotLeader);
        let with_advice;
        let (code, message) = match (refused.reason, leader) {
            (RefusedReason::NotLeader, Some(_)) => (v1::Code::NotLeader, "another node leads the group"),
            (RefusedReason::NotLeader, None) => {
                (v1::Code::NoLeader, "this node knows no leader of the group")
            }
            (RefusedReason::UnknownGroup, _) => {
                (v1::Code::WrongGroup, "this node has no replica of the group")
            }
            (RefusedReason::Busy, _) => {
                (v1::Code::Busy, "the node is overloaded, or waits for memory or disk space")
            }
            (RefusedReason::DiskFull, _) => (v1::Code::DiskFull, "the node's disk is full"),
            (RefusedReason::StateFull, _) if self.table().has_spare_nodes() => {
                with_advice = format!("{STATE_FULL}; {SPARE_NODES}");
                (v1::Code::TooLarge, with_advice.as_str())
            }
            (RefusedReason::StateFull, _) => (v1::Code::TooLarge, STATE_FULL),
            (RefusedReason::TooLarge, _) => (v1::Code::TooLarge, "the request is too large for a log entry"),
            (RefusedReason::Stopping, _) => (v1::Code::Stopping, "the node is stopping"),
            (RefusedReason::Unreachable(group), _) => return group_unreachable(group),
            (RefusedReason::Disputed(group), _) => return disputed(group),
            (RefusedReason::OldRelease(node), _) => return old_release(node),
        };
        let outcome = if refused.outcome_unknown { v1::Outcome::Unknown } else { v1::Outcome::NotExecuted };
        let state_full = refused.reason == RefusedReason::StateFull;
        self.with_leader(v1::Refusal { state_full, ..refusal(code, message, outcome) }, leader)
    }

    /// Whether the cluster has removed this node, and no group of shards needs it any more.
    pub(crate) fn is_removed(&self) -> bool {
        let is_member = |group: &GroupEntry| group.members.iter().any(|(node, _)| *node == self.node);
        self.members().replaced.contains(&self.node) && !self.table().groups.values().any(is_member)
    }

    /// Creates the refusal of a call that the client itself must send to `leader`.
    pub(crate) fn led_by(&self, leader: NodeId) -> v1::Refusal {
        let reason = RefusedReason::NotLeader;
        self.refused(Refused { reason, leader: Some(leader), outcome_unknown: false })
    }

    /// Creates the refusal of a call to the shardmaster, of which this node has no replica. It names a node that has
    /// one.
    pub(crate) fn master_elsewhere(&self) -> v1::Refusal {
        let other = self.masters().into_iter().find(|node| *node != self.node);
        self.with_leader(refusal_of(&Rejected::UnknownGroup), other)
    }

    fn with_leader(&self, refusal: v1::Refusal, leader: Option<NodeId>) -> v1::Refusal {
        let Some(leader) = leader else { return refusal };
        let leader_address = self.table().client_address(leader).to_string();
        v1::Refusal { leader: leader.0, leader_address, ..refusal }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(version: u64, shards: u16) -> Table {
        Table { version, ..Table::configured(shards, 1, []) }
    }

    #[test]
    fn a_node_that_has_not_registered_keeps_its_configured_address() {
        let entry = |client: &str| NodeEntry { client: client.to_string(), ..NodeEntry::default() };
        let configured = [(NodeId(1), entry("a:1")), (NodeId(2), entry("b:2"))];
        let directory = Directory::with(NodeId(1), Table::configured(4, 1, configured));
        let registered = Table::configured(4, 1, [(NodeId(1), entry("c:3"))]);
        directory.replace(Table { version: 1, ..registered });
        let table = directory.table();
        assert_eq!((table.client_address(NodeId(1)), table.client_address(NodeId(2))), ("c:3", "b:2"));
    }

    #[test]
    fn another_nodes_table_adds_a_group_only_for_a_newer_owner() {
        let directory = Directory::with(NodeId(1), table(5, 2));
        let mut other = Table::configured(2, 2, [(NodeId(4), NodeEntry::default())]);
        directory.learn_from_node(&other.routing(&[]));
        assert_eq!(*directory.table(), table(5, 2));
        other.owners[1].epoch = Epoch(2);
        directory.learn_from_node(&other.routing(&[]));
        assert_eq!(directory.owners(), other.owners);
        assert_eq!(directory.table().groups[&GroupId(2)], other.groups[&GroupId(2)]);
    }

    #[test]
    fn another_nodes_table_adds_a_group_that_a_refusal_has_named() {
        let directory = Directory::with(NodeId(1), table(5, 2));
        let other = Table::configured(2, 2, [(NodeId(4), NodeEntry::default())]);
        let owner = Owner { epoch: Epoch(2), ..other.owners[1] };
        assert!(!directory.on_refusal(ShardId(1), GroupId(1), Some(owner)));
        directory.learn_from_node(&other.routing(&[]));
        assert_eq!(directory.owner(ShardId(1)), Some(owner));
    }

    #[test]
    fn a_leader_in_another_nodes_table_is_asked_until_the_next_table_but_is_no_member() {
        let own = table(5, 2);
        let directory = Directory::with(NodeId(1), own.clone());
        for leader in [Some(NodeId(5)), Some(NodeId(4)), None] {
            directory.learn_from_node(&own.routing(&[(GroupId(1), leader)]));
        }
        let asked = || directory.with_named_leaders(own.owners[0].group, vec![NodeId(4)]);
        assert_eq!(asked(), [4, 5].map(NodeId));
        assert_eq!(*directory.table(), own);
        directory.replace(table(6, 2));
        assert_eq!(asked(), [NodeId(4)]);
    }

    #[test]
    fn an_older_table_is_not_taken() {
        let directory = Directory::with(NodeId(1), table(0, 4));
        directory.replace(table(5, 6));
        directory.replace(table(4, 7));
        assert_eq!((directory.table().version, directory.table().owners.len()), (5, 6));
        assert_eq!(directory.version(), 5);
    }
}
