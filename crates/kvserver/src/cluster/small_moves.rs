//! Measures the shards that wait to move, and starts the moves of [small ones](shardmaster::small_moves). The node that
//! leads the shardmaster does this for the whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::config::Config;
use daemon::lifecycle::Phase;
use kvstore::machine;
use shardmaster::command::Command;
use shardmaster::ids::{SHARDMASTER, ShardId};
use shardmaster::query::{Answer, MigrationState, Query};
use shardmaster::small_moves::plan;
use tokio::time::sleep;

use crate::cluster::balance::Balancer;
use crate::groups::client::GroupClient;
use crate::load::is_staging;

/// Minimum pause between two rounds.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum size of the small shards that move from one group to another at a time, in bytes. A single large move at full
/// speed has as much in flight.
const BYTES_MAX: u64 = 256 << 10;
/// Minimum number of times per second that `limits.copy_rate` lets these shards move. So they stay frozen only briefly.
const ROUNDS_PER_S_MIN: u64 = 4;

/// Starts small moves, while this node leads the shardmaster.
pub(crate) struct SmallMoves {
    groups: Arc<GroupClient>,
    balancer: Arc<Balancer>,
    bytes_max: u64,
}

impl SmallMoves {
    pub(crate) fn new(groups: Arc<GroupClient>, balancer: Arc<Balancer>, config: &Config) -> SmallMoves {
        let bytes_max = BYTES_MAX.min(config.serving.copy_bytes_per_s / ROUNDS_PER_S_MIN);
        SmallMoves { groups, balancer, bytes_max }
    }

    /// Runs a round after each change of the routing table, such as the end of a move, until the process stops.
    pub(crate) async fn run(self) {
        let context = &self.groups.context;
        while context.lifecycle.phase() == Phase::Serving {
            let version = context.directory.version();
            if context.leader_of(SHARDMASTER) == Some(context.directory.node) {
                self.round().await;
            }
            sleep(PAUSE).await;
            context.directory.newer_than(version.min(context.directory.version())).await;
        }
    }

    async fn round(&self) {
        let answer = self.groups.context.read(SHARDMASTER, machine::Query::Master(Query::Migrations)).await;
        let Some(machine::Answer::Master(Answer::Migrations(migrations))) = answer else { return };
        let has_open = migrations.iter().any(|migration| migration.state.is_open());
        if !has_open || migrations.iter().all(|migration| migration.state != MigrationState::Waiting) {
            return;
        }
        let shards = plan(&migrations, &self.sizes().await, self.bytes_max);
        // Without the command, the shards still move a few at a time. A hold of an upgrade refuses it, for example.
        if !shards.is_empty()
            && let Err(error) = self.groups.submit(Command::StartMoves(shards), Duration::ZERO).await
        {
            tracing::debug!(%error, "failed to start small moves");
        }
    }

    /// The sizes of the shards whose leaders answer, in bytes.
    async fn sizes(&self) -> BTreeMap<ShardId, u64> {
        let mut sizes: BTreeMap<ShardId, u64> = BTreeMap::new();
        for copy in self.balancer.gather().await.loads.iter().flat_map(|(_, load)| &load.copies) {
            if let Ok(shard) = u16::try_from(copy.shard)
                && !is_staging(copy)
            {
                let size = sizes.entry(ShardId(shard)).or_default();
                *size = copy.bytes.max(*size);
            }
        }
        sizes
    }
}
