//! Asks the user before a command destroys much data. Without a terminal, nobody is asked.

use std::io::{self, IsTerminal as _};

use rustyline::config::Behavior;
use rustyline::error::ReadlineError;
use rustyline::{Config, DefaultEditor};

use crate::failure::{Exit, Failure};
use crate::output::message;

/// Fails unless the user answers a question with yes.
pub(crate) async fn ask(question: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }
    message(question);
    // A background thread waits for key presses, as in the shell. The prompt must not go to a redirected stdout.
    let answer = tokio::task::spawn_blocking(|| {
        let config = Config::builder().behavior(Behavior::PreferTerm).build();
        DefaultEditor::with_config(config)?.readline("Type yes to continue: ")
    });
    let failed = |error: &dyn std::fmt::Display| Failure::new(Exit::Failed, "TERMINAL", error.to_string());
    match answer.await.map_err(|error| failed(&error))? {
        Ok(line) if line.trim().eq_ignore_ascii_case("yes") => Ok(()),
        Ok(_) | Err(ReadlineError::Eof) => {
            Err(Failure::new(Exit::Precondition, "NOT_CONFIRMED", "the answer wasn't yes").not_executed())
        }
        Err(ReadlineError::Interrupted) => Err(Failure::silent(Exit::Interrupted)),
        Err(error) => Err(failed(&error)),
    }
}
