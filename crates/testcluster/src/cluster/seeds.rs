//! Runs one test on many simulated clusters, each with its own seed, runtime and thread.

use std::fmt;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use super::watchdog::Watchdog;
use super::{Builder, TestCluster};
use crate::error::{Replay, notify, seed_from_environment};
use crate::recorder::{Call, Recorder};

/// Default maximum of the simulated time of one run.
const TIME_LIMIT: Duration = Duration::from_secs(600);
/// Number of first seeds that run twice, and the distance between the later ones that do.
const REPEATED_FIRST: usize = 5;
const REPEATED_EVERY: usize = 10;
/// Interval between two lines that show the progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The result of a test.
pub type TestResult = Result<(), Box<dyn std::error::Error>>;

/// The seeds of a test and the options of its clusters, see [`Builder::seeds`].
#[must_use = "nothing is tested before `run` is called"]
pub struct Seeds {
    builder: Builder,
    seeds: Box<dyn Iterator<Item = u64>>,
    time_limit: Duration,
}

/// The first seed at which a test failed, didn't end, or wasn't deterministic.
///
/// `Debug` prints the message, because that is what a test shows that returns this error.
#[derive(Clone, thiserror::Error)]
#[error("{message}\n{replay}")]
#[non_exhaustive]
pub struct SeedError {
    /// What went wrong, with a timeline of the last faults and calls.
    pub message: String,
    /// The seed, and the command that repeats the run.
    pub replay: Replay,
}

impl fmt::Debug for SeedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// What one run did. Two runs of a deterministic test are equal.
#[derive(Default, PartialEq)]
struct Run {
    failure: Option<String>,
    calls: Vec<Call>,
    elapsed: Duration,
    bytes_sent: u64,
}

impl Run {
    fn summary(&self) -> String {
        let Run { calls, elapsed, bytes_sent, .. } = self;
        format!("made {} calls and sent {bytes_sent} bytes in {elapsed:.3?}", calls.len())
    }
}

impl Seeds {
    pub(super) fn new(builder: Builder, seeds: impl Iterator<Item = u64> + 'static) -> Seeds {
        Seeds { builder, seeds: Box::new(seeds), time_limit: TIME_LIMIT }
    }

    /// Maximum simulated time of one run, ten minutes by default. A run that takes longer counts as deadlocked. On
    /// Linux, so does one that uses a tenth of this as CPU time, and at least 20 s, while simulated time stands still.
    pub fn time_limit(mut self, limit: Duration) -> Seeds {
        self.time_limit = limit;
        self
    }

    /// Runs the test for each seed, on a new cluster in mode Sim, until one fails. `SYNOD_SEED` replaces the seeds. Call this
    /// from a plain `#[test]`.
    ///
    /// The first five seeds, every tenth one, and one that fails run twice, and both runs must be equal.
    ///
    /// # Errors
    /// If the test returns an error, panics, exceeds the time limit, blocks its thread, spins, or isn't deterministic; and if
    /// there is no seed.
    pub fn run(
        self,
        test: impl AsyncFn(&TestCluster) -> TestResult + Send + Sync + 'static,
    ) -> Result<(), SeedError> {
        let Seeds { builder, seeds, time_limit } = self;
        let error = |seed, message| SeedError { message, replay: Replay::here(seed) };
        let seeds = match seed_from_environment().map_err(|invalid| error(0, invalid.to_string()))? {
            Some(seed) => Box::new(std::iter::once(seed)),
            None => seeds,
        };
        let test = Arc::new(test);
        let mut passed = 0;
        let mut reported = Instant::now();
        for seed in seeds {
            let run = || run_on_thread(builder.clone(), seed, time_limit, test.clone());
            let first = run().map_err(|message| error(seed, message))?;
            let is_repeated =
                passed < REPEATED_FIRST || passed % REPEATED_EVERY == 0 || first.failure.is_some();
            let second = is_repeated.then(run).transpose().map_err(|message| error(seed, message))?;
            if let Some(message) = complaint(&first, second.as_ref()) {
                return Err(error(seed, message));
            }
            passed += 1;
            if reported.elapsed() >= PROGRESS_EVERY {
                notify(&format!("{passed} seeds have passed so far"));
                reported = Instant::now();
            }
        }
        if passed == 0 {
            return Err(error(0, "the test didn't run, because there is no seed".to_string()));
        }
        println!("{passed} seeds passed");
        Ok(())
    }
}

/// Describes what is wrong with one or two runs of a seed.
fn complaint(first: &Run, second: Option<&Run>) -> Option<String> {
    let Some(second) = second.filter(|second| *second != first) else { return first.failure.clone() };
    let mut pairs = first.calls.iter().zip(&second.calls);
    let difference = match pairs.find(|(a, b)| a != b) {
        Some((call, _)) => {
            let key = call.txn.first_key().unwrap_or_default().escape_ascii();
            let time = Duration::from_micros(call.invoked);
            format!("they first differ in the call of client {} on \"{key}\" at {time:.3?}", call.client)
        }
        None => format!("the first {}, and the second {}", first.summary(), second.summary()),
    };
    let failure = first.failure.as_ref().or(second.failure.as_ref());
    Some(format!(
        "{}the test isn't deterministic: two runs had the same seed, but {difference}. Look for `select!` without \
         `biased`, the order of a HashMap, std::time, threads, and random numbers that aren't from `cluster.rng`",
        failure.map(|failure| format!("{failure}\n")).unwrap_or_default()
    ))
}

/// Runs the test once. Returns an error if its thread can't be started, blocks or spins. That thread is then left behind.
fn run_on_thread(
    builder: Builder,
    seed: u64,
    time_limit: Duration,
    test: Arc<impl AsyncFn(&TestCluster) -> TestResult + Send + Sync + 'static>,
) -> Result<Run, String> {
    let (started, start) = mpsc::channel();
    let (ended, end) = mpsc::channel::<()>();
    // A replay takes the name of the test from its thread.
    let name = std::thread::current().name().unwrap_or("main").to_string();
    // The recorder outlasts a panic.
    let recorder = Arc::new(OnceLock::new());
    let shared = recorder.clone();
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        let _ended = ended;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let _ = started.send(Watchdog::of_this_thread(&mut runtime));
        let runtime = runtime.enable_all().start_paused(true).build();
        let runtime = runtime.map_err(|error| format!("a runtime: {error}"))?;
        Ok(runtime.block_on(run_once(builder, seed, time_limit, &*test, &shared)))
    });
    let thread = thread.map_err(|error| format!("a thread: {error}"))?;
    if let Ok(Some(watchdog)) = start.recv() {
        watchdog.wait(&end, time_limit)?;
    }
    let ended: Result<Run, String> = thread.join().unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        let failure = format!("the test panicked: {}", text.unwrap_or("no message"));
        Ok(Run { failure: Some(failure), ..Run::default() })
    });
    let mut run = ended?;
    if let Some((failure, recorder)) = run.failure.as_mut().zip(recorder.get()) {
        *failure = format!("{failure}\n{}", recorder.timeline()).trim_end().to_string();
    }
    Ok(run)
}

async fn run_once(
    builder: Builder,
    seed: u64,
    time_limit: Duration,
    test: &impl AsyncFn(&TestCluster) -> TestResult,
    recorder: &OnceLock<Recorder>,
) -> Run {
    let mut cluster = match builder.start_simulated(seed).await {
        Ok(cluster) => cluster,
        Err(error) => return Run { failure: Some(error.to_string()), ..Run::default() },
    };
    cluster.prints_timeline = false;
    recorder.get_or_init(|| cluster.recorder.clone());
    let failure = match tokio::time::timeout(time_limit, test(&cluster)).await {
        Ok(result) => result.err().map(|error| without_replay(&error.to_string(), &cluster.replay)),
        Err(_) => Some(describe_deadlock(&cluster, time_limit)),
    };
    let world = cluster.place.world();
    Run {
        failure,
        calls: cluster.recorder.all_calls(),
        elapsed: world.map(simulated::World::elapsed).unwrap_or_default(),
        bytes_sent: world.map(simulated::World::bytes_sent).unwrap_or_default(),
    }
}

/// The errors of this crate end with the replay, which a [`SeedError`] has, too.
fn without_replay(message: &str, replay: &Replay) -> String {
    message.trim_end_matches(&replay.to_string()).trim_end_matches(['\n', ' ', ';']).to_string()
}

fn describe_deadlock(cluster: &TestCluster, time_limit: Duration) -> String {
    let mut lines = vec![format!(
        "deadlock: the test didn't end within {time_limit:?} of simulated time; if it needs more, set `time_limit`"
    )];
    lines.extend(cluster.recorder.awaited_locks());
    lines.extend(cluster.faults().into_iter().map(|fault| format!("fault in force: {fault}")));
    lines.join("\n")
}
