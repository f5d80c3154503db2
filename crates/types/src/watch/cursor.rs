//! The position of a watching client: the version that it has seen of each shard. Nodes and the client
//! library exchange it as bytes, and users may keep these bytes.
//!
//! Release 0.2.0 reads only a cluster and a map of versions, and ignores versions of shards that don't exist. So
//! everything else is stored in that map, under numbers that no shard has.
//!
//! Its client also advances the versions and keeps all other entries, which would outdate a checksum. So the checksum
//! is followed by a second entry with the same number, which replaces it when that release reads the map.

use std::collections::BTreeMap;

use base::codec;
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::ids::ShardId;
use crate::query::WatchedKeys;

/// Format of the bytes.
const FORMAT: u8 = 1;
/// Place of the hash of the watched keys in the encoded map.
const KEYS: ShardId = ShardId(u16::MAX);
/// Place of the checksum in the encoded map.
const CHECKSUM: ShardId = ShardId(u16::MAX - 1);
/// Value of the entry that hides the checksum from release 0.2.0.
const NO_CHECKSUM: u64 = 0;
/// The cluster of a cursor without a position.
const NO_CLUSTER: u128 = 0;

/// The position of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// Id of the cluster that the versions belong to.
    pub cluster: u128,
    /// The client has seen all changes of each shard through this version. A shard is missing if its group was
    /// down when the watch began.
    pub versions: BTreeMap<ShardId, u64>,
    /// Hash of the watched keys. `None` in the cursors of snapshots and of release 0.2.0.
    keys: Option<u64>,
}

#[derive(Encode, Decode)]
struct Encoded {
    format: u8,
    cluster: u128,
    /// Has the same encoding as a map.
    entries: Vec<(ShardId, u64)>,
}

impl Cursor {
    /// A position in this cluster, for any keys.
    pub fn new(cluster: u128, versions: BTreeMap<ShardId, u64>) -> Cursor {
        Cursor { cluster, versions, keys: None }
    }

    /// A cursor from which every watch begins with a resync.
    pub fn resync() -> Cursor {
        Cursor::new(NO_CLUSTER, BTreeMap::new())
    }

    /// Whether this cursor has no position, and leads to a resync.
    pub fn is_resync(&self) -> bool {
        self.cluster == NO_CLUSTER
    }

    /// The same position, only for watches of these keys.
    #[must_use]
    pub fn for_keys(self, keys: &WatchedKeys) -> Cursor {
        Cursor { keys: Some(hash_of(keys)), ..self }
    }

    /// Whether the cursor belongs to these keys. `None` if it doesn't name its keys.
    pub fn is_for(&self, keys: &WatchedKeys) -> Option<bool> {
        self.keys.map(|hash| hash == hash_of(keys))
    }

    /// Encodes the position. Nodes send it without a checksum, since clients of release 0.2.0 change its versions.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(None)
    }

    /// Encodes the position with a checksum, for storage.
    pub fn encode_checked(&self) -> Vec<u8> {
        self.encode_with(Some(self.checksum()))
    }

    /// Decodes a position. `None` for bytes that aren't one, or whose checksum is wrong.
    pub fn decode(bytes: &[u8]) -> Option<Cursor> {
        let Encoded { format, cluster, entries } = codec::decode(bytes).ok()?;
        let (checksums, others): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|(place, _)| *place == CHECKSUM);
        let mut versions = BTreeMap::from_iter(others);
        let keys = versions.remove(&KEYS);
        let cursor = Cursor { cluster, versions, keys };
        let is_intact = match checksums[..] {
            [] | [(_, NO_CHECKSUM)] => true,
            [(_, checksum), (_, NO_CHECKSUM)] => checksum == cursor.checksum(),
            _ => false,
        };
        (format == FORMAT && is_intact).then_some(cursor)
    }

    fn checksum(&self) -> u64 {
        xxh3_64(&self.encode())
    }

    fn encode_with(&self, checksum: Option<u64>) -> Vec<u8> {
        let mut entries = Vec::with_capacity(self.versions.len() + 3);
        entries.extend(self.versions.iter().map(|(shard, version)| (*shard, *version)));
        entries.extend(self.keys.map(|hash| (KEYS, hash)));
        if let Some(checksum) = checksum {
            entries.extend([(CHECKSUM, checksum), (CHECKSUM, NO_CHECKSUM)]);
        }
        codec::encode(&Encoded { format: FORMAT, cluster: self.cluster, entries })
    }
}

fn hash_of(keys: &WatchedKeys) -> u64 {
    match keys {
        WatchedKeys::Key(key) => xxh3_64_with_seed(key, 0),
        WatchedKeys::Prefix(prefix) => xxh3_64_with_seed(prefix, 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cursor as release 0.2.0 reads it.
    type Released = (u8, u128, BTreeMap<ShardId, u64>);

    fn prefix(prefix: &str) -> WatchedKeys {
        WatchedKeys::Prefix(prefix.into())
    }

    fn cursor() -> Cursor {
        let versions = (0..256).map(|shard| (ShardId(shard), u64::from(shard) << 20)).collect();
        Cursor::new(u128::MAX, versions).for_keys(&prefix("a/"))
    }

    #[test]
    fn only_its_own_bytes_are_a_cursor() {
        let bytes = cursor().encode();
        assert!(bytes.len() < 2_300, "{}", bytes.len());
        assert_eq!(Cursor::decode(&bytes), Some(cursor()));
        for wrong in [&[][..], b"w1.", &bytes[1..], &bytes[..bytes.len() - 1], &[&[2], &bytes[1..]].concat()]
        {
            assert_eq!(Cursor::decode(wrong), None);
        }
    }

    #[test]
    fn a_cursor_knows_its_keys() {
        let all = [prefix("a/"), prefix("b/"), prefix("a/1"), WatchedKeys::Key("a/".into())];
        assert_eq!(all.map(|keys| cursor().is_for(&keys).unwrap()), [true, false, false, false]);
    }

    #[test]
    fn release_0_2_0_reads_these_cursors_and_its_own_stay_valid() {
        let (format, cluster, versions): Released = codec::decode(&cursor().encode_checked()).unwrap();
        assert_eq!((format, cluster), (1, u128::MAX));
        assert!(cursor().versions.iter().all(|(shard, version)| versions[shard] == *version));

        let old = Cursor::decode(&codec::encode::<Released>(&(1, 7, cursor().versions))).unwrap();
        assert_eq!((old.is_for(&prefix("b/")), old), (None, Cursor::new(7, cursor().versions)));
    }

    #[test]
    fn a_stored_cursor_stays_valid_when_release_0_2_0_advances_it() {
        let mut released: Released = codec::decode(&cursor().encode_checked()).unwrap();
        let mut advanced = cursor();
        released.2.insert(ShardId(0), 5);
        advanced.versions.insert(ShardId(0), 5);
        assert_eq!(Cursor::decode(&codec::encode(&released)), Some(advanced));
    }

    #[test]
    fn no_flipped_bit_moves_a_stored_cursor() {
        let stored =
            Cursor::new(9, (0..4).map(|shard| (ShardId(shard), 300)).collect()).for_keys(&prefix(""));
        let bytes = stored.encode_checked();
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            if let Some(read) = Cursor::decode(&damaged) {
                assert!(stored.versions.iter().all(|(shard, version)| read.versions[shard] == *version));
            }
        }
    }
}
