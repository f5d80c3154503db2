//! Runs one command, from the command line or from a shell. Each family of commands has a module with its arguments.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod certs;
pub(crate) mod check;
mod console;
pub(crate) mod expiry;
pub(crate) mod export;
pub(crate) mod fault;
pub(crate) mod inspect;
pub(crate) mod keys;
pub(crate) mod listing;
pub(crate) mod lock;
pub(crate) mod member;
pub(crate) mod multi;
pub(crate) mod node;
pub(crate) mod prefix;
pub(crate) mod reshard;
pub(crate) mod scan;
pub(crate) mod status;
pub(crate) mod tenant;
pub(crate) mod token;
pub(crate) mod trace;
pub(crate) mod txn;
pub(crate) mod upgrade;
pub(crate) mod usage;
pub(crate) mod values;
pub(crate) mod watch;
pub(crate) mod whoami;
pub(crate) mod wildcard;

use bulk::import;
use clap::CommandFactory as _;
use connections::context::Context;
use connections::shutdown;
use serde_json::json;

use crate::cli::{Cli, Command};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use backup::BackupCommand;
use reshard::{config, group, migration, rebalance, shard};

/// Runs a command until it is done or a signal stops it.
async fn run_until_interrupted(command: &Command, context: &Context) -> Result<(), Failure> {
    let handles_signals = matches!(
        command,
        Command::Import(_)
            | Command::Check(_)
            | Command::Bench(_)
            | Command::Console(_)
            | Command::Lock(_)
            | Command::Elect(_)
            | Command::Watch(_)
            | Command::Backup(BackupCommand::Create(_))
    );
    if handles_signals || reads_snapshot(command) {
        // These commands handle Ctrl-C themselves: they wait for operations in flight, record them, heal faults,
        // release locks and snapshots, and print their position.
        return run(command, context).await;
    }
    // Before that, there is nothing to report, so SIGTERM and SIGHUP simply end the process.
    let stopped_partway = async {
        context.tally.begun().await;
        context.stopped().await
    };
    tokio::select! {
        biased;
        done = run_or_say_why(command, context) => done,
        failure = stopped_partway => Err(failure),
        () = shutdown::interrupt() => Err(interrupted(command)),
    }
}

/// Runs a command until it ends or is interrupted. With `trace`, it continues the trace in TRACEPARENT, or starts one.
pub(crate) async fn run_traced(command: &Command, context: &Context, trace: bool) -> Result<(), Failure> {
    let work = Box::pin(async {
        run_until_interrupted(command, context).await.map_err(|failure| context.tally.explain(failure))
    });
    if !trace {
        return work.await;
    }
    let outer = std::env::var("TRACEPARENT").ok().and_then(|text| client::TraceParent::parse(&text));
    let (trace_id, span_id) = outer.map_or_else(rand::random, |outer| (outer.trace_id, outer.span_id));
    let id = format!("{trace_id:032x}");
    crate::output::message(if context.is_json() {
        crate::output::versioned(serde_json::json!({ "trace": id }))
    } else {
        format!("trace {id}")
    });
    client::traced(client::TraceParent::sampled(trace_id, span_id), work).await
}

/// Runs a command. If an endpoint has the wrong port, or a locked key has caused a timeout, the failure says so.
async fn run_or_say_why(command: &Command, context: &Context) -> Result<(), Failure> {
    let Err(failure) = run(command, context).await else { return Ok(()) };
    let mut failure = connections::ports::explain(failure, context).await;
    if context.has_connected() {
        failure = failure.after_connecting();
    }
    let key = match command {
        Command::Get(args) => args.single_key(),
        Command::Put(args) => Some(args.write.key()),
        Command::Append(args) => Some(args.key()),
        Command::Cas(args) => Some(args.key()),
        Command::Incr(args) => Some(args.key()),
        _ => None,
    };
    let Some(key) = key.filter(|_| failure.is_timeout()) else { return Err(failure) };
    Err(match connections::transactions::lock_on(key, context).await {
        Some(lock) => failure.hint(lock),
        None => failure,
    })
}

fn reads_snapshot(command: &Command) -> bool {
    match command {
        Command::Get(args) => args.scan.source.snapshot,
        Command::Scan(args) => args.flags.source.snapshot,
        Command::Export(args) => args.source.snapshot,
        _ => false,
    }
}

fn interrupted(command: &Command) -> Failure {
    if writes_briefly(command) { stopped() } else { Failure::silent(Exit::Interrupted) }
}

/// Whether a command only performs the writes in its arguments.
pub(crate) fn writes_briefly(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::Append(_)
        | Command::Del(_)
        | Command::Cas(_)
        | Command::Incr(_)
        | Command::Expire(_)
        | Command::Persist(_)
        | Command::Mput(_)
        | Command::Swap(_) => true,
        Command::Txn(args) => args.may_write(),
        _ => false,
    }
}

fn stopped() -> Failure {
    Failure::new(Exit::Interrupted, "INTERRUPTED", "stopped before the answer came").unknown()
}

async fn run(command: &Command, context: &Context) -> Result<(), Failure> {
    match command {
        Command::Get(args) => keys::get(args, context).await,
        Command::Put(args) => keys::put(args, context).await,
        Command::Append(args) => keys::append(args, context).await,
        Command::Del(args) => keys::del(args, context).await,
        Command::Cas(args) => keys::cas(args, context).await,
        Command::Incr(args) => keys::incr(args, context).await,
        Command::Expire(args) => expiry::expire(args, context).await,
        Command::Persist(args) => expiry::persist(args, context).await,
        Command::Ttl(args) => expiry::show(args, context).await,
        Command::Lock(args) => lock::lock(args, context).await,
        Command::Elect(args) => lock::elect(args, context).await,
        Command::Mget(args) => multi::mget(args, context).await,
        Command::Mput(args) => multi::mput(args, context).await,
        Command::Swap(args) => multi::swap(args, context).await,
        Command::Txn(args) => txn::run(args, context).await,
        Command::Scan(args) => scan::run(args, context).await,
        Command::Watch(args) => watch::run(args, context).await,
        Command::Import(args) => import::run(args, context).await,
        Command::Export(args) => export::run(args, context).await,
        Command::Backup(command) => backup::run(command, context).await,
        Command::Locate(args) => keys::locate(args, context).await,
        Command::Status(args) => status::run(args, context).await,
        Command::Health(args) => status::health::run(args, context).await,
        Command::Log(command) => inspect::log(command, context).await,
        Command::Explain(args) => inspect::explain(args, context).await,
        Command::Trace(args) => trace::run(args, context).await,
        Command::Member(command) => member::run(command, context).await,
        Command::Node(command) => node::run(command, context).await,
        Command::Upgrade(command) => upgrade::run(*command, context).await,
        Command::Group(command) => group::run(command, context).await,
        Command::Shard(command) => shard::run(command, context).await,
        Command::Config(command) => config::run(command, context).await,
        Command::Migration(command) => migration::run(command, context).await,
        Command::Rebalance(command) => rebalance::run(command, context).await,
        Command::Tenant(command) => tenant::run(command, context).await,
        Command::Usage(args) => usage::run(args, context).await,
        Command::Bench(args) => bench::run(args, context).await,
        Command::Check(command) => check::run(command, context).await,
        Command::Fault(args) => fault::run(args, context).await,
        Command::Console(args) => live_console::run(args, context, console::parse).await,
        Command::Certs(command) => certs::run(command, context.settings.output),
        Command::Token(command) => token::run(command, context.settings.output),
        Command::Whoami => whoami::run(context).await,
        Command::Completion { shell } => completion(*shell),
        Command::Version => version(context),
        Command::Demo(_) | Command::Shell => Err(Failure::usage("this is a shell already")),
    }
}

fn completion(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "kvctl", &mut script);
    output::data(&script)
}

fn version(context: &Context) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    match context.settings.output {
        Format::Json => output::object(json!({ "version": version })),
        Format::Text | Format::Raw => output::line(format!("kvctl {version}")),
    }
}
