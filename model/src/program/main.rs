//! `model`: checks and explores the models of the shipped code.

mod arguments;
mod check;
mod counts;
mod progress;
mod report;
mod walk;

use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use model::catalog::{self, Named};
use model::counterexample;
use serde_json::json;

use arguments::{Arguments, Check, Command, Format, Mutants};
use counts::Counts;

const USAGE: u8 = 2;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Command::List { output } => list(output),
        Command::Check(which) => check(&which),
        Command::Explore { name, address } => explore(&name, address),
        Command::Mutants(which) => mutants(&which),
        Command::Walk(which) => walk::run(&which),
    };
    match done {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            let _closed = writeln!(io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn list(format: Format) -> Result<u8> {
    let counts = Counts::read(None)?;
    let models = catalog::with_deep();
    let mut out = io::stdout().lock();
    if format == Format::Json {
        let object = |model: &Named| {
            let Named { name, about, .. } = model;
            json!({ "name": name, "about": about, "deep": model.is_deep(), "states": counts.get(name) })
        };
        writeln!(out, "{}", json!({ "v": 1, "models": models.iter().map(object).collect::<Vec<_>>() }))?;
        return Ok(0);
    }
    for model in models {
        let states = counts.get(model.name).map_or("?".to_string(), |states| states.to_string());
        writeln!(out, "{:<25} {states:>9} states  {}", model.name, model.about)?;
    }
    Ok(0)
}

fn check(which: &Check) -> Result<u8> {
    let mut models = Vec::new();
    for name in &which.names {
        match (name.as_str(), catalog::named(name)) {
            (_, Some(model)) => models.push(model),
            ("all", None) => models.extend(catalog::all()),
            ("deep", None) => models.extend(catalog::deep::all()),
            (_, None) => return unknown(name),
        }
    }
    let has_script = matches!(&models[..], [model] if counterexample::is_supported(&model.kind));
    if which.script.is_some() && !has_script {
        return no_script(&which.names.join(" "));
    }
    if which.mutant.is_some() && cfg!(not(feature = "mutants")) {
        return scripted::mutants::instead("model", "bin", "model", "sim").context("starting cargo");
    }
    #[cfg(feature = "mutants")]
    let _on = which.mutant.map(paxos::mutants::switch_on);
    check::run(which, models)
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
    use paxos::mutants::Mutant;

    if let Some(layer) = &which.layer {
        let layer = Layer::named(layer).context("no layer is called so")?;
        mutants::run_here(layer, which.names.first().copied())?;
        return Ok(0);
    }
    let named = if which.names.is_empty() { Mutant::ALL } else { &which.names };
    for name in &which.skip_baseline {
        Layer::named(name).with_context(|| format!("no layer is called {name}"))?;
    }
    let options = mutants::Options {
        every_layer: which.every_layer,
        processes: which.processes.unwrap_or_else(arguments::cores),
        skip_baseline: &which.skip_baseline,
    };
    let rows = mutants::all(named, options, |row| {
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
    Ok(if mutants::is_good(&rows) { 0 } else { report::Status::Violated.exit_code() })
}

#[cfg(not(feature = "mutants"))]
fn mutants(_: &Mutants) -> Result<u8> {
    scripted::mutants::instead("model", "bin", "model", "sim").context("starting cargo")
}

fn no_script(name: &str) -> Result<u8> {
    let supported =
        catalog::with_deep().into_iter().filter(|model| counterexample::is_supported(&model.kind));
    let names: Vec<&str> = supported.map(|model| model.name).collect();
    let reason = format!("--script needs one model of replicas, members or leases, not {name}");
    writeln!(io::stderr(), "error: {reason}\nhint: one of {}", names.join(", "))?;
    Ok(USAGE)
}

fn unknown(name: &str) -> Result<u8> {
    let names: Vec<&str> = catalog::with_deep().iter().map(|model| model.name).collect();
    writeln!(
        io::stderr(),
        "error: no model is called {name}\nhint: one of {}, all or deep",
        names.join(", ")
    )?;
    Ok(USAGE)
}
