//! Notifies the watchers on this node of the shards that have changes for them.
//!
//! One task reads the watched keys that have changed in all shards: each change once, however many clients watch.
//! It finds the watchers of a key by the key and by its prefixes, and only *marks* the shard for them. Each
//! watcher then reads the changes itself, from the version up to which it has seen them. So the node keeps nothing
//! for a client that reads slowly, and a change can't be lost between a client's old and new position (P11).
//!
//! The changes come from the replicas on this node, whether they lead or not: whatever they have applied is chosen.
//! Groups that have no replica here are asked through their leaders, a few times a second.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use daemon::refusal::{old_release, refusal, status_of};
use kvstore::command::ShardId;
use kvstore::machine;
use kvstore::query::{Answer, CHANGES_BYTES_MAX, Change, KeyFilter, Query, ShardChanges, WatchedKeys};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use paxos::rsm::formats::Formats;
use shardmaster::ids::{GroupRef, Owner};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tonic::{Code, Status};
use wire::v1;

use crate::groups::client::GroupClient;
use crate::node::context::NodeContext;
use crate::node::directory::NodeEntry;

/// Maximum number of watchers on a node.
pub(crate) const WATCHERS_MAX: usize = 16_384;
/// Minimum time between two reads of the changed keys. More changes are then read at once.
const PAUSE: Duration = Duration::from_millis(1);
/// Each change of a watched shard makes the next pause longer, up to a maximum. A read visits every watched shard,
/// which takes time from the writers of a busy node.
const PAUSE_PER_CHANGE: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Long waits for changes end on a grid with this spacing. Quiet watchers then get their progress messages together,
/// and those on one connection share a system call.
const WAKE_GRID: Duration = Duration::from_millis(500);
/// How often groups without a replica on this node are asked, and how often leaders are checked.
pub(crate) const TICK: Duration = Duration::from_millis(200);
/// Time after which the command to watch a shard is repeated while it has watchers. Its effect lasts more than twice
/// as long, because a frozen shard ignores the command, and may serve again later.
const RENEW: Duration = Duration::from_secs(240);
/// Minimum time between two commands to watch the same shard.
const RECORD_AGAIN: Duration = Duration::from_secs(1);
/// How long a group may have no leader before its watchers are sent to another node. This node may be cut off.
pub(crate) const LEADERLESS: Duration = Duration::from_secs(2);
/// How long a watcher waits for a shard that can't be read before it is sent to another node.
pub(crate) const STUCK: Duration = Duration::from_secs(5);
/// Delay of a watcher if a node seems to run a release without changelogs.
pub(crate) const OLD_RELEASE: Duration = Duration::from_secs(1);
/// First and longest pause before such a shard is read again. The pause doubles each time.
pub(crate) const RETRY_MIN: Duration = Duration::from_millis(5);
pub(crate) const RETRY_MAX: Duration = Duration::from_millis(200);
/// How long to wait for the answer of another node.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of changes that are read without a detour through another thread.
const FEW_CHANGES: u64 = 2_000;

/// The watched shards of a node, and their watchers.
pub(crate) struct Feeds {
    pub(crate) context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
    state: Mutex<State>,
    /// The origin of [`WAKE_GRID`].
    created: Instant,
    /// Notified when there are watchers.
    begun: Notify,
    /// Held while a command to watch shards is under way, so that many new watchers need only a few.
    recording: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    shards: BTreeMap<ShardId, Feed>,
    watchers: Watchers,
    /// Number of changes in the watched shards since the last pause.
    changes: u64,
    /// Owners of shards that are newer than the routing table. No table corrects the destination of a cancelled move, so
    /// an owner is forgotten if it doesn't serve the shard or doesn't answer. The source then names it again, or serves.
    moved: BTreeMap<ShardId, Owner>,
    /// When each group on this node was first seen without a leader.
    leaderless: BTreeMap<GroupId, Instant>,
    /// Since when groups without a replica on this node haven't answered.
    silent: BTreeMap<GroupId, Instant>,
    /// When the watchers were last woken because of such groups.
    woken: Option<Instant>,
    /// Groups whose replica on this node lacks changes that their leader had a while ago.
    lagging: BTreeSet<GroupId>,
    /// The version of the routing table for which `nodes` was checked, and how often `nodes` has changed.
    table_version: Option<u64>,
    node_changes: u64,
    /// The client addresses of all nodes.
    nodes: Arc<[String]>,
}

/// A shard with watchers.
#[derive(Default)]
struct Feed {
    watchers: usize,
    /// All watchers are marked for the changes through this version. `None` until one of them has read the shard.
    seen: Option<u64>,
    /// The changes after `seen` are no longer kept, so all watchers must look for themselves.
    has_gap: bool,
    previous: bool,
    /// The watchers that came after the last read of changed keys began. Its filter may have left out their keys.
    newcomers: Vec<Arc<Marks>>,
    /// When the last command to watch the shard was executed.
    recorded: Option<Instant>,
}

/// All watchers, by what they watch.
#[derive(Default)]
struct Watchers {
    count: usize,
    /// Every changed key is looked up here. The hasher has no random state, so that simulations repeat.
    by_key: HashMap<Vec<u8>, Vec<Arc<Marks>>, BuildHasherDefault<DefaultHasher>>,
    /// By the length of the prefix, then by the prefix.
    by_prefix: BTreeMap<usize, BTreeMap<Vec<u8>, Vec<Arc<Marks>>>>,
    /// A filter for all watched keys. `None` if the watchers have changed since it was made.
    filter: Option<KeyFilter>,
}

/// The shards with changes that a watcher hasn't read, each with a version up to which nothing concerns it.
#[derive(Default)]
struct Marks {
    shards: Mutex<BTreeMap<ShardId, u64>>,
    woken: Notify,
}

impl Marks {
    fn mark(&self, shard: ShardId, after: u64) {
        if let Entry::Vacant(entry) = self.shards.lock().entry(shard) {
            entry.insert(after);
            self.woken.notify_one();
        }
    }
}

impl Watchers {
    fn of(&mut self, keys: &WatchedKeys) -> &mut Vec<Arc<Marks>> {
        self.filter = None;
        match keys {
            WatchedKeys::Key(key) => self.by_key.entry(key.clone()).or_default(),
            WatchedKeys::Prefix(prefix) => {
                self.by_prefix.entry(prefix.len()).or_default().entry(prefix.clone()).or_default()
            }
        }
    }

    fn remove(&mut self, keys: &WatchedKeys, marks: &Arc<Marks>) {
        self.count -= 1;
        let watchers = self.of(keys);
        watchers.retain(|other| !Arc::ptr_eq(other, marks));
        if watchers.is_empty() {
            match keys {
                WatchedKeys::Key(key) => {
                    self.by_key.remove(key);
                }
                WatchedKeys::Prefix(prefix) => {
                    if let Some(of_length) = self.by_prefix.get_mut(&prefix.len()) {
                        of_length.remove(prefix);
                    }
                    self.by_prefix.retain(|_, of_length| !of_length.is_empty());
                }
            }
        }
    }

    fn filter(&mut self) -> KeyFilter {
        let make = || {
            if self.by_prefix.is_empty() {
                KeyFilter::of(self.by_key.keys().map(Vec::as_slice))
            } else {
                KeyFilter::default()
            }
        };
        self.filter.get_or_insert_with(make).clone()
    }

    /// Marks a shard for the watchers of a key.
    fn mark(&self, shard: ShardId, after: u64, key: &[u8]) {
        let prefixes =
            self.by_prefix.iter().filter_map(|(length, prefixes)| prefixes.get(key.get(..*length)?));
        let watchers = self.by_key.get(key).into_iter().chain(prefixes).flatten();
        for marks in watchers {
            marks.mark(shard, after);
        }
    }

    fn mark_all(&self, shard: ShardId, after: u64) {
        for marks in self.all() {
            marks.mark(shard, after);
        }
    }

    fn wake_all(&self) {
        for marks in self.all() {
            marks.woken.notify_one();
        }
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Marks>> {
        let prefixes = self.by_prefix.values().flat_map(BTreeMap::values);
        self.by_key.values().chain(prefixes).flatten()
    }
}

impl State {
    /// Begins a read of changed keys. Returns the shards with the versions after which to read, and the filter.
    fn begin_read(&mut self) -> (Vec<(ShardId, Option<u64>)>, KeyFilter) {
        let shards = self.shards.iter_mut().filter_map(|(shard, feed)| {
            feed.newcomers = Vec::new();
            Some((*shard, Some(feed.seen?).filter(|_| !feed.has_gap)))
        });
        (shards.collect(), self.watchers.filter())
    }

    fn note_owner(&mut self, shard: ShardId, owner: Option<Owner>) {
        match owner {
            Some(owner) => self.moved.insert(shard, owner),
            None => self.moved.remove(&shard),
        };
    }
}

impl Feeds {
    pub(crate) fn new(groups: Arc<GroupClient>) -> Arc<Feeds> {
        let (state, begun, recording) = Default::default();
        let (context, created) = (groups.context.clone(), Instant::now());
        Arc::new(Feeds { context, groups, state, created, begun, recording })
    }

    /// Returns the end of a wait that begins now. A long wait is cut short to end on the grid.
    fn deadline(&self, now: Instant, wait: Duration) -> Instant {
        let past_grid = (now + wait - self.created).as_nanos() % WAKE_GRID.as_nanos();
        if wait > WAKE_GRID { now + wait - Duration::from_nanos(past_grid as u64) } else { now + wait }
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
            () = self.follow_changes() => {}
            () = self.find_lagging() => {}
        }
    }

    async fn follow_changes(&self) {
        let mut updates = self.context.node.updates();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if self.state.lock().shards.is_empty() {
                self.begun.notified().await;
            }
            let is_tick = tokio::select! {
                biased;
                _ = tick.tick() => true,
                changed = updates.changed() => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
            };
            if is_tick {
                self.check_leaders();
                self.nodes();
                self.renew().await;
            }
            while !self.read_changed_keys(is_tick).await {
                tokio::task::yield_now().await;
            }
            let changes = std::mem::take(&mut self.state.lock().changes);
            let changes = u32::try_from(changes).unwrap_or(u32::MAX);
            sleep((PAUSE_PER_CHANGE * changes).clamp(PAUSE, PAUSE_MAX)).await;
        }
    }

    /// Compares the replicas on this node with their leaders. A replica that knows its leader may still apply nothing.
    async fn find_lagging(&self) {
        let mut targets: Vec<(GroupId, ShardId, u64)> = Vec::new();
        loop {
            sleep(STUCK).await;
            let shards: Vec<(ShardId, Option<u64>)> = {
                let State { shards, lagging, watchers, .. } = &mut *self.state.lock();
                let seen = |shard: &ShardId| shards.get(shard).and_then(|feed| feed.seen).unwrap_or(u64::MAX);
                let behind = targets.drain(..).filter(|(_, shard, target)| seen(shard) < *target);
                *lagging = behind.map(|(group, ..)| group).collect();
                if !lagging.is_empty() {
                    watchers.wake_all();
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
                for (shard, shard_changes) in by_shard {
                    if let ShardChanges::Changes { through, .. } = shard_changes {
                        targets.push((owner.group, shard, through));
                    }
                }
            }
        }
    }

    /// Returns the client addresses of all nodes. If they have changed, all watchers are woken to send them.
    pub(crate) fn nodes(&self) -> Arc<[String]> {
        let (table, state) = (self.context.directory.table(), &mut *self.state.lock());
        if state.table_version < Some(table.version) {
            state.table_version = Some(table.version);
            let addresses = table.nodes.values().map(|node| node.client.clone());
            let nodes: Arc<[String]> = addresses.filter(|address| !address.is_empty()).collect();
            if nodes != state.nodes {
                state.nodes = nodes;
                state.node_changes += 1;
                state.watchers.wake_all();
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

    /// Reads the keys that have changed since the last call, and marks their shards. Returns whether these were
    /// all.
    async fn read_changed_keys(&self, also_elsewhere: bool) -> bool {
        let (shards, filter) = self.state.lock().begin_read();
        let mut is_complete = true;
        for (owner, shards) in self.by_owner(shards, |(shard, _)| *shard) {
            if !also_elsewhere && !self.is_here(owner) {
                continue;
            }
            let (count, keys) = (shards.len(), WatchedKeys::Prefix(Vec::new()));
            let query = Query::Changes { shards, keys, previous: false, keys_only: Some(filter.clone()) };
            let answer = self.read(owner, query, false).await;
            self.note_answer(owner, answer.is_some());
            if let Some(Answer::Changes(by_shard)) = answer {
                is_complete &= by_shard.len() == count;
                is_complete &= self.mark(by_shard);
            }
        }
        is_complete
    }

    fn note_answer(&self, owner: GroupRef, has_answered: bool) {
        let silent = &mut self.state.lock().silent;
        if has_answered || self.is_here(owner) {
            silent.remove(&owner.group);
        } else {
            silent.entry(owner.group).or_insert_with(Instant::now);
        }
    }

    /// Marks shards for the watchers of the changed keys. Returns whether there are no more of them.
    fn mark(&self, by_shard: Vec<(ShardId, ShardChanges)>) -> bool {
        let state = &mut *self.state.lock();
        let mut is_complete = true;
        for (shard, shard_changes) in by_shard {
            let Some(feed) = state.shards.get_mut(&shard) else { continue };
            let Some(before) = feed.seen else { continue };
            match shard_changes {
                ShardChanges::Changes { through, changes, more } => {
                    feed.seen = Some(through.max(before));
                    is_complete &= !more;
                    state.changes = state.changes.saturating_add(through.saturating_sub(before));
                    if through > before {
                        for marks in &feed.newcomers {
                            marks.mark(shard, before);
                        }
                    }
                    if std::mem::take(&mut feed.has_gap) {
                        state.watchers.mark_all(shard, before)
                    } else {
                        for change in &changes {
                            state.watchers.mark(shard, before, &change.key);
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
                ShardChanges::Elsewhere(owner) => state.note_owner(shard, owner),
            }
        }
        is_complete
    }

    fn check_leaders(&self) {
        let (leaders, now) = (self.context.node.leaders(), Instant::now());
        let State { leaderless, silent, watchers, woken, .. } = &mut *self.state.lock();
        leaderless.retain(|group, _| leaders.contains(&(*group, None)));
        for (group, _) in leaders.into_iter().filter(|(_, leader)| leader.is_none()) {
            leaderless.entry(group).or_insert(now);
        }
        // Each watcher finds out whether it is affected, and leaves if so.
        let is_due = woken.is_none_or(|woken| now - woken >= LEADERLESS / 2);
        if is_due && leaderless.values().chain(silent.values()).any(|since| now - *since >= LEADERLESS) {
            *woken = Some(now);
            watchers.wake_all();
        }
    }

    /// Repeats the commands to watch shards before their effect ends. The first command may have come from another
    /// node, or from an earlier watcher.
    async fn renew(&self) {
        let is_due = |feed: &Feed| {
            feed.seen.is_some() && feed.recorded.is_none_or(|recorded| recorded.elapsed() >= RENEW)
        };
        let due: Vec<ShardId> = {
            let state = self.state.lock();
            state.shards.iter().filter(|(_, feed)| is_due(feed)).map(|(shard, _)| *shard).collect()
        };
        for (owner, shards) in self.by_owner(due, |shard| *shard) {
            // Waiting for such a group would delay the changes of all others.
            if !self.is_down(owner.group) {
                self.record(owner, shards).await;
            }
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
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        for shard in shards {
            if let Some(feed) = state.shards.get_mut(&shard) {
                feed.recorded = Some(now);
            }
        }
    }

    /// Makes the group record the changes of a shard, and of all others with watchers. Returns the reason if it
    /// can't.
    pub(crate) async fn begin_recording(&self, shard: ShardId) -> Option<Status> {
        let _turn = self.recording.lock().await;
        let is_recent = |feed: &Feed| feed.recorded.is_some_and(|recorded| recorded.elapsed() < RECORD_AGAIN);
        let shards: Vec<ShardId> = {
            let state = self.state.lock();
            // Another watcher has just done it, but this replica hasn't applied the command yet.
            if state.shards.get(&shard).is_some_and(is_recent) {
                return None;
            }
            state.shards.keys().copied().collect()
        };
        if let Some(old) = self.context.too_old_for(Formats::CHANGELOGS, None) {
            return Some(status_of(&old_release(old)));
        }
        let of_group = self.by_owner(shards, |shard| *shard).into_iter();
        for (owner, shards) in of_group.filter(|(_, shards)| shards.contains(&shard)) {
            self.record(owner, shards).await;
        }
        None
    }

    /// Groups items by the present owner of their shard.
    pub(crate) fn by_owner<T>(
        &self,
        items: Vec<T>,
        shard_of: impl Fn(&T) -> ShardId,
    ) -> BTreeMap<GroupRef, Vec<T>> {
        let (table, state) = (self.context.directory.table(), self.state.lock());
        let mut by_owner: BTreeMap<GroupRef, Vec<T>> = BTreeMap::new();
        for item in items {
            let shard = shard_of(&item);
            let known = [table.owner(shard), state.moved.get(&shard).copied()];
            if let Some(owner) = known.into_iter().flatten().max_by_key(|owner| owner.epoch) {
                by_owner.entry(owner.group).or_default().push(item);
            }
        }
        by_owner
    }

    /// Records the owner that a group has named for a shard.
    pub(crate) fn note_owner(&self, shard: ShardId, owner: Option<Owner>) {
        self.state.lock().note_owner(shard, owner);
    }

    fn is_here(&self, group: GroupRef) -> bool {
        self.context.node.generation(group.group) == Some(group.generation)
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
        let answer = timeout(REMOTE_TIMEOUT, self.groups.query_store(from, query)).await;
        let answer = answer.ok().and_then(Result::ok);
        if answer.is_none() {
            self.state.lock().moved.retain(|_, owner| owner.group != from);
        }
        answer
    }

    /// Adds a watcher, which begins at these versions. It doesn't read the other shards until it has a position in
    /// them. Returns `None` if there are too many watchers.
    pub(crate) fn subscribe(
        self: &Arc<Feeds>,
        keys: WatchedKeys,
        previous: bool,
        from: &BTreeMap<ShardId, u64>,
    ) -> Option<Subscription> {
        let shards = keys.shards(self.context.directory.shards());
        // The watcher's first response has the present nodes, so only later changes concern it.
        self.nodes();
        let state = &mut *self.state.lock();
        if state.watchers.count >= WATCHERS_MAX {
            return None;
        }
        let marks = Arc::<Marks>::default();
        state.watchers.count += 1;
        state.watchers.of(&keys).push(marks.clone());
        let mut places = BTreeMap::new();
        for shard in shards {
            let feed = state.shards.entry(shard).or_default();
            feed.watchers += 1;
            feed.previous |= previous;
            feed.newcomers.push(marks.clone());
            let place = Place { seen: from.get(&shard).copied(), needs: feed.seen, is_behind: true };
            places.insert(shard, place);
        }
        self.begun.notify_one();
        let (feeds, began, node_changes) = (self.clone(), Instant::now(), state.node_changes);
        Some(Subscription {
            feeds,
            keys,
            previous,
            marks,
            places,
            turn: 0,
            began,
            stuck_since: None,
            node_changes,
        })
    }
}

/// The position of a watcher in a shard.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// It has seen all changes through this version. `None` if it has no position in the shard.
    seen: Option<u64>,
    /// Marks are complete after this version, so the watcher itself must read until there. `None` until anybody has
    /// read the shard.
    needs: Option<u64>,
    /// Whether it has to read the shard.
    is_behind: bool,
}

impl Place {
    fn is_due(&self) -> bool {
        self.is_behind && self.seen.is_some()
    }
}

/// A watcher's access to the changes. Dropping it ends the watch.
pub(crate) struct Subscription {
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) keys: WatchedKeys,
    pub(crate) previous: bool,
    marks: Arc<Marks>,
    places: BTreeMap<ShardId, Place>,
    /// Number of reads so far. Each one begins with another shard, so that a busy one doesn't fill all answers.
    turn: usize,
    began: Instant,
    /// Since when each read has left out a shard that can't be read.
    stuck_since: Option<Instant>,
    /// The last change of the nodes for which a wait was ended.
    node_changes: u64,
}

/// The result of a watcher's read of a shard.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Changes(Vec<Change>),
    /// Changes after the last seen version are no longer kept.
    Gap,
}

impl Found {
    fn bytes(&self) -> usize {
        match self {
            Found::Changes(changes) => changes.iter().map(Change::bytes).sum(),
            Found::Gap => 0,
        }
    }
}

impl Subscription {
    /// Waits for changes, but not longer than `wait` once the watcher has seen everything there is.
    ///
    /// # Errors
    /// A status that sends the client to another node.
    pub(crate) async fn next(&mut self, wait: Duration) -> Result<Vec<(ShardId, Found)>, Status> {
        // A watcher that always finds changes of one group never waits, but must notice the trouble of another.
        if !wait.is_zero() && self.began.elapsed() >= STUCK {
            self.check_leaders()?;
        }
        let (mut until, mut pause) = (None, RETRY_MIN);
        loop {
            self.take_marks();
            if !self.places.values().any(Place::is_due) {
                self.stuck_since = None;
                let now = Instant::now();
                let left = until
                    .get_or_insert_with(|| self.feeds.deadline(now, wait))
                    .saturating_duration_since(now);
                if left.is_zero() || self.has_new_nodes() {
                    return Ok(Vec::new());
                }
                // Every stream gets some time, so that changes of the other groups arrive if no node knows a leader.
                if self.began.elapsed() >= LEADERLESS {
                    self.check_leaders()?;
                }
                let _in_time = timeout(left, self.marks.woken.notified()).await;
                pause = RETRY_MIN;
                continue;
            }
            let (found, stuck) = self.read().await;
            let is_stuck = stuck.is_some();
            self.check_stuck(stuck)?;
            if !found.is_empty() {
                return Ok(found);
            }
            if is_stuck {
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_MAX);
            }
        }
    }

    /// Fails if a shard couldn't be read for a while, even if changes of other shards have arrived meanwhile.
    fn check_stuck(&mut self, stuck: Option<Status>) -> Result<(), Status> {
        let Some(why) = stuck else {
            self.stuck_since = None;
            return Ok(());
        };
        // Nodes that have just started may not have connected to each other yet.
        let time_limit = if why.code() == Code::FailedPrecondition { OLD_RELEASE } else { STUCK };
        if self.stuck_since.get_or_insert_with(Instant::now).elapsed() >= time_limit {
            return Err(why);
        }
        Ok(())
    }

    fn has_new_nodes(&mut self) -> bool {
        let changes = self.feeds.state.lock().node_changes;
        std::mem::replace(&mut self.node_changes, changes) != changes
    }

    /// The versions through which the watcher has seen all changes, of the shards in which it has a position.
    pub(crate) fn seen(&self) -> BTreeMap<ShardId, u64> {
        self.places.iter().filter_map(|(shard, place)| Some((*shard, place.seen?))).collect()
    }

    /// The version through which the watcher has seen a shard.
    pub(crate) fn seen_of(&self, shard: ShardId) -> Option<u64> {
        self.places.get(&shard)?.seen
    }

    /// Goes on with the changes of a shard after this version.
    pub(crate) fn begin_at(&mut self, shard: ShardId, version: u64) {
        if let Some(place) = self.places.get_mut(&shard) {
            place.seen = Some(version);
            place.is_behind = true;
        }
        self.stuck_since = None;
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.places.keys().copied()
    }

    /// Reads a page of a shard's pairs.
    pub(crate) async fn state(&self, shard: ShardId, after: Option<Vec<u8>>) -> Option<Answer> {
        let (owner, _) = self.feeds.by_owner(vec![shard], |shard| *shard).pop_first()?;
        let answer =
            self.feeds.read(owner, Query::State { shard, keys: self.keys.clone(), after }, true).await;
        if let Some(Answer::WrongGroup { owner, .. }) = &answer {
            self.feeds.note_owner(shard, *owner);
        }
        answer
    }

    /// Fails if one of the groups has had no leader for a while, hasn't answered, or lags on this node.
    fn check_leaders(&self) -> Result<(), Status> {
        let troubles: BTreeMap<GroupId, &str> = {
            let state = self.feeds.state.lock();
            let groups = state.leaderless.iter().chain(&state.silent);
            let long = groups.filter(|(_, since)| since.elapsed() >= LEADERLESS);
            let leaderless = long.map(|(group, _)| (*group, "has no leader, as far as this node knows"));
            let lagging = state.lagging.iter().map(|group| (*group, "lags behind its leader on this node"));
            lagging.chain(leaderless).collect()
        };
        if troubles.is_empty() {
            return Ok(());
        }
        let owners = self.feeds.by_owner(self.places.keys().copied().collect(), |shard| *shard);
        match owners.keys().find_map(|owner| troubles.get_key_value(&owner.group)) {
            None => Ok(()),
            Some((group, trouble)) => Err(no_leader(&format!("{group} {trouble}"))),
        }
    }

    /// Finds out which shards have to be read.
    fn take_marks(&mut self) {
        let state = self.feeds.state.lock();
        let mut marked = std::mem::take(&mut *self.marks.shards.lock());
        for (shard, place) in &mut self.places {
            let Some(feed) = state.shards.get(shard) else { continue };
            match marked.remove(shard) {
                Some(after) => {
                    if !place.is_behind {
                        place.seen = place.seen.max(Some(after));
                    }
                    place.needs = place.needs.max(feed.seen);
                    place.is_behind = true;
                }
                // Nothing up to there concerns this watcher.
                None if !place.is_behind => place.seen = place.seen.max(feed.seen),
                None => {}
            }
        }
    }

    /// Reads the shards in which the watcher is behind. Also returns the reason if one of them can't be read now.
    async fn read(&mut self) -> (Vec<(ShardId, Found)>, Option<Status>) {
        let behind = self.places.iter().filter(|(_, place)| place.is_due());
        let mut shards: Vec<_> = behind.map(|(shard, place)| (*shard, place.seen)).collect();
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn % shards.len().max(1);
        shards.rotate_left(first);
        let (mut found, mut stuck) = (Vec::new(), None);
        let count = shards.len();
        let by_owner = self.feeds.by_owner(shards, |(shard, _)| *shard);
        if by_owner.values().map(Vec::len).sum::<usize>() < count {
            stuck = Some(no_leader("the groups of some shards aren't known here"));
        }
        let mut by_owner: Vec<_> = by_owner.into_iter().collect();
        let first = self.turn % by_owner.len().max(1);
        by_owner.rotate_left(first);
        let mut bytes = 0;
        for (owner, shards) in by_owner {
            // The other groups come with the next response. Each one may add a large change.
            if bytes >= CHANGES_BYTES_MAX {
                break;
            }
            let is_long = shards.iter().any(|(shard, seen)| self.is_far_behind(*shard, *seen));
            let (keys, previous) = (self.keys.clone(), self.previous);
            let query = Query::Changes { shards, keys, previous, keys_only: None };
            let Some(Answer::Changes(by_shard)) = self.feeds.read(owner, query, is_long).await else {
                stuck = Some(no_leader(&format!("{} doesn't answer", owner.group)));
                continue;
            };
            for (shard, shard_changes) in by_shard {
                match self.take(shard, shard_changes) {
                    Ok(None) => {}
                    Ok(Some(new)) => {
                        bytes += new.bytes();
                        found.push((shard, new));
                    }
                    Err(ShardChanges::Unwatched) => {
                        let why = self.feeds.begin_recording(shard).await;
                        stuck = stuck.or(why).or_else(|| Some(no_leader("a shard can't be watched yet")));
                    }
                    Err(_) => stuck = stuck.or_else(|| Some(no_leader("this node is behind the client"))),
                }
            }
        }
        (found, stuck)
    }

    /// Whether it takes long to read the changes after a version.
    fn is_far_behind(&self, shard: ShardId, seen: Option<u64>) -> bool {
        let Some(seen) = seen else { return false };
        let newest = self.feeds.state.lock().shards.get(&shard).and_then(|feed| feed.seen);
        newest.is_none_or(|newest| newest.saturating_sub(seen) > FEW_CHANGES)
    }

    /// Takes the changes of a shard. Returns them as an error if the shard can't be read now.
    fn take(&mut self, shard: ShardId, shard_changes: ShardChanges) -> Result<Option<Found>, ShardChanges> {
        let state = &mut *self.feeds.state.lock();
        let (Some(place), Some(feed)) = (self.places.get_mut(&shard), state.shards.get_mut(&shard)) else {
            return Ok(None);
        };
        match shard_changes {
            ShardChanges::Changes { through, mut changes, more } => {
                // The changelog has previous values if any watcher of the shard wants them.
                if !self.previous {
                    for change in &mut changes {
                        change.previous = None;
                    }
                }
                let needs = *place.needs.get_or_insert(*feed.seen.get_or_insert(through));
                place.seen = place.seen.max(Some(through));
                place.is_behind = more || through < needs;
                if place.is_behind && !more && changes.is_empty() {
                    // This replica lags behind one that was read before. Reading it again at once would spin.
                    return Err(ShardChanges::Behind);
                }
                Ok((!changes.is_empty()).then_some(Found::Changes(changes)))
            }
            ShardChanges::Gap => Ok(Some(Found::Gap)),
            ShardChanges::Elsewhere(owner) => {
                state.note_owner(shard, owner);
                Err(ShardChanges::Elsewhere(owner))
            }
            ShardChanges::Unwatched | ShardChanges::Behind => Err(shard_changes),
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let state = &mut *self.feeds.state.lock();
        state.watchers.remove(&self.keys, &self.marks);
        for shard in self.places.keys() {
            if let Entry::Occupied(mut feed) = state.shards.entry(*shard) {
                feed.get_mut().watchers -= 1;
                if feed.get().watchers == 0 {
                    feed.remove();
                }
            }
        }
    }
}

/// The status for a client that should try another node.
pub(crate) fn no_leader(why: &str) -> Status {
    status_of(&refusal(v1::Code::NoLeader, why, v1::Outcome::NotExecuted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeNode;

    fn nothing(through: u64) -> ShardChanges {
        ShardChanges::Changes { through, changes: Vec::new(), more: false }
    }

    #[test]
    fn a_changelog_outlasts_one_ignored_renewal() {
        assert!((RENEW + STUCK) * 2 < Duration::from_millis(kvstore::limits::CHANGELOG_KEEP_MS));
    }

    #[tokio::test]
    async fn a_watcher_that_comes_during_a_filtered_read_reads_those_changes_itself() {
        let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
        let watch =
            |key: &str| feeds.subscribe(WatchedKeys::Key(key.into()), false, &BTreeMap::new()).unwrap();
        let mut early = watch("{a}early");
        let shard = early.shards().next().unwrap();
        early.take(shard, nothing(5)).unwrap();

        let (_, filter) = feeds.state.lock().begin_read();
        let mut late = watch("{a}late");
        late.take(shard, nothing(6)).unwrap();
        feeds.mark(vec![(shard, nothing(9))]);

        let place = |watcher: &mut Subscription| {
            watcher.take_marks();
            (watcher.places[&shard].seen, watcher.places[&shard].is_behind)
        };
        assert_eq!([place(&mut early), place(&mut late)], [(Some(9), false), (Some(6), true)]);
        assert_ne!(feeds.state.lock().begin_read().1, filter, "the next read includes the new key");
    }

    #[tokio::test]
    async fn a_replica_that_lags_behind_an_earlier_read_makes_the_watcher_wait() {
        let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
        let watch = || feeds.subscribe(WatchedKeys::Key("a".into()), false, &BTreeMap::new()).unwrap();
        let mut early = watch();
        let shard = early.shards().next().unwrap();
        early.take(shard, nothing(9)).unwrap();
        let mut late = watch();
        assert_eq!(late.take(shard, nothing(5)), Err(ShardChanges::Behind));
        assert_eq!(late.take(shard, nothing(9)), Ok(None));
    }

    #[tokio::test]
    async fn long_waits_end_together_and_never_late() {
        let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
        let end_ms = |now_ms, wait_ms| {
            let [now, wait] = [now_ms, wait_ms].map(Duration::from_millis);
            (feeds.deadline(feeds.created + now, wait) - feeds.created).as_millis()
        };
        assert_eq!([0, 1, 499, 500].map(|now_ms| end_ms(now_ms, 5_000)), [5_000, 5_000, 5_000, 5_500]);
        assert_eq!([0, 20].map(|wait_ms| end_ms(499, wait_ms)), [499, 519]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_watcher_leaves_a_node_that_lags_in_another_group() {
        let feeds = FakeNode::parts(&Arc::default(), |_| {}).feeds;
        let unread = BTreeMap::from([(ShardId(0), 0)]);
        let mut watcher = feeds.subscribe(WatchedKeys::Prefix(Vec::new()), false, &unread).unwrap();
        feeds.state.lock().lagging.insert(GroupId(2));
        sleep(STUCK).await;
        let status = timeout(TICK, watcher.next(STUCK)).await.unwrap().unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
    }
}
