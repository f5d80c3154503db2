//! The command line of a service.

mod calls;
mod dev;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use cmdline::failure::Failure;
use cmdline::output::{self, Format};
use daemon::config::layers::Layers;
use daemon::config::program::Program;
use daemon::process::{self, Launch};
use runtime::env::Env;

use crate::app::{App, Definition};
use crate::cli::calls::ClientCommand;
use crate::cli::dev::DevArgs;
use crate::nesting::STACK_BYTES;
use crate::node::{Running, start};
use crate::panics;

/// A replicated service.
#[derive(Parser)]
enum Command {
    /// Runs three nodes on this machine.
    Dev(DevArgs),
    /// Runs one node.
    Run {
        /// The configuration file; `config default` prints one.
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Stop when standard input ends: for processes that start this one.
        #[arg(long)]
        exit_with_stdin: bool,
    },
    #[command(flatten)]
    Client(ClientCommand),
    /// Checks and prints configuration files.
    #[command(subcommand)]
    Config(ConfigCommand),
}

#[derive(Subcommand)]
enum ConfigCommand {
    /// Reports the errors in a file, and warns about unsafe settings.
    Check {
        /// The configuration file.
        file: PathBuf,
    },
    /// Prints a file with every key at its default.
    Default,
}

/// Runs the command line of the service `A`: `dev`, `run`, `execute`, `query`, `status`, `member` and `config`. It
/// starts its own tokio runtime.
#[must_use = "return the exit code from main"]
pub fn main<A: App>() -> ExitCode {
    run(Definition::of::<A>())
}

fn run(definition: Definition) -> ExitCode {
    let program = Program::Service(definition.name);
    let Ok(mut words) = std::env::args_os().map(|word| word.into_string()).collect::<Result<Vec<_>, _>>()
    else {
        return output::failure(&Failure::usage("an argument isn't valid UTF-8"), Format::Text).into();
    };
    let mut flags = Layers::of(program);
    if words.get(1).is_some_and(|word| word == "run" || word == "config") {
        match flags.flags(words) {
            Ok(others) => words = others,
            Err(error) => return process::refuse(&error),
        }
    }
    let parser = with_variables(Command::command(), program)
        .name(definition.name)
        .version(&*definition.version.to_string().leak())
        .mut_subcommand("run", |run| run.after_help(program.help()));
    match Command::from_arg_matches(&parser.get_matches_from(words)).unwrap_or_else(|error| error.exit()) {
        Command::Dev(args) => block_on(Format::Text, dev::run(definition, args)),
        Command::Run { config, exit_with_stdin } => {
            run_node(definition, Launch { file: config, flags, exit_with_stdin })
        }
        Command::Client(command) => block_on(command.flags().output, calls::run(definition, &command)),
        Command::Config(ConfigCommand::Check { file }) => process::check(&file, flags),
        Command::Config(ConfigCommand::Default) => process::print(&dev::example().toml_of(program)),
    }
}

/// The node gets a large stack, because `apply` and `query` may recurse through a deeply nested state.
fn run_node(definition: Definition, launch: Launch) -> ExitCode {
    let node = move || {
        process::run(launch, async |config, triggers| {
            panics::own_process();
            start(definition, Env::default(), config, triggers).await.map(Running::stop)
        })
    };
    match std::thread::Builder::new().name("node".to_owned()).stack_size(STACK_BYTES).spawn(node) {
        Ok(thread) => thread.join().unwrap_or(ExitCode::FAILURE),
        Err(error) => output::failure(&Failure::from(error).at("the node's thread"), Format::Text).into(),
    }
}

/// Puts the name of the service before the names of environment variables. Empty variables are ignored.
fn with_variables(command: clap::Command, program: Program) -> clap::Command {
    let rename = |arg: clap::Arg| match arg.get_env().map(|name| program.variable(&name.to_string_lossy())) {
        Some(name) if std::env::var_os(&name).is_none_or(|value| !value.is_empty()) => arg.env(&*name.leak()),
        Some(_) | None => arg.env(None),
    };
    command.mut_args(rename).mut_subcommands(|command| with_variables(command, program))
}

fn block_on(format: Format, command: impl Future<Output = Result<(), Failure>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Failure::from).and_then(|runtime| runtime.block_on(command));
    result.map_or_else(|failure| output::failure(&failure, format).into(), |()| ExitCode::SUCCESS)
}
