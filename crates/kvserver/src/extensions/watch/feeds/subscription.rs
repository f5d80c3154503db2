//! Takes or reads the changes for one watcher, in the shards that are marked for it.
//!
//! The watcher reads one group after another, which bounds its memory. But a read that takes long goes on in the
//! background, so that a silent group doesn't delay the changes of the others.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kvstore::command::ShardId;
use kvstore::query::{Answer, CHANGES_BYTES_MAX, Change, Query, ShardChanges, StatePage, WatchedKeys};
use paxos::ids::GroupId;
use shardmaster::ids::GroupRef;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;

use super::waking::GRID;
use super::watchers::Marks;
use super::{Feeds, LEADERLESS, RETRY_MAX, RETRY_MIN, STUCK, WATCHERS_MAX, no_leader};

/// Number of changes that are read without a detour through another thread.
const FEW_CHANGES: u64 = 2_000;
/// Time for which the read of one group may delay those of the others.
const HEAD_START: Duration = Duration::from_millis(50);
/// Maximum number of reads in the background, except for groups in trouble. Their results wait for the client.
const OVERDUE_MAX: usize = 2;

/// The result of a watcher's read of one group.
#[derive(Default)]
struct GroupRead {
    /// The shards, with the versions after which they were read.
    asked: Vec<(ShardId, Option<u64>)>,
    /// In the same order. `None` if the group didn't answer.
    found: Option<Vec<(ShardId, ShardChanges)>>,
}

/// The position of a watcher in a shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// It has seen all changes through this version. `None` if it has no position in the shard.
    pub(super) seen: Option<u64>,
    /// Marks are complete after this version, so the watcher itself must read until there. `None` until anybody has
    /// read the shard.
    needs: Option<u64>,
    /// Whether it has to read the shard.
    pub(super) is_behind: bool,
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
    pub(super) places: BTreeMap<ShardId, Place>,
    /// False only if no place is due. It saves a walk over all shards for each event.
    may_be_due: bool,
    /// Number of reads so far. Each one begins with another shard, so that a busy one doesn't fill all answers.
    turn: usize,
    began: Instant,
    /// The reads that go on in the background.
    overdue: BTreeMap<GroupRef, oneshot::Receiver<GroupRead>>,
    /// The groups whose last read has failed, or has left out a shard.
    failed: BTreeSet<GroupRef>,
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
    /// See [`Feeds::subscribe`].
    pub(super) fn begin(
        feeds: &Arc<Feeds>,
        keys: WatchedKeys,
        previous: bool,
        from: &BTreeMap<ShardId, u64>,
    ) -> Option<Subscription> {
        let shards = keys.shards(feeds.context.directory.shards());
        // The watcher's first response has the present nodes, so only later changes concern it.
        feeds.nodes();
        let state = &mut *feeds.state.lock();
        if state.watchers.count >= WATCHERS_MAX {
            return None;
        }
        let marks = Arc::<Marks>::default();
        if state.watchers.count == 0 {
            feeds.queued.notify_one();
        }
        state.watchers.count += 1;
        state.watchers.of(&keys).push(marks.clone());
        let mut places = BTreeMap::new();
        for shard in shards {
            let feed = state.shards.entry(shard).or_default();
            if feed.watchers == 0 {
                feeds.rerouted.notify_one();
            }
            feed.watchers += 1;
            feed.previous |= previous;
            feed.newcomers.push(marks.clone());
            let place = Place { seen: from.get(&shard).copied(), needs: feed.seen, is_behind: true };
            places.insert(shard, place);
        }
        Some(Subscription {
            feeds: feeds.clone(),
            keys,
            previous,
            marks,
            places,
            may_be_due: true,
            turn: 0,
            began: Instant::now(),
            overdue: BTreeMap::new(),
            failed: BTreeSet::new(),
            stuck_since: None,
            node_changes: state.node_changes,
        })
    }

    /// Waits for changes, but not longer than `wait` once the watcher has seen everything there is.
    ///
    /// # Errors
    /// A status that sends the client to another node.
    pub(crate) async fn next(&mut self, wait: Duration) -> Result<Vec<(ShardId, Found)>, Status> {
        // A watcher that always finds changes of one group never waits, but must notice the trouble of another.
        if !wait.is_zero() && self.began.elapsed() >= STUCK {
            self.check_leaders()?;
        }
        let mut until = None;
        let mut pause = RETRY_MIN;
        loop {
            let shared = self.take_marks();
            if !self.may_be_due {
                self.stuck_since = None;
                self.overdue.clear();
                self.failed.clear();
            }
            if !shared.is_empty() {
                return Ok(shared);
            }
            if !self.may_be_due {
                let now = Instant::now();
                let until = *until.get_or_insert_with(|| self.feeds.deadline(now, wait));
                if until <= now || self.has_new_nodes() {
                    return Ok(Vec::new());
                }
                // Every stream gets some time, so that changes of the other groups arrive if no node knows a leader.
                if self.began.elapsed() >= LEADERLESS {
                    self.check_leaders()?;
                }
                if wait > GRID {
                    *self.marks.due_at.lock() = Some(until);
                    self.marks.woken.notified().await;
                } else {
                    let _in_time = timeout_at(until, self.marks.woken.notified()).await;
                }
                pause = RETRY_MIN;
                continue;
            }
            let (found, stuck) = self.read().await;
            let is_stuck = stuck.is_some();
            self.check_stuck(stuck)?;
            if !found.is_empty() {
                return Ok(found);
            }
            if is_stuck || self.waits_for_overdue() {
                sleep(RETRY_MIN).await;
                let _early = timeout(pause - RETRY_MIN, self.marks.woken.notified()).await;
                pause = (pause * 2).min(RETRY_MAX);
            }
        }
    }

    /// Whether all shards that must be read belong to groups whose reads go on in the background.
    fn waits_for_overdue(&self) -> bool {
        if self.overdue.is_empty() {
            return false;
        }
        let due = self.places.iter().filter(|(_, place)| place.is_due()).map(|(shard, _)| *shard);
        self.feeds
            .by_owner(due.collect(), |shard| *shard)
            .keys()
            .all(|owner| self.overdue.contains_key(owner))
    }

    /// Fails if a shard couldn't be read for a while, even if changes of other shards have arrived meanwhile.
    fn check_stuck(&mut self, stuck: Option<Status>) -> Result<(), Status> {
        let Some(why) = stuck else {
            // The next read of a group that has failed may still be under way.
            if self.failed.is_empty() {
                self.stuck_since = None;
            }
            return Ok(());
        };
        if self.stuck_since.get_or_insert_with(Instant::now).elapsed() >= STUCK {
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
            self.may_be_due = true;
        }
        self.stuck_since = None;
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.places.keys().copied()
    }

    /// Reads a page of the pairs in the first of these shards, and in others of its group. Returns no page if that fails.
    pub(crate) async fn pages(
        &self,
        shards: Vec<ShardId>,
        after: Option<Vec<u8>>,
    ) -> Vec<(ShardId, StatePage)> {
        let Some(shard) = shards.first().copied() else { return Vec::new() };
        let mut by_owner = self.feeds.by_owner(shards, |shard| *shard).into_iter();
        let Some((owner, shards)) = by_owner.find(|(_, shards)| shards[0] == shard) else {
            return Vec::new();
        };
        let keys = self.keys.clone();
        let query = if self.feeds.context.node.knows_group_reads() {
            Query::States { shards: shards.clone(), keys, after }
        } else {
            Query::State { shard, keys, after }
        };
        match self.feeds.read(owner, query, false).await {
            Some(Answer::States(pages)) => return shards.into_iter().zip(pages).collect(),
            Some(Answer::State { revision, pairs, end }) => {
                return vec![(shard, StatePage { revision, pairs, end })];
            }
            Some(Answer::WrongGroup { owner: named, .. }) => self.feeds.note_owner(shard, owner.group, named),
            Some(Answer::Awaiting { .. }) => self.feeds.note_owner(shard, owner.group, None),
            Some(_) | None => {}
        }
        Vec::new()
    }

    /// Fails if one of the groups has had no leader for a while, hasn't answered, or lags on this node. Also fails if
    /// no group serves one of the shards.
    fn check_leaders(&self) -> Result<(), Status> {
        let troubles: BTreeMap<GroupId, &str> = {
            let state = self.feeds.state.lock();
            if let Some(shard) = state.unserved.iter().find(|shard| self.places.contains_key(shard)) {
                return Err(no_leader(&format!(
                    "no group serves shard {}, as far as this node knows",
                    shard.0
                )));
            }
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
            Some((group, trouble)) => Err(self.feeds.outage(*group, trouble)),
        }
    }

    /// Takes the shared changes that are marked for this watcher, and finds out which shards it has to read itself.
    pub(super) fn take_marks(&mut self) -> Vec<(ShardId, Found)> {
        self.may_be_due = self.may_be_due && self.places.values().any(Place::is_due);
        // Shared changes have no previous values. And a steady stream of them must not keep a due shard waiting.
        let may_share = !self.previous && !self.may_be_due;
        let state = self.feeds.state.lock();
        let mut found = Vec::new();
        for (shard, mark) in std::mem::take(&mut *self.marks.shards.lock()) {
            let (Some(place), Some(feed)) = (self.places.get_mut(&shard), state.shards.get(&shard)) else {
                continue;
            };
            place.needs = place.needs.max(feed.seen);
            if place.is_behind {
                continue;
            }
            let seen = place.seen.unwrap_or(0).max(mark.after);
            // The shared changes must begin at or before the watcher's position (P11).
            if may_share && mark.is_shared && feed.shared_after <= seen {
                let new = &feed.shared[feed.shared.partition_point(|change| change.version <= seen)..];
                let own: Vec<Change> = new.iter().filter(|it| self.keys.contains(&it.key)).cloned().collect();
                found.extend((!own.is_empty()).then_some((shard, Found::Changes(own))));
                place.seen = feed.seen.max(Some(seen));
            } else {
                *place = Place { seen: Some(seen), is_behind: true, ..*place };
                self.may_be_due = true;
            }
        }
        found
    }

    /// Moves on in the shards whose changes don't concern this watcher.
    pub(crate) fn skip_other_changes(&mut self) {
        let Some(first) = self.places.keys().next().copied() else { return };
        let state = self.feeds.state.lock();
        let marked = self.marks.shards.lock();
        for ((shard, place), (same, feed)) in self.places.iter_mut().zip(state.shards.range(first..)) {
            assert_eq!(shard, same, "a watcher has one shard or all, and each has a feed");
            if !place.is_behind && !marked.contains_key(shard) {
                place.seen = place.seen.max(feed.seen);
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
        let mut found = Vec::new();
        let mut stuck = None;
        let count = shards.len();
        let by_owner = self.feeds.by_owner(shards, |(shard, _)| *shard);
        if by_owner.values().map(Vec::len).sum::<usize>() < count {
            stuck = Some(no_leader("the groups of some shards aren't known here"));
        }
        self.overdue.retain(|owner, _| by_owner.contains_key(owner));
        self.failed.retain(|owner| by_owner.contains_key(owner));
        let mut by_owner: Vec<_> = by_owner.into_iter().collect();
        let first = self.turn % by_owner.len().max(1);
        by_owner.rotate_left(first);
        let mut bytes = 0;
        for (owner, shards) in by_owner {
            // The other groups come with the next response. Each one may add a large change.
            if bytes >= CHANGES_BYTES_MAX {
                break;
            }
            let read = self.read_or_postpone(owner, shards).await;
            let Some(GroupRead { asked, found: Some(by_shard) }) = read else {
                if read.is_some() {
                    self.failed.insert(owner);
                    stuck = Some(self.feeds.outage(owner.group, "doesn't answer"));
                }
                continue;
            };
            self.failed.remove(&owner);
            for ((_, after), (shard, shard_changes)) in asked.into_iter().zip(by_shard) {
                // During a read in the background, a resync or another group may have moved the position (P11).
                if self.seen_of(shard) != after {
                    continue;
                }
                match self.take(shard, shard_changes) {
                    Ok(None) => {}
                    Ok(Some(new)) => {
                        bytes += new.bytes();
                        found.push((shard, new));
                    }
                    Err(obstacle) => {
                        if let ShardChanges::Elsewhere(named) = obstacle {
                            self.feeds.note_owner(shard, owner.group, named);
                        }
                        self.failed.insert(owner);
                        let why = if obstacle == ShardChanges::Unwatched {
                            "a shard can't be watched yet"
                        } else {
                            "this node is behind the client"
                        };
                        stuck = stuck.or_else(|| Some(no_leader(why)));
                    }
                }
            }
        }
        (found, stuck)
    }

    /// Reads the shards of one group, or takes the result of its earlier read. Returns `None` while that goes on in the
    /// background.
    async fn read_or_postpone(
        &mut self,
        owner: GroupRef,
        shards: Vec<(ShardId, Option<u64>)>,
    ) -> Option<GroupRead> {
        if let Entry::Occupied(mut overdue) = self.overdue.entry(owner) {
            let result = overdue.get_mut().try_recv();
            if matches!(result, Err(TryRecvError::Empty)) {
                return None;
            }
            overdue.remove();
            return Some(result.unwrap_or_default());
        }
        let is_long = shards.iter().any(|(shard, seen)| self.is_far_behind(*shard, *seen));
        let query =
            Query::Changes { shards, keys: self.keys.clone(), previous: self.previous, keys_only: None };
        let mut read = Box::pin(read_group(self.feeds.clone(), owner, query, is_long));
        let is_suspect = self.is_in_trouble(owner);
        let slow = self.overdue.keys().filter(|group| !self.is_in_trouble(**group)).count();
        if slow >= OVERDUE_MAX && !is_suspect {
            return Some(read.await);
        }
        let head_start = if is_suspect { RETRY_MIN } else { HEAD_START };
        if let Ok(read) = timeout(head_start, &mut read).await {
            return Some(read);
        }
        let (mut sender, receiver) = oneshot::channel();
        self.overdue.insert(owner, receiver);
        let marks = self.marks.clone();
        self.feeds.context.env.spawn(async move {
            let read = tokio::select! {
                biased;
                () = sender.closed() => return,
                read = read => read,
            };
            // The watch may have ended.
            let _gone = sender.send(read);
            marks.woken.notify_one();
        });
        None
    }

    fn is_in_trouble(&self, owner: GroupRef) -> bool {
        self.failed.contains(&owner) || self.feeds.is_down(owner.group)
    }

    /// Whether it takes long to read the changes after a version.
    fn is_far_behind(&self, shard: ShardId, seen: Option<u64>) -> bool {
        let Some(seen) = seen else { return false };
        let newest = self.feeds.state.lock().shards.get(&shard).and_then(|feed| feed.seen);
        newest.is_none_or(|newest| newest.saturating_sub(seen) > FEW_CHANGES)
    }

    /// Takes the changes of a shard. Returns them as an error if the shard can't be read now.
    pub(super) fn take(
        &mut self,
        shard: ShardId,
        shard_changes: ShardChanges,
    ) -> Result<Option<Found>, ShardChanges> {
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
                if feed.seen.is_none() {
                    // From now on, the follower of the group reads this shard, too.
                    let owners =
                        state.groups.values().filter(|group| group.shards.binary_search(&shard).is_ok());
                    for group in owners {
                        group.changed.notify_one();
                    }
                }
                let needs = *place.needs.get_or_insert(*feed.seen.get_or_insert(through));
                place.seen = place.seen.max(Some(through));
                place.is_behind = more || through < needs;
                self.may_be_due |= place.is_behind;
                if place.is_behind && !more && changes.is_empty() {
                    // This replica lags behind one that was read before. Reading it again at once would spin.
                    return Err(ShardChanges::Behind);
                }
                Ok((!changes.is_empty()).then_some(Found::Changes(changes)))
            }
            ShardChanges::Gap => Ok(Some(Found::Gap)),
            ShardChanges::Elsewhere(_) | ShardChanges::Unwatched | ShardChanges::Behind => Err(shard_changes),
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

/// Reads the changes of some shards, and makes their group record changes if it doesn't yet.
async fn read_group(feeds: Arc<Feeds>, owner: GroupRef, query: Query, is_long: bool) -> GroupRead {
    let Query::Changes { shards, .. } = &query else { return GroupRead::default() };
    let asked = shards.clone();
    let Some(Answer::Changes(found)) = feeds.read(owner, query, is_long).await else {
        return GroupRead::default();
    };
    if let Some((shard, _)) = found.iter().find(|(_, changes)| *changes == ShardChanges::Unwatched) {
        feeds.begin_recording(*shard).await;
    }
    GroupRead { asked, found: Some(found) }
}
