//! Runs the scripts in `tests/golden/sim` and the plans in `tests/fixtures/plans`, and checks that a plan
//! determines its run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use kvserver::config::Config;
use testkit::features::Feature;
use testkit::observer::Trace;
use testkit::plan::{Plan, Step, draw};
use testkit::run::{Options, Report, replay, run};

/// Number of trace lines printed for a failed run.
const LAST_LINES: usize = 60;
/// Maximum real time for a run. Without optimization, a long one takes some seconds.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

fn below_tests(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests").join(path)
}

/// Runs a plan on a thread of its own, so that a busy loop fails the test instead of blocking it.
fn run_traced(plan: &Plan, trace: Trace) -> Report {
    let (sender, report) = mpsc::channel();
    let copy = plan.clone();
    thread::spawn(move || {
        let _gone = sender.send(run(&copy, &Options { canary: false, trace }));
    });
    report
        .recv_timeout(RUN_TIMEOUT)
        .unwrap_or_else(|error| panic!("seed {} has no result: {error}", plan.seed))
}

fn run_with_timeout(plan: &Plan) -> Report {
    run_traced(plan, Trace::Off)
}

#[track_caller]
fn assert_right(which: &str, plan: &Plan) -> Report {
    let report = run_with_timeout(plan);
    if let Some(violation) = &report.violation {
        // A trace is costly, so only a failed run is repeated with one.
        let trace = run_traced(plan, Trace::Keep(LAST_LINES)).trace;
        panic!("{violation}\n{}\nreplay: {}", trace.join("\n"), replay(which));
    }
    report
}

/// Reads the plans in a folder below `tests`, by their paths.
fn plans(folder: &str) -> BTreeMap<String, Plan> {
    let entries = fs::read_dir(below_tests(folder)).expect("the folder can be read");
    let read = |entry: fs::DirEntry| {
        let path = format!("tests/{folder}/{}", entry.file_name().display());
        let text = fs::read_to_string(entry.path()).expect("a plan can be read");
        assert!(text.starts_with("# "), "{path} doesn't begin with what it shows");
        let plan = text.parse().unwrap_or_else(|error| panic!("{path}: {error}"));
        (path, plan)
    };
    entries.flatten().map(read).collect()
}

/// Generates plans of one kind, from seeds that CI's run of `sim` doesn't reach.
fn drawn(is_wanted: impl Fn(&Plan) -> bool) -> impl Iterator<Item = Plan> {
    (1_000..).map(draw).filter(is_wanted)
}

fn light_plan() -> Plan {
    drawn(|plan| plan.is_light() && plan.events.len() > 5).next().expect("the seeds don't end")
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn the_scripts_run_without_a_violation() {
    for (name, plan) in plans("golden/sim") {
        let report = assert_right(&name, &plan);
        assert!(report.figures.operations > 0, "{name} shows nothing");
        assert!(report.figures.unknown < report.figures.operations, "{name} shows nothing");
        assert_eq!(report.figures.noticed, report.figures.copies, "{name}: an older copy isn't noticed");
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn the_plans_that_once_failed_run_without_a_violation() {
    for (path, plan) in plans("fixtures/plans") {
        assert_right(&path, &plan);
    }
}

#[test]
fn scans_read_short_and_long_pages() {
    let path = "tests/golden/sim/22_short_and_long_pages_of_scans.sim";
    let figures = assert_right(path, &plans("golden/sim")[path]).figures;
    assert_eq!(figures.scans, 4);
    assert_eq!(figures.long_scans, 2);
}

#[test]
fn an_operator_removes_a_lost_group() {
    let path = "tests/golden/sim/24_a_group_is_lost_while_it_leaves.sim";
    let figures = assert_right(path, &plans("golden/sim")[path]).figures;
    assert_eq!(figures.lost_groups, 1);
    assert_eq!(figures.repairs, 1);
}

#[test]
fn probes_are_checked_during_a_lasting_fault_and_repeat_exactly() {
    let path = "tests/golden/sim/26_the_link_between_two_leaders_is_silent.sim";
    let plan = &plans("golden/sim")[path];
    let report = assert_right(path, plan);
    assert!(report.figures.probes > 20, "{}", report.figures.probes);
    assert_eq!(run_with_timeout(plan).hash, report.hash);
}

#[test]
fn the_stored_plans_can_be_read() {
    assert!(!plans("golden/sim").is_empty());
    assert!(!plans("fixtures/plans").is_empty());
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn a_plan_decides_its_run() {
    let first = run_traced(&light_plan(), Trace::Keep(LAST_LINES));
    let again = run_traced(&light_plan(), Trace::Keep(LAST_LINES));
    assert_eq!((first.hash, first.figures, first.trace), (again.hash, again.figures, again.trace));
    assert_ne!(run_with_timeout(&Plan { seed: 4, ..light_plan() }).hash, again.hash);
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn a_plan_with_a_mirror_and_tenants_decides_its_run() {
    // An odd seed adds a failover.
    let plan = Plan { seed: 1, ..light_plan() }.with(true, true);
    assert_eq!(run_with_timeout(&plan).hash, run_with_timeout(&plan).hash);
}

/// A promotion wakes several tasks of each node at once.
#[test]
#[ignore = "slow: simulates several clusters"]
fn a_plan_with_switchovers_decides_its_run() {
    let plan = drawn(|plan| plan.is_mirrored && plan.keys_max.is_some() && plan.resources.grace_ms == 0)
        .next()
        .unwrap();
    let first = run_with_timeout(&plan).hash;
    for _ in 0..5 {
        assert_eq!(run_with_timeout(&plan).hash, first);
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn a_plan_with_a_full_store_decides_its_run() {
    for plan in drawn(|plan| plan.resources.state_limit().is_some()).take(2) {
        assert_eq!(run_with_timeout(&plan).hash, run_with_timeout(&plan).hash);
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn bundles_with_losers_and_deferred_members_meet_every_other_feature() {
    let mut unmet = Feature::ALL.to_vec();
    let has_bursts =
        |plan: &Plan| plan.shape.groups > 1 && plan.has_step(|step| matches!(step, Step::ReadBurst(..)));
    for plan in drawn(has_bursts).take(300) {
        if !unmet.iter().any(|feature| may_have(&plan, *feature)) {
            continue;
        }
        let figures = assert_right(&plan.seed.to_string(), &plan).figures;
        unmet.retain(|feature| !(figures.has(Feature::Bundles) && figures.has(*feature)));
        if unmet.is_empty() {
            return;
        }
    }
    panic!("no run has bundles together with {unmet:?}");
}

/// Whether a feature can occur in a run of the plan. Only the rare features are ruled out.
fn may_have(plan: &Plan, feature: Feature) -> bool {
    match feature {
        Feature::Mirror => plan.is_mirrored,
        Feature::Rates => plan.rate.is_some(),
        Feature::LargeValues => plan.resources.speeds.is_some(),
        Feature::FullStore => plan.resources.state_limit().is_some(),
        Feature::LargeTransactions => plan.has_large_transactions,
        Feature::Ranges => plan.has_ranges && !plan.is_held,
        _ => true,
    }
}

/// Drawn plans have at most 16 shards, so that their few keys meet. New clusters have 32, and older ones 256.
#[test]
#[ignore = "slow: simulates several clusters"]
fn clusters_with_the_default_number_of_shards_run_without_a_violation() {
    let plans = drawn(|plan| {
        !plan.is_light() && plan.resources.state_limit().is_none() && !plan.has_large_transactions
    });
    for (mut plan, shards) in plans.zip([Config::default().first_shards(), 256].repeat(4)) {
        plan.shape.shards = shards;
        assert_right(&format!("{}, with shards={} in its plan", plan.seed, plan.shape.shards), &plan);
    }
}

/// A limit that `docs/contributing/storage.md` states: no other node can notice the copy.
#[test]
fn the_only_member_of_a_group_loses_entries_if_it_starts_from_an_older_copy() {
    let script = "\
        cluster nodes=3 groups=1 shards=8 spares=1
        network delay=200us..2000us lost=5 doubled=0 reordered=0
        log keep=1048576 checkpoint=100000
        patience 1000ms
        calm 4067ms
        at 66ms members 1 3
        at 1923ms restore 3
        client 8: renew e8 769ms
        client 8: renew e9 529ms";
    // The loss needs an entry between the copy and the restart, which not every schedule has.
    let violation = (0..20)
        .find_map(|seed| run_with_timeout(&format!("seed {seed}\n{script}").parse().unwrap()).violation);
    assert_eq!(violation.map(|violation| violation.property), Some("P4"));
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn the_canary_fails_every_run() {
    let report = run(&light_plan(), &Options { canary: true, trace: Trace::Off });
    assert_eq!(report.violation.map(|violation| violation.property), Some("canary"));
}
