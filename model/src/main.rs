//! `model`: checks and explores the models of the shipped code.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand, ValueEnum};
use model::catalog::{self, Named};
use model::check::{Options, Outcome, Verdict};
use model::counterexample::{self, Ending, Recording};
use paxos::mutants::Mutant;

const USAGE: u8 = 2;
const VIOLATED: u8 = 9;
const UNDECIDED: u8 = 10;

/// Visits every state that the shipped code can reach within bounds.
#[derive(Parser)]
#[command(name = "model", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Names the models.
    List,
    /// Searches all states of a model, or of all models one after another.
    Check(Check),
    /// Walks through a model in the browser.
    Explore {
        /// A name from `list`.
        name: String,
        /// The address to listen on.
        #[arg(long, default_value = "127.0.0.1:3000")]
        address: SocketAddr,
    },
    /// Switches seeded bugs on, one after the other, and tells which layer of the suite catches each.
    Mutants(Mutants),
}

#[derive(clap::Args)]
struct Check {
    /// A name from `list`, or `all`.
    name: String,
    /// Longest time for each model, such as 500ms, 60s or 5m.
    #[arg(long, default_value = "60s", value_parser = scripted::budget::duration)]
    budget: Duration,
    /// Threads that search; all cores unless given.
    #[arg(long)]
    threads: Option<usize>,
    /// Switches a seeded bug on.
    #[arg(long, value_name = "BUG", value_parser = scripted::mutants::named)]
    mutant: Option<Mutant>,
    /// Writes the counterexample to this file, as a golden script that the laboratory opens. For one model of
    /// replicas, members or leases.
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,
}

#[derive(clap::Args)]
struct Mutants {
    /// The bugs; all of them if none is named.
    #[arg(value_parser = scripted::mutants::named)]
    names: Vec<Mutant>,
    /// The output format.
    #[arg(short, long, default_value = "text")]
    output: Format,
    /// Goes on to the layers after the first that catches a bug.
    #[arg(long)]
    every_layer: bool,
    /// Layers that run at a time; as many as there are cores unless given.
    #[arg(long)]
    processes: Option<usize>,
    /// Runs one layer, with the bug named if there is one, in this process, which the bug may end.
    #[arg(long, hide = true)]
    layer: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Json,
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Command::List => list(),
        Command::Check(which) => check(&which),
        Command::Explore { name, address } => explore(&name, address),
        Command::Mutants(which) => mutants(&which),
    };
    match done {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            let _closed = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn list() -> Result<u8> {
    let mut out = io::stdout().lock();
    for model in catalog::all() {
        writeln!(out, "{:<25} {:>9} states  {}", model.name, model.states, model.about)?;
    }
    Ok(0)
}

fn check(which: &Check) -> Result<u8> {
    let name = which.name.as_str();
    let models = match (name, catalog::named(name)) {
        (_, Some(model)) => vec![model],
        ("all", None) => catalog::all(),
        (_, None) => return unknown(name),
    };
    if which.script.is_some() && !models.iter().all(|model| counterexample::is_supported(&model.kind)) {
        return no_script(name);
    }
    if which.mutant.is_some() && cfg!(not(feature = "mutants")) {
        return scripted::mutants::instead("model", "bin", "model", "sim").context("starting cargo");
    }
    #[cfg(feature = "mutants")]
    let _on = which.mutant.map(paxos::mutants::switch_on);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = which.threads.unwrap_or(cores).max(1);
    let options = Options { budget: which.budget, threads, sought: None };
    let mut codes = Vec::new();
    for model in models {
        if let Some(path) = &which.script {
            let (outcome, recording) = counterexample::check(&model, which.mutant, options);
            codes.push(report(&model, &outcome, which)?);
            save(path, recording)?;
        } else {
            let outcome = model.kind.check(options);
            codes.push(report(&model, &outcome, which)?);
            if outcome.counterexample.is_some() && counterexample::is_supported(&model.kind) {
                let name = model.name;
                writeln!(
                    io::stdout(),
                    "hint: `check {name}` with `--script FILE` saves this run for the laboratory"
                )?;
            }
        }
    }
    // One violation outweighs any number of models without a decision.
    let worst = [VIOLATED, UNDECIDED].into_iter().find(|code| codes.contains(code));
    Ok(worst.unwrap_or(0))
}

fn save(path: &Path, recording: Option<Recording>) -> Result<()> {
    let file = path.display();
    let Some(Recording { text, ending }) = recording else {
        return Ok(writeln!(io::stdout(), "script: there is no counterexample, so {file} wasn't written")?);
    };
    std::fs::write(path, text).with_context(|| format!("writing {file}"))?;
    let remark = match ending {
        Ending::Violated => "",
        Ending::Panicked(_) => "; its last command fails an assertion",
        Ending::Unnoticed | Ending::Diverged(_) => "; it reports no violation, and its last comment says why",
    };
    Ok(writeln!(io::stdout(), "script: wrote {file}{remark}")?)
}

fn report(model: &Named, outcome: &Outcome, which: &Check) -> Result<u8> {
    let Check { budget, mutant, .. } = which;
    let mut out = io::stdout().lock();
    let name = model.name;
    let seconds = outcome.time.as_secs_f64().max(0.001);
    let states_per_second = (outcome.states as f64 / seconds).round();
    writeln!(out, "{name}: {}", model.about)?;
    let exhausted = if outcome.exhausted { "exhausted" } else { "not exhausted" };
    let Outcome { states, generated, steps, depth, .. } = outcome;
    writeln!(
        out,
        "  {states} unique states ({generated} generated, {steps} different steps of the shipped code), depth {depth}"
    )?;
    writeln!(out, "  {states_per_second} states/s, {seconds:.1} s, {exhausted}")?;
    for (property, verdict) in &outcome.verdicts {
        let word = match verdict {
            Verdict::Holds if outcome.exhausted => "holds",
            Verdict::Holds => "holds so far",
            Verdict::Possible => "possible",
            Verdict::Violated => "VIOLATED",
            Verdict::NotSeen if outcome.exhausted => "NEVER HAPPENS",
            Verdict::NotSeen => "not seen so far",
        };
        writeln!(out, "  {word:<15} {property}")?;
    }
    if let Some(lines) = &outcome.counterexample {
        writeln!(out)?;
        for line in lines {
            writeln!(out, "{line}")?;
        }
        writeln!(out)?;
    }
    match outcome.failed() {
        Some(property) => {
            let replay = match mutant {
                Some(bug) => format!("cargo run --release -p model -- check {name} --mutant {bug}"),
                None => format!("cargo x replay model {name}"),
            };
            writeln!(out, "{name}: violated, {property}\nreplay: {replay}")?;
        }
        None if !outcome.exhausted => {
            writeln!(out, "{name}: not decided within {budget:?}, {states} states so far")?;
            return Ok(UNDECIDED);
        }
        // A seeded bug changes the number of states.
        None if *states != model.states && mutant.is_none() => {
            let expected = model.states;
            writeln!(
                out,
                "{name}: exhausted, {states} states, but {expected} were expected: what the shipped code can do has changed"
            )?;
        }
        None => {
            writeln!(out, "{name}: exhausted, {states} states, all properties hold")?;
            return Ok(0);
        }
    }
    Ok(VIOLATED)
}

fn explore(name: &str, address: SocketAddr) -> Result<u8> {
    let Some(model) = catalog::named(name) else { return unknown(name) };
    // The explorer itself can't say that it couldn't listen.
    drop(TcpListener::bind(address).with_context(|| format!("listening on {address}"))?);
    writeln!(io::stderr(), "exploring {name} at http://{address}, until interrupted")?;
    model.kind.explore(address);
    Ok(0)
}

#[cfg(feature = "mutants")]
fn mutants(which: &Mutants) -> Result<u8> {
    use model::mutants::{self, Layer};

    if let Some(layer) = &which.layer {
        let layer = Layer::named(layer).context("no layer is called so")?;
        mutants::run_here(layer, which.names.first().copied())?;
        return Ok(0);
    }
    let named = if which.names.is_empty() { Mutant::ALL } else { &which.names };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let rows = mutants::all(named, which.every_layer, which.processes.unwrap_or(cores), |row| {
        let lines = mutants::text(row).into_iter().filter(|_| which.output == Format::Text);
        lines.into_iter().try_for_each(|line| writeln!(io::stdout(), "{line}")).map_err(Into::into)
    })?;
    match which.output {
        Format::Json => writeln!(io::stdout(), "{}", mutants::json(&rows))?,
        Format::Text => {
            let (caught, of) = mutants::caught(&rows);
            writeln!(io::stdout(), "caught {caught} of {of}")?;
        }
    }
    Ok(if mutants::is_good(&rows) { 0 } else { VIOLATED })
}

#[cfg(not(feature = "mutants"))]
fn mutants(_: &Mutants) -> Result<u8> {
    scripted::mutants::instead("model", "bin", "model", "sim").context("starting cargo")
}

fn no_script(name: &str) -> Result<u8> {
    let supported = catalog::all().into_iter().filter(|model| counterexample::is_supported(&model.kind));
    let names: Vec<&str> = supported.map(|model| model.name).collect();
    let reason = format!("--script needs one model of replicas, members or leases, not {name}");
    writeln!(io::stderr(), "error: {reason}\nhint: one of {}", names.join(", "))?;
    Ok(USAGE)
}

fn unknown(name: &str) -> Result<u8> {
    let names: Vec<&str> = catalog::all().iter().map(|model| model.name).collect();
    writeln!(io::stderr(), "error: no model is called {name}\nhint: one of {}, or all", names.join(", "))?;
    Ok(USAGE)
}
