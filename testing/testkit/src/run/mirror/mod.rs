//! Runs a plan with a second cluster and the shipped `kvmirror` (P15). The target has its own shape, faults
//! and world.
//!
//! First the clients of the plan work, while processes take rounds, switch over, and are killed. Their history must be
//! that of one cluster. In every second run, the faults then begin again, and [`failover`] follows.

mod failover;
mod operator;

use std::sync::Arc;
use std::time::Duration;

use client::{Access, Channel, Dial, Dialer, Timeouts};
use kvmirror::Environment as _;
use kvserver::config::Config;
use kvstore::mirror::Side;
use simulated::{Outside, World};
use testcluster::Supervisor;
use tokio::time::{Instant, sleep};
use tonic::codegen::{BoxFuture, StdError};

use super::clients::{self, Clients};
use super::cluster::{self, Cluster};
use super::faults::{Faults, REVIVES_AFTER};
use super::snapshots::Backup;
use super::{ending, tenants, world};
use crate::observation::{Ending, Observation};
use crate::observer::RunObserver;
use crate::plan::{Action, Plan, draw_target};
use operator::Operator;

/// The beginnings of the addresses in the source and in the target.
const NETWORKS: [&str; 2] = ["10.0.0.", "10.0.1."];
/// Timeout of the calls with which a run is checked.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// Time in which a cluster grants the free room of its tenants.
const GRANT_TIME: Duration = Duration::from_millis(1200);
/// Minimum size of a piece. The commands of a mirror are much longer than most requests of the clients.
const PIECE_BYTES_MIN: usize = 960;

/// One of the clusters.
struct Site {
    plan: Plan,
    world: World,
    configs: Vec<Config>,
    supervisor: Supervisor,
    observer: Arc<RunObserver>,
}

/// Connects clients to both worlds.
struct Internet([Outside; 2]);

impl Dial for Internet {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        self.0[usize::from(address.starts_with(NETWORKS[1]))].dial(address, timeouts)
    }
}

/// The plan of the target. Its clocks don't jump, since the steps of the clients may not tolerate that.
pub(super) fn target_plan(source: &Plan) -> Plan {
    let mut plan = Plan {
        is_mirrored: true,
        is_held: source.is_held,
        keys_max: source.keys_max,
        rate: source.rate,
        resources: source.resources.clone(),
        ..source.target.as_deref().cloned().unwrap_or_else(|| draw_target(source.seed))
    };
    if source.resources.speeds.is_some() {
        plan.log = source.log;
        plan.network.delay_us = source.network.delay_us;
    }
    plan.shape.shards = source.shape.shards;
    plan.shape.groups = plan.shape.groups.min(source.shape.shards);
    plan.events.retain(|event| !matches!(event.action, Action::Jump(..)));
    plan
}

/// Runs the plan. Returns the last backup of its clients, or a violation of P15.
pub(super) async fn through(plan: &Plan, observers: [Arc<RunObserver>; 2]) -> Result<Option<Backup>, String> {
    let [source, target] = observers.clone();
    let mut sites = [
        Site::start(Side::Source, plan.clone(), source).await,
        Site::start(Side::Target, target_plan(plan), target).await,
    ];
    let result = check(&mut sites).await;
    observers[0].count(|figures| figures.simulated_ms = sites[0].world.elapsed().as_millis() as u64);
    for site in &sites {
        site.world.end();
    }
    result
}

async fn check(sites: &mut [Site; 2]) -> Result<Option<Backup>, String> {
    for site in sites.iter() {
        site.cluster().ready().await.ok_or("a cluster doesn't start")?;
    }
    let operator = Operator::new(sites);
    operator.pair().await?;
    let (primary, mut backup) = switch_under_load(sites, &operator).await?;
    if sites[0].plan.seed % 2 == 1 && sites.iter().all(|site| site.observer.violation().is_none()) {
        for site in sites.iter_mut() {
            site.plan.events.retain(|event| {
                !matches!(event.action, Action::Members(..) | Action::Replace { .. } | Action::Restore(_))
            });
        }
        let version = failover::check(sites, &operator, primary).await?;
        if let Some(backup) = &mut backup {
            backup.used_version = version;
            backup.restored_s = operator.now_ms() / 1_000;
        }
    }
    Ok(backup)
}

/// Returns the last primary, and the last backup.
async fn switch_under_load(
    sites: &mut [Site; 2],
    operator: &Operator,
) -> Result<(Side, Option<Backup>), String> {
    let plan = sites[0].plan.clone();
    let pair = Arc::new(both(sites));
    let mut clients = Clients::begin(&plan, &pair).await;
    let clusters = tokio::select! {
        biased;
        clusters = suffer_faults(sites) => clusters,
        error = operator.switch_and_kill() => return Err(error),
    };
    let primary = operator.settle().await?;
    let healed_us = pair.now_us();
    let (switched, ()) = tokio::join!(operator.switch_over(primary.other()), clients.finish(ending::WORK));
    switched?;
    let mut primary = primary.other();
    clients::check_calm_guarantees(&plan, &pair, &clusters[primary as usize]).await;
    if let Some(keys_max) = plan.keys_max {
        primary = primary.other();
        switch_with_full_tenant(&pair, operator, primary, keys_max).await?;
    }
    // This round also ends the transactions of the secondary, which would hold up its moves.
    operator.verify().await?;
    let contents = ending::contents(&pair, &clients).await;
    for (side, cluster) in Side::BOTH.into_iter().zip(&clusters) {
        let mut ending = ending::reach(cluster, Clients::none(), 0).await;
        if side == Side::Source {
            let history = clients.recorder.history();
            let snapshots = clients.snapshots.reads();
            let calls = clients.calls.taken();
            ending = Ending { history, snapshots, calls, contents: contents.clone(), healed_us, ..ending };
        }
        cluster.observer.observe(&Observation::Ended(&ending));
        ending::count(&ending, &cluster.observer);
    }
    clients.watchers.stop_all();
    Ok((primary, clients.snapshots.last_backup()))
}

/// Fills a tenant after the last round, so that the secondary still has allowances for all its room. Then switches over
/// while clients try to add more.
async fn switch_with_full_tenant(
    pair: &Cluster,
    operator: &Operator,
    to: Side,
    keys_max: u64,
) -> Result<(), String> {
    let failed = |error: client::Error| format!("a tenant's call fails without a fault: {error}");
    let client = pair.client_within(CHECK_TIMEOUT).await.map_err(failed)?;
    tenants::empty(&client).await.map_err(failed)?;
    operator.verify().await?;
    sleep(GRANT_TIME).await;
    tenants::fill(pair, &client, keys_max).await.map_err(failed)?;
    let switch = async {
        operator.switch_over(to).await?;
        sleep(GRANT_TIME / 4).await;
        Ok(())
    };
    tokio::select! {
        biased;
        switched = switch => switched,
        () = tenants::keep_pushing(&client, keys_max) => Err("a writer has stopped".to_owned()),
    }
}

/// Carries out the events of both plans.
async fn suffer_faults([source, target]: &mut [Site; 2]) -> [Arc<Cluster>; 2] {
    let suffer = async |site: &mut Site| {
        let cluster = Arc::new(site.cluster());
        Faults::new(&site.plan, &site.world, &cluster, &mut site.supervisor).run().await;
        cluster.ordered().await;
        cluster
    };
    tokio::join!(suffer(source), suffer(target)).into()
}

/// The pair, for clients that list the endpoints of both clusters.
fn both(sites: &[Site; 2]) -> Cluster {
    let [mut pair, target] = sites.each_ref().map(Site::cluster);
    let dialer = Dialer(Arc::new(Internet(sites.each_ref().map(|site| site.world.outside()))));
    pair.access = Access { dialer: Some(dialer), ..Access::default() };
    pair.endpoints.extend(target.endpoints);
    // A switchover that a kill has interrupted may outlast the faults.
    pair.calm_us = pair.calm_us.max(target.calm_us) + CHECK_TIMEOUT.as_micros() as u64;
    pair
}

impl Site {
    async fn start(side: Side, plan: Plan, observer: Arc<RunObserver>) -> Site {
        let mut configs = cluster::configs(&plan);
        for Config { listen, nodes, .. } in &mut configs {
            let addresses = nodes.iter_mut().flat_map(|node| [&mut node.client, &mut node.peer]);
            for address in addresses.chain([&mut listen.client, &mut listen.peer]) {
                *address = address.replace(NETWORKS[0], NETWORKS[side as usize]);
            }
        }
        for config in &mut configs {
            config.bounds.piece_bytes = config.bounds.piece_bytes.max(PIECE_BYTES_MIN);
        }
        let world = world(&plan, &observer).await;
        let supervisor = Supervisor::simulated(world.clone(), configs.clone(), REVIVES_AFTER);
        Site { plan, world, configs, supervisor, observer }
    }

    /// The cluster, with a clock that begins now.
    fn cluster(&self) -> Cluster {
        Cluster::new(&self.plan, &self.world, &self.configs, self.observer.clone())
    }
}

/// The wall-clock time of a run that began at this instant, in ms.
fn wall_ms(began: Instant) -> u64 {
    1_800_000_000_000 + began.elapsed().as_millis() as u64
}
