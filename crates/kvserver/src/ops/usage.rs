//! Reports the counters of this node and the usage of its replicas, for `kvctl usage` and for metrics.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore::command::ShardId;
use kvstore::machine;
use kvstore::query::{Answer, Query};
use paxos::ids::GroupId;
use shardmaster::tenants::TenantTable;
use tonic::Status;
use wire::v1;

use crate::extensions::{GroupUsage, storage_of, tenants_of};
use crate::node::context::{NodeContext, cluster_bytes};
use crate::stats::counters::count;
use crate::stats::usage::UsageStats;

/// Maximum time for which one request turns on the sampling of keys.
const SAMPLING_MAX: Duration = Duration::from_secs(3600);

/// Answers a request. Only administrators may see keys.
pub(super) async fn report(
    context: &NodeContext,
    stats: &UsageStats,
    request: v1::UsageRequest,
    is_admin: bool,
) -> Result<v1::UsageResponse, Status> {
    if request.collected {
        count(&stats.collections, 1);
        return Ok(v1::UsageResponse::default());
    }
    if is_admin && request.sample_keys_ms > 0 {
        stats.keys.extend(Duration::from_millis(request.sample_keys_ms.into()).min(SAMPLING_MAX));
    }
    let status = context.status_or_unavailable().await?;
    let (hot_keys, sampled_calls) = if is_admin { stats.keys.hottest() } else { Default::default() };
    // The counters are read before anything else is awaited, so that they belong to this uptime.
    let mut response = v1::UsageResponse {
        cluster: cluster_bytes(status.cluster),
        node: status.node.0,
        boot: status.boot,
        uptime_ms: status.uptime_ms,
        busy_us: context.env.busy_time().as_micros() as u64,
        state_bytes_max: status.state_bytes_max.unwrap_or(0),
        secondary: context.mirror_role.is_passive(),
        calls: stats.by_tenant(),
        shards: (0..context.directory.shards()).filter_map(|shard| calls_of(stats, ShardId(shard))).collect(),
        hot_keys,
        sampled_calls,
        ..Default::default()
    };
    let mut newest = TenantTable::default();
    for replica in &status.replicas {
        let mut report = v1::ReplicaUsage {
            group: replica.group.0,
            leads: replica.leads,
            applied_end: replica.applied_end.0,
            voters: replica.voters.iter().map(|node| node.0).collect(),
            state_bytes: replica.state_bytes.saturating_sub(replica.reclaimable_bytes),
            ..Default::default()
        };
        if let Some(GroupUsage { table, tenants, shards, .. }) = of_replica(context, replica.group).await {
            report.tenants = storage_of(&table, &tenants);
            for (shard, epoch, usage) in shards {
                report.shards.push(v1::ShardStorage {
                    shard: shard.0.into(),
                    epoch: epoch.0,
                    keys: usage.keys,
                    bytes: usage.bytes,
                });
            }
            newest = std::cmp::max_by_key(newest, table, |table| table.version);
        }
        response.replicas.push(report);
    }
    response.tenants = tenants_of(&newest);
    Ok(response)
}

/// The usage in the state that a replica on this node has applied. The shardmaster has none.
pub(super) async fn of_replica(context: &NodeContext, group: GroupId) -> Option<GroupUsage> {
    match context.read(group, machine::Query::Store(Query::Usage(Vec::new()))).await? {
        machine::Answer::Store(Answer::Usage(usage)) => Some(*usage),
        _ => None,
    }
}

fn calls_of(stats: &UsageStats, shard: ShardId) -> Option<v1::ShardCalls> {
    let calls = stats.shards.of(shard)?;
    let reads = calls.reads.load(Ordering::Relaxed);
    let writes = calls.writes.load(Ordering::Relaxed);
    (reads + writes > 0).then_some(v1::ShardCalls { shard: shard.0.into(), reads, writes })
}
