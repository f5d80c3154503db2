//! Every seeded bug is caught, as the table in `model/mutants.md` says. `cargo x record bugs` records the table
//! again. The counterexamples of the models of consensus become scripts that violate a property, too.

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use model::bugs::Bug;
use model::catalog;
use model::check::{Options, Verdict};
use model::counterexample::{self, Ending, Recording};
use model::kind::Kind;
use model::mutants::table;
use model::reduced::{self, Reductions};
use model::replicas::bounds::Bounds;
use model::{cluster_snapshot, lease, replicas, watch};
use paxos::durable::Durable;
use paxos::ids::{Ballot, NodeId, Slot};
use paxos::io::{Timer, Write};
use paxos::message::{Entry, Payload};
use paxos::mutants::{Mutant, switch_on};
use scripted::golden::{self, replay};
use scripted::script::Script;
use scripted::specification::recovery::{Record, check_replay};
use scripted::walk::Walk;
use serde_json::Value;

const BEGIN: &str = "<!-- recorded by model/tests/mutants.rs -->\n";
const END: &str = "<!-- end of what is recorded -->\n";
/// The layers that CI runs without a bug anyway: with the programs `seeds` and `sim`, and in the slow tests of `testkit`.
const CHECKED_ELSEWHERE: &str = "moves,transactions,schedules,clusters,members,waste,healing,retries";

/// The output of `model mutants`, and its exit code.
fn mutants(arguments: &[&str]) -> (Value, Option<i32>) {
    let output = Command::new(env!("CARGO_BIN_EXE_model"))
        .args(["mutants", "-o", "json"])
        .args(arguments)
        .output()
        .expect("the binary starts");
    let json = serde_json::from_slice(&output.stdout);
    (json.unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr))), output.status.code())
}

/// The layer that caught a bug.
fn layer_of(output: &Value, mutant: Mutant) -> &str {
    let rows = output["rows"].as_array().expect("rows");
    let row = rows.iter().find(|row| row["name"] == mutant.name()).expect("a row for each bug");
    row["caught"][0]["layer"].as_str().expect("a layer")
}

#[test]
fn every_bug_is_caught() {
    let (output, code) = mutants(&["--skip-baseline", CHECKED_ELSEWHERE]);
    let missed: Vec<&Value> = output["rows"]
        .as_array()
        .expect("rows")
        .iter()
        .filter(|row| row["name"].is_null() != row["caught"].as_array().is_none_or(Vec::is_empty))
        .collect();
    assert!(missed.is_empty(), "false alarms, or not caught: {missed:#?}");
    assert_eq!((output["caught"].as_u64(), output["of"].as_u64(), code), (Some(148), Some(148), Some(0)));

    let recorded = std::fs::read_to_string(table::PATH).expect("model/mutants.md");
    let (head, rest) = recorded.split_once(BEGIN).expect("where the table begins");
    let (old, tail) = rest.split_once(END).expect("where the table ends");
    let fresh = table::format(|mutant| layer_of(&output, mutant));
    if std::env::var_os("UPDATE_EXPECTED").is_some() {
        std::fs::write(table::PATH, [head, BEGIN, &fresh, END, tail].concat())
            .expect("model/mutants.md is written");
    } else {
        assert_eq!(old, fresh, "`cargo x record bugs` records it anew");
    }
}

/// A bug is on in the whole process, so each test that runs shipped code in this process holds this guard.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Searches until the bug violates the property. Returns the script, if the model writes one.
fn found(mutant: Mutant, name: &str, property: &'static str) -> Option<Recording> {
    let _on = switch_on(mutant);
    let options = Options { sought: Some(property), ..Options::new(1) };
    let model = catalog::named(name).expect("a model of the catalog");
    let (outcome, recording) = counterexample::check(&model, Some(mutant), options);
    assert_eq!(outcome.verdict(property), Some(Verdict::Violated), "{mutant} in {name}: {property}");
    assert_eq!(recording.is_some(), counterexample::is_supported(&model.kind), "{name}");
    recording
}

/// Checks that a script replays to the byte, and violates a property only with its bug.
fn assert_needs_its_bug(mutant: Mutant, Recording { text, ending }: &Recording) {
    assert_eq!(*ending, Ending::Violated, "{text}");
    assert!(text.lines().last().is_some_and(|line| line.starts_with("violated P")), "{text}");
    assert_eq!(replay::<Script>(text), *text);
    let without = replay::<Script>(&text.replace(&format!("> bug {mutant}\n"), ""));
    assert!(!without.contains("\nviolated "), "{without}");
}

/// Golden scripts catch most of these bugs first, but a script knows where to look.
#[test]
fn the_models_of_members_watches_and_cluster_snapshots_find_the_bugs_of_their_rules() {
    use cluster_snapshot::properties::P14;
    use replicas::properties::{MEMBERS, P0, P1, P4};
    use watch::properties::{CURSOR, EVENTS, KEPT};

    let cases = [
        (Mutant::BallotOutlivesMembership, "members-grow-crash", P4),
        (Mutant::EntriesAboveChange, "members-shrink-twice", P4),
        (Mutant::OldMembershipElected, "members-shrink-twice", P4),
        (Mutant::ChangeUnconditional, "members-shrink", MEMBERS),
        (Mutant::TwoVotersAtOnce, "members-grow", MEMBERS),
        (Mutant::NewbornJoins, "members-return", MEMBERS),
        (Mutant::PromiseLeftBehind, "members-return", P1),
        (Mutant::MembershipNotInSnapshot, "members-return", P0),
        (Mutant::StandbyCounts, "members-grow", P4),
        (Mutant::ReadsBesideChange, "members-reads", lease::properties::P7_ROUND),
        (Mutant::HistoryNotMoved, "watch", KEPT),
        (Mutant::ThroughTooFar, "watch", CURSOR),
        (Mutant::GapPassedOver, "watch", EVENTS),
        (Mutant::ResyncFromNewestPage, "watch", CURSOR),
        (Mutant::RepliesWhileClosed, "cut", P14),
        (Mutant::DutiesWhileClosed, "cut-commit", P14),
        (Mutant::NoSecondLook, "cut-join", P14),
        (Mutant::ReopenedCounts, "cut", P14),
        (Mutant::HalvesLeftOut, "cut-commit", P14),
        (Mutant::SnapshotFirstStep, "cut-bundle", P14),
        (Mutant::SnapshotFirstStep, "mirror-bundle", model::mirror::properties::RECOVERS),
    ];
    let _alone = alone();
    for (mutant, name, property) in cases {
        let Some(recording) = found(mutant, name, property) else { continue };
        // Only the models check that a promise is on disk, and check a read before it is answered.
        if [P1, lease::properties::P7_ROUND].contains(&property) {
            assert_eq!(recording.ending, Ending::Unnoticed, "{}", recording.text);
            assert!(recording.text.ends_with("because its checker has other checks.\n"));
            assert_eq!(replay::<Script>(&recording.text), recording.text);
        } else {
            assert_needs_its_bug(mutant, &recording);
        }
    }
}

#[test]
fn the_large_models_of_two_phase_commit_find_the_bugs_of_its_rules() {
    use model::txn::properties::{P0, SERIAL};

    let _alone = alone();
    for model in catalog::all() {
        let Kind::Commit(bounds) = &model.kind else { continue };
        found(Mutant::LocksNotInSnapshot, model.name, P0);
        // The other bugs lose or repeat the writes of a participant, and here participants only read.
        if model.name == "two-phase-commit-readers" {
            continue;
        }
        found(Mutant::DecisionNotLogged, model.name, SERIAL);
        if bounds.late > 0 {
            found(Mutant::LockNumberIgnored, model.name, SERIAL);
        }
        if bounds.strays() {
            found(Mutant::StrangerAcknowledges, model.name, SERIAL);
        }
    }
}

#[test]
fn the_models_of_ranges_show_the_harm_of_each_weakened_rule() {
    use model::ranges::properties::{LOCKED, MOMENT, PHANTOM};

    let cases = [
        (Mutant::OneRound, "range", MOMENT),
        (Mutant::OneRound, "range-count", MOMENT),
        (Mutant::OneRound, "range-keys", MOMENT),
        (Mutant::RemovalsIgnored, "range", MOMENT),
        (Mutant::RemovalsIgnored, "range-count", MOMENT),
        (Mutant::RemovalsIgnored, "range-keys", MOMENT),
        (Mutant::WritersIgnored, "range", MOMENT),
        (Mutant::WritersIgnored, "range-count", MOMENT),
        (Mutant::WritersIgnored, "range-keys", MOMENT),
        (Mutant::FloorForgotten, "range", MOMENT),
        (Mutant::FloorForgotten, "range-pages", MOMENT),
        (Mutant::OverflowForgotten, "range-overflow", MOMENT),
        (Mutant::RangeNotLocked, "pin", MOMENT),
        (Mutant::RangeNotLocked, "run", PHANTOM),
        (Mutant::LockedRangeExpires, "pin-expiry", LOCKED),
        (Mutant::LockedRangeExpires, "pin-expiry", MOMENT),
        (Mutant::PinAfterLapse, "pin-lapse", MOMENT),
        (Mutant::PinRepeated, "pin-lapse", MOMENT),
        (Mutant::RangeInBundle, "run-bundle", PHANTOM),
    ];
    let _alone = alone();
    for (mutant, name, property) in cases {
        found(mutant, name, property);
    }
}

#[test]
fn counterexamples_of_consensus_violate_a_property_only_with_their_bug() {
    use replicas::properties::{P0, P4};

    let cases = [
        (Mutant::MinorityQuorum, "consensus", P0),
        (Mutant::DuplicateVotes, "consensus", P4),
        (Mutant::VotesNotAdopted, "consensus", P4),
        (Mutant::CaughtUpIsVote, "learning", P0),
        (Mutant::UnappliedCompacted, "snapshot", P0),
        (Mutant::LostProposalAnnounced, "replaced-leader", P0),
    ];
    let _alone = alone();
    for (mutant, name, property) in cases {
        assert_needs_its_bug(mutant, &found(mutant, name, property).expect("a script"));
    }
}

#[test]
fn counterexamples_of_reduced_models_violate_a_property_in_a_script() {
    let _alone = alone();
    for (mutant, model) in catalog::deep::excerpts() {
        let on = switch_on(mutant);
        let (outcome, recording) = counterexample::check(&model, Some(mutant), Options::new(1));
        drop(on);
        assert!(outcome.counterexample.is_some(), "{mutant}");
        if counterexample::is_supported(&model.kind) {
            assert_needs_its_bug(mutant, &recording.expect("a script"));
        }
    }
}

/// Searches small models to their end, also past violations, with each set of reductions and without. Returns whether a
/// property is violated.
///
/// Most bugs have no effect in most of these models. `known` has the plain searches so far, with their numbers of states
/// and transitions. A repetition is only compared with all reductions together.
fn compare_verdicts(bug: Option<Bug>, known: &mut Vec<(Bounds, usize, usize)>) -> bool {
    let rivals = Bounds { last_slot: Slot(1), bug, ..catalog::consensus() };
    let single = Bounds { campaigns: [1, 0, 0], proposals: [1, 0, 0], ..rivals.clone() };
    let growing = Bounds { prompt: false, fetching: &[], before: &[], bug, ..catalog::members::grow() };
    let models = [
        Bounds { crashes: 1, queue: 1, ..single.clone() },
        Bounds { campaigns: [2, 0, 0], ..single.clone() },
        Bounds { proposals: [2, 0, 0], last_slot: Slot(2), ..single.clone() },
        Bounds { timers: &[Timer::Heartbeat, Timer::CatchUp], lost: &["HeartbeatAck"], ..single.clone() },
        Bounds { changes: catalog::five_replicas().changes, ..single },
        Bounds { campaigns: [2, 0, 0], last_slot: Slot(2), ..growing },
        rivals,
    ];
    let options = Options { sought: Some("no property"), ..Options::new(2) };
    let mut is_violated = false;
    for bounds in models {
        let plain = Kind::Replicas(bounds.clone()).check(options);
        assert_eq!(plain.stop, None);
        let mut sets = vec![(true, true)];
        let search = (bounds.clone(), plain.states, plain.generated);
        if !known.contains(&search) {
            known.push(search);
            sets.extend([(true, false), (false, true)]);
        }
        for (partial_order, drops_obsolete) in sets {
            let reductions = Reductions { partial_order, drops_obsolete };
            let (outcome, _) = reduced::search(&bounds, reductions, options);
            assert_eq!(
                outcome.verdicts,
                plain.verdicts,
                "{:?}, {reductions:?}, {bounds:?}",
                paxos::mutants::present()
            );
        }
        is_violated |= plain.verdicts.iter().any(|(_, verdict)| *verdict == Verdict::Violated);
    }
    is_violated
}

#[test]
fn reductions_change_no_verdict_with_any_seeded_bug() {
    let _alone = alone();
    let mut known = Vec::new();
    assert!(!compare_verdicts(None, &mut known));
    for bug in [
        Bug::SendsBeforeSync,
        Bug::PromisesForgetEntries,
        Bug::AcceptsComeBack,
        Bug::VotesLostAtRestart,
        Bug::PromiseLostAtRestart,
    ] {
        assert!(compare_verdicts(Some(bug), &mut known), "{bug:?}");
    }
    // These models run no other package. With the canary, they don't even have a first state.
    let is_reached =
        |mutant: &&Mutant| mutant.place().starts_with("crates/paxos/") && **mutant != Mutant::Canary;
    let mut caught = Vec::new();
    for mutant in Mutant::ALL.iter().filter(is_reached) {
        let _on = switch_on(*mutant);
        caught.extend(compare_verdicts(None, &mut known).then_some(mutant.name()));
    }
    assert!(caught.len() >= 9, "only {caught:?} violate a property");
}

fn of_catalog(name: &str) -> Bounds {
    catalog::named(name).and_then(|model| model.kind.replicas()).expect("a model of replicas")
}

fn candidates_for_one_slot() -> Bounds {
    Bounds { last_slot: Slot(1), crashes: 0, queue: 0, ..of_catalog("deep-candidates") }
}

#[test]
fn bugs_that_need_more_ballots_are_found_with_and_without_reductions() {
    let members = Bounds { campaigns: [3, 1, 0], queue: 0, ..of_catalog("deep-members") };
    let _alone = alone();
    for (mutant, bounds) in [
        (Mutant::LowestBallotAdopted, of_catalog("leader-change-back")),
        (Mutant::RoundsCompared, candidates_for_one_slot()),
        (Mutant::ChangeUnconditional, members.clone()),
        (Mutant::LastChangeRecovered, members),
    ] {
        let _on = switch_on(mutant);
        let plain = Kind::Replicas(bounds.clone()).check(Options::new(1));
        assert!(plain.counterexample.is_some(), "{mutant}");
        let reduced = Kind::Reduced(bounds).check(Options { sought: plain.failed(), ..Options::new(1) });
        assert_eq!(reduced.verdict(plain.failed().unwrap()), Some(Verdict::Violated), "{mutant}");
    }
}

#[test]
fn a_violation_outweighs_other_results_in_json_and_in_the_exit_code() {
    let arguments = "check five-replicas naive-replication --budget 1h --mutant duplicate-promises -o json";
    let output = Command::new(env!("CARGO_BIN_EXE_model")).args(arguments.split(' ')).output().unwrap();
    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(9));
    assert_eq!(json["status"], "violated");
    assert!(json["models"][0]["counterexample"].to_string().contains("Promise"), "{json}");
    assert_eq!(json["models"][1]["status"], "passed");
}

#[test]
fn a_script_ends_with_the_command_that_fails_an_assertion() {
    let _alone = alone();
    let recording = found(Mutant::AcceptsBelowPromise, "consensus", replicas::properties::P0);
    let text = recording.expect("a script").text;
    let closing = "\n\n# The last command fails an assertion: only messages at or above the promise count\n";
    let last = text.strip_suffix(closing).and_then(|commands| commands.lines().last());
    assert!(last.is_some_and(|line| line.starts_with("> deliver ")), "{text}");
    assert!(std::panic::catch_unwind(|| replay::<Script>(&text)).is_err(), "{text}");
}

/// The laboratory's tests open this file.
#[test]
fn the_command_writes_the_counterexample_of_the_laboratory() {
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/lab/tests/counterexample.txt");
    let written = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("run-{}.txt", std::process::id()));
    let check = |more: &[&std::ffi::OsStr]| {
        let arguments =
            ["check", "consensus", "--threads", "1", "--budget", "5m", "--mutant", "votes-not-adopted"];
        let output = Command::new(env!("CARGO_BIN_EXE_model")).args(arguments).args(more).output();
        let output = output.expect("the binary starts");
        assert_eq!(output.status.code(), Some(9), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert!(check(&[]).contains("--script FILE"));
    let unwritable = written.join("no folder");
    assert!(!check(&["--script".as_ref(), unwritable.as_ref()]).contains("script: wrote "));
    assert!(check(&["--script".as_ref(), written.as_ref()]).contains("script: wrote "));
    let fresh = std::fs::read_to_string(&written).expect("the script");
    std::fs::remove_file(&written).expect("the script is removed");
    if std::env::var_os("UPDATE_EXPECTED").is_some() {
        std::fs::write(&kept, &fresh).expect("the script is kept");
    }
    assert_eq!(std::fs::read_to_string(&kept).ok(), Some(fresh), "`cargo x record bugs` records it anew");
}

#[test]
fn a_name_that_is_none_is_refused() {
    let output = Command::new(env!("CARGO_BIN_EXE_model")).args(["mutants", "no-such-bug"]).output();
    assert_eq!(output.expect("the binary starts").status.code(), Some(2));
}

/// These bugs need different kinds of moves, so the test also notices if one kind stops working.
#[test]
fn walks_find_bugs_and_shrink_them_to_scripts_that_replay() {
    let _alone = alone();
    let bugs = [
        Mutant::LowestBallotAdopted,
        Mutant::PrepareBeforeSync,
        Mutant::OldMembershipElected,
        Mutant::NewbornJoins,
        Mutant::ReadsBesideChange,
        Mutant::SkippedProposalAnnounced,
        Mutant::GrantForgotten,
        Mutant::CopiedVoteConfirmed,
    ];
    for bug in bugs {
        let script = script_of_walk(bug);
        assert!(script.lines().last().is_some_and(|line| line.starts_with("violated ")), "{script}");
        assert_eq!(replay::<Script>(&script), script);
        let without_bug = replay::<Script>(&script.replace(&format!("> bug {bug}\n"), ""));
        assert!(!without_bug.contains("\nviolated "), "{without_bug}");
    }
}

#[test]
fn a_walk_reports_a_failed_assertion_as_a_script() {
    let _alone = alone();
    let script = script_of_walk(Mutant::AcceptsBelowPromise);
    assert!(script.matches("\n> ").count() < 50, "it isn't shrunk: {script}");
    assert!(std::panic::catch_unwind(|| replay::<Script>(&script)).is_err(), "{script}");
}

fn script_of_walk(bug: Mutant) -> String {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let output = Command::new(env!("CARGO_BIN_EXE_model"))
        .args(["walk", "--seed", "1", "--runs", "50000", "--mutant", bug.name(), "--script"])
        .arg(file.path())
        .output()
        .expect("the binary starts");
    assert_eq!(output.status.code(), Some(9), "{bug}");
    std::fs::read_to_string(file.path()).expect("the script is written")
}

/// The bugs of `paxos` that break agreement among fixed members, each with the action or clause that it violates first.
const DEVIATIONS: &[(Mutant, &str)] = &[
    (Mutant::MinorityQuorum, "elect"),
    (Mutant::DuplicateVotes, "learn_from_quorum"),
    (Mutant::VotesNotAdopted, "elect"),
    (Mutant::LowestBallotAdopted, "elect"),
    (Mutant::AnswersBeforeSync, "send_promise"),
    (Mutant::HoleSkipped, "advance"),
    (Mutant::UnappliedCompacted, "vote"),
    (Mutant::PrepareBeforeSync, "send_prepare"),
    (Mutant::CaughtUpIsVote, "vote"),
    (Mutant::StandbyCounts, "learn_from_quorum"),
    (Mutant::DuplicatePromises, "elect"),
    (Mutant::VotesOfOtherSlots, "learn_from_quorum"),
    (Mutant::RoundsCompared, "elect"),
    (Mutant::LostProposalAnnounced, "advance"),
    (Mutant::SkippedProposalAnnounced, "install"),
    (Mutant::CopiedVoteConfirmed, "confirmed_is_learnt"),
];

/// The bugs of `paxos` that need a change of the members or break reads. Each has the number of a golden script, and the
/// action and guard that it violates first there.
const BROKEN_GUARDS: &[(Mutant, u32, &str, &str)] = &[
    (Mutant::BallotOutlivesMembership, 46, "catch_up", "its members haven't ended"),
    (Mutant::EntriesAboveChange, 47, "propose", "it stops at a change"),
    (Mutant::OldMembershipElected, 49, "promise", "the candidate knows its members"),
    (Mutant::ChangeUnconditional, 50, "promise", "its members have begun"),
    (Mutant::TwoVotersAtOnce, 46, "promise", "its members have begun"),
    (Mutant::NewbornJoins, 53, "promise", "its members have begun"),
    (Mutant::PromiseLeftBehind, 54, "rejoin", "it has kept its promise"),
    (Mutant::MembershipNotInSnapshot, 55, "promise", "its members haven't ended"),
    (Mutant::DismissedLate, 57, "rejoin", "it has promised no higher ballot"),
    (Mutant::LastChangeRecovered, 50, "promise", "its members have begun"),
    (Mutant::GuessedMembersTrusted, 71, "promise_without_state", "it hides no change"),
    (Mutant::ReadsBeforeBarrier, 19, "begin_round", "the read waits for all reports"),
    (Mutant::ReadsBesideChange, 48, "confirm", "it has adopted no change"),
];

/// The other bugs of `paxos`, by the reason why the specification doesn't notice them.
const OUT_OF_SCOPE: &[(&str, &[Mutant])] = &[
    ("an assertion stops the step before it has an effect", &[Mutant::AcceptsBelowPromise, Mutant::Canary]),
    ("it breaks reads under a lease", &[Mutant::GrantForgotten]),
    ("they only slow the group down", &[Mutant::LateRejection, Mutant::WindowIgnored]),
    ("it only keeps a group from serving", &[Mutant::FormerMembersNotAsked]),
    ("it breaks the time of the state machine", &[Mutant::DeposedTimeCounts]),
];

#[test]
fn each_bug_of_paxos_has_a_deviation_or_a_reason() {
    let excused = OUT_OF_SCOPE.iter().flat_map(|(_, bugs)| *bugs);
    let scripted = BROKEN_GUARDS.iter().map(|(bug, ..)| bug);
    let mut listed: Vec<&Mutant> =
        DEVIATIONS.iter().map(|(bug, _)| bug).chain(scripted).chain(excused).collect();
    listed.sort_unstable();
    let all: Vec<&Mutant> =
        Mutant::ALL.iter().filter(|bug| bug.place().starts_with("crates/paxos/")).collect();
    assert_eq!(listed, all);
}

#[test]
fn each_bug_in_scope_violates_its_action_or_clause() {
    let _alone = alone();
    let mut missed = Vec::new();
    for (bug, name) in DEVIATIONS {
        let _on = switch_on(*bug);
        let proof = if *bug == Mutant::CopiedVoteConfirmed { "recovery" } else { "agreement" };
        let deviation = model_of_rare_bug(*bug).map_or_else(|| deviation_in_walk(proof), deviation_in_model);
        if !deviation.as_ref().is_some_and(|text| text.contains(&format!("`{name}`"))) {
            missed.push((bug, deviation));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn each_bug_of_members_or_reads_violates_its_guard() {
    let _alone = alone();
    let scripts =
        golden::scripts(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/consensus")).unwrap();
    let mut missed = Vec::new();
    for (bug, number, action, guard) in BROKEN_GUARDS {
        let path =
            scripts.iter().find(|path| path.to_string_lossy().contains(&format!("consensus/{number}_")));
        let script = std::fs::read_to_string(path.unwrap()).unwrap();
        // A bug of recovery needs a restart.
        let script =
            script.replace("> cluster", "> cluster specification=checked") + "> crash n1\n> restart n1\n";
        let _on = switch_on(*bug);
        let output = replay::<Script>(&script);
        let violation = output.lines().find(|line| line.starts_with("violated ")).unwrap_or_default();
        if !violation.contains(&format!("`{action}`")) || !violation.contains(&format!("only if {guard}.")) {
            missed.push((bug, violation.to_string()));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn walks_compare_members_and_reads() {
    let _alone = alone();
    for (bug, proof) in [(Mutant::OldMembershipElected, "members"), (Mutant::ReadsBesideChange, "reads")] {
        let _on = switch_on(bug);
        assert!(deviation_in_walk(proof).is_some(), "{bug}");
    }
}

#[test]
fn models_compare_members() {
    let _alone = alone();
    let _on = switch_on(Mutant::OldMembershipElected);
    let bounds = Bounds { compares_bugs: true, ..of_catalog("members-shrink-twice") };
    let deviation = deviation_in_model(Kind::Replicas(bounds)).expect("a deviation");
    assert!(deviation.contains("only if the candidate knows its members"), "{deviation}");
}

/// The first run that the proof with this name doesn't cover.
fn deviation_in_walk(proof: &str) -> Option<String> {
    let mut walk = Walk::comparing_every_group(1);
    // An assertion may fail first, and so may other checks after a change of the members.
    let mut failures = (0..50_000).filter_map(|_| walk.run().err()).map(|failure| failure.to_string());
    failures.find(|failure| failure.contains(&format!("the proof of {proof} ")))
}

/// A model for a bug that the walk meets too rarely.
fn model_of_rare_bug(bug: Mutant) -> Option<Kind> {
    if bug == Mutant::RoundsCompared {
        return Some(Kind::Replicas(Bounds { compares_bugs: true, ..candidates_for_one_slot() }));
    }
    let Kind::Wide(mut bounds) = catalog::named("wide-leaders")?.kind else { return None };
    bounds.replicas.compares_bugs = true;
    (bug == Mutant::LostProposalAnnounced).then_some(Kind::Wide(bounds))
}

fn deviation_in_model(model: Kind) -> Option<String> {
    model.check(Options::new(1)).counterexample?.pop()
}

#[test]
fn the_bugs_of_recovery_violate_its_specification() {
    let _alone = alone();
    let snapshot =
        Bounds { bug: Some(Bug::SnapshotNotLogged), compares_bugs: true, ..of_catalog("snapshot") };
    let deviation = deviation_in_model(Kind::Replicas(snapshot)).expect("a deviation");
    assert!(deviation.contains("only if the skipped slots are logged"), "{deviation}");

    for (bug, action) in
        [(Mutant::CopiedVoteConfirmed, "`write_vote`"), (Mutant::StateConfirmsVotes, "`write_state`")]
    {
        let _on = switch_on(bug);
        let deviation = compare_small_logs().expect_err("a deviation");
        assert!(deviation.contains(action), "{bug}: {deviation}");
    }
}

/// While the members are fixed, the action `advance` of the proof of agreement would fail first.
#[test]
fn walks_compare_recovery_after_a_change_of_the_members() {
    let _alone = alone();
    let _on = switch_on(Mutant::HoleSkipped);
    let deviation = deviation_in_walk("recovery").expect("a deviation");
    assert!(deviation.contains("`pass_known`"), "{deviation}");
}

#[test]
fn the_replay_of_each_small_log_follows_the_rule_of_the_proof() {
    let _alone = alone();
    assert_eq!(compare_small_logs(), Ok(()));
}

/// Compares the shipped replay with the specification, for logs of any length with two slots, ballots and entries.
fn compare_small_logs() -> Result<(), String> {
    let node = NodeId(1);
    let ballots = [1, 2].map(|round| Ballot { round, node });
    let ends = [1, 2, 3].map(Slot);
    let mut writes = Vec::from(ballots.map(Write::Promised));
    writes.extend(ends.into_iter().flat_map(|end| [Write::ChosenEnd(end), Write::Installed(end)]));
    for slot in [1, 2].map(Slot) {
        for entry in [Entry::Noop, Entry::Batch(Payload(vec![1].into()))] {
            writes.extend(ballots.map(|ballot| Write::Accepted { slot, ballot, entry: entry.clone() }));
            writes.push(Write::Chosen { slot, entry });
        }
    }
    let mut open = vec![Durable::default()];
    let mut seen = HashSet::new();
    while let Some(before) = open.pop() {
        let mut steps = Vec::new();
        for write in &writes {
            let mut after = before.clone();
            after.replay(write.clone());
            steps.push((Record::Write(write.clone()), after));
        }
        for end in ends {
            // A State record of release 0.5.0 also has a `chosen_end`.
            let after =
                ends.map(|chosen_end| runtime::fault_tests::replay_state(before.clone(), chosen_end, end));
            steps.extend(after.map(|after| (Record::State(end), after)));
        }
        for (record, after) in steps {
            check_replay(node, before.clone(), &record, &after).map_err(|deviation| deviation.to_string())?;
            if seen.insert(after.clone()) {
                open.push(after);
            }
        }
    }
    Ok(())
}
