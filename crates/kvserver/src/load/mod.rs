//! Reports the load and the health of this node. The shardmaster's leader plans from these reports, and
//! operators see them in the status.

pub(crate) mod copy_speed;
pub(crate) mod pending_changes;
pub(crate) mod placed_leaders;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use daemon::lifecycle::Phase;
use kvstore::handoff::{CopyPhase, CopyStatus};
use kvstore::machine;
use kvstore::query::{Answer, Query};
use paxos::ids::GroupId;
use runtime::api::Health;
use shardmaster::ids::{SHARDMASTER, ShardId};
use tokio::time::Instant;
use wire::v1;

use crate::load::copy_speed::CopySpeeds;
use crate::load::pending_changes::PendingChanges;
use crate::load::placed_leaders::PlacedLeaders;
use crate::node::context::NodeContext;
use crate::stats::Stats;
use crate::stats::counters::ShardCalls;

/// Reports the load of this node.
pub(crate) struct LoadReporter {
    context: Arc<NodeContext>,
    stats: Arc<Stats>,
    /// The zone of this node; empty if it names none.
    pub(crate) zone: String,
    pub(crate) copy_speeds: CopySpeeds,
    pub(crate) placed_leaders: PlacedLeaders,
    pub(crate) pending_changes: Arc<PendingChanges>,
}

impl LoadReporter {
    pub(crate) fn new(context: Arc<NodeContext>, stats: Arc<Stats>, zone: String) -> LoadReporter {
        LoadReporter {
            context,
            stats,
            zone,
            copy_speeds: CopySpeeds::default(),
            placed_leaders: PlacedLeaders::default(),
            pending_changes: Arc::default(),
        }
    }

    /// Returns the load of this node, and of the shard copies in the groups that it leads; `None` if the node
    /// stops meanwhile. The members of the groups in `unsaved` have changed: a checkpoint must contain them soon.
    pub(crate) async fn report(&self, unsaved: &[u32]) -> Option<v1::LoadResponse> {
        let context = &*self.context;
        for group in unsaved {
            context.node.save_members(GroupId(*group));
        }
        let status = context.status().await?;
        let mut copies = Vec::new();
        for replica in &status.replicas {
            if replica.group == SHARDMASTER || !replica.leads {
                continue;
            }
            let found = context.read(replica.group, machine::Query::Store(Query::Copies)).await?;
            let machine::Answer::Store(Answer::Copies(found)) = found else { continue };
            copies.extend(found.iter().map(|copy| self.load_of(replica.group, copy)));
        }
        let own = context.directory.node;
        let now = Instant::now();
        let impaired = !status.health.serves()
            || status.health == Health::DiskFull
            || context.lifecycle.phase() > Phase::Serving;
        let groups = status.replicas.iter().map(|replica| v1::GroupHealth {
            group: replica.group.0,
            leader: replica.leader.map_or(0, |leader| leader.0),
            applied_end: replica.applied_end.0,
            impaired: impaired
                || replica.waits_after_restart
                || replica.catch_up.is_some()
                || replica.divergence.is_some(),
            placed: self.placed_leaders.stays(replica.group, replica.leader, own, now),
            checkpoint_end: replica.checkpoint_end.0,
            state_bytes: replica.state_bytes.saturating_sub(replica.reclaimable_bytes),
        });
        let node = Some(v1::NodeHealth {
            incarnation: status.incarnation.0,
            stopped: status.health == Health::NotVoting && !status.replicas.is_empty(),
            zone: self.zone.clone(),
            room_bytes: if impaired { 0 } else { status.room_bytes },
            hears: status.reachable.iter().map(|node| node.0).collect(),
            waiting: self.pending_changes.reasons(context, &status.reachable).await,
        });
        Some(v1::LoadResponse {
            node,
            copies,
            groups: groups.collect(),
            p99_us: self.stats.latencies.p99_us(),
            client_calls: Some(self.stats.traffic.client_calls()),
            copy_rates: self.copy_speeds.rates(&context.led()),
            follower_reads: self.follower_reads(),
        })
    }

    fn follower_reads(&self) -> Vec<v1::ShardCalls> {
        let of_shard = |shard| {
            let reads = self.stats.follower_loads.of(ShardId(shard))?.reads.load(Ordering::Relaxed);
            (reads > 0).then_some(v1::ShardCalls { shard: shard.into(), reads, writes: 0 })
        };
        (0..self.context.directory.shards()).filter_map(of_shard).collect()
    }

    fn load_of(&self, group: GroupId, copy: &CopyStatus) -> v1::CopyLoad {
        let calls = self.stats.loads.of(copy.shard);
        let counted = |counter: fn(&ShardCalls) -> &AtomicU64| {
            calls.map_or(0, |calls| counter(calls).load(Ordering::Relaxed))
        };
        v1::CopyLoad {
            shard: u32::from(copy.shard.0),
            group: group.0,
            epoch: copy.epoch.0,
            phase: copy.phase.word().to_string(),
            keys: copy.keys,
            sessions: copy.sessions,
            bytes: copy.bytes,
            left: copy.left,
            writes: counted(|calls| &calls.writes),
            reads: counted(|calls| &calls.reads),
        }
    }
}

/// Decodes the phase of a copy; `None` if this release doesn't know it.
pub(crate) fn phase_of(copy: &v1::CopyLoad) -> Option<CopyPhase> {
    let phases = [CopyPhase::Serving, CopyPhase::Moving, CopyPhase::Frozen, CopyPhase::Staging];
    phases.into_iter().find(|phase| phase.word() == copy.phase)
}

/// Whether a copy serves clients.
pub(crate) fn is_serving(copy: &v1::CopyLoad) -> bool {
    matches!(phase_of(copy), Some(CopyPhase::Serving | CopyPhase::Moving))
}

/// Whether a copy is still being filled, by a move or from a backup.
pub(crate) fn is_staging(copy: &v1::CopyLoad) -> bool {
    phase_of(copy) == Some(CopyPhase::Staging)
}
