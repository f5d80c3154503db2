//! The four stages of the judge, and its report. Budgets count calls and events, so the verdict is the same on
//! every machine.

mod random;
mod scenarios;
mod search;
mod shrink;

use serde::Serialize;

use self::random::Archive;
use crate::action::Command;
use crate::recording::Recording;
use crate::run::Run;
use crate::setting::Exercise;
use crate::solution::{Program, Solution};
use crate::violation::{Violation, was_possible};
use crate::world::{Context, World};

/// The cost of a call of the program. An event whose answer is cached costs 1.
const CALL_COST: u64 = 60;
/// Maximum cost of the random runs, unless the learner sets their number.
const COST_MAX: u64 = 4_000_000;
/// The same for the store, whose mistakes lie deeper.
const STORE_COST_MAX: u64 = 20_000_000;
/// Maximum size of the answers in a script. The laboratory opens 512 KiB.
const RECORDING_BYTES_MAX: usize = 450 << 10;

/// Plays the random run of a seed.
type Play<'a> = &'a mut dyn FnMut(&mut Run<'_>, u64) -> Result<(), Violation>;

/// The settings of [`judge`].
#[derive(Default)]
pub struct Options {
    /// The scripts of earlier counterexamples. They run with the scenarios.
    pub earlier: Vec<String>,
    /// The seed of the random runs.
    pub seed: u64,
    /// Number of random runs, instead of as many as fit into the budget.
    pub runs: Option<u64>,
}

/// The state of a running judge.
#[derive(Clone, Copy, Serialize)]
pub struct Progress {
    /// The name of the stage.
    pub stage: &'static str,
    /// The finished part of `total`.
    pub done: u64,
    /// The work of the stage.
    pub total: u64,
}

/// The verdict.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The stages that passed.
    pub stages: Vec<Passed>,
    /// The first failure. Without one, the solution passes.
    pub failure: Option<Failure>,
}

/// A stage that passed.
#[derive(Debug, Serialize)]
pub struct Passed {
    /// Its name.
    pub name: &'static str,
    /// What it covered.
    pub summary: String,
}

/// A shrunk counterexample.
#[derive(Debug, Serialize)]
pub struct Failure {
    /// The scenario, run or search that found it.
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

/// A run that violates a property with its last command.
#[derive(Clone)]
struct Counterexample {
    commands: Vec<Command>,
    violation: Violation,
}

struct Judge<'a> {
    /// The world after all nodes have started.
    start: World,
    context: Context,
    /// The scenario, run or search that is running.
    place: String,
    passed: Vec<Passed>,
    on_progress: &'a mut dyn FnMut(Progress),
}

/// Judges a program, and stops at its first failure.
pub fn judge(
    exercise: Exercise,
    program: Box<dyn Program>,
    options: &Options,
    on_progress: &mut dyn FnMut(Progress),
) -> Report {
    let context = Context { solution: Solution::attached(program), trace: None };
    let mut judge = Judge {
        start: World::new(exercise),
        context,
        place: "the first step".to_string(),
        passed: Vec::new(),
        on_progress,
    };
    let failure = judge.run_stages(options).err().map(|found| judge.explain(found));
    Report { stages: judge.passed, failure }
}

impl Judge<'_> {
    fn run_stages(&mut self, options: &Options) -> Result<(), Counterexample> {
        let exercise = self.start.exercise;
        (self.on_progress)(Progress { stage: "scenarios", done: 0, total: 1 });
        was_possible(self.start.start(&mut self.context))
            .map_err(|violation| Counterexample { commands: Vec::new(), violation })?;
        let scenarios = scenarios::all(exercise, &options.earlier);
        for (name, commands) in &scenarios {
            self.place = format!("the scenario \"{name}\"");
            self.try_run(|run| {
                commands.iter().try_for_each(|command| run.attempt(command.clone()).map(drop))?;
                random::read_back(run, 0)
            })?;
        }
        self.passed.push(Passed { name: "scenarios", summary: format!("{} passed", scenarios.len()) });

        let mut archive = Archive::default();
        let mut kinds: [Play<'_>; 2] =
            [&mut random::with_faults, &mut |run, seed| random::with_turns(run, seed, &mut archive)];
        let count = if exercise.tolerated_failures() > 0 { 2 } else { 1 };
        let runs = self.random_runs("random runs", options, 1, &mut kinds[..count])?;
        let summary = format!("{runs} passed, with lost, late and repeated messages, partitions and crashes");
        self.passed.push(Passed { name: "random runs", summary });

        let runs = self.random_runs("progress", options, 10, &mut [&mut random::with_outage])?;
        self.passed.push(Passed {
            name: "progress",
            summary: format!("every request was answered after each of {runs} outages"),
        });

        self.place = "the search".to_string();
        let summary = search::search(&self.start, &mut self.context, self.on_progress)?;
        self.passed.push(Passed { name: "search", summary });
        Ok(())
    }

    /// Returns the number of events.
    fn try_run(
        &mut self,
        play: impl FnOnce(&mut Run<'_>) -> Result<(), Violation>,
    ) -> Result<u64, Counterexample> {
        if self.context.solution.is_full() {
            self.context.solution.forget();
        }
        let mut run = Run::new(self.start.clone(), &mut self.context);
        play(&mut run).map_err(|violation| Counterexample { commands: run.commands, violation })?;
        Ok(run.actions.len() as u64)
    }

    /// Divides the budget by `divisor`, and spends it. A second kind of runs gets three quarters.
    /// Returns the number of runs.
    fn random_runs(
        &mut self,
        stage: &'static str,
        options: &Options,
        divisor: u64,
        kinds: &mut [Play<'_>],
    ) -> Result<u64, Counterexample> {
        let budget = if self.start.exercise == Exercise::Store { STORE_COST_MAX } else { COST_MAX };
        let total = options.runs.unwrap_or(budget).div_ceil(divisor);
        let mut costs = vec![0; kinds.len()];
        let mut runs = 0;
        loop {
            let done = if options.runs.is_some() { runs } else { costs.iter().sum() };
            if done >= total {
                return Ok(runs);
            }
            (self.on_progress)(Progress { stage, done, total });
            let kind = (0..kinds.len()).min_by_key(|kind| costs[*kind] / [1, 3][*kind]).unwrap_or_default();
            let calls = self.context.solution.calls;
            runs += 1;
            self.place = format!("the stage \"{stage}\" (run {runs} of seed {})", options.seed);
            costs[kind] +=
                self.try_run(|run| kinds[kind](run, crate::json::digest(options.seed, runs.to_le_bytes())))?;
            costs[kind] += CALL_COST * (self.context.solution.calls - calls);
        }
    }

    fn explain(&mut self, mut found: Counterexample) -> Failure {
        (self.on_progress)(Progress { stage: "shrinking", done: 0, total: 1 });
        found = shrink::shrink(&self.start, &mut self.context, found);
        // State outside of `state` and `disk` causes violations that make no sense, so all calls are repeated.
        self.context.solution.is_suspected = true;
        self.replay(&found.commands);
        self.context.solution.is_suspected = false;
        self.context.solution.recording = Some(Recording::default());
        let (steps, violation) = self.replay(&found.commands);
        let Violation { property, evidence } = violation.unwrap_or(found.violation);

        let mut script = Vec::new();
        let mut trace = Vec::new();
        for (number, (command, lines)) in (1..).zip(&steps) {
            script.push(format!("> {command}"));
            // Most commands only repeat the first line of their trace.
            let is_single = number > 1 && matches!(found.commands[number - 2], Command::Single(_));
            let mut lines = Some(command).filter(|_| lines.is_empty() || !is_single).into_iter().chain(lines);
            trace.extend(lines.next().map(|line| format!("{number:3}  {line}")));
            trace.extend(lines.map(|line| format!("     {line}")));
        }
        let recording = self.context.solution.recording.take().unwrap_or_default().lines();
        if recording.iter().map(String::len).sum::<usize>() <= RECORDING_BYTES_MAX {
            script.extend(recording);
        } else {
            script.insert(
                0,
                "# The answers were too large to record, so this script needs its program.".to_string(),
            );
        }
        Failure {
            stage: self.place.clone(),
            property: property.name(),
            evidence: evidence.iter().map(|(step, text)| format!("Step {}: {text}", step + 1)).collect(),
            trace,
            script: script.join("\n") + "\n",
        }
    }

    /// Runs commands from the very start up to a violation. Returns each one with its trace.
    fn replay(&mut self, commands: &[Command]) -> (Vec<(String, Vec<String>)>, Option<Violation>) {
        let exercise = self.start.exercise;
        self.context.trace = Some(Vec::new());
        let mut run = Run::new(World::new(exercise), &mut self.context);
        let lines = |run: &mut Run<'_>| run.context.trace.replace(Vec::new()).unwrap_or_default();
        let mut outcome = was_possible(run.world.start(run.context));
        let mut steps = vec![(format!("exercise {}", exercise.name()), lines(&mut run))];
        for command in commands {
            if outcome.is_ok() {
                outcome = run.attempt(command.clone());
                steps.push((command.to_string(), lines(&mut run)));
            }
        }
        (steps, outcome.err())
    }
}
