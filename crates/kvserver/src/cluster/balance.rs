//! Collects the load of every node, for rebalancing and for the progress of migrations. The node that leads
//! the shardmaster rebalances automatically. The plan is a pure function of the collected loads, and consists
//! of ordinary changes of the assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::lifecycle::Phase;
use parking_lot::Mutex;
use paxos::ids::{GroupId, NodeId};
use shardmaster::command::{Measure, Policy, Reply, ShardChange};
use shardmaster::ids::{SHARDMASTER, ShardId};
use shardmaster::query::{Answer, Migration, MigrationState, Query};
use shardmaster::rebalance::{Health, Plan, ShardLoad, plan};
use tokio::time::Instant;
use wire::v1;

use crate::groups::client::GroupClient;
use crate::load::{is_serving, is_staging};
use crate::node::context::NodeContext;

/// How often the node that leads the shardmaster collects loads.
const GATHER: Duration = Duration::from_secs(1);
/// How long to wait for the load of a node.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);
/// A replica lags if it is more than this number of slots behind its group.
pub(super) const LAG_SLOTS: u64 = 2_000;

/// Collects loads, and rebalances on the node that leads the shardmaster.
pub(crate) struct Balancer {
    context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
    started: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Operation counters of the last round, by node and shard.
    counted: BTreeMap<(NodeId, u32), Counted>,
    /// The same for the reads that followers have answered, with their last rates.
    follower_reads: BTreeMap<(NodeId, u32), (Counted, u64)>,
    /// The time of each node's last report. The counters that it lacked were 0.
    reported: BTreeMap<NodeId, Instant>,
    /// Operations per second, by shard.
    rates: BTreeMap<u32, u64>,
    /// The last change, or the reason why there was none.
    last: String,
    planned: Vec<v1::ShardChange>,
    /// Time of the last change, in ms since the start.
    last_change: Option<u64>,
}

#[derive(Clone, Copy)]
struct Counted {
    at: Instant,
    operations: u64,
}

/// The loads of all nodes.
pub(crate) struct Gathered {
    pub(super) loads: Vec<(NodeId, v1::LoadResponse)>,
    silent: Vec<NodeId>,
}

impl Balancer {
    pub(crate) fn new(groups: Arc<GroupClient>) -> Arc<Balancer> {
        let started = Instant::now();
        let state = Mutex::default();
        Arc::new(Balancer { context: groups.context.clone(), groups, started, state })
    }

    /// Rebalances until the process stops.
    pub(crate) async fn run(self: Arc<Balancer>) {
        while self.context.lifecycle.phase() == Phase::Serving {
            tokio::time::sleep(GATHER).await;
            if self.context.leader_of(SHARDMASTER) != Some(self.context.directory.node) {
                continue;
            }
            let Ok(Answer::Policy { policy, .. }) = self.groups.query(Query::Policy, Duration::ZERO).await
            else {
                continue;
            };
            if policy.measure != Measure::Off {
                self.round(policy, true).await;
            }
        }
    }

    /// Returns a description of the change that is due, or the reason why none is due, and the shards that it
    /// moves. With `run_once`, the change is made at once.
    pub(crate) async fn plan_now(&self, policy: Policy, run_once: bool) -> (String, Vec<v1::ShardChange>) {
        if run_once {
            // The cool-down only applies to automatic changes.
            self.state.lock().last_change = None;
            let measure = if policy.measure == Measure::Off { Measure::Load } else { policy.measure };
            self.round(Policy { measure, ..policy }, true).await;
        } else if policy.measure != Measure::Off {
            self.round(policy, false).await;
        }
        let state = self.state.lock();
        let last = if state.last.is_empty() {
            "rebalancing is off: set a policy, or run it once".to_string()
        } else {
            state.last.clone()
        };
        (last, state.planned.clone())
    }

    async fn round(&self, policy: Policy, act: bool) {
        let gathered = self.gather().await;
        let asked = self.groups.query(Query::Rebalance, Duration::ZERO).await;
        let Ok(Answer::Rebalance { view, .. }) = asked else {
            self.state.lock().last = "the shardmaster doesn't answer".to_string();
            return;
        };
        let loads = self.loads(&gathered);
        let health = self.health(&gathered);
        let planned = plan(&view, &loads, &health, &policy);
        let description = match &planned {
            Plan::Nothing(idle) => {
                let mut state = self.state.lock();
                state.last = idle.to_string();
                state.planned.clear();
                return;
            }
            Plan::Swap(a, b) => format!("{a} and {b} change places"),
            Plan::Move { shards, to } => {
                let shards: Vec<String> = shards.iter().map(|shard| shard.0.to_string()).collect();
                format!("shards {} go to group {}", shards.join(", "), to.0)
            }
        };
        let Some(command) = planned.command() else { return };
        if !act {
            let tried = self.groups.query(Query::DryRun(command), Duration::ZERO).await;
            let mut state = self.state.lock();
            state.last = format!("due: {description}");
            state.planned = match tried {
                Ok(Answer::DryRun(Reply::Changed { changes, .. })) => changes.iter().map(change_of).collect(),
                Ok(_) | Err(_) => Vec::new(),
            };
            return;
        }
        let (last, planned) = match self.groups.submit(command, Duration::ZERO).await {
            Ok(Reply::Changed { changes, .. }) => (description, changes.iter().map(change_of).collect()),
            Ok(Reply::Refused(refusal)) => (format!("{description}: refused, {refusal}"), Vec::new()),
            Ok(Reply::Done) => (description, Vec::new()),
            Err(error) => (format!("{description}: {error}"), Vec::new()),
        };
        tracing::info!(what = %last, "rebalance");
        let mut state = self.state.lock();
        state.last = last;
        state.planned = planned;
        state.last_change = Some(millis(self.started.elapsed()));
    }

    /// Requests the loads of all known nodes in parallel.
    pub(crate) async fn gather(&self) -> Gathered {
        self.gather_within(LOAD_TIMEOUT).await
    }

    /// The same with another timeout.
    pub(super) async fn gather_within(&self, timeout: Duration) -> Gathered {
        let table = self.context.directory.table();
        let mut asked = tokio::task::JoinSet::new();
        for node in table.nodes.iter().filter(|(_, entry)| !entry.is_gone()).map(|(node, _)| *node) {
            let groups = self.groups.clone();
            asked.spawn(async move {
                let load = tokio::time::timeout(timeout, groups.load_of(node)).await;
                (node, load.ok().flatten())
            });
        }
        let mut gathered = Gathered { loads: Vec::new(), silent: Vec::new() };
        while let Some(joined) = asked.join_next().await {
            match joined {
                Ok((node, Some(load))) => gathered.loads.push((node, load)),
                Ok((node, None)) => gathered.silent.push(node),
                // The task only fails if the process ends.
                Err(_) => {}
            }
        }
        gathered
    }

    /// Returns the operations per second since the last round, and the sizes, by shard.
    fn loads(&self, gathered: &Gathered) -> Vec<ShardLoad> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let mut loads: BTreeMap<u32, ShardLoad> = BTreeMap::new();
        for (node, load) in &gathered.loads {
            for copy in load.copies.iter().filter(|copy| is_serving(copy)) {
                let Ok(shard) = u16::try_from(copy.shard) else { continue };
                let operations = copy.writes + copy.reads;
                let before = state.counted.insert((*node, copy.shard), Counted { at: now, operations });
                let known = state.rates.get(&copy.shard).copied().unwrap_or(0);
                let ops_per_s = before.map_or(0, |before| rate(&before, operations, now, known));
                state.rates.insert(copy.shard, ops_per_s);
                loads.insert(copy.shard, ShardLoad { shard: ShardId(shard), ops_per_s, bytes: copy.bytes });
            }
        }
        for (node, load) in &gathered.loads {
            let unread = state.reported.insert(*node, now).map(|at| (Counted { at, operations: 0 }, 0));
            for v1::ShardCalls { shard, reads, .. } in &load.follower_reads {
                let before = state.follower_reads.get(&(*node, *shard)).copied().or(unread);
                let reads_per_s = before.map_or(0, |(before, known)| rate(&before, *reads, now, known));
                state
                    .follower_reads
                    .insert((*node, *shard), (Counted { at: now, operations: *reads }, reads_per_s));
                loads.entry(*shard).and_modify(|load| load.ops_per_s += reads_per_s);
            }
        }
        loads.into_values().collect()
    }

    fn health(&self, gathered: &Gathered) -> Health {
        let table = self.context.directory.table();
        let mut leaders: BTreeSet<GroupId> = BTreeSet::new();
        let mut ends: BTreeMap<GroupId, Vec<u64>> = BTreeMap::new();
        for (node, load) in &gathered.loads {
            for group in &load.groups {
                let id = GroupId(group.group);
                if group.leader == node.0 {
                    leaders.insert(id);
                }
                ends.entry(id).or_default().push(group.applied_end);
            }
        }
        let lags = ends.values().flat_map(|ends| {
            let most = ends.iter().max().copied().unwrap_or(0);
            ends.iter().filter(move |end| most - **end > LAG_SLOTS)
        });
        Health {
            leaderless: table.groups.keys().filter(|group| !leaders.contains(*group)).copied().collect(),
            lagging_replicas: (lags.count() + gathered.silent.len()) as u64,
            p99_us: gathered.loads.iter().map(|(_, load)| load.p99_us).max().unwrap_or(0),
            now_ms: millis(self.started.elapsed()),
            last_change_ms: self.state.lock().last_change,
        }
    }

    /// Encodes migrations. Those that are copying get the number of copied items and of all items. Also returns the
    /// rates of their destinations.
    pub(crate) async fn with_progress(
        &self,
        migrations: &[Migration],
    ) -> (Vec<v1::Migration>, Vec<v1::CopyRate>) {
        let is_copying = |migration: &Migration| migration.state == MigrationState::Copying;
        let loads = if migrations.iter().any(is_copying) { self.gather().await.loads } else { Vec::new() };
        let encode = |migration: &Migration| {
            let mut encoded = migration_of(migration);
            let mut copies = loads.iter().flat_map(|(_, load)| &load.copies);
            let destination = (encoded.shard, encoded.to, encoded.epoch);
            if is_copying(migration)
                && let Some(copy) = copies.find(|copy| (copy.shard, copy.group, copy.epoch) == destination)
            {
                let left = if is_staging(copy) { copy.left } else { 0 };
                encoded.copied = copy.keys + copy.sessions;
                encoded.total = encoded.copied + left;
            }
            encoded
        };
        let mut encoded: Vec<_> = migrations.iter().map(encode).collect();
        let rates = copy_rates(&encoded, &loads);
        let copies = || loads.iter().flat_map(|(_, load)| &load.copies);
        let has_restore_begun = copies().any(|copy| !is_staging(copy) || copy.keys > 0);
        // A move stages its copy with a later epoch.
        let unloaded = copies().filter(|copy| is_staging(copy) && copy.epoch == 1);
        let unloaded: BTreeSet<u32> = unloaded.map(|copy| copy.shard).collect();
        for encoded in encoded.iter_mut().filter(|encoded| unloaded.contains(&encoded.shard)) {
            encoded.reason = "moves once `kvctl backup restore` has loaded it".to_string();
            if !has_restore_begun {
                encoded.state = MigrationState::AwaitingBackup.word().to_string();
            }
        }
        for (migration, encoded) in migrations.iter().zip(&mut encoded) {
            let lacks_memory = |rate: &v1::CopyRate| rate.group == encoded.to && rate.limited_by == "memory";
            if is_copying(migration) && encoded.copied == 0 && rates.iter().any(lacks_memory) {
                encoded.reason =
                    format!("a node of group {} has no memory for it (limits.state)", encoded.to);
            }
        }
        (encoded, rates)
    }
}

/// The rates of the groups to which shards move, with the time that they still need.
fn copy_rates(migrations: &[v1::Migration], loads: &[(NodeId, v1::LoadResponse)]) -> Vec<v1::CopyRate> {
    let serving = loads.iter().flat_map(|(_, load)| &load.copies).filter(|copy| is_serving(copy));
    let items: BTreeMap<_, _> =
        serving.map(|copy| ((copy.group, copy.shard), copy.keys + copy.sessions)).collect();
    let mut left: BTreeMap<u32, u64> = BTreeMap::new();
    for migration in migrations {
        let at_source = items.get(&(migration.from, migration.shard)).copied().unwrap_or(0);
        *left.entry(migration.to).or_default() += at_source.saturating_sub(migration.copied);
    }
    let with_time = |(group, left): (u32, u64)| {
        let rate = loads.iter().flat_map(|(_, load)| &load.copy_rates).find(|rate| rate.group == group)?;
        let seconds_left = (rate.items_per_s > 0).then(|| left.div_ceil(rate.items_per_s));
        Some(v1::CopyRate { seconds_left, ..rate.clone() })
    };
    left.into_iter().filter_map(with_time).collect()
}

/// Encodes a change of the assignment.
pub(crate) fn change_of(change: &ShardChange) -> v1::ShardChange {
    let from = change.from.0;
    let to = change.to.0;
    v1::ShardChange { shard: u32::from(change.shard.0), from, to, source: from }
}

fn migration_of(migration: &Migration) -> v1::Migration {
    v1::Migration {
        shard: u32::from(migration.shard.0),
        from: migration.from.0,
        source: migration.from.0,
        to: migration.to.0,
        epoch: migration.epoch.0,
        state: migration.state.word().to_string(),
        reason: migration.reason.clone(),
        copied: 0,
        total: 0,
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the operations per second. If the counter has decreased, the node was restarted, and the `known`
/// rate is returned.
fn rate(before: &Counted, operations: u64, now: Instant, known: u64) -> u64 {
    let ms = u64::try_from((now - before.at).as_millis()).unwrap_or(u64::MAX);
    if ms < 100 || operations < before.operations {
        return known;
    }
    (operations - before.operations).saturating_mul(1000) / ms
}

#[cfg(test)]
mod tests {
    use kvstore::handoff::CopyPhase;

    use super::*;
    use crate::fake::FakeNode;

    /// The rate of shard 3, after its leader and two followers have answered these numbers of reads.
    fn rate_after(balancer: &Balancer, at_leader: u64, at_followers: [u64; 2]) -> u64 {
        let phase = CopyPhase::Serving.word().to_string();
        let copies = vec![v1::CopyLoad { shard: 3, phase, reads: at_leader, ..Default::default() }];
        let mut loads = vec![(NodeId(1), v1::LoadResponse { copies, ..Default::default() })];
        for (node, reads) in (2..).zip(at_followers) {
            // No group serves shard 4.
            let counted = [3, 4].map(|shard| v1::ShardCalls { shard, reads, writes: 0 });
            let follower_reads = counted.into_iter().filter(|calls| calls.reads > 0).collect();
            loads.push((NodeId(node), v1::LoadResponse { follower_reads, ..Default::default() }));
        }
        let found = balancer.loads(&Gathered { loads, silent: Vec::new() });
        assert_eq!(found.iter().map(|load| load.shard).collect::<Vec<_>>(), [ShardId(3)]);
        found[0].ops_per_s
    }

    #[tokio::test(start_paused = true)]
    async fn the_load_of_a_shard_includes_the_reads_at_its_followers() {
        let balancer = FakeNode::parts(&Arc::default(), |_| {}).balancer;
        assert_eq!(rate_after(&balancer, 5, [50, 0]), 0);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(rate_after(&balancer, 15, [150, 200]), 310);
        assert_eq!(rate_after(&balancer, 15, [150, 200]), 310, "no time has passed");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(rate_after(&balancer, 15, [1, 200]), 100, "a restarted node keeps its rate");
    }
}
