//! `kvredis` lets Redis clients use a Synod cluster. It has no data of its own.
//!
//! A command passes these modules: `server` accepts the client, `resp` parses its bytes, and `connection` gathers its
//! commands into a job. `logins` finds the user's `engine`, which runs `commands` and `scripts` on a `view` of the keys,
//! and commits their effects as one transaction. `layout` and `collection` define the stored form, `dates` makes keys
//! expire on time, and `predictor` saves reads.
//!
//! In the background, `waiters` wakes blocked commands, `bus` delivers messages, `sweeper` deletes unused pages, `evictor`
//! makes room, and `health` checks the cluster. `copy` is a command of its own, and only a client of Redis' protocol.

mod abort;
mod budget;
mod bus;
mod cache;
mod census;
mod cli;
mod collection;
mod commands;
mod connection;
mod copy;
mod dates;
mod demand;
mod demo;
mod engine;
mod evictor;
mod extra_time;
mod faults;
mod gateway;
mod glob;
mod health;
mod layout;
mod limits;
mod lineage;
mod logins;
mod metrics;
mod passwords;
mod peer;
mod predictor;
mod pressure;
mod reader;
mod receipts;
#[cfg(test)]
mod reference;
mod resp;
mod scripts;
mod seeded;
mod server;
#[cfg(test)]
mod simulation;
mod sweeper;
mod tls;
mod user;
mod view;
mod volume;
mod waiters;

use std::io;
use std::process::ExitCode;

use cmdline::failure::Failure;
use cmdline::output::{self, Format};
use cmdline::{settings, variables};
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::{Cli, Subcommand};
use crate::server::Server;

#[cfg(panic = "abort")]
compile_error!("Lua's errors unwind through callbacks, so kvredis needs panic = \"unwind\"");

/// Size of the stack of a script's thread. Luau's compiler recurses deeply.
const STACK_BYTES: usize = 64 << 20;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli: Cli = variables::parse_command_line();
    let log = tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(variables::log_has_color());
    log.with_target(false).log_internal_errors(false).init();
    let format = settings::format(&cli.flags);
    ExitCode::from(start(&cli, format).map_or_else(|failure| output::failure(&failure, format), |()| 0))
}

fn start(cli: &Cli, format: Format) -> Result<(), Failure> {
    if let Some(Subcommand::Copy(args)) = &cli.command {
        cmdline::failure::abort_on_panic();
        return copy::run(args, &cli.flags, format);
    }
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().thread_stack_size(STACK_BYTES).build()?;
    let result = match &cli.demo {
        Some(kvctl) => runtime.block_on(demo::run(cli, kvctl)),
        None => runtime.block_on(run(cli, format)).map_err(Failure::of_service),
    };
    // Scripts may still run, and need the runtime until the process ends.
    std::mem::forget(runtime);
    result
}

async fn run(cli: &Cli, format: Format) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let upstream = cli.upstream(None)?;
    let server = Server::bind(cli)?;
    if format == Format::Json {
        output::object(serde_json::json!({ "listen": server.address, "metrics": server.metrics_address }))?;
    } else {
        output::line(format!(
            "serving the cluster at {} on {}",
            upstream.options.endpoints.join(","),
            server.address
        ))?;
    }
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            () = cmdline::demo::stdin_ended(), if cli.exit_with_stdin => {}
        }
    };
    server.run(upstream, stop).await;
    Ok(())
}
