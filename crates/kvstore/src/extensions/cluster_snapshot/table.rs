//! The cluster snapshots that a group keeps, and whether it is closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::limits::{
    CLUSTER_SNAPSHOT_FIRST_KEEP_MS, CLUSTER_SNAPSHOT_HOLD_MS_MAX, CLUSTER_SNAPSHOT_KEEP_MS,
    CLUSTER_SNAPSHOTS_MAX,
};
use types::cluster_snapshot::{ClusterSnapshotId, ClusterSnapshotReply};

/// The replicated part of [`ClusterSnapshots`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ClusterSnapshotTable {
    /// Number of times that the group was closed.
    count: u64,
    /// The cluster snapshot for which the group is closed.
    pub(crate) closed: Option<ClusterSnapshotId>,
    /// All cluster snapshots, each with the led time at which it is dropped, in ms.
    deadlines: BTreeMap<ClusterSnapshotId, u64>,
}

/// The cluster snapshots of a group, with their states of type `S`.
#[derive(Clone)]
pub(crate) struct ClusterSnapshots<S> {
    pub(crate) table: ClusterSnapshotTable,
    /// Not part of the replicated state. A replica that starts from a later checkpoint doesn't have them.
    states: BTreeMap<ClusterSnapshotId, Arc<S>>,
}

impl<S> ClusterSnapshots<S> {
    pub(crate) fn new(table: ClusterSnapshotTable) -> ClusterSnapshots<S> {
        ClusterSnapshots { table, states: BTreeMap::new() }
    }

    pub(crate) fn table(&self) -> &ClusterSnapshotTable {
        &self.table
    }

    pub(crate) fn count(&self) -> u64 {
        self.table.count
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = ClusterSnapshotId> + '_ {
        self.table.deadlines.keys().copied()
    }

    pub(crate) fn state(&self, id: ClusterSnapshotId) -> Option<&S> {
        self.states.get(&id).map(Arc::as_ref)
    }

    /// Whether this replica has a state that a client reads. A mirror can do without its own.
    pub(crate) fn has_state_for_client(&self) -> bool {
        self.states.keys().any(|id| !id.is_of_mirror())
    }

    /// The reply to a `Close` that has no effect. `None` if the group may close.
    pub(crate) fn check_close(&self, id: ClusterSnapshotId, after: u64) -> Option<ClusterSnapshotReply> {
        let ClusterSnapshotTable { count, closed, deadlines } = &self.table;
        if deadlines.contains_key(&id) {
            Some(ClusterSnapshotReply::Closed)
        } else if closed.is_some() || after != *count {
            Some(ClusterSnapshotReply::Busy)
        } else {
            let kept = self.ids().filter(|other| !other.is_of_mirror()).count();
            (kept >= CLUSTER_SNAPSHOTS_MAX && !id.is_of_mirror()).then_some(ClusterSnapshotReply::Full)
        }
    }

    pub(crate) fn close(&mut self, id: ClusterSnapshotId, state: S, now_ms: u64, hold_ms: u64) {
        self.table.count = self.table.count.wrapping_add(1);
        self.table.closed = Some(id);
        self.table.deadlines.insert(id, now_ms.saturating_add(hold_ms.min(CLUSTER_SNAPSHOT_HOLD_MS_MAX)));
        self.states.insert(id, Arc::new(state));
    }

    pub(crate) fn open(&mut self, id: ClusterSnapshotId, now_ms: u64) -> ClusterSnapshotReply {
        self.table.closed.take_if(|closed| *closed == id);
        let keep_ms =
            if id.is_of_mirror() { CLUSTER_SNAPSHOT_KEEP_MS } else { CLUSTER_SNAPSHOT_FIRST_KEEP_MS };
        self.keep_until(id, now_ms.saturating_add(keep_ms))
    }

    pub(crate) fn keep(&mut self, id: ClusterSnapshotId, now_ms: u64) -> ClusterSnapshotReply {
        self.keep_until(id, now_ms.saturating_add(CLUSTER_SNAPSHOT_KEEP_MS))
    }

    /// Postpones the deadline of a cluster snapshot, unless the group is still closed for it.
    fn keep_until(&mut self, id: ClusterSnapshotId, until_ms: u64) -> ClusterSnapshotReply {
        match self.table.deadlines.get_mut(&id) {
            Some(deadline) if self.table.closed != Some(id) => {
                *deadline = until_ms.max(*deadline);
                ClusterSnapshotReply::Kept
            }
            Some(_) | None => ClusterSnapshotReply::Gone,
        }
    }

    /// Drops a cluster snapshot. Returns its state, because freeing it may take long.
    pub(crate) fn release(&mut self, id: ClusterSnapshotId) -> Option<Arc<S>> {
        self.table.closed.take_if(|closed| *closed == id);
        self.table.deadlines.remove(&id);
        self.states.remove(&id)
    }

    /// Removes the states from this replica, as a restart does. Reads still need the one for which the group is closed.
    pub(crate) fn take_states(&mut self) -> Vec<Arc<S>> {
        let open: Vec<_> = self.ids().filter(|id| self.table.closed != Some(*id)).collect();
        open.iter().filter_map(|id| self.states.remove(id)).collect()
    }

    /// Keeps a state without closing the group.
    pub(crate) fn add(&mut self, id: ClusterSnapshotId, state: S, now_ms: u64) {
        self.table.deadlines.insert(id, now_ms.saturating_add(CLUSTER_SNAPSHOT_KEEP_MS));
        self.states.insert(id, Arc::new(state));
    }

    /// Drops the cluster snapshots of a mirror, and returns their states.
    pub(crate) fn release_mirror_snapshots_except(&mut self, base: Option<ClusterSnapshotId>) -> Vec<Arc<S>> {
        let snapshots: Vec<_> = self.ids().filter(|id| id.is_of_mirror() && Some(*id) != base).collect();
        snapshots.into_iter().filter_map(|id| self.release(id)).collect()
    }

    /// The earliest deadline, and its cluster snapshot.
    pub(crate) fn next_deadline(&self) -> Option<(u64, ClusterSnapshotId)> {
        self.table.deadlines.iter().map(|(id, deadline)| (*deadline, *id)).min()
    }
}

impl<S> PartialEq for ClusterSnapshots<S> {
    fn eq(&self, other: &ClusterSnapshots<S>) -> bool {
        self.table == other.table
    }
}

impl<S> Eq for ClusterSnapshots<S> {}
