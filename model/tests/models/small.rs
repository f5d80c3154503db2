//! Exhausts small models of members, watches, cluster snapshots, mirrors and quotas.

use model::catalog::{self, cluster_snapshots, members, mirrors, quotas};
use model::cluster_snapshot;
use model::cluster_snapshot::bounds::Operation;
use model::kind::Kind;
use model::mirror;
use model::replicas;
use model::watch;

use crate::exhaust::exhaust;

#[test]
fn one_leader_grows_its_group() {
    let bounds = replicas::bounds::Bounds { campaigns: [3, 0, 0], fetching: &[], ..members::grow() };
    exhaust(Kind::Replicas, &bounds);
}

#[test]
fn a_watcher_follows_a_shard_that_stays_in_its_group() {
    exhaust(Kind::Watch, &watch::bounds::Bounds { moves: false, ..catalog::watch() });
}

#[test]
fn a_cluster_snapshot_is_one_moment_of_two_writes() {
    exhaust(Kind::ClusterSnapshot, &cluster_snapshots::two_writes());
}

#[test]
fn a_cluster_snapshot_has_all_of_a_transaction_or_nothing() {
    exhaust(
        Kind::ClusterSnapshot,
        &cluster_snapshot::bounds::Bounds {
            ops: &[Operation::AppendBoth],
            late: 1,
            ..cluster_snapshots::writes_and_reads()
        },
    );
}

#[test]
fn a_switchover_keeps_a_write_and_its_retry() {
    let bounds =
        mirror::bounds::Bounds { ops: &[Operation::Append(1)], timeouts: 0, ..mirrors::switchover() };
    exhaust(Kind::Mirror, &bounds);
}

#[test]
fn a_round_of_grants_keeps_a_tenant_within_its_limit() {
    exhaust(Kind::Quota, &quotas::BASE);
}
