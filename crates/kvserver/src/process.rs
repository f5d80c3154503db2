//! The command line of the program `kvserver`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use daemon::config::Config;
use daemon::config::layers::Layers;
use daemon::config::program::Program;
use daemon::process::{Launch, check, print, refuse, run};
use runtime::env::Env;
use wire::client_faults::{self, ClientFaults};

use crate::salvage::{self, SalvageArgs};
use crate::{Running, ServeError};

/// One node of a Synod cluster.
#[derive(Parser)]
#[command(name = "kvserver", version, arg_required_else_help = true)]
struct Args {
    /// The configuration file; see `kvserver config default`.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Stop as on SIGTERM when standard input ends, so that the node doesn't outlive its parent.
    #[arg(long)]
    exit_with_stdin: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Checks and prints configuration files.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Prints the records in data directories, if the majority of the nodes is lost for good.
    #[command(after_help = salvage::EXAMPLE)]
    Salvage(SalvageArgs),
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

/// Returns the definition of the command line, without the flags of configuration keys.
pub fn command() -> clap::Command {
    Args::command()
}

/// Runs the program with the arguments and the environment of this process.
pub fn main() -> ExitCode {
    let mut flags = Layers::default();
    let mut args = std::env::args();
    let program = args.next().unwrap_or_default();
    let others = match flags.flags(args) {
        Ok(others) => others,
        Err(error) => return refuse(&error),
    };
    // Settings without a file are also a valid command line.
    let only_settings = others.is_empty() && std::env::args().len() > 1;
    let words = std::iter::once(program).chain(others);
    let command = command().arg_required_else_help(!only_settings).after_help(Program::Store.help());
    let args = match command.try_get_matches_from(words).and_then(|found| Args::from_arg_matches(&found)) {
        Ok(args) => args,
        Err(error) => error.exit(),
    };
    match args.command {
        Some(Command::Config(ConfigCommand::Check { file })) => check(&file, flags),
        Some(Command::Salvage(args)) => salvage::run(&args),
        Some(Command::Config(ConfigCommand::Default)) => print(&Config::example().to_toml()),
        None => {
            let launch = Launch { file: args.config, flags, exit_with_stdin: args.exit_with_stdin };
            run(launch, async |config, triggers| {
                let faults = ClientFaults::from_environment().map_err(|error| ServeError::Config {
                    key: client_faults::VARIABLE.to_owned(),
                    reason: error.to_string(),
                })?;
                crate::start(Env::default(), config, triggers, faults).await.map(Running::stop)
            })
        }
    }
}
