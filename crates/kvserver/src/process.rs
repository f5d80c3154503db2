//! The program `kvserver`. Exit codes: 0 after SIGTERM or SIGINT, 1 if the node can't serve, 2 if the
//! configuration is invalid. SIGHUP reloads certificates and users. Killing the process is always safe.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use runtime::env::Env;
use security::loaded::Loaded;
use security::settings::Invalid;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, oneshot};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::config::keys::KEYS;
use crate::config::layers::{Layers, Origin};
use crate::config::{Config, ConfigError};
use crate::exit::Exit;
use crate::log_output::LogOutput;
use crate::ops::reload::{Reread, Triggers};
use crate::ports::connections::raise_descriptors;
use crate::salvage::{self, SalvageArgs};

/// How long the process waits at exit until the last lines of its log are written.
const LAST_LINES: Duration = Duration::from_secs(1);

/// One node of a Synod cluster.
#[derive(Parser)]
#[command(name = "kvserver", version, arg_required_else_help = true)]
struct Args {
    /// The configuration file; see `kvserver config default`.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// End, as on SIGTERM, when standard input ends: for processes that start this one.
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
    let command = command().arg_required_else_help(!only_settings).after_help(keys_help());
    let args = match command.try_get_matches_from(words).and_then(|found| Args::from_arg_matches(&found)) {
        Ok(args) => args,
        Err(error) => error.exit(),
    };
    if args.command.is_none() {
        // A SIGHUP must not end a node that is still starting. It reads its files anyway.
        let _best_effort = signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::default());
    }
    match args.command {
        Some(Command::Config(ConfigCommand::Check { file })) => check(file),
        Some(Command::Salvage(args)) => salvage::run(&args),
        Some(Command::Config(ConfigCommand::Default)) => print(&Config::example().to_toml()),
        None => match configuration(args.config.as_deref(), flags.clone()) {
            Ok(config) => run(config, reread(args.config, flags), args.exit_with_stdin),
            Err(error) => refuse(&error),
        },
    }
}

/// Makes a panic end the process. A panic is a bug, and a process with a bug must not vote any more.
fn abort_on_panic(log: LogOutput) {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // This thread aborts the process even if nobody reads the report.
        let _thread = std::thread::Builder::new().spawn(|| {
            std::thread::sleep(2 * LAST_LINES);
            std::process::abort();
        });
        log.flush_within(LAST_LINES);
        report(panic);
        std::process::abort();
    }));
}

fn keys_help() -> String {
    let mut help = String::from("Settings, each also in the file and as KVSERVER_SECTION__KEY:\n");
    for key in KEYS {
        help.push_str(&format!("  --{:<24} {}\n", key.name, key.about));
    }
    help.push_str("  --nodes.N.{id,client,peer,http}  The nodes of the cluster, from 0.\n");
    help
}

fn refuse(error: &ConfigError) -> ExitCode {
    eprintln!("error: {error}");
    Exit::Usage.into()
}

fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Ok(()) => Exit::Done.into(),
        Err(_) => Exit::Failed.into(),
    }
}

fn check(file: PathBuf) -> ExitCode {
    let origin = Origin::File(file.display().to_string());
    let mut layers = Layers::default();
    let checked = layers.file(&file).and_then(|()| read(layers, &origin)).and_then(|config| {
        let wrong = |(key, reason)| ConfigError { origin, key, reason };
        warnings_of(&config).map_err(wrong)
    });
    match checked {
        Ok(warnings) => {
            warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
            print(&format!("{}: ok\n", file.display()))
        }
        Err(error) => refuse(&error),
    }
}

/// Returns the warnings about a configuration, or a problem that doesn't keep the node from starting, but keeps
/// others from using it.
fn warnings_of(config: &Config) -> Result<Vec<String>, (String, String)> {
    let security = load_security(config)?;
    config.check_reachable()?;
    security.check_dates(now_s())?;
    config.consul.token().map_err(|error| ("consul.token_file".to_owned(), error.to_string()))?;
    Ok([config.warnings(), security.warnings(now_s())].concat())
}

fn load_security(config: &Config) -> Result<Loaded, Invalid> {
    Loaded::new(config.security().read()?, now_s())
}

fn now_s() -> u64 {
    Env::default().unix_ms() / 1000
}

/// Reads a configuration and the files that it names.
fn read(layers: Layers, origin: &Origin) -> Result<Config, ConfigError> {
    let config = Config::from_layers(layers, origin)?;
    let wrong = |(key, reason)| ConfigError { origin: origin.clone(), key, reason };
    load_security(&config).map_err(wrong).map(|_| config)
}

/// Collects the settings. Flags override the environment, which overrides the file.
fn layers(file: Option<&Path>, flags: Layers) -> Result<(Layers, Origin), ConfigError> {
    let mut layers = Layers::default();
    let origin = match file {
        Some(file) => {
            layers.file(file)?;
            Origin::File(file.display().to_string())
        }
        None => Origin::Flag("--config".to_string()),
    };
    // Variables that aren't valid Unicode are ignored.
    let variables =
        std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
    layers.environment(variables);
    layers.add(flags);
    Ok((layers, origin))
}

/// Returns a function that reads the configuration again; `None` if it has no file, or comes from a pipe.
fn reread(file: Option<PathBuf>, flags: Layers) -> Option<Reread> {
    let file = file.filter(|file| file.is_file())?;
    Some(Box::new(move || {
        let (layers, origin) = layers(Some(&file), flags.clone())?;
        Config::from_layers(layers, &origin)
    }))
}

/// Reads the configuration at the start.
fn configuration(file: Option<&Path>, flags: Layers) -> Result<Config, ConfigError> {
    let (layers, origin) = layers(file, flags)?;
    let config = read(layers, &origin)?;
    match file.and_then(|file| data_beside(&config, file)) {
        Some(found) => {
            let (dir, here) = (config.data_dir.display(), std::env::current_dir().unwrap_or_default());
            let reason = format!(
                "{dir:?} isn't in {}, where this was started, but {} is there: write the whole path, or start the node where it \
                 was started before",
                here.display(),
                found.display()
            );
            Err(ConfigError { origin, key: "data_dir".to_string(), reason })
        }
        None => Ok(config),
    }
}

/// Finds the data of a node that was started in the directory of its configuration file before, and is now
/// started in another directory. It would start without its data.
fn data_beside(config: &Config, file: &Path) -> Option<PathBuf> {
    let beside = std::path::absolute(file).ok()?.parent()?.join(&config.data_dir);
    if config.data_dir.is_absolute() || config.data_dir.exists() || !beside.join("identity").is_file() {
        return None;
    }
    // A directory from a flag or a variable is relative to the current one.
    let mut alone = Layers::default();
    alone.file(file).ok()?;
    let of_file = Config::from_layers(alone, &Origin::File(file.display().to_string())).ok()?;
    (of_file.data_dir == config.data_dir).then_some(beside)
}

/// The targets whose names are log filters: `runtime` means `runtime=trace`.
const LOGGED: [&str; 10] =
    ["audit", "kvserver", "runtime", "paxos", "kvstore", "shardmaster", "tonic", "hyper", "h2", "sled"];

/// Parses the value of `KVSERVER_LOG`; `None` if it is invalid. A word without `=` must be a level or a
/// crate: [`Targets`] would take a misspelled level for the name of a module, and the node would log nothing.
fn log_filter(value: &str) -> Option<Targets> {
    let is_crate = |part: &str| LOGGED.contains(&part.split("::").next().unwrap_or_default());
    let is_known = |part: &str| part.contains('=') || is_crate(part) || part.parse::<LevelFilter>().is_ok();
    if value.split(',').all(is_known) { value.trim_end_matches(',').parse().ok() } else { None }
}

fn run(config: Config, reread: Option<Reread>, exit_with_stdin: bool) -> ExitCode {
    let wanted = std::env::var("KVSERVER_LOG").unwrap_or_else(|_| "info".to_string());
    let filter = log_filter(&wanted);
    let is_valid = filter.is_some();
    let colours = io::stderr().is_terminal();
    let started = LogOutput::start(io::stderr())
        .and_then(|log| Ok((log, tokio::runtime::Builder::new_current_thread().enable_all().build()?)));
    let (mut log, runtime) = match started {
        Ok(started) => started,
        Err(error) => {
            eprintln!("error: {error}");
            return Exit::Failed.into();
        }
    };
    abort_on_panic(log.clone());
    let writer = log.clone();
    // Only the filter sets a maximum level. So a disabled event costs a single comparison.
    tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(move || writer.clone()).with_ansi(colours))
        .with(filter.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO)))
        .init();
    if !is_valid {
        tracing::warn!(
            KVSERVER_LOG = wanted,
            "not a log level, such as `debug` or `info,runtime=trace`: logging `info`"
        );
    }
    raise_descriptors();
    let result = runtime.block_on(serve_until_told(config, reread, exit_with_stdin, &log));
    runtime.shutdown_timeout(Duration::from_millis(200));
    let code = match result {
        Ok(()) => Exit::Done.into(),
        Err(error) => {
            // This never fails: the line is queued, or counted as dropped.
            let _taken = log.write_all(format!("error: {error:#}\n").as_bytes());
            Exit::Failed.into()
        }
    };
    log.flush_within(LAST_LINES);
    code
}

/// Ends the process on SIGTERM or SIGINT while the node reads its state, which occupies the node's thread.
/// There is no leadership to transfer yet. To stop this, send to the returned channel or drop it.
fn end_on_signal_during_start(log: LogOutput) -> io::Result<oneshot::Sender<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, started) = oneshot::channel::<()>();
    std::thread::Builder::new().name("signals".to_string()).spawn(move || {
        let told = runtime.block_on(async {
            let mut terminate = signal(SignalKind::terminate())?;
            let mut interrupt = signal(SignalKind::interrupt())?;
            tokio::select! {
                biased;
                _ = started => Ok::<_, io::Error>(false),
                _ = terminate.recv() => Ok(true),
                _ = interrupt.recv() => Ok(true),
            }
        });
        if let Ok(true) = told {
            tracing::info!("told to stop before the node served");
            log.flush_within(LAST_LINES);
            std::process::exit(0);
        }
    })?;
    Ok(sender)
}

/// Returns a notification of each SIGHUP.
fn on_hangup() -> io::Result<Arc<Notify>> {
    let mut hangups = signal(SignalKind::hangup())?;
    let notify = Arc::new(Notify::new());
    let sender = notify.clone();
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("SIGHUP");
            sender.notify_one();
        }
    });
    Ok(notify)
}

async fn serve_until_told(
    config: Config,
    reread: Option<Reread>,
    exit_with_stdin: bool,
    log: &LogOutput,
) -> anyhow::Result<()> {
    if let Err((key, reason)) = config.check_reachable() {
        tracing::warn!("{key}: {reason}");
    }
    config.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let triggers = Triggers { reread, signal: on_hangup()? };
    let (stdin_ended, stdin) = oneshot::channel();
    let mut never_ends = Some(stdin_ended);
    if exit_with_stdin && let Some(stdin_ended) = never_ends.take() {
        std::thread::Builder::new().name("stdin".to_string()).spawn(move || {
            let _bytes = io::copy(&mut io::stdin().lock(), &mut io::sink());
            // The process may be ending already.
            let _nobody = stdin_ended.send(());
        })?;
    }
    let told = async {
        tokio::select! {
            _ = terminate.recv() => tracing::info!("SIGTERM"),
            _ = interrupt.recv() => tracing::info!("SIGINT"),
            _ = stdin => tracing::info!("standard input ended"),
        }
    };
    tokio::pin!(told);
    let starting = end_on_signal_during_start(log.clone())?;
    let running = tokio::select! {
        running = crate::start(Env::default(), config, triggers) => running?,
        () = &mut told => return Ok(()),
    };
    drop(starting);
    told.await;
    running.stop().await;
    drop(never_ends);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_log_level_is_invalid() {
        let is_valid = |value: &&str| log_filter(value).is_some();
        assert!(
            ["", "WARN", "info,", "kvserver=debug,warn", "runtime", "runtime::peers,info"]
                .iter()
                .all(is_valid)
        );
        assert!(!["verbose", "info,debgu", "kvserver=verbose", "a=b=info"].iter().any(is_valid));
    }
}
