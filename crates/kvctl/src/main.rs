//! `kvctl`, the command line client of Synod.
//!
//! `cli` defines the commands, `settings` determines the value of each setting, `failure` defines error
//! messages and exit codes, and `output` writes results. Each family of commands has its own file.

mod backup;
mod bench;
mod check;
mod cli;
mod cluster;
mod commands;
mod console;
mod context;
mod credentials;
mod deadline;
mod demo;
mod durable;
mod expiry;
mod export;
mod failure;
mod fault;
mod files;
mod import;
mod inspect;
mod keys;
mod listing;
mod lock;
mod member;
mod members;
mod multi;
mod names;
mod node;
mod nodes;
mod output;
mod ports;
mod prefix;
mod process;
mod records;
mod reshard;
mod route;
mod scan;
mod settings;
mod shell;
mod shutdown;
mod spreadsheet;
mod status;
mod supervisor;
mod terminal;
mod trace;
mod txn;
mod usage;
mod values;
mod watch;

use std::process::ExitCode;

use clap::Parser as _;

use cli::{Cli, Command};
use context::{Connected, Context};
use failure::Failure;
use output::Format;
use settings::Settings;
use shell::Shell;

/// `bench` and `import` should leave as much CPU time as possible to servers on the same machine.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Some(code) = supervisor::run_if_guard() {
        return code;
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
            return ExitCode::from(usage::tell(error, &words.collect::<Vec<_>>()));
        }
    };
    // One thread is enough: the client library isn't limited by its caller, and on a small machine the
    // servers need the other processors.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return ExitCode::from(Failure::local("cannot start", &error).tell(Format::Text)),
    };
    let flags = cli.flags.clone();
    let is_shell = matches!(cli.command, Command::Shell);
    let code = match runtime.block_on(run(cli)) {
        Ok(()) => 0,
        Err(failure) => failure.tell(settings::format(&flags)),
    };
    // A thread may still be waiting for a key press on stdin.
    runtime.shutdown_background();
    // In a shell, a signal ends only one command.
    if !is_shell {
        shutdown::end_by_signal(code);
    }
    ExitCode::from(code)
}

async fn run(cli: Cli) -> Result<(), Failure> {
    match &cli.command {
        Command::Demo(args) => demo::run(args, &cli.flags).await,
        Command::Shell => {
            Settings::load(&cli.flags, None)?;
            Shell::new(&cli.flags, None, None).run().await
        }
        command => {
            let settings = Settings::load(&cli.flags, None)?;
            let context = Context::new(settings, Connected::default(), None, true);
            if !commands::writes_briefly(command) {
                return commands::run_until_interrupted(command, &context).await;
            }
            let context = context.briefly();
            let done = commands::run_until_interrupted(command, &context).await;
            if done.is_ok() {
                context.give_back().await;
            }
            done
        }
    }
}
