//! Measures how fast a whole state moves: into a checkpoint, to a replica that fell behind, and in shards to
//! another group. Each is measured alone on an idle machine, without a rate limit.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;

use crate::load::{self, Load};
use crate::report::machine;
use crate::spread::Spread;
use crate::store::{Cluster, KEY_BYTES, Kind, Place, Read, Via};

const VALUE_BYTES: usize = 100;
/// Timeout of every wait.
const WITHIN: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(2);
/// A rate limit that no machine reaches.
const UNBOUNDED: &str = "64GiB";

/// Arguments of `rates`.
#[derive(Args)]
pub(crate) struct RatesArgs {
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(10_000..))]
    keys: u64,
    /// Number of measurements of each kind
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// The size of a state, and the duration of each transfer.
struct Moved {
    what: &'static str,
    bytes: u64,
    seconds: Vec<f64>,
}

pub(crate) async fn run(args: &RatesArgs, place: &Place, out: &Path) -> Result<()> {
    let bytes = args.keys * (KEY_BYTES + VALUE_BYTES) as u64;
    let moved = [
        Moved { what: "checkpoint", bytes, seconds: checkpoints(args, place).await? },
        Moved { what: "snapshot", bytes, seconds: snapshots(args, place).await? },
        // One of the two groups moves all its shards.
        Moved { what: "handoff", bytes: bytes / 2, seconds: handoffs(args, place).await? },
    ];
    let table = table(&moved)?;
    std::fs::write(out.join("rates.md"), &table)?;
    let json = moved.map(|Moved { what, bytes, seconds }| {
        serde_json::json!({ "what": what, "bytes": bytes, "seconds": seconds })
    });
    let report = serde_json::json!({ "v": 1, "machine": machine(), "rates": json });
    std::fs::write(out.join("rates.json"), serde_json::to_string_pretty(&report)?)?;
    print!("{table}");
    Ok(())
}

fn table(moved: &[Moved]) -> Result<String> {
    let mut table = format!("{}\n\n| | keys and values, MB | s | MB/s |\n|---|---|---|---|\n", machine());
    for Moved { what, bytes, seconds } in moved {
        let mb = *bytes as f64 / 1e6;
        let took = Spread::of(seconds.iter().copied()).context("no rounds")?;
        let rate = Spread::of(seconds.iter().map(|seconds| mb / seconds)).context("no rounds")?;
        let Spread { median, least, greatest } = rate;
        writeln!(
            table,
            "| {what} | {mb:.0} | {:.2} | {median:.0} ({least:.0} to {greatest:.0}) |",
            took.median
        )?;
    }
    Ok(table)
}

async fn filled(args: &RatesArgs, place: &Place, groups: u32, settings: &[(&str, &str)]) -> Result<Cluster> {
    let cluster = Cluster::start(Kind::Synod { groups, nodes: 3 }, place, settings).await?;
    load::fill(&cluster, args.keys, VALUE_BYTES).await?;
    Ok(cluster)
}

/// Returns a load of puts that runs until it is cancelled.
fn puts(args: &RatesArgs) -> Load {
    Load {
        callers: 256,
        connections: 1,
        via: Via::Best,
        read: Read::Lease,
        reads: 0.0,
        keys: args.keys,
        value_bytes: VALUE_BYTES,
        warm_up: Duration::ZERO,
        time: WITHIN,
    }
}

/// Calls `look` until it returns something.
async fn found<T>(what: &str, mut look: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let began = Instant::now();
    while began.elapsed() < WITHIN {
        if let Some(found) = look().await? {
            return Ok(found);
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("{what}: not within {} s", WITHIN.as_secs())
}

/// Waits until no node writes a checkpoint.
async fn quiet(cluster: &Cluster) -> Result<()> {
    found("a moment without a checkpoint", async || {
        Ok(cluster.writing_checkpoints()?.is_empty().then_some(()))
    })
    .await
}

/// Measures from the creation of the checkpoint's directory until it is the current checkpoint and the
/// previous one is removed. Nodes write their checkpoints at different times, because each starts with a
/// little more log than the one before.
async fn checkpoints(args: &RatesArgs, place: &Place) -> Result<Vec<f64>> {
    let cluster = filled(args, place, 1, &[("limits.checkpoint_rate", UNBOUNDED)]).await?;
    let mut took = Vec::new();
    let load = puts(args);
    while took.len() < args.rounds as usize {
        quiet(&cluster).await?;
        let begins = found("a checkpoint", async || {
            Ok(cluster.writing_checkpoints()?.first().map(|node| (*node, Instant::now())))
        });
        let (node, began) = tokio::select! {
            begun = begins => begun?,
            ended = load::run(&cluster, &load) => { ended?; bail!("no checkpoint under load") }
        };
        let is_alone = cluster.writing_checkpoints()? == [node];
        found("its end", async || Ok((!cluster.writing_checkpoints()?.contains(&node)).then_some(())))
            .await?;
        if is_alone {
            took.push(began.elapsed().as_secs_f64());
            eprintln!("  checkpoint of node {}: {:.2} s", node + 1, began.elapsed().as_secs_f64());
        }
    }
    Ok(took)
}

/// Measures from the start of a process until it has applied all entries that the leader had. The entries
/// that it lacks are no longer in the leader's log, so it needs a snapshot.
async fn snapshots(args: &RatesArgs, place: &Place) -> Result<Vec<f64>> {
    let keep = [("limits.keep_min", "0KiB"), ("limits.keep_max", "1MiB")];
    let mut cluster = filled(args, place, 1, &keep).await?;
    let leader = cluster.leader().await?;
    let laggard = (0..cluster.nodes.len()).find(|node| *node != leader).context("three nodes")?;
    let mut took = Vec::new();
    for _ in 0..args.rounds {
        let had = cluster.replica(laggard, 1).await?;
        // A node that is killed while it writes a checkpoint would leave the directory behind.
        quiet(&cluster).await?;
        cluster.nodes[laggard].kill();
        let seconds = Duration::from_secs(2);
        load::run(&cluster, &Load { time: seconds, ..puts(args) }).await?;
        quiet(&cluster).await?;
        let behind = cluster.replica(leader, 1).await?;
        ensure!(behind.compacted_end > had.applied_end, "the log would do to catch up");
        let began = Instant::now();
        cluster.nodes[laggard].start()?;
        found("the laggard", async || {
            // The node doesn't answer at first.
            let replica = cluster.replica(laggard, 1).await.ok();
            Ok(replica.filter(|replica| replica.applied_end >= behind.applied_end))
        })
        .await?;
        took.push(began.elapsed().as_secs_f64());
        eprintln!("  snapshot: {:.2} s", began.elapsed().as_secs_f64());
    }
    Ok(took)
}

/// Measures from the request until the other group serves all shards.
async fn handoffs(args: &RatesArgs, place: &Place) -> Result<Vec<f64>> {
    let cluster = filled(args, place, 2, &[("limits.copy_rate", UNBOUNDED)]).await?;
    let shardmaster = cluster.client().await?.shardmaster();
    let mut took = Vec::new();
    let map = shardmaster.query(0).await?;
    let shards: Vec<u32> =
        (0..).zip(&map.desired).filter(|(_, group)| **group == 1).map(|(id, _)| id).collect();
    for round in 0..args.rounds {
        let began = Instant::now();
        let ordered = shardmaster.move_shards(&shards, if round % 2 == 0 { 2 } else { 1 }, false).await?;
        found("the shards", async || {
            let now = shardmaster.migrations().await?;
            Ok((now.config >= ordered.config && now.migrations.is_empty()).then_some(()))
        })
        .await?;
        took.push(began.elapsed().as_secs_f64());
        eprintln!("  handoff of {} shards: {:.2} s", shards.len(), began.elapsed().as_secs_f64());
    }
    Ok(took)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_uses_the_median_round() {
        let moved = Moved { what: "snapshot", bytes: 100_000_000, seconds: vec![4.0, 1.0, 2.0] };
        let table = table(&[moved]).unwrap();
        assert!(table.contains("| snapshot | 100 | 2.00 | 50 (25 to 100) |"), "{table}");
    }
}
