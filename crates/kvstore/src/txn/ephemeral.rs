//! Hints about the last batches that aren't part of the replicated state. Equality ignores them, a clone has
//! none, and losing them does no harm.

use std::collections::BTreeSet;
use std::fmt;

use crate::txn::TxnDuty;
use shardmaster::ids::ShardId;

/// Maximum number of messages kept. The leader finds the others at its next poll.
const DUE_MAX: usize = 4096;

/// A value that isn't part of the state.
#[derive(Default)]
pub(crate) struct Ephemeral<T>(T);

/// Messages about transactions that have become due since the last call of `take`, in this order. They let
/// the leader act at once instead of at its next poll.
pub(crate) type Due = Ephemeral<Vec<TxnDuty>>;

impl Due {
    pub(crate) fn push(&mut self, duty: TxnDuty) {
        if self.0.len() < DUE_MAX {
            self.0.push(duty);
        }
    }

    pub(crate) fn take(&mut self) -> Vec<TxnDuty> {
        std::mem::take(&mut self.0)
    }
}

/// Changes that the last batch made to locks, for reads that have been waiting since before it.
pub(crate) type LastBatch = Ephemeral<Locking>;

#[derive(Default)]
pub(crate) struct Locking {
    granted: BTreeSet<(ShardId, u64)>,
    unlocked_none: bool,
    /// Whether a batch was applied before this one. A state restored from a snapshot may have fewer locks
    /// than the state in which a read began to wait.
    follows: bool,
}

impl LastBatch {
    pub(crate) fn begin(&mut self) {
        self.0.granted.clear();
        self.0.unlocked_none = std::mem::replace(&mut self.0.follows, true);
    }

    pub(crate) fn grant(&mut self, shard: ShardId, lock: u64) {
        self.0.granted.insert((shard, lock));
    }

    pub(crate) fn unlock(&mut self) {
        self.0.unlocked_none = false;
    }

    /// Whether everything that was locked before the last batch still is.
    pub(crate) fn unlocked_none(&self) -> bool {
        self.0.unlocked_none
    }

    pub(crate) fn granted_none(&self) -> bool {
        self.0.granted.is_empty()
    }

    pub(crate) fn has_granted(&self, shard: ShardId, lock: u64) -> bool {
        self.0.granted.contains(&(shard, lock))
    }
}

impl<T: Default> Clone for Ephemeral<T> {
    fn clone(&self) -> Ephemeral<T> {
        Ephemeral::default()
    }
}

impl<T> PartialEq for Ephemeral<T> {
    fn eq(&self, _other: &Ephemeral<T>) -> bool {
        true
    }
}

impl<T> Eq for Ephemeral<T> {}

impl<T> fmt::Debug for Ephemeral<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("beside the state")
    }
}
