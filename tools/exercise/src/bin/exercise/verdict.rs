//! Runs the judge on a program, saves its counterexample, and writes the report for a terminal.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow};
use exercise::process::Process;
use exercise::{Exercise, Failure, Options, Progress};

use crate::quoted;

/// The exit code for a solution that fails.
const FAILED: u8 = 9;
/// Maximum number of earlier counterexamples that are tried. The newest ones count.
const EARLIER_MAX: usize = 50;
/// Maximum number of lines of a trace in the terminal.
const TRACE_LINES_MAX: usize = 300;
/// Number of characters of the progress bar.
const BAR_WIDTH: usize = 30;

pub(crate) struct Request {
    pub(crate) exercise: Exercise,
    pub(crate) command: Vec<OsString>,
    pub(crate) options: Options,
    pub(crate) timeout: Duration,
    /// The folder of the counterexamples.
    pub(crate) folder: PathBuf,
    pub(crate) json: bool,
}

impl Request {
    /// Returns the report and the exit code.
    pub(crate) fn judge(mut self) -> Result<(String, u8)> {
        let mut process = Process::new(self.command.clone());
        process.timeout = self.timeout;
        process.start().map_err(|error| anyhow!(exercise::json::printable(&error)))?;
        let earlier = self.earlier();
        self.options.earlier = earlier.iter().map(|(_, script)| script.clone()).collect();

        let mut shown = String::new();
        let mut show = |line: String| {
            if line != shown && io::stderr().is_terminal() {
                let _ = write!(io::stderr(), "\r{line:50}\r");
            }
            shown = line;
        };
        let report = exercise::judge(self.exercise, Box::new(process), &self.options, &mut |progress| {
            show(bar(progress))
        });
        show(String::new());

        // A program that fails at its start has no run that is worth keeping.
        let saved =
            report.failure.as_ref().filter(|failure| failure.script.contains("\n> ")).and_then(|failure| {
                let warn = |error: &io::Error| {
                    eprintln!("warning: cannot save the run in {}: {error}", quoted(&self.folder))
                };
                self.save(&failure.script, &earlier).inspect_err(warn).ok()
            });
        let mut lines: Vec<_> =
            report.stages.iter().map(|stage| format!("{:13}{}", stage.name, stage.summary)).collect();
        match &report.failure {
            _ if self.json => lines = vec![serde_json::to_string(&report)?],
            Some(failure) => lines.extend(self.describe(failure, saved)),
            None => {
                let next = self.options.rules.next_options(self.exercise);
                lines.extend(next.map(|options| format!("\nThe next challenge is `{options}`.")));
                lines.push("\nPASSED: the judge found no mistake.".to_string());
            }
        }
        Ok((lines.join("\n").trim_start().to_string(), if report.failure.is_some() { FAILED } else { 0 }))
    }

    fn describe(&self, failure: &Failure, saved: Option<PathBuf>) -> Vec<String> {
        let mut lines = vec![format!("\nThe judge found this run in {}:\n", failure.stage)];
        let hidden = failure.trace.len().saturating_sub(TRACE_LINES_MAX);
        lines.extend((hidden > 0).then(|| format!("     ({hidden} earlier lines are left out)")));
        lines.extend_from_slice(&failure.trace[hidden..]);
        lines.push(format!("\nFAILED: {}", failure.property));
        lines.extend(failure.evidence.iter().map(|text| format!("  {}", text.replace('\n', "\n    "))));
        let command = self.command.iter().map(quoted).collect::<Vec<_>>().join(" ");
        lines.extend(
            saved.map(|path| format!("\nSee it in the laboratory: cargo lab {} -- {command}", quoted(path))),
        );
        lines
    }

    fn path(&self, number: u64) -> PathBuf {
        self.folder.join(format!("{}-{number}.txt", self.exercise.name()))
    }

    /// Returns the numbers and scripts of the saved counterexamples, newest first.
    fn earlier(&self) -> Vec<(u64, String)> {
        let prefix = format!("{}-", self.exercise.name());
        let number =
            |name: OsString| name.to_str()?.strip_prefix(&prefix)?.strip_suffix(".txt")?.parse::<u32>().ok();
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let mut numbers: Vec<u64> =
            entries.filter_map(|entry| number(entry.file_name()).map(u64::from)).collect();
        numbers.sort_unstable();
        let read = |number| {
            let path = self.path(number);
            let script = textfile::read(&path)
                .inspect_err(|error| eprintln!("warning: skipping {}: {error}", quoted(&path)));
            Some((number, script.ok()?))
        };
        numbers.into_iter().rev().take(EARLIER_MAX).filter_map(read).collect()
    }

    /// Saves a script under a new number, unless it is already there.
    fn save(&self, script: &str, earlier: &[(u64, String)]) -> io::Result<PathBuf> {
        if let Some((number, _)) = earlier.iter().find(|(_, other)| other == script) {
            return Ok(self.path(*number));
        }
        fs::create_dir_all(&self.folder)?;
        let mut number = earlier.first().map_or(0, |(number, _)| *number);
        loop {
            number += 1;
            match File::create_new(self.path(number)) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                file => return file?.write_all(script.as_bytes()).map(|()| self.path(number)),
            }
        }
    }
}

fn bar(Progress { stage, done, total }: Progress) -> String {
    let filled = "#".repeat((done.min(total) * BAR_WIDTH as u64 / total) as usize);
    format!("{stage:13}[{filled:BAR_WIDTH$}]")
}
