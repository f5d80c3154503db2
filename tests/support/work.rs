//! Runs recorded clients against a cluster, and checks their history.
//!
//! The clients run in `testcluster`'s workers. Unlike its workload, they keep running while the test waits for their
//! progress, and each test chooses their operations.

use std::ops::Range;
use std::time::{Duration, Instant};

use client::{Client, ClientOptions, Consistency};
use history::{History, Operation, Outcome};
use scripted::prng::Prng;
pub use testcluster::internal::Worker;
use testcluster::internal::Workers;
use testcluster::{Recorder, TestCluster};
use tokio::runtime::Runtime;

use crate::cluster;
use crate::nodes::TIMEOUT;

/// Maximum time before an operation is abandoned, if it is.
const LOST_WITHIN_US: u64 = 8_000;

/// Creates a runtime for clients.
///
/// # Panics
/// If that fails.
pub fn runtime() -> Runtime {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a runtime can be made")
}

/// Connects a client.
///
/// # Panics
/// If no node answers.
pub async fn connect(endpoints: Vec<String>) -> Client {
    let options = ClientOptions { endpoints, timeout: TIMEOUT, ..ClientOptions::default() };
    Client::connect(options).await.expect("the cluster serves")
}

/// The results of all clients.
#[derive(Debug)]
pub struct Seen {
    /// Their operations.
    pub history: History,
    /// Errors of their operations.
    pub errors: Vec<String>,
    /// Duration of the longest operation.
    pub longest: Duration,
    /// Duration of the whole run.
    pub elapsed: Duration,
    /// Number of operations with an unknown outcome.
    pub unknown: usize,
}

impl Seen {
    fn new(recorder: &Recorder, elapsed: Duration) -> Seen {
        // Abandoned operations have no end.
        let time = |op: &Operation| (op.returned != u64::MAX).then(|| op.returned - op.invoked);
        let longest = recorder.look(|operations| operations.iter().filter_map(time).max());
        let history = recorder.history();
        let errors = recorder.errors();
        let unknown = history.operations.iter().filter(|op| op.outcome == Outcome::Unknown).count();
        let longest = Duration::from_micros(longest.unwrap_or(0));
        Seen { history, errors, longest, elapsed, unknown }
    }

    /// Describes the results in one line.
    pub fn summary(&self) -> String {
        let operations = self.history.operations.len();
        let seconds = self.elapsed.as_secs_f64();
        format!(
            "{operations} operations in {seconds:.1} s ({:.0}/s), {} of unknown outcome, {} errors, longest wait {:?}",
            operations as f64 / seconds,
            self.unknown,
            self.errors.len(),
            self.longest
        )
    }

    /// The longest time without an acknowledged write in a period of the history, which is in µs.
    pub fn longest_gap(&self, period: Range<u64>) -> Duration {
        let acked = self.history.operations.iter().filter(|op| is_acked(op)).map(|op| op.returned);
        let mut times: Vec<u64> =
            acked.filter(|at| period.contains(at)).chain([period.start, period.end]).collect();
        times.sort_unstable();
        Duration::from_micros(times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0))
    }

    /// The longest duration of an operation, counting only the part in a period of the history, which is in µs.
    pub fn longest_wait(&self, period: Range<u64>) -> Duration {
        let within = |at: u64| at.clamp(period.start, period.end);
        let waits = self.history.operations.iter().map(|op| within(op.returned) - within(op.invoked));
        Duration::from_micros(waits.max().unwrap_or(0))
    }

    /// Checks that there were no errors, and that the history is linearizable.
    ///
    /// # Panics
    /// If one of these isn't true.
    pub fn assert_right(&self) {
        self.assert_no_errors();
        self.assert_ordered();
    }

    /// Checks that there were no errors.
    ///
    /// # Panics
    /// If there were some.
    pub fn assert_no_errors(&self) {
        assert!(self.errors.is_empty(), "{} operations failed: {:#?}", self.errors.len(), self.errors);
    }

    /// Checks that the history is linearizable: each acknowledged write took effect once.
    ///
    /// # Panics
    /// If it isn't.
    pub fn assert_ordered(&self) {
        let began = Instant::now();
        match history::check(&self.history).ordered() {
            Ok(figures) => println!("the history is right: {figures:?} in {:?}", began.elapsed()),
            Err(wrong) => panic!("P8, P9: {wrong}"),
        }
    }
}

/// Whether an operation is an acknowledged write.
fn is_acked(op: &Operation) -> bool {
    matches!(op.outcome, Outcome::Replied(_)) && !op.txn.is_read_only()
}

/// Running clients. They end when this is dropped.
pub struct Running {
    recorder: Recorder,
    workers: Workers<()>,
    clients: usize,
    keys: Vec<Vec<u8>>,
}

impl Running {
    /// Starts this number of clients, with this timeout for each operation. Each runs `work`, which must return
    /// once [`Worker::is_stopped`] is true. `keys` are the keys that they use.
    pub async fn start<F: Future<Output = ()> + Send + 'static>(
        cluster: &TestCluster,
        timeout: Duration,
        clients: usize,
        keys: Vec<Vec<u8>>,
        work: impl Fn(Worker) -> F,
    ) -> Running {
        Running::start_with(async || cluster::connect(cluster, timeout).await, clients, keys, work).await
    }

    /// The same with a function that connects each client.
    pub async fn start_with<F: Future<Output = ()> + Send + 'static>(
        connect: impl AsyncFn() -> Client,
        clients: usize,
        keys: Vec<Vec<u8>>,
        work: impl Fn(Worker) -> F,
    ) -> Running {
        let recorder = Recorder::default();
        let mut workers = Workers::default();
        for seed in 0..clients as u64 {
            workers.spawn(recorder.wrap(connect().await), Prng::new(seed), &work);
        }
        Running { recorder, workers, clients, keys }
    }

    /// The current time of the history, in µs.
    pub fn now(&self) -> u64 {
        self.recorder.now()
    }

    /// Counts the operations so far that satisfy a condition, including those without an answer.
    pub fn count(&self, condition: impl Fn(&Operation) -> bool) -> usize {
        self.recorder.look(|operations| operations.iter().filter(|op| condition(op)).count())
    }

    /// Number of acknowledged writes so far.
    pub fn acked(&self) -> usize {
        self.count(is_acked)
    }

    /// Number of finished operations of each client so far.
    pub fn answered(&self) -> Vec<usize> {
        let mut answered = vec![0; self.clients];
        self.recorder.look(|operations| {
            for op in operations.iter().filter(|op| op.returned != u64::MAX) {
                // The clients have the numbers from 1 in the history.
                answered[op.client as usize - 1] += 1;
            }
        });
        answered
    }

    /// Waits for this number of further acknowledged writes.
    pub async fn await_writes(&self, count: usize) {
        let before = self.acked();
        // The timeout applies to each write, so that it doesn't demand a throughput.
        for done in before..before + count {
            cluster::until("another write", || self.acked() > done).await;
        }
    }

    /// Waits until each client has finished this number of further operations.
    pub async fn await_answers(&self, count: usize) {
        let before = self.answered();
        let have_all = || self.answered().iter().zip(&before).all(|(now, before)| *now >= before + count);
        cluster::until(&format!("{count} answers for each client"), have_all).await;
    }

    /// Stops the clients, and reads their keys once more.
    ///
    /// # Panics
    /// If a client panicked, or a key can't be read.
    pub async fn finish(self, cluster: &TestCluster) -> Seen {
        self.finish_with(cluster::connect(cluster, TIMEOUT).await).await
    }

    /// The same with this client for the reads.
    ///
    /// # Panics
    /// As above.
    pub async fn finish_with(self, reader: Client) -> Seen {
        self.workers.stop();
        self.workers.join().await;
        let elapsed = Duration::from_micros(self.recorder.now());
        let reader = self.recorder.wrap(reader);
        for key in &self.keys {
            reader.get(key).await.expect("keys can be read");
        }
        Seen::new(&self.recorder, elapsed)
    }
}

/// Clients that run on a thread of their own, for tests that aren't asynchronous.
pub struct RunningOnThread {
    running: Running,
    endpoints: Vec<String>,
    runtime: Runtime,
}

impl RunningOnThread {
    /// The current time of the history, in µs.
    pub fn now(&self) -> u64 {
        self.running.now()
    }

    /// Blocks during [`Running::await_writes`].
    pub fn await_writes(&self, count: usize) {
        self.runtime.block_on(self.running.await_writes(count));
    }

    /// Blocks during [`Running::await_answers`].
    pub fn await_answers(&self, count: usize) {
        self.runtime.block_on(self.running.await_answers(count));
    }

    /// Blocks during [`Running::finish`].
    pub fn finish(self) -> Seen {
        let reader = self.runtime.block_on(connect(self.endpoints));
        self.runtime.block_on(self.running.finish_with(reader))
    }
}

/// A workload that appends unique values to shared keys and reads them.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Number of clients. Each has its own session and one operation in flight.
    pub clients: usize,
    /// Number of shared keys.
    pub keys: u64,
    /// Time between two operations of a client.
    pub pause: Duration,
    /// Percentage of operations that are abandoned, so that their answers are lost.
    pub lost_percent: u64,
}

impl Load {
    /// Starts the clients in the runtime of the test.
    pub async fn start_in(self, cluster: &TestCluster) -> Running {
        Running::start(cluster, TIMEOUT, self.clients, self.keys(), |worker| self.work(worker)).await
    }

    /// Starts the clients on a thread of their own.
    pub fn start(self, endpoints: Vec<String>) -> RunningOnThread {
        let runtime = runtime();
        let connect = async || connect(endpoints.clone()).await;
        let running = runtime
            .block_on(Running::start_with(connect, self.clients, self.keys(), |worker| self.work(worker)));
        RunningOnThread { running, endpoints, runtime }
    }

    fn keys(self) -> Vec<Vec<u8>> {
        (0..self.keys).map(key).collect()
    }

    async fn work(self, mut worker: Worker) {
        let mut number = 0;
        while !worker.is_stopped() {
            let client = &worker.client;
            let rng = &mut worker.rng;
            let key = key(rng.below(self.keys));
            let is_lost = rng.below(100) < self.lost_percent;
            let timeout =
                if is_lost { Duration::from_micros(rng.below(LOST_WITHIN_US)) } else { 2 * TIMEOUT };
            let value = format!("{}:{number};", worker.index).into_bytes();
            // A timeout drops the call, but the request may still take effect.
            let _recorded = match rng.below(4) {
                0 => tokio::time::timeout(timeout, client.get(&key)).await.is_ok(),
                1 => tokio::time::timeout(timeout, client.get_by(&key, Consistency::Lease)).await.is_ok(),
                _ => tokio::time::timeout(timeout, client.append(&key, &value)).await.is_ok(),
            };
            number += 1;
            tokio::time::sleep(self.pause).await;
        }
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("list-{number:03}").into_bytes()
}

/// Returns a number from the environment, or else the default.
pub fn env_or(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|n| n.parse().ok()).unwrap_or(default)
}
