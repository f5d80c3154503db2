//! Compares short listings, counts, updates, contended locks and watches with etcd. In every round, each store gets new clusters, and the
//! stores take turns.

use std::path::{Path, PathBuf};
use std::slice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::future::try_join_all;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tokio::time::{sleep, timeout};

use crate::load::{self, Measured, Measurement, Operation};
use crate::report::{Figures, Report};
use crate::spread::Spread;
use crate::store::coordinating::{self, Locker, Unary, Updater, Watcher};
use crate::store::{Cluster, Kind, Place};

/// Number of directories with a tag, and of those without one.
const DIRECTORIES: u32 = 5_000;
const KEYS_PER_DIRECTORY: usize = 10;
const VALUE_BYTES: usize = 100;
/// Number of callers that list, and of their connections to each node.
const LISTERS: usize = 64;
const CONNECTIONS: usize = 3;
/// Number of callers that update keys.
const UPDATERS: usize = 256;
const WARM_UP: Duration = Duration::from_millis(500);
/// Duration for which a client holds the lock.
const HOLD: Duration = Duration::from_millis(5);
/// Pause of each of the 32 clients before its next attempt. Others then get the lock, even if the lock isn't fair.
const LOCK_PAUSE: Duration = Duration::from_millis(50);
/// Pause between an event and the next put.
const PUT_PAUSE: Duration = Duration::from_millis(2);
const WATCHERS: usize = 1_000;
/// Maximum time that a cell may take beyond its duration.
const OVERRUN_MAX: Duration = Duration::from_secs(60);

/// Arguments of `coordination`.
#[derive(Args)]
pub(crate) struct CoordinationArgs {
    /// Also compare with the kvserver in this directory. It gets the same load, from this build's client library
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// Number of rounds. The ratio of a cell is the median of the ratios of all rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of a cell, in seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Give Synod two groups, instead of its default of one
    #[arg(long)]
    two_groups: bool,
    /// Only run cells whose name contains one of these texts, separated by semicolons
    #[arg(long, value_delimiter = ';')]
    cells: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cell {
    List(Naming),
    Count,
    Update,
    LongestWait,
    Handovers,
    Load,
    FanOut,
    Watch(Role),
}

/// Whether the name of a directory is a `{tag}`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Naming {
    Plain,
    Tagged,
}

/// The node of a watcher.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
    /// A node without the group. etcd has no such node, so one of its followers stands in.
    Outsider,
}

const CELLS: [(&str, Cell); 11] = [
    ("list 10 of 100,000 keys", Cell::List(Naming::Plain)),
    ("list 10 of 100,000 keys, with a tag", Cell::List(Naming::Tagged)),
    ("count 100,000 keys", Cell::Count),
    ("read, modify and write, 256 callers", Cell::Update),
    ("lock, longest wait among 4 clients", Cell::LongestWait),
    ("lock, handovers among 32 clients", Cell::Handovers),
    ("load ten keys and watch them", Cell::Load),
    ("one event for 1,000 watchers of a prefix", Cell::FanOut),
    ("put to watcher, at the leader", Cell::Watch(Role::Leader)),
    ("put to watcher, at a follower", Cell::Watch(Role::Follower)),
    ("put to watcher, at a node without the group", Cell::Watch(Role::Outsider)),
];

/// A store, or a build of Synod.
struct Side {
    name: &'static str,
    kind: Kind,
    place: Place,
}

pub(crate) async fn run(args: &CoordinationArgs, place: &Place, out: &Path) -> Result<()> {
    let mut cells = CELLS.to_vec();
    cells.retain(|(name, _)| args.cells.is_empty() || args.cells.iter().any(|part| name.contains(part)));
    ensure!(!cells.is_empty(), "--cells names none of: {}", CELLS.map(|(name, _)| name).join("; "));
    let mut sides = vec![Side { name: "synod", kind: Kind::SYNOD, place: place.clone() }];
    if let Some(dir) = &args.baseline {
        sides.push(Side { name: "baseline", kind: Kind::SYNOD, place: place.with_build(dir)? });
    }
    sides.push(Side { name: "etcd", kind: Kind::Etcd, place: place.clone() });
    let mut report = Report::new(sides.iter().map(|side| side.name.to_owned()).collect());
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        // Listings and locks share a cluster, and so do watches.
        for cells in cells.chunk_by(|(_, one), (_, other)| one.is_watch() == other.is_watch()) {
            for side in &sides {
                measure(side, cells, args, &mut report).await?;
            }
        }
        sides.rotate_left(1);
    }
    report.write(out, "coordination")
}

/// Runs cells on one new cluster.
async fn measure(
    side: &Side,
    cells: &[(&str, Cell)],
    args: &CoordinationArgs,
    report: &mut Report,
) -> Result<()> {
    let time = Duration::from_secs(args.seconds);
    eprintln!("{}", side.name);
    let cluster = match side.kind {
        Kind::Synod { .. } if cells[0].1.is_watch() => coordinating::start_with_outsider(&side.place).await?,
        Kind::Synod { .. } if args.two_groups => Cluster::start_two_groups(&side.place).await?,
        Kind::Synod { .. } | Kind::Etcd | Kind::EtcdTuned | Kind::ZooKeeper => {
            Cluster::start(side.kind, &side.place, &[]).await?
        }
    };
    if cells.iter().any(|(_, cell)| matches!(cell, Cell::List(_) | Cell::Count | Cell::Update | Cell::Load)) {
        coordinating::fill(&cluster, &all_keys(), &load::value(VALUE_BYTES)).await?;
    }
    for (name, cell) in cells {
        let figures = timeout(time + OVERRUN_MAX, cell.measure(&cluster, time)).await;
        let figures = figures.with_context(|| format!("\"{name}\" doesn't end"))??;
        eprintln!("  {name:44} {figures}");
        report.add(name, side.name, figures);
    }
    Ok(())
}

impl Cell {
    fn is_watch(self) -> bool {
        matches!(self, Cell::Watch(_))
    }

    async fn measure(self, cluster: &Cluster, time: Duration) -> Result<Figures> {
        match self {
            Cell::List(naming) => Figures::of(list(cluster, naming, time).await?),
            Cell::Count => Ok(Figures::of_time(count_ms(cluster, time).await?)),
            Cell::Update => Figures::of(update(cluster, time).await?),
            Cell::LongestWait => Ok(Figures::of_time(longest_wait_ms(cluster, time).await?)),
            Cell::Handovers => Figures::of(hand_over(cluster, time).await?),
            Cell::Load => Ok(Figures::of_time(load_ms(cluster, time).await?)),
            Cell::FanOut => Ok(Figures::of_time(fan_out_ms(cluster, time).await?)),
            Cell::Watch(role) => Ok(Figures::of_time(watch_delay_ms(cluster, role, time).await?)),
        }
    }
}

impl Naming {
    fn prefix(self, directory: u32) -> String {
        match self {
            Naming::Plain => format!("service/{directory:05}/"),
            Naming::Tagged => format!("service/{{{directory:05}}}/"),
        }
    }
}

fn all_keys() -> Vec<Bytes> {
    let mut keys = Vec::new();
    for naming in [Naming::Plain, Naming::Tagged] {
        for prefix in (0..DIRECTORIES).map(|directory| naming.prefix(directory)) {
            keys.extend((0..KEYS_PER_DIRECTORY).map(|number| Bytes::from(format!("{prefix}{number}"))));
        }
    }
    keys
}

/// Lists a random directory.
struct Listing(Unary, Naming);

impl Operation for Listing {
    async fn once(&self, random: &mut SmallRng) -> Result<()> {
        let prefix = self.1.prefix(random.random_range(0..DIRECTORIES));
        let keys = self.0.list(prefix.into()).await?;
        ensure!(keys == KEYS_PER_DIRECTORY, "a listing has {keys} keys");
        Ok(())
    }
}

async fn list(cluster: &Cluster, naming: Naming, time: Duration) -> Result<Measured> {
    let callers = try_join_all((0..CONNECTIONS).map(|_| Unary::connect(cluster, &cluster.nodes))).await?;
    let mut measurement = Measurement::begin(WARM_UP, time)?;
    for caller in callers.iter().cycle().take(LISTERS) {
        measurement.repeat(Listing(caller.clone(), naming));
    }
    measurement.finish(cluster).await
}

/// The median time for a count of all keys.
async fn count_ms(cluster: &Cluster, time: Duration) -> Result<f64> {
    let caller = Unary::connect(cluster, &cluster.nodes).await?;
    let end = Instant::now() + time;
    let mut times_ms = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        let keys = caller.count("service/".into()).await?;
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
        ensure!(keys == 100_000, "the count is {keys}");
    }
    Ok(Spread::of(times_ms).context("no count ended in time")?.median)
}

impl Operation for Updater {
    async fn once(&self, random: &mut SmallRng) -> Result<()> {
        let prefix = Naming::Plain.prefix(random.random_range(0..DIRECTORIES));
        self.reverse(format!("{prefix}{}", random.random_range(0..KEYS_PER_DIRECTORY)).into()).await
    }
}

async fn update(cluster: &Cluster, time: Duration) -> Result<Measured> {
    let callers = try_join_all((0..CONNECTIONS).map(|_| Updater::connect(cluster))).await?;
    let mut measurement = Measurement::begin(WARM_UP, time)?;
    for caller in callers.iter().cycle().take(UPDATERS) {
        measurement.repeat(caller.clone());
    }
    measurement.finish(cluster).await
}

/// Takes the lock, holds it for a while, and releases it. Returns the time for which the client waited.
async fn take_turn(locker: &Locker) -> Result<Duration> {
    static IS_HELD: AtomicBool = AtomicBool::new(false);
    let asked = Instant::now();
    let hold = async {
        let waited = asked.elapsed();
        assert!(!IS_HELD.swap(true, Ordering::Relaxed), "two clients hold the lock");
        sleep(HOLD).await;
        IS_HELD.store(false, Ordering::Relaxed);
        waited
    };
    locker.with_lock(b"mutex", hold).await
}

async fn lockers(cluster: &Cluster, count: usize) -> Result<Vec<Locker>> {
    try_join_all((0..count).map(|number| Locker::connect(cluster, number))).await
}

/// Four clients request the lock as soon as they have released it. Waits that end after the time count too, since a
/// starved client gets the lock only then.
async fn longest_wait_ms(cluster: &Cluster, time: Duration) -> Result<f64> {
    let lockers = lockers(cluster, 4).await?;
    for locker in &lockers {
        take_turn(locker).await?;
    }
    let end = Instant::now() + time;
    let contend = async |locker| {
        let mut longest = Duration::ZERO;
        while Instant::now() < end {
            longest = longest.max(take_turn(locker).await?);
        }
        anyhow::Ok(longest)
    };
    let waits = try_join_all(lockers.iter().map(&contend)).await?;
    Ok(waits.into_iter().max().unwrap_or_default().as_secs_f64() * 1e3)
}

/// A turn with the lock, and the pause before it.
struct Turn(Locker);

impl Operation for Turn {
    async fn once(&self, _: &mut SmallRng) -> Result<()> {
        sleep(LOCK_PAUSE).await;
        take_turn(&self.0).await.map(drop)
    }
}

async fn hand_over(cluster: &Cluster, time: Duration) -> Result<Measured> {
    let lockers = lockers(cluster, 32).await?;
    let mut measurement = Measurement::begin(WARM_UP, time)?;
    for locker in lockers {
        measurement.repeat(Turn(locker));
    }
    measurement.finish(cluster).await
}

/// The median time to get the keys of a directory, and a watch that continues them. Each node has its turn.
async fn load_ms(cluster: &Cluster, time: Duration) -> Result<f64> {
    let caller = Unary::connect(cluster, &cluster.nodes).await?;
    let end = Instant::now() + time;
    let mut times_ms = Vec::new();
    for directory in (0..DIRECTORIES).cycle().take_while(|_| Instant::now() < end) {
        let began = Instant::now();
        let keys = caller.load_and_watch(Naming::Plain.prefix(directory).into()).await?;
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
        ensure!(keys == KEYS_PER_DIRECTORY, "the state has {keys} keys");
    }
    Ok(Spread::of(times_ms).context("no watch began in time")?.median)
}

/// The median time from the beginning of a put until all watchers have its event. Each has a stream of its own.
async fn fan_out_ms(cluster: &Cluster, time: Duration) -> Result<f64> {
    let callers = try_join_all((0..CONNECTIONS).map(|_| Unary::connect(cluster, &cluster.nodes))).await?;
    let mut watchers = Vec::new();
    for caller in callers.iter().cycle().take(WATCHERS) {
        watchers.push(caller.watch("config/".into()).await?);
    }
    let value = load::value(VALUE_BYTES);
    let end = Instant::now() + time;
    let mut times_ms = Vec::new();
    for number in (0..).take_while(|_| Instant::now() < end) {
        let key = Bytes::from(format!("config/{number}"));
        let began = Instant::now();
        callers[0].put(key.clone(), value.clone()).await?;
        for watcher in &mut watchers {
            await_event(watcher, &key).await?;
        }
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
        sleep(PUT_PAUSE).await;
    }
    Ok(Spread::of(times_ms).context("no put ended in time")?.median)
}

/// The median time from the beginning of a put at the leader until its event has reached a watcher of a prefix.
async fn watch_delay_ms(cluster: &Cluster, role: Role, time: Duration) -> Result<f64> {
    let leader = cluster.leader().await?;
    let follower = &cluster.nodes[(leader + 1) % 3];
    let node = match role {
        Role::Leader => &cluster.nodes[leader],
        Role::Follower => follower,
        Role::Outsider => cluster.nodes.get(3).unwrap_or(follower),
    };
    let writer = Unary::connect(cluster, slice::from_ref(&cluster.nodes[leader])).await?;
    let reader = Unary::connect(cluster, slice::from_ref(node)).await?;
    let mut watcher = reader.watch("events/".into()).await?;
    let value = load::value(VALUE_BYTES);
    let start = Instant::now() + WARM_UP;
    let mut delays_ms = Vec::new();
    for number in (0..).take_while(|_| Instant::now() < start + time) {
        let key = Bytes::from(format!("events/{number}"));
        let began = Instant::now();
        let ((), seen) =
            tokio::try_join!(writer.put(key.clone(), value.clone()), await_event(&mut watcher, &key))?;
        if began >= start {
            delays_ms.push((seen - began).as_secs_f64() * 1e3);
        }
        sleep(PUT_PAUSE).await;
    }
    ensure!(cluster.leader().await? == leader, "the leader changed during the measurement");
    Ok(Spread::of(delays_ms).context("no put ended in time")?.median)
}

/// Returns when the next event arrives, which must have this key.
async fn await_event(watcher: &mut Watcher, key: &Bytes) -> Result<Instant> {
    loop {
        let keys = watcher.next_keys().await?;
        if !keys.is_empty() {
            ensure!(keys == slice::from_ref(key), "the watcher got {keys:?} instead of {key:?}");
            return Ok(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_directory_has_ten_of_100_000_keys() {
        let keys = all_keys();
        assert_eq!(keys.len(), 100_000);
        for prefix in [Naming::Plain.prefix(7), Naming::Tagged.prefix(7)] {
            assert_eq!(keys.iter().filter(|key| key.starts_with(prefix.as_bytes())).count(), 10);
        }
    }
}
