//! A Bloom filter with one hash function. With it, a node finds the changes of a few watched keys without reading the
//! keys of all other changes.

use std::sync::Arc;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

/// Number of bytes of a prefix that a filter compares.
const PREFIX_BYTES_MAX: usize = u64::BITS as usize - 1;

/// A short hash of a key. Changelogs keep one for each change.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fingerprint(u16);

impl Fingerprint {
    /// Hashes a key.
    pub fn of(key: &[u8]) -> Fingerprint {
        Fingerprint(xxh3_64(key) as u16)
    }

    /// The word of a filter that has the bit for this fingerprint, and the bit.
    fn position(self) -> (usize, u64) {
        (usize::from(self.0 / 64), 1 << (self.0 % 64))
    }
}

/// A set of keys that may also contain some others. The default contains all keys. Clones are cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyFilter(Arc<[u64]>);

impl KeyFilter {
    /// A filter that contains these keys. Each of them lets one in 65,536 other keys pass, too.
    pub fn of<'a>(keys: impl IntoIterator<Item = &'a [u8]>) -> KeyFilter {
        let mut words = [0; (1 << u16::BITS) / 64];
        for (word, bit) in keys.into_iter().map(|key| Fingerprint::of(key).position()) {
            words[word] |= bit;
        }
        KeyFilter(words.into())
    }

    /// Whether a key with this fingerprint may be watched.
    pub fn contains(&self, fingerprint: Fingerprint) -> bool {
        let (word, bit) = fingerprint.position();
        self.0.get(word).is_none_or(|word| word & bit != 0)
    }
}

/// The keys and prefixes of all watchers on a node. It may also contain other keys. Clones are cheap.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WatchFilter {
    /// The keys, and the prefixes up to [`PREFIX_BYTES_MAX`].
    hashes: KeyFilter,
    /// Bit n is set if a prefix has n bytes.
    prefix_lengths: u64,
}

impl WatchFilter {
    /// A filter that contains these keys, and all keys with these prefixes.
    pub fn of<'a>(
        keys: impl Iterator<Item = &'a [u8]>,
        prefixes: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> WatchFilter {
        let prefixes = prefixes.map(|prefix| &prefix[..prefix.len().min(PREFIX_BYTES_MAX)]);
        let prefix_lengths = prefixes.clone().fold(0, |lengths, prefix| lengths | 1 << prefix.len());
        WatchFilter { hashes: KeyFilter::of(keys.chain(prefixes)), prefix_lengths }
    }

    /// Whether a key may be watched.
    pub fn contains(&self, key: &[u8]) -> bool {
        let has = |bytes: &[u8]| self.hashes.contains(Fingerprint::of(bytes));
        let longest = self.prefix_lengths.checked_ilog2().map_or(0, |length| length as usize);
        let mut lengths =
            (0..=key.len().min(longest)).filter(|length| self.prefix_lengths >> length & 1 == 1);
        lengths.any(|length| has(&key[..length])) || has(key)
    }

    /// The same filter for fingerprints, unless a prefix is watched.
    pub fn of_fingerprints(&self) -> Option<&KeyFilter> {
        (self.prefix_lengths == 0).then_some(&self.hashes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_contains_its_keys_and_few_others() {
        let keys: Vec<Vec<u8>> = (0..10_000).map(|number| format!("key/{number}").into_bytes()).collect();
        let (watched, others) = keys.split_at(1_000);
        let count = |filter: &KeyFilter, keys: &[Vec<u8>]| {
            keys.iter().filter(|key| filter.contains(Fingerprint::of(key))).count()
        };
        let filter = KeyFilter::of(watched.iter().map(Vec::as_slice));
        assert_eq!(count(&filter, watched), watched.len());
        assert!(count(&filter, others) < others.len() / 40);
        assert_eq!(count(&KeyFilter::default(), &keys), keys.len());
    }

    #[test]
    fn a_filter_contains_the_keys_with_its_prefixes_of_any_length() {
        let long = "p".repeat(200);
        let of = |prefixes: &[&str]| {
            WatchFilter::of([&b"key"[..]].into_iter(), prefixes.iter().map(|it| it.as_bytes()))
        };
        let keys = ["key", "key2", "a", "a/", "a/1", &long, ""];
        let contained = |filter: WatchFilter| keys.map(|key| u8::from(filter.contains(key.as_bytes())));
        assert_eq!(contained(of(&[])), [1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(contained(of(&["a/", &long[..150]])), [1, 0, 0, 1, 1, 1, 0]);
        assert_eq!(contained(of(&[""])), [1; 7]);
    }
}
