//! Answers the reads of a mirror.

use std::ops::Bound;

use imbl::ordmap::DiffItem;
use paxos::codec;
use paxos::ids::ClientId;
use shardmaster::ids::ShardId;

use crate::btree::Value;
use crate::digest::{StateDigest, hash_pair};
use crate::extensions::mirror::{Contents, MirrorAnswer, MirrorQuery, RecordKey, ShardReport};
use crate::handoff::{Item, ShardCopy, key_bytes, key_item, row_bytes, row_item};
use crate::query::page;
use crate::session::Row;
use crate::shard::Shard;
use crate::store::Store;

/// Answers a query about `state`. `base` is the state that a `Delta` names. Returns `None` if the query is invalid.
pub(crate) fn read(state: &Store, base: Option<&Store>, query: &MirrorQuery) -> Option<MirrorAnswer> {
    match query {
        MirrorQuery::Delta { shards, after, .. } => delta(state, base, shards, after.as_ref()),
        MirrorQuery::Reports => {
            let reports = state.complete_copies().map(|copy| report(state, copy));
            Some(MirrorAnswer::Reports(reports.collect(), Box::new(state.limits().clone())))
        }
        MirrorQuery::Newest => {
            let mirrored = state.complete_copies().filter_map(|copy| Some(&copy.mirror.as_ref()?.state));
            let newest = mirrored.max_by_key(|state| state.recency()).copied();
            let any = || state.complete_copies().next().map(ShardCopy::mirror_state);
            Some(MirrorAnswer::Newest(newest.or_else(any).map(Box::new)))
        }
        MirrorQuery::Changes(shards) => {
            let all = shards.iter().filter_map(|(id, after)| {
                Some(changes(copy(state, *id)?, *after).map(|item| (item.bytes(), (*id, item))))
            });
            let (changes, is_last) = page(all.flatten(), usize::MAX);
            Some(MirrorAnswer::Records(changes, is_last))
        }
        MirrorQuery::Hashes { shard, after } => {
            let empty = Shard::new(*shard);
            let all = changed(&empty, copy(state, *shard)?, after.as_ref());
            // Counting the values limits the time for a page.
            let (hashes, is_last) = page(all.map(|it| (it.bytes(), (it.key(), it.hash(*shard)))), usize::MAX);
            Some(MirrorAnswer::Hashes(hashes, is_last))
        }
        MirrorQuery::Records { shard, keys } => {
            let copy = copy(state, *shard)?;
            Some(records(keys.iter().map(|key| (*shard, Record::find(copy, key)))))
        }
    }
}

/// Answers a query about the present state, in which a frozen copy may be outdated.
pub(crate) fn read_live(store: &Store, query: &MirrorQuery) -> Option<MirrorAnswer> {
    if let MirrorQuery::Hashes { shard, .. } | MirrorQuery::Records { shard, .. } = query {
        store.owned_copy(*shard)?;
    }
    let mut answer = read(store, None, query)?;
    if let MirrorAnswer::Reports(reports, _) = &mut answer {
        reports.retain(|report| store.owned_copy(report.shard).is_some());
    }
    Some(answer)
}

pub(super) fn report(store: &Store, copy: &ShardCopy) -> ShardReport {
    let shard = &copy.shard;
    let data = copy.shard.data();
    let contents = Contents {
        revision: data.revision,
        hash: shard.records_hash(),
        shard_ms: shard.time_ms(store.led_time.ms),
        changelog: data.changelog.as_ref().map(|changelog| (changelog.floor(), changelog.previous_after())),
    };
    let staged = copy.staged().map(|staged| staged.progress);
    ShardReport {
        shard: shard.id(),
        state: copy.mirror_state(),
        staged,
        contents,
        keys: data.pairs.len() as u64,
        sessions: shard.sessions().rows.len() as u64,
    }
}

/// The items that turn a new clone of a copy into the staged one. A checkpoint stores only these.
pub(crate) fn staged_items<'a>(copy: &'a Shard, staged: &'a Shard) -> impl Iterator<Item = Item> {
    let pending = staged.txns().records();
    let pending =
        pending.map(|(number, record)| Item::Record { number, record: Some(codec::encode(&**record)) });
    changed(copy, staged, None).map(Record::item).chain(pending).chain(changes(staged, 0))
}

pub(super) fn changed_keys<'a>(old: &'a Shard, new: &'a Shard) -> impl Iterator<Item = RecordKey> {
    changed(old, new, None).map(Record::key)
}

fn changes(shard: &Shard, after: u64) -> impl Iterator<Item = Item> {
    let changes =
        shard.data().changelog.iter().flat_map(move |changelog| changelog.changes_after(after, None));
    changes.map(|(version, change)| Item::Change(change.to_change(version)))
}

fn copy(state: &Store, shard: ShardId) -> Option<&Shard> {
    Some(&state.complete_copy(shard)?.shard)
}

fn delta(
    state: &Store,
    base: Option<&Store>,
    shards: &[ShardId],
    after: Option<&(ShardId, RecordKey)>,
) -> Option<MirrorAnswer> {
    if !shards.is_sorted_by(|a, b| a < b) {
        return None;
    }
    let empty = Shard::new(ShardId(0));
    let mut copies = Vec::new();
    for shard in shards.iter().filter(|shard| after.is_none_or(|(last, _)| last <= *shard)) {
        let old = base.map_or(Some(&empty), |base| copy(base, *shard))?;
        copies.push((old, copy(state, *shard)?));
    }
    Some(records(copies.into_iter().flat_map(|(old, new)| {
        let after = after.filter(|(last, _)| *last == new.id()).map(|(_, key)| key);
        changed(old, new, after).map(|record| (new.id(), record))
    })))
}

fn records<'a>(all: impl Iterator<Item = (ShardId, Record<'a>)>) -> MirrorAnswer {
    let (records, is_last) = page(all.map(|record| (record.1.bytes(), record)), usize::MAX);
    MirrorAnswer::Records(
        records.into_iter().map(|(shard, record)| (shard, record.item())).collect(),
        is_last,
    )
}

/// The records after `after` that differ between two copies, in order, as they are in `new`.
fn changed<'a>(
    old: &'a Shard,
    new: &'a Shard,
    after: Option<&'a RecordKey>,
) -> impl Iterator<Item = Record<'a>> {
    let (pairs_from, last_client) = match after {
        None => (Some(Bound::Unbounded), None),
        Some(RecordKey::Pair(key)) => (Some(Bound::Excluded(&key[..])), None),
        Some(RecordKey::Session(client)) => (None, Some(client)),
    };
    let pairs =
        pairs_from.into_iter().flat_map(|from| new.data().pairs.changed_since(&old.data().pairs, from));
    let rows = old.sessions().rows.diff(&new.sessions().rows).map(|difference| match difference {
        DiffItem::Add(client, row) | DiffItem::Update { new: (client, row), .. } => (client, Some(&**row)),
        DiffItem::Remove(client, _) => (client, None),
    });
    let rows = rows.skip_while(move |(client, _)| Some(*client) <= last_client);
    pairs
        .map(|(key, value)| Record::Pair(key, value))
        .chain(rows.map(|(client, row)| Record::Session(*client, row)))
}

/// A record of a shard, or its absence.
#[derive(Clone, Copy)]
enum Record<'a> {
    Pair(&'a [u8], Option<Value<'a>>),
    Session(ClientId, Option<&'a Row>),
}

impl<'a> Record<'a> {
    fn find(shard: &'a Shard, key: &'a RecordKey) -> Record<'a> {
        match key {
            RecordKey::Pair(key) => Record::Pair(key, shard.data().pairs.get(key)),
            RecordKey::Session(client) => {
                Record::Session(*client, shard.sessions().rows.get(client).map(AsRef::as_ref))
            }
        }
    }

    fn key(self) -> RecordKey {
        match self {
            Record::Pair(key, _) => RecordKey::Pair(key.to_vec()),
            Record::Session(client, _) => RecordKey::Session(client),
        }
    }

    fn bytes(self) -> usize {
        match self {
            Record::Pair(key, value) => key_bytes(key, value),
            Record::Session(_, row) => row_bytes(row),
        }
    }

    fn item(self) -> Item {
        match self {
            Record::Pair(key, value) => key_item(key, value),
            Record::Session(client, row) => row_item(client, row),
        }
    }

    /// The record's share of the digest of its shard.
    fn hash(self, shard: ShardId) -> u128 {
        match self {
            Record::Pair(key, Some(value)) => hash_pair(shard, key, value),
            Record::Session(client, Some(row)) => {
                let mut digest = StateDigest::default();
                row.add_to(shard, client, &mut digest);
                digest.hash
            }
            Record::Pair(_, None) | Record::Session(_, None) => 0,
        }
    }
}
