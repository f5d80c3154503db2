//! Runs a node as a process. Exit codes: 0 after SIGTERM or SIGINT, 1 if the node can't serve, 2 if the
//! configuration is invalid. SIGHUP reloads certificates and users. Killing the process is always safe.

use std::error::Error;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use runtime::env::Env;
use rustix::fs::Mode;
use security::loaded::Loaded;
use security::settings::Invalid;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, oneshot};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::config::layers::{Layers, Origin};
use crate::config::program::Program;
use crate::config::{Config, ConfigError, addresses, exposure, hold};
use crate::exit::Exit;
use crate::log_output::LogOutput;
use crate::ports::connections::raise_descriptors;
use crate::reload::{Reread, Triggers};

/// Timeout for writing the last lines of the log at exit.
const LAST_LINES: Duration = Duration::from_secs(1);

/// The command line of a node.
pub struct Launch {
    /// The configuration file.
    pub file: Option<PathBuf>,
    /// The settings in flags.
    pub flags: Layers,
    /// Whether the node stops when standard input ends.
    pub exit_with_stdin: bool,
}

/// Runs a node until a signal stops it. `start` returns a future that stops the node when it is awaited.
pub fn run<Stop: Future<Output = ()>, E: Error + 'static>(
    launch: Launch,
    start: impl AsyncFnOnce(Config, Triggers) -> Result<Stop, E>,
) -> ExitCode {
    // sled creates its files by the umask, and the process may end before the node has restricted them.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    // A SIGHUP must not end a node that is still starting. It reads its files anyway.
    let _best_effort = signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::default());
    match configuration(launch.file.as_deref(), launch.flags.clone()) {
        Ok(config) => {
            with_log(launch.flags.program(), async |log| serve_until_told(config, launch, log, start).await)
        }
        Err(error) => refuse(&error),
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
        log.close_within(LAST_LINES);
        report(panic);
        std::process::abort();
    }));
}

/// Reports an invalid configuration.
pub fn refuse(error: &ConfigError) -> ExitCode {
    eprintln!("error: {error}");
    Exit::Usage.into()
}

/// Prints the result of a command.
pub fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Ok(()) => Exit::Done.into(),
        Err(_) => Exit::Failed.into(),
    }
}

/// Reports the errors and the unsafe settings of a node with this file, these flags and the variables of this process.
///
/// A service manager doesn't retry after [`Exit::Usage`], so a problem that may end by itself has another code.
pub fn check(file: &Path, flags: Layers) -> ExitCode {
    let program = flags.program();
    let parsed = layers(Some(file), flags)
        .and_then(|(layers, origin)| Ok((Config::from_layers(layers, &origin)?, origin)));
    let (config, origin) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return refuse(&error),
    };
    match warnings_of(program, &config) {
        Ok(warnings) => {
            warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
            print(&format!("{}: ok\n", file.display()))
        }
        Err((key, reason)) => {
            let may_pass_later = may_pass_later(&config, &key);
            let code = refuse(&ConfigError { origin, key, reason });
            if may_pass_later { Exit::Failed.into() } else { code }
        }
    }
}

/// Whether the problem with `key` may end by itself. After a boot, the clock may be wrong, and another service may
/// still have to write or renew credentials.
fn may_pass_later(config: &Config, key: &str) -> bool {
    let file = match key {
        "tls.cert" if load_security(config).is_ok_and(|it| it.date_problem(now_s()).is_some()) => {
            return true;
        }
        "tls.cert" => &config.tls.cert,
        "tls.key" => &config.tls.key,
        "tls.ca" => &config.tls.ca,
        "tls.client_ca" => &config.tls.client_ca,
        "auth.file" => &config.auth.file,
        "auth.token_file" => &config.auth.token_file,
        "consul.token_file" => &config.consul.token_file,
        _ => return false,
    };
    !file.as_os_str().is_empty() && matches!(file.try_exists(), Ok(false))
}

/// Returns the warnings about a configuration, or a problem that doesn't keep the node from starting, but keeps
/// others from using it.
fn warnings_of(program: Program, config: &Config) -> Result<Vec<String>, (String, String)> {
    exposure::check(config)?;
    let security = load_security(config)?;
    config.check_reachable()?;
    security.check_dates(now_s())?;
    config.consul.token().map_err(|error| ("consul.token_file".to_owned(), error.to_string()))?;
    let assumption = Vec::from_iter(exposure::assumption(config));
    Ok([assumption, addresses::warnings(config), config.warnings_of(program), security.warnings(now_s())]
        .concat())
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
    exposure::check(&config).map_err(wrong)?;
    load_security(&config).map_err(wrong).map(|_| config)
}

/// Collects the settings. Flags override the environment, which overrides the file.
fn layers(file: Option<&Path>, flags: Layers) -> Result<(Layers, Origin), ConfigError> {
    let mut layers = Layers::of(flags.program());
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
    hold::is_wanted(flags.program())?;
    let (layers, origin) = layers(file, flags)?;
    let config = read(layers, &origin)?;
    match file.and_then(|file| data_beside(&config, file)) {
        Some(found) => {
            let dir = config.data_dir.display();
            let here = std::env::current_dir().unwrap_or_default();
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
const LOGGED: [&str; 12] = [
    "audit",
    "kvserver",
    "server",
    "service",
    "runtime",
    "paxos",
    "kvstore",
    "shardmaster",
    "tonic",
    "hyper",
    "h2",
    "sled",
];

/// Parses the value of `KVSERVER_LOG`; `None` if it is invalid. A word without `=` must be a level or a
/// crate: [`Targets`] would take a misspelled level for the name of a module, and the node would log nothing.
fn log_filter(value: &str) -> Option<Targets> {
    let is_crate = |part: &str| LOGGED.contains(&part.split("::").next().unwrap_or_default());
    let is_known = |part: &str| part.contains('=') || is_crate(part) || part.parse::<LevelFilter>().is_ok();
    if !value.split(',').all(is_known) {
        return None;
    }
    let given: Targets = value.trim_end_matches(',').parse().ok()?;
    // A filter for `kvserver` includes this crate, unless it has its own.
    let implied = given.iter().filter_map(|(target, level)| {
        Some((format!("server{}", target.strip_prefix("kvserver")?.replace("::ops::", "::")), level))
    });
    Some(given.clone().with_targets(implied).with_targets(given.iter()))
}

/// Returns the value of an environment variable. An empty one counts as not set.
fn set_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Runs `serve` in a runtime with one thread, and logs to stderr.
fn with_log(program: Program, serve: impl AsyncFnOnce(&LogOutput) -> Result<(), Box<dyn Error>>) -> ExitCode {
    let variable = program.variable("LOG");
    let wanted = set_variable(&variable).unwrap_or_else(|| "info".to_string());
    let filter = log_filter(&wanted);
    let is_valid = filter.is_some();
    let colours = io::stderr().is_terminal() && set_variable("NO_COLOR").is_none();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: {error}");
            return Exit::Failed.into();
        }
    };
    let mut log = LogOutput::start(io::stderr());
    abort_on_panic(log.clone());
    // Only the filter sets a maximum level. So a disabled event costs a single comparison.
    tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(log.lines.clone()).with_ansi(colours))
        .with(filter.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO)))
        .init();
    if !is_valid {
        tracing::warn!(
            target: "server::process",
            value = wanted,
            "{variable}: not a log level, such as `debug` or `info,runtime=trace`: logging `info`"
        );
    }
    raise_descriptors();
    let result = runtime.block_on(serve(&log));
    runtime.shutdown_timeout(Duration::from_millis(200));
    let code = match result {
        Ok(()) => Exit::Done.into(),
        Err(error) => {
            let causes = std::iter::successors(Some(&*error), |&error| error.source());
            let error = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
            // This never fails: the line is queued, or counted as dropped.
            let _taken = log.lines.write_all(format!("error: {error}\n").as_bytes());
            Exit::Failed.into()
        }
    };
    log.close_within(LAST_LINES);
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
            tracing::info!(target: "server::process", "told to stop before the node served");
            log.close_within(LAST_LINES);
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
            tracing::info!(target: "server::process", "SIGHUP");
            sender.notify_one();
        }
    });
    Ok(notify)
}

async fn serve_until_told<Stop: Future<Output = ()>, E: Error + 'static>(
    config: Config,
    launch: Launch,
    log: &LogOutput,
    start: impl AsyncFnOnce(Config, Triggers) -> Result<Stop, E>,
) -> Result<(), Box<dyn Error>> {
    let Launch { file, flags, exit_with_stdin } = launch;
    if let Err((key, reason)) = config.check_reachable() {
        tracing::warn!(target: "server::process", "{key}: {reason}");
    }
    for warning in [addresses::warnings(&config), config.warnings_of(flags.program())].concat() {
        tracing::warn!(target: "server::process", "{warning}");
    }
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let triggers = Triggers { reread: reread(file, flags), signal: on_hangup()? };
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
            _ = terminate.recv() => tracing::info!(target: "server::process", "SIGTERM"),
            _ = interrupt.recv() => tracing::info!(target: "server::process", "SIGINT"),
            _ = stdin => tracing::info!(target: "server::process", "standard input ended"),
        }
    };
    tokio::pin!(told);
    let starting = end_on_signal_during_start(log.clone())?;
    let stop = tokio::select! {
        started = start(config, triggers) => started?,
        () = &mut told => return Ok(()),
    };
    drop(starting);
    told.await;
    stop.await;
    drop(never_ends);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_for_kvserver_includes_the_shared_code() {
        let logs_ports =
            |value| log_filter(value).unwrap().would_enable("server::ports", &tracing::Level::INFO);
        assert!(logs_ports("warn,kvserver=info"));
        assert!(logs_ports("kvserver::ports"));
        assert!(!logs_ports("runtime"));
        assert!(!logs_ports("kvserver=info,server=warn"));
    }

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
