//! The errors of this library, and the command that repeats a test.

use std::fmt;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use history::prng::Prng;

use crate::mode::{BINARY_VARIABLE, MODE_VARIABLE, Mode};
use crate::view::View;

/// The environment variable with the seed.
pub const SEED_VARIABLE: &str = "SYNOD_SEED";

/// The error of a cluster, a fault or a wait.
///
/// `Debug` prints the message, because that is what a test shows that returns this error.
#[derive(thiserror::Error)]
pub enum Error {
    /// This mode doesn't support the operation. Another one may.
    #[error("mode {mode}: {what} isn't possible: {why}")]
    Unsupported {
        /// The cluster's mode.
        mode: Mode,
        /// The operation.
        what: &'static str,
        /// The reason.
        why: &'static str,
    },
    /// The options or arguments don't fit together.
    #[error("{0}")]
    Invalid(String),
    /// No `kvserver` program was found.
    #[error(
        "no kvserver to run: looked at {}; build one (`cargo build -p synod-kvserver`) or install one, and name it by {} or Builder::binary",
        paths(.looked),
        BINARY_VARIABLE
    )]
    NoBinary {
        /// The paths that were tried.
        looked: Vec<PathBuf>,
    },
    /// There is no such node.
    #[error("there is no node {node}; the nodes are {nodes:?}")]
    NoSuchNode {
        /// The requested node.
        node: u32,
        /// All nodes of the cluster.
        nodes: Vec<u32>,
    },
    /// A node didn't reach the requested state.
    #[error("{0}; {1}")]
    Node(String, Replay),
    /// A wait timed out.
    #[error("{0}")]
    TimedOut(Box<TimedOut>),
    /// An error of a file or a port on this machine.
    #[error("{what}: {error}")]
    Io {
        /// The file or port.
        what: String,
        /// The error.
        error: std::io::Error,
    },
    /// An error of the client.
    #[error("{error} ({outcome})", error = .0, outcome = .0.outcome)]
    Client(#[from] client::Error),
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

fn paths(looked: &[PathBuf]) -> String {
    looked.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

impl Error {
    pub(crate) fn io(what: impl Into<String>, error: std::io::Error) -> Error {
        Error::Io { what: what.into(), error }
    }

    pub(crate) fn no_tls_in_sim() -> Error {
        Error::Unsupported { mode: Mode::Sim, what: "TLS", why: "the simulated network has no sockets" }
    }
}

/// Prints a line to stderr, with the name of the test. The test harness would hide `eprintln!` if the test passes.
pub(crate) fn notify(message: &str) {
    let test = Replay::here(0).test.unwrap_or_else(|| "testcluster".to_string());
    // If this fails, there is nowhere to report it.
    let _ = std::io::stderr().write_all(format!("{test}: {message}\n").as_bytes());
}

/// The condition of a wait, and the state of each node when it timed out.
#[derive(Clone, Debug)]
pub struct TimedOut {
    /// The condition.
    pub what: String,
    /// Duration of the wait.
    pub after: Duration,
    /// The missing part of the condition.
    pub missing: String,
    /// The last state of the nodes.
    pub view: View,
    /// The command that repeats the test.
    pub replay: Replay,
}

impl fmt::Display for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "no {} after {:?}: {}", self.what, self.after, self.missing)?;
        write!(f, "{}{}", self.view, self.replay)
    }
}

/// The seed of a cluster, and the test that started it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The seed.
    pub seed: u64,
    /// Name of the test, if a test thread started the cluster.
    pub test: Option<String>,
}

impl Replay {
    /// Creates a replay for the test that runs on the current thread.
    pub(crate) fn here(seed: u64) -> Replay {
        let test = std::thread::current().name().map(str::to_string);
        Replay { seed, test: test.filter(|name| name != "main" && !name.starts_with("tokio-")) }
    }

    /// Prints the command to stdout. The test harness shows it if the test fails.
    pub(crate) fn print(&self) {
        println!("{self}");
    }

    /// Returns a generator that depends only on the seed and a name.
    pub(crate) fn rng(&self, name: &str) -> Prng {
        Prng::new(name.bytes().fold(self.seed, |seed, byte| Prng::new(seed ^ u64::from(byte)).draw()))
    }
}

/// Returns the seed in the environment, or else the requested one, or else a random one.
pub(crate) fn seed(requested: Option<u64>) -> Result<u64, Error> {
    Ok(seed_from_environment()?.or(requested).unwrap_or_else(rand::random))
}

pub(crate) fn seed_from_environment() -> Result<Option<u64>, Error> {
    let Some(text) = variable(SEED_VARIABLE) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| Error::Invalid(format!("{SEED_VARIABLE}={text}: that isn't a number")))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl Replay {
    /// The command, with the settings of this run that the test's code doesn't have.
    fn command(&self, variable: impl Fn(&str) -> Option<String>, runs_ignored: bool) -> String {
        let mut words = vec![format!("{SEED_VARIABLE}={}", self.seed)];
        for name in [MODE_VARIABLE, BINARY_VARIABLE] {
            words.extend(variable(name).map(|value| format!("{name}={}", quote(&value))));
        }
        words.push("cargo test".to_string());
        if let Some(test) = &self.test {
            words.push(format!("{} -- --exact", quote(test)));
            words.extend(runs_ignored.then(|| "--include-ignored".to_string()));
        }
        words.join(" ")
    }
}

/// Quotes a word for a POSIX shell, if it needs that.
fn quote(word: &str) -> String {
    if word.chars().all(|it| it.is_alphanumeric() || "_-./:".contains(it)) {
        return word.to_string();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

impl fmt::Display for Replay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let runs_ignored = std::env::args_os().any(|arg| arg == "--ignored" || arg == "--include-ignored");
        write!(f, "seed {}; replay with: {}", self.seed, self.command(variable, runs_ignored))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_names_the_test_and_draws_the_same() {
        let replay = Replay::here(9);
        let name = "error::tests::a_replay_names_the_test_and_draws_the_same";
        assert_eq!(replay.command(|_| None, false), format!("SYNOD_SEED=9 cargo test {name} -- --exact"));
        assert!(replay.to_string().starts_with("seed 9; replay with: SYNOD_SEED=9 "));
        assert_eq!(replay.rng("x").draw(), Replay { seed: 9, test: None }.rng("x").draw());
        assert_ne!(replay.rng("x").draw(), replay.rng("y").draw());
        assert_ne!(replay.rng("x").draw(), Replay { seed: 8, test: None }.rng("x").draw());
        let elsewhere = Replay { seed: 9, test: None };
        assert_eq!(elsewhere.command(|_| None, false), "SYNOD_SEED=9 cargo test");
    }

    #[test]
    fn a_replay_has_the_mode_the_server_and_the_selection_of_its_run() {
        let variable =
            |name: &str| Some(if name == MODE_VARIABLE { "process" } else { "/it's here" }.to_string());
        assert_eq!(
            Replay { seed: 9, test: Some("a::b".to_string()) }.command(variable, true),
            r"SYNOD_SEED=9 SYNOD_MODE=process SYNOD_KVSERVER='/it'\''s here' cargo test a::b -- --exact --include-ignored"
        );
    }

    #[test]
    fn debug_output_of_an_error_is_its_message() {
        let error = Error::NoSuchNode { node: 4, nodes: vec![1] };
        assert_eq!(format!("{error:?}"), "there is no node 4; the nodes are [1]");
    }
}
