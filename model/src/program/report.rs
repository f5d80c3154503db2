//! The result of checking one model, as text and as JSON.

use std::io::{self, Write};

use bytesize::ByteSize;
use model::catalog::Named;
use model::check::{Outcome, Stop, Verdict};
use model::counterexample;
use serde_json::{Value, json};

use crate::arguments::Check;

/// The result of a check. Among several models, the greatest one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Status {
    Passed,
    /// All properties hold, but the number of states isn't the recorded one.
    Changed,
    Undecided,
    Interrupted,
    Violated,
}

impl Status {
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Status::Passed => 0,
            Status::Changed => 4,
            Status::Violated => 9,
            Status::Undecided => 10,
            Status::Interrupted => 130,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Status::Passed => "passed",
            Status::Changed => "changed",
            Status::Undecided => "undecided",
            Status::Interrupted => "interrupted",
            Status::Violated => "violated",
        }
    }
}

/// A finished search.
pub(crate) struct Report<'a> {
    pub(crate) arguments: &'a Check,
    pub(crate) model: Named,
    pub(crate) outcome: Outcome,
    pub(crate) recorded: Option<usize>,
    /// The peak of the process's resident memory during the search.
    pub(crate) memory: ByteSize,
}

impl Report<'_> {
    pub(crate) fn status(&self) -> Status {
        // The recorded numbers don't apply with a seeded bug.
        let is_changed = self.recorded != Some(self.outcome.states) && self.arguments.mutant.is_none();
        match self.outcome.stop {
            _ if self.outcome.failed().is_some() => Status::Violated,
            Some(Stop::Signal) => Status::Interrupted,
            Some(Stop::Budget | Stop::Memory) => Status::Undecided,
            None if is_changed => Status::Changed,
            None => Status::Passed,
        }
    }

    pub(crate) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let Report { model, outcome, memory, .. } = self;
        let Outcome { states, generated, steps, depth, .. } = outcome;
        let seconds = outcome.time.as_secs_f64().max(0.001);
        let states_per_second = (*states as f64 / seconds).round();
        let exhausted = if outcome.exhausted { "exhausted" } else { "not exhausted" };
        writeln!(out, "{}: {}", model.name, model.about)?;
        writeln!(
            out,
            "  {states} unique states ({generated} generated, {steps} different steps of the shipped code), depth {depth}"
        )?;
        writeln!(out, "  {states_per_second} states/s, {seconds:.1} s, {exhausted}")?;
        let collision = outcome.collision_probability();
        writeln!(out, "  {memory} of memory; probability of a fingerprint collision: {collision:.0e}")?;
        if let Some(reason) = &outcome.restart {
            writeln!(out, "  the search started again with fewer reductions, because {reason}")?;
        }
        if let Some(coverage) = &outcome.coverage {
            let missing = coverage.missing_kinds();
            let kinds = if missing.is_empty() { "none".to_string() } else { missing.join(", ") };
            writeln!(out, "  kinds of messages that didn't arrive: {kinds}")?;
        }
        for (property, verdict) in &outcome.verdicts {
            writeln!(out, "  {:<15} {property}", self.describe(*verdict))?;
        }
        if let Some(lines) = &outcome.counterexample {
            writeln!(out, "\n{}\n", lines.join("\n"))?;
        }
        writeln!(out, "{}", self.conclusion())?;
        if self.status() == Status::Violated { self.write_hints(out) } else { Ok(()) }
    }

    /// The result in one line.
    pub(crate) fn conclusion(&self) -> String {
        let name = self.model.name;
        let states = self.outcome.states;
        if let Some(property) = self.outcome.failed() {
            let remark =
                if self.outcome.exhausted { " (this must be possible, but never happens)" } else { "" };
            return format!("{name}: violated, {property}{remark}");
        }
        let Check { memory, .. } = self.arguments;
        let budget = self.arguments.budget_of(&self.model);
        let safe = format!("{name}: exhausted, {states} states, all properties hold");
        match (self.outcome.stop, self.recorded) {
            (Some(Stop::Budget), _) => {
                format!("{name}: not decided within {budget:?}, {states} states so far")
            }
            (Some(Stop::Memory), _) => format!("{name}: not decided within {memory}, {states} states so far"),
            (Some(Stop::Signal), _) => format!("{name}: interrupted, {states} states so far"),
            (None, _) if self.status() == Status::Passed => safe,
            (None, Some(recorded)) => format!("{safe}; the recorded number was {recorded}"),
            (None, None) => format!("{safe}; no number was recorded before"),
        }
    }

    pub(crate) fn json(&self) -> Value {
        let outcome = &self.outcome;
        let property = |(name, verdict): &(&str, Verdict)| json!({ "name": name, "verdict": self.describe(*verdict).to_lowercase() });
        let stopped_by = outcome.stop.map(|stop| match stop {
            Stop::Budget => "budget",
            Stop::Memory => "memory",
            Stop::Signal => "signal",
        });
        json!({
            "name": self.model.name,
            "status": self.status().name(),
            "states": outcome.states,
            "recorded_states": self.recorded,
            "depth": outcome.depth,
            "seconds": outcome.time.as_secs_f64(),
            "memory_bytes": self.memory.as_u64(),
            "collision_probability": outcome.collision_probability(),
            "exhausted": outcome.exhausted,
            "stopped_by": stopped_by,
            "restart": outcome.restart,
            "properties": outcome.verdicts.iter().map(property).collect::<Vec<_>>(),
            "counterexample": outcome.counterexample,
        })
    }

    fn describe(&self, verdict: Verdict) -> &'static str {
        match verdict {
            Verdict::Holds if self.outcome.exhausted => "holds",
            Verdict::Holds => "holds so far",
            Verdict::Possible => "possible",
            Verdict::Violated => "VIOLATED",
            Verdict::NotSeen if self.outcome.exhausted => "NEVER HAPPENS",
            Verdict::NotSeen => "not seen so far",
        }
    }

    fn write_hints(&self, out: &mut impl Write) -> io::Result<()> {
        let name = self.model.name;
        match self.arguments.mutant {
            Some(bug) => {
                writeln!(out, "replay: cargo run --release -p model -- check {name} --mutant {bug}")?
            }
            None => writeln!(out, "replay: cargo x replay model {name}")?,
        }
        let can_be_saved =
            self.outcome.counterexample.is_some() && counterexample::is_supported(&self.model.kind);
        if can_be_saved && self.arguments.script.is_none() {
            writeln!(out, "hint: `check {name}` with `--script FILE` saves this run for the laboratory")?;
        }
        Ok(())
    }
}
