//! `bulk`: measures the work that people wait for, as `kvctl` does it. Each side gets a new cluster in each round.

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use futures_util::future::try_join_all;
use serde_json::Value as Json;

use crate::load::{key, value};
use crate::report::machine;
use crate::spread::Spread;
use crate::store::{Caller, Cluster, KEY_BYTES, Kind, Place, Via};

const VALUE_BYTES: usize = 100;
/// The records are the keys that begin with 1.
const FIRST_RECORD: u64 = 10_u64.pow(KEY_BYTES as u32 - 1);
/// Duration of the load of the other callers alone.
const LOAD_TIME: Duration = Duration::from_secs(4);
const IMPORT: &str = "import";
const DELETE: &str = "del --prefix";

/// Arguments of `bulk`.
#[derive(Args)]
pub(crate) struct BulkArgs {
    /// Number of records
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Number of measurements of each side
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Compare with the kvserver and kvctl in this directory. This build's kvctl must be next to --kvserver
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// Compare with etcd
    #[arg(long, conflicts_with = "beside")]
    etcd: bool,
    /// Let this many other callers put meanwhile, and measure their latency
    #[arg(long, value_name = "CALLERS", default_value_t = 0)]
    beside: usize,
}

/// The named figures of one side in one round.
type Figures = Vec<(String, f64)>;

pub(crate) async fn run(args: &BulkArgs, place: &Place, out: &Path) -> Result<()> {
    let dir = tempfile::tempdir_in(&place.data)?;
    let input = dir.path().join("records.tsv");
    let mut file = BufWriter::new(File::create(&input)?);
    for number in 0..args.keys {
        file.write_all(&record_key(number, args.keys))?;
        writeln!(file, "\t{number:0VALUE_BYTES$}")?;
    }
    file.into_inner()?.sync_all()?;

    let mut sides = vec![("this build", Some(place.clone()))];
    if let Some(baseline) = &args.baseline {
        sides.push(("baseline", Some(place.with_build(baseline)?)));
    }
    sides.extend(args.etcd.then_some(("etcd", None)));
    let mut results: Vec<_> = sides.iter().map(|(name, _)| (*name, Vec::new())).collect();
    for round in 0..usize::from(args.rounds) {
        for side in (0..sides.len()).map(|turn| (turn + round) % sides.len()) {
            let figures = match &sides[side].1 {
                Some(place) => of_synod(args, place, &input).await?,
                None => of_etcd(args, place).await?,
            };
            eprintln!("round {}, {}: {figures:.2?}", round + 1, sides[side].0);
            results[side].1.push(figures);
        }
    }
    let table = format!("{}\n\n{}", machine(), table(&results)?);
    std::fs::write(out.join("bulk.md"), &table)?;
    let report = serde_json::json!({ "v": 1, "machine": machine(), "sides": results });
    std::fs::write(out.join("bulk.json"), serde_json::to_string_pretty(&report)?)?;
    print!("{table}");
    Ok(())
}

/// The keys of the records aren't sorted. The factor is a prime above their number, so each comes once.
fn record_key(number: u64, keys: u64) -> [u8; KEY_BYTES] {
    key(FIRST_RECORD + number * 2_654_435_761 % keys)
}

async fn of_synod(args: &BulkArgs, place: &Place, input: &Path) -> Result<Figures> {
    let cluster = Cluster::start_two_groups(place).await?;
    let mut figures = Figures::new();
    let others = if args.beside > 0 { cluster.callers(args.beside, 1, Via::Best).await? } else { Vec::new() };
    let value = value(VALUE_BYTES);
    let put = async |caller: &Caller| caller.put(key(rand::random_range(0..10_000)), &value).await;
    for (name, command, counted) in [
        (IMPORT, &["import", input.to_str().context("--data isn't UTF-8")?][..], Some("records")),
        ("group join", &["group", "join", "3", "1", "2", "3", "--wait", "--wait-timeout", "1h"], None),
        (DELETE, &["del", "--prefix", "1"], Some("removed")),
    ] {
        let pause = if others.is_empty() { Duration::from_secs(1) } else { LOAD_TIME };
        let ((), alone) = repeat_during(tokio::time::sleep(pause), &others, put).await?;
        let before = ballots(&cluster).await?;
        let began = Instant::now();
        let (ended, beside) = repeat_during(kvctl(&cluster, place, command), &others, put).await?;
        figures.push((format!("{name}: seconds"), began.elapsed().as_secs_f64()));
        let (json, memory_mb) = ended?;
        ensure!(counted.is_none_or(|field| json[field] == args.keys), "{name}: {json}");
        if let Some((alone, beside)) = p99_ms(alone).zip(p99_ms(beside)) {
            figures.push((format!("{name}: p99 of the others before, ms"), alone));
            figures.push((format!("{name}: their p99 meanwhile, as a multiple"), beside / alone));
        } else {
            figures.push((format!("{name}: memory of kvctl, MB"), memory_mb));
        }
        let after = ballots(&cluster).await?;
        figures.push((
            format!("{name}: groups with a new leader"),
            before.iter().zip(&after).filter(|(a, b)| a != b).count() as f64,
        ));
    }
    Ok(figures)
}

/// The ballots of the two first groups.
async fn ballots(cluster: &Cluster) -> Result<[u64; 2]> {
    Ok([cluster.replica(0, 1).await?.promised_round, cluster.replica(0, 2).await?.promised_round])
}

/// Runs the `kvctl` of a build. Returns its output and its peak memory in MB.
async fn kvctl(cluster: &Cluster, place: &Place, arguments: &[&str]) -> Result<(Json, f64)> {
    let program = place.kvserver.with_file_name("kvctl");
    let output = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(&program);
    command.args(["-o", "json", "-e", &cluster.nodes[0].client]).args(arguments).stdout(output.reopen()?);
    let mut child = command.spawn().with_context(|| program.display().to_string())?;
    let mut peak_kib = 0.0;
    while child.try_wait()?.is_none() {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id()))?;
        let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        peak_kib = peak.map_or(Ok(peak_kib), str::parse)?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let text = std::fs::read_to_string(output.path())?;
    ensure!(child.wait()?.success(), "kvctl {arguments:?}: {text}");
    Ok((serde_json::from_str(text.lines().last().unwrap_or_default())?, peak_kib * 1024.0 / 1e6))
}

async fn of_etcd(args: &BulkArgs, place: &Place) -> Result<Figures> {
    const LOADERS: usize = 32;
    const BATCH: u64 = 128;
    let cluster = Cluster::start(Kind::Etcd, place, &[]).await?;
    let callers = cluster.callers(LOADERS, 8, Via::Best).await?.into_iter();
    let callers: Vec<_> = callers
        .filter_map(|caller| if let Caller::Etcd(etcd) = caller { Some(etcd) } else { None })
        .collect();
    let value = value(VALUE_BYTES);
    let mut figures = Figures::new();
    let next = Cell::new(0);
    let began = Instant::now();
    try_join_all(callers.iter().map(async |caller| {
        while next.get() < args.keys {
            let numbers = next.replace(next.get() + BATCH)..next.get().min(args.keys);
            caller.put_all(numbers.map(|number| record_key(number, args.keys)), &value).await?;
        }
        anyhow::Ok(())
    }))
    .await?;
    figures.push((format!("{IMPORT}: seconds"), began.elapsed().as_secs_f64()));
    // One request for all keys might exceed etcd's timeout.
    let mut deleted = 0;
    let began = Instant::now();
    for first in (FIRST_RECORD..FIRST_RECORD + args.keys).step_by(100_000) {
        deleted += callers[0].delete_range(&key(first), &key(first + 100_000)).await?;
    }
    ensure!(deleted == args.keys, "etcd deleted {deleted} keys");
    figures.push((format!("{DELETE}: seconds"), began.elapsed().as_secs_f64()));
    Ok(figures)
}

/// Lets each caller repeat a call until the work ends. Returns the result of the work, and the latencies of the calls.
async fn repeat_during<C, T>(
    work: impl Future<Output = T>,
    callers: &[C],
    call: impl AsyncFn(&C) -> Result<()>,
) -> Result<(T, Vec<Duration>)> {
    let has_ended = Cell::new(false);
    let latencies = RefCell::new(Vec::new());
    let calls = try_join_all(callers.iter().map(async |caller| {
        while !has_ended.get() {
            let began = Instant::now();
            call(caller).await?;
            latencies.borrow_mut().push(began.elapsed());
        }
        anyhow::Ok(())
    }));
    let work = async {
        let result = work.await;
        has_ended.set(true);
        result
    };
    let (result, called) = tokio::join!(work, calls);
    called?;
    Ok((result, latencies.take()))
}

fn p99_ms(mut latencies: Vec<Duration>) -> Option<f64> {
    latencies.sort_unstable();
    Some(latencies.get(latencies.len() * 99 / 100)?.as_secs_f64() * 1e3)
}

/// A column for each side, and how many times as fast the first side was in the same round.
fn table(sides: &[(&str, Vec<Figures>)]) -> Result<String> {
    let cell = |values: Vec<f64>| {
        Spread::of(values).map_or("-".to_owned(), |Spread { median, least, greatest }| {
            let digits = if median < 100.0 { 2 } else { 0 };
            format!("{median:.digits$} ({least:.digits$} to {greatest:.digits$})")
        })
    };
    let ((first, ours), others) = sides.split_first().context("no sides")?;
    let mut table = format!("| | {first} |");
    for (name, _) in others {
        write!(table, " {name} | speedup |")?;
    }
    writeln!(table, "\n|{}", "---|".repeat(2 * sides.len()))?;
    for (row, _) in ours.first().context("no rounds")? {
        let values = |rounds: &[Figures]| -> Vec<f64> {
            rounds.iter().flatten().filter(|(name, _)| name == row).map(|(_, value)| *value).collect()
        };
        let speedup = |(ours, theirs): (f64, f64)| row.ends_with("seconds").then(|| theirs / ours);
        write!(table, "| {row} | {} |", cell(values(ours)))?;
        for (_, theirs) in others {
            let speedups = values(ours).into_iter().zip(values(theirs)).filter_map(speedup).collect();
            write!(table, " {} | {} |", cell(values(theirs)), cell(speedups))?;
        }
        table.push('\n');
    }
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_times_have_a_speedup() {
        let round = |seconds, memory| vec![vec![("a: seconds".into(), seconds), ("a: MB".into(), memory)]];
        let table = table(&[("new", round(2.0, 100.0)), ("old", round(8.0, 400.0))]).expect("a table");
        assert_eq!(table.matches("| 4.00 (4.00 to 4.00) |\n").count(), 1, "{table}");
    }
}
