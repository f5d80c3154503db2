//! Compares stores. In every round, each store gets a new cluster and runs the same cells, one store after
//! the other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;

use crate::load::{self, Load};
use crate::outage;
use crate::report::{Figures, Report};
use crate::store::{Cluster, Kind, Place, Read, Target, Via};
use crate::transfers::{ALL, Accounts, HOT, Transfer};

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 100;

/// Arguments of `compare`.
#[derive(Args)]
pub(crate) struct CompareArgs {
    /// The stores to compare with Synod
    #[arg(long, value_delimiter = ',', default_value = "etcd,etcd-tuned,zookeeper", value_parser = Kind::parse)]
    with: Vec<Kind>,
    /// Also compare with the kvserver in this directory. It gets the same load, from this build's client library
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// Number of rounds. The ratio of a cell is the median of the ratios of all rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of a cell, in seconds
    #[arg(long, default_value = "4", value_parser = seconds)]
    seconds: Duration,
    /// Duration of the load before each measurement, in seconds
    #[arg(long, default_value = "1", value_parser = seconds)]
    warm_up: Duration,
    /// Only run cells whose name contains one of these texts, separated by semicolons
    #[arg(long, value_delimiter = ';')]
    cells: Vec<String>,
    /// Give Synod two groups, instead of its default of one. "The leader" then leads group 1
    #[arg(long)]
    two_groups: bool,
    /// Skip killing leaders and restarting nodes
    #[arg(long)]
    no_outages: bool,
    /// Maximum number of connections that the callers share
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
}

fn seconds(text: &str) -> Result<Duration> {
    let seconds: f64 = text.parse()?;
    ensure!((0.1..=86_400.0).contains(&seconds), "it must be from 0.1 to 86400");
    Ok(Duration::from_secs_f64(seconds))
}

impl CompareArgs {
    fn selects(&self, cell: &str) -> bool {
        self.cells.is_empty() || self.cells.iter().any(|part| cell.contains(part))
    }
}

/// A store, or a build of Synod.
struct Side {
    name: String,
    kind: Kind,
    place: Place,
}

/// A row of the table.
struct Cell {
    name: &'static str,
    callers: usize,
    reads: f64,
    read: Read,
    via: Via,
}

/// The cells of puts and gets, in order.
const CELLS: [Cell; 20] = [
    cell("put, 256, unary, any node", 256, 0.0, Read::Lease, Via::Unary(Target::AnyNode)),
    cell("get by quorum, 256, unary, any node", 256, 1.0, Read::Quorum, Via::Unary(Target::AnyNode)),
    cell("put, 256, unary, leader", 256, 0.0, Read::Lease, Via::Unary(Target::Leader)),
    cell("get by quorum, 256, unary, leader", 256, 1.0, Read::Quorum, Via::Unary(Target::Leader)),
    cell("put, 256, unary, follower", 256, 0.0, Read::Lease, Via::Unary(Target::Follower)),
    cell("get by quorum, 256, unary, follower", 256, 1.0, Read::Quorum, Via::Unary(Target::Follower)),
    cell("put, 256, unary, 256 connections", 256, 0.0, Read::Lease, Via::Unary(Target::OwnConnection)),
    cell(
        "get by quorum, 256, unary, 256 connections",
        256,
        1.0,
        Read::Quorum,
        Via::Unary(Target::OwnConnection),
    ),
    cell("put, 1 caller", 1, 0.0, Read::Lease, Via::Best),
    cell("put, 64", 64, 0.0, Read::Lease, Via::Best),
    cell("put, 256", 256, 0.0, Read::Lease, Via::Best),
    cell("put, 1000", 1000, 0.0, Read::Lease, Via::Best),
    cell("get by lease, 1 caller", 1, 1.0, Read::Lease, Via::Best),
    cell("get by quorum, 1 caller", 1, 1.0, Read::Quorum, Via::Best),
    cell("get by lease, 256", 256, 1.0, Read::Lease, Via::Best),
    cell("get by quorum, 256", 256, 1.0, Read::Quorum, Via::Best),
    cell("get by lease, 256, unary, any node", 256, 1.0, Read::Lease, Via::Unary(Target::AnyNode)),
    cell("half put, half get by lease, 256", 256, 0.5, Read::Lease, Via::Best),
    cell("half put, half get by quorum, 256", 256, 0.5, Read::Quorum, Via::Best),
    cell("put, 4096", 4096, 0.0, Read::Lease, Via::Best),
];

/// The cells of transactions, with their numbers of accounts and callers.
const TRANSACTIONS: [(&str, Transfer, usize, usize); 7] = [
    ("txn of two puts, 1 caller", Transfer::Puts, ALL, 1),
    ("txn of two puts, 256", Transfer::Puts, ALL, 256),
    ("txn of two puts, 16 keys, 64", Transfer::Puts, HOT, 64),
    ("txn of two incr, 256", Transfer::Increments, ALL, 256),
    ("txn of two incr, 16 keys, 64", Transfer::Increments, HOT, 64),
    ("txn that compares, 256", Transfer::Optimistic, ALL, 256),
    ("txn that compares, 16 keys, 64", Transfer::Optimistic, HOT, 64),
];

const fn cell(name: &'static str, callers: usize, reads: f64, read: Read, via: Via) -> Cell {
    Cell { name, callers, reads, read, via }
}

pub(crate) async fn run(args: &CompareArgs, place: &Place, out: &Path) -> Result<()> {
    let names = [&CELLS.map(|cell| cell.name)[..], &TRANSACTIONS.map(|(name, ..)| name)].concat();
    ensure!(names.iter().any(|name| args.selects(name)), "--cells names none of: {}", names.join("; "));
    let side = |kind: &Kind| Side { name: kind.name(), kind: *kind, place: place.clone() };
    let mut sides = vec![side(&Kind::SYNOD)];
    if let Some(dir) = &args.baseline {
        sides.push(Side { name: "baseline".to_owned(), kind: Kind::SYNOD, place: place.with_build(dir)? });
    }
    sides.extend(args.with.iter().filter(|kind| **kind != Kind::SYNOD).map(side));
    let mut report = Report::new(sides.iter().map(|side| side.name.clone()).collect());
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        // The order changes from round to round, so that no store always finds the disk as the same other
        // store left it.
        let in_turn = || sides.iter().cycle().skip(round as usize - 1).take(sides.len());
        for side in in_turn() {
            measure(args, side, &mut report).await?;
        }
        for side in in_turn() {
            measure_transactions(args, side, &mut report).await?;
        }
    }
    report.write(out, "compare")
}

async fn measure(args: &CompareArgs, side: &Side, report: &mut Report) -> Result<()> {
    let cells: Vec<&Cell> = CELLS.iter().filter(|cell| args.selects(cell.name)).collect();
    if cells.is_empty() {
        return Ok(());
    }
    eprintln!("{}", side.name);
    let mut cluster = if args.two_groups && side.kind == Kind::SYNOD {
        Cluster::start_two_groups(&side.place).await?
    } else {
        Cluster::start(side.kind, &side.place, &[]).await?
    };
    load::fill(&cluster, KEYS, VALUE_BYTES).await?;
    for cell in cells {
        let load = Load {
            callers: cell.callers,
            connections: connections(side.kind, cell.via, cell.callers, usize::from(args.connections)),
            via: cell.via,
            read: cell.read,
            reads: cell.reads,
            keys: KEYS,
            value_bytes: VALUE_BYTES,
            warm_up: args.warm_up,
            time: args.seconds,
        };
        let figures = Figures::of(load::run(&cluster, &load).await?)?;
        eprintln!("  {:36} {figures}", cell.name);
        report.add(cell.name, &side.name, figures);
    }
    if !args.no_outages {
        let gap = outage::gap_ms(&mut cluster).await?;
        let restart = outage::restart_ms(&mut cluster).await?;
        eprintln!(
            "  writes stand still for {gap:.0} ms when the leader is killed; {restart:.0} ms from the start of all nodes to a write"
        );
        report.add("gap in writes when the leader is killed", &side.name, Figures::of_time(gap));
        report.add("from the start of all nodes to a write", &side.name, Figures::of_time(restart));
    }
    Ok(())
}

async fn measure_transactions(args: &CompareArgs, side: &Side, report: &mut Report) -> Result<()> {
    let mut cells = TRANSACTIONS.to_vec();
    cells.retain(|(name, transfer, ..)| {
        args.selects(name) && (side.kind == Kind::SYNOD || *transfer != Transfer::Increments)
    });
    if cells.is_empty() {
        return Ok(());
    }
    let cluster = match side.kind {
        Kind::Synod { .. } if args.two_groups => Cluster::start_two_groups(&side.place).await?,
        Kind::Synod { .. } | Kind::Etcd | Kind::EtcdTuned => {
            Cluster::start(side.kind, &side.place, &[]).await?
        }
        Kind::ZooKeeper => return Ok(()),
    };
    eprintln!("{}", side.name);
    let accounts = Accounts::open(&cluster).await?;
    for (name, transfer, count, callers) in cells {
        let connections = connections(side.kind, Via::Best, callers, usize::from(args.connections));
        let callers = cluster.callers(callers, connections, Via::Best).await?;
        let measured =
            accounts.first(count).measure(&cluster, callers, transfer, (args.warm_up, args.seconds)).await?;
        let figures = Figures::of(measured)?;
        eprintln!("  {name:36} {figures}");
        report.add(name, &side.name, figures);
    }
    Ok(())
}

/// Returns the number of connections for a cell. One connection carries all of Synod's frames. Other stores
/// are faster with several, and ZooKeeper with as many sessions as it would have clients.
fn connections(kind: Kind, via: Via, callers: usize, most: usize) -> usize {
    match (kind, via) {
        (Kind::Synod { .. }, Via::Best) => 1,
        (Kind::ZooKeeper, _) => callers.min(8 * most),
        (_, Via::Unary(Target::OwnConnection)) => callers,
        // Each of these is a connection to each of the three nodes.
        (_, Via::Unary(Target::AnyNode)) => callers.min(most.div_ceil(3)),
        _ => callers.min(most),
    }
}
