//! The kinds of models.

use std::net::SocketAddr;

use crate::bundle::{self, Bundles};
use crate::check::{self, Options, Outcome};
use crate::claims::{self, Claims};
use crate::cluster_snapshot::{self, ClusterSnapshot};
use crate::expiry::{self, Expiry};
use crate::explorer::explore;
use crate::handoff::{self, Handoff};
use crate::lease::{self, Lease};
use crate::mirror::{self, Mirror};
use crate::once::{self, Once};
use crate::pair::{self, backup::Backup, naive::Naive};
use crate::quota::{self, Quota};
use crate::ranges::{self, Ranges};
use crate::reduced::{self, Reductions};
use crate::replicas::{self, Replicas};
use crate::txn::{self, Commit};
use crate::watch::{self, Watch};
use crate::wide::{self, Wide};

/// The kind of a model, with its bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Replicas of one group.
    Replicas(replicas::bounds::Bounds),
    /// The same, searched with [reductions](crate::reduced).
    Reduced(replicas::bounds::Bounds),
    /// Replicas of one group, with all kinds of messages in fewer orders.
    Wide(wide::Bounds),
    /// Replicas of one group, with clocks.
    Lease(lease::bounds::Bounds),
    /// One group and its clients.
    Once(once::bounds::Bounds),
    /// Two groups, and a key that expires.
    Expiry(expiry::bounds::Bounds),
    /// One group, and clients that claim the same lock.
    Claims(claims::bounds::Bounds),
    /// Two groups, and a client that watches a shard.
    Watch(watch::bounds::Bounds),
    /// Two groups and the shardmaster.
    Handoff(handoff::bounds::Bounds),
    /// Two groups and transactions over them.
    Commit(txn::bounds::Bounds),
    /// Two or three groups, and transactions in bundles.
    Bundles(bundle::bounds::Bounds),
    /// Two groups, and cluster snapshots of them.
    ClusterSnapshot(cluster_snapshot::bounds::Bounds),
    /// Two clusters, and a mirror between them.
    Mirror(mirror::bounds::Bounds),
    /// Two groups, and the quota of a tenant.
    Quota(quota::bounds::Bounds),
    /// Two groups, and a client that reads a range at one moment.
    Ranges(ranges::bounds::Bounds),
    /// Naive replication.
    Naive(pair::Bounds),
    /// Primary and backup.
    Backup(pair::Bounds),
}

impl Kind {
    /// Searches all states.
    pub fn check(&self, options: Options) -> Outcome {
        match self {
            Kind::Replicas(bounds) => check::run::<Replicas>(bounds, options),
            Kind::Reduced(bounds) => reduced::search(bounds, Reductions::ALL, options).0,
            Kind::Wide(bounds) => wide::search(bounds, options).0,
            Kind::Lease(bounds) => check::run::<Lease>(bounds, options),
            Kind::Once(bounds) => check::run::<Once>(bounds, options),
            Kind::Expiry(bounds) => check::run::<Expiry>(bounds, options),
            Kind::Claims(bounds) => check::run::<Claims>(bounds, options),
            Kind::Watch(bounds) => check::run::<Watch>(bounds, options),
            Kind::Handoff(bounds) => check::run::<Handoff>(bounds, options),
            Kind::Commit(bounds) => check::run::<Commit>(bounds, options),
            Kind::ClusterSnapshot(bounds) => check::run::<ClusterSnapshot>(bounds, options),
            Kind::Mirror(bounds) => check::run::<Mirror>(bounds, options),
            Kind::Bundles(bounds) => check::run::<Bundles>(bounds, options),
            Kind::Quota(bounds) => check::run::<Quota>(bounds, options),
            Kind::Ranges(bounds) => check::run::<Ranges>(bounds, options),
            Kind::Naive(bounds) => check::run::<Naive>(bounds, options),
            Kind::Backup(bounds) => check::run::<Backup>(bounds, options),
        }
    }

    /// Shows the model in the browser, until the process ends.
    pub fn explore(&self, address: SocketAddr) {
        match self {
            Kind::Replicas(bounds) | Kind::Reduced(bounds) => explore::<Replicas>(bounds, address),
            Kind::Wide(bounds) => explore::<Wide>(bounds, address),
            Kind::Lease(bounds) => explore::<Lease>(bounds, address),
            Kind::Once(bounds) => explore::<Once>(bounds, address),
            Kind::Expiry(bounds) => explore::<Expiry>(bounds, address),
            Kind::Claims(bounds) => explore::<Claims>(bounds, address),
            Kind::Watch(bounds) => explore::<Watch>(bounds, address),
            Kind::Handoff(bounds) => explore::<Handoff>(bounds, address),
            Kind::Commit(bounds) => explore::<Commit>(bounds, address),
            Kind::ClusterSnapshot(bounds) => explore::<ClusterSnapshot>(bounds, address),
            Kind::Mirror(bounds) => explore::<Mirror>(bounds, address),
            Kind::Bundles(bounds) => explore::<Bundles>(bounds, address),
            Kind::Quota(bounds) => explore::<Quota>(bounds, address),
            Kind::Ranges(bounds) => explore::<Ranges>(bounds, address),
            Kind::Naive(bounds) => explore::<Naive>(bounds, address),
            Kind::Backup(bounds) => explore::<Backup>(bounds, address),
        }
    }

    /// The bounds of a model of replicas that has no clocks and no rounds.
    pub fn replicas(self) -> Option<replicas::bounds::Bounds> {
        match self {
            Kind::Replicas(bounds) | Kind::Reduced(bounds) => Some(bounds),
            Kind::Wide(_)
            | Kind::Lease(_)
            | Kind::Once(_)
            | Kind::Expiry(_)
            | Kind::Claims(_)
            | Kind::Watch(_)
            | Kind::Handoff(_)
            | Kind::Commit(_)
            | Kind::ClusterSnapshot(_)
            | Kind::Mirror(_)
            | Kind::Bundles(_)
            | Kind::Quota(_)
            | Kind::Ranges(_)
            | Kind::Naive(_)
            | Kind::Backup(_) => None,
        }
    }
}
