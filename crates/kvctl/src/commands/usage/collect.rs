//! Takes samples of all nodes, for `usage collect` and for a measurement. A node that doesn't answer leaves a gap.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, SystemTime};

use cmdline::durable;
use connections::context::Context;
use connections::nodes::{self, CallOptions, Node};
use indicatif::ProgressBar;
use serde_json::json;
use tokio::time::{Instant, sleep_until};
use usage::Sample;
use wire::v1::{RoutingRequest, StatusRequest, UsageRequest};

use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::{self, plural};

/// Duration of key sampling after a collection. It covers collection intervals of up to five minutes.
const SAMPLE_KEYS: Duration = Duration::from_secs(6 * 60);
/// Maximum number of steps in a measurement.
const STEPS_MAX: u64 = 60;

/// Stores a sample. The nodes learn of it only when it is durable, so that a full disk raises their alert.
pub(super) async fn store(dir: &Path, context: &Context) -> Result<(), Failure> {
    let mut collector = Collector::connect(context).await?;
    let sample = collector.take(SAMPLE_KEYS).await?;
    let (name, bytes) = sample.to_file();
    let path = dir.join(name);
    let written = create_folder(dir).and_then(|()| durable::replace(&path, &bytes));
    written.map_err(|e| Failure::local(format!("cannot store a sample in {}", files::shown(dir)), &e))?;
    let answered: Vec<u32> = sample.nodes.iter().map(|node| node.node).collect();
    collector.confirm(&answered).await;
    if context.is_json() {
        let warnings = Vec::from_iter(collector.warnings.values());
        return output::object(
            json!({ "file": path.to_string_lossy(), "nodes": answered, "silent": sample.silent, "warnings": warnings }),
        );
    }
    collector.warn();
    output::line(format!(
        "stored a sample of {} in {}",
        plural(answered.len() as u64, "node"),
        files::shown(&path)
    ))
}

/// Takes samples for some time. `bar` shows the progress in percent.
pub(super) async fn measure(
    time: Duration,
    bar: &ProgressBar,
    context: &Context,
) -> Result<Vec<Sample>, Failure> {
    let mut collector = Collector::connect(context).await?;
    let step = time / time.as_secs().clamp(1, STEPS_MAX) as u32;
    let sample_keys = 2 * (step + collector.reach.within);
    let began = Instant::now();
    let mut samples = vec![collector.take(sample_keys).await?];
    let mut due = Duration::ZERO;
    while due < time {
        due = (due + step).max(began.elapsed()).min(time);
        sleep_until(began + due).await;
        bar.set_position((100.0 * due.div_duration_f64(time)) as u64);
        match collector.take(sample_keys).await {
            Ok(sample) => samples.push(sample),
            Err(failure) if due == time && samples.len() == 1 => return Err(failure),
            Err(_) => {}
        }
    }
    bar.finish_and_clear();
    if !context.is_json() {
        collector.warn();
    }
    Ok(samples)
}

struct Collector {
    nodes: Vec<Node>,
    reach: CallOptions,
    /// The cluster of the first answer.
    cluster: Option<Vec<u8>>,
    /// The last problem of each node, by its name.
    warnings: BTreeMap<String, String>,
}

impl Collector {
    /// Finds all nodes. Those without replicas cost money, too, but only the shardmaster knows them.
    async fn connect(context: &Context) -> Result<Collector, Failure> {
        let mut nodes = nodes::discover(context).await?;
        let reach = nodes::reach(context);
        check_one_cluster(context, &reach).await?;
        for entry in nodes::registered(&nodes, &reach).await.unwrap_or_default() {
            if nodes.iter().all(|node| node.id != Some(entry.node)) {
                // An endpoint without an id may be the same node.
                nodes.retain(|node| node.id.is_some());
                nodes.push(Node { id: Some(entry.node), address: entry.client_address });
            }
        }
        nodes.sort_by_key(|node| node.id);
        Ok(Collector { nodes, reach, cluster: None, warnings: BTreeMap::new() })
    }

    /// Fails only if no node answers.
    async fn take(&mut self, sample_keys: Duration) -> Result<Sample, Failure> {
        let request = UsageRequest { sample_keys_ms: sample_keys.as_millis() as u32, collected: false };
        let taken_ms = now_ms();
        let answers = nodes::on_all(&self.nodes, &self.reach, move |mut node| async move {
            let usage = node.usage(request).await?.into_inner();
            Ok(node.get_routing(RoutingRequest {}).await?.map(|routing| (usage, routing.shards)))
        });
        let mut answered = Vec::new();
        let mut silent = Vec::new();
        let mut failures = Vec::new();
        let mut shards = 0;
        for (node, answer) in self.nodes.iter().zip(answers.await) {
            let failure = match answer {
                Ok((usage, _)) if usage.cluster.is_empty() => {
                    Failure::new(Exit::Unavailable, "UNAVAILABLE", "waiting for the first start of all nodes")
                }
                Ok((usage, _))
                    if usage.cluster != *self.cluster.get_or_insert_with(|| usage.cluster.to_vec()) =>
                {
                    Failure::new(Exit::Unavailable, "WRONG_NODE", "a node of another cluster answers")
                }
                Ok((usage, count)) => {
                    shards = shards.max(count);
                    answered.push(usage);
                    continue;
                }
                Err(failure) => failure,
            };
            self.warnings.insert(node.name(), format!("no sample of {}: {}", node.name(), failure.message()));
            silent.extend(node.id);
            failures.push(failure);
        }
        if answered.is_empty() {
            let reason = failures.iter().min_by_key(|it| it.exit() != Exit::NotAllowed);
            return Err(nodes::nobody(&self.nodes, reason));
        }
        Ok(Sample::new(taken_ms, shards, answered, silent))
    }

    /// Tells these nodes that their answers are stored.
    async fn confirm(&mut self, ids: &[u32]) {
        self.nodes.retain(|node| node.id.is_none_or(|id| ids.contains(&id)));
        let request = UsageRequest { sample_keys_ms: 0, collected: true };
        let answers =
            nodes::on_all(&self.nodes, &self.reach, move |mut node| async move { node.usage(request).await });
        for (node, answer) in self.nodes.iter().zip(answers.await) {
            if let Err(failure) = answer {
                self.warnings.insert(
                    node.name(),
                    format!("{} didn't count the collection: {}", node.name(), failure.message()),
                );
            }
        }
    }

    fn warn(&self) {
        for warning in self.warnings.values() {
            output::message(format!("warning: {warning}"));
        }
    }
}

/// With the endpoints of both clusters of a mirror, each run would sample the one that answers first.
async fn check_one_cluster(context: &Context, reach: &CallOptions) -> Result<(), Failure> {
    let endpoints =
        Vec::from_iter(context.endpoints()?.into_iter().map(|address| Node { id: None, address }));
    let answers =
        nodes::on_all(&endpoints, reach, |mut node| async move { node.status(StatusRequest {}).await }).await;
    let ids: BTreeSet<_> = answers
        .into_iter()
        .flatten()
        .map(|status| status.cluster.to_vec())
        .filter(|id| !id.is_empty())
        .collect();
    if ids.len() > 1 {
        return Err(Failure::usage("the endpoints belong to several clusters")
            .hint("run the command for each with its own --endpoints"));
    }
    Ok(())
}

fn create_folder(dir: &Path) -> std::io::Result<()> {
    let new: Vec<&Path> = dir.ancestors().take_while(|folder| !folder.exists()).collect();
    durable::create_private_dir(dir)?;
    new.into_iter().try_for_each(durable::sync_name)
}

/// The time in ms since 1970.
pub(super) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}
