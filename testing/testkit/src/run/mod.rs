//! Runs a plan with the shipped nodes and clients in a simulated world, and checks all properties. The run
//! has one thread and a simulated clock, and its seed decides everything that is random.

mod addresses;
mod attempts;
mod batches;
mod bursts;
mod caches;
mod callers;
mod clients;
mod cluster;
mod ending;
mod faults;
mod filling;
mod holders;
mod large;
mod load;
mod mirror;
mod night;
mod panics;
mod probes;
mod ranges;
mod reach;
mod registration;
mod repair;
pub mod retries;
mod snapshots;
mod tenants;
mod upgrade;
mod waiters;
mod watchers;

use std::sync::Arc;
use std::time::Duration;

use kvstore::genesis::Genesis;
use kvstore::limits::Limits;
use kvstore::routing;
use paxos::invariants::Violation;
use paxos::mutants;
use simulated::{World, WorldOptions};
use testcluster::Supervisor;

pub use panics::note as note_panics;

use crate::checkers::{Canary, Checkers, LogTimeRules, P16, P18, P19};
use crate::features::Pairs;
use crate::figures::Figures;
use crate::observation::Observation;
use crate::observer::{RunObserver, Trace};
use crate::plan::{Plan, STATE_LIMIT, Speeds};
use clients::Clients;
use cluster::Cluster;
use faults::Faults;
use snapshots::Backup;

/// Maximum number of groups in a drawn plan, including those that join.
const GROUPS_MAX: u64 = 5;

/// Returns the command that repeats a run and prints its trace.
pub fn replay(which: &str) -> String {
    let bug = mutants::present().map(|mutant| format!(" --mutant {mutant}")).unwrap_or_default();
    format!("cargo x replay sim {which}{bug}")
}

/// Options of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Adds a property that never holds.
    pub canary: bool,
    /// The destination of the trace.
    pub trace: Trace,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The first violation.
    pub violation: Option<Violation>,
    /// Statistics of the run.
    pub figures: Figures,
    /// Hash of all events of the replicas, in order. It is the same for each run of the same plan.
    pub hash: u64,
    /// The kept lines of the trace.
    pub trace: Vec<String>,
}

/// Runs a plan to its end, or to the first violation.
///
/// # Panics
/// If no tokio runtime can be created.
pub fn run(plan: &Plan, options: &Options) -> Report {
    let (mut report, backup) = run_cluster(plan, options, None);
    if backup.is_some() && report.violation.is_none() {
        let mut plan = plan.clone();
        plan.clients.clear();
        plan.remove_extensions();
        plan.has_large_transactions = false;
        plan.has_ranges = false;
        plan.has_caches = false;
        plan.is_mirrored = false;
        plan.load = None;
        // The first cluster may have been slightly above its limit.
        plan.resources.settings.remove(STATE_LIMIT);
        // The backup has the sessions of the first cluster's clients.
        plan.seed = !plan.seed;
        plan.shape.groups = plan.shape.shards.min(plan.shape.groups + 1);
        let (second, _) = run_cluster(&plan, options, backup);
        report.figures.add(&Figures { runs: 0, ..second.figures });
        report.trace.extend(second.trace);
        report.violation = second.violation;
        report.hash ^= second.hash;
    }
    report.figures.pairs = Pairs::of_run(|feature| report.figures.has(feature));
    report
}

/// Runs one cluster, which restores a backup if there is one. Also returns the last backup of its clients.
fn run_cluster(plan: &Plan, options: &Options, restored: Option<Backup>) -> (Report, Option<Backup>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without sockets needs nothing");
    let (observer, panicked) = panics::during(plan.seed, || {
        runtime.block_on(async {
            if plan.is_mirrored {
                return with_mirror(plan, options).await;
            }
            let observer =
                Arc::new(RunObserver::new(checkers(plan, options, restored.is_some()), options.trace));
            let backup = through(plan, &observer, restored).await;
            (observer, backup)
        })
    });
    let Some((observer, backup)) = observer else {
        let violation = panicked.into_iter().next();
        return (Report { violation, figures: Figures::default(), hash: 0, trace: Vec::new() }, None);
    };
    // A failed assertion comes first, because other violations may follow from it.
    let violation = panicked.into_iter().next().or_else(|| observer.violation());
    let (mut figures, hash, trace) = observer.finish();
    figures.runs = 1;
    figures.violations = u64::from(violation.is_some());
    (Report { violation, figures, hash, trace }, backup)
}

/// Runs two clusters. Returns the observer of the source, which also gets the violation and the figures of the target.
async fn with_mirror(plan: &Plan, options: &Options) -> (Arc<RunObserver>, Option<Backup>) {
    let [of_source, mut of_target] =
        [plan, &mirror::target_plan(plan)].map(|plan| checkers(plan, options, false));
    of_target.pair_with(&of_source);
    let source = Arc::new(RunObserver::new(of_source, options.trace));
    let target = Arc::new(RunObserver::new(of_target, options.trace).named("target: "));
    let result = Box::pin(mirror::through(plan, [source.clone(), target.clone()])).await;
    source.adopt_violation(&target);
    let backup = result.unwrap_or_else(|detail| {
        source.violated(Violation { property: "P15", detail });
        None
    });
    let of_target = target.finish().0;
    source.count(|figures| figures.add(&of_target));
    (source, backup)
}

fn checkers(plan: &Plan, options: &Options, awaits_backup: bool) -> Checkers {
    let groups: Vec<_> = routing::groups(plan.shape.groups).collect();
    let genesis = Genesis::spread(Limits::default(), plan.shape.shards, &groups);
    let genesis = genesis.expect("a plan has at least one shard a group");
    let mut checkers = Checkers::new(if awaits_backup { genesis.awaiting_backup() } else { genesis });
    checkers.log_time = (!plan.is_mirrored && !plan.calls.is_empty()).then(LogTimeRules::default);
    if plan.keys_max.is_some() {
        checkers.push(Box::new(P16::new(if plan.is_mirrored || awaits_backup { GROUPS_MAX } else { 0 })));
    }
    if plan.load.is_some() {
        checkers.push(Box::new(P18::new(plan.resources.clone())));
    }
    if let Some(limit) = plan.resources.state_limit() {
        checkers.push(Box::new(P19::new(limit, !plan.changes_members() && !plan.is_mirrored)));
    }
    if options.canary {
        checkers.push(Box::new(Canary));
    }
    checkers
}

async fn through(plan: &Plan, observer: &Arc<RunObserver>, restored: Option<Backup>) -> Option<Backup> {
    let world = world(plan, observer).await;
    let mut configs = cluster::configs(plan);
    let mut backup = None;
    for config in &mut configs {
        config.awaits_backup = restored.is_some();
    }
    let mut supervisor = Supervisor::simulated(world.clone(), configs.clone(), faults::REVIVES_AFTER);
    if let Some(cluster) = Cluster::new(plan, &world, &configs, observer.clone()).ready().await {
        let mut clients = Clients::begin(plan, &cluster).await;
        if let Some(restored) = restored {
            clients.restore(restored, cluster.clone());
        }
        let snapshots = clients.snapshots.clone();
        let watchers = clients.watchers.clone();
        let healed_us = Faults::new(plan, &world, &cluster, &mut supervisor).run().await;
        *cluster.healed_us.lock() = Some(healed_us);
        if observer.violation().is_none() {
            clients.finish(ending::WORK).await;
        }
        if observer.violation().is_none() {
            clients::check_calm_guarantees(plan, &cluster, &cluster).await;
        }
        if observer.violation().is_none() {
            let ending = ending::reach(&cluster, clients, healed_us).await;
            observer.observe(&Observation::Ended(&ending));
            ending::count(&ending, observer);
            backup = snapshots.last_backup();
            watchers.stop_all();
            if let Some(load) = plan.load.filter(|_| observer.violation().is_none()) {
                load::run(load, &world, &cluster, &mut supervisor).await;
            }
            if plan.ends_with_night {
                night::pass(&world, &cluster).await;
            }
        }
    }
    observer.count(|figures| {
        figures.simulated_ms = u64::try_from(world.elapsed().as_millis()).unwrap_or(u64::MAX)
    });
    world.end();
    backup
}

async fn world(plan: &Plan, observer: &Arc<RunObserver>) -> World {
    let (min, max) = plan.network.delay_us;
    let delay = (Duration::from_micros(min), Duration::from_micros(max));
    let options = WorldOptions { delay, observer: Some(observer.clone()), ..WorldOptions::new(plan.seed) };
    let world = match World::new(options).await {
        Ok(world) => world,
        Err(not_here) => unreachable!("the runtime was made for it: {not_here}"),
    };
    if let Some(Speeds { links, node_3, disks }) = plan.resources.speeds {
        let nodes = 1..=plan.shape.nodes + plan.shape.spares;
        for from in nodes.clone() {
            world.machine(from).set_disk_speed(Some(disks));
            for to in nodes.clone().filter(|to| *to != from) {
                world.set_bandwidth(from, to, Some(if from == 3 || to == 3 { node_3 } else { links }));
            }
        }
    }
    world
}
