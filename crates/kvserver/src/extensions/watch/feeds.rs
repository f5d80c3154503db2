//! Notifies the watchers on this node of the shards that have changes for them.
//!
//! One task for each group reads the changes of watched keys: each change once, however many clients watch. It finds the
//! watchers of a key by the key and by its prefixes, *marks* the shard for them, and keeps the newest changes. A watcher
//! that had seen everything before takes these *shared* changes. Any other reads the changes itself, from the version up
//! to which it has seen them. So the node keeps nothing for a client that reads slowly, and a change can't be lost between
//! a client's old and new position (P11).
//!
//! The changes come from the replicas on this node, whether they lead or not: whatever they have applied is chosen.
//! The leaders of other groups get a [long poll](super::long_poll). No group waits for another.

mod follower;
mod subscription;
#[cfg(test)]
mod tests;
mod waking;
mod watchers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use daemon::refusal::{disputed, refusal, status_of};
use kvstore::command::ShardId;
use kvstore::machine;
use kvstore::query::{Answer, CHANGES_BYTES_MAX, Change, Query, ShardChanges, WatchFilter, WatchedKeys};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use shardmaster::ids::{GroupRef, Owner};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use wire::v1;

use crate::groups::client::{GroupClient, GroupClientError};
use crate::node::context::NodeContext;
use crate::node::directory::{NodeEntry, Table};
use follower::Follower;
pub(crate) use subscription::{Found, Subscription};
use watchers::{Mark, Marks, Watchers};

/// Maximum number of watchers on a node.
pub(crate) const WATCHERS_MAX: usize = 16_384;
/// When the shared changes take more bytes, they are dropped before the next ones are added.
const SHARED_BYTES_MAX: usize = CHANGES_BYTES_MAX;
/// Memory that a shared change takes besides its key and value, in bytes.
const CHANGE_OVERHEAD: usize = 128;
/// Interval at which the node checks the leaders, and polls for changes without a notification.
pub(crate) const TICK: Duration = Duration::from_millis(200);
/// Time after which the command to watch a shard is repeated while it has watchers. Its effect lasts more than twice
/// as long, because a frozen shard ignores the command, and may serve again later.
const RENEW: Duration = Duration::from_secs(240);
/// Minimum time between two commands to watch the same shard.
const RECORD_AGAIN: Duration = Duration::from_secs(1);
/// How long a group may have no leader before its watchers are sent to another node. This node may be cut off.
pub(crate) const LEADERLESS: Duration = Duration::from_secs(2);
/// Time after which a replica must have the changes that its leader had, or its watchers are sent to another node. That is
/// noticed within twice this time.
const LAG_MAX: Duration = Duration::from_secs(2);
/// How long a watcher waits for a shard that can't be read before it is sent to another node.
pub(crate) const STUCK: Duration = Duration::from_secs(5);
/// First and longest pause before such a shard is read again. The pause doubles each time.
pub(crate) const RETRY_MIN: Duration = Duration::from_millis(5);
pub(crate) const RETRY_MAX: Duration = Duration::from_millis(200);
/// How long to wait for the answer of another node.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a read of the shardmaster's routing table. It follows a wait of [`LEADERLESS`], and a client waits only
/// three seconds for its first response.
const ROUTING_TIMEOUT: Duration = Duration::from_millis(500);

/// The watched shards of a node, and their watchers.
pub(crate) struct Feeds {
    pub(crate) context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
    state: Mutex<State>,
    /// The origin of [`waking::GRID`].
    created: Instant,
    /// Notified when the watched shards or their owners have changed.
    rerouted: Notify,
    /// Notified when watchers must be woken, and when the first one comes.
    queued: Notify,
}

#[derive(Default)]
struct State {
    shards: BTreeMap<ShardId, Feed>,
    watchers: Watchers,
    /// The groups that have watched shards. Each has a [`Follower`].
    groups: BTreeMap<GroupRef, GroupFeed>,
    /// For each group, a lock that is held while a command to watch shards is under way. So many new watchers need
    /// only a few commands.
    recording: BTreeMap<GroupRef, Weak<tokio::sync::Mutex<()>>>,
    /// Number of reads of changed keys so far.
    reads: u64,
    /// Number of changes in the watched shards so far.
    changes: u64,
    /// Size of the shared changes, in bytes.
    shared_bytes: usize,
    /// When each group on this node was first seen without a leader.
    leaderless: BTreeMap<GroupId, Instant>,
    /// Since when groups without a replica on this node haven't answered.
    silent: BTreeMap<GroupId, Instant>,
    /// When the watchers were last woken because of such groups.
    woken: Option<Instant>,
    /// Groups whose replica on this node lacks changes that their leader had a while ago.
    lagging: BTreeSet<GroupId>,
    /// The watched shards that no group has served to this node for a while. It may not know or reach their new group.
    unserved: BTreeSet<ShardId>,
    /// The version of the routing table for which `nodes` was checked, and how often `nodes` has changed.
    table_version: Option<u64>,
    node_changes: u64,
    /// The client addresses of all nodes.
    nodes: Arc<[String]>,
}

/// A group with watched shards.
#[derive(Default)]
struct GroupFeed {
    shards: Vec<ShardId>,
    /// Notified when there are other shards to read.
    changed: Arc<Notify>,
}

/// A read of the changes in some shards, for all watchers.
struct KeysRead {
    group: GroupId,
    number: u64,
    /// The shards, with the versions after which to read.
    shards: Vec<(ShardId, Option<u64>)>,
    filter: WatchFilter,
    /// False while the leader may have the previous release, which tells only the keys.
    has_values: bool,
}

/// A shard with watchers.
#[derive(Default)]
struct Feed {
    watchers: usize,
    /// All watchers are marked for the changes through this version. `None` until one of them has read the shard.
    seen: Option<u64>,
    /// The changes after `seen` are no longer kept, so all watchers must look for themselves.
    has_gap: bool,
    /// The changes after `shared_after` that were read for watchers, in order.
    shared: Vec<Change>,
    shared_after: u64,
    previous: bool,
    /// The watchers that came after the last read of changed keys began. Its filter may have left out their keys.
    newcomers: Vec<Arc<Marks>>,
    /// The number of that read. After a move, an earlier one may still be under way in another group.
    read: u64,
    /// The group that served the shard in the last read of changed keys.
    served_by: Option<GroupId>,
    /// Since when each such read has been refused.
    refused_since: Option<Instant>,
    /// When the last command to watch the shard was executed.
    recorded: Option<Instant>,
}

impl Feed {
    /// Whether the reads of this node lack something that the leader of `group` has answered earlier.
    fn lags_behind(&self, group: GroupId, at_leader: &ShardChanges) -> bool {
        match at_leader {
            ShardChanges::Changes { through, .. } => self.seen.is_some_and(|seen| seen < *through),
            // A replica that has missed a move would report no changes for good.
            ShardChanges::Elsewhere(Some(_)) => self.served_by == Some(group),
            ShardChanges::Elsewhere(None)
            | ShardChanges::Gap
            | ShardChanges::Unwatched
            | ShardChanges::Behind => false,
        }
    }
}

impl State {
    /// Begins a read of the changed keys in a group.
    fn begin_read(&mut self, owner: GroupRef, has_values: bool) -> KeysRead {
        self.reads += 1;
        let mut shards = Vec::new();
        for shard in self.groups.get(&owner).iter().flat_map(|group| &group.shards) {
            let Some(feed) = self.shards.get_mut(shard) else { continue };
            feed.newcomers = Vec::new();
            feed.read = self.reads;
            if let Some(seen) = feed.seen {
                shards.push((*shard, (!feed.has_gap).then_some(seen)));
            }
        }
        KeysRead {
            group: owner.group,
            number: self.reads,
            shards,
            filter: self.watchers.filter(),
            has_values,
        }
    }

    /// Drops all shared changes if they take too much memory. A watcher that still lacks them reads them itself.
    fn limit_shared(&mut self) {
        if self.shared_bytes > SHARED_BYTES_MAX {
            self.shared_bytes = 0;
            for feed in self.shards.values_mut() {
                feed.shared = Vec::new();
                feed.shared_after = feed.seen.unwrap_or(0);
            }
        }
    }
}

impl Feeds {
    pub(crate) fn new(groups: Arc<GroupClient>) -> Arc<Feeds> {
        Arc::new(Feeds {
            context: groups.context.clone(),
            groups,
            state: Mutex::default(),
            created: Instant::now(),
            rerouted: Notify::new(),
            queued: Notify::new(),
        })
    }

    /// The number of all watchers, and at most `max` watched prefixes and keys with their numbers of watchers.
    pub(crate) fn watched(&self, max: usize) -> (usize, Vec<(WatchedKeys, usize)>) {
        let Watchers { count, by_key, by_prefix, .. } = &self.state.lock().watchers;
        let prefixes =
            by_prefix.values().flatten().map(|(it, all)| (WatchedKeys::Prefix(it.clone()), all.len()));
        let mut keys: Vec<_> = by_key.iter().collect();
        keys.sort_unstable_by_key(|(key, _)| *key);
        let keys = keys.into_iter().map(|(it, all)| (WatchedKeys::Key(it.clone()), all.len()));
        (*count, prefixes.chain(keys).take(max).collect())
    }

    pub(crate) fn watcher_count(&self) -> usize {
        self.state.lock().watchers.count
    }

    /// Marks shards for their watchers, and keeps the shards watched, as long as the node runs.
    pub(crate) async fn run(self: Arc<Feeds>) {
        tokio::select! {
            biased;
            () = self.wake_watchers() => {}
            () = self.follow_owners() => {}
            () = self.find_lagging() => {}
        }
    }

    /// Keeps a follower running for each group that has watched shards.
    async fn follow_owners(self: &Arc<Feeds>) {
        loop {
            let version = self.context.directory.version();
            let has_watchers = self.assign_shards();
            self.check_leaders();
            self.nodes();
            // Watchers that come and go during the pause cause one assignment.
            sleep(follower::PAUSE).await;
            tokio::select! {
                biased;
                () = self.rerouted.notified() => {}
                _ = self.context.directory.newer_than(version), if has_watchers => {}
                () = sleep(TICK), if has_watchers => {}
            }
        }
    }

    /// Gives each watched shard to the follower of its present owner. Returns whether there are any.
    fn assign_shards(self: &Arc<Feeds>) -> bool {
        let watched: Vec<ShardId> = self.state.lock().shards.keys().copied().collect();
        let has_watchers = !watched.is_empty();
        let by_owner = self.by_owner(watched, |shard| *shard);
        let mut followers = Vec::new();
        {
            let State { groups, silent, .. } = &mut *self.state.lock();
            for (_, group) in groups.extract_if(.., |owner, _| !by_owner.contains_key(owner)) {
                group.changed.notify_one();
            }
            silent.retain(|group, _| by_owner.keys().any(|owner| owner.group == *group));
            for (owner, shards) in by_owner {
                let group = groups.entry(owner).or_default();
                if group.shards.is_empty() {
                    followers.push(Follower::new(self.clone(), owner, group.changed.clone()));
                } else if group.shards != shards {
                    group.changed.notify_one();
                }
                group.shards = shards;
            }
        }
        for follower in followers {
            self.context.env.spawn(follower.run());
        }
        has_watchers
    }

    /// Compares the replicas on this node with their leaders. A replica that knows its leader may still apply nothing.
    async fn find_lagging(&self) {
        let mut targets: Vec<(GroupId, ShardId, ShardChanges)> = Vec::new();
        loop {
            sleep(LAG_MAX).await;
            let shards: Vec<(ShardId, Option<u64>)> = {
                let State { shards, lagging, watchers, .. } = &mut *self.state.lock();
                let behind = targets.drain(..).filter(|(group, shard, target)| {
                    shards.get(shard).is_some_and(|feed| feed.lags_behind(*group, target))
                });
                *lagging = behind.map(|(group, ..)| group).collect();
                if !lagging.is_empty() {
                    watchers.queue_all();
                    self.queued.notify_one();
                }
                shards.keys().map(|shard| (*shard, None)).collect()
            };
            for (owner, shards) in self.by_owner(shards, |(shard, _)| *shard) {
                if !self.is_here(owner) {
                    continue;
                }
                let keys = WatchedKeys::Prefix(Vec::new());
                let query = Query::Changes { shards, keys, previous: false, keys_only: None };
                let Some(Answer::Changes(by_shard)) = self.read_at_leader(owner, query).await else {
                    continue;
                };
                targets.extend(by_shard.into_iter().map(|(shard, target)| (owner.group, shard, target)));
            }
        }
    }

    /// Returns the client addresses of all nodes. If they have changed, all watchers are woken to send them.
    pub(crate) fn nodes(&self) -> Arc<[String]> {
        let table = self.context.directory.table();
        let state = &mut *self.state.lock();
        if state.table_version < Some(table.version) {
            state.table_version = Some(table.version);
            let addresses = table.nodes.values().map(|node| node.client.clone());
            let nodes: Arc<[String]> = addresses.filter(|address| !address.is_empty()).collect();
            if nodes != state.nodes {
                state.nodes = nodes;
                state.node_changes += 1;
                state.watchers.queue_all();
                self.queued.notify_one();
            }
        }
        state.nodes.clone()
    }

    /// Fails if this node was removed from the cluster.
    pub(crate) fn check_membership(&self) -> Result<(), Status> {
        let node = self.context.directory.node;
        if self.context.directory.table().nodes.get(&node).is_some_and(NodeEntry::is_gone) {
            let message = format!("{node} was removed from the cluster: use another node");
            return Err(status_of(&refusal(v1::Code::Stopping, &message, v1::Outcome::NotExecuted)));
        }
        Ok(())
    }

    fn note_answer(&self, owner: GroupRef, has_answered: bool) {
        let silent = &mut self.state.lock().silent;
        if has_answered || self.is_here(owner) {
            silent.remove(&owner.group);
        } else {
            silent.entry(owner.group).or_insert_with(Instant::now);
        }
    }

    /// Marks shards for the watchers of the keys that a read has found. Returns whether there are no more of them.
    fn mark(&self, read: &KeysRead, by_shard: Vec<(ShardId, ShardChanges)>) -> bool {
        let state = &mut *self.state.lock();
        state.limit_shared();
        let mut is_complete = by_shard.len() == read.shards.len();
        for (shard, shard_changes) in by_shard {
            // A later read has forgotten the watchers whose keys the filter of this one lacks (P11).
            let Some(feed) = state.shards.get_mut(&shard).filter(|feed| feed.read == read.number) else {
                continue;
            };
            let Some(before) = feed.seen else { continue };
            let is_refused = matches!(shard_changes, ShardChanges::Elsewhere(_));
            feed.served_by = (!is_refused).then_some(read.group);
            feed.refused_since = is_refused.then(|| feed.refused_since.unwrap_or_else(Instant::now));
            match shard_changes {
                ShardChanges::Changes { through, mut changes, more } => {
                    feed.seen = Some(through.max(before));
                    is_complete &= !more;
                    state.changes = state.changes.wrapping_add(through.saturating_sub(before));
                    let unread = Mark { after: before, is_shared: false };
                    if through > before {
                        for marks in &feed.newcomers {
                            marks.add(shard, unread, &mut state.watchers.queue);
                        }
                    }
                    if std::mem::take(&mut feed.has_gap) {
                        state.watchers.mark_all(shard, unread);
                    } else if !changes.is_empty() {
                        state.watchers.mark(
                            shard,
                            Mark { is_shared: read.has_values, ..unread },
                            &mut changes,
                        );
                        if read.has_values {
                            state.shared_bytes +=
                                changes.iter().map(|it| it.bytes() + CHANGE_OVERHEAD).sum::<usize>();
                            feed.shared.append(&mut changes);
                        }
                    }
                }
                ShardChanges::Gap => feed.has_gap = true,
                ShardChanges::Unwatched => {
                    feed.has_gap = true;
                    // This replica may not have applied the last command yet.
                    if feed.recorded.is_some_and(|recorded| recorded.elapsed() >= RECORD_AGAIN) {
                        feed.recorded = None;
                    }
                }
                ShardChanges::Behind => {}
                ShardChanges::Elsewhere(owner) => self.note_owner(shard, read.group, owner),
            }
        }
        if !state.watchers.queue.is_empty() {
            self.queued.notify_one();
        }
        is_complete
    }

    fn check_leaders(&self) {
        let mut leaders = self.context.node.leaders();
        leaders.retain(|(group, _)| self.context.has_replica(*group));
        // The leader of a disputed group serves as little as none.
        for (group, leader) in &mut leaders {
            *leader = leader.or_else(|| self.groups.distant_leader(*group));
            leader.take_if(|_| self.context.node.is_disputed(*group));
        }
        let now = Instant::now();
        let State { leaderless, silent, watchers, woken, shards, unserved, .. } = &mut *self.state.lock();
        let is_long = |since: &Instant| now - *since >= LEADERLESS;
        let refused = shards.iter().filter(|(_, feed)| feed.refused_since.as_ref().is_some_and(is_long));
        *unserved = refused.map(|(shard, _)| *shard).collect();
        leaderless.retain(|group, _| leaders.contains(&(*group, None)));
        for (group, _) in leaders.into_iter().filter(|(_, leader)| leader.is_none()) {
            leaderless.entry(group).or_insert(now);
        }
        // Each watcher finds out whether it is affected, and leaves if so.
        let is_due = woken.is_none_or(|woken| now - woken >= LEADERLESS / 2);
        if is_due && (!unserved.is_empty() || leaderless.values().chain(silent.values()).any(is_long)) {
            *woken = Some(now);
            watchers.queue_all();
            self.queued.notify_one();
        }
    }

    /// Repeats the commands to watch shards before their effect ends. The first command may have come from another
    /// node, or from an earlier watcher.
    async fn renew(&self, owner: GroupRef) {
        let is_due = |feed: &Feed| {
            feed.seen.is_some() && feed.recorded.is_none_or(|recorded| recorded.elapsed() >= RENEW)
        };
        let due: Vec<ShardId> = {
            let state = self.state.lock();
            let shards = state.groups.get(&owner).into_iter().flat_map(|group| &group.shards);
            shards.copied().filter(|shard| state.shards.get(shard).is_some_and(is_due)).collect()
        };
        // A local replica may still apply changes, which the command would delay.
        if !due.is_empty() && !self.is_down(owner.group) {
            self.record(owner, due).await;
        }
    }

    fn is_down(&self, group: GroupId) -> bool {
        let state = self.state.lock();
        state.leaderless.contains_key(&group) || state.silent.contains_key(&group)
    }

    /// Logs a command to watch these shards.
    async fn record(&self, owner: GroupRef, shards: Vec<ShardId>) {
        let previous = {
            let state = self.state.lock();
            shards.iter().any(|shard| state.shards.get(shard).is_some_and(|feed| feed.previous))
        };
        if let Err(error) = self.groups.watch(owner, shards.clone(), previous).await {
            tracing::debug!(target: "kvserver::clients::feeds", %owner, %error, "shards aren't watched yet");
            return;
        }
        let state = &mut *self.state.lock();
        let now = Instant::now();
        for shard in shards {
            if let Some(feed) = state.shards.get_mut(&shard) {
                feed.recorded = Some(now);
            }
        }
    }

    /// Makes the group record the changes of a shard, and of all others with watchers.
    pub(crate) async fn begin_recording(&self, shard: ShardId) {
        let Some((owner, _)) = self.by_owner(vec![shard], |shard| *shard).pop_first() else { return };
        let lock = self.recording_lock(owner);
        let _turn = lock.lock().await;
        let is_recent = |feed: &Feed| feed.recorded.is_some_and(|recorded| recorded.elapsed() < RECORD_AGAIN);
        let shards: Vec<ShardId> = {
            let state = self.state.lock();
            // Another watcher has just done it, but this replica hasn't applied the command yet.
            if state.shards.get(&shard).is_some_and(is_recent) {
                return;
            }
            state.shards.keys().copied().collect()
        };
        if let Some(shards) = self.by_owner(shards, |shard| *shard).remove(&owner) {
            self.record(owner, shards).await;
        }
    }

    fn recording_lock(&self, owner: GroupRef) -> Arc<tokio::sync::Mutex<()>> {
        let locks = &mut self.state.lock().recording;
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&owner).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(owner, Arc::downgrade(&lock));
        lock
    }

    /// Groups items by the present owner of their shard.
    pub(crate) fn by_owner<T>(
        &self,
        items: Vec<T>,
        shard_of: impl Fn(&T) -> ShardId,
    ) -> BTreeMap<GroupRef, Vec<T>> {
        let mut by_owner: BTreeMap<GroupRef, Vec<T>> = BTreeMap::new();
        for item in items {
            if let Some(owner) = self.context.directory.owner(shard_of(&item)) {
                by_owner.entry(owner.group).or_default().push(item);
            }
        }
        by_owner
    }

    /// Records that the group `by` has refused a shard. Only a new owner reroutes at once. The return to the former one
    /// waits for a tick, because the two groups of a frozen shard send readers back and forth.
    pub(crate) fn note_owner(&self, shard: ShardId, by: GroupId, owner: Option<Owner>) {
        if self.context.directory.on_refusal(shard, by, owner) {
            self.rerouted.notify_one();
        }
    }

    /// Whether one of these shards has another owner than in `table`. Asks the shardmaster, because this node may lag.
    pub(crate) async fn has_any_moved(&self, table: &Table, shards: &[ShardId]) -> bool {
        let query = shardmaster::query::Query::Routing { newer_than: 0 };
        let owners = match timeout(ROUTING_TIMEOUT, self.groups.query(query, Duration::ZERO)).await {
            Ok(Ok(shardmaster::query::Answer::Routing(routing))) => routing.owners,
            Ok(_) | Err(_) => self.context.directory.table().owners.clone(),
        };
        shards.iter().any(|shard| owners.get(usize::from(shard.0)).copied() != table.owner(*shard))
    }

    /// The status for a watcher of a group that doesn't serve. `trouble` continues a sentence about the group.
    pub(crate) fn outage(&self, group: GroupId, trouble: &str) -> Status {
        if self.context.node.is_disputed(group) {
            return no_leader(&disputed(group).message);
        }
        no_leader(&format!("{group} {trouble}"))
    }

    /// Whether a replica on this node has the group's changes. A follower that is cut off from its leader doesn't, and neither
    /// does one with a full disk.
    fn is_here(&self, group: GroupRef) -> bool {
        let NodeContext { node, directory, .. } = &*self.context;
        let is_stalled =
            || self.context.has_full_disk() && self.context.leader_of(group.group) != Some(directory.node);
        node.generation(group.group) == Some(group.generation)
            && self.groups.distant_leader(group.group).is_none()
            && !is_stalled()
    }

    /// Reads from the replica on this node, or else from the group's leader.
    async fn read(&self, from: GroupRef, query: Query, is_long: bool) -> Option<Answer> {
        if !self.is_here(from) {
            return self.read_at_leader(from, query).await;
        }
        let local = if is_long { machine::Query::Large } else { machine::Query::Store };
        match self.context.read(from.group, local(query.clone())).await {
            Some(machine::Answer::Store(answer)) => Some(answer),
            Some(_) => None,
            // The replica may be loading a snapshot.
            None => self.read_at_leader(from, query).await,
        }
    }

    /// Reads from the group's leader, linearizably.
    pub(crate) async fn read_at_leader(&self, from: GroupRef, query: Query) -> Option<Answer> {
        self.await_answer(from, REMOTE_TIMEOUT, self.groups.query_store(from, query)).await
    }

    async fn await_answer(
        &self,
        from: GroupRef,
        within: Duration,
        call: impl Future<Output = Result<Answer, GroupClientError>>,
    ) -> Option<Answer> {
        let answer = timeout(within, call).await;
        // A call that fails reports the silence itself.
        if answer.is_err() {
            self.context.directory.on_silence(from.group);
        }
        answer.ok()?.ok()
    }

    /// Adds a watcher, which begins at these versions. It doesn't read the other shards until it has a position in
    /// them. Returns `None` if there are too many watchers.
    pub(crate) fn subscribe(
        self: &Arc<Feeds>,
        keys: WatchedKeys,
        previous: bool,
        from: &BTreeMap<ShardId, u64>,
    ) -> Option<Subscription> {
        Subscription::begin(self, keys, previous, from)
    }
}

/// The status for a client that should try another node.
pub(crate) fn no_leader(why: &str) -> Status {
    status_of(&refusal(v1::Code::NoLeader, why, v1::Outcome::NotExecuted))
}
