//! `model walk`: runs [`scripted::walk`] within limits, and prints a failure as a script.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::panic;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use scripted::walk::{Failure, Walk};

use crate::arguments;
use crate::progress::Progress;
use crate::report::Status;

/// Maximum time of a walk without `--budget` and `--runs`.
const BUDGET: Duration = Duration::from_secs(60);

/// Walks until a limit or the first failure, and returns the exit code.
pub(crate) fn run(arguments: &arguments::Walk) -> Result<u8> {
    if arguments.mutant.is_some() && cfg!(not(feature = "mutants")) {
        return scripted::mutants::instead("model", "bin", "model", "sim").context("starting cargo");
    }
    #[cfg(feature = "mutants")]
    let _on = arguments.mutant.map(paxos::mutants::switch_on);
    let seed = arguments.seed.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
    let mut out = io::stdout();
    writeln!(out, "walk: seed {seed}")?;
    let mut walk = Walk::new(seed);
    let Err(mut failure) = search(arguments, &mut walk) else {
        writeln!(out, "{}, no violation", figures(&walk))?;
        return Ok(0);
    };
    shrink_silently(&mut failure);
    let script = failure.script(arguments.mutant);
    writeln!(out, "\n{script}")?;
    if let Some(path) = &arguments.script {
        match std::fs::write(path, script) {
            Ok(()) => writeln!(out, "script: wrote {}", path.display())?,
            // The violation matters more, so it keeps its exit code.
            Err(error) => writeln!(io::stderr(), "error: writing {}: {error}", path.display())?,
        }
    }
    let bug = arguments.mutant.map_or(String::new(), |bug| format!(" --mutant {bug}"));
    writeln!(out, "replay: model walk --seed {seed} --runs {}{bug} --script run.txt", walk.runs())?;
    writeln!(out, "{}, {failure}", figures(&walk))?;
    Ok(Status::Violated.exit_code())
}

fn search(arguments: &arguments::Walk, walk: &mut Walk) -> Result<(), Failure> {
    let budget = arguments.budget.unwrap_or(if arguments.runs.is_some() { Duration::MAX } else { BUDGET });
    let runs = arguments.runs.unwrap_or(u64::MAX);
    let progress = Progress::new("walk", Some(100));
    let began = Instant::now();
    while walk.runs() < runs && began.elapsed() < budget {
        walk.run()?;
        let share = began.elapsed().div_duration_f64(budget).max(walk.runs() as f64 / runs as f64);
        let line = format!("{}, {} s", figures(walk), began.elapsed().as_secs());
        progress.show_line((share * 100.0) as usize, line);
    }
    Ok(())
}

/// Shrinking repeats a failed assertion many times, and its message has been printed already.
fn shrink_silently(failure: &mut Failure) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    failure.shrink();
    panic::set_hook(print);
}

fn figures(walk: &Walk) -> String {
    format!("walk: {} runs, {} commands, {} situations", walk.runs(), walk.commands(), walk.situations())
}
