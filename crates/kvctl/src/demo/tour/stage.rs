//! Shows the commands of the tour, runs them in the shell, and waits for Enter on a terminal.

use std::io;

use client::Client;
use comfy_table::Color;

use super::observer::Observer;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::shell::{PROMPT, Shell};

/// The reason why a step ends early.
pub(super) enum Stop {
    /// The user has pressed Ctrl-D.
    Quit,
    /// The cluster didn't do what the step says.
    Untrue(String),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl From<client::Error> for Stop {
    fn from(error: client::Error) -> Stop {
        Stop::Failed(error.into())
    }
}

/// The means of a step.
pub(super) struct Stage {
    shell: Shell,
    pub(super) observer: Observer,
    waits_for_enter: bool,
}

impl Stage {
    pub(super) fn new(shell: Shell, observer: Observer) -> Stage {
        Stage { shell, observer, waits_for_enter: output::has_terminal() }
    }

    /// Prints a line, and waits at its end for Enter.
    pub(super) async fn pause(&self, line: &str) -> Result<(), Stop> {
        if !self.waits_for_enter {
            return Ok(output::line(line)?);
        }
        output::data(format!("{line}   {} ", output::painted("[Enter]", Color::Yellow)).as_bytes())?;
        // Another thread reads, so that this one can handle signals and keep the connections alive.
        let read = tokio::task::spawn_blocking(|| {
            io::BufRead::read_until(&mut io::stdin().lock(), b'\n', &mut Vec::new())
        });
        if matches!(read.await, Ok(Ok(1..))) {
            return Ok(());
        }
        output::line("")?;
        Err(Stop::Quit)
    }

    /// Runs a command that must succeed.
    pub(super) async fn run(&mut self, command: &str) -> Result<(), Stop> {
        self.run_expecting(command, Exit::Done).await
    }

    /// Runs a command that must end with this exit code.
    pub(super) async fn run_expecting(&mut self, command: &str, expected: Exit) -> Result<(), Stop> {
        output::line(format!("{PROMPT}{command}"))?;
        self.execute(command, expected).await
    }

    /// Runs a command after Enter, so that there is time to look at the console before it.
    pub(super) async fn run_after_pause(&mut self, command: &str) -> Result<(), Stop> {
        self.pause(&format!("{PROMPT}{command}")).await?;
        self.execute(command, Exit::Done).await
    }

    /// Returns the client that the commands use.
    pub(super) async fn client(&mut self) -> Result<Client, Failure> {
        self.shell.client().await
    }

    async fn execute(&mut self, command: &str, expected: Exit) -> Result<(), Stop> {
        let exit = self.shell.run_all(command).await.map_or_else(|failure| failure.exit(), |()| Exit::Done);
        if exit == expected {
            return Ok(());
        }
        Err(Stop::Untrue(format!("`{command}` ended with exit code {}", exit as u8)))
    }
}
