//! The program `kvmirror`: its command line and its signals.
//!
//! `config` reads the file. `run`, `status` and `commands` are the commands, `console` and `metrics` show their progress,
//! `lost_file` stores the result of a rejoin, and `failure` explains errors.

mod commands;
mod config;
mod console;
mod failure;
mod lost_file;
mod metrics;
#[cfg(test)]
mod reference;
mod run;
mod status;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, Subcommand};
use cmdline::failure::{Exit, Failure};
use cmdline::output::{self, Format};
use cmdline::settings;
use kvmirror::Mirror;
use kvstore::mirror::Side;
use tokio::signal::unix::{SignalKind, signal};

use crate::commands::Context;
use crate::config::Config;
use crate::console::Console;

/// Mirrors a Synod cluster to a second one
#[derive(Parser)]
#[command(name = "kvmirror", version, after_help = AFTER_HELP)]
struct Cli {
    /// Format of results and errors: text or json
    #[arg(
        long,
        short,
        global = true,
        value_enum,
        value_name = "FORMAT",
        default_value = "text",
        hide_possible_values = true
    )]
    output: Format,
    #[command(subcommand)]
    command: Command,
}

const AFTER_HELP: &str = r#"FILE names the two clusters:

  [source]
  endpoints = ["east1:7101", "east2:7101"]
  [target]
  endpoints = ["west1:7101", "west2:7101"]

Every command is safe to interrupt and to repeat. The exit codes are those of kvctl."#;

#[derive(clap::Args)]
struct File {
    /// The file that names the source and the target
    file: PathBuf,
}

#[derive(Subcommand)]
enum Command {
    /// Pair the clusters, and keep the secondary up to date until stopped
    Run(File),
    /// Show the roles and the lag
    Status {
        #[command(flatten)]
        file: File,
        /// Exit with code 9 unless there is a secondary that lags by less than this
        #[arg(long, value_name = "TIME", value_parser = settings::timeout)]
        max_lag: Option<Duration>,
    },
    /// Compare all records of the two clusters; exit code 9 if any differ
    Verify(File),
    /// Make the secondary the primary without losing anything; needs both clusters
    Switchover {
        #[command(flatten)]
        file: File,
        /// The new primary
        #[arg(long, value_name = "CLUSTER", value_parser = side())]
        to: Side,
        /// Maximum time for which requests wait, up to 1m; keep it below the timeout of clients
        #[arg(long, value_name = "TIME", default_value = "2s", value_parser = pause)]
        max_pause: Duration,
    },
    /// Make a cluster the primary although the other one doesn't answer; may lose writes
    Failover {
        #[command(flatten)]
        file: File,
        /// The new primary
        #[arg(long, value_name = "CLUSTER", value_parser = side())]
        to: Side,
        /// Fail over; without this, only show the age of the data, and exit with code 4
        #[arg(long)]
        accept_loss: bool,
    },
    /// After a failover, save the lost writes of the old primary, and make it the secondary
    Rejoin {
        #[command(flatten)]
        file: File,
        /// File for the lost writes, in JSON Lines; if it exists, a number is added to the name
        #[arg(long, value_name = "FILE")]
        lost: PathBuf,
    },
    /// End the mirror for good; the primary serves alone, and the secondary can be deleted
    Remove {
        #[command(flatten)]
        file: File,
        /// Continue even if one cluster doesn't answer; you must never start that cluster again
        #[arg(long)]
        peer_is_gone: bool,
        /// Continue even if `rejoin` hasn't saved the lost writes of a failover
        #[arg(long)]
        accept_loss: bool,
    },
}

fn side() -> impl TypedValueParser<Value = Side> {
    PossibleValuesParser::new(["source", "target"])
        .map(|name| if name == "source" { Side::Source } else { Side::Target })
}

fn pause(text: &str) -> Result<Duration, String> {
    Some(settings::timeout(text)?)
        .filter(|pause| *pause <= Duration::from_secs(60))
        .ok_or("the maximum is 1m".into())
}

fn main() -> ExitCode {
    cmdline::failure::abort_on_panic();
    let cli = Cli::parse();
    let has_color = cmdline::variables::log_has_color();
    let log = tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(has_color);
    log.with_target(false).log_internal_errors(false).init();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(|error| Failure::local("cannot start", &error)).and_then(|runtime| {
        let result = runtime.block_on(until_stopped(&cli));
        // A thread may still wait for a name server.
        runtime.shutdown_background();
        result
    });
    ExitCode::from(result.map_or_else(|failure| output::failure(&failure, cli.output), |()| 0))
}

async fn until_stopped(cli: &Cli) -> Result<(), Failure> {
    let listen = |kind| signal(kind).map_err(|error| Failure::local("cannot handle signals", &error));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    // A switchover must not end with the operator's connection.
    let _ignored = listen(SignalKind::hangup())?;
    let mut stopped = async || {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    let (Command::Run(file)
    | Command::Verify(file)
    | Command::Remove { file, .. }
    | Command::Status { file, .. }
    | Command::Switchover { file, .. }
    | Command::Failover { file, .. }
    | Command::Rejoin { file, .. }) = &cli.command;
    let is_run = matches!(cli.command, Command::Run(_));
    let config =
        Config::load(&file.file).map_err(|failure| if is_run { failure.of_service() } else { failure })?;
    let console = Arc::new(Console::new(config, cli.output, is_run));
    let mut context = Context { mirror: Mirror::new(console.clone(), rand::random()), console };
    tokio::select! {
        result = execute(&cli.command, &mut context) => return result,
        () = stopped() => {}
    }
    tokio::select! {
        result = context.clean_up() => result?,
        () = stopped() => {}
    }
    if is_run { Ok(()) } else { Err(Failure::silent(Exit::Interrupted)) }
}

async fn execute(command: &Command, context: &mut Context) -> Result<(), Failure> {
    match command {
        Command::Run(_) => run::run(context).await,
        Command::Status { max_lag, .. } => status::show(context, *max_lag).await,
        Command::Verify(_) => context.verify().await,
        Command::Switchover { to, max_pause, .. } => context.switch_over(*to, *max_pause).await,
        Command::Failover { to, accept_loss: true, .. } => context.fail_over(*to).await,
        Command::Failover { to, .. } => context.preview_failover(*to).await,
        Command::Rejoin { lost, .. } => context.rejoin(lost).await,
        Command::Remove { peer_is_gone, accept_loss, .. } => {
            context.remove(*peer_is_gone, *accept_loss).await
        }
    }
}
