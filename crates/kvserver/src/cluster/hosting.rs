//! Makes this node follow the shardmaster's state: updates its routing table and its list of peers, and
//! creates and removes replicas. It also registers the addresses of this node.
//!
//! A replica begins empty only together with its group. If a group's members have changed, a node joins it with
//! the membership that names the node, and leaves it when the group's leader says so.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::lifecycle::Phase;
use kvstore::machine::{self, Machine};
use paxos::ids::{Generation, GroupId, Incarnation, Slot};
use paxos::mutants::{self, Mutant};
use runtime::api::Handle;
use runtime::hosting::{Dismissal, HostError, HostSpec, JoinSpec, Peer};
use shardmaster::command::Command;
use shardmaster::group::NodeInfo;
use shardmaster::ids::{GroupRef, SHARDMASTER};
use shardmaster::members::GroupMembers;
use shardmaster::query::{Answer, Query, RoutingTable};
use tokio::time::{Instant, timeout};

use crate::cluster::saved_routing::SavedRouting;
use crate::groups::client::GroupClient;
use crate::groups::members::LeaderReport;
use crate::node::context::NodeContext;
use crate::node::directory::{AllMembers, GroupEntry, NodeEntry, Table};

/// Minimum time between two reads of the shardmaster's state from the local replica.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the shardmaster's leader is queried if there is no local replica.
const ASK: Duration = Duration::from_millis(200);
/// How long the local replica of the shardmaster may have no leader until others are asked. This node may not be a
/// member any more.
const LEADERLESS: Duration = Duration::from_secs(2);
/// How often this node registers its addresses, until it sees them in the table.
const REGISTER: Duration = Duration::from_millis(500);
/// Number of failed registrations in a row after which a warning is logged.
const REGISTER_FAILURES_WARNED: u32 = 20;
/// How often a node checks that its table isn't ahead of the shardmaster's.
const CHECK_VERSION: Duration = Duration::from_secs(10);

/// Makes this node follow the shardmaster.
pub(crate) struct GroupHosting {
    context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
    handle: Handle<Machine>,
    /// Addresses at which other nodes and clients reach this node.
    own: NodeInfo,
    /// When this node last registered.
    registered: Option<Instant>,
    /// Number of registrations in a row that the shardmaster hasn't answered.
    register_failures: u32,
    /// When the shardmaster's leader was last known here.
    led: Instant,
    /// The version of the routing table for which the members were read.
    members_version: u64,
    /// When this node last asked to leave each group.
    dismissed: BTreeMap<GroupId, Instant>,
    /// Whether the local replica of the shardmaster was outvoted at the last check.
    was_outvoted: bool,
    /// Time of the last comparison of the table's version with the shardmaster's.
    version_checked: Instant,
    saved: Arc<SavedRouting>,
    /// The newest table, until it is saved.
    unsaved: Option<RoutingTable>,
    /// The version of the table that was loaded at the start.
    restored_version: u64,
}

impl GroupHosting {
    pub(crate) fn new(
        groups: Arc<GroupClient>,
        handle: Handle<Machine>,
        own: NodeInfo,
        saved: Arc<SavedRouting>,
    ) -> GroupHosting {
        GroupHosting {
            context: groups.context.clone(),
            groups,
            handle,
            own,
            registered: None,
            register_failures: 0,
            led: Instant::now(),
            members_version: 0,
            dismissed: BTreeMap::new(),
            was_outvoted: false,
            version_checked: Instant::now(),
            saved,
            unsaved: None,
            restored_version: 0,
        }
    }

    /// Routes by the saved table until the shardmaster answers. Replicas are neither created nor dropped by it.
    pub(crate) async fn restore(&mut self) {
        let Some((routing, members)) = self.saved.load().await else { return };
        let table = table_of(routing);
        self.restored_version = table.version;
        self.handle.set_peers(peers(&table));
        self.handle.set_group_count(table.groups.len());
        self.handle.set_replaced(members.replaced.clone());
        self.context.directory.restore(table);
        self.context.directory.set_members(members);
    }

    /// Follows the shardmaster until the process stops.
    pub(crate) async fn run(mut self) {
        let mut updates = self.context.node.updates();
        while self.context.lifecycle.phase() == Phase::Serving {
            let here = self.follows_master();
            self.discard_diverged_table(here).await;
            if !here {
                tokio::time::sleep(ASK).await;
            }
            updates.mark_unchanged();
            // All steps run, even if the first one fails.
            let renewed = self.renew(here).await;
            let done = [renewed, self.host().await, self.change_memberships().await, self.register().await];
            tokio::time::sleep(POLL_INTERVAL).await;
            if here && done == [true; 4] {
                let has_leader = self.context.leader_of(SHARDMASTER).is_some();
                // There may never be a change, if the replica has no leader or the disk becomes full.
                if matches!(timeout(LEADERLESS, updates.changed()).await, Ok(Err(_))) {
                    return;
                }
                if has_leader {
                    self.led = Instant::now();
                }
            }
        }
    }

    /// The table of a diverged replica may be wrong, and its version may be ahead of the shardmaster's. That replica may
    /// be the local one, or a former leader.
    async fn discard_diverged_table(&mut self, here: bool) {
        let is_outvoted = self.handle.is_outvoted(SHARDMASTER);
        let is_new_verdict = is_outvoted && !self.was_outvoted;
        self.was_outvoted = is_outvoted;
        if is_new_verdict || self.check_for_higher_version(here).await {
            self.context.directory.reset_version();
            self.members_version = 0;
        }
    }

    /// Asks the shardmaster's leader, if that is due. Returns whether its table has a lower version than the local one.
    async fn check_for_higher_version(&mut self, here: bool) -> bool {
        if self.version_checked.elapsed() < CHECK_VERSION {
            return false;
        }
        self.version_checked = Instant::now();
        let Some(newer_than) = self.context.directory.version().checked_sub(1) else { return false };
        let query = Query::Routing { newer_than };
        if here && !matches!(self.ask_master(query.clone(), here).await, Some(Answer::Unchanged)) {
            return false;
        }
        // The local replica may lag, so only the leader's answer decides.
        matches!(self.groups.query(query, Duration::ZERO).await, Ok(Answer::Unchanged))
    }

    /// Whether this node has a replica of the shardmaster that follows a leader, or did so a moment ago. With a full disk, it
    /// knows the leader but learns nothing.
    fn follows_master(&mut self) -> bool {
        if self.context.leader_of(SHARDMASTER).is_some() {
            self.led = Instant::now();
        }
        self.context.node.generation(SHARDMASTER).is_some()
            && self.led.elapsed() < LEADERLESS
            && !self.context.has_full_disk()
    }

    /// Replaces the local routing table if the shardmaster's is newer. Returns whether the shardmaster's
    /// table could be read.
    async fn renew(&mut self, here: bool) -> bool {
        let query = Query::Routing { newer_than: self.context.directory.version() };
        let Some(answer) = self.ask_master(query, here).await else { return false };
        if let Answer::Routing(routing) = answer {
            self.unsaved = Some(routing.clone());
            let table = table_of(routing);
            self.handle.set_peers(peers(&table));
            self.handle.set_group_count(table.groups.len());
            let gone = table.nodes.iter().filter(|(_, entry)| entry.is_gone());
            for (node, _) in gone {
                self.handle.remove_peer(*node);
            }
            self.context.directory.replace(table);
        }
        let version = self.context.directory.version();
        if self.members_version < version
            && let Some(Answer::Members { groups, replaced }) = self.members_since(version, here).await
        {
            self.handle.set_replaced(replaced.clone());
            self.context.directory.set_members(AllMembers { groups, replaced });
            self.members_version = version;
        }
        let directory = &self.context.directory;
        if let Some(routing) = self.unsaved.take_if(|_| self.members_version == version)
            && !directory.masters().contains(&directory.node)
        {
            self.saved.save(&routing, &directory.members());
        }
        true
    }

    /// Reads members that are at least as new as this version of the table. They aren't read again until the next version.
    async fn members_since(&self, version: u64, here: bool) -> Option<Answer> {
        if !here && let Ok(answer) = self.groups.query(Query::Members, Duration::ZERO).await {
            return Some(answer);
        }
        // The table may have come from the leader, and the local replica may lag or have been removed.
        let local = self.read_replica(Query::Routing { newer_than: version - 1 }).await?;
        if matches!(local, Answer::Unchanged) { None } else { self.read_replica(Query::Members).await }
    }

    async fn ask_master(&self, query: Query, here: bool) -> Option<Answer> {
        if !here && let Ok(answer) = self.groups.query(query.clone(), Duration::ZERO).await {
            return Some(answer);
        }
        // Without a majority, the local state is the best that this node can know. But a former member may have saved a
        // newer table than its replica has (P24).
        let answer = self.read_replica(query).await?;
        let is_older = matches!(&answer, Answer::Routing(table) if table.version < self.restored_version);
        (!is_older || self.context.leader_of(SHARDMASTER).is_some()).then_some(answer)
    }

    async fn read_replica(&self, query: Query) -> Option<Answer> {
        self.context.node.generation(SHARDMASTER)?;
        match self.context.read(SHARDMASTER, machine::Query::Master(query)).await {
            Some(machine::Answer::Master(answer)) => Some(answer),
            _ => None,
        }
    }

    /// Joins groups whose members have changed, and leaves them. Returns whether all replicas match the members.
    async fn change_memberships(&mut self) -> bool {
        if self.members_version == 0 {
            // The members are unknown, saved, or from an outvoted replica.
            return false;
        }
        let members = self.context.directory.members();
        let me = self.context.directory.node;
        let hosted = self.handle.hosted();
        let mut all = true;
        for members in members.groups.iter().filter(|members| members.present.since > Slot(0)) {
            let GroupRef { group, generation } = members.group_ref;
            let done = match (members.present.contains(me), hosted.contains(&(group, generation))) {
                (true, false) => {
                    let membership = Arc::new(members.present.clone());
                    self.handle.join(JoinSpec { group, generation, membership }).await
                }
                (false, true) if members.saved || mutants::is_on(Mutant::DroppedUnsettled) => {
                    self.leave(members).await
                }
                // The group may still need the replica of a former member.
                (true, true) | (false, true | false) => continue,
            };
            match done {
                Ok(()) => tracing::info!(%group, "the members of the group have changed"),
                Err(error) => {
                    all = false;
                    tracing::debug!(%group, %error, "the replica stays as it is");
                }
            }
        }
        all
    }

    /// Asks the leader of a group that this node doesn't belong to any more, and drops the replica if it agrees.
    async fn leave(&mut self, members: &GroupMembers) -> Result<(), HostError> {
        let GroupRef { group, generation } = members.group_ref;
        let needed = Err(HostError::StillNeeded { group });
        if self.dismissed.get(&group).is_some_and(|at| at.elapsed() < ASK) {
            return needed;
        }
        self.dismissed.insert(group, Instant::now());
        let Ok(LeaderReport { report, .. }) = self.groups.step_members(members.group_ref, None).await else {
            return needed;
        };
        // Only the membership that the shardmaster knows to be on the disks of a majority counts.
        let since = report.membership.since;
        let Some(ballot) = report.dismisses_at.filter(|_| since == members.present.since) else {
            return needed;
        };
        // The ballot names the node that was asked. One of the previous release also answers at another's address.
        if !matches!(timeout(LEADERLESS, self.groups.load_of(ballot.node)).await, Ok(Some(_))) {
            return needed;
        }
        self.handle.leave(Dismissal { group, generation, ballot, since }).await
    }

    /// Creates and removes replicas on this node. Returns whether all replicas match the routing table.
    /// Groups that are newer than the table are ignored.
    async fn host(&self) -> bool {
        let table = self.context.directory.table();
        if table.version == 0 {
            return false;
        }
        let mut all = true;
        let me = self.context.directory.node;
        let hosted = self.handle.hosted();
        for (group, generation) in &hosted {
            if is_gone(&table, *group, *generation) {
                // The local table may come from a replica of the shardmaster that has diverged.
                if !self.confirmed_table().await.is_some_and(|table| is_gone(&table, *group, *generation)) {
                    all = false;
                    continue;
                }
                match self.handle.unhost(*group, *generation).await {
                    Ok(()) => tracing::info!(%group, generation = generation.0, "the group is gone"),
                    Err(error) => {
                        all = false;
                        tracing::warn!(%group, %error, "failed to remove a replica");
                    }
                }
            }
        }
        for (group, entry) in &table.groups {
            let member = entry.members.iter().find(|(node, _)| *node == me);
            let Some((_, incarnation)) = member.filter(|(_, named)| *named != Incarnation(0)) else {
                continue;
            };
            if hosted.contains(&(*group, entry.generation)) {
                continue;
            }
            let voters = entry.members.iter().map(|(node, _)| *node).collect();
            let spec =
                HostSpec { group: *group, generation: entry.generation, voters, incarnation: *incarnation };
            match self.handle.host(spec).await {
                Ok(()) => tracing::info!(%group, generation = entry.generation.0, "created a replica"),
                Err(error) => {
                    all = false;
                    tracing::debug!(%group, %error, "failed to create a replica");
                }
            }
        }
        all
    }

    /// The routing table of the shardmaster's leader.
    async fn confirmed_table(&self) -> Option<Table> {
        match self.groups.query(Query::Routing { newer_than: 0 }, Duration::ZERO).await {
            Ok(Answer::Routing(routing)) => Some(table_of(routing)),
            _ => None,
        }
    }

    /// Registers the addresses of this node, unless the table already contains them. Returns whether it does.
    async fn register(&mut self) -> bool {
        let table = self.context.directory.table();
        let known = table.nodes.get(&self.context.directory.node);
        if known.is_some_and(NodeEntry::is_gone) {
            // Another node has taken its place, for good.
            return true;
        }
        let right = known.is_some_and(|entry| *entry == entry_of(&self.own));
        if right || self.registered.is_some_and(|at| at.elapsed() < REGISTER) {
            return right;
        }
        self.registered = Some(Instant::now());
        match self.groups.submit(Command::Register(self.own.clone()), Duration::ZERO).await {
            Ok(shardmaster::command::Reply::Refused(refusal)) => {
                tracing::warn!(%refusal, "the shardmaster refused to register this node");
            }
            Ok(_) => self.register_failures = 0,
            Err(error) => {
                self.register_failures = self.register_failures.saturating_add(1);
                if self.register_failures == REGISTER_FAILURES_WARNED {
                    tracing::warn!(%error, "waiting for the shardmaster to register the addresses of this node");
                }
            }
        }
        false
    }
}

/// Whether a table says that this generation of a group has left the cluster.
fn is_gone(table: &Table, group: GroupId, generation: Generation) -> bool {
    let is_listed = table.groups.get(&group).is_some_and(|entry| entry.generation == generation);
    group != SHARDMASTER && !is_listed && generation.0 <= table.config
}

fn table_of(routing: RoutingTable) -> Table {
    let group = |group: &shardmaster::group::Group| {
        let members = group.members.iter().map(|member| (member.node, member.incarnation)).collect();
        let entry = GroupEntry { generation: group.group_ref.generation, members };
        (group.group_ref.group, entry)
    };
    Table {
        version: routing.version,
        config: routing.config.0,
        owners: routing.owners,
        groups: routing.groups.iter().map(group).collect(),
        nodes: routing.nodes.iter().map(|node| (node.node, entry_of(node))).collect(),
    }
}

fn entry_of(node: &NodeInfo) -> NodeEntry {
    NodeEntry {
        incarnation: node.incarnation,
        client: node.client.clone(),
        peer: node.peer.clone(),
        http: node.http.clone(),
    }
}

fn peers(table: &Table) -> Vec<Peer> {
    let registered = |entry: &NodeEntry| entry.incarnation != Incarnation(0) && !entry.peer.is_empty();
    let known = table.nodes.iter().filter(|(_, entry)| registered(entry));
    known
        .map(|(node, entry)| Peer {
            node: *node,
            incarnation: entry.incarnation,
            address: entry.peer.clone(),
        })
        .collect()
}
