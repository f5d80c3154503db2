//! `bench`: measures throughput and latency. The callers run on one thread and share a few connections. Each
//! waits for a response before its next operation.
//!
//! The load generator shares the machine with the servers, so each operation must cost it little. Keys are
//! digits written in place, all values are the same bytes, callers are long-lived tasks, and all latencies go
//! into one histogram.

mod transfers;
mod watchers;

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Client, Consistency};
use connections::context::Context;
use hdrhistogram::Histogram;
use kvstore::limits::VALUE_BYTES_MAX;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use tokio::task::JoinSet;

use crate::commands::prefix;
use crate::failure::{Exit, Failure};
use crate::output::{self, message};
use transfers::Transfers;
use watchers::Watchers;

/// Length of the key prefix of a run, such as `bench/12ab/`.
const PREFIX_BYTES: usize = 11;
const DIGITS: usize = 12;
/// Maximum number of keys: as many as `DIGITS` digits can number.
const KEYS_MAX: u64 = 1_000_000_000_000;
/// How long a caller waits after a failed operation, so that it doesn't send requests in a tight loop while
/// the cluster is down.
const AFTER_ERROR: Duration = Duration::from_millis(10);
/// Maximum latency that the histogram records, in µs. Longer latencies are counted as this one.
const LATENCY_US_MAX: u64 = 600_000_000;

/// The operations of the callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Workload {
    /// Overwrite keys
    Put,
    /// Read keys, which are written before the measurement starts
    Get,
    /// Read and write keys
    Mixed,
    /// Append to keys
    Append,
    /// Transfer 1 from one key to each of the others, in one transaction
    Txn,
}

/// Arguments of `bench`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct BenchArgs {
    /// Operations to run; --consistency applies to reads
    #[arg(long, value_enum, default_value = "put")]
    workload: Workload,
    /// Number of concurrent callers; each has one operation in flight
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: u32,
    /// Number of connections to each node, shared by the callers
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    conns: u32,
    /// Duration of the measurement, in seconds or with a unit such as 2m
    #[arg(long, value_name = "S", default_value = "10", value_parser = crate::settings::run_length::<{ u32::MAX as u64 }>)]
    seconds: Duration,
    /// Size of each value, in bytes or with a unit such as 4KiB
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_bytes)]
    value_bytes: u32,
    /// Number of keys; all are used equally often
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
    /// Fraction of reads in the `mixed` workload, from 0 to 1
    #[arg(long, value_name = "R", default_value_t = 0.5, value_parser = ratio)]
    read_ratio: f64,
    /// Number of keys per transaction in the `txn` workload
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=128))]
    txn_keys: u8,
    /// Keep all keys of a `txn` transaction in one shard
    #[arg(long)]
    local: bool,
    /// Spread the keys of a `txn` transaction over as many groups as possible
    #[arg(long, conflicts_with = "local")]
    across: bool,
    /// Keep the keys after the run instead of deleting them
    #[arg(long)]
    keep: bool,
    /// Number in the prefix of the keys; runs with the same number use the same keys [default: random]
    #[arg(long, value_name = "N")]
    id: Option<u16>,
    /// Write every key once before the measurement of `put` or `append`
    #[arg(long)]
    fill: bool,
    /// Time until the keys that are put expire, such as 10m
    #[arg(long, value_name = "TIME", value_parser = crate::commands::expiry::ttl)]
    ttl: Option<Duration>,
    /// Number of watchers during the measurement; each watches one of the keys
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=16_000))]
    watchers: u64,
}

fn value_bytes(text: &str) -> Result<u32, String> {
    let bytes = text.parse().or_else(|_| textfile::units::size(text)).map_err(|error| error.to_string())?;
    let fitting = u32::try_from(bytes).ok().filter(|_| bytes <= VALUE_BYTES_MAX as u64);
    fitting.ok_or_else(|| format!("{bytes} is not in 0..={VALUE_BYTES_MAX}"))
}

fn ratio(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(ratio),
        _ => Err(format!("\"{text}\" isn't a number from 0 to 1")),
    }
}

/// Runs until the time is over or a signal arrives, prints the results, and deletes the keys. A second signal
/// leaves them in the cluster. Fails if any operation has failed.
pub(crate) async fn run(args: &BenchArgs, context: &Context) -> Result<(), Failure> {
    if args.workload == Workload::Txn && (args.fill || args.ttl.is_some() || args.watchers > 0) {
        return Err(Failure::usage("--fill, --ttl and --watchers don't apply to the workload txn"));
    }
    if args.workload == Workload::Append && args.ttl.is_some() && !args.fill {
        return Err(Failure::usage("--ttl doesn't apply to appends")
            .hint("with --fill, the keys are first written with this time to live"));
    }
    let mut clients = Vec::new();
    for _ in 0..args.conns {
        clients.push(Client::connect(context.client_options()?).await?);
    }
    let prefix = format!("bench/{:04x}/", args.id.unwrap_or_else(rand::random));
    let measured = tokio::select! {
        // Once the callers run, `measure` handles signals itself.
        biased;
        measured = measure(args, &prefix, clients, context) => measured,
        failure = context.stopped() => Err(failure),
    };
    if args.keep {
        message(format!("the keys begin with {prefix}"));
        return measured;
    }
    let removed = tokio::select! {
        removed = prefix::remove_quietly(prefix.as_bytes(), context) => removed,
        failure = context.stopped() => Err(failure),
    };
    let Err(failure) = removed else { return measured };
    message(format!("some keys remain; to delete them, run: kvctl del --prefix {prefix}"));
    measured.and(if failure.exit() == Exit::Interrupted { Err(failure) } else { Ok(()) })
}

async fn measure(
    args: &BenchArgs,
    prefix: &str,
    clients: Vec<Client>,
    context: &Context,
) -> Result<(), Failure> {
    let transfers = Arc::new(transfers(args, prefix, &clients).await?);
    let value: Arc<[u8]> = vec![b'x'; args.value_bytes as usize].into();
    let keys = Keys::new(prefix);
    if args.fill || matches!(args.workload, Workload::Get | Workload::Mixed) {
        fill(args, keys, &clients, &value).await?;
    }
    let watched: Vec<_> = (0..args.watchers).map(|number| keys.key(number % args.keys).to_vec()).collect();
    let watchers = Watchers::start(&watched, context).await?;
    let stats = Arc::new(Mutex::new(Stats::new()?));
    let began = Instant::now();
    let end = began + args.seconds;
    let mut callers = JoinSet::new();
    for (number, client) in (0..args.clients).zip(clients.iter().cycle()) {
        let caller = Caller {
            client: client.clone(),
            workload: args.workload,
            consistency: context.consistency(),
            read_ratio: args.read_ratio,
            keys,
            count: args.keys,
            ttl: args.ttl,
            transfers: Arc::clone(&transfers),
            value: Arc::clone(&value),
            random: SmallRng::seed_from_u64(u64::from(number)),
            stats: Arc::clone(&stats),
        };
        callers.spawn(caller.work(end));
    }
    let ended = tokio::select! {
        _ = callers.join_all() => Ok(()),
        failure = context.stopped() => Err(failure),
    };
    let seconds = began.elapsed().as_secs_f64();
    let stats = stats.lock();
    stats.print(seconds, (args.watchers > 0).then_some(watchers.finish()?), context)?;
    let verdict = stats.verdict();
    if let (Err(_), Err(errors)) = (&ended, &verdict) {
        message(errors.message());
    }
    ended.and(verdict)
}

/// Creates the transaction generator of the `txn` workload.
async fn transfers(args: &BenchArgs, prefix: &str, clients: &[Client]) -> Result<Transfers, Failure> {
    let keys = usize::try_from(args.keys).unwrap_or(usize::MAX);
    let at_once = usize::from(args.txn_keys);
    if args.workload == Workload::Txn && keys < at_once {
        return Err(Failure::usage("--keys must be at least --txn-keys"));
    }
    Ok(match clients.first() {
        Some(client) if args.across && args.workload == Workload::Txn => {
            Transfers::across(prefix, &client.routing().await, keys, at_once)
        }
        _ if args.local => Transfers::local(prefix, keys, at_once),
        _ => Transfers::anywhere(prefix, keys, at_once),
    })
}

/// Writes every key once.
async fn fill(args: &BenchArgs, keys: Keys, clients: &[Client], value: &Arc<[u8]>) -> Result<(), Failure> {
    let mut writers = JoinSet::new();
    let count = u64::from(args.clients);
    for (first, client) in (0..count).zip(clients.iter().cycle()) {
        let client = client.clone();
        let value = Arc::clone(value);
        let last = args.keys;
        let ttl = args.ttl;
        let mine = (first..last).step_by(usize::try_from(count).unwrap_or(usize::MAX));
        writers.spawn(async move {
            for number in mine {
                let key = keys.key(number);
                loop {
                    let written = match ttl {
                        Some(ttl) => client.put_for(&key, &value, ttl).await,
                        None => client.put(&key, &value).await,
                    };
                    match written {
                        Ok(_) => break,
                        Err(error) if error.is_throttled() => {}
                        Err(error) => return Err(error),
                    }
                }
            }
            Ok::<(), client::Error>(())
        });
    }
    while let Some(written) = writers.join_next().await {
        written.map_err(|e| Failure::new(Exit::Failed, "FAILED", e.to_string()))??;
    }
    Ok(())
}

/// A caller, which runs one operation after the other until the end of the run.
struct Caller {
    client: Client,
    workload: Workload,
    consistency: Consistency,
    read_ratio: f64,
    keys: Keys,
    count: u64,
    ttl: Option<Duration>,
    transfers: Arc<Transfers>,
    value: Arc<[u8]>,
    random: SmallRng,
    stats: Arc<Mutex<Stats>>,
}

impl Caller {
    async fn work(mut self, end: Instant) {
        let mut before = Instant::now();
        while before < end {
            let result = self.once().await;
            let now = Instant::now();
            let failed = result.is_err();
            self.stats.lock().count(now - before, result);
            if failed {
                tokio::time::sleep(AFTER_ERROR).await;
            }
            before = if failed { Instant::now() } else { now };
        }
    }

    async fn once(&mut self) -> Result<(), client::Error> {
        if self.workload == Workload::Txn {
            let transfer = self.transfers.draw(&mut self.random);
            return self.client.transact(transfer).await.map(|_| ());
        }
        let key = self.keys.key(self.random.random_range(0..self.count));
        let reads = match self.workload {
            Workload::Get => true,
            Workload::Mixed => self.random.random_bool(self.read_ratio),
            Workload::Put | Workload::Append | Workload::Txn => false,
        };
        if reads {
            return self.client.with_consistency(self.consistency).get(&key).await.map(|_| ());
        }
        if self.workload == Workload::Append {
            return self.client.append(&key, &self.value).await.map(|_| ());
        }
        if let Some(ttl) = self.ttl {
            return self.client.put_for(&key, &self.value, ttl).await.map(|_| ());
        }
        self.client.put(&key, &self.value).await.map(|_| ())
    }
}

/// The keys of a run.
#[derive(Clone, Copy)]
struct Keys([u8; PREFIX_BYTES + DIGITS]);

impl Keys {
    fn new(prefix: &str) -> Keys {
        let mut key = [b'0'; PREFIX_BYTES + DIGITS];
        key[..PREFIX_BYTES].copy_from_slice(prefix.as_bytes());
        Keys(key)
    }

    /// Returns the prefix followed by the number in decimal, with leading zeros.
    fn key(self, mut number: u64) -> [u8; PREFIX_BYTES + DIGITS] {
        let mut key = self.0;
        for digit in key[PREFIX_BYTES..].iter_mut().rev() {
            // `number % 10` fits into a byte.
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        key
    }
}

/// The results of a run.
struct Stats {
    latency_us: Histogram<u64>,
    errors: u64,
    /// The first failure, shown in a message.
    first: Option<client::Error>,
}

impl Stats {
    fn new() -> Result<Stats, Failure> {
        let latency_us = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3)
            .map_err(|e| Failure::new(Exit::Failed, "FAILED", e.to_string()))?;
        Ok(Stats { latency_us, errors: 0, first: None })
    }

    fn count(&mut self, latency: Duration, result: Result<(), client::Error>) {
        match result {
            Ok(()) => {
                self.latency_us.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX))
            }
            Err(error) => {
                self.errors += 1;
                self.first.get_or_insert(error);
            }
        }
    }

    fn print(&self, seconds: f64, watch_events: Option<u64>, context: &Context) -> Result<(), Failure> {
        let ops = self.latency_us.len();
        let per_s = if seconds > 0.0 { (ops as f64 / seconds).round() } else { 0.0 };
        let at = |quantile| self.latency_us.value_at_quantile(quantile);
        let p50 = at(0.5);
        let p99 = at(0.99);
        let p999 = at(0.999);
        let max = self.latency_us.max();
        if context.is_json() {
            let mut result = json!({
                "ops_per_s": per_s,
                "p50_us": p50,
                "p99_us": p99,
                "p999_us": p999,
                "max_us": max,
                "errors": self.errors,
            });
            if let Some(events) = watch_events {
                result["watch_events"] = events.into();
            }
            output::object(result)?;
        } else {
            let events = watch_events.map(|events| format!("   watch events {events}")).unwrap_or_default();
            output::line(format!(
                "{per_s} ops/s   p50 {p50} µs   p99 {p99} µs   p999 {p999} µs   max {max} µs   errors {}{events}",
                self.errors
            ))?;
        }
        Ok(())
    }

    /// Fails with the first error, if there was one.
    fn verdict(&self) -> Result<(), Failure> {
        let Some(error) = &self.first else { return Ok(()) };
        let all = output::plural(self.errors + self.latency_us.len(), "operation");
        let failure = Failure::from(error.clone()).at(format!("{} of {all} failed; the first", self.errors));
        Err(if self.latency_us.is_empty() { failure } else { failure.after_writes() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_a_prefix_and_a_number() {
        let keys = Keys::new("bench/12ab/");
        assert_eq!(&keys.key(0), b"bench/12ab/000000000000");
        assert_eq!(&keys.key(9_070), b"bench/12ab/000000009070");
        assert_eq!(&keys.key(KEYS_MAX - 1), b"bench/12ab/999999999999");
    }

    #[test]
    fn ratios() {
        assert_eq!(ratio("0.5"), Ok(0.5));
        assert!(ratio("1.1").is_err());
        assert!(ratio("NaN").is_err());
        assert!(ratio("half").is_err());
    }

    #[test]
    fn errors_are_counted_apart_and_one_fails_the_run() {
        let mut stats = Stats::new().unwrap();
        stats.count(Duration::from_micros(10), Ok(()));
        stats.count(Duration::from_secs(3600), Ok(()));
        stats.verdict().unwrap();
        let error = client::Error::new(client::ErrorKind::Timeout, client::Outcome::Unknown, "late");
        stats.count(Duration::from_secs(5), Err(error));
        assert_eq!((stats.latency_us.len(), stats.errors), (2, 1));
        let failure = stats.verdict().unwrap_err();
        assert_eq!(
            (failure.exit_code(), failure.message()),
            (6, "1 of 3 operations failed; the first: late")
        );
    }
}
