//! Predicts the values of keys, so that a round that writes needn't read first. No guarantee depends on it, because the
//! commit compares each prediction that a command has used.
//!
//! The prediction is the value that the user last read or wrote here. For any other key, it is that the key is absent.
//! A wrong one costs a commit, so each *pattern* of keys, such as `jobs:*:lock`, has a score like a branch in a processor.
//! Real reads show at no cost whether predictions would be right. Keys that other gateways write soon lose their score.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use crate::cache::Cache;

/// Maximum size of a remembered value. A commit repeats it, which would cost more than the read of a larger one.
const VALUE_BYTES_MAX: usize = 8 << 10;
/// Maximum number of patterns of a user. Applications have a few dozen, but each random name is a pattern, too.
const PATTERNS_MAX: usize = 2048;
/// Number of right predictions from which a new pattern is trusted.
const TRUSTED_SCORE: i16 = 2;
/// Number of right predictions that a wrong one cancels: it repeats a round, which may have that many commands.
/// Simulations trust more readily, so that they meet many wrong predictions.
const PENALTY: i16 = if cfg!(test) { 2 } else { 64 };
/// The lowest score. A pattern recovers soon after another gateway has stopped writing.
const SCORE_MIN: i16 = -4 * PENALTY;

/// Time after a commit for which the cluster is probably still up. A lease lets reads succeed about as long.
const ACTIVE_TIME: Duration = Duration::from_millis(250);

/// The first byte of an entry in the cache. The value follows [`PRESENT`].
const ABSENT: u8 = 0;
const PRESENT: u8 = 1;
const UNKNOWN: u8 = 2;

/// The remembered keys of all users, by their hashes.
pub(crate) type ValueCache = Arc<Mutex<Cache<u128>>>;

/// The predictions of one user.
pub(crate) struct Predictor {
    cache: ValueCache,
    /// The seed of the hashes, which keeps the entries of users apart.
    seed: u64,
    scores: Mutex<HashMap<u64, i16>>,
    committed_at: Mutex<Option<Instant>>,
}

pub(crate) struct Prediction {
    /// `None` if the key is absent.
    pub(crate) value: Option<Bytes>,
    pattern: u64,
}

impl Predictor {
    pub(crate) fn new(cache: ValueCache) -> Predictor {
        Predictor { cache, seed: rand::random(), scores: Mutex::default(), committed_at: Mutex::default() }
    }

    pub(crate) fn on_commit(&self) {
        *self.committed_at.lock() = Some(Instant::now());
    }

    pub(crate) fn has_recent_commit(&self) -> bool {
        self.committed_at.lock().is_some_and(|at| at.elapsed() < ACTIVE_TIME)
    }

    /// Returns `None` if the key should be read.
    pub(crate) fn predict(&self, key: &[u8]) -> Option<Prediction> {
        let prediction = self.look_up(key)?;
        (*self.scores.lock().get(&prediction.pattern)? >= TRUSTED_SCORE).then_some(prediction)
    }

    /// Takes the result of a real read.
    pub(crate) fn learn(&self, key: &[u8], value: Option<&[u8]>) {
        match self.look_up(key) {
            Some(right) if right.value.as_deref() == value => return self.on_confirmed(&right),
            Some(wrong) => self.add_score(wrong.pattern, -PENALTY),
            None => {}
        }
        self.remember(key, value);
    }

    pub(crate) fn on_confirmed(&self, prediction: &Prediction) {
        self.add_score(prediction.pattern, 1);
    }

    pub(crate) fn remember(&self, key: &[u8], value: Option<&[u8]>) {
        let entry = match value {
            None => Bytes::from_static(&[ABSENT]),
            Some(value) if value.len() <= VALUE_BYTES_MAX => [&[PRESENT], value].concat().into(),
            Some(_) => Bytes::from_static(&[UNKNOWN]),
        };
        let _full = self.cache.lock().replace(xxh3_128_with_seed(key, self.seed), entry);
    }

    fn look_up(&self, key: &[u8]) -> Option<Prediction> {
        let entry = self.cache.lock().get(&xxh3_128_with_seed(key, self.seed));
        // Remembered keys and unseen ones have separate scores.
        let pattern = pattern_of(key) ^ u64::from(entry.is_some());
        match entry {
            Some(entry) if entry[0] == UNKNOWN => None,
            Some(entry) if entry[0] == PRESENT => Some(Prediction { value: Some(entry.slice(1..)), pattern }),
            _ => Some(Prediction { value: None, pattern }),
        }
    }

    fn add_score(&self, pattern: u64, points: i16) {
        let mut scores = self.scores.lock();
        if scores.len() >= PATTERNS_MAX {
            scores.clear();
        }
        let score = scores.entry(pattern).or_default();
        *score = (*score + points).clamp(SCORE_MIN, PENALTY);
    }
}

/// Hashes the parts of a key, except those with a digit. They are probably ids.
fn pattern_of(key: &[u8]) -> u64 {
    let parts = key.split(|byte| b":/.".contains(byte));
    let without_ids = parts.map(|part| if part.iter().any(u8::is_ascii_digit) { &[] } else { part });
    without_ids.fold(0, |hash, part| xxh3_64_with_seed(part, hash))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;

    fn cache() -> ValueCache {
        Arc::new(Mutex::new(Cache::new(1 << 20, Budget::new(1 << 20).reserve())))
    }

    #[test]
    fn a_pattern_is_trusted_while_its_predictions_are_right() {
        let predictor = Predictor::new(cache());
        predictor.learn(b"job:1:lock", None);
        assert!(predictor.predict(b"job:3:lock").is_none());
        predictor.learn(b"job:2:lock", None);
        assert_eq!(predictor.predict(b"job:3f-ab:lock").unwrap().value, None);
        assert!(predictor.predict(b"job:3:data").is_none());
        predictor.learn(b"job:3:lock", Some(b"taken"));
        assert!(predictor.predict(b"job:4:lock").is_none());
    }

    #[test]
    fn each_user_remembers_its_own_small_values() {
        let cache = cache();
        let [first, second] = [cache.clone(), cache].map(Predictor::new);
        for _ in 0..3 {
            first.learn(b"key", Some(b""));
            second.learn(b"key", Some(b"other"));
        }
        assert_eq!(first.predict(b"key").unwrap().value.unwrap(), "");
        first.remember(b"key", Some(&[0; VALUE_BYTES_MAX + 1]));
        assert!(first.predict(b"key").is_none());
    }
}
