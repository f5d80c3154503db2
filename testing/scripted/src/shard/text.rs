//! Names in scripts and traces: groups, clients, keys, positions, items.

use std::fmt::Debug;

use kvstore::handoff::{CopyPosition, Item, Position};
use kvstore::key::shard_of;
use kvstore::query::{Change, ChangeKind, ShardChanges};
use paxos::ids::{ClientId, Generation, GroupId};
use paxos::rsm::state_machine::RequestId;
use shardmaster::ids::{GroupRef, Owner, ShardId};

/// `g1`, or `g3.2` for a group that the second ShardMap created.
pub fn group(group: GroupRef) -> String {
    match group.generation {
        Generation(1) => group.group.to_string(),
        generation => format!("{}.{generation}", group.group),
    }
}

/// Parses `3` or `g3`.
pub(crate) fn group_id(word: &str) -> Result<GroupId, String> {
    let digits = word.strip_prefix('g').unwrap_or(word);
    digits.parse().map(GroupId).map_err(|_| format!("{word} is no group"))
}

/// `c1`.
pub fn client(client: ClientId) -> String {
    format!("c{}", client.0)
}

/// `c1 #3`: a request, by its client and its sequence.
pub fn request(id: RequestId) -> String {
    format!("{} {}", client(id.client), id.sequence)
}

/// Parses `c1`.
pub(crate) fn client_id(word: &str) -> Result<ClientId, String> {
    let number = word.strip_prefix('c').and_then(|n| n.parse().ok()).filter(|n| *n > 0);
    number.map(ClientId).ok_or_else(|| format!("{word} is no client"))
}

/// Returns the bytes of the key `0/a`. They begin with a tag in braces that leads to shard 0.
pub(crate) fn key(word: &str, shards: u16) -> Result<Vec<u8>, String> {
    let parts = word.split_once('/').and_then(|(shard, name)| Some((shard.parse::<u16>().ok()?, name)));
    let (shard, name) = parts.ok_or_else(|| format!("{word} is no key: 0/a is one in shard 0"))?;
    if shard >= shards {
        return Err(format!("there is no shard {shard}"));
    }
    let tag = (0_u32..).find(|tag| shard_of(format!("{{{tag}}}").as_bytes(), shards) == ShardId(shard));
    Ok(format!("{{{}}}{name}", tag.unwrap_or_default()).into_bytes())
}

/// `a`: the key without its tag, where the shard is known.
pub fn name(key: &[u8]) -> String {
    let text = lossy(key);
    text.split_once('}').map_or(text.clone(), |(_, name)| name.to_string())
}

/// `0/a`.
pub(crate) fn full_key(key: &[u8], shards: u16) -> String {
    format!("{}/{}", shard_of(key, shards).0, name(key))
}

/// A value as text.
pub fn lossy(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

/// The position up to which a destination has staged its copy.
pub(crate) fn position(at: &Position) -> String {
    match &at.base {
        CopyPosition::Keys(None) => "start".to_string(),
        CopyPosition::Keys(Some(key)) => name(key),
        CopyPosition::Sessions(None) => "keys".to_string(),
        CopyPosition::Sessions(Some(id)) => client(*id),
        CopyPosition::Done => format!("change {}", at.staged),
        CopyPosition::Changelog(version) => format!("change {} and version {version}", at.staged),
    }
}

/// `a=x v3`, `a gone`, `c1 #1 #2`.
pub(crate) fn item(item: &Item) -> String {
    match item {
        Item::Key { key, value: Some((version, value)) } => {
            format!("{}={} v{version}", name(key), lossy(value))
        }
        Item::Key { key, value: None } => format!("{} gone", name(key)),
        Item::Row { client: id, row: Some(row) } => {
            let outcomes: Vec<String> = row.outcomes.iter().map(|o| format!(" {}", o.sequence)).collect();
            format!("{}{}", client(*id), outcomes.concat())
        }
        Item::Row { client: id, row: None } => format!("{} gone", client(*id)),
        Item::Record { number, record: Some(_) } => format!("try {number}"),
        Item::Record { number, record: None } => format!("try {number} gone"),
        Item::Mirror(state) => state.role.name().to_owned(),
        Item::ShardTime(ms) => format!("time {ms}"),
        Item::Change(change) => format!("change of {} at v{}", name(&change.key), change.version),
        Item::Changelog { floor, .. } => format!("history after v{floor}"),
    }
}

/// `a=x v3, b gone v4`, or why there are no changes.
pub(crate) fn shard_changes(shard_changes: &ShardChanges) -> String {
    let change = |change: &Change| match &change.kind {
        ChangeKind::Put(value) => format!("{}={} v{}", name(&change.key), lossy(value), change.version),
        ChangeKind::Deleted => format!("{} gone v{}", name(&change.key), change.version),
        ChangeKind::Expired => format!("{} expired v{}", name(&change.key), change.version),
    };
    match shard_changes {
        ShardChanges::Changes { changes, .. } if changes.is_empty() => "nothing".to_string(),
        ShardChanges::Changes { changes, .. } => changes.iter().map(change).collect::<Vec<_>>().join(", "),
        ShardChanges::Gap => "some changes are gone".to_string(),
        ShardChanges::Unwatched => "not watched".to_string(),
        ShardChanges::Behind => "not there yet".to_string(),
        ShardChanges::Elsewhere(owner) => wrong_group(*owner),
    }
}

/// The refusal of a group that doesn't serve the shard.
pub(crate) fn wrong_group(owner: Option<Owner>) -> String {
    match owner {
        Some(owner) => format!("refused: went to {} at {}", group(owner.group), owner.epoch),
        None => "refused: was never here".to_string(),
    }
}

/// The name of an enum's variant.
pub(crate) fn variant(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(|c| c.is_alphanumeric()).collect()
}
