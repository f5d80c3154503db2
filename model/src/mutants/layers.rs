//! The layers of the test suite, the cheapest first, each with its size. A layer ends at the first violation.

use std::path::{Path, PathBuf};

use paxos::ids::Slot;
use scripted::golden::{self, Language};
use scripted::shard::random::{moves, transactions};
use scripted::{random, script, shard};
use testkit::plan::{Plan, Resources, Step, draw};
use testkit::run::retries::SCENARIOS;

use crate::catalog::{self, named};
use crate::check::{Options, Outcome, Verdict};
use crate::kind::Kind;
use crate::replicas::bounds::Bounds;
use crate::{claims, handoff, txn};

/// A violation that a layer found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The violated property, or what else is wrong.
    pub what: String,
    /// The amount of the layer that had run by then, in its units.
    pub after: u64,
}

/// Called before each part of a layer, with its name and how much of the layer ran before it.
pub type At<'a> = &'a mut dyn FnMut(&str, u64);

/// A layer of the test suite.
#[derive(Clone, Copy, Debug)]
pub struct Layer {
    /// The name on the command line.
    pub name: &'static str,
    /// The unit of its size.
    pub unit: &'static str,
    /// Describes the layer in one line.
    pub about: &'static str,
    /// Runs the layer. Returns its size.
    pub run: fn(At<'_>) -> Result<u64, Found>,
}

const FAULT_TEST_SEEDS: u64 = 300;
// The searches of CI run the next four ranges without a bug. Keep them within the ranges in `.ci`.
const MOVE_SEEDS: u64 = 100;
const TRANSACTION_SEEDS: u64 = 100;
const SCHEDULE_SEEDS: u64 = 500;
const CLUSTER_SEEDS: u64 = 200;
/// Number of plans in the layers that select plans with rare features.
const FEATURE_SEEDS: usize = 10;
/// Maximum number of such plans with a bug. Some bugs show in only one plan of five, so ten plans would need luck.
const FEATURE_SEEDS_MAX: usize = 40;

/// All layers, in the order in which they are run.
pub const LAYERS: &[Layer] = &[
    Layer {
        name: "scripts",
        unit: "scripts",
        about: "the golden scripts of consensus and of shards, as far as they check properties",
        run: scripts,
    },
    Layer { name: "watch", unit: "states", about: "a small model of a watch, exhausted", run: watches },
    Layer { name: "mirror", unit: "states", about: "small models of a mirror, exhausted", run: mirrors },
    Layer { name: "quota", unit: "states", about: "small models of quotas, exhausted", run: quotas },
    Layer { name: "bundles", unit: "states", about: "small models of bundles, exhausted", run: bundles },
    Layer { name: "ranges", unit: "states", about: "small models of ranges, exhausted", run: ranges },
    Layer { name: "deep", unit: "states", about: "excerpts of the deep models, exhausted", run: deep },
    Layer {
        name: "log",
        unit: "seeds",
        about: "lives of a log of two groups that crash on the simulated disk, and a bit that flips",
        run: |at| seeds(FAULT_TEST_SEEDS, at, runtime::fault_tests::log),
    },
    Layer {
        name: "recovery",
        unit: "seeds",
        about: "a node crashes often, with lost votes, snapshots, copied votes and dropped replicas",
        run: |at| seeds(FAULT_TEST_SEEDS, at, runtime::fault_tests::recovery),
    },
    Layer {
        name: "wiped",
        unit: "seeds",
        about: "one of three nodes loses its disk and is started anew",
        run: |at| seeds(FAULT_TEST_SEEDS, at, runtime::fault_tests::wiped),
    },
    Layer {
        name: "lives",
        unit: "seeds",
        about: "a group is dropped and made again, and one node learns of it late",
        run: |at| seeds(FAULT_TEST_SEEDS, at, runtime::fault_tests::lives),
    },
    Layer { name: "commit", unit: "states", about: "small models of transactions, exhausted", run: commits },
    Layer { name: "handoff", unit: "states", about: "small models of a move, exhausted", run: handoffs },
    Layer {
        name: "group",
        unit: "states",
        about: "small models of one group, exhausted: phase 1 and 2, learning, a crash",
        run: group,
    },
    Layer {
        name: "time",
        unit: "states",
        about: "small models of keys that expire and of locks, exhausted",
        run: time,
    },
    Layer {
        name: "moves",
        unit: "seeds",
        about: "random scripts of shards that move",
        run: |at| seeds(MOVE_SEEDS, at, moves::run),
    },
    Layer {
        name: "transactions",
        unit: "seeds",
        about: "random scripts of transactions over shards that move",
        run: |at| seeds(TRANSACTION_SEEDS, at, |seed| transactions::run(seed).map(drop)),
    },
    Layer {
        name: "schedules",
        unit: "seeds",
        about: "random schedules of one group: crashes, cuts, loss, clocks, reads, changes of members",
        run: |at| {
            seeds(SCHEDULE_SEEDS, at, |seed| random::run(seed).map(drop).map_err(|broken| broken.to_string()))
        },
    },
    Layer {
        name: "clusters",
        unit: "seeds",
        about: "whole clusters in virtual time: the shipped nodes and clients, on machines, disks and links that fail",
        run: |at| simulate(light_plans().filter(|plan| !plan.changes_members()), at),
    },
    Layer {
        name: "members",
        unit: "seeds",
        about: "simulated clusters in which the members of groups change",
        run: |at| simulate(light_plans().filter(Plan::changes_members), at),
    },
    Layer {
        name: "features",
        unit: "seeds",
        about: "simulated clusters with a mirror that fails over, tenants, keys that expire, and a restore",
        run: features,
    },
    Layer { name: "full", unit: "seeds", about: "simulated clusters that reach limits.state", run: full },
    Layer {
        name: "waste",
        unit: "scripts",
        about: "simulated clusters with large values, slow links and small limits",
        run: |at| simulate_scripts(at, |plan| plan.load.is_some()),
    },
    Layer {
        name: "healing",
        unit: "scripts",
        about: "simulated clusters with slow checkpoints, new addresses, lasting faults and lost nodes",
        run: |at| simulate_scripts(at, Plan::needs_healing),
    },
    Layer {
        name: "retries",
        unit: "scenarios",
        about: "simulated clusters in which gRPC callers retry writes around quiet hours and outages",
        run: retries,
    },
    Layer {
        name: "traces",
        unit: "scripts",
        about: "the golden scripts again: every line is as recorded",
        run: traces,
    },
];

impl Layer {
    /// Finds a layer by its name.
    pub fn named(name: &str) -> Option<&'static Layer> {
        LAYERS.iter().find(|layer| layer.name == name)
    }
}

fn seeds(count: u64, at: At<'_>, run: impl Fn(u64) -> Result<(), String>) -> Result<u64, Found> {
    for seed in 0..count {
        at(&format!("seed {seed}"), seed);
        run(seed).map_err(|what| Found { what: first_line(&what), after: seed + 1 })?;
    }
    Ok(count)
}

/// The light plans among the first seeds.
fn light_plans() -> impl Iterator<Item = Plan> {
    (0..CLUSTER_SEEDS).map(draw).filter(Plan::is_light)
}

fn feature_seeds() -> usize {
    if paxos::mutants::present().is_some() { FEATURE_SEEDS_MAX } else { FEATURE_SEEDS }
}

/// Runs the first seeds that combine the features of the layer. Odd seeds have a failover.
fn features(at: At<'_>) -> Result<u64, Found> {
    let has_all = |plan: &Plan| {
        plan.is_mirrored
            && plan.keys_max.is_some()
            && plan.has_step(|step| matches!(step, Step::Lend(..)))
            && plan.has_step(|step| *step == Step::Backup)
    };
    let is_cheap = |plan: &Plan| plan.resources == Resources::default() && !plan.has_large_transactions;
    simulate((1..).step_by(2).map(draw).filter(has_all).filter(is_cheap).take(feature_seeds()), at)
}

/// Runs the first seeds in which several groups fill their nodes.
fn full(at: At<'_>) -> Result<u64, Found> {
    let fills_groups =
        |plan: &Plan| plan.resources.state_limit().is_some() && plan.shape.groups > 1 && plan.shares_nodes();
    simulate((0..).map(draw).filter(fills_groups).take(feature_seeds()), at)
}

/// Runs some of the scripts of simulated clusters.
fn simulate_scripts(at: At<'_>, is_wanted: fn(&Plan) -> bool) -> Result<u64, Found> {
    let read = || -> anyhow::Result<Vec<Plan>> {
        golden::scripts(&folder("sim"))?
            .iter()
            .map(|path| Ok(std::fs::read_to_string(path)?.parse()?))
            .collect()
    };
    let mut plans = read().map_err(|error| Found { what: format!("scripts of sim: {error}"), after: 0 })?;
    plans.retain(is_wanted);
    simulate(plans, at)
}

fn retries(at: At<'_>) -> Result<u64, Found> {
    for (before, scenario) in (0..).zip(SCENARIOS) {
        at(scenario.name, before);
        scenario.run().map_err(|what| Found { what: first_line(&what), after: before + 1 })?;
    }
    Ok(SCENARIOS.len() as u64)
}

fn simulate(plans: impl IntoIterator<Item = Plan>, at: At<'_>) -> Result<u64, Found> {
    let options = testkit::run::Options { canary: false, trace: testkit::observer::Trace::Off };
    let mut count = 0;
    for plan in plans {
        at(&format!("seed {}", plan.seed), count);
        count += 1;
        if let Some(violation) = testkit::run::run(&plan, &options).violation {
            return Err(Found { what: first_line(&violation.to_string()), after: count });
        }
    }
    Ok(count)
}

/// The violation without the run that led to it.
fn first_line(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    line.trim_end_matches(", after").to_string()
}

// ------------------------------------------------------------------------------------------------ scripts

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden").join(name)
}

/// Runs every script. `compare` gets the recorded output and the present one, and returns the error.
fn each_script(at: At<'_>, compare: impl Fn(&str, &str) -> Option<String>) -> Result<u64, Found> {
    let first = each_of::<script::Script>("consensus", 0, at, &compare)?;
    each_of::<shard::script::Script>("shard", first, at, &compare)
}

fn each_of<L: Language>(
    of: &str,
    mut before: u64,
    at: At<'_>,
    compare: &impl Fn(&str, &str) -> Option<String>,
) -> Result<u64, Found> {
    let unread = |error: std::io::Error| Found { what: format!("scripts of {of}: {error}"), after: 0 };
    for path in golden::scripts(&folder(of)).map_err(unread)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        at(&name, before);
        before += 1;
        let recorded = std::fs::read_to_string(&path).map_err(unread)?;
        if let Some(wrong) = compare(&recorded, &golden::replay::<L>(&recorded)) {
            return Err(Found { what: format!("{name}: {wrong}"), after: before });
        }
    }
    Ok(before)
}

fn scripts(at: At<'_>) -> Result<u64, Found> {
    each_script(at, |_, fresh| {
        Some(fresh.lines().find_map(|line| line.strip_prefix("violated "))?.to_string())
    })
}

fn traces(at: At<'_>) -> Result<u64, Found> {
    each_script(at, |recorded, fresh| {
        golden::difference(recorded, fresh).map(|_| difference(recorded, fresh))
    })
}

/// Describes the first line that differs from the recorded one.
fn difference(recorded: &str, fresh: &str) -> String {
    let mut lines = recorded.lines().zip(fresh.lines());
    let first = lines.find(|(recorded, fresh)| recorded != fresh);
    match first {
        Some((recorded, fresh)) => format!("`{}` instead of `{}`", fresh.trim(), recorded.trim()),
        None => "another length".to_string(),
    }
}

// ------------------------------------------------------------------------------------------------ models

/// The bounds of a model of the catalog, made smaller.
fn small(name: &str, change: impl FnOnce(&mut Bounds)) -> Bounds {
    let mut bounds = named(name).and_then(|model| model.kind.replicas()).unwrap_or_else(catalog::consensus);
    change(&mut bounds);
    bounds
}

fn group(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    let learning = |bounds: &mut Bounds| (bounds.campaigns, bounds.last_slot) = ([1, 0, 0], Slot(1));
    search("learning", Kind::Replicas(small("learning", learning)), &mut states, at)?;
    search(
        "consensus",
        Kind::Replicas(small("consensus", |bounds| bounds.last_slot = Slot(1))),
        &mut states,
        at,
    )?;
    search(
        "recovery-ballot",
        Kind::Replicas(small("recovery-ballot", |bounds| bounds.crashes = 1)),
        &mut states,
        at,
    )?;
    let recovery = |bounds: &mut Bounds| (bounds.crashes, bounds.proposals) = (1, [1, 0, 0]);
    search("recovery", Kind::Replicas(small("recovery", recovery)), &mut states, at)?;
    Ok(states)
}

fn handoffs(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    let aging = handoff::bounds::Bounds {
        ages: true,
        ops: catalog::handoff().ops[..1].to_vec(),
        ..catalog::handoff()
    };
    search("handoff", Kind::Handoff(catalog::handoff_of_two()), &mut states, at)?;
    search("handoff-age", Kind::Handoff(aging), &mut states, at)?;
    Ok(states)
}

fn commits(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    let two = txn::bounds::Bounds { tries: [1; 3], ..catalog::two_phase_commit() };
    let one = txn::bounds::Bounds { expires: 1, ops: two.ops[..1].to_vec(), ..catalog::two_phase_commit() };
    let moving = txn::bounds::Bounds {
        tries: [1; 3],
        expires: 1,
        late: 1,
        cancels: false,
        ..catalog::move_during_commit()
    };
    search("move-during-commit", Kind::Commit(moving), &mut states, at)?;
    search("two-phase-commit of one", Kind::Commit(one), &mut states, at)?;
    search("two-phase-commit", Kind::Commit(two), &mut states, at)?;
    Ok(states)
}

fn time(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    let claims = claims::bounds::Bounds { requests: [2, 1], pauses: false, ..catalog::claims() };
    search("expiry", Kind::Expiry(catalog::expiry()), &mut states, at)?;
    search("claims", Kind::Claims(claims), &mut states, at)?;
    Ok(states)
}

fn mirrors(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    for (name, bounds) in catalog::mirrors::small() {
        search(name, Kind::Mirror(bounds), &mut states, at)?;
    }
    Ok(states)
}

fn quotas(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    for (name, bounds) in catalog::quotas::small() {
        search(name, Kind::Quota(bounds), &mut states, at)?;
    }
    Ok(states)
}

fn bundles(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    for model in catalog::bundles::small() {
        search(model.name, model.kind, &mut states, at)?;
    }
    Ok(states)
}

fn ranges(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    for model in catalog::ranges::small() {
        search(model.name, model.kind, &mut states, at)?;
    }
    Ok(states)
}

fn deep(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    let mut excerpts = catalog::deep::excerpts();
    // The excerpt that was made for the bug runs first.
    excerpts.sort_by_key(|(mutant, _)| !paxos::mutants::is_on(*mutant));
    for (_, model) in excerpts {
        at(model.name, states);
        let mut outcome = model.kind.check(Options::new(1));
        // An excerpt doesn't reach every situation of its model.
        outcome.verdicts.retain(|(_, verdict)| *verdict != Verdict::NotSeen);
        judge(model.name, &outcome, &mut states)?;
    }
    Ok(states)
}

fn watches(at: At<'_>) -> Result<u64, Found> {
    let mut states = 0;
    search("watch", Kind::Watch(catalog::watch_of_three()), &mut states, at)?;
    Ok(states)
}

/// Searches all states of a model. On one thread, the result is always the same.
fn search(name: &str, kind: Kind, states: &mut u64, at: At<'_>) -> Result<(), Found> {
    at(name, *states);
    judge(name, &kind.check(Options::new(1)), states)
}

/// Adds the states of a search to `states`, and returns its violation.
fn judge(name: &str, outcome: &Outcome, states: &mut u64) -> Result<(), Found> {
    *states += outcome.states as u64;
    let found = |what: &str| Found { what: format!("{name}: {what}"), after: *states };
    match outcome.failed() {
        Some(property) => Err(found(&last_fault(outcome, property))),
        None if !outcome.exhausted => Err(found("its states don't come to an end")),
        None => Ok(()),
    }
}

/// The last fault in the counterexample, or else the violated property.
fn last_fault(outcome: &Outcome, property: &str) -> String {
    let last = outcome.counterexample.as_ref().and_then(|lines| lines.last());
    let assertion = last.and_then(|line| line.split_once("!! ")).map(|(_, message)| message);
    assertion.unwrap_or(property).to_string()
}
