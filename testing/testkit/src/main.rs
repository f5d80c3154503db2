//! `sim` simulates whole clusters in virtual time, from seeds or scripts. It replays, traces and minimizes
//! runs that fail.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::{ArgGroup, Parser, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use paxos::mutants::Mutant;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;
use testkit::figures::Figures;
use testkit::minimize::minimize;
use testkit::observer::Trace;
use testkit::plan::{Plan, draw};
use testkit::run::{Options, Report, replay, run};

const VIOLATED: u8 = 1;
const USAGE: u8 = 2;
/// Number of trace lines printed for a failed run.
const LAST_LINES: usize = 40;
/// Maximum time for each run of `--seeds` or `--fresh`. A typical run takes a few seconds. The process must also have
/// used this much CPU time meanwhile, so that a run doesn't fail because other programs occupy the machine.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum real time for a run in any case, since a deadlock uses no CPU time.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(3600);
/// Number of seeds between two lines of progress, where no progress bar can be drawn.
const SEEDS_PER_LINE: u64 = 100;
/// Stack size of a job, as on the main thread. The calls of a mirror need more than the default in an unoptimized build.
const STACK_BYTES: usize = 8 << 20;

/// Simulates whole clusters in virtual time and checks the properties P0 to P25. Exits with 0 if all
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
    /// Runs this number of new seeds, taken from the current time. Each chooses a subset of all features.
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
    /// Enables a seeded bug. `model/mutants.md` lists the names.
    #[arg(long, value_name = "NAME", value_parser = scripted::mutants::named)]
    mutant: Option<Mutant>,
    /// Mirrors each cluster to a second one, with switchovers and failovers.
    #[arg(long, conflicts_with = "script")]
    mirror: bool,
    /// Adds clients that write into tenants with small limits, and throttles all others.
    #[arg(long, conflicts_with = "script")]
    tenants: bool,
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
        Some(_) => scripted::mutants::instead("testkit", "bin", "sim", "sim").context("starting cargo"),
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
            (plan_of(arguments, seed), again(arguments, &seed.to_string()))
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
    let failures = Vec::from_iter(failure(arguments, &plan, &report, replay));
    for failure in &failures {
        print(arguments, failure);
    }
    if arguments.output == Output::Text {
        writeln!(io::stdout(), "hash of the run: {:016x}", report.hash)?;
    }
    conclude(arguments, &report.figures, failures)
}

/// Returns the command that repeats this run.
fn again(arguments: &Arguments, which: &str) -> String {
    let canary = if arguments.canary { " --canary" } else { "" };
    let mirror = if arguments.mirror { " --mirror" } else { "" };
    let tenants = if arguments.tenants { " --tenants" } else { "" };
    replay(&format!("{which}{canary}{mirror}{tenants}"))
}

fn plan_of(arguments: &Arguments, seed: u64) -> Plan {
    draw(seed).with(arguments.mirror, arguments.tenants)
}

fn read(path: &Path) -> Result<Plan> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    text.parse().with_context(|| path.display().to_string())
}

/// Returns a seed from the current time in µs. It is small enough for an exact JSON number.
fn fresh() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_micros()).unwrap_or(0)
}

// ------------------------------------------------------------------------------------------------ many seeds

/// The seeds that are being run, each with the time of its start.
type Running = Mutex<BTreeMap<u64, Clocks>>;

/// The real time, and the CPU time of this process.
#[derive(Clone, Copy)]
struct Clocks {
    real: Instant,
    cpu: Duration,
}

impl Clocks {
    fn now() -> Clocks {
        let cpu = clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default();
        Clocks { real: Instant::now(), cpu }
    }
}

fn many(arguments: &Arguments, seeds: Range<u64>) -> Result<u8> {
    let began = Instant::now();
    let jobs = arguments.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let next = AtomicU64::new(seeds.start);
    let running = Running::default();
    let mut figures = Figures::default();
    let mut failures = Vec::new();
    let style = ProgressStyle::with_template("{wide_bar} {pos} of {len} seeds, {eta} left")?;
    let progress = ProgressBar::new(seeds.end - seeds.start).with_style(style);
    let (sender, reports) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let sender = sender.clone();
            let next = &next;
            let running = &running;
            let end = seeds.end;
            let work = move || {
                while arguments.budget.is_none_or(|budget| began.elapsed() < budget) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || sender.send(run_seed(arguments, seed, running)).is_err() {
                        break;
                    }
                }
            };
            std::thread::Builder::new()
                .stack_size(STACK_BYTES)
                .spawn_scoped(scope, work)
                .expect("a thread can start");
        }
        drop(sender);
        loop {
            match reports.recv_timeout(Duration::from_secs(1)) {
                Ok((of_run, failed)) => {
                    progress.inc(1);
                    figures.add(&of_run);
                    failures.extend(failed.inspect(|failure| progress.suspend(|| print(arguments, failure))));
                    if progress.is_hidden() && figures.runs % SEEDS_PER_LINE == 0 {
                        let runs = figures.runs;
                        let failed = failures.len();
                        let _closed =
                            writeln!(io::stderr(), "{runs} of the seeds {seeds:?} are done, {failed} failed");
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            if let Some(failure) = hung(arguments, &running, Clocks::now()) {
                progress.finish_and_clear();
                print(arguments, &failure);
                failures.push(failure);
                figures.add(&Figures { runs: 1, violations: 1, ..Figures::default() });
                let _closed = conclude(arguments, &figures, std::mem::take(&mut failures));
                // The thread of this run can't be stopped.
                std::process::exit(VIOLATED.into());
            }
        }
    });
    progress.finish_and_clear();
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
        Some(seed) if arguments.minimize => make_smaller(arguments, &plan_of(arguments, seed)),
        Some(_) | None => Ok(code),
    }
}

fn run_seed(arguments: &Arguments, seed: u64, running: &Running) -> (Figures, Option<Failure>) {
    let plan = plan_of(arguments, seed);
    running.lock().insert(seed, Clocks::now());
    let report = run(&plan, &Options { canary: arguments.canary, trace: Trace::Off });
    running.lock().remove(&seed);
    (report.figures, failure(arguments, &plan, &report, again(arguments, &seed.to_string())))
}

/// Describes a run that doesn't end. Virtual time stands still while a task is in a busy loop, so no checker
/// notices it.
fn hung(arguments: &Arguments, running: &Running, now: Clocks) -> Option<Failure> {
    let (seed, real) = running.lock().iter().find_map(|(seed, began)| {
        let real = now.real - began.real;
        let cpu = now.cpu.saturating_sub(began.cpu);
        (real.min(cpu) >= RUN_TIMEOUT || real >= BLOCKED_TIMEOUT).then_some((*seed, real))
    })?;
    let detail = format!("the run hasn't ended after {} s; a task may be in a busy loop", real.as_secs());
    let replay = again(arguments, &seed.to_string());
    Some(Failure { seed, property: "P10", detail, replay, last: Vec::new() })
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

/// Describes a failed run. The run is repeated to get its last trace lines.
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
    let property = violation.property;
    let detail = violation.detail;
    Some(Failure { seed: plan.seed, property, detail, replay, last })
}

/// Prints a failure in text mode.
fn print(arguments: &Arguments, failure: &Failure) {
    let Failure { seed, property, detail, replay, last } = failure;
    if arguments.output == Output::Text {
        let trace: String = last.iter().map(|line| format!("  {line}\n")).collect();
        // The reader of the output may be gone.
        let _closed = writeln!(io::stdout(), "{trace}seed {seed}: {property}: {detail}\nreplay: {replay}");
    }
}

fn conclude(arguments: &Arguments, figures: &Figures, failures: Vec<Failure>) -> Result<u8> {
    let code = if failures.is_empty() { 0 } else { VIOLATED };
    let mut out = io::stdout().lock();
    match arguments.output {
        Output::Text => {
            writeln!(out, "{figures}")?;
            // The traces may be far above, and a log may keep only the last lines.
            for Failure { property, replay, .. } in &failures {
                writeln!(out, "{property} failed: {replay}")?;
            }
        }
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
    let message = detail.lines().next().unwrap_or_default();
    let text = format!("# {}: {message}\n{}", violation.property, smallest.plan);
    std::fs::write(&arguments.to, text).with_context(|| arguments.to.display().to_string())?;
    let before = plan.parts();
    let after = smallest.plan.parts();
    writeln!(
        io::stdout(),
        "{}: {message}\n{after} of {before} events and steps are left after {} runs: {}",
        violation.property,
        smallest.tried,
        arguments.to.display()
    )?;
    Ok(VIOLATED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_does_not_end_is_reported_with_its_seed() {
        let arguments = Arguments::parse_from(["sim", "--seeds", "0..9"]);
        let began = Clocks::now();
        let after = |real, cpu| Clocks { real: began.real + real, cpu: began.cpu + cpu };
        let half = RUN_TIMEOUT / 2;
        let running = Mutex::new(BTreeMap::from([(3, after(half, half)), (7, began)]));
        let replay = |real, cpu| hung(&arguments, &running, after(real, cpu)).map(|failure| failure.replay);
        assert_eq!(replay(half, 8 * half), None, "several jobs have used the CPU time");
        assert_eq!(replay(4 * half, half), None, "the machine is busy");
        assert_eq!(replay(RUN_TIMEOUT, RUN_TIMEOUT).unwrap(), "cargo x replay sim 7");
        assert_eq!(replay(BLOCKED_TIMEOUT, half).unwrap(), "cargo x replay sim 7");
    }
}
