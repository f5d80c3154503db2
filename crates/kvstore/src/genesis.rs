//! The genesis of a cluster: the settings that all replicas of all groups share before the first command. It
//! names the group that serves each shard, and the limits that `apply` uses. Limits from a local
//! configuration would make replicas diverge.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use paxos::codec::{self, CodecError};
use paxos::ids::{Generation, GroupId, Incarnation, NodeId};
use shardmaster::group::Member;
use shardmaster::ids::{SHARDMASTER, ShardId};
use shardmaster::master::Master;

use crate::key::shard_of;
use crate::limits::Limits;
use crate::machine::Machine;
use crate::store::Store;

/// Version of the encoding.
pub const GENESIS_VERSION: u16 = 3;
/// Version of a genesis whose shards wait for a backup. It has the same fields.
const AWAITS_BACKUP_VERSION: u16 = 4;
/// Number of shards in the demo, and in tests that need many.
pub const SHARDS_DEFAULT: u16 = 256;
/// The initial settings of a cluster. They are the same on all nodes and never change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Genesis {
    version: u16,
    limits: Limits,
    owners: Vec<GroupId>,
}

/// The reason why a genesis is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GenesisError {
    /// The bytes aren't a genesis.
    #[error("genesis: {0}")]
    Codec(#[from] CodecError),
    /// The genesis was made by another version of the code.
    #[error("genesis has version {0}, this release reads {GENESIS_VERSION} and {AWAITS_BACKUP_VERSION}")]
    Version(u16),
    /// A limit or the number of shards or groups is invalid.
    #[error("genesis: {0}")]
    Limits(&'static str),
}

impl Genesis {
    /// The genesis of a cluster in which `owners[shard]` serves each shard.
    ///
    /// # Errors
    /// [`GenesisError::Limits`] for invalid limits, or if the number of shards isn't in `1..=65535`.
    pub fn new(limits: Limits, owners: Vec<GroupId>) -> Result<Genesis, GenesisError> {
        limits.validate().map_err(GenesisError::Limits)?;
        if owners.is_empty() || owners.len() > usize::from(u16::MAX) {
            return Err(GenesisError::Limits("a cluster has 1 to 65535 shards"));
        }
        Ok(Genesis { version: GENESIS_VERSION, limits, owners })
    }

    /// The genesis of a cluster in which each of `groups`, in this order, serves an equal, contiguous part of
    /// the shards.
    ///
    /// # Errors
    /// The same as for [`Genesis::new`]; also if there is no group.
    pub fn spread(limits: Limits, shards: u16, groups: &[GroupId]) -> Result<Genesis, GenesisError> {
        if groups.is_empty() {
            return Err(GenesisError::Limits("a cluster has at least one group"));
        }
        let owner = |shard: usize| groups[shard * groups.len() / usize::from(shards)];
        Genesis::new(limits, (0..usize::from(shards)).map(owner).collect())
    }

    /// Makes all shards wait until they are restored from a backup.
    #[must_use]
    pub fn awaiting_backup(self) -> Genesis {
        Genesis { version: AWAITS_BACKUP_VERSION, ..self }
    }

    /// Encodes the genesis for slot 0 of the log and for the options of a node.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a genesis encoded by [`Genesis::encode`].
    ///
    /// # Errors
    /// [`GenesisError`] for any other bytes.
    pub fn decode(bytes: &[u8]) -> Result<Genesis, GenesisError> {
        let version = codec::decode_prefix::<u16>(bytes)?;
        if ![GENESIS_VERSION, AWAITS_BACKUP_VERSION].contains(&version) {
            return Err(GenesisError::Version(version));
        }
        let genesis: Genesis = codec::decode(bytes)?;
        Ok(Genesis { version, ..Genesis::new(genesis.limits, genesis.owners)? })
    }

    /// The replicated limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Number of shards in the cluster.
    pub fn shards(&self) -> u16 {
        u16::try_from(self.owners.len()).unwrap_or(u16::MAX)
    }

    /// The group that serves each shard. The index is the shard.
    pub fn owners(&self) -> &[GroupId] {
        &self.owners
    }

    /// The shard of a key, and the group that serves it.
    pub fn locate(&self, key: &[u8]) -> (ShardId, Option<GroupId>) {
        let shard = shard_of(key, self.shards());
        (shard, self.owners.get(usize::from(shard.0)).copied())
    }

    /// The groups that serve shards, in ascending order.
    pub fn groups(&self) -> BTreeSet<GroupId> {
        self.owners.iter().copied().collect()
    }

    /// The initial state of a group instance. Only the first generation of a group begins with shards.
    pub fn machine(
        &self,
        group: GroupId,
        generation: Generation,
        founders: &[(NodeId, Incarnation)],
    ) -> Machine {
        match (group, generation) {
            (SHARDMASTER, _) => {
                let members: Vec<Member> = founders
                    .iter()
                    .map(|(node, incarnation)| Member { node: *node, incarnation: *incarnation })
                    .collect();
                let groups: Vec<GroupId> = self.groups().into_iter().collect();
                let master = Master::new(self.shards(), &groups, &members, self.owners.clone());
                Machine::Master(Box::new(master))
            }
            (group, Generation(1)) => Machine::Store(Box::new(self.store(group))),
            (_, _) => {
                Machine::Store(Box::new(Store::without_bundles(self.limits.clone(), self.shards(), &[])))
            }
        }
    }

    /// The initial state of a group: its shards are empty, or wait for a backup.
    pub fn store(&self, group: GroupId) -> Store {
        let owned: Vec<ShardId> =
            (0..self.shards()).map(ShardId).filter(|s| self.owners[usize::from(s.0)] == group).collect();
        match self.version {
            AWAITS_BACKUP_VERSION => Store::awaiting_backup(self.limits.clone(), self.shards(), &owned),
            _ => Store::without_bundles(self.limits.clone(), self.shards(), &owned),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_genesis_survives_its_encoding() {
        let genesis = Genesis::spread(Limits::default(), 256, &[GroupId(1), GroupId(2)]).unwrap();
        assert_eq!(Genesis::decode(&genesis.encode()), Ok(genesis.clone()));
        assert_eq!((genesis.owners()[127], genesis.owners()[128]), (GroupId(1), GroupId(2)));
    }

    #[test]
    fn parts_differ_by_at_most_one() {
        let groups: Vec<GroupId> = (1..=7).map(GroupId).collect();
        let genesis = Genesis::spread(Limits::default(), 100, &groups).unwrap();
        assert!(genesis.owners().is_sorted());
        for group in groups {
            assert!((14..=15).contains(&genesis.owners().iter().filter(|g| **g == group).count()));
            assert!(genesis.store(group).shards().all(|s| genesis.owners()[usize::from(s.0)] == group));
        }
    }

    #[test]
    fn another_version_is_refused_by_name() {
        let mut genesis = Genesis::spread(Limits::default(), 1, &[GroupId(1)]).unwrap();
        genesis.version = 2;
        assert_eq!(Genesis::decode(&genesis.encode()), Err(GenesisError::Version(2)));
    }
}
