//! A Bloom filter with one hash function. With it, a node finds the changes of a few watched keys without reading the
//! keys of all other changes.

use std::sync::Arc;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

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
}
