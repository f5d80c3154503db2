//! Makes calls of every kind while faults last, with the Rust client and with plain gRPC through one node. A call must
//! succeed if its [condition](super::reach) has held for some time (P24).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::{Cause, ClaimOptions, Client, SnapshotOptions, Transaction, WatchOptions};
use history::prng::Prng;
use kvstore::command::ShardId;
use kvstore::key::shard_of;
use kvstore::query::WatchedKeys;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use wire::v1;
use wire::v1::batch_result::Response;
use wire::v1::kv_client::KvClient;
use wire::v1::shardmaster_client::ShardmasterClient;

use super::batches::encode;
use super::cluster::Cluster;
use super::reach::{Needs, Reach};
use crate::plan::{PROBE_BOUND_MS, Plan, Step};

/// Separates the random stream of the probes from the others.
const STREAM: u64 = 0x7072_6f62_6573;
/// Time between two probes, and between two looks at their conditions.
const INTERVAL: Duration = Duration::from_millis(60);
const BOUND: Duration = Duration::from_millis(PROBE_BOUND_MS);
/// Timeout of a try. A try that began before a fault may be stuck in a silent connection.
const TRY_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a probe ends if it needn't succeed. Until then, it may leave locks behind.
const PATIENCE: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(200);
/// Number of single keys, and of pairs of keys.
const KEYS: u64 = 24;
/// The beginning of all keys. No tenant has it.
const PREFIX: &str = "p";
const CLAIM: ClaimOptions = ClaimOptions { ttl: Duration::from_secs(9), wait: Duration::from_secs(60) };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Get,
    Put,
    /// A transaction on a pair of keys.
    Transfer,
    /// Reads a pair of keys, which transactions must not leave locked.
    ReadPair,
    Scan,
    /// Watches a key, writes it, and waits for the event.
    Watch,
    /// A call of the shardmaster.
    Members,
    /// Only with gRPC: a put in a call of `Kv.Batch`.
    Batch,
    /// Only with the Rust client: takes a lock and releases it.
    Lock,
    /// Only with the Rust client. It is the last probe, because it delays all others.
    Snapshot,
}

const COMMON_KINDS: [Kind; 9] = {
    use Kind::{Get, Members, Put, ReadPair, Scan, Transfer, Watch};
    [Get, Put, Put, Transfer, Transfer, ReadPair, Scan, Watch, Members]
};

struct Probe {
    kind: Kind,
    /// The node of a gRPC call. The Rust client has none.
    node: Option<u32>,
    keys: Vec<String>,
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?} ", self.kind, self.keys)?;
        match self.node {
            Some(node) => write!(f, "through n{node}"),
            None => f.write_str("of the Rust client"),
        }
    }
}

impl Probe {
    fn draw(rng: &mut Prng, nodes: &[u32], number: u64) -> Probe {
        let node = rng.chance(666).then(|| *rng.pick(nodes));
        let own_kind = if node.is_some() { Kind::Batch } else { Kind::Lock };
        let kind = if rng.chance(100) { own_kind } else { *rng.pick(&COMMON_KINDS) };
        let key = format!("{PREFIX}{}", rng.below(KEYS));
        let keys = match kind {
            Kind::Get | Kind::Put | Kind::Watch | Kind::Batch => vec![key],
            Kind::Transfer | Kind::ReadPair => vec![format!("{key}a"), format!("{key}b")],
            // An abandoned probe may keep its lock.
            Kind::Lock => vec![format!("{PREFIX}-lock{number}")],
            Kind::Scan | Kind::Members | Kind::Snapshot => Vec::new(),
        };
        Probe { kind, node, keys }
    }

    fn needs(&self, plan: &Plan) -> Needs {
        let shards = plan.shape.shards;
        let needs_all = matches!(self.kind, Kind::Scan | Kind::Snapshot);
        let of_keys = self.keys.iter().map(|key| shard_of(key.as_bytes(), shards));
        Needs {
            shards: if needs_all { (0..shards).map(ShardId).collect() } else { of_keys.collect() },
            shardmaster: matches!(self.kind, Kind::Members | Kind::Snapshot),
            // Under a hold, the shardmaster can't suspend a group.
            all_groups: self.kind == Kind::Snapshot && plan.is_held,
            is_mutual: needs_all || self.keys.len() > 1,
        }
    }
}

struct Probes {
    cluster: Arc<Cluster>,
    /// It has connected before the faults.
    client: Client,
    reach: Mutex<Reach>,
}

/// Runs the probes of the plan.
pub(super) async fn work(cluster: Arc<Cluster>) {
    let Some(period) = cluster.plan.probes_ms.clone() else { return };
    let nodes = cluster.nodes();
    let reach = Mutex::new(Reach::new(nodes.iter().copied().collect(), cluster.observer.layout()));
    let Ok(client) = cluster.client_within(CLAIM.wait).await else { return };
    let probes = Arc::new(Probes { cluster: cluster.clone(), client, reach });
    let rng = &mut Prng::new(cluster.plan.seed ^ STREAM);
    let mut running = JoinSet::new();
    // A group keeps only two snapshots, and those of other clients may stay for a minute.
    let has_rivals = cluster.plan.has_step(|step| matches!(step, Step::Snapshot(_) | Step::Backup));
    let mut last = (!has_rivals).then_some(Probe { kind: Kind::Snapshot, node: None, keys: Vec::new() });
    let mut ticks = interval(INTERVAL);
    for number in 0.. {
        ticks.tick().await;
        probes.reach.lock().update(cluster.damage.lock().clone(), cluster.observer.layout());
        while running.try_join_next().is_some() {}
        let now_ms = cluster.now_us() / 1_000;
        if now_ms >= cluster.plan.calm_ms || cluster.observer.violation().is_some() {
            return;
        }
        if period.contains(&now_ms) {
            running.spawn(probes.clone().check(Probe::draw(rng, &nodes, number)));
        } else if now_ms >= period.end {
            let probe = last.take().filter(|probe| probes.must_succeed(probe));
            running.extend(probe.map(|probe| probes.clone().check(probe)));
        }
    }
}

impl Probes {
    fn must_succeed(&self, probe: &Probe) -> bool {
        self.reach.lock().must_succeed(probe.node, &probe.needs(&self.cluster.plan))
    }

    /// Repeats a call until it succeeds, is overdue, or needn't succeed.
    async fn check(self: Arc<Self>, probe: Probe) {
        let began = Instant::now();
        let failure = Mutex::new(None);
        let observer = &self.cluster.observer;
        tokio::select! {
            biased;
            () = Box::pin(self.repeat(&probe, &failure)) => {
                observer.trace_line(|| format!("probe {probe} after {} ms: done", began.elapsed().as_millis()));
                let is_checked = self.reach.lock().damage().has_outage() && self.must_succeed(&probe);
                observer.count(|figures| figures.probes += u64::from(is_checked));
            }
            is_overdue = self.await_verdict(&probe) => if is_overdue {
                let failure = failure.lock().take().unwrap_or_default();
                self.cluster.violated("P24", format!("{probe} has failed for {PROBE_BOUND_MS} ms: {failure}"));
            }
        }
    }

    /// Returns true when the condition of a probe has held under the same faults for `BOUND`, and false when it doesn't hold.
    async fn await_verdict(&self, probe: &Probe) -> bool {
        let began = Instant::now();
        let mut due_since = began;
        loop {
            if !self.must_succeed(probe) {
                if began.elapsed() >= PATIENCE {
                    return false;
                }
                due_since = Instant::now();
            }
            if due_since.max(self.reach.lock().damaged_at()).elapsed() > BOUND {
                return true;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn repeat(&self, probe: &Probe, failure: &Mutex<Option<String>>) {
        loop {
            let tried = async {
                match probe.node {
                    Some(node) => self.call_node(probe, node).await,
                    None => self.call_client(probe).await,
                }
            };
            // The Rust client retries by itself.
            let limit = if probe.node.is_some() { TRY_TIMEOUT } else { CLAIM.wait };
            failure.lock().get_or_insert_with(|| "no answer".to_owned());
            let Err(error) = timeout(limit, tried).await.context("no answer").flatten() else { return };
            self.cluster.observer.trace_line(|| format!("probe {probe}: {error}"));
            *failure.lock() = Some(error.to_string());
            sleep(PAUSE).await;
        }
    }

    async fn call_client(&self, Probe { kind, keys, .. }: &Probe) -> Result<()> {
        let client = &self.client;
        let key = keys.first().map_or(&[][..], String::as_bytes);
        match kind {
            Kind::Get => drop(client.get(key).await?),
            Kind::Put | Kind::Batch => _ = client.put(key, b"").await?,
            Kind::Transfer => {
                drop(client.transact(Transaction::new().incr(key, -1).incr(&keys[1], 1)).await?)
            }
            Kind::ReadPair => drop(client.multi_get(keys).await?),
            Kind::Scan => {
                let scan = || client.scan(PREFIX.as_bytes());
                match scan().all().await {
                    // Under a hold, only a paged scan can read keys that keep changing, and the error says so.
                    Err(error) if self.cluster.plan.is_held && needs_paging(&error) => {
                        drop(scan().paged().all().await?)
                    }
                    scanned => drop(scanned?),
                }
            }
            Kind::Watch => {
                let mut watch = client.watch(WatchedKeys::Key(key.to_vec()), WatchOptions::default()).await?;
                client.put(key, b"").await?;
                watch.next().await?;
            }
            Kind::Members => drop(client.shardmaster().members().await?),
            Kind::Lock => _ = client.lock(key, CLAIM).await?.release().await?,
            Kind::Snapshot => client.snapshot(SnapshotOptions::default()).await?.release().await,
        }
        Ok(())
    }

    async fn call_node(&self, Probe { kind, keys, .. }: &Probe, node: u32) -> Result<()> {
        let channel =
            self.cluster.access.channel(&self.cluster.endpoints[node as usize - 1], TRY_TIMEOUT).await?;
        let mut kv = KvClient::new(channel.clone());
        let key = keys.first().cloned().unwrap_or_default();
        let put = v1::PutRequest { key: key.clone().into(), ..Default::default() };
        match kind {
            Kind::Get => drop(kv.get(v1::GetRequest { key: key.into(), consistency: 0 }).await?),
            Kind::Put => drop(kv.put(put).await?),
            Kind::Transfer => {
                let (request, _) = encode(&Step::Transfer(key, keys[1].clone(), 1), String::new(), None);
                let v1::batch_operation::Request::Txn(txn) = request else {
                    unreachable!("a transfer is one")
                };
                kv.txn(txn).await?;
            }
            Kind::ReadPair => {
                for key in keys {
                    kv.read_keys(v1::ReadKeysRequest { keys: vec![key.clone().into()], consistency: 0 })
                        .await?;
                }
            }
            Kind::Scan => {
                drop(kv.scan(v1::ScanRequest { prefix: PREFIX.into(), ..Default::default() }).await?)
            }
            Kind::Watch => {
                let keys = Some(v1::watch_request::Keys::Key(key.into()));
                let mut watch = kv.watch(v1::WatchRequest { keys, ..Default::default() }).await?.into_inner();
                watch.message().await?;
                kv.put(put).await?;
                while watch.message().await?.context("the watch has ended")?.events.is_empty() {}
            }
            Kind::Members => drop(ShardmasterClient::new(channel).members(v1::MembersRequest {}).await?),
            Kind::Batch => {
                let operations = vec![v1::BatchOperation {
                    request: Some(v1::batch_operation::Request::Put(put)),
                    ..Default::default()
                }];
                let mut responses =
                    kv.batch(v1::BatchRequest { operations, ..Default::default() }).await?.into_inner();
                let mut results = responses.message().await?.context("the batch has no result")?.results;
                if let Some(Response::Failure(failure)) = results.pop().and_then(|result| result.response) {
                    bail!(failure.message);
                }
            }
            Kind::Lock | Kind::Snapshot => unreachable!("only the Rust client makes this call"),
        }
        Ok(())
    }
}

fn needs_paging(error: &client::Error) -> bool {
    matches!(error.cause, Some(Cause::SnapshotGone | Cause::OldRelease))
}
