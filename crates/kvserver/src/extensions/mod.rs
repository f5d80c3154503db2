//! The optional features of a node, and the list of their hooks: all functions that the core calls, and all types that
//! it holds. The core imports nothing else from this folder, or from the extensions of `kvstore`. Only the layers above
//! this folder import it, and the extensions import only those below.

mod cluster_snapshots;
mod locks;
mod mirror;
mod roles;
mod tenants;
mod watch;

use std::sync::atomic::Ordering;

use kvstore::machine::Machine;
use paxos::ids::GroupId;
use runtime::api::Call;

use crate::stats::cost::Cost;

// Watches send the changes of keys to clients.
pub(crate) use watch::changelogs::ChangelogTrimmer;
pub(crate) use watch::feeds::{Feeds, WATCHERS_MAX};
pub(crate) use watch::long_poll::await_changes;
pub(crate) use watch::{Responses, begin as begin_watch, check_cluster_of as check_watch_cursor};

// The waiters for a lock queue at the leader of its group.
pub(crate) use locks::service::{ForwardedWaits, LeaderFinder, LockService};
pub(crate) use locks::{LockQueues, WAITERS_MAX};

// Cluster snapshots and backups have a gRPC service of their own.
pub(crate) use cluster_snapshots::service::SnapshotService;

// The secondary of a mirror sends its clients to the primary.
pub(crate) use kvstore::mirror::{MirrorState, Role};
pub(crate) use mirror::{PrimaryCheck, follow_role as follow_mirror_role};

// Roles restrict users to some keys.
pub(crate) use roles::stamps::StampLimit;
pub(crate) use roles::{check_call, check_write, require};

// Tenants have limits for their rates and their storage.
pub(crate) use kvstore::quota::{GroupUsage, QuotaRefusal, RefusalReason};
pub(crate) use tenants::Limiter;
pub(crate) use tenants::messages::{quota_refusal, storage_of, tenant_from, tenants_of};
pub(crate) use tenants::metrics::{write_calls as write_tenant_calls, write_storage as write_tenant_storage};
pub(crate) use tenants::payment::{Payment, refused as throttled};
pub(crate) use tenants::quotas::{describe as describe_tenants, run as coordinate_quotas};

/// Runs before a call is queued. If the node has roles, it keeps the call's timestamp from advancing log time.
#[inline]
pub(crate) fn limit_stamp(stamps: &StampLimit, call: &mut Call<Machine>) {
    if matches!(call, Call::Write { .. }) && stamps.groups.context.security.has_roles() {
        stamps.apply(call);
    }
}

/// Runs before a call is queued. If the cluster has tenants, it charges the call to their rates.
#[inline]
pub(crate) fn charge_rates(
    limiter: &Limiter,
    group: GroupId,
    call: &mut Call<Machine>,
    cost: Cost,
) -> Result<Option<Payment>, Box<QuotaRefusal>> {
    let is_charged = limiter.has_tenants.load(Ordering::Relaxed) && cost != Cost::FREE;
    if is_charged { limiter.admit(group, call, cost) } else { Ok(None) }
}
