//! The answers of all nodes at one time, and their file.
//!
//! A file has `MAGIC`, a byte with the version, the sample as a protobuf message, and the XXH3-64 of all that in
//! little-endian order. Later releases read it, so a field never changes its number or meaning.

use std::collections::BTreeMap;

use prost::Message;
use wire::v1::{ReplicaUsage, ShardStorage, Tenant, UsageResponse};
use xxhash_rust::xxh3::xxh3_64;

use crate::counters::Storage;
use crate::dates;

const MAGIC: &[u8] = b"synod usage\0";
const VERSION: u8 = 1;
/// The extension of the files.
pub(crate) const EXTENSION: &str = "sample";

/// The answers of all nodes at one time.
#[derive(Clone, PartialEq, Message)]
pub struct Sample {
    /// The collector's clock, in ms since 1970.
    #[prost(int64, tag = "1")]
    pub taken_ms: i64,
    /// The answers. Only the newest replica of each group keeps its shards, and none its table of tenants.
    #[prost(message, repeated, tag = "2")]
    pub nodes: Vec<UsageResponse>,
    /// The nodes that didn't answer.
    #[prost(uint32, repeated, tag = "3")]
    pub silent: Vec<u32>,
    /// Number of shards in the cluster.
    #[prost(uint32, tag = "4")]
    pub shards: u32,
    /// The table of tenants.
    #[prost(message, repeated, tag = "5")]
    pub tenants: Vec<Tenant>,
}

/// The reason why a file is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum SampleError {
    /// It is another kind of file.
    #[error("not a sample")]
    Foreign,
    /// It was changed or cut off.
    #[error("damaged")]
    Damaged,
    /// It has an unknown version.
    #[error("written by a later release")]
    Later,
    /// The system can't read it.
    #[error("unreadable: {0}")]
    Unreadable(std::io::ErrorKind),
}

impl Sample {
    /// Creates a sample, without the parts that several answers repeat.
    pub fn new(taken_ms: i64, shards: u32, nodes: Vec<UsageResponse>, silent: Vec<u32>) -> Sample {
        let mut sample = Sample { taken_ms, nodes, silent, shards, tenants: Vec::new() };
        let newest: BTreeMap<u32, u32> =
            sample.groups().into_iter().map(|(group, (node, _))| (group, node)).collect();
        let informed = sample
            .groups()
            .into_values()
            .max_by_key(|(_, it)| (it.leads, it.shards.len()))
            .map(|(node, _)| node);
        for node in &mut sample.nodes {
            let tenants = std::mem::take(&mut node.tenants);
            if informed == Some(node.node) {
                sample.tenants = tenants;
            }
            for replica in &mut node.replicas {
                replica.tenants.retain(|tenant| tenant.keys > 0);
                if newest.get(&replica.group) != Some(&node.node) {
                    replica.shards.clear();
                }
            }
        }
        sample
    }

    /// The name and contents of its file. Different samples have different names, so collectors can share a folder.
    pub fn to_file(&self) -> (String, Vec<u8>) {
        let mut bytes = [MAGIC, &[VERSION], &self.encode_to_vec()].concat();
        let checksum = xxh3_64(&bytes);
        bytes.extend(checksum.to_le_bytes());
        (format!("{}-{checksum:016x}.{EXTENSION}", dates::rfc3339(self.taken_ms).replace(':', "")), bytes)
    }

    /// Decodes a file.
    ///
    /// # Errors
    /// If it isn't a whole sample of a known version.
    pub fn from_file(bytes: &[u8]) -> Result<Sample, SampleError> {
        decode(bytes)
    }

    /// The newest replica of each group with its node, without the shardmaster.
    pub(crate) fn groups(&self) -> BTreeMap<u32, (u32, &ReplicaUsage)> {
        let mut replicas: Vec<_> =
            self.nodes.iter().flat_map(|node| node.replicas.iter().map(|it| (node.node, it))).collect();
        replicas.sort_by_key(|(node, replica)| (replica.applied_end, replica.leads, *node));
        let mut groups = BTreeMap::new();
        groups.extend(
            replicas.into_iter().filter(|(_, it)| it.group != 0).map(|(node, it)| (it.group, (node, it))),
        );
        groups
    }

    /// The shards with their groups, in the order of ids and epochs. A moving shard may be missing or appear twice.
    pub(crate) fn owned(&self) -> Vec<(u32, &ShardStorage)> {
        let groups = self.groups().into_values();
        let mut owned: Vec<_> =
            groups.flat_map(|(_, it)| it.shards.iter().map(|shard| (it.group, shard))).collect();
        owned.sort_by_key(|(_, shard)| (shard.shard, shard.epoch));
        owned
    }

    /// The keys and bytes of each tenant.
    pub(crate) fn stored(&self) -> BTreeMap<&str, Storage> {
        let mut stored = BTreeMap::new();
        for tenant in self.groups().into_values().flat_map(|(_, replica)| &replica.tenants) {
            let sum: &mut Storage = stored.entry(tenant.tenant.as_str()).or_default();
            *sum = sum.plus(tenant.keys, tenant.bytes);
        }
        stored
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity::decode(&self.encode_to_vec()[..]).expect("an identity has a subset of the fields")
    }
}

/// The fields that identify a sample. Those of a whole folder fit in memory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct Identity {
    #[prost(message, repeated, tag = "2")]
    pub(crate) nodes: Vec<NodeIdentity>,
    #[prost(int64, tag = "1")]
    pub(crate) taken_ms: i64,
}

/// The first fields of a [`UsageResponse`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct NodeIdentity {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) cluster: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub(crate) node: u32,
    #[prost(uint64, tag = "3")]
    pub(crate) boot: u64,
    #[prost(int64, tag = "4")]
    pub(crate) uptime_ms: i64,
}

impl Identity {
    /// Decodes a file. The result has a node, and times whose sums don't overflow.
    pub(crate) fn from_file(bytes: &[u8]) -> Result<Identity, SampleError> {
        let identity: Identity = decode(bytes)?;
        let mut times = identity.nodes.iter().map(|node| node.uptime_ms).chain([identity.taken_ms]);
        let is_valid = !identity.nodes.is_empty() && times.all(|ms| (0..1 << 44).contains(&ms));
        is_valid.then_some(identity).ok_or(SampleError::Damaged)
    }
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, SampleError> {
    let checked =
        bytes.split_last_chunk().filter(|(body, checksum)| xxh3_64(body).to_le_bytes() == **checksum);
    match checked.and_then(|(body, _)| body.strip_prefix(MAGIC)?.split_first()) {
        Some((&VERSION, message)) => T::decode(message).map_err(|_| SampleError::Damaged),
        Some(_) => Err(SampleError::Later),
        None => Err(SampleError::Damaged),
    }
}
