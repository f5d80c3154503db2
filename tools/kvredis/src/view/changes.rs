//! The writes of a round.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::collection::Collection;
use crate::layout::{self, Kind};
use crate::limits::TTL_MS_MAX;

/// The effect of a write on its key's time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Keep,
    Never,
    /// After this time in ms. Zero or less deletes the key.
    In(i64),
}

impl Expiry {
    pub(crate) fn duration(self) -> Option<Duration> {
        match self {
            Expiry::In(ms) => Some(Duration::from_millis(ms.clamp(0, TTL_MS_MAX).unsigned_abs())),
            Expiry::Keep | Expiry::Never => None,
        }
    }
}

#[derive(Clone)]
pub(crate) enum Value {
    /// A string or a head, in its stored form.
    Stored(Bytes),
    /// It is encoded only once, at the commit.
    Collection(Box<Collection>),
}

impl Value {
    pub(crate) fn kind(&self) -> Result<Kind, &'static str> {
        match self {
            Value::Stored(stored) => Kind::of(stored),
            Value::Collection(collection) => Ok(collection.kind),
        }
    }

    pub(crate) fn into_string(self) -> Result<Bytes, &'static str> {
        match self {
            Value::Stored(stored) => layout::decode_string(stored),
            Value::Collection(_) => Err(layout::WRONG_TYPE),
        }
    }
}

#[derive(Clone)]
pub(super) enum Change {
    Put(Value, Expiry),
    /// Only the deadline of an existing key changes.
    Expire(Expiry),
    Delete,
}

impl Change {
    fn size(&self) -> usize {
        match self {
            Change::Put(Value::Stored(stored), _) => stored.len(),
            Change::Put(Value::Collection(collection), _) => collection.changed_bytes(),
            Change::Expire(_) | Change::Delete => 0,
        }
    }
}

/// A script that is stopped restores a clone.
#[derive(Clone, Default)]
pub(crate) struct Changes {
    pub(super) by_key: BTreeMap<Vec<u8>, Change>,
    /// The encoded messages of `PUBLISH`.
    pub(super) messages: Vec<u8>,
    bytes: usize,
}

impl Changes {
    pub(super) fn insert(&mut self, key: Vec<u8>, change: Change) {
        let key_bytes = key.len();
        self.bytes += key_bytes + change.size();
        self.bytes -= self.by_key.insert(key, change).map_or(0, |old| key_bytes + old.size());
    }

    pub(super) fn size(&self) -> usize {
        self.bytes + self.messages.len()
    }

    /// The effect of the changes so far on the deadline.
    pub(super) fn expiry(&self, key: &[u8]) -> Expiry {
        match self.by_key.get(key) {
            Some(Change::Put(_, expiry) | Change::Expire(expiry)) => *expiry,
            Some(Change::Delete) => Expiry::Never,
            None => Expiry::Keep,
        }
    }
}
