//! Recorded clients that run random operations on a few shared keys.

use std::time::Duration;

use client::Transaction;
use history::prng::Prng;
use tokio::time::Instant;

use super::TestCluster;
use crate::error::Error;
use crate::recorder::Recorded;
use crate::workers::{Worker, Workers};

/// Default number of operations per client in [`Workload::run`].
const OPERATIONS: u64 = 100;
/// A workload without a number of operations pauses for this share of its age, up to the maximum. So every fault meets
/// operations, and the history of a long test stays small enough for the checker.
const PAUSES_PER_AGE: u32 = 200;
const GROWN_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Options of a workload, see [`TestCluster::workload`].
#[must_use = "a workload does nothing until it is run"]
pub struct Workload<'a> {
    cluster: &'a TestCluster,
    clients: u32,
    work: Work,
}

#[derive(Clone, Copy)]
struct Work {
    keys: u64,
    /// `None` runs until the workload is stopped.
    operations: Option<u64>,
    transactions_percent: u64,
    pause: Duration,
}

/// The result of a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of operations that were executed, including those whose condition didn't hold.
    pub done: u64,
    /// Errors of all other operations. Faults can cause them.
    pub failed: Vec<String>,
}

impl<'a> Workload<'a> {
    pub(crate) fn new(cluster: &'a TestCluster) -> Workload<'a> {
        let pause = Duration::from_millis(1);
        let work = Work { keys: 4, operations: None, transactions_percent: 10, pause };
        Workload { cluster, clients: 4, work }
    }

    /// Number of clients, 4 by default. Each has its own session and one operation in flight.
    pub fn clients(mut self, clients: u32) -> Workload<'a> {
        self.clients = clients;
        self
    }

    /// Number of shared keys, 4 by default.
    pub fn keys(mut self, keys: u64) -> Workload<'a> {
        self.work.keys = keys.max(1);
        self
    }

    /// Maximum number of operations per client. By default, [`Workload::run`] has 100, and [`Workload::during`] no limit.
    pub fn operations(mut self, operations: u64) -> Workload<'a> {
        self.work.operations = Some(operations);
        self
    }

    /// Percentage of transactions on two keys, 10 by default.
    pub fn transactions(mut self, percent: u64) -> Workload<'a> {
        self.work.transactions_percent = percent.min(100);
        self
    }

    /// Time between two operations of a client, 1 ms by default. Without a limit of operations, it slowly grows to 100 ms.
    pub fn pause(mut self, pause: Duration) -> Workload<'a> {
        self.work.pause = pause;
        self
    }

    /// Runs all operations.
    ///
    /// # Errors
    /// [`Error::Client`] if a client can't connect.
    pub async fn run(mut self) -> Result<Summary, Error> {
        self.work.operations.get_or_insert(OPERATIONS);
        Ok(finish(self.start().await?).await)
    }

    /// Runs the workload while `meanwhile` runs, for example faults or moves, and stops it afterwards.
    ///
    /// # Errors
    /// [`Error::Client`] if a client can't connect; the errors of `meanwhile`.
    pub async fn during<T, E: From<Error>>(
        self,
        meanwhile: impl Future<Output = Result<T, E>>,
    ) -> Result<(T, Summary), E> {
        let workers = self.start().await?;
        let done = meanwhile.await;
        workers.stop();
        let summary = finish(workers).await;
        Ok((done?, summary))
    }

    async fn start(self) -> Result<Workers<Summary>, Error> {
        let mut workers = Workers::default();
        for number in 0..self.clients {
            let client = self.cluster.recorded().await?;
            let rng = self.cluster.rng(&format!("client {number}"));
            workers.spawn(client, rng, |worker| self.work.run(worker));
        }
        Ok(workers)
    }
}

async fn finish(workers: Workers<Summary>) -> Summary {
    let mut all = Summary::default();
    for summary in workers.join().await {
        all.done += summary.done;
        all.failed.extend(summary.failed);
    }
    all
}

impl Work {
    async fn run(self, mut worker: Worker) -> Summary {
        let mut summary = Summary::default();
        let began = Instant::now();
        for number in 0..self.operations.unwrap_or(u64::MAX) {
            if worker.is_stopped() {
                break;
            }
            // Unique, so that the history shows which operation wrote it.
            let value = format!("{}:{number};", worker.client.number());
            match self.step(&worker.client, &mut worker.rng, value.as_bytes()).await {
                Ok(()) => summary.done += 1,
                Err(error) if error.failed_step().is_some() => summary.done += 1,
                Err(error) => summary.failed.push(format!("{error} ({})", error.outcome)),
            }
            tokio::time::sleep(self.pause_at(began.elapsed())).await;
        }
        summary
    }

    fn pause_at(&self, age: Duration) -> Duration {
        match self.operations {
            Some(_) => self.pause,
            None => self.pause.max(GROWN_PAUSE_MAX.min(age / PAUSES_PER_AGE)),
        }
    }

    async fn step(&self, client: &Recorded, rng: &mut Prng, value: &[u8]) -> Result<(), client::Error> {
        let mut key = || format!("key-{}", rng.below(self.keys)).into_bytes();
        let a = key();
        let b = key();
        if rng.below(100) < self.transactions_percent {
            let txn = if rng.chance(500) {
                Transaction::new().get(&a).get(&b)
            } else {
                Transaction::new().when_present(&a).append(&b, value).get(&a).otherwise().put(&a, value)
            };
            return client.transact(txn).await.map(|_| ());
        }
        match rng.below(10) {
            0..4 => client.get(&a).await.map(|_| ()),
            4..8 => client.append(&a, value).await.map(|_| ()),
            8 => client.delete(&a).await.map(|_| ()),
            _ => client.cas(&a, None, value).await.map(|_| ()),
        }
    }
}
