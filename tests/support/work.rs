//! Runs recorded clients against a cluster of processes, and checks their history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use client::{Client, ClientOptions, Consistency};
use history::{History, Operation, Outcome};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use testcluster::{Recorded, Recorder};
use tokio::task::JoinSet;

use crate::nodes::TIMEOUT;

/// Maximum time before an operation is abandoned, if it is.
const LOST_WITHIN_US: u64 = 8_000;

/// Creates a runtime for clients.
///
/// # Panics
/// If that fails.
pub fn runtime() -> tokio::runtime::Runtime {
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
        let (history, errors) = (recorder.history(), recorder.errors());
        let unknown = history.operations.iter().filter(|op| op.outcome == Outcome::Unknown).count();
        let longest = Duration::from_micros(longest.unwrap_or(0));
        Seen { history, errors, longest, elapsed, unknown }
    }

    /// Describes the results in one line.
    pub fn summary(&self) -> String {
        let (operations, seconds) = (self.history.operations.len(), self.elapsed.as_secs_f64());
        format!(
            "{operations} operations in {seconds:.1} s ({:.0}/s), {} of unknown outcome, {} errors, longest wait {:?}",
            operations as f64 / seconds,
            self.unknown,
            self.errors.len(),
            self.longest
        )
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

/// A client with its own session.
pub struct Worker {
    /// Its number, from 0.
    pub who: u64,
    /// The client.
    pub client: Recorded,
    /// Its random number generator.
    pub random: SmallRng,
    stop: Arc<AtomicBool>,
}

impl Worker {
    /// Returns false when the client should stop.
    pub fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Clients that run on their own thread.
pub struct Running {
    recorder: Recorder,
    clients: u64,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Duration>>,
}

impl Running {
    /// Starts this number of clients, with this timeout for each operation. They run until
    /// [`Worker::goes_on`] returns false. Then the keys are read once more.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        endpoints: Vec<String>,
        timeout: Duration,
        clients: u64,
        keys: Vec<Vec<u8>>,
        work: impl Fn(Worker) -> F + Send + 'static,
    ) -> Running {
        let (recorder, stop) = (Recorder::default(), Arc::new(AtomicBool::new(false)));
        let mut running = Running { recorder: recorder.clone(), clients, stop: stop.clone(), thread: None };
        let all = async move {
            let (began, mut tasks) = (Instant::now(), JoinSet::new());
            for who in 0..clients {
                let options = ClientOptions { endpoints: endpoints.clone(), timeout, ..Default::default() };
                let client = Client::connect(options).await.expect("the cluster serves");
                let client = recorder.wrap(client);
                let random = SmallRng::seed_from_u64(who);
                tasks.spawn(work(Worker { who, client, random, stop: stop.clone() }));
            }
            tasks.join_all().await;
            let elapsed = began.elapsed();
            let reader = recorder.wrap(connect(endpoints).await);
            for key in keys {
                reader.get(&key).await.expect("keys can be read");
            }
            elapsed
        };
        running.thread = Some(std::thread::spawn(|| runtime().block_on(all)));
        running
    }

    /// The current time of the history, in µs.
    pub fn now(&self) -> u64 {
        self.recorder.now()
    }

    /// Number of acknowledged writes so far.
    pub fn acked(&self) -> u64 {
        let is_acked = |op: &&Operation| matches!(op.outcome, Outcome::Replied(_)) && !op.txn.is_read_only();
        self.recorder.look(|operations| operations.iter().filter(is_acked).count() as u64)
    }

    /// Number of finished operations of each client so far.
    pub fn answered(&self) -> Vec<u64> {
        let mut answered = vec![0; self.clients as usize];
        self.recorder.look(|operations| {
            for op in operations.iter().filter(|op| op.returned != u64::MAX) {
                // The clients have the numbers from 1 in the history. The client that reads the keys at the
                // end isn't counted.
                if let Some(count) = answered.get_mut(op.client as usize - 1) {
                    *count += 1;
                }
            }
        });
        answered
    }

    /// Stops the clients and reads the keys.
    ///
    /// # Panics
    /// If a client panicked, or a key can't be read.
    pub fn finish(mut self) -> Seen {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().expect("it ends once");
        Seen::new(&self.recorder, thread.join().expect("clients don't panic"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// A workload that appends unique values to shared keys and reads them.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Number of clients. Each has its own session and one operation in flight.
    pub clients: u64,
    /// Number of shared keys.
    pub keys: u64,
    /// Time between two operations of a client.
    pub pause: Duration,
    /// Percentage of operations that are abandoned, so that their answers are lost.
    pub lost_percent: u32,
}

impl Load {
    /// Starts the clients.
    pub fn start(self, endpoints: Vec<String>) -> Running {
        let keys = (0..self.keys).map(key).collect();
        Running::start(endpoints, TIMEOUT, self.clients, keys, move |worker| self.work(worker))
    }

    async fn work(self, mut worker: Worker) {
        let mut number = 0;
        while worker.goes_on() {
            let (client, random) = (&worker.client, &mut worker.random);
            let key = key(random.random_range(0..self.keys));
            let patience = match random.random_range(0..100) < self.lost_percent {
                true => Duration::from_micros(random.random_range(0..LOST_WITHIN_US)),
                false => 2 * TIMEOUT,
            };
            let value = format!("{}:{number};", worker.who).into_bytes();
            // A timeout drops the call, but the request may still take effect.
            let _noted = match random.random_range(0..4) {
                0 => tokio::time::timeout(patience, client.get(&key)).await.map(drop),
                1 => tokio::time::timeout(patience, client.get_by(&key, Consistency::Lease)).await.map(drop),
                _ => tokio::time::timeout(patience, client.append(&key, &value)).await.map(drop),
            };
            number += 1;
            tokio::time::sleep(self.pause).await;
        }
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("list-{number:03}").into_bytes()
}

/// Returns a number from the environment.
pub fn env_or(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|n| n.parse().ok()).unwrap_or(default)
}
