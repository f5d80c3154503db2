//! All ShardMaps of a cluster, that is, the desired assignments. They are numbered from 1 without gaps, and
//! are never changed or removed.
//!
//! A record contains the groups and the changed shards. Every 64th record also contains the whole assignment.
//! A record that moves two shards is therefore small, regardless of the number of shards. The hash of the
//! history is a chain, so a new record doesn't require rehashing all others.

use std::sync::Arc;

use bincode::{Decode, Encode};
use imbl::Vector;
use paxos::codec;
use paxos::ids::{GroupId, LogTime, NodeId};
use xxhash_rust::xxh3::xxh3_128;

use crate::command::ShardChange;
use crate::group::{Group, GroupState};
use crate::ids::{ConfigNum, GroupRef};

/// Every n-th record contains the whole assignment.
const WHOLE_EVERY: u64 = 64;

/// A group at the time when a ShardMap was created.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct MapGroup {
    /// Its id and generation.
    pub group_ref: GroupRef,
    /// Its state at that time.
    pub state: GroupState,
    /// The nodes of its replicas, in ascending order.
    pub nodes: Vec<NodeId>,
}

/// A desired assignment of shards to groups.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ShardMap {
    /// Its number, starting at 1.
    pub config: ConfigNum,
    /// The command that created it, as text.
    pub made_by: String,
    /// The time of its creation, in the shardmaster's log time.
    pub made_at: LogTime,
    /// All groups at that time, by ascending id.
    pub groups: Vec<MapGroup>,
    /// The desired group of each shard, indexed by shard.
    pub desired: Vec<GroupId>,
}

/// A line of the history.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct MapChange {
    /// The number of the ShardMap.
    pub config: ConfigNum,
    /// The command that created it, as text.
    pub made_by: String,
    /// The time of its creation, in the shardmaster's log time.
    pub made_at: LogTime,
    /// The changes since the previous ShardMap, by ascending shard. Empty for the first one.
    pub changes: Vec<ShardChange>,
}

/// The stored form of a ShardMap.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Record {
    pub(crate) change: MapChange,
    groups: Vec<MapGroup>,
    whole: Option<Vec<GroupId>>,
}

/// All ShardMaps. Cloning takes O(1).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct History {
    records: Vector<Arc<Record>>,
    hash: u128,
    bytes: u64,
}

impl History {
    pub(crate) fn new() -> History {
        History { records: Vector::new(), hash: 0, bytes: 0 }
    }

    pub(crate) fn latest(&self) -> ConfigNum {
        ConfigNum(self.records.len() as u64)
    }

    /// The number of the next ShardMap.
    pub(crate) fn next(&self) -> ConfigNum {
        ConfigNum(self.latest().0 + 1)
    }

    /// Hash chain over all records.
    pub(crate) fn hash(&self) -> u128 {
        self.hash
    }

    /// Approximate memory size, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> + '_ {
        self.records.iter().map(Arc::as_ref)
    }

    /// Adds the next ShardMap. `desired` is the assignment after the changes.
    pub(crate) fn push<'a>(
        &mut self,
        made_by: String,
        made_at: LogTime,
        changes: Vec<ShardChange>,
        groups: impl Iterator<Item = &'a Group>,
        desired: impl Iterator<Item = GroupId>,
    ) -> ConfigNum {
        let config = self.next();
        let groups = groups.map(MapGroup::new).collect();
        let whole = is_whole(config).then(|| desired.collect());
        self.push_record(Record { change: MapChange { config, made_by, made_at, changes }, groups, whole });
        config
    }

    fn push_record(&mut self, record: Record) {
        let bytes = codec::encode(&record);
        let mut chained = self.hash.to_le_bytes().to_vec();
        chained.extend_from_slice(&bytes);
        self.hash = xxh3_128(&chained);
        self.bytes += bytes.len() as u64 + 64;
        self.records.push_back(Arc::new(record));
    }

    /// Adds the next record from a snapshot. Returns whether it is consistent with the previous ones.
    pub(crate) fn restore(&mut self, record: Record, shards: usize) -> bool {
        let config = record.change.config;
        let fits = config == self.next()
            && is_whole(config) == record.whole.is_some()
            && record.whole.as_ref().is_none_or(|whole| whole.len() == shards)
            && record.change.changes.iter().all(|change| usize::from(change.shard.0) < shards);
        if fits {
            self.push_record(record);
        }
        fits
    }

    fn record(&self, config: ConfigNum) -> Option<&Record> {
        let index = usize::try_from(config.0.checked_sub(1)?).ok()?;
        self.records.get(index).map(Arc::as_ref)
    }

    /// The changes of a ShardMap.
    pub(crate) fn change(&self, config: ConfigNum) -> Option<&MapChange> {
        self.record(config).map(|record| &record.change)
    }

    /// A ShardMap; `None` if the number doesn't exist.
    pub(crate) fn map(&self, config: ConfigNum) -> Option<ShardMap> {
        let record = self.record(config)?;
        let base = ConfigNum((config.0 - 1) / WHOLE_EVERY * WHOLE_EVERY + 1);
        let mut desired = self.record(base)?.whole.clone()?;
        for later in base.0 + 1..=config.0 {
            for change in &self.change(ConfigNum(later))?.changes {
                *desired.get_mut(usize::from(change.shard.0))? = change.to;
            }
        }
        let MapChange { made_by, made_at, .. } = record.change.clone();
        Some(ShardMap { config, made_by, made_at, groups: record.groups.clone(), desired })
    }
}

fn is_whole(config: ConfigNum) -> bool {
    config.0 % WHOLE_EVERY == 1
}

impl MapGroup {
    fn new(group: &Group) -> MapGroup {
        let nodes = group.members.iter().map(|member| member.node).collect();
        MapGroup { group_ref: group.group_ref, state: group.state, nodes }
    }
}
