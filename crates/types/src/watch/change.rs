//! One change of a watched key.

use std::sync::Arc;

use bincode::{Decode, Encode};

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// Revision of the shard after the change. For a new value, this is its version.
    pub version: u64,
    /// The kind of the change.
    pub kind: ChangeKind,
    /// Version and value before the change, if the key existed and previous values are recorded.
    pub previous: Option<(u64, Arc<[u8]>)>,
}

impl Change {
    /// Approximate size, in bytes.
    pub fn bytes(&self) -> usize {
        let value = match &self.kind {
            ChangeKind::Put(value) => value.len(),
            ChangeKind::Deleted | ChangeKind::Expired => 0,
        };
        self.key.len() + value + self.previous.as_ref().map_or(0, |(_, previous)| previous.len())
    }
}

/// The kind of a change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum ChangeKind {
    /// It has a new value.
    Put(Arc<[u8]>),
    /// A client removed it.
    Deleted,
    /// It expired.
    Expired,
}
