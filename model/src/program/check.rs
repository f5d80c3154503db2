//! `model check`: searches models one after another, within limits, and records their numbers of states.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use bytesize::ByteSize;
use model::catalog::{Named, wide};
use model::check::{Options, Stop};
use model::counterexample::{self, Ending, Recording};
use model::coverage::Coverage;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::arguments::{Check, Format, cores};
use crate::counts::Counts;
use crate::progress::Progress;
use crate::report::{Report, Status};

/// Checks these models, and returns the exit code.
pub(crate) fn run(arguments: &Check, models: Vec<Named>) -> Result<u8> {
    let counts = Counts::read(arguments.counts.as_deref())?;
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, is_interrupted.clone()).context("handling signals")?;
    }
    // With JSON on stdout, a log still shows the text.
    let mut out: Box<dyn Write> = match arguments.output {
        Format::Text => Box::new(io::stdout()),
        Format::Json => Box::new(io::stderr()),
    };
    let total = models.len();
    let mut reports = Vec::new();
    for model in models.into_iter().take_while(|_| !is_interrupted.load(Ordering::Relaxed)) {
        let (report, recording) = search(arguments, model, &counts, &is_interrupted);
        report.write(&mut out)?;
        if let Some(path) = &arguments.script {
            save(path, recording, &mut out)?;
        }
        let stop = report.outcome.stop;
        reports.push(report);
        if stop == Some(Stop::Memory) {
            // The allocator keeps that memory for a while, so the next search would stop at once.
            break;
        }
    }
    if total > 1 {
        summarize(&reports, total, &mut out)?;
    }
    let is_cut_short = reports.len() < total && is_interrupted.load(Ordering::Relaxed);
    let least = if is_cut_short { Status::Interrupted } else { Status::Passed };
    let worst = reports.iter().map(Report::status).fold(least, Status::max);
    let is_updated = arguments.update && update(arguments, &reports, &mut out)?;
    let mut status = if is_updated && worst == Status::Changed { Status::Passed } else { worst };
    // A seeded bug may change which messages are sent.
    let coverage_errors = if arguments.mutant.is_none() { check_coverage(&reports, &mut out)? } else { None };
    if coverage_errors.as_ref().is_some_and(|errors| !errors.is_empty()) {
        status = Status::Violated;
    }
    match status {
        Status::Changed => {
            writeln!(out, "hint: if your change explains the difference, record it with --update")?
        }
        Status::Undecided => writeln!(out, "hint: raise the limit with --budget or --memory")?,
        Status::Passed | Status::Interrupted | Status::Violated => {}
    }
    if arguments.output == Format::Json {
        let models: Vec<_> = reports.iter().map(Report::json).collect();
        let result = json!({
            "v": 1,
            "status": status.name(),
            "updated": is_updated,
            "models": models,
            "coverage_errors": coverage_errors,
        });
        writeln!(io::stdout(), "{result}")?;
    }
    Ok(status.exit_code())
}

fn search<'a>(
    arguments: &'a Check,
    model: Named,
    counts: &Counts,
    is_interrupted: &AtomicBool,
) -> (Report<'a>, Option<Recording>) {
    let recorded = counts.get(model.name);
    let progress = Progress::new(model.name, recorded);
    let peak = Cell::new(resident_memory());
    let on_progress = |states| {
        let memory = resident_memory();
        peak.set(memory.max(peak.get()));
        progress.show(states, memory);
        if is_interrupted.load(Ordering::Relaxed) {
            return Some(Stop::Signal);
        }
        (memory > arguments.memory).then_some(Stop::Memory)
    };
    let options = Options {
        budget: arguments.budget_of(&model),
        threads: arguments.threads.unwrap_or_else(cores).max(1),
        sought: None,
        on_progress: &on_progress,
    };
    let (outcome, recording) = match arguments.script {
        Some(_) => counterexample::check(&model, arguments.mutant, options),
        None => (model.kind.check(options), None),
    };
    (Report { arguments, model, outcome, recorded, memory: peak.get() }, recording)
}

fn resident_memory() -> ByteSize {
    ByteSize(memory_stats::memory_stats().map_or(0, |stats| stats.physical_mem as u64))
}

/// Repeats the results that need attention, with the worst ones last.
fn summarize(reports: &[Report], total: usize, out: &mut impl Write) -> io::Result<()> {
    let mut others: Vec<_> = reports.iter().filter(|report| report.status() != Status::Passed).collect();
    others.sort_by_key(|report| report.status());
    let safe = reports.iter().filter(|report| report.status() <= Status::Changed).count();
    writeln!(out, "\nall properties hold in {safe} of {total} models")?;
    if reports.len() < total {
        writeln!(out, "  not searched: {}", total - reports.len())?;
    }
    others.iter().try_for_each(|report| writeln!(out, "  {}", report.conclusion()))
}

/// Checks that each role has received each kind of message. Returns the errors, or `None` unless all wide models were
/// searched completely.
fn check_coverage(reports: &[Report], out: &mut impl Write) -> io::Result<Option<Vec<String>>> {
    let mut all = Coverage::default();
    for model in wide::all() {
        let report = reports.iter().find(|report| report.model == model && report.outcome.exhausted);
        let Some(coverage) = report.and_then(|report| report.outcome.coverage.as_ref()) else {
            return Ok(None);
        };
        all.0.extend(&coverage.0);
    }
    writeln!(
        out,
        "\ncoverage: the wide models deliver {} pairs of a role and a kind of message",
        all.0.len()
    )?;
    for exemption in wide::EXEMPTIONS {
        writeln!(
            out,
            "  {:?} is exempt from {}: {}",
            exemption.role,
            exemption.kinds.join(", "),
            exemption.reason
        )?;
    }
    let errors = all.errors(wide::EXEMPTIONS);
    for error in &errors {
        writeln!(out, "  VIOLATED: {error}")?;
    }
    if !errors.is_empty() {
        writeln!(out, "hint: change the models or the exemptions in model/src/catalog/wide.rs")?;
    }
    Ok(Some(errors))
}

/// Records the changed numbers of complete searches, unless a property is violated. Returns whether it wrote the file.
fn update(arguments: &Check, reports: &[Report], out: &mut impl Write) -> Result<bool> {
    let with = |status| reports.iter().filter(move |report| report.status() == status);
    if with(Status::Violated).next().is_some() {
        writeln!(out, "update: nothing was recorded, because a property is violated")?;
        return Ok(false);
    }
    if with(Status::Changed).next().is_none() {
        writeln!(out, "update: no complete search has a new number")?;
        return Ok(false);
    }
    // Another check may have written the file during the searches.
    let counts = Counts::read(arguments.counts.as_deref())?;
    let path = counts.path.clone();
    counts.update(with(Status::Changed).map(|report| (report.model.name, report.outcome.states)))?;
    writeln!(out, "update: recorded the new numbers in {}", path.display())?;
    Ok(true)
}

fn save(path: &Path, recording: Option<Recording>, out: &mut impl Write) -> Result<()> {
    let file = path.display();
    let Some(Recording { text, ending }) = recording else {
        return Ok(writeln!(out, "script: there is no counterexample, so {file} wasn't written")?);
    };
    if let Err(error) = std::fs::write(path, text) {
        // The violation matters more, so it keeps its exit code and its JSON.
        return Ok(writeln!(io::stderr(), "error: writing {file}: {error}")?);
    }
    let remark = match ending {
        Ending::Violated => "",
        Ending::Panicked(_) => "; its last command fails an assertion",
        Ending::Unnoticed | Ending::Diverged(_) => "; it reports no violation, and its last comment says why",
    };
    Ok(writeln!(out, "script: wrote {file}{remark}")?)
}
