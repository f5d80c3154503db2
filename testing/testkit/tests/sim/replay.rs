//! Runs the scripts in `tests/golden/sim` and the seeds in `tests/fixtures/seeds.txt`, and checks that a plan
//! determines its run.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use kvserver::config::Config;
use testkit::features::Feature;
use testkit::observer::Trace;
use testkit::plan::{COMBINING, CONTENDED, FILLED, OPTIMISTIC, Plan, Step, draw};
use testkit::run::{Options, Report, replay, run};

/// Number of trace lines printed for a failed run.
const LAST_LINES: usize = 60;
/// Maximum real time for a run. Without optimization, a long one takes some seconds.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

fn below_tests(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests").join(path)
}

/// Runs a plan on a thread of its own, so that a busy loop fails the test instead of blocking it.
fn run_with_timeout(plan: &Plan) -> Report {
    let ((sender, report), seed, plan) = (mpsc::channel(), plan.seed, plan.clone());
    thread::spawn(move || {
        let _gone = sender.send(run(&plan, &Options { canary: false, trace: Trace::Keep(LAST_LINES) }));
    });
    report.recv_timeout(RUN_TIMEOUT).unwrap_or_else(|error| panic!("seed {seed} has no result: {error}"))
}

#[track_caller]
fn assert_right(which: &str, plan: &Plan) -> Report {
    let report = run_with_timeout(plan);
    if let Some(violation) = &report.violation {
        panic!("{violation}\n{}\nreplay: {}", report.trace.join("\n"), replay(which));
    }
    report
}

fn scripts() -> Vec<(String, String)> {
    let entries = fs::read_dir(below_tests("golden/sim")).expect("the folder of scripts can be read");
    let script = |entry: fs::DirEntry| {
        let text = fs::read_to_string(entry.path()).expect("a script can be read");
        (entry.file_name().to_string_lossy().into_owned(), text)
    };
    let mut scripts: Vec<(String, String)> = entries.flatten().map(script).collect();
    scripts.sort();
    scripts
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn the_scripts_run_without_a_violation() {
    let scripts = scripts();
    assert!(!scripts.is_empty());
    for (name, text) in scripts {
        assert!(text.starts_with("# "), "{name} doesn't begin with what it shows");
        let plan: Plan = text.parse().unwrap_or_else(|error| panic!("{name}: {error}"));
        let report = assert_right(&format!("tests/golden/sim/{name}"), &plan);
        assert!(
            report.figures.operations > 0 && report.figures.unknown < report.figures.operations,
            "{name} shows nothing"
        );
        assert_eq!(report.figures.noticed, report.figures.copies, "{name}: an older copy isn't noticed");
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn the_seeds_that_once_failed_run_without_a_violation() {
    let text = fs::read_to_string(below_tests("fixtures/seeds.txt")).unwrap();
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
        let (seed, why) = line.split_once('#').unwrap_or_else(|| panic!("`{line}` doesn't say why"));
        assert!(!why.trim().is_empty(), "`{line}` doesn't say why");
        let seed = seed.trim();
        let (number, flag) = seed.split_once(' ').unwrap_or((seed, ""));
        assert!(["", "--mirror", "--tenants"].contains(&flag), "`{line}` has an unknown flag");
        let plan = draw(number.parse().unwrap_or_else(|_| panic!("`{line}` names no seed")));
        assert_right(seed, &plan.with(flag == "--mirror", flag == "--tenants"));
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn drawn_plans_run_without_a_violation() {
    for seed in 0..8 {
        assert_right(&seed.to_string(), &draw(seed));
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn a_plan_decides_its_run() {
    let (first, again) = (run_with_timeout(&draw(3)), run_with_timeout(&draw(3)));
    assert_eq!((first.hash, first.figures, first.trace), (again.hash, again.figures, again.trace));
    assert_ne!(run_with_timeout(&draw(4)).hash, again.hash);
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn a_plan_with_a_mirror_and_tenants_decides_its_run() {
    let plan = draw(COMBINING + 1).with(true, true);
    assert_eq!(run_with_timeout(&plan).hash, run_with_timeout(&plan).hash);
}

/// A promotion wakes several tasks of each node at once.
#[test]
#[ignore = "slow: simulates several clusters"]
fn a_plan_with_switchovers_decides_its_run() {
    let plan = draw(CONTENDED);
    let first = run_with_timeout(&plan).hash;
    for _ in 0..5 {
        assert_eq!(run_with_timeout(&plan).hash, first);
    }
}

/// All streams between the nodes begin again when the new formats do.
#[test]
#[ignore = "slow: simulates several clusters"]
fn a_plan_with_a_full_store_decides_its_run() {
    for plan in [FILLED + 1, FILLED + 96].map(draw) {
        assert_eq!(run_with_timeout(&plan).hash, run_with_timeout(&plan).hash);
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn bundles_with_losers_and_deferred_members_meet_every_other_feature() {
    let mut unmet = Feature::ALL.to_vec();
    let has_bursts =
        |plan: &Plan| plan.shape.groups > 1 && plan.has_step(|step| matches!(step, Step::ReadBurst(..)));
    for plan in (FILLED..).map(draw).filter(has_bursts).take(100) {
        let figures = assert_right(&plan.seed.to_string(), &plan).figures;
        unmet.retain(|feature| !(figures.has(Feature::Bundles) && figures.has(*feature)));
        if unmet.is_empty() {
            return;
        }
    }
    panic!("no run has bundles together with {unmet:?}");
}

/// Drawn plans have at most 16 shards, so that their few keys meet.
#[test]
#[ignore = "slow: simulates several clusters"]
fn clusters_with_the_default_number_of_shards_run_without_a_violation() {
    for mut plan in (OPTIMISTIC..).map(draw).take(8) {
        plan.shape.shards = Config::default().shards;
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
fn the_canary_fails_every_run() {
    let report = run(&draw(0), &Options { canary: true, trace: Trace::Off });
    assert_eq!(report.violation.map(|violation| violation.property), Some("canary"));
}
