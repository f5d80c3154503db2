//! Keys as the state stores them. A [`Key`] takes 24 bytes: keys up to 23 bytes are stored inline, longer
//! ones in a shared allocation.
//!
//! Keys are ordered and hashed like their bytes, so maps can be searched by `&[u8]`. An inline key needs no
//! allocation and no pointer to follow.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::num::NonZeroU8;
use std::ops::Bound;
use std::sync::Arc;

use shardmaster::ids::ShardId;

/// Maximum length of an inline key, in bytes.
pub const INLINE_BYTES_MAX: usize = 23;

/// A key of the store. Cloning never copies more than 24 bytes.
#[derive(Clone)]
pub struct Key(Repr);

#[derive(Clone)]
enum Repr {
    // The length is stored plus one. Zero is then free to mark the other variant.
    Inline { length_plus_one: NonZeroU8, bytes: [u8; INLINE_BYTES_MAX] },
    Shared(Arc<[u8]>),
}

const _: () = assert!(size_of::<Key>() == 24, "maps have many of them");

impl Key {
    /// The key's bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline { length_plus_one, bytes } => &bytes[..usize::from(length_plus_one.get()) - 1],
            Repr::Shared(bytes) => bytes,
        }
    }
}

impl From<&[u8]> for Key {
    fn from(key: &[u8]) -> Key {
        let length_plus_one = u8::try_from(key.len() + 1).ok().and_then(NonZeroU8::new);
        match length_plus_one {
            Some(length_plus_one) if key.len() <= INLINE_BYTES_MAX => {
                let mut bytes = [0; INLINE_BYTES_MAX];
                bytes[..key.len()].copy_from_slice(key);
                Key(Repr::Inline { length_plus_one, bytes })
            }
            _ => Key(Repr::Shared(Arc::from(key))),
        }
    }
}

impl Borrow<[u8]> for Key {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(self.as_bytes()))
    }
}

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
pub(crate) fn first_after<'a>(prefix: &'a [u8], after: Option<&'a [u8]>) -> Bound<&'a [u8]> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}

/// Whether a key begins with a prefix. The empty prefix isn't passed to `memcmp`: with AVX-512, that function is many
/// times slower for the dangling pointer of an empty vector.
pub(crate) fn has_prefix(key: &[u8], prefix: &[u8]) -> bool {
    prefix.is_empty() || key.starts_with(prefix)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_length_around_the_inline_bound_keeps_its_bytes() {
        for length in [0, 1, 22, 23, 24, 25, 254, 255, 256, 300] {
            let bytes = vec![7; length];
            assert_eq!(Key::from(&bytes[..]).as_bytes(), &bytes[..], "length {length}");
        }
    }

    proptest! {
        #[test]
        fn keys_are_ordered_as_their_bytes(
            a in proptest::collection::vec(0_u8..3, 0..30),
            b in proptest::collection::vec(0_u8..3, 0..30),
        ) {
            let x = Key::from(&a[..]);
            let y = Key::from(&b[..]);
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
            prop_assert_eq!(x == y, a == b);
        }
    }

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
