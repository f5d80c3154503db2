//! The shard of a key, and the keys of a prefix.

use std::ops::Bound;

use crate::ids::ShardId;

/// The shard of a key: xxh3-64 modulo the number of shards. The hash covers the text inside the first
/// non-empty `{…}`, or else the whole key.
pub fn shard_of(key: &[u8], shards: u16) -> ShardId {
    let hash = xxhash_rust::xxh3::xxh3_64(hashed_part(key));
    // The remainder is below `shards`, so it fits.
    ShardId(u16::try_from(hash % u64::from(shards.max(1))).unwrap_or(0))
}

/// The shard of all keys with this prefix, if the prefix contains a whole `{…}`. Otherwise they may be in any
/// shard.
pub fn shard_of_prefix(prefix: &[u8], shards: u16) -> Option<ShardId> {
    tag(prefix).map(|_| shard_of(prefix, shards))
}

fn hashed_part(key: &[u8]) -> &[u8] {
    tag(key).unwrap_or(key)
}

/// The text inside the first `{…}`, unless it is empty.
fn tag(key: &[u8]) -> Option<&[u8]> {
    let open = memchr::memchr(b'{', key)?;
    let length = key[open + 1..].iter().position(|b| *b == b'}').filter(|length| *length > 0)?;
    Some(&key[open + 1..open + 1 + length])
}

/// The lower bound for a search of the keys that start with `prefix` and come after `after`.
pub fn first_after<'a>(prefix: &'a [u8], after: Option<&'a [u8]>) -> Bound<&'a [u8]> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}

/// Whether a key begins with a prefix. The empty prefix isn't passed to `memcmp`: with AVX-512, that function is many
/// times slower for the dangling pointer of an empty vector.
pub fn has_prefix(key: &[u8], prefix: &[u8]) -> bool {
    prefix.is_empty() || key.starts_with(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_choose_the_shard() {
        assert_eq!(shard_of(b"{user1}.name", 256), shard_of(b"{user1}.age", 256));
        assert_eq!(shard_of(b"{user1}", 256), shard_of(b"user1", 256));
        assert_eq!(hashed_part(b"a{}b"), b"a{}b");
        assert_eq!(hashed_part(b"a{b"), b"a{b");
        assert_eq!(shard_of_prefix(b"{user1}.", 256), Some(shard_of(b"{user1}.name", 256)));
        assert_eq!([shard_of_prefix(b"{}x", 256), shard_of_prefix(b"{user", 256)], [None; 2]);
    }

    #[test]
    fn the_hash_is_stable() {
        assert_eq!(shard_of(b"key", 256), ShardId(227), "changing the hash loses every key of every cluster");
    }
}
