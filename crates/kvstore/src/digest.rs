//! The incremental state hash (P5). It is a wrapping sum of the hashes of all records in all replicated
//! tables. So a change costs two hashes whatever the size of the state, and equal states have equal sums,
//! however they were reached.
//!
//! A record's hash is xxh3-128 of table, shard, key and value (with its version). There is one sum per shard.
//! When a shard moves, the source and the destination compare it.

use paxos::rsm::work::LARGE_VALUE_BYTES;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use crate::btree::{self, Value};
use shardmaster::ids::ShardId;

/// The table that a record belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Table {
    /// Keys and values.
    Data = 1,
    /// Session rows of clients, without their outcomes.
    Row = 2,
    /// Outcomes of a client's requests.
    Outcome = 3,
    /// Scalars of a shard.
    Shard = 4,
    /// Scalars of the store.
    Store = 5,
    /// Scalars of a shard state: fence, phase, staging.
    ShardState = 6,
    /// The dirty index of a moving copy.
    Dirty = 7,
    /// Transactions that a shard coordinates.
    Record = 8,
    /// Locks of transactions.
    Lock = 9,
    /// Requests that wait for locks.
    Parked = 10,
    /// The led time of the group, and the shard time of its copies.
    Time = 11,
    /// The changelogs of watched shards.
    Changelog = 12,
    /// The cluster snapshots of the group, and the backup that it was restored from.
    ClusterSnapshots = 13,
    /// The state of a mirrored shard, and its staged round.
    Mirror = 14,
    /// The accounts of tenants.
    Quotas = 15,
    /// Transactions that wait for a bundle.
    Queue = 16,
}

impl Table {
    fn seed(self, shard: ShardId) -> u64 {
        (self as u64) << 16 | u64::from(shard.0)
    }
}

/// Hash of a key with its value. The key's hash is the seed for the value's.
pub(crate) fn hash_pair(shard: ShardId, key: &[u8], value: Value<'_>) -> u128 {
    xxh3_128_with_seed(value.as_stored(), xxh3_64_with_seed(key, Table::Data.seed(shard)))
}

/// Hash of a record that consists of numbers.
pub(crate) fn hash_numbers<const N: usize>(table: Table, shard: ShardId, numbers: [u64; N]) -> u128 {
    // Without link-time optimization, `map` would make a call for each number.
    let mut bytes = [[0; 8]; N];
    for at in 0..N {
        bytes[at] = numbers[at].to_le_bytes();
    }
    xxh3_128_with_seed(bytes.as_flattened(), table.seed(shard))
}

/// Hash of an encoded record.
pub(crate) fn hash_bytes(table: Table, shard: ShardId, record: &[u8]) -> u128 {
    xxh3_128_with_seed(record, table.seed(shard))
}

/// The high and the low half of a number.
pub(crate) fn halves(number: u128) -> [u64; 2] {
    // Each cast keeps the half that the other one drops.
    [(number >> 64) as u64, number as u64]
}

/// Sum of the hashes of a shard's records, and their size in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateDigest {
    /// Wrapping sum of the records' hashes.
    pub(crate) hash: u128,
    /// Approximate memory of the records, in bytes.
    pub(crate) bytes: u64,
    /// The part of it that changelogs take, in bytes.
    pub(crate) changelog_bytes: u64,
    /// The part of it that transactions, waiting requests and staged rounds of a mirror take, in bytes.
    pub(crate) txn_bytes: u64,
    /// Number of pairs that take [`LARGE_VALUE_BYTES`] or more.
    pub(crate) large_pairs: u64,
}

impl StateDigest {
    /// Adds a record.
    pub(crate) fn add(&mut self, hash: u128, bytes: usize) {
        self.hash = self.hash.wrapping_add(hash);
        self.bytes = self.bytes.wrapping_add(bytes as u64);
    }

    /// Removes a record.
    pub(crate) fn remove(&mut self, hash: u128, bytes: usize) {
        self.hash = self.hash.wrapping_sub(hash);
        self.bytes = self.bytes.wrapping_sub(bytes as u64);
    }

    /// Adds a key with its value.
    pub(crate) fn add_pair(&mut self, hash: u128, bytes: usize) {
        self.add(hash, bytes);
        self.large_pairs += u64::from(bytes as u64 >= LARGE_VALUE_BYTES);
    }

    /// Removes a key with its value.
    pub(crate) fn remove_pair(&mut self, hash: u128, bytes: usize) {
        self.remove(hash, bytes);
        self.large_pairs -= u64::from(bytes as u64 >= LARGE_VALUE_BYTES);
    }

    /// Adds a record of a transaction table.
    pub(crate) fn add_txn(&mut self, hash: u128, bytes: usize) {
        self.add(hash, bytes);
        self.txn_bytes = self.txn_bytes.wrapping_add(bytes as u64);
    }

    /// Removes a record of a transaction table.
    pub(crate) fn remove_txn(&mut self, hash: u128, bytes: usize) {
        self.remove(hash, bytes);
        self.txn_bytes = self.txn_bytes.wrapping_sub(bytes as u64);
    }

    /// Replaces the digest of a part of the state.
    pub(crate) fn replace(&mut self, before: StateDigest, after: StateDigest) {
        self.hash = self.hash.wrapping_sub(before.hash).wrapping_add(after.hash);
        self.bytes = self.bytes.wrapping_sub(before.bytes).wrapping_add(after.bytes);
        self.changelog_bytes =
            self.changelog_bytes.wrapping_sub(before.changelog_bytes).wrapping_add(after.changelog_bytes);
        self.txn_bytes = self.txn_bytes.wrapping_sub(before.txn_bytes).wrapping_add(after.txn_bytes);
        self.large_pairs = self.large_pairs.wrapping_sub(before.large_pairs).wrapping_add(after.large_pairs);
    }
}

/// Memory of a pair: its bytes in the block of a leaf, and the leaf's overhead for it.
pub(crate) fn pair_bytes(key: &[u8], value: Value<'_>) -> usize {
    btree::pair_bytes(key, value.parts().1) + 8
}
