//! The optional features of the store, and the list of their hooks: all functions that the core calls. The core imports
//! nothing else from this folder, except for the data in [`types`].

pub mod backup;
pub mod cluster_snapshot;
mod expiry;
pub mod mirror;
pub mod quota;
pub(crate) mod types;
pub(crate) mod watch;

use std::sync::Arc;

use crate::command::{Refusal, Request};
use crate::session::Head;
use crate::store::Store;

// Expiry removes keys whose time to live is over.
pub(crate) use expiry::{
    keep_pace as remove_more_expired, remove_expired, remove_overdue, sample as sample_expiring,
};

// A watched shard records its writes in a changelog.
pub(crate) use watch::{
    begin as begin_changelogs, changes as read_changes, free_memory as shrink_changelogs,
    shared_changes as read_shared_changes, spans as changelog_spans, trim as trim_changelogs,
};

// A cluster snapshot is the state of all groups at one moment. Replies wait while it is taken.
pub(crate) use cluster_snapshot::{apply as apply_cluster_snapshot, read as read_cluster_snapshot};

// A new cluster can load a backup.
pub(crate) use backup::apply as apply_restore;

// A mirror keeps a second cluster up to date. Only the shards of the primary serve.
pub(crate) use mirror::{
    apply as apply_mirror, end_pauses as end_mirror_pauses, finish_round as finish_mirror_round,
    read_live as read_mirror, staged_items,
};

// Quotas limit the storage of tenants.
pub(crate) use quota::{
    charge_writes, counters as quota_counters, rounds as quota_rounds, spend as spend_quota,
    usage as tenant_usage,
};

/// Runs before a write on one key. Returns the charge for [`spend_quota`], if the key has a storage limit.
#[inline]
pub(crate) fn check_quota(
    store: &mut Store,
    request: &Request<&[u8]>,
    head: &Head,
) -> Result<Option<quota::Charge>, Refusal> {
    if store.quotas.table.tenants.is_empty() { Ok(None) } else { quota::check_request(store, request, head) }
}

/// Applies a command that sets the tenants or their allowances.
pub(crate) fn apply_quota(store: &mut Store, command: quota::QuotaCommand) {
    Arc::make_mut(&mut store.quotas).apply(command, &mut store.granted_round);
}

/// Runs after a batch that has advanced led time.
pub(crate) fn on_tick(store: &mut Store, led_ms_before: u64) {
    expiry::remove_expired(store);
    watch::end_changelogs(store, led_ms_before);
    cluster_snapshot::end_overdue(store);
}

/// When an extension needs the next batch, in ms after the last one.
pub(crate) fn wakes_in_ms(store: &Store) -> Option<u64> {
    let deadline = store.cluster_snapshots.next_deadline();
    let snapshot_ends = deadline.map(|(deadline, _)| deadline.saturating_sub(store.led_time.ms));
    expiry::wakes_in_ms(store).into_iter().chain(snapshot_ends).min()
}
