//! P22: when clients leave and time passes, a group holds nothing but its data.

use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use paxos::rsm::concerns::Memory;
use paxos::rsm::state_machine::StateMachine;

/// Maximum memory of a pair beside its key and value, in bytes.
const PAIR_BYTES_MAX: usize = 26;

/// Describes state that isn't data.
pub(super) fn leftovers(store: &Store) -> Option<String> {
    if store.sessions() > 0 {
        return Some(format!("{} sessions", store.sessions()));
    }
    if store.pins() > 0 {
        return Some(format!("{} pins", store.pins()));
    }
    if let Answer::Activity { cluster_snapshots, .. } = store.query(&Query::Activity)
        && !cluster_snapshots.is_empty()
    {
        return Some(format!("{} cluster snapshots", cluster_snapshots.len()));
    }
    let pairs = store.shards().flat_map(|shard| store.copy_pairs(shard));
    let data_bytes: usize = pairs.map(|(pair, _)| pair.key.len() + pair.value.len() + PAIR_BYTES_MAX).sum();
    let other_bytes = store.state_bytes().saturating_sub(data_bytes as u64);
    let known_bytes = store.reclaimable_bytes() + store.in_progress_bytes();
    (other_bytes > 0 || known_bytes > 0)
        .then(|| format!("{} bytes of state for at most {data_bytes} bytes of data", store.state_bytes()))
}
