//! `kvmon` monitors a cluster from outside, as an ordinary client.
//!
//! `run`, `check`, `traces` and `pods` are its commands. `cluster` finds the nodes, `probe` measures the network, and `canary`
//! writes and reads keys, which `objectives` turns into metrics.

mod canary;
mod check;
mod cluster;
mod metrics;
mod objectives;
mod otlp;
mod pods;
mod probe;
#[cfg(test)]
mod reference;
mod run;
mod tasks;
mod traces;

use std::io;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use cmdline::failure::{Exit, Failure};
use cmdline::settings::{self, Flags};
use cmdline::{output, variables};
use tokio::signal::unix::{SignalKind, signal};

/// Monitors a Synod cluster from outside
#[derive(Parser)]
#[command(
    name = "kvmon",
    version,
    after_help = "It has the same global options, KVCTL_* variables, kvctl.toml and exit codes as kvctl."
)]
struct Cli {
    #[command(flatten)]
    flags: Flags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Probe the network and use the cluster every second, and serve the results as metrics
    #[command(
        after_help = "Example:\n  kvmon run -e n1:7101 --zone a --listen 0.0.0.0:7401 --monitor b=mon-b:7401 --monitor c=mon-c:7401"
    )]
    Run(run::Args),
    /// Report on the cluster from outside and inside; exit code 5 unless it is healthy
    #[command(after_help = "Example:\n  kvmon check -e n1:7101")]
    Check,
    /// Export the spans of traced calls to an OpenTelemetry collector
    #[command(
        after_help = "It reads OpenTelemetry's variables, such as OTEL_SERVICE_NAME,\nOTEL_EXPORTER_OTLP_CERTIFICATE and OTEL_EXPORTER_OTLP_HEADERS.\n\nExample:\n  kvmon traces -e n1:7101 --otlp collector:4317"
    )]
    Traces(otlp::settings::Args),
    /// Replace the outdated pods of the Helm chart one at a time, while all others are ready
    #[command(after_help = "Example:\n  kvmon update-pods prod-synod")]
    UpdatePods(pods::Args),
}

fn main() -> ExitCode {
    cmdline::failure::abort_on_panic();
    let cli: Cli = variables::parse_command_line();
    let has_color = variables::log_has_color();
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(has_color)
        .with_target(false)
        .log_internal_errors(false)
        .init();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(|error| Failure::local("cannot start", &error)).and_then(|runtime| {
        let result = runtime.block_on(execute(&cli));
        // A thread may still wait for a name server.
        runtime.shutdown_background();
        result
    });
    ExitCode::from(
        result.map_or_else(|failure| output::failure(&failure, settings::format(&cli.flags)), |()| 0),
    )
}

async fn execute(cli: &Cli) -> Result<(), Failure> {
    let listen = |kind| signal(kind).map_err(|error| Failure::local("cannot handle signals", &error));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    // SIGHUP reloads a node, so hooks may send it here too. The credentials are reloaded anyway.
    let _ignored = listen(SignalKind::hangup())?;
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    match &cli.command {
        Command::Run(args) => tokio::select! {
            result = run::run(args, &cli.flags) => result.map_err(Failure::of_service),
            () = stop => Ok(()),
        },
        Command::Check => tokio::select! {
            result = check::run(&cli.flags) => result,
            () = stop => Err(Failure::silent(Exit::Interrupted)),
        },
        Command::Traces(args) => traces::run(args, &cli.flags, stop).await,
        Command::UpdatePods(args) => tokio::select! {
            result = pods::run(args) => result,
            () = stop => Ok(()),
        },
    }
}
