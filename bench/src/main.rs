//! Compares Synod with etcd and ZooKeeper on the same machine and with the same load, in turn, over several
//! rounds.
//!
//! Every store has three nodes on loopback. Each round starts them with new empty directories. This process
//! generates the load on one thread. Each caller waits for its answer before it continues. The resource usage
//! of the servers is read from `/proc` during the load.

mod big;
mod bulk;
mod compare;
mod coordination;
mod core;
mod grow;
mod load;
mod outage;
mod plot;
mod rates;
mod report;
mod sample;
mod scale;
mod spread;
mod store;
mod transfers;

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use clap::{Parser, Subcommand};

use crate::store::Place;

/// Compares Synod with other stores.
#[derive(Parser)]
struct Arguments {
    /// The directory in which bench/install.sh put the other stores
    #[arg(long, default_value = "target/peers", global = true)]
    peers: PathBuf,
    /// The kvserver program, built with the profile `dist`
    #[arg(long, default_value = "target/dist/kvserver", global = true)]
    kvserver: PathBuf,
    /// The parent of all data directories, which are removed afterwards. It must be on the disk to measure
    #[arg(long, default_value = "target", global = true)]
    data: PathBuf,
    /// The directory for the results: NAME.json, NAME.md and NAME.svg
    #[arg(long, default_value = "target/measured", global = true)]
    out: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Compare Synod with other stores: throughput, latency, CPU, memory, bytes written, outages
    Compare(compare::CompareArgs),
    /// Compare short listings, contended locks and watches with etcd
    Coordination(coordination::CoordinationArgs),
    /// Measure Synod while one parameter grows
    Grow(grow::GrowArgs),
    /// Measure the CPU time of the busiest node while the cluster grows
    Scale(scale::ScaleArgs),
    /// Measure the speed of checkpoints, snapshots and shard moves
    Rates(rates::RatesArgs),
    /// Compare imports, deletes of a prefix and shard moves with another build and with etcd
    Bulk(bulk::BulkArgs),
    /// Measure consensus alone, in memory, on one thread
    Core(core::CoreArgs),
}

/// A fast allocator, so that the load leaves as much CPU time as possible to the servers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    std::fs::create_dir_all(&arguments.data).context("--data")?;
    std::fs::create_dir_all(&arguments.out).context("--out")?;
    if let Command::Core(args) = &arguments.command {
        return core::run(args, &arguments.out);
    }
    let absolute = |path: PathBuf, what: &'static str| path.canonicalize().context(what);
    let place = Place {
        data: absolute(arguments.data, "--data")?,
        kvserver: absolute(
            arguments.kvserver,
            "--kvserver: cargo build --profile dist -p synod-kvserver makes one",
        )?,
        peers: arguments.peers,
    };
    let work = async {
        match &arguments.command {
            Command::Compare(args) => compare::run(args, &place, &arguments.out).await,
            Command::Coordination(args) => coordination::run(args, &place, &arguments.out).await,
            Command::Grow(args) => grow::run(args, &place, &arguments.out).await,
            Command::Scale(args) => scale::run(args, &place, &arguments.out).await,
            Command::Rates(args) => rates::run(args, &place, &arguments.out).await,
            Command::Bulk(args) => bulk::run(args, &place, &arguments.out).await,
            Command::Core(_) => unreachable!("it needs no nodes"),
        }
    };
    // Dropping `work` ends all nodes.
    tokio::select! {
        done = work => done,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
}
