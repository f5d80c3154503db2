//! The three stages of the judge, and its report. Budgets count calls and events, so the verdict is the same on
//! every machine.

mod dice;
mod failure;
mod leaders;
mod random;
mod scenarios;
mod shrink;

use serde::Serialize;

pub use self::failure::Failure;
use self::leaders::Habits;
use self::random::Archive;
use crate::action::{Action, Command};
use crate::rules::{Milestone, Rules};
use crate::run::Run;
use crate::setting::Exercise;
use crate::solution::{Program, Solution};
use crate::violation::{Property, Violation, was_possible};
use crate::world::{Context, World};

/// The cost of a call of the program. An event whose answer is cached costs 1.
const CALL_COST: u64 = 60;
/// Maximum cost of the random runs, unless the learner sets their number.
const COST_MAX: u64 = 4_000_000;
/// The same for Paxos and for the early milestones of the store, where three strategies share it.
const QUORUM_COST_MAX: u64 = 5_000_000;
/// The same for the whole store, whose mistakes lie deeper.
const STORE_COST_MAX: u64 = 20_000_000;
/// Minimum cost of the runs that look for a clearer counterexample: about a second.
const SECOND_LOOK_COST_MIN: u64 = 300_000;

/// A way to play a random run.
#[derive(Clone, Copy)]
enum Strategy {
    Faults,
    Turns,
    Leaders,
    Outage,
}

/// The end of a series of random runs.
#[derive(Clone, Copy)]
enum Budget {
    Runs(u64),
    Cost(u64),
}

/// The settings of [`judge`].
#[derive(Default)]
pub struct Options {
    /// The scripts of earlier counterexamples. They run with the scenarios.
    pub earlier: Vec<String>,
    /// The seed of the random runs.
    pub seed: u64,
    /// Number of random runs, instead of as many as fit into the budget.
    pub runs: Option<u64>,
    /// The variant of the exercise.
    pub rules: Rules,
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

/// A run that violates a property with its last command.
#[derive(Clone)]
struct Counterexample {
    commands: Vec<Command>,
    violation: Violation,
}

impl Counterexample {
    fn crashes(&self) -> usize {
        self.commands.iter().filter(|command| matches!(command, Command::Single(Action::Crash(_)))).count()
    }
}

struct Judge<'a> {
    /// The world after all nodes have started.
    start: World,
    context: Context,
    options: &'a Options,
    /// The scenario or run that is running.
    place: String,
    passed: Vec<Passed>,
    /// The cost of all runs so far.
    cost: u64,
    /// Whether a failure is known, so that only wrong results are of interest.
    has_failed: bool,
    on_progress: &'a mut dyn FnMut(Progress),
}

/// Judges a program, and reports one failure.
pub fn judge(
    exercise: Exercise,
    program: Box<dyn Program>,
    options: &Options,
    on_progress: &mut dyn FnMut(Progress),
) -> Report {
    let mut judge = Judge {
        start: World::with_rules(exercise, options.rules),
        context: Context { solution: Solution::attached(program), trace: None },
        options,
        place: "the first step".to_string(),
        passed: Vec::new(),
        cost: 0,
        has_failed: false,
        on_progress,
    };
    let failure = judge.run_stages().err().map(|found| judge.explain(found));
    Report { stages: judge.passed, failure }
}

impl Judge<'_> {
    fn run_stages(&mut self) -> Result<(), Counterexample> {
        (self.on_progress)(Progress { stage: "scenarios", done: 0, total: 1 });
        was_possible(self.start.start(&mut self.context))
            .map_err(|violation| Counterexample { commands: Vec::new(), violation })?;
        let scenarios = scenarios::all(self.start.exercise, &self.options.earlier);
        let mut lacks_terms = self.start.election.is_some();
        for (name, commands) in &scenarios {
            self.place = format!("the scenario \"{name}\"");
            let end = self.try_script(commands)?;
            lacks_terms &= !end.election.is_some_and(|election| election.has_terms());
        }
        let mut summary = format!("{} passed", scenarios.len());
        if lacks_terms {
            summary += "; no reply had a `leader_term`, so two leaders of one term would go unnoticed";
        }
        self.passed.push(Passed { name: "scenarios", summary });

        let runs = self.random_runs("random runs", self.budget(1), self.strategies())?;
        let summary = format!("{runs} passed, with lost, late and repeated messages, partitions and crashes");
        self.passed.push(Passed { name: "random runs", summary });

        let runs = self.random_runs("progress", self.budget(10), &[(Strategy::Outage, 1)])?;
        let summary = format!("every request was answered after each of {runs} outages");
        self.passed.push(Passed { name: "progress", summary });
        Ok(())
    }

    fn budget(&self, divisor: u64) -> Budget {
        match self.options.runs {
            Some(runs) => Budget::Runs(runs.div_ceil(divisor)),
            None => Budget::Cost(self.cost_max() / divisor),
        }
    }

    fn cost_max(&self) -> u64 {
        match self.start.exercise {
            Exercise::Store if self.start.rules.milestone == Milestone::Reads => STORE_COST_MAX,
            Exercise::Store | Exercise::Paxos => QUORUM_COST_MAX,
            Exercise::Once | Exercise::Backup | Exercise::Move | Exercise::Commit => COST_MAX,
        }
    }

    /// Returns the strategies of the random runs, each with its share of the cost.
    fn strategies(&self) -> &'static [(Strategy, u64)] {
        match self.start.exercise {
            Exercise::Paxos => &[(Strategy::Leaders, 1), (Strategy::Faults, 1), (Strategy::Turns, 3)],
            Exercise::Store => &[(Strategy::Leaders, 2), (Strategy::Faults, 1), (Strategy::Turns, 1)],
            Exercise::Once | Exercise::Backup | Exercise::Move | Exercise::Commit => &[(Strategy::Faults, 1)],
        }
    }

    /// Runs the commands that are possible, reads all keys, and returns the last world.
    fn try_script(&mut self, commands: &[Command]) -> Result<World, Counterexample> {
        self.try_run(|run| {
            for command in commands {
                run.attempt(command.clone())?;
            }
            random::read_back(run, 0)?;
            Ok(run.world.clone())
        })
    }

    fn try_run<T>(
        &mut self,
        play: impl FnOnce(&mut Run<'_>) -> Result<T, Violation>,
    ) -> Result<T, Counterexample> {
        if self.context.solution.is_full() {
            self.context.solution.forget();
        }
        let Solution { calls, requests, .. } = self.context.solution;
        let mut run = Run::new(self.start.clone(), &mut self.context);
        if self.has_failed {
            run.ignore_stalls();
        }
        let outcome = play(&mut run);
        // A timeout is one action with many requests, and a lost message is an action without any.
        let events = (run.context.solution.requests - requests).max(run.actions.len() as u64);
        self.cost += events.max(1) + CALL_COST * (run.context.solution.calls - calls);
        outcome.map_err(|violation| Counterexample { commands: run.commands, violation })
    }

    /// Spends a budget, and returns the number of runs.
    fn random_runs(
        &mut self,
        stage: &'static str,
        budget: Budget,
        strategies: &[(Strategy, u64)],
    ) -> Result<u64, Counterexample> {
        let mut archive = Archive::default();
        let mut habits = None;
        let mut costs = vec![0; strategies.len()];
        let mut runs = 0;
        loop {
            let (done, total) = match budget {
                Budget::Runs(total) => (runs, total),
                Budget::Cost(total) => (costs.iter().sum(), total),
            };
            if done >= total {
                return Ok(runs);
            }
            (self.on_progress)(Progress { stage, done, total });
            let index =
                (0..costs.len()).min_by_key(|index| costs[*index] / strategies[*index].1).unwrap_or_default();
            runs += 1;
            self.place = format!("the stage \"{stage}\" (run {runs} of seed {})", self.options.seed);
            let seed = crate::json::digest(self.options.seed, runs.to_le_bytes());
            let before = self.cost;
            match (strategies[index].0, &habits) {
                (Strategy::Faults, _) => self.try_run(|run| random::with_faults(run, seed))?,
                (Strategy::Turns, _) => self.try_run(|run| random::with_turns(run, seed, &mut archive))?,
                (Strategy::Outage, _) => self.try_run(|run| random::with_outage(run, seed))?,
                (Strategy::Leaders, None) => habits = Some(self.try_run(Habits::observe)?),
                (Strategy::Leaders, Some(habits)) => {
                    self.try_run(|run| leaders::with_changes(run, seed, habits))?
                }
            }
            costs[index] += self.cost - before;
        }
    }

    /// Shrinks and describes a counterexample, or a clearer one if there is one.
    fn explain(&mut self, mut found: Counterexample) -> Failure {
        self.has_failed = true;
        // A mistake that was hard to find is hard to find again.
        let budget = Budget::Cost(self.cost.clamp(SECOND_LOOK_COST_MIN, self.cost_max() / 4));
        loop {
            (self.on_progress)(Progress { stage: "shrinking", done: 0, total: 1 });
            found = shrink::shrink(&self.start, &mut self.context, found);
            // The description comes first, because the program may fail for good in a later run.
            let failure = failure::describe(&self.start, &mut self.context, &mut found, &self.place);
            match self.look_again(&found, budget) {
                Err(clearer) if clearer.violation.property != Property::Program => found = clearer,
                Ok(()) | Err(_) => return failure,
            }
        }
    }

    /// Looks for a wrong result behind a stall, or for one that needs fewer crashes.
    fn look_again(&mut self, found: &Counterexample, budget: Budget) -> Result<(), Counterexample> {
        let property = found.violation.property;
        if property == Property::Progress {
            self.try_script(&found.commands)?;
        } else if property != Property::Program && found.crashes() > 0 {
            self.start.crashes_left = found.crashes() - 1;
        } else {
            return Ok(());
        }
        self.random_runs("second look", budget, self.strategies()).map(drop)
    }
}
