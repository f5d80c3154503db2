//! Generates the load: callers on one thread, each with one operation in flight.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;

use crate::sample::Sample;
use crate::store::{Caller, Calls, Cluster, KEY_BYTES, Read, Via};

/// Maximum latency that the histogram can hold, in µs.
const LATENCY_US_MAX: u64 = 60_000_000;
/// How long a caller waits after a failed operation.
const AFTER_ERROR: Duration = Duration::from_millis(10);
/// Number of callers that fill a store.
const FILLERS: usize = 256;

/// The operations of all callers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Load {
    pub(crate) callers: usize,
    pub(crate) connections: usize,
    pub(crate) via: Via,
    pub(crate) read: Read,
    /// Share of reads, from 0 to 1.
    pub(crate) reads: f64,
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    pub(crate) warm_up: Duration,
    pub(crate) time: Duration,
}

/// The result of a load.
pub(crate) struct Measured {
    pub(crate) latency_us: Histogram<u64>,
    pub(crate) errors: u64,
    pub(crate) seconds: f64,
    /// Resource usage of all nodes during the measurement.
    pub(crate) used: Sample,
}

impl Measured {
    pub(crate) fn ops(&self) -> f64 {
        self.latency_us.len() as f64
    }
}

fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, LATENCY_US_MAX, 3)?)
}

/// Merges the latencies of several measurements.
pub(crate) fn together(all: &[Measured]) -> Result<Histogram<u64>> {
    let mut sum = histogram()?;
    all.iter().try_for_each(|measured| sum.add(&measured.latency_us))?;
    Ok(sum)
}

/// Returns the number in decimal, with leading zeros.
pub(crate) fn key(mut number: u64) -> [u8; KEY_BYTES] {
    let mut key = [b'0'; KEY_BYTES];
    for digit in key.iter_mut().rev() {
        // A digit fits in a byte.
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    key
}

/// Returns a random value, which no store can compress.
pub(crate) fn value(bytes: usize) -> Bytes {
    let mut random = SmallRng::seed_from_u64(7);
    (0..bytes).map(|_| random.random::<u8>()).collect()
}

/// Writes every key once.
pub(crate) async fn fill(cluster: &Cluster, keys: u64, value_bytes: usize) -> Result<()> {
    let value = value(value_bytes);
    let mut fillers = JoinSet::new();
    for (first, caller) in (0..).zip(cluster.callers(FILLERS, 4, Via::Best).await?) {
        let value = value.clone();
        fillers.spawn(async move {
            for number in (first..keys).step_by(FILLERS) {
                caller.put(key(number), &value).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(filled) = fillers.join_next().await {
        filled??;
    }
    Ok(())
}

struct Tally {
    latency_us: Histogram<u64>,
    errors: u64,
    first: Option<anyhow::Error>,
}

/// Runs a load on a cluster.
pub(crate) async fn run(cluster: &Cluster, load: &Load) -> Result<Measured> {
    let callers = cluster.callers(load.callers, load.connections, load.via).await?;
    let value = value(load.value_bytes);
    let mut measurement = Measurement::begin(load.warm_up, load.time)?;
    for caller in callers {
        let load = *load;
        let value = value.clone();
        // Each store has its own task type. A common one would be as large as the largest of them, and
        // thousands of tasks would fill the CPU caches.
        match caller {
            Caller::Synod(caller) => measurement.repeat(PutOrGet { caller, load, value }),
            Caller::SynodUnary(caller) => measurement.repeat(PutOrGet { caller, load, value }),
            Caller::Etcd(caller) => measurement.repeat(PutOrGet { caller, load, value }),
            Caller::ZooKeeper(caller) => measurement.repeat(PutOrGet { caller, load, value }),
        }
    }
    measurement.finish(cluster).await
}

/// The operation that a caller repeats.
pub(crate) trait Operation: Send + Sync + 'static {
    fn once(&self, random: &mut SmallRng) -> impl Future<Output = Result<()>> + Send;
}

/// Running callers. Only operations that end between the warm-up and the end are counted.
pub(crate) struct Measurement {
    window: Window,
    // Not a `LocalSet`, which polls only 61 tasks at a time. Each of the client's frames would then contain only
    // 61 calls.
    calling: JoinSet<()>,
}

impl Measurement {
    pub(crate) fn begin(warm_up: Duration, time: Duration) -> Result<Measurement> {
        let tally = Arc::new(Mutex::new(Tally { latency_us: histogram()?, errors: 0, first: None }));
        let start = Instant::now() + warm_up;
        Ok(Measurement { window: Window { start, end: start + time, tally }, calling: JoinSet::new() })
    }

    /// Adds a caller.
    pub(crate) fn repeat(&mut self, operation: impl Operation) {
        let random = SmallRng::seed_from_u64(self.calling.len() as u64);
        self.calling.spawn(self.window.clone().run(operation, random));
    }

    /// Waits until the time is over and all callers have ended.
    pub(crate) async fn finish(mut self, cluster: &Cluster) -> Result<Measured> {
        let Window { start, end, tally } = self.window;
        tokio::time::sleep_until(start.into()).await;
        let before = cluster.sample()?;
        tokio::time::sleep_until(end.into()).await;
        let used = cluster.sample()?.since(&before);
        while let Some(ended) = self.calling.join_next().await {
            ended?;
        }
        let tally = Arc::into_inner(tally).context("a caller lives on")?;
        let tally = tally.into_inner().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = tally.first {
            eprintln!("{} operations failed, the first: {error:#}", tally.errors);
        }
        let seconds = (end - start).as_secs_f64();
        Ok(Measured { latency_us: tally.latency_us, errors: tally.errors, seconds, used })
    }
}

/// The measured time, and its results so far.
#[derive(Clone)]
struct Window {
    start: Instant,
    end: Instant,
    tally: Arc<Mutex<Tally>>,
}

impl Window {
    async fn run(self, operation: impl Operation, mut random: SmallRng) {
        let mut before = Instant::now();
        while before < self.end {
            let done = operation.once(&mut random).await;
            let now = Instant::now();
            let failed = done.is_err();
            if now >= self.start && now < self.end {
                let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
                match done {
                    Ok(()) => {
                        let us = u64::try_from((now - before).as_micros()).unwrap_or(u64::MAX);
                        tally.latency_us.saturating_record(us);
                    }
                    Err(error) => {
                        tally.errors += 1;
                        tally.first.get_or_insert(error);
                    }
                }
            }
            before = now;
            if failed {
                tokio::time::sleep(AFTER_ERROR).await;
                before = Instant::now();
            }
        }
    }
}

struct PutOrGet<C> {
    caller: C,
    load: Load,
    value: Bytes,
}

impl<C: Calls> Operation for PutOrGet<C> {
    async fn once(&self, random: &mut SmallRng) -> Result<()> {
        let key = key(random.random_range(0..self.load.keys));
        if !random.random_bool(self.load.reads) {
            return self.caller.put(key, &self.value).await;
        }
        // All keys exist, because the store was filled before.
        ensure!(self.caller.get(key, self.load.read).await?, "a key is gone");
        Ok(())
    }
}
