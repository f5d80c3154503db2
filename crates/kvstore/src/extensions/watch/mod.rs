//! Watched shards: turns their changelogs on and off, keeps all of them within the memory of the group, and
//! answers reads of changes.
//!
//! A node whose clients watch a shard logs a command before it answers them, and repeats it while they watch.
//! So a shard that nobody watches has no changelog, and costs nothing.

pub(super) mod changelog;
pub mod resync;

use std::ops::Range;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::extensions::watch::changelog::Changelog;
use crate::handoff::{NotServing, ShardState};
use crate::limits::{CHANGELOG_BYTES_MAX, CHANGELOG_KEEP_MS};
use crate::query::{
    Answer, CHANGES_BYTES_MAX, Change, ChangeKind, KeyFilter, ShardChanges, WatchFilter, WatchedKeys,
};
use crate::shard::Shard;
use crate::store::Store;

/// Interval between checks for changelogs that have ended, in ms of led time.
const CHECK_EVERY_MS: u64 = 1_000;
/// Amount of memory that is freed at once when the changelogs exceed their limit, in bytes.
const FREED_BYTES: u64 = 64 << 10;

/// Records the changes of these shards from now on, as far as they are served here.
pub(crate) fn begin(store: &mut Store, shards: &[ShardId], previous: bool) {
    let until_ms = store.led_time.ms.saturating_add(CHANGELOG_KEEP_MS);
    for shard in shards.iter().take(usize::from(store.shard_count())) {
        let _served = store.open(*shard, |open| open.watch(until_ms, previous));
    }
}

/// Ends the changelogs of shards that nobody has watched for a while. `before_ms` is the led time before this
/// batch.
pub(crate) fn end_changelogs(store: &mut Store, before_ms: u64) {
    let now_ms = store.led_time.ms;
    if before_ms / CHECK_EVERY_MS == now_ms / CHECK_EVERY_MS {
        return;
    }
    let until_ms = |shard: &ShardId| store.changelog(*shard).map_or(u64::MAX, Changelog::until_ms);
    let ended: Vec<ShardId> = store.watched().filter(|shard| until_ms(shard) <= now_ms).collect();
    for shard in ended {
        let changelog = store.change(shard, |state| state.take_changelog()).flatten();
        store.discarded.put(changelog);
    }
}

/// Drops the oldest changes of the longest changelogs, until all of them fit into the memory for changelogs.
pub(crate) fn free_memory(store: &mut Store) {
    while store.changelog_bytes() > CHANGELOG_BYTES_MAX {
        let bytes = store
            .shard_states()
            .map(|(id, state)| (state.changelog().map_or(0, Changelog::changelog_bytes), id));
        let Some((_, longest)) = bytes.max() else { return };
        let excess = store.changelog_bytes() - CHANGELOG_BYTES_MAX;
        store.forget_changes(longest, excess.saturating_add(FREED_BYTES));
    }
}

/// Drops the changes of each shard through a version. A late or repeated command drops nothing newer.
pub(crate) fn trim(store: &mut Store, through: &[(ShardId, u64)]) {
    for (shard, through) in through.iter().take(usize::from(store.shard_count())) {
        let Some(changelog) = store.shard_state(*shard).and_then(ShardState::changelog) else { continue };
        let through = changelog.end().min(*through);
        if through > changelog.floor() {
            store.change(*shard, |state| state.forget_changes(through, 0));
        }
    }
}

/// For each copy with recorded changes: the version before the first of them, and that of the last.
pub(crate) fn spans(store: &Store) -> Vec<(ShardId, Range<u64>)> {
    let changelogs = store.shard_states().filter_map(|(id, state)| Some((id, state.changelog()?)));
    changelogs.map(|(id, it)| (id, it.floor()..it.end())).filter(|(_, span)| !span.is_empty()).collect()
}

/// Answers [`Query::Changes`](crate::query::Query::Changes).
pub(crate) fn changes(
    store: &Store,
    shards: &[(ShardId, Option<u64>)],
    keys: &WatchedKeys,
    previous: bool,
    keys_only: Option<&KeyFilter>,
) -> Answer {
    let form = if keys_only.is_some() { Form::Key } else { Form::Whole };
    read(
        store,
        shards,
        previous,
        &Selection { fingerprints: keys_only, has_key: &|key| keys.contains(key), form },
    )
}

/// Answers [`Query::SharedChanges`](crate::query::Query::SharedChanges).
pub(crate) fn shared_changes(
    store: &Store,
    shards: &[(ShardId, Option<u64>)],
    filter: &WatchFilter,
) -> Answer {
    let has_key = &|key: &[u8]| filter.contains(key);
    let selection =
        Selection { fingerprints: filter.of_fingerprints(), has_key, form: Form::WithoutPrevious };
    read(store, shards, false, &selection)
}

/// The changes that a read returns.
struct Selection<'a> {
    /// Rules out most other changes without reading their keys.
    fingerprints: Option<&'a KeyFilter>,
    has_key: &'a dyn Fn(&[u8]) -> bool,
    form: Form,
}

/// The parts of a change that a read returns.
enum Form {
    Key,
    WithoutPrevious,
    Whole,
}

/// The visible changes of several shards, each after its version. If there isn't room for all of them, later shards are
/// cut off or left out.
fn read(
    store: &Store,
    shards: &[(ShardId, Option<u64>)],
    previous: bool,
    selection: &Selection<'_>,
) -> Answer {
    let Some(store) = store.visible() else {
        return Answer::Changes(shards.iter().map(|(shard, _)| (*shard, ShardChanges::Behind)).collect());
    };
    if shards.len() > usize::from(store.shard_count()) {
        return Answer::Invalid;
    }
    if selection.fingerprints.is_some() {
        // A filtered read visits all watched shards and finds little in each, so cache misses would dominate it.
        let changelogs = || shards.iter().filter_map(|(id, _)| store.changelog(*id));
        changelogs().for_each(Changelog::prefetch);
        changelogs().for_each(Changelog::prefetch_newest);
    }
    let mut all = Vec::with_capacity(shards.len());
    let mut room = Some(CHANGES_BYTES_MAX);
    for (id, after) in shards {
        let result = match store.shard(*id) {
            Ok(shard) => changes_of(shard, *after, previous, |version| {
                let mut found = Found { selection, changes: Vec::new(), through: version, room };
                found.read(shard);
                room = found.room;
                if mutants::is_on(Mutant::ThroughTooFar) {
                    found.through = shard.data().revision;
                }
                ShardChanges::Changes { through: found.through, changes: found.changes, more: room.is_none() }
            }),
            Err(NotServing::Gone(owner)) => ShardChanges::Elsewhere(owner),
            Err(NotServing::Awaiting) => ShardChanges::Elsewhere(None),
        };
        all.push((*id, result));
        if room.is_none() {
            break;
        }
    }
    Answer::Changes(all)
}

/// Reads the changes after a version, if the changelog has them all.
fn changes_of(
    shard: &Shard,
    after: Option<u64>,
    previous: bool,
    read: impl FnOnce(u64) -> ShardChanges,
) -> ShardChanges {
    let revision = shard.data().revision;
    let after = after.unwrap_or(revision);
    if after > revision {
        return ShardChanges::Behind;
    }
    let Some(changelog) = &shard.data().changelog else { return ShardChanges::Unwatched };
    let reaches_back = match (previous, changelog.previous_after()) {
        (false, _) => after >= changelog.floor(),
        (true, Some(previous_after)) => after >= changelog.floor().max(previous_after),
        (true, None) => return ShardChanges::Unwatched,
    };
    if reaches_back || mutants::is_on(Mutant::GapPassedOver) { read(after) } else { ShardChanges::Gap }
}

/// The changes of a shard that were found so far.
struct Found<'a> {
    selection: &'a Selection<'a>,
    changes: Vec<Change>,
    through: u64,
    /// The space left in the answer, in bytes. `None` if it is full.
    room: Option<usize>,
}

impl Found<'_> {
    fn read(&mut self, shard: &Shard) {
        let Some(changelog) = &shard.data().changelog else { return };
        for (version, recorded) in changelog.changes_after(self.through, self.selection.fingerprints) {
            if !(self.selection.has_key)(recorded.key()) {
                continue;
            }
            let change = match self.selection.form {
                Form::Key => Change {
                    key: recorded.key().to_vec(),
                    version,
                    kind: ChangeKind::Deleted,
                    previous: None,
                },
                Form::WithoutPrevious => Change { previous: None, ..recorded.to_change(version) },
                Form::Whole => recorded.to_change(version),
            };
            if !self.take_room(change.bytes()) {
                self.through = version - 1;
                return;
            }
            self.changes.push(change);
        }
        self.through = self.through.max(changelog.end());
    }

    /// Takes the space for a change, if there is enough. The first change always fits.
    fn take_room(&mut self, bytes: usize) -> bool {
        const OVERHEAD: usize = 32;
        let is_empty = self.room == Some(CHANGES_BYTES_MAX);
        let left = self.room.and_then(|room| room.checked_sub(bytes + OVERHEAD));
        self.room = if is_empty { left.or(Some(0)) } else { left };
        self.room.is_some()
    }
}
