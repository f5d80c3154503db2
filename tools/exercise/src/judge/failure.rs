//! Turns a counterexample into a trace for the learner and a script for the laboratory.

use serde::Serialize;

use super::Counterexample;
use crate::action::Command;
use crate::json::printable;
use crate::recording::Recording;
use crate::run::Run;
use crate::violation::{Property, Violation, was_possible};
use crate::world::{Context, Status, World};

/// Maximum size of the answers in a script. The laboratory opens 512 KiB.
const RECORDING_BYTES_MAX: usize = 450 << 10;

/// A shrunk counterexample.
#[derive(Debug, Serialize)]
pub struct Failure {
    /// The scenario or run that found it.
    pub stage: String,
    /// The name of the violated property.
    pub property: &'static str,
    /// Sentences that explain it. A stack trace has several lines.
    pub evidence: Vec<String>,
    /// Its events, with the numbers of their steps.
    pub trace: Vec<String>,
    /// Its commands and the program's answers, for the laboratory.
    pub script: String,
}

/// A run from the very start up to a violation.
struct Replay {
    /// Each command with its trace, if the context takes one.
    steps: Vec<(String, Vec<String>)>,
    violation: Option<Violation>,
    end: World,
}

/// Describes a counterexample. Corrects its violation if the program turns out not to be deterministic.
pub(super) fn describe(
    start: &World,
    context: &mut Context,
    found: &mut Counterexample,
    stage: &str,
) -> Failure {
    // Only a run without a trace waits to the end.
    let is_stall = found.violation.property == Property::Progress;
    let end = is_stall.then(|| replay(start, context, &found.commands).end);
    context.trace = Some(Vec::new());
    // State outside of `state` and `disk` causes violations that make no sense, so all calls are repeated.
    context.solution.is_suspected = true;
    replay(start, context, &found.commands);
    context.solution.is_suspected = false;
    context.solution.recording = Some(Recording::default());
    let Replay { steps, violation, .. } = replay(start, context, &found.commands);
    context.trace = None;
    if let Some(violation) = violation {
        found.violation = violation;
    }

    let mut trace = numbered(&steps, &found.commands);
    trace.extend(end.iter().flat_map(final_states));
    let mut script: Vec<_> = steps.iter().map(|(command, _)| format!("> {command}")).collect();
    let recording = context.solution.recording.take().unwrap_or_default().lines();
    if recording.iter().map(String::len).sum::<usize>() <= RECORDING_BYTES_MAX {
        script.extend(recording);
    } else {
        script.insert(
            0,
            "# The answers were too large to record, so this script needs its program.".to_string(),
        );
    }
    let Violation { property, evidence } = &found.violation;
    Failure {
        stage: stage.to_string(),
        property: property.name(),
        evidence: evidence.iter().map(|(step, text)| format!("Step {}: {text}", step + 1)).collect(),
        trace,
        script: script.join("\n") + "\n",
    }
}

fn replay(start: &World, context: &mut Context, commands: &[Command]) -> Replay {
    let mut run = Run::new(World::with_rules(start.exercise, start.rules), context);
    let lines = |run: &mut Run<'_>| run.context.trace.as_mut().map(std::mem::take).unwrap_or_default();
    let mut outcome = was_possible(run.world.start(run.context));
    let mut steps = vec![(format!("exercise {}{}", start.exercise.name(), start.rules), lines(&mut run))];
    for command in commands {
        if outcome.is_ok() {
            outcome = run.attempt(command.clone());
            steps.push((command.to_string(), lines(&mut run)));
        }
    }
    Replay { steps, violation: outcome.err(), end: run.world }
}

/// Numbers the steps. The events within a command such as `settle` get numbers such as 7.2.
fn numbered(steps: &[(String, Vec<String>)], commands: &[Command]) -> Vec<String> {
    let mut trace = Vec::new();
    for (number, (command, lines)) in (1..).zip(steps) {
        // Most commands only repeat the first line of their trace.
        let is_single = number > 1 && matches!(commands[number - 2], Command::Single(_));
        let mut lines = Some(command).filter(|_| lines.is_empty() || !is_single).into_iter().chain(lines);
        trace.extend(lines.next().map(|line| format!("{number:3}  {line}")));
        let mut events = 0;
        for line in lines {
            if is_single || number == 1 {
                trace.push(format!("     {line}"));
            } else if line.starts_with(' ') {
                trace.push(format!("        {line}"));
            } else {
                events += 1;
                trace.push(format!("{number:3}.{events:<3} {line}"));
            }
        }
    }
    trace
}

fn final_states(world: &World) -> Vec<String> {
    let mut lines = vec![String::new(), "The final states, after the long wait:".to_string()];
    for node in &world.nodes {
        let timers = world.timers.iter().filter(|timer| timer.node == node.name);
        let names: Vec<_> = timers.map(|timer| &*timer.name).collect();
        let condition = match node.status {
            Status::Up if names.is_empty() => "has no timer".to_string(),
            Status::Up => format!("has timers: {}", printable(&names.join(", "))),
            Status::Crashed | Status::Gone => "is down".to_string(),
        };
        lines.push(format!("     {} {condition}", node.name));
        lines.extend(node.facts().iter().map(|fact| format!("       {fact}")));
    }
    lines
}
