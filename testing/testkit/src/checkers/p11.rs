//! P11: a watcher gets each change of its keys once and in order.
//!
//! The changes of a shard come from its changelog after each chosen entry. They must lead from the pairs
//! before the entry to those after it. No run is long enough to fill a changelog or to outlast it, so a gap
//! is a violation, and so is a resync of a watcher that has a position in all its shards. The exception is a trim, which
//! a node with a full disk logs after large values. It excuses only the watchers of its shard that are behind it, and a gap
//! after a move during which it was chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::{Versioned, WatchEvent, WatchKind};
use kvstore::command::{ShardId, is_group_request};
use kvstore::cursor::Cursor;
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::handoff::CopyPhase;
use kvstore::key::shard_of;
use kvstore::query::{Answer, Change, ChangeKind, Query, ShardChanges, WatchedKeys};
use kvstore::store::Store;
use paxos::invariants::Violation;
use paxos::message::Entry;
use paxos::rsm::batch::{BatchView, Piece};
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::GroupRef;

use super::{Checker, serving};
use crate::observation::{Observation, Watched};

type Pairs = BTreeMap<Vec<u8>, Versioned>;

const ALL_KEYS: WatchedKeys = WatchedKeys::Prefix(Vec::new());

/// The checker of P11.
#[derive(Default)]
pub struct P11 {
    shard_count: u16,
    shards: BTreeMap<ShardId, ShardLog>,
    watchers: BTreeMap<u32, Watcher>,
    /// The version through which each shard's changelog was trimmed.
    trimmed: BTreeMap<ShardId, u64>,
    /// The shards that the last chosen entry has trimmed.
    just_trimmed: BTreeSet<ShardId>,
    /// The shards that were trimmed since their last move began.
    overtaken: BTreeSet<ShardId>,
    /// The trimmed shards that have a new owner, whose state hasn't been seen yet.
    arrived: BTreeSet<ShardId>,
    /// The pieces of each group's long request so far.
    pieces: BTreeMap<GroupRef, Vec<u8>>,
}

/// The changes of a shard since it was first watched, according to the chosen entries.
struct ShardLog {
    first: Pairs,
    changes: Vec<WatchEvent>,
    last: Pairs,
    revision: u64,
}

struct Watcher {
    keys: WatchedKeys,
    previous: bool,
    is_open: bool,
    /// Whether it began without a position in some shards, and hasn't resynced since.
    is_incomplete: bool,
    /// The pairs that it has received, until it is synced.
    resync: Option<Pairs>,
    /// The revisions at its start. It may begin earlier, while its call was under way, but not later.
    began: BTreeMap<ShardId, u64>,
    /// The versions in its first cursor.
    first_cursor: BTreeMap<ShardId, u64>,
    /// The last version that it has received of each shard.
    seen: BTreeMap<ShardId, u64>,
}

impl Checker for P11 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let checked = match *seen {
            Observation::Stored { store, .. } => {
                self.shard_count = store.shard_count();
                let store = store.visible().unwrap_or(store);
                serving(store).try_for_each(|shard| self.follow(store, shard))
            }
            Observation::Chosen { group, entry: Entry::Batch(batch), .. } if !self.shards.is_empty() => {
                self.note_trims(group, &batch.0);
                Ok(())
            }
            Observation::Turned { shard, after: Some((_, CopyPhase::Moving)), .. } => {
                if !self.just_trimmed.contains(&shard) {
                    self.overtaken.remove(&shard);
                }
                Ok(())
            }
            // A trim may overtake the copy of a moving shard's changelog. The new owner then begins without one.
            Observation::Turned {
                shard,
                before: None | Some((_, CopyPhase::Staging)),
                after: Some((_, CopyPhase::Serving)),
                ..
            } if self.overtaken.contains(&shard) => {
                if let (Some(trimmed), Some(log)) = (self.trimmed.get_mut(&shard), self.shards.get(&shard)) {
                    *trimmed = log.revision.max(*trimmed);
                    self.arrived.insert(shard);
                }
                Ok(())
            }
            Observation::Watched { client, what } => {
                self.on_watched(client, what).map_err(|detail| format!("client {client} {detail}"))
            }
            Observation::Ended(ending) if ending.rest.is_ok() => self.lacks().map_or(Ok(()), Err),
            _ => Ok(()),
        };
        checked.map_err(|detail| Violation { property: "P11", detail })
    }
}

impl P11 {
    /// Describes something that an open watch hasn't reported yet.
    pub(super) fn lacks(&self) -> Option<String> {
        self.watchers.iter().filter(|(_, watcher)| watcher.is_open).find_map(|(client, watcher)| {
            if watcher.resync.is_some() || watcher.is_incomplete {
                return Some(format!("client {client} isn't synced"));
            }
            let next = self.shards.iter().find_map(|(shard, log)| watcher.next(*shard, log, u64::MAX))?;
            Some(format!("client {client} doesn't get {}", shown(&next)))
        })
    }

    /// A trim may share its batch with a piece of a long request, or be such a request.
    fn note_trims(&mut self, group: GroupRef, batch: &[u8]) {
        self.just_trimmed.clear();
        let piece = Piece::split(batch);
        let long = piece.and_then(|piece| {
            let arrived = self.pieces.entry(group).or_default();
            arrived.truncate(piece.offset);
            arrived.extend_from_slice(piece.bytes);
            (arrived.len() == piece.request_bytes).then(|| std::mem::take(arrived))
        });
        let others = piece.map(|piece| piece.without());
        let Ok(requests) = BatchView::new(others.as_deref().unwrap_or(batch)) else { return };
        let requests = requests.flatten().chain(long.as_deref());
        for request in requests.filter(|bytes| is_group_request(bytes)).flat_map(GroupRequest::decode) {
            let GroupCommand::TrimChangelogs(through) = request.command else { continue };
            for (shard, version) in through {
                let trimmed = self.trimmed.entry(shard).or_default();
                *trimmed = version.max(*trimmed);
                self.just_trimmed.insert(shard);
                self.overtaken.insert(shard);
            }
        }
    }

    /// Adds the new changes of a shard to its log.
    fn follow(&mut self, store: &Store, shard: ShardId) -> Result<(), String> {
        let revision = store.shard_status(shard).map_or(0, |status| status.revision);
        let Some(log) = self.shards.get_mut(&shard) else {
            if matches!(read_changes(store, shard, None), Some(ShardChanges::Changes { .. })) {
                let first = pairs(store, shard);
                self.shards
                    .insert(shard, ShardLog { last: first.clone(), first, changes: Vec::new(), revision });
            }
            return Ok(());
        };
        // The entry that froze the shard may have changed it, too. Its changes are lost with the omitted changelog.
        if self.arrived.remove(&shard) {
            let has_gap =
                |after: &u64| matches!(read_changes(store, shard, Some(*after)), Some(ShardChanges::Gap));
            let floor = (log.revision..revision).find(|after| !has_gap(after)).unwrap_or(revision);
            self.trimmed.entry(shard).and_modify(|trimmed| *trimmed = floor.max(*trimmed));
        }
        if log.revision == revision {
            return Ok(());
        }
        let changes = match read_changes(store, shard, Some(log.revision)) {
            Some(ShardChanges::Changes { changes, .. }) if !changes.is_empty() => changes,
            // A group that is closed for a cluster snapshot may trim changes that it has never shown.
            Some(ShardChanges::Gap) if self.trimmed.get(&shard) > Some(&log.revision) => {
                log.skip_to(revision, pairs(store, shard));
                return Ok(());
            }
            other => return Err(format!("the changelog of {shard} after {} is {other:?}", log.revision)),
        };
        for Change { key, version, kind, .. } in changes {
            log.revision += 1;
            if version != log.revision {
                return Err(format!(
                    "the changelog of {shard} has version {version} instead of {}",
                    log.revision
                ));
            }
            let (kind, value) = match kind {
                ChangeKind::Put(value) => (WatchKind::Put, value),
                ChangeKind::Deleted => (WatchKind::Deleted, Arc::default()),
                ChangeKind::Expired => (WatchKind::Expired, Arc::default()),
            };
            let event = WatchEvent { kind, key, value: value.to_vec(), version, previous: None };
            log.changes.push(WatchEvent { previous: apply(&mut log.last, &event), ..event });
        }
        if log.revision < revision {
            // A large value has filled the page.
            return self.follow(store, shard);
        }
        if log.last != pairs(store, shard) {
            return Err(format!("the changelog of {shard} doesn't lead to its pairs at revision {revision}"));
        }
        Ok(())
    }

    fn on_watched(&mut self, client: u32, what: Watched<'_>) -> Result<(), String> {
        match (what, self.watchers.get_mut(&client)) {
            (Watched::Began(watching), _) => {
                let watcher = Watcher {
                    keys: watching.keys.clone(),
                    previous: watching.previous,
                    is_open: true,
                    is_incomplete: false,
                    resync: watching.from_start.then(Pairs::new),
                    began: self.shards.iter().map(|(shard, log)| (*shard, log.revision)).collect(),
                    first_cursor: BTreeMap::new(),
                    seen: BTreeMap::new(),
                };
                self.watchers.insert(client, watcher);
            }
            (Watched::At(cursor), Some(watcher)) => watcher.first_cursor.clone_from(&cursor.versions),
            (Watched::Incomplete, Some(watcher)) => watcher.is_incomplete = true,
            (Watched::Resumed, Some(watcher)) => watcher.is_open = true,
            (Watched::Stopped, Some(watcher)) => watcher.is_open = false,
            (Watched::Got(event, cursor), Some(watcher)) => match (event.kind, &mut watcher.resync) {
                (WatchKind::Resync, Some(pairs)) => pairs.clear(),
                (WatchKind::Resync, None) => watcher.begin_resync(&self.trimmed, self.shard_count)?,
                (WatchKind::Synced, Some(_)) => watcher.on_synced(cursor, &self.shards)?,
                (_, Some(pairs)) => {
                    if apply(pairs, event).is_some_and(|before| before.version >= event.version) {
                        return Err(format!("gets {}, which isn't new", shown(event)));
                    }
                }
                (_, None) => {
                    let shard = shard_of(&event.key, self.shard_count);
                    let due = self.shards.get(&shard).and_then(|log| watcher.next(shard, log, event.version));
                    if due.as_ref() != Some(event) {
                        let due = due.as_ref().map_or("nothing".to_string(), shown);
                        return Err(format!("gets {} instead of {due}", shown(event)));
                    }
                    watcher.seen.insert(shard, event.version);
                }
            },
            (_, None) => {}
        }
        Ok(())
    }
}

impl ShardLog {
    /// Continues after unknown changes. Their result stands for them, so that watchers can be checked after their resync.
    fn skip_to(&mut self, revision: u64, now: Pairs) {
        let event = |kind, key: &Vec<u8>, value, version| WatchEvent {
            kind,
            key: key.clone(),
            value,
            version,
            previous: None,
        };
        let written = now.iter().filter(|(_, it)| it.version > self.revision);
        let mut events =
            Vec::from_iter(written.map(|(key, it)| event(WatchKind::Put, key, it.value.clone(), it.version)));
        events.sort_by_key(|event| event.version);
        let deleted = self.last.keys().filter(|key| !now.contains_key(*key));
        events.extend(deleted.map(|key| event(WatchKind::Deleted, key, Vec::new(), revision)));
        self.changes.extend(events);
        self.last = now;
        self.revision = revision;
    }
}

impl Watcher {
    /// The change of a shard that is due next. If it is the first one, the watch began with `version` or before.
    fn next(&self, shard: ShardId, log: &ShardLog, version: u64) -> Option<WatchEvent> {
        let began = self.began.get(&shard).map_or(0, |began| version.saturating_sub(1).min(*began));
        let seen = self.seen.get(&shard).copied().unwrap_or(began);
        let later = &log.changes[log.changes.partition_point(|change| change.version <= seen)..];
        let next = later.iter().find(|change| self.keys.contains(&change.key))?.clone();
        Some(WatchEvent { previous: next.previous.filter(|_| self.previous), ..next })
    }

    /// Only a watcher that lacks a position, or is behind a trim of one of its shards, may resync.
    fn begin_resync(&mut self, trimmed: &BTreeMap<ShardId, u64>, shard_count: u16) -> Result<(), String> {
        let is_behind = |shard: &ShardId| {
            let position = self.seen.get(shard).or(self.first_cursor.get(shard)).or(self.began.get(shard));
            trimmed.get(shard).is_some_and(|end| position.copied().unwrap_or(0) < *end)
        };
        if !self.is_incomplete && !self.keys.shards(shard_count).iter().any(is_behind) {
            return Err("has to resync, but no change was dropped".into());
        }
        self.resync = Some(Pairs::new());
        self.is_incomplete = false;
        Ok(())
    }

    /// After a resync, the watcher must have the pairs that existed at its cursor.
    fn on_synced(
        &mut self,
        cursor: Option<&Cursor>,
        shards: &BTreeMap<ShardId, ShardLog>,
    ) -> Result<(), String> {
        self.seen = cursor.ok_or("is synced without a cursor")?.versions.clone();
        let mut expected = Pairs::new();
        for (shard, seen) in &self.seen {
            let log = shards.get(shard).ok_or_else(|| format!("is synced, but {shard} has no changelog"))?;
            expected.extend(log.first.clone());
            for change in log.changes.iter().take_while(|change| change.version <= *seen) {
                apply(&mut expected, change);
            }
        }
        expected.retain(|key, _| self.keys.contains(key));
        let pairs = self.resync.take().unwrap_or_default();
        match pairs.keys().chain(expected.keys()).find(|key| pairs.get(*key) != expected.get(*key)) {
            Some(key) => Err(format!("is synced with a wrong state of {}", key.escape_ascii())),
            None => Ok(()),
        }
    }
}

/// Applies an event, and returns the previous value of its key.
fn apply(pairs: &mut Pairs, event: &WatchEvent) -> Option<Versioned> {
    if matches!(event.kind, WatchKind::Put | WatchKind::Exists) {
        pairs.insert(event.key.clone(), Versioned { value: event.value.clone(), version: event.version })
    } else {
        pairs.remove(&event.key)
    }
}

fn read_changes(store: &Store, shard: ShardId, after: Option<u64>) -> Option<ShardChanges> {
    let query =
        Query::Changes { shards: vec![(shard, after)], keys: ALL_KEYS, previous: false, keys_only: None };
    let Answer::Changes(mut shards) = store.query(&query) else { return None };
    shards.pop().map(|(_, changes)| changes)
}

fn pairs(store: &Store, shard: ShardId) -> Pairs {
    let mut all = Pairs::new();
    loop {
        let query = Query::State { shard, keys: ALL_KEYS, after: all.keys().next_back().cloned() };
        let Answer::State { pairs, end, .. } = store.query(&query) else { return all };
        all.extend(pairs.into_iter().map(|it| (it.key, Versioned { value: it.value, version: it.version })));
        if end {
            return all;
        }
    }
}

fn shown(event: &WatchEvent) -> String {
    let WatchEvent { kind, key, value, version, previous } = event;
    let previous = previous.as_ref().map(|it| format!(" after {}", it.version)).unwrap_or_default();
    format!("{kind:?} {}={} at version {version}{previous}", key.escape_ascii(), value.escape_ascii())
}

#[cfg(test)]
mod tests {
    use shardmaster::ids::Epoch;

    use super::*;
    use crate::checkers::fixture::{at, ending, property};
    use crate::plan::Watching;

    fn event(kind: WatchKind, version: u64) -> WatchEvent {
        WatchEvent { kind, key: b"k".to_vec(), value: vec![version as u8], version, previous: None }
    }

    /// Checks a watcher that begins at revision 1 of a key that is written three times. A resync ends at revision 2.
    fn checked(from_start: bool, events: &[(WatchKind, u64)]) -> Option<&'static str> {
        let changes = (1..=3).map(|version| event(WatchKind::Put, version)).collect();
        let log = ShardLog { first: Pairs::new(), changes, last: Pairs::new(), revision: 1 };
        let mut p11 = P11 { shard_count: 1, shards: [(ShardId(0), log)].into(), ..P11::default() };
        let watching = Watching { keys: ALL_KEYS, from_start, previous: false };
        let cursor = Cursor::new(0, [(ShardId(0), 2)].into());
        let ending = ending();
        let events: Vec<_> = events.iter().map(|(kind, version)| event(*kind, *version)).collect();
        let got = events.iter().map(|event| Watched::Got(event, Some(&cursor)));
        let all = [Watched::Began(&watching)].into_iter().chain(got);
        let mut all =
            all.map(|what| Observation::Watched { client: 1, what }).chain([Observation::Ended(&ending)]);
        property(&all.try_for_each(|seen| p11.observe(&seen)))
    }

    #[test]
    fn a_missing_repeated_or_invented_change_is_noticed() {
        let puts = |versions: &[u64]| {
            checked(false, &versions.iter().map(|version| (WatchKind::Put, *version)).collect::<Vec<_>>())
        };
        assert_eq!([puts(&[2, 3]), puts(&[1, 2, 3])], [None; 2]);
        for wrong in [&[][..], &[3], &[2], &[1, 3], &[2, 2, 3], &[2, 3, 1], &[2, 3, 4]] {
            assert_eq!(puts(wrong), Some("P11"), "{wrong:?}");
        }
    }

    /// A checker in which the shard of the key `k` is at revision 5, and a shard is trimmed through a version.
    fn trimmed(shard: ShardId, version: u64) -> P11 {
        let log = ShardLog { first: Pairs::new(), changes: Vec::new(), last: Pairs::new(), revision: 5 };
        let shards = [(shard_of(b"k", 2), log)].into();
        P11 {
            shard_count: 2,
            shards,
            trimmed: [(shard, version)].into(),
            overtaken: [shard].into(),
            ..P11::default()
        }
    }

    #[test]
    fn a_trim_excuses_only_the_watchers_of_its_shard_that_are_behind_it() {
        let resyncs = |mut p11: P11| {
            let watching =
                Watching { keys: WatchedKeys::Key(b"k".to_vec()), from_start: false, previous: false };
            p11.on_watched(1, Watched::Began(&watching)).unwrap();
            p11.on_watched(1, Watched::Got(&event(WatchKind::Resync, 0), None))
        };
        let own = shard_of(b"k", 2);
        assert!(resyncs(trimmed(own, 6)).is_ok());
        assert!(resyncs(trimmed(own, 5)).is_err(), "the watch began after the trim");
        assert!(resyncs(trimmed(ShardId(1 - own.0), 6)).is_err(), "the trim is in another shard");
    }

    #[test]
    fn a_trim_before_a_move_excuses_no_gap_after_it() {
        let shard = shard_of(b"k", 2);
        let turn = |before, after| Observation::Turned {
            group: at(1).group,
            shard,
            before: Some((Epoch(1), before)),
            after: Some((Epoch(1), after)),
        };
        let arrival = turn(CopyPhase::Staging, CopyPhase::Serving);
        let mut during = trimmed(shard, 2);
        during.observe(&arrival).unwrap();
        assert_eq!(during.trimmed[&shard], 5);
        let mut before = trimmed(shard, 2);
        before.observe(&turn(CopyPhase::Serving, CopyPhase::Moving)).unwrap();
        before.observe(&arrival).unwrap();
        assert_eq!(before.trimmed[&shard], 2);
    }

    #[test]
    fn a_needless_resync_and_a_wrong_one_are_noticed() {
        use WatchKind::{Exists, Put, Resync, Synced};
        let right = [(Resync, 0), (Exists, 1), (Put, 2), (Synced, 0), (Put, 3)];
        assert_eq!(checked(true, &right), None);
        assert_eq!(checked(false, &right), Some("P11"));
        assert_eq!(checked(true, &right[..3]), Some("P11"));
        assert_eq!(checked(true, &[(Resync, 0), (Exists, 1), (Synced, 0), (Put, 3)]), Some("P11"));
        assert_eq!(checked(true, &[(Resync, 0), (Exists, 2), (Put, 2), (Synced, 0), (Put, 3)]), Some("P11"));
    }
}
