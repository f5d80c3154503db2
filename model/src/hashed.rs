//! Values that many states share. Each has a hash, computed once, so that states are hashed and compared
//! quickly.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// A value with its hash. Values with the same hash count as equal.
#[derive(Debug, Default)]
pub struct Hashed<T> {
    /// The value.
    pub value: T,
    /// Its hash, the same in every run of one build.
    pub hash: u64,
}

/// A value that states share.
pub type Shared<T> = Arc<Hashed<T>>;

/// A hash that is the same in every run of one build.
pub fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl<T: Hash> Hashed<T> {
    /// Hashes a value.
    pub fn new(value: T) -> Shared<T> {
        Arc::new(Hashed { hash: hash_of(&value), value })
    }
}

impl<T> Deref for Hashed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> PartialEq for Hashed<T> {
    fn eq(&self, other: &Hashed<T>) -> bool {
        self.hash == other.hash
    }
}

impl<T> Eq for Hashed<T> {}

impl<T> Hash for Hashed<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

/// A part of a state that doesn't distinguish it from others. A search keeps the value of the first path to the state.
#[derive(Clone, Debug)]
pub struct Unhashed<T>(pub T);

impl<T> PartialEq for Unhashed<T> {
    fn eq(&self, _: &Unhashed<T>) -> bool {
        true
    }
}

impl<T> Hash for Unhashed<T> {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
