//! The work that a request causes, apart from its own size.
//!
//! An append of 9 bytes to a value of 4 MB copies and hashes all 4 MB. A node applies a batch on the thread that also
//! sends its heartbeats, so a batch of 1,000 such appends would cause an election. The leader therefore ends a batch when
//! the values that its requests use add up to [`BATCH_WORK_BYTES`].

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

/// Maximum size of the values that the requests of a batch use, beyond those of its first requests, in bytes. They take
/// about 15 ms, so a full pipeline stays far below an election timeout. `apply` uses it, so it is the same in all releases.
pub const BATCH_WORK_BYTES: u64 = 16 << 20;
/// Minimum size of a large value, in bytes. `apply` uses it, so it is the same in all releases.
pub const LARGE_VALUE_BYTES: u64 = 32 << 10;

/// The use of one stored value by a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueUse {
    /// A hash of the key. A collision only makes a batch smaller.
    pub key_hash: u64,
    /// The present size of the value, in bytes.
    pub stored_bytes: u64,
    /// What the request does with the value.
    pub effect: Effect,
}

/// What a request does with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// Reads or copies it, and leaves its size as it is.
    Keeps,
    /// Adds this number of bytes to it.
    Appends(u64),
    /// Replaces it by a value of this size, in bytes.
    Replaces(u64),
}

impl ValueUse {
    /// The use of the value at `key`.
    pub fn new(key: &[u8], stored_bytes: u64, effect: Effect) -> ValueUse {
        ValueUse { key_hash: xxh3_64(key), stored_bytes, effect }
    }
}

/// The amount by which a request with these uses shrinks the stored values, in bytes, if all its operations run.
pub fn freed_bytes(uses: &[ValueUse]) -> u64 {
    let mut removed = BTreeMap::new();
    let mut written = 0;
    for used in uses {
        match used.effect {
            Effect::Keeps => {}
            Effect::Appends(bytes) => written += bytes,
            Effect::Replaces(bytes) => {
                removed.insert(used.key_hash, used.stored_bytes);
                written += bytes;
            }
        }
    }
    removed.values().sum::<u64>().saturating_sub(written)
}
