//! `sim` simulates whole clusters in virtual time, from seeds or scripts. It replays, traces and minimizes
//! runs that fail.

use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::{ArgGroup, Parser, ValueEnum};
use paxos::mutants::Mutant;
use serde::Serialize;
use testkit::figures::Figures;
use testkit::minimize::minimize;
use testkit::plan::{Plan, draw};
use testkit::run::{Options, Report, replay, run};
use testkit::watch::Trace;

const VIOLATED: u8 = 1;
const USAGE: u8 = 2;
/// Number of trace lines printed for a failed run.
const LAST_LINES: usize = 40;

/// Simulates whole clusters in virtual time and checks the properties P0 to P13. Exits with 0 if all
/// properties hold, 1 after a violation, and 2 for wrong usage.
#[derive(Parser)]
#[command(name = "sim", version, group(ArgGroup::new("what").required(true)))]
struct Arguments {
    /// Runs all seeds from A up to, but not including, B.
    #[arg(long, group = "what", value_name = "A..B", value_parser = seeds)]
    seeds: Option<Range<u64>>,
    /// Runs one seed.
    #[arg(long, group = "what", value_name = "N")]
    seed: Option<u64>,
    /// Runs the plan in this file.
    #[arg(long, group = "what", value_name = "FILE")]
    script: Option<PathBuf>,
    /// Runs this number of new seeds, taken from the current time.
    #[arg(long, group = "what", value_name = "N")]
    fresh: Option<u64>,
    /// Starts no new seed after this time, such as 60s or 5m. Prints which seeds were run.
    #[arg(long, value_name = "TIME", value_parser = scripted::budget::duration, conflicts_with_all = ["seed", "script"])]
    budget: Option<Duration>,
    /// Number of parallel runs. The default is the number of cores.
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Prints all events of the run.
    #[arg(long, conflicts_with_all = ["seeds", "fresh"])]
    trace: bool,
    /// Prints the plan without running it.
    #[arg(long, conflicts_with_all = ["seeds", "fresh"])]
    plan: bool,
    /// Removes everything from the plan of the first failed seed that its failure doesn't need, and writes
    /// the rest as a script.
    #[arg(long)]
    minimize: bool,
    /// The file for the minimized script.
    #[arg(long, value_name = "FILE", default_value = "minimized.sim", requires = "minimize")]
    to: PathBuf,
    /// Enables a seeded bug. `docs/mutants.md` lists the names.
    #[arg(long, value_name = "NAME", value_parser = scripted::mutants::named)]
    mutant: Option<Mutant>,
    /// Adds a property that never holds.
    #[arg(long)]
    canary: bool,
    /// The output format.
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Plain text.
    Text,
    /// One JSON object.
    Json,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let wrong = || format!("{text} isn't a range of seeds, such as 0..1000");
    let (first, end) = text.split_once("..").ok_or_else(wrong)?;
    let range = first.parse().map_err(|_| wrong())?..end.parse().map_err(|_| wrong())?;
    if range.is_empty() { Err(format!("{text} holds no seed")) } else { Ok(range) }
}

/// Runs allocate many small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    testkit::run::note_panics();
    match with_bug(&arguments) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            let _closed = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::from(USAGE)
        }
    }
}

#[cfg(feature = "mutants")]
fn with_bug(arguments: &Arguments) -> Result<u8> {
    let _on = arguments.mutant.map(paxos::mutants::switch_on);
    act(arguments)
}

#[cfg(not(feature = "mutants"))]
fn with_bug(arguments: &Arguments) -> Result<u8> {
    match arguments.mutant {
        None => act(arguments),
        Some(_) => scripted::mutants::instead("testkit", "bin", "sim").context("starting cargo"),
    }
}

fn act(arguments: &Arguments) -> Result<u8> {
    if let Some(seeds) = &arguments.seeds {
        return many(arguments, seeds.clone());
    }
    if let Some(count) = arguments.fresh {
        let first = fresh();
        return many(arguments, first..first.saturating_add(count));
    }
    let (plan, replay) = match (&arguments.script, arguments.seed) {
        (Some(path), _) => (read(path)?, again(arguments, &path.display().to_string())),
        (None, seed) => {
            let seed = seed.unwrap_or_default();
            (draw(seed), again(arguments, &seed.to_string()))
        }
    };
    if arguments.plan {
        write!(io::stdout(), "{plan}")?;
        return Ok(0);
    }
    if arguments.minimize {
        return make_smaller(arguments, &plan);
    }
    let trace = if arguments.trace { Trace::Print } else { Trace::Off };
    let report = run(&plan, &Options { canary: arguments.canary, trace });
    let failures = failure(arguments, &plan, &report, replay).into_iter().collect();
    if arguments.output == Output::Text {
        writeln!(io::stdout(), "hash of the run: {:016x}", report.hash)?;
    }
    conclude(arguments, &report.figures, failures)
}

/// Returns the command that repeats this run.
fn again(arguments: &Arguments, which: &str) -> String {
    let canary = if arguments.canary { " --canary" } else { "" };
    replay(&format!("{which}{canary}"))
}

fn read(path: &Path) -> Result<Plan> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    text.parse().with_context(|| path.display().to_string())
}

/// Returns the current time in µs. It is small enough for an exact JSON number.
fn fresh() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_micros()).unwrap_or(0)
}

// ------------------------------------------------------------------------------------------------ many seeds

fn many(arguments: &Arguments, seeds: Range<u64>) -> Result<u8> {
    let began = Instant::now();
    let jobs = arguments.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let next = AtomicU64::new(seeds.start);
    let (mut figures, mut failures) = (Figures::default(), Vec::new());
    let (told, reports) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let (told, next, end) = (told.clone(), &next, seeds.end);
            scope.spawn(move || {
                while arguments.budget.is_none_or(|budget| began.elapsed() < budget) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        break;
                    }
                    let plan = draw(seed);
                    let report = run(&plan, &Options { canary: arguments.canary, trace: Trace::Off });
                    let which = again(arguments, &seed.to_string());
                    let failed = failure(arguments, &plan, &report, which);
                    if told.send((report.figures, failed)).is_err() {
                        break;
                    }
                }
            });
        }
        drop(told);
        for (of_run, failed) in reports {
            figures.add(&of_run);
            failures.extend(failed);
        }
    });
    failures.sort_by_key(|failure| failure.seed);
    if arguments.output == Output::Text {
        let seconds = began.elapsed().as_secs_f64();
        // Seeds are taken in order, so those that were run are the first ones.
        let end = next.into_inner().min(seeds.end);
        writeln!(
            io::stdout(),
            "seeds {}..{end} of {}..{} in {seconds:.0} s",
            seeds.start,
            seeds.start,
            seeds.end
        )?;
    }
    let first = failures.first().map(|failure| failure.seed);
    let code = conclude(arguments, &figures, failures)?;
    match first {
        Some(seed) if arguments.minimize => make_smaller(arguments, &draw(seed)),
        Some(_) | None => Ok(code),
    }
}

// ------------------------------------------------------------------------------------------------ failures

/// A run that failed.
#[derive(Serialize)]
struct Failure {
    seed: u64,
    property: &'static str,
    detail: String,
    replay: String,
    last: Vec<String>,
}

/// Describes a failed run, and prints it at once in text mode. The run is repeated to get its last trace
/// lines.
fn failure(arguments: &Arguments, plan: &Plan, report: &Report, replay: String) -> Option<Failure> {
    let violation = report.violation.clone()?;
    let again = run(plan, &Options { canary: arguments.canary, trace: Trace::Keep(LAST_LINES) });
    let mut last = again.trace;
    if again.violation.as_ref() != Some(&violation) {
        last.push(format!(
            "run again, it ended with {:?}: the run isn't decided by its plan",
            again.violation
        ));
    }
    let (property, detail) = (violation.property, violation.detail);
    let failure = Failure { seed: plan.seed, property, detail, replay, last };
    if arguments.output == Output::Text {
        // The reader of the output may be gone.
        let _closed = tell(&failure);
    }
    Some(failure)
}

fn tell(failure: &Failure) -> io::Result<()> {
    let mut out = io::stdout().lock();
    for line in &failure.last {
        writeln!(out, "  {line}")?;
    }
    writeln!(out, "seed {}: {}: {}", failure.seed, failure.property, failure.detail)?;
    writeln!(out, "replay: {}", failure.replay)
}

fn conclude(arguments: &Arguments, figures: &Figures, failures: Vec<Failure>) -> Result<u8> {
    let code = if failures.is_empty() { 0 } else { VIOLATED };
    let mut out = io::stdout().lock();
    match arguments.output {
        Output::Text => writeln!(out, "{figures}")?,
        Output::Json => {
            let all = serde_json::json!({ "figures": figures, "failures": failures });
            writeln!(out, "{all:#}")?;
        }
    }
    Ok(code)
}

// ------------------------------------------------------------------------------------------------ minimizing

fn make_smaller(arguments: &Arguments, plan: &Plan) -> Result<u8> {
    let options = Options { canary: arguments.canary, trace: Trace::Off };
    let Some(violation) = run(plan, &options).violation else {
        writeln!(io::stderr(), "seed {}: all properties hold, there is nothing to minimize", plan.seed)?;
        return Ok(USAGE);
    };
    let fails_alike = |smaller: &Plan| {
        run(smaller, &options).violation.is_some_and(|found| found.property == violation.property)
    };
    let smallest = minimize(plan, fails_alike);
    let report = run(&smallest.plan, &options);
    let detail = report.violation.map(|violation| violation.detail).unwrap_or_default();
    let said = detail.lines().next().unwrap_or_default();
    let text = format!("# {}: {said}\n{}", violation.property, smallest.plan);
    std::fs::write(&arguments.to, text).with_context(|| arguments.to.display().to_string())?;
    let (before, after) = (plan.parts(), smallest.plan.parts());
    writeln!(
        io::stdout(),
        "{}: {said}\n{after} of {before} events and steps are left after {} runs: {}",
        violation.property,
        smallest.tried,
        arguments.to.display()
    )?;
    Ok(VIOLATED)
}
