//! Runs several commands in one process: the shell of a demo, `kvctl shell`, and `demo --exec`.
//!
//! An error ends a command, but never the shell. Connections are reused by later commands.

mod attempts;
mod complete;
mod history;
mod operators;
pub(crate) mod words;

use std::path::{Path, PathBuf};
use std::rc::Rc;

use clap::{CommandFactory as _, FromArgMatches as _};
use client::Client;
use connections::context::{Connected, Context};
use connections::launcher::cluster::ParentDeathPipe;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{Config, Editor};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::cli::{Cli, Command, Headings as _, headings, help};
use crate::commands;
use crate::demo::console::DemoConsole;
use crate::failure::{Exit, Failure};
use crate::output::{self, message};
use crate::settings::{self, Endpoints, Flags, Settings};
use crate::terminal::SavedTerminal;
use complete::Verbs;
use words::{Line, Word};

/// The commands that end the shell.
pub(crate) const EXIT_COMMANDS: [&str; 2] = ["exit", "quit"];
/// The command that clears the screen. All others are those of `kvctl`.
pub(crate) const CLEAR_COMMAND: &str = "clear";
pub(crate) const PROMPT: &str = "synod> ";
const HISTORY_LINES: usize = 1000;

/// Runs commands against one cluster.
pub(crate) struct Shell {
    flags: Flags,
    demo: Option<PathBuf>,
    parent_pipe: Option<Rc<ParentDeathPipe>>,
    stdin_is_free: bool,
    /// The console of the demo that this shell belongs to.
    console: Option<Rc<DemoConsole>>,
    connected: Connected,
    leaders: attempts::Leaders,
}

/// The result of a line.
struct LineResult {
    code: u8,
    is_exit: bool,
}

impl Shell {
    /// Creates a shell for the demo cluster in `demo`, or for the cluster in the settings.
    pub(crate) fn new(flags: &Flags, demo: Option<&Path>, parent_pipe: Option<Rc<ParentDeathPipe>>) -> Shell {
        let demo = demo.map(Path::to_owned);
        let flags = flags.clone();
        let connected = Connected::default();
        let leaders = attempts::Leaders::default();
        Shell { flags, demo, parent_pipe, stdin_is_free: false, console: None, connected, leaders }
    }

    /// Lets the command `console` return the address of the demo's own console.
    #[must_use]
    pub(crate) fn with_console(mut self, console: &Rc<DemoConsole>) -> Shell {
        self.console = Some(Rc::clone(console));
        self
    }

    /// Allows commands to read stdin.
    #[must_use]
    pub(crate) fn with_stdin(mut self) -> Shell {
        self.stdin_is_free = true;
        self
    }

    /// Runs `kvctl shell`: interactively on a terminal, otherwise line by line from stdin.
    pub(crate) async fn run(&mut self) -> Result<(), Failure> {
        use std::io::IsTerminal as _;
        if std::io::stdin().is_terminal() && std::io::stdout().is_terminal() {
            self.run_on_terminal().await
        } else {
            self.run_from_stdin().await
        }
    }

    /// Runs all commands of a line, separated by `;`. Fails with the first nonzero exit code.
    pub(crate) async fn run_all(&mut self, line: &str) -> Result<(), Failure> {
        let ran = self.run_line(line).await;
        ended_with(ran.code)
    }

    /// Returns the client that commands without flags of their own use.
    pub(crate) async fn client(&mut self) -> Result<Client, Failure> {
        let settings = Settings::load(&self.flags, self.demo.as_deref())?;
        let context = Context::new(settings, std::mem::take(&mut self.connected), None, false);
        let client = context.client().await;
        self.connected = context.into_connected();
        client
    }

    async fn run_from_stdin(&mut self) -> Result<(), Failure> {
        let mut lines = BufReader::new(tokio::io::stdin()).lines();
        let mut first = 0;
        while let Some(line) = lines.next_line().await.map_err(|e| Failure::local("cannot read stdin", &e))? {
            // Editors of Windows begin a file with a byte order mark.
            let ran = self.run_line(line.trim_start_matches('\u{feff}')).await;
            first = if first == 0 { ran.code } else { first };
            if ran.is_exit {
                break;
            }
        }
        ended_with(first)
    }

    pub(crate) async fn run_on_terminal(&mut self) -> Result<(), Failure> {
        let _terminal = SavedTerminal::save();
        let history = history_path();
        let config = Config::builder().auto_add_history(true).max_history_size(HISTORY_LINES);
        let config = config.map_err(|e| readline_failed(&e))?.build();
        let mut editor: Editor<Verbs, DefaultHistory> =
            Editor::with_config(config).map_err(|e| readline_failed(&e))?;
        editor.set_helper(Some(Verbs::new(definition())));
        for command in history.as_deref().map(history::load).unwrap_or_default() {
            editor.add_history_entry(command).map_err(|e| readline_failed(&e))?;
        }
        message("`help` lists the commands, Tab completes them, `exit` or Ctrl-D ends.");
        loop {
            // A background thread waits for key presses, so that the connections stay alive in the meantime.
            let read = tokio::task::spawn_blocking(move || {
                let line = editor.readline(PROMPT);
                (editor, line)
            });
            let line;
            (editor, line) = read.await.map_err(|e| Failure::new(Exit::Failed, "TERMINAL", e.to_string()))?;
            match line {
                Ok(line) if self.run_line(&line).await.is_exit => break,
                Ok(_) | Err(ReadlineError::Interrupted) => {}
                Err(ReadlineError::Eof) => break,
                Err(error) => return Err(readline_failed(&error)),
            }
        }
        if let Some(path) = &history {
            // The history is a convenience. Its loss isn't worth a message.
            let _ = history::save(path, editor.history().iter());
        }
        Ok(())
    }

    /// Runs all commands of a line one after the other, and prints their errors.
    async fn run_line(&mut self, line: &str) -> LineResult {
        let mut code = 0;
        let Line { commands, doubts } = match Line::parse(line) {
            Ok(line) => line,
            Err(failure) => {
                return LineResult {
                    code: output::failure(&failure, settings::format(&self.flags)),
                    is_exit: false,
                };
            }
        };
        for doubt in doubts {
            message(format!("warning: {doubt}"));
        }
        for words in commands {
            if EXIT_COMMANDS.contains(&words[0].text.as_str()) {
                return LineResult { code, is_exit: true };
            }
            // The line may be copied from a script or the documentation.
            let words = match &words[..] {
                [first, rest @ ..] if first.text == "kvctl" && !rest.is_empty() => rest,
                words => words,
            };
            let ended = self.run_words(words).await;
            code = if code == 0 { ended } else { code };
        }
        LineResult { code, is_exit: false }
    }

    async fn run_words(&mut self, typed: &[Word]) -> u8 {
        let mut words = words::texts(typed);
        if words == [CLEAR_COMMAND] {
            return clear_screen();
        }
        if words[0] == "?" {
            "help".clone_into(&mut words[0]);
        }
        if words == ["help"] {
            return print_overview();
        }
        let parsed =
            definition().try_get_matches_from(&words).and_then(|found| Cli::from_arg_matches(&found));
        if let Err(failure) = operators::check(typed, parsed.as_ref().ok().map(|cli| &cli.command)) {
            return output::failure(&failure, settings::format(&self.flags));
        }
        match parsed {
            Ok(cli) => {
                let flags = cli.flags.clone().or(&self.flags);
                match self.run_command(cli).await {
                    Ok(()) => 0,
                    Err(failure) => output::failure(&failure, settings::format(&flags)),
                }
            }
            Err(error) => help::print(error, &words),
        }
    }

    async fn run_command(&mut self, cli: Cli) -> Result<(), Failure> {
        if matches!(cli.command, Command::Demo(_) | Command::Shell) {
            return Err(Failure::usage("this is a shell already"));
        }
        let settings = Settings::load(&cli.flags.or(&self.flags), self.demo.as_deref())?;
        if let (Command::Console(args), Some(console)) = (&cli.command, &self.console)
            && args.is_plain()
            && matches!(settings.endpoints, Endpoints::Demo(_))
        {
            return live_console::announce(&console.address().await?, settings.output);
        }
        let connected = std::mem::take(&mut self.connected);
        let context = Context::new(settings, connected, self.parent_pipe.clone(), self.stdin_is_free);
        let work = commands::run_traced(&cli.command, &context, cli.trace);
        let done = attempts::report(&cli.command, &context, &mut self.leaders, work).await;
        self.connected = context.into_connected();
        done
    }
}

/// Returns the command line of the shell. The commands that would start another shell are hidden.
fn definition() -> clap::Command {
    let command = Cli::command().no_binary_name(true).disable_version_flag(true);
    let hide = |command: clap::Command| command.hide(true);
    command.mut_subcommand("demo", hide).mut_subcommand("shell", hide).with_headings()
}

fn print_overview() -> u8 {
    let printed = output::data(headings::overview(&definition(), "").as_bytes());
    printed.map_or_else(|failure| failure.exit_code(), |()| 0)
}

fn clear_screen() -> u8 {
    let cleared = if output::has_terminal() { output::data(b"\x1b[2J\x1b[H") } else { Ok(()) };
    cleared.map_or_else(|failure| failure.exit_code(), |()| 0)
}

fn ended_with(code: u8) -> Result<(), Failure> {
    match Exit::ALL.into_iter().find(|exit| *exit as u8 == code) {
        Some(Exit::Done) => Ok(()),
        // The error was already printed.
        Some(exit) => Err(Failure::silent(exit)),
        None => Err(Failure::silent(Exit::Failed)),
    }
}

fn readline_failed(error: &ReadlineError) -> Failure {
    Failure::new(Exit::Failed, "TERMINAL", error.to_string())
}

/// Returns the path of the history, by default `~/.local/state/synod/kvctl_history`.
fn history_path() -> Option<PathBuf> {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = set("XDG_STATE_HOME").or_else(|| set("HOME").map(|home| home.join(".local").join("state")))?;
    Some(base.join("synod").join("kvctl_history"))
}
