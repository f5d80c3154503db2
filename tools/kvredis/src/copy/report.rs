//! Shows the progress of a copy, names the keys with problems, and decides the exit code.

use std::time::{Duration, Instant};

use cmdline::failure::{Exit, Failure};
use cmdline::output::{self, Format};
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;

use super::args::CopyArgs;
use super::error::Error;

/// Time between two lines of progress in a log, and between two updates on a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(200);

/// The result for one key.
pub(super) enum Verdict {
    Copied,
    Equal,
    /// It has expired or was deleted since the scan.
    Gone,
    Deleted,
    Different(&'static str),
    Missing,
    Extra,
    Failed(String),
}

#[derive(Clone, Copy, Default, PartialEq, Serialize)]
struct Counts {
    copied: u64,
    equal: u64,
    deleted: u64,
    different: u64,
    missing: u64,
    extra: u64,
    failed: u64,
}

impl Counts {
    fn describe(self) -> String {
        let Counts { copied, equal, deleted, different, missing, extra, failed } = self;
        let all = [
            (copied, "copied"),
            (equal, "equal"),
            (deleted, "deleted"),
            (different, "different"),
            (missing, "missing"),
            (extra, "only in the target"),
            (failed, "failed"),
        ];
        let parts = Vec::from_iter(
            all.iter().filter(|(count, _)| *count > 0).map(|(count, word)| format!("{count} {word}")),
        );
        if parts.is_empty() { "no keys".to_owned() } else { parts.join(", ") }
    }
}

struct State {
    counts: Counts,
    /// Numbers of the target's keys that were looked up in the source, and of the parts of large keys that were read.
    visited: usize,
    parts: usize,
    shown_at: Instant,
}

pub(super) struct Report {
    format: Format,
    bar: ProgressBar,
    began: Instant,
    state: Mutex<State>,
}

impl Report {
    /// `estimate` is the number of the source's keys.
    pub(super) fn new(format: Format, estimate: u64) -> Report {
        let bar = output::spinner();
        if let Ok(style) = ProgressStyle::with_template("{elapsed} {bar:20} {wide_msg}") {
            bar.set_style(style);
        }
        bar.set_length(estimate);
        bar.enable_steady_tick(TICK);
        let began = Instant::now();
        Report {
            format,
            bar,
            began,
            state: Mutex::new(State { counts: Counts::default(), visited: 0, parts: 0, shown_at: began }),
        }
    }

    pub(super) fn record(&self, database: u32, name: &[u8], verdict: Verdict) {
        let mut state = self.state.lock();
        let counts = &mut state.counts;
        let (count, problem) = match &verdict {
            Verdict::Gone => return,
            Verdict::Copied => (&mut counts.copied, None),
            Verdict::Equal => (&mut counts.equal, None),
            Verdict::Deleted => (&mut counts.deleted, None),
            Verdict::Different(reason) => (&mut counts.different, Some(("different", *reason))),
            Verdict::Missing => (&mut counts.missing, Some(("missing", "only in the source"))),
            Verdict::Extra => (&mut counts.extra, Some(("extra", "only in the target"))),
            Verdict::Failed(reason) => (&mut counts.failed, Some(("failed", reason.as_str()))),
        };
        *count += 1;
        if let Some((problem, reason)) = problem {
            // The summary reports a broken output.
            let _unwritten = self.bar.suspend(|| match self.format {
                Format::Json => output::object(json!({ "database": database, "key": output::json_bytes(name), "problem": problem, "reason": reason })),
                _ => output::line(format!("db{database} \"{}\": {reason}", name.escape_ascii())),
            });
        }
        self.show(&mut state);
    }

    pub(super) fn count_visited(&self, keys: usize) {
        let mut state = self.state.lock();
        state.visited += keys;
        self.show(&mut state);
    }

    pub(super) fn count_part(&self) {
        let mut state = self.state.lock();
        state.parts += 1;
        self.show(&mut state);
    }

    fn show(&self, state: &mut State) {
        if state.shown_at.elapsed() < if self.bar.is_hidden() { LOG_INTERVAL } else { TICK } {
            return;
        }
        state.shown_at = Instant::now();
        let mut text = state.counts.describe();
        for (count, what) in
            [(state.visited, "keys of the target checked"), (state.parts, "parts of large keys read")]
        {
            if count > 0 {
                text += &format!("; {count} {what}");
            }
        }
        if self.bar.is_hidden() {
            return output::message(format!("so far: {text}"));
        }
        let Counts { copied, equal, different, missing, failed, .. } = state.counts;
        self.bar.set_position(copied + equal + different + missing + failed);
        self.bar.set_message(text);
    }

    /// Prints the summary, also after an error.
    pub(super) fn finish(&self, args: &CopyArgs, ended: Result<(), Error>) -> Result<(), Failure> {
        self.bar.finish_and_clear();
        let counts = self.state.lock().counts;
        match self.format {
            Format::Json => output::object(counts)?,
            _ => output::line(format!(
                "{} in {}",
                counts.describe(),
                output::human_duration(self.began.elapsed())
            ))?,
        }
        ended.map_err(|error| {
            error.or_hint("the same command continues the copy").into_failure().after_writes()
        })?;
        if counts == Counts::default() && args.pattern != "*" {
            output::message(format!("warning: no key matches {:?}", args.pattern));
        }
        if counts.failed > 0 {
            Err(Failure::new(Exit::Failed, "INCOMPLETE", "some keys have failed"))
        } else if counts.different + counts.missing + counts.extra == 0 {
            Ok(())
        } else if args.compare {
            Err(Failure::new(Exit::CheckFailed, "DIFFERENT", "the two sides differ"))
        } else {
            Err(Failure::new(Exit::Precondition, "EXISTS", "some keys differ in the target")
                .hint("--replace overwrites them"))
        }
    }
}
