//! `scale`: measures the CPU time per operation while the cluster grows. The time of the busiest node limits a cluster
//! whose nodes have their own machines.
//!
//! Each node adds the same number of callers, and each caller the same number of keys. So the load per node stays equal,
//! and so does the chance that a key is locked.

use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use client::Client;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use serde::Serialize;
use tonic::transport::Channel;
use wire::v1::ScanRequest;
use wire::v1::kv_client::KvClient;

use crate::load::{Measurement, Operation, key, value};
use crate::plot;
use crate::report::machine;
use crate::spread::Spread;
use crate::store::sharded::{self, REPLICAS};
use crate::store::{Cluster, Place, Transacts as _};

/// Number of keys for each caller. A transaction locks two, so at most 4 % of the keys are locked.
const KEYS_PER_CALLER: u64 = 50;
/// The numbers of transactions have their own keys, from this one on.
const FIRST_ACCOUNT: u64 = 1 << 40;
const VALUE_BYTES: usize = 100;
/// Number of callers that list keys through each node. Unary calls share no frames, so more would only wait.
const LISTERS_PER_NODE: usize = 8;
const LISTED_PREFIX: &str = "service/";
const LISTED_KEYS: usize = 10;
const WARM_UP: Duration = Duration::from_secs(1);

/// Arguments of `scale`.
#[derive(Args)]
pub(crate) struct ScaleArgs {
    /// Compare with the kvserver in this directory
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// The clusters, each as NODES/GROUPS
    #[arg(long, value_delimiter = ',', default_value = "3/1,12/4,24/8,24/24", value_parser = Shape::parse)]
    at: Vec<Shape>,
    /// The operations
    #[arg(long, value_delimiter = ',', default_value = "put,txn,listing")]
    workloads: Vec<Workload>,
    /// Number of callers of puts and transactions for each node
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u16).range(1..))]
    callers: u16,
    /// Duration of a measurement, in seconds. CPU time is counted in steps of 10 ms, so short ones are imprecise
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of measurements of each build
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
}

/// The size of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Shape {
    nodes: u32,
    groups: u32,
}

impl Shape {
    fn parse(text: &str) -> Result<Shape> {
        let (nodes, groups) = text.split_once('/').context("expected NODES/GROUPS, such as 12/4")?;
        let shape = Shape { nodes: nodes.parse()?, groups: groups.parse()? };
        ensure!(shape.nodes >= REPLICAS, "a cluster needs at least {REPLICAS} nodes");
        ensure!(shape.groups > 0, "a cluster needs a group");
        Ok(shape)
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.nodes, self.groups)
    }
}

/// The operation that all callers repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
enum Workload {
    /// A put of 100 bytes
    Put,
    /// A transaction that adds to two random keys
    Txn,
    /// A unary scan that finds 10 keys, through all nodes
    Listing,
}

impl Workload {
    fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Txn => "transaction",
            Workload::Listing => "listing",
        }
    }
}

/// The result of one measurement.
#[derive(Debug, Serialize)]
struct Cost {
    build: &'static str,
    shape: Shape,
    workload: Workload,
    /// CPU time of the busiest node per operation.
    busiest_us: f64,
    /// CPU time of all nodes per operation.
    total_us: f64,
    ops_per_s: f64,
    p50_us: u64,
    errors: u64,
}

pub(crate) async fn run(args: &ScaleArgs, place: &Place, out: &Path) -> Result<()> {
    let mut builds = vec![("this build", place.clone())];
    if let Some(baseline) = &args.baseline {
        builds.push(("baseline", place.with_build(baseline)?));
    }
    let mut costs = Vec::new();
    for shape in &args.at {
        let mut clusters = Vec::new();
        for (build, place) in &builds {
            clusters.push((*build, start(place, *shape).await?));
        }
        for workload in &args.workloads {
            for _ in 0..args.rounds {
                for (build, cluster) in &clusters {
                    let cost = measure(args, cluster, build, *shape, *workload).await?;
                    eprintln!("{cost:.1?}");
                    costs.push(cost);
                }
                // The order changes from round to round.
                clusters.reverse();
            }
        }
    }
    let builds: Vec<_> = builds.iter().map(|(build, _)| *build).collect();
    Report { args, builds, costs }.write(out)
}

async fn start(place: &Place, shape: Shape) -> Result<Cluster> {
    let cluster = sharded::start(place, shape.nodes, shape.groups).await?;
    let client = cluster.client().await?;
    for number in 0..LISTED_KEYS {
        client.put(format!("{LISTED_PREFIX}{number}").as_bytes(), b"address").await?;
    }
    Ok(cluster)
}

async fn measure(
    args: &ScaleArgs,
    cluster: &Cluster,
    build: &'static str,
    shape: Shape,
    workload: Workload,
) -> Result<Cost> {
    let client = cluster.client().await?;
    let callers = u64::from(args.callers) * u64::from(shape.nodes);
    let keys = callers * KEYS_PER_CALLER;
    let time = Duration::from_secs(args.seconds);
    let mut measurement = Measurement::begin(WARM_UP, time)?;
    let begins = tokio::time::Instant::now() + WARM_UP;
    match workload {
        Workload::Put => {
            let value = value(VALUE_BYTES);
            for _ in 0..callers {
                measurement.repeat(Put { client: client.clone(), keys, value: value.clone() });
            }
        }
        Workload::Txn => {
            for _ in 0..callers {
                measurement.repeat(Transfer { client: client.clone(), keys });
            }
        }
        Workload::Listing => {
            for node in &cluster.nodes {
                let connection = sharded::connect(node).await?;
                for _ in 0..LISTERS_PER_NODE {
                    measurement.repeat(Listing(connection.clone()));
                }
            }
        }
    }
    let (measured, used) =
        tokio::try_join!(measurement.finish(cluster), cpu_us_of_nodes(cluster, begins, time))?;
    let ops = measured.ops();
    ensure!(ops > 0.0, "no {} has succeeded at {shape}", workload.name());
    Ok(Cost {
        build,
        shape,
        workload,
        busiest_us: used.iter().copied().fold(0.0, f64::max) / ops,
        total_us: used.iter().sum::<f64>() / ops,
        ops_per_s: ops / measured.seconds,
        p50_us: measured.latency_us.value_at_quantile(0.5),
        errors: measured.errors,
    })
}

/// Waits until a period has passed, and returns the CPU time that each node has used in it.
async fn cpu_us_of_nodes(
    cluster: &Cluster,
    begins: tokio::time::Instant,
    time: Duration,
) -> Result<Vec<f64>> {
    tokio::time::sleep_until(begins).await;
    let before = sharded::sample_each(cluster)?;
    tokio::time::sleep_until(begins + time).await;
    let after = sharded::sample_each(cluster)?;
    Ok(after.iter().zip(&before).map(|(after, before)| after.since(before).cpu_s * 1e6).collect())
}

struct Put {
    client: Client,
    keys: u64,
    value: Bytes,
}

impl Operation for Put {
    async fn once(&self, random: &mut SmallRng) -> Result<()> {
        self.client.put(&key(random.random_range(0..self.keys)), &self.value).await?;
        Ok(())
    }
}

struct Transfer {
    client: Client,
    keys: u64,
}

impl Operation for Transfer {
    async fn once(&self, random: &mut SmallRng) -> Result<()> {
        let from = random.random_range(0..self.keys);
        let to = (from + random.random_range(1..self.keys)) % self.keys;
        self.client.add([(key(FIRST_ACCOUNT + from), -1), (key(FIRST_ACCOUNT + to), 1)]).await
    }
}

struct Listing(KvClient<Channel>);

impl Operation for Listing {
    async fn once(&self, _random: &mut SmallRng) -> Result<()> {
        let request = ScanRequest { prefix: LISTED_PREFIX.into(), ..ScanRequest::default() };
        let found = self.0.clone().scan(request).await?.into_inner().pairs.len();
        ensure!(found == LISTED_KEYS, "a listing has {found} keys");
        Ok(())
    }
}

/// The results of a run.
struct Report<'a> {
    args: &'a ScaleArgs,
    builds: Vec<&'static str>,
    costs: Vec<Cost>,
}

/// Selects a figure of a measurement.
type Figure = fn(&Cost) -> f64;

impl Report<'_> {
    /// Writes `scale.json`, `scale.md` and `scale.svg`, and prints the tables.
    fn write(&self, out: &Path) -> Result<()> {
        let ScaleArgs { callers, seconds, rounds, .. } = self.args;
        let mut text = format!("# Scaling: CPU time\n\n`cargo measure scale` on {}.\n", machine());
        writeln!(text, "Each node adds {callers} callers. The columns are nodes/groups.")?;
        writeln!(text, "A cell has the median of {rounds} rounds of {seconds} s, and their range.")?;
        writeln!(text, "\n![CPU time of the busiest node over the number of groups](scale.svg)")?;
        let figures: [(&str, Figure); 3] = [
            ("CPU time of the busiest node per operation, in µs", |cost| cost.busiest_us),
            ("CPU time of all nodes per operation, in µs", |cost| cost.total_us),
            ("Operations per second, with all nodes on one machine", |cost| cost.ops_per_s),
        ];
        for (title, figure) in figures {
            write!(text, "\n## {title}\n\n{}", self.table(figure)?)?;
        }
        writeln!(text, "\nFailed operations: {}.", self.costs.iter().map(|cost| cost.errors).sum::<u64>())?;
        std::fs::write(out.join("scale.md"), &text)?;
        let json = serde_json::json!({ "v": 1, "machine": machine(), "costs": self.costs });
        std::fs::write(out.join("scale.json"), serde_json::to_string_pretty(&json)? + "\n")?;
        self.plot(&out.join("scale.svg"))?;
        print!("{text}");
        Ok(())
    }

    fn table(&self, figure: Figure) -> Result<String> {
        let mut table = "| |".to_owned();
        for shape in &self.args.at {
            write!(table, " {shape} |")?;
        }
        writeln!(table, "\n|{}", "---|".repeat(self.args.at.len() + 1))?;
        for workload in &self.args.workloads {
            let name = workload.name();
            let rounds = |build, shape| self.rounds(build, shape, *workload).map(figure);
            table += &self.row(name, |shape| Spread::of(rounds(self.builds[0], shape)));
            for other in &self.builds[1..] {
                let pairs = |shape| rounds(self.builds[0], shape).zip(rounds(other, shape));
                let ratios = |shape| Spread::of(pairs(shape).map(|(ours, theirs)| ours / theirs));
                table += &self.row(&format!("{name} / {other}"), ratios);
            }
        }
        Ok(table)
    }

    fn row(&self, name: &str, spread: impl Fn(Shape) -> Option<Spread>) -> String {
        let cells = self.args.at.iter().map(|shape| spread(*shape).map_or("-".to_owned(), format_cell));
        format!("| {name} | {} |\n", cells.collect::<Vec<_>>().join(" | "))
    }

    /// Draws the medians of this build over the number of groups, which differs between all default shapes.
    fn plot(&self, path: &Path) -> Result<()> {
        let point = |shape: Shape, workload| {
            let spread =
                Spread::of(self.rounds(self.builds[0], shape, workload).map(|cost| cost.busiest_us))?;
            Some((f64::from(shape.groups), spread.median))
        };
        let line = |workload| self.args.at.iter().filter_map(|shape| point(*shape, workload)).collect();
        let series: Vec<_> = self.args.workloads.iter().map(|it| (it.name(), line(*it))).collect();
        let shapes: Vec<_> = self.args.at.iter().map(Shape::to_string).collect();
        let what = format!("groups (nodes/groups: {})", shapes.join(", "));
        plot::growth(path, &what, "µs of the busiest node", &series)
    }

    fn rounds(&self, build: &str, shape: Shape, workload: Workload) -> impl Iterator<Item = &Cost> {
        self.costs.iter().filter(move |it| it.build == build && it.shape == shape && it.workload == workload)
    }
}

fn format_cell(Spread { median, least, greatest }: Spread) -> String {
    let digits = usize::from(median < 100.0) + usize::from(median < 10.0);
    format!("{median:.digits$} ({least:.digits$} to {greatest:.digits$})")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ScaleArgs,
    }

    #[test]
    fn impossible_shapes_are_refused() {
        assert_eq!(Shape::parse("12/4").unwrap(), Shape { nodes: 12, groups: 4 });
        for text in ["12", "2/1", "3/0", "a/1"] {
            assert!(Shape::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_ratio_compares_the_builds_within_each_round() {
        let args = Line::parse_from(["scale", "--at", "12/4", "--workloads", "txn"]).args;
        let cost = |(build, busiest_us)| Cost {
            build,
            shape: args.at[0],
            workload: Workload::Txn,
            busiest_us,
            total_us: 1.0,
            ops_per_s: 1.0,
            p50_us: 1,
            errors: 0,
        };
        let costs = [("new", 10.0), ("old", 40.0), ("old", 60.0), ("new", 30.0)].map(cost).into();
        let out = tempfile::tempdir().unwrap();
        Report { args: &args, builds: vec!["new", "old"], costs }.write(out.path()).unwrap();
        let read = |name| std::fs::read_to_string(out.path().join(name)).unwrap();
        assert!(read("scale.md").contains("| transaction | 20.0 (10.0 to 30.0) |"));
        assert!(read("scale.md").contains("| transaction / old | 0.38 (0.25 to 0.50) |"));
        assert!(read("scale.svg").contains("12/4"));
    }
}
