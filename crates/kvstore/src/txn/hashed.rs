//! Replicated records whose hash and size are computed once, when they are created.

use std::ops::Deref;
use std::sync::Arc;

use bincode::Encode;
use paxos::codec;

use crate::digest::{StateDigest, Table, hash_bytes};
use shardmaster::ids::ShardId;

/// Number of bytes that a record is charged beside its encoding. It is an estimate for its entries in the maps and the
/// headers of its allocations.
const OVERHEAD_BYTES: usize = 256;

/// A record with its hash and size. Clones share it. Two are equal if their records are.
#[derive(Clone, Debug)]
pub(crate) struct Hashed<T>(Arc<Inner<T>>);

#[derive(Debug)]
struct Inner<T> {
    record: T,
    hash: u128,
    bytes: usize,
}

impl<T: Encode> Hashed<T> {
    /// Creates the record with this number in a table of the shard.
    pub(crate) fn new(table: Table, shard: ShardId, number: u64, record: T) -> Hashed<T> {
        let encoded = codec::encode(&(number, &record));
        let hash = hash_bytes(table, shard, &encoded);
        Hashed(Arc::new(Inner { record, hash, bytes: encoded.len() + OVERHEAD_BYTES }))
    }

    pub(crate) fn add_to(&self, digest: &mut StateDigest) {
        digest.add_txn(self.0.hash, self.0.bytes);
    }

    pub(crate) fn remove_from(&self, digest: &mut StateDigest) {
        digest.remove_txn(self.0.hash, self.0.bytes);
    }

    /// Approximate memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.bytes
    }
}

impl<T> Deref for Hashed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.record
    }
}

impl<T: PartialEq> PartialEq for Hashed<T> {
    fn eq(&self, other: &Hashed<T>) -> bool {
        self.0.record == other.0.record
    }
}

impl<T: Eq> Eq for Hashed<T> {}
