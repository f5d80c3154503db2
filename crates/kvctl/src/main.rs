//! `kvctl`, the command line client of Synod.
//!
//! `cli` defines the command line and `commands` runs it. The packages `connections`, `bulk` and `live-console`
//! do the larger jobs. Settings, output and errors come from the package `cmdline`.

mod admin;
mod authority;
mod cli;
mod commands;
mod confirm;
mod deadline;
mod demo;
#[cfg(test)]
mod reference;
mod shell;
mod supervisor;
mod terminal;

use std::process::ExitCode;

use clap::Parser as _;
use cmdline::{failure, files, output, settings};
use connections::context::{Connected, Context};
use connections::shutdown;

use cli::{Cli, Command, help};
use failure::Failure;
use output::Format;
use settings::Settings;
use shell::Shell;

/// `bench` and `import` should leave as much CPU time as possible to servers on the same machine.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cmdline::failure::abort_on_panic();
    if let Some(code) = supervisor::run_if_guard() {
        return code;
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
            return ExitCode::from(help::print(error, &words.collect::<Vec<_>>()));
        }
    };
    // One thread is enough: the client library isn't limited by its caller, and on a small machine the
    // servers need the other processors.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return ExitCode::from(output::failure(&Failure::local("cannot start", &error), Format::Text));
        }
    };
    let flags = cli.flags.clone();
    let is_shell = matches!(cli.command, Command::Shell);
    let code = match runtime.block_on(run(cli)) {
        Ok(()) => 0,
        Err(failure) => output::failure(&failure, settings::format(&flags)),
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
        Command::Demo(_) | Command::Shell if cli.trace => Err(Failure::usage("--trace is for one command")
            .hint("in the shell, add it to each command that you want to trace")),
        Command::Demo(args) => demo::run(args, &cli.flags).await,
        // The configured credentials may not exist before these commands have run.
        Command::Certs(command) => commands::certs::run(command, settings::format(&cli.flags)),
        Command::Token(command) => commands::token::run(command, settings::format(&cli.flags)),
        Command::Shell => {
            Settings::load(&cli.flags, None)?;
            Shell::new(&cli.flags, None, None).run().await
        }
        command => {
            let settings = Settings::load(&cli.flags, None)?;
            let context = Context::new(settings, Connected::default(), None, true);
            if !commands::writes_briefly(command) {
                return commands::run_traced(command, &context, cli.trace).await;
            }
            let context = context.briefly();
            let done = commands::run_traced(command, &context, cli.trace).await;
            if done.is_ok() {
                context.give_back().await;
            }
            done
        }
    }
}
