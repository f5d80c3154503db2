//! Runs each layer in a process of its own, with a bug or without.

use std::io::{self, Write};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use paxos::mutants::{Mutant, switch_on};
use serde_json::{Value, json};

use super::layers::{Found, LAYERS, Layer};
use super::table;

/// Maximum duration of a layer. Layers take seconds, so one that takes longer than this never ends.
const LIMIT: Duration = Duration::from_secs(1200);

/// Options of [`all`].
#[derive(Clone, Copy, Debug)]
pub struct Options<'a> {
    /// Whether the remaining layers run after one has caught a bug.
    pub every_layer: bool,
    /// Number of layers that run at a time.
    pub processes: usize,
    /// The names of the layers that don't run without a bug.
    pub skip_baseline: &'a [String],
}

/// A layer that noticed a bug.
#[derive(Clone, Debug)]
pub struct Caught {
    /// The layer.
    pub layer: &'static Layer,
    /// The violation that it found.
    pub found: Found,
}

/// The result for one bug, or without a bug.
#[derive(Clone, Debug)]
pub struct Row {
    /// The bug, if one was on.
    pub mutant: Option<Mutant>,
    /// The first layer that noticed it, or all that did.
    pub caught: Vec<Caught>,
    /// The layers that passed, with their sizes.
    pub passed: Vec<(&'static Layer, u64)>,
    /// Duration of all layers together.
    pub time: Duration,
}

/// The result of one layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No violation. The size of the layer.
    Passed(u64),
    /// A violation.
    Found(Found),
}

/// Runs a layer in this process, which a bug may end. Reports its progress on standard output, for [`run`].
///
/// # Errors
/// If standard output is closed.
pub fn run_here(layer: &Layer, mutant: Option<Mutant>) -> Result<()> {
    let _on = mutant.map(switch_on);
    thread::spawn(|| {
        thread::sleep(LIMIT);
        report_line(&json!({ "stuck": LIMIT.as_secs() }));
        std::process::exit(1);
    });
    let outcome = (layer.run)(&mut |part, after| report_line(&json!({ "at": part, "after": after })));
    report_line(&match outcome {
        Ok(all) => json!({ "passed": all }),
        Err(Found { what, after }) => json!({ "found": what, "after": after }),
    });
    Ok(())
}

/// Writes a line for the process that started this one. If that process has ended, nobody needs the line.
fn report_line(line: &Value) {
    let mut out = io::stdout().lock();
    let _gone = writeln!(out, "{line}").and_then(|()| out.flush());
}

fn run(layer: &'static Layer, mutant: Option<Mutant>) -> Result<Outcome> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["mutants", "--layer", layer.name]).args(mutant.map(Mutant::name));
    // With a backtrace, the end of the assertion's text couldn't be found.
    command.env("RUST_BACKTRACE", "0");
    let output = command.output().context("starting a layer")?;
    outcome(&output).with_context(|| format!("{} with {mutant:?}", layer.name))
}

fn outcome(output: &Output) -> Result<Outcome> {
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let number = |line: &Value, name: &str| line[name].as_u64();
    let text = |line: &Value, name: &str| line[name].as_str().map(str::to_string);
    let Some(last) = lines.last() else {
        bail!("it said nothing: {}", String::from_utf8_lossy(&output.stderr))
    };
    if let Some(all) = number(last, "passed") {
        return Ok(Outcome::Passed(all));
    }
    let after = number(last, "after").unwrap_or(0);
    if let Some(what) = text(last, "found") {
        return Ok(Outcome::Found(Found { what, after }));
    }
    let at = lines.iter().rev().find_map(|line| Some((text(line, "at")?, number(line, "after")?)));
    let (part, before) = at.unwrap_or_default();
    let what = match number(last, "stuck") {
        Some(seconds) => format!("{part}: no end after {seconds} s"),
        None => format!("{part}: {}", assertion(&String::from_utf8_lossy(&output.stderr))?),
    };
    Ok(Outcome::Found(Found { what, after: before + 1 }))
}

/// The text of the assertion that ended a process.
fn assertion(stderr: &str) -> Result<String> {
    let lines = stderr.lines().skip_while(|line| !line.contains("panicked at")).skip(1);
    let text: Vec<&str> = lines.take_while(|line| !line.starts_with("note:")).map(str::trim).collect();
    if text.is_empty() {
        bail!("it ended without a word: {stderr}");
    }
    Ok(text.join(" "))
}

/// The layers to run, in order. The layer that is known to catch the bug is the first.
fn layers(mutant: Option<Mutant>, options: Options) -> Result<Vec<&'static Layer>> {
    let mut layers: Vec<&Layer> = LAYERS.iter().collect();
    if let Some(mutant) = mutant {
        let known = table::recorded_layer(mutant)?;
        layers.sort_by_key(|layer| Some(layer.name) != known.as_deref());
    } else {
        layers.retain(|layer| !options.skip_baseline.iter().any(|name| name == layer.name));
    }
    Ok(layers)
}

fn row(mutant: Option<Mutant>, options: Options) -> Result<Row> {
    let began = Instant::now();
    let mut caught = Vec::new();
    let mut passed = Vec::new();
    for layer in layers(mutant, options)? {
        match run(layer, mutant)? {
            Outcome::Passed(all) => passed.push((layer, all)),
            Outcome::Found(found) => {
                caught.push(Caught { layer, found });
                if !options.every_layer && mutant.is_some() {
                    break;
                }
            }
        }
    }
    Ok(Row { mutant, caught, passed, time: began.elapsed() })
}

/// Runs all layers without a bug, then with each of these bugs. Calls `on_row` with each
/// result, in this order.
///
/// # Errors
/// If a layer can't be run.
pub fn all(
    mutants: &[Mutant],
    options: Options,
    mut on_row: impl FnMut(&Row) -> Result<()>,
) -> Result<Vec<Row>> {
    let wanted: Vec<Option<Mutant>> = [None].into_iter().chain(mutants.iter().copied().map(Some)).collect();
    let next = AtomicUsize::new(0);
    let (sender, receiver) = std::sync::mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..options.processes.max(1) {
            let sender = sender.clone();
            let next = &next;
            let wanted = &wanted;
            scope.spawn(move || {
                while let Some(mutant) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if sender.send((*mutant, row(*mutant, options))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut early = Vec::new();
        let mut rows = Vec::new();
        for mutant in &wanted {
            let row = loop {
                if let Some(place) = early.iter().position(|(of, _): &(Option<Mutant>, _)| of == mutant) {
                    break early.swap_remove(place).1;
                }
                early.push(receiver.recv()?);
            };
            let row: Row = row?;
            on_row(&row)?;
            rows.push(row);
        }
        Ok(rows)
    })
}
