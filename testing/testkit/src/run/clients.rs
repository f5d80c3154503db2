//! Runs the steps of each client with the shipped client library, and records all calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientId, Consistency, Error, ErrorKind, KeyExpiry, KeyParts, Outcome, Transaction};
use history::Operation;
use parking_lot::Mutex;
use paxos::invariants::Violation;
use testcluster::{Recorded, Recorder};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::batches;
use super::bursts;
use super::callers::Callers;
use super::cluster::Cluster;
use super::filling;
use super::holders::{self, Holders};
use super::large;
use super::probes;
use super::ranges;
use super::registration;
use super::snapshots::{Backup, Snapshots};
use super::tenants;
use super::upgrade;
use super::waiters;
use super::watchers::Watchers;
use crate::observation::CallRecord;
use crate::plan::{CallOp, Plan, Step};

/// Maximum time for which a key may outlive its time to live if there is no fault, in µs.
const LATE_US_MAX: u64 = 10_000_000;
/// Time between two reads of a key that expires.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The calls of all clients, in order.
#[derive(Clone, Default)]
pub(super) struct Calls {
    records: Arc<Mutex<Vec<CallRecord>>>,
    /// When each client last missed a deadline, in µs. It may shed load afterwards.
    misses_us: Arc<Mutex<BTreeMap<ClientId, u64>>>,
}

/// The clients of a run.
pub(super) struct Clients {
    pub(super) recorder: Recorder,
    pub(super) calls: Calls,
    /// All keys in the plan.
    pub(super) keys: BTreeSet<String>,
    pub(super) snapshots: Snapshots,
    pub(super) watchers: Watchers,
    /// The reads that stand for scans in the history.
    pub(super) scanned: Arc<Mutex<Vec<Operation>>>,
    working: JoinSet<()>,
}

impl Calls {
    /// Runs an operation and records the call. There is no `client` while it connects.
    pub(super) async fn call<T>(
        &self,
        cluster: &Cluster,
        client: Option<&Client>,
        what: String,
        operation: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        let number = {
            let mut calls = self.records.lock();
            let invoked_us = cluster.now_us();
            let timeout_us = cluster.timeout_us();
            let last_miss_us =
                client.and_then(|client| self.misses_us.lock().get(&client.session().0).copied());
            calls.push(CallRecord {
                what,
                invoked_us,
                timeout_us,
                returned_us: None,
                failed: None,
                is_busy: false,
                last_miss_us,
            });
            calls.len() - 1
        };
        let throttled_attempts = || client.map(|client| client.contention().throttled);
        let throttled_before = throttled_attempts();
        let answer = operation.await;
        let is_throttled = answer.as_ref().is_err_and(Error::is_throttled);
        // P20 checks which writes a full store refuses.
        let is_full = cluster.has_state_limit && answer.as_ref().is_err_and(Error::is_state_full);
        let failed = answer
            .as_ref()
            .err()
            .filter(|error| error.failed_step().is_none() && !is_throttled && !is_full)
            .map(|error| {
                let Error { kind, outcome, message, .. } = error;
                format!("{kind}: {message} ({outcome})")
            });
        let mut calls = self.records.lock();
        calls[number].returned_us = Some(cluster.now_us());
        let called = &calls[number];
        cluster.observer.trace_line(|| {
            let us = called.returned_us.unwrap_or_default() - called.invoked_us;
            format!("{} after {} ms: {}", called.what, us / 1_000, failed.as_deref().unwrap_or("done"))
        });
        if let Some(client) = client.filter(|_| failed.is_some()) {
            self.note_miss(cluster, client, calls[number].invoked_us);
        }
        calls[number].failed = failed;
        calls[number].is_busy = answer
            .as_ref()
            .is_err_and(|error| (error.kind, error.outcome) == (ErrorKind::Busy, Outcome::NotExecuted));
        let is_late = Duration::from_micros(cluster.now_us() - calls[number].invoked_us) > cluster.bound();
        // The checker of P10 would report this at the end, after many more timeouts.
        let CallRecord { what, invoked_us, failed, .. } = &calls[number];
        if let Some(why) = failed
            .as_ref()
            .filter(|_| is_late && cluster.healed_us.lock().is_some_and(|us| us <= *invoked_us))
        {
            cluster.violated("P10", format!("{what} failed without a fault: {why}"));
        }
        // A rate serves its callers in no order, so one of them may wait for any time.
        if is_throttled
            || (is_late && calls[number].failed.is_none() && throttled_attempts() > throttled_before)
        {
            cluster.observer.count(|figures| figures.throttled_calls += 1);
            calls[number].invoked_us = cluster.now_us();
        }
        answer.ok()
    }

    /// Records a missed deadline if the client has waited long enough since `began_us`. It may give up after half its timeout.
    fn note_miss(&self, cluster: &Cluster, client: &Client, began_us: u64) {
        if 2 * cluster.now_us().saturating_sub(began_us) >= cluster.timeout_us() {
            self.misses_us.lock().insert(client.session().0, cluster.now_us());
        }
    }

    pub(super) fn taken(&self) -> Vec<CallRecord> {
        self.records.lock().clone()
    }
}

impl Clients {
    /// Connects all clients and starts their steps.
    pub(super) async fn begin(plan: &Plan, cluster: &Arc<Cluster>) -> Clients {
        let recorder = Recorder::default();
        let calls = Calls::default();
        let mut working = JoinSet::new();
        let holders = Holders::default();
        let watchers = Watchers::default();
        let keys = keys_in(plan);
        let snapshots = Snapshots::new(recorder.clone(), keys.clone());
        for (number, steps) in &plan.clients {
            let cluster = cluster.clone();
            let calls = calls.clone();
            let steps = steps.clone();
            let number = *number;
            let name = format!("client {number}: connect");
            let Some(client) = calls.call(&cluster, None, name, cluster.client()).await else { continue };
            let client = recorder.wrap(client);
            let recorder = recorder.clone();
            let holders = holders.clone();
            let watchers = watchers.clone();
            let snapshots = snapshots.clone();
            working.spawn(async move {
                for (place, step) in
                    steps.iter().enumerate().take_while(|_| cluster.observer.violation().is_none())
                {
                    let what = format!("client {number}: {step}");
                    let token = format!("{number}.{place};");
                    match step {
                        Step::Wait(ms) => sleep(Duration::from_millis(*ms)).await,
                        Step::Lend(key, ttl_ms) => {
                            lend(&calls, &cluster, client.client(), what, key, *ttl_ms).await;
                        }
                        Step::Renew(key, ttl_ms) => {
                            renew(&calls, &cluster, client.client(), what, key, *ttl_ms).await;
                        }
                        Step::Keep(key, ttl_ms, others) => {
                            keep(&calls, &cluster, client.client(), what, key, *ttl_ms, *others).await;
                        }
                        Step::Watch(watching) => watchers.start(&cluster, number, watching),
                        Step::Together(steps) => batches::run(&cluster, &recorder, steps, &token).await,
                        Step::Unwatch => watchers.stop(&cluster, number),
                        Step::Snapshot(ms) => {
                            snapshots.take(&cluster, Duration::from_millis(*ms), false).await
                        }
                        Step::Backup => snapshots.take(&cluster, Duration::ZERO, true).await,
                        Step::Hold(lock, ms) | Step::Nap(lock, ms) => {
                            let time = Duration::from_millis(*ms);
                            let is_paused = matches!(step, Step::Nap(..));
                            let began_us = cluster.now_us();
                            holders.hold(&cluster, (client.client(), number), lock, time, is_paused).await;
                            // The calls of a holder aren't recorded, and one may have missed its deadline.
                            calls.note_miss(&cluster, client.client(), began_us + ms * 1_000);
                        }
                        _ => {
                            let operation = act(&client, &recorder, step, token.as_bytes());
                            let done = calls.call(&cluster, Some(client.client()), what, operation).await;
                            if done.is_some() && matches!(step, Step::PutBatch(..) | Step::DeleteBatch(..)) {
                                cluster.observer.count(|figures| figures.batches += 1);
                            }
                            if done.is_some() && matches!(step, Step::PutLarge(..)) {
                                cluster.observer.count(|figures| figures.large_values += 1);
                            }
                        }
                    }
                }
                cluster.observer.count(|figures| figures.throttled += client.client().contention().throttled);
            });
        }
        if plan.keys_max.is_some() && !plan.clients.is_empty() {
            working.spawn(tenants::work(cluster.clone(), recorder.clone(), plan.seed, plan.calm_ms));
        }
        if let Some(limit) = plan.resources.state_limit() {
            working.spawn(filling::work(cluster.clone(), limit, plan.seed, plan.calm_ms));
        }
        if plan.has_large_transactions {
            working.spawn(large::work(cluster.clone(), plan.clone()));
        }
        if plan.has_ranges {
            working.spawn(ranges::work(cluster.clone()));
        }
        if plan.has_caches {
            working.spawn(super::caches::work(cluster.clone()));
        }
        if plan.probes_ms.is_some() {
            working.spawn(probes::work(cluster.clone()));
        }
        let mut clients =
            Clients { recorder, calls, keys, snapshots, watchers, scanned: Arc::default(), working };
        clients.begin_calls(plan, cluster);
        clients
    }

    fn begin_calls(&mut self, plan: &Plan, cluster: &Arc<Cluster>) {
        let callers = Arc::new(Callers {
            cluster: cluster.clone(),
            recorder: self.recorder.clone(),
            keys: self.keys.clone(),
            scanned: self.scanned.clone(),
            log_time: 0.into(),
        });
        for index in 0..plan.calls.len() {
            self.working.spawn(callers.clone().run(index));
        }
    }

    /// No clients.
    pub(super) fn none() -> Clients {
        let (recorder, calls, keys, watchers, working) = Default::default();
        Clients {
            recorder,
            calls,
            keys,
            snapshots: Snapshots::new(Recorder::default(), BTreeSet::new()),
            watchers,
            scanned: Arc::default(),
            working,
        }
    }

    /// Adds a client that restores a backup.
    pub(super) fn restore(&mut self, backup: Backup, cluster: Arc<Cluster>) {
        self.working.spawn(async move { backup.restore(&cluster).await });
    }

    /// Waits until all clients have finished, or until the time is up.
    pub(super) async fn finish(&mut self, within: Duration) {
        let all = async { while self.working.join_next().await.is_some() {} };
        let _in_time = timeout(within, all).await;
        self.working.abort_all();
    }
}

/// Checks the guarantees that hold only without faults. The clients of the plan have finished. If `cluster` is a mirrored
/// pair, `primary` is its side that serves them.
pub(super) async fn check_calm_guarantees(plan: &Plan, cluster: &Cluster, primary: &Cluster) {
    if plan.is_held {
        for breach in upgrade::breaches(&cluster.access, &cluster.endpoints).await {
            cluster.violated("P21", breach);
        }
    }
    if plan.changes_addresses() {
        registration::check(cluster).await;
    }
    filling::check_drain(cluster, plan).await;
    if let Some(keys_max) = plan.keys_max {
        tenants::check_refill(cluster, keys_max).await;
    }
    if plan.rate.is_some() && plan.has_step(|step| matches!(step, Step::Hold(..))) {
        holders::check_removal(cluster).await;
    }
    if plan.has_step(|step| matches!(step, Step::Hold(..) | Step::Nap(..))) {
        waiters::check_order(cluster, primary).await;
    }
}

/// Sets a key that expires, and reads it until it is gone.
async fn lend(calls: &Calls, cluster: &Cluster, client: &Client, what: String, key: &str, ttl_ms: u64) {
    let put = client.put_for(key.as_bytes(), b"lent", Duration::from_millis(ttl_ms));
    if calls.call(cluster, Some(client), what, put).await.is_some() {
        until_gone(cluster, client, key, ttl_ms).await;
    }
}

/// Like [`lend`], but renews the key shortly before it expires.
async fn renew(calls: &Calls, cluster: &Cluster, client: &Client, what: String, key: &str, ttl_ms: u64) {
    let ttl = Duration::from_millis(ttl_ms);
    calls.call(cluster, Some(client), what.clone(), client.put_for(key.as_bytes(), b"lent", ttl)).await;
    sleep(ttl * 9 / 10).await;
    if calls.call(cluster, Some(client), what, client.expire(key.as_bytes(), ttl)).await.is_some() {
        until_gone(cluster, client, key, ttl_ms).await;
    }
}

/// Like [`lend`], but overwrites the key if its deadline is unchanged. It must be, and must stay so until the key is
/// gone (P12).
async fn keep(
    calls: &Calls,
    cluster: &Cluster,
    client: &Client,
    what: String,
    key: &str,
    ttl_ms: u64,
    others: u64,
) -> Option<()> {
    let put = client.put_for(key.as_bytes(), b"lent", Duration::from_millis(ttl_ms));
    calls.call(cluster, Some(client), what.clone(), put).await?;
    let keys = [key];
    let read = || calls.call(cluster, Some(client), what.clone(), client.read_keys(&keys, KeyParts::Values));
    let deadline = read().await?.states.pop()??.deadline;
    // The shard of the first other key coordinates. The rest share a tag, so that they make one large Prepare.
    let txn = (0..others)
        .fold(Transaction::new(), |txn, at| txn.when_absent(format!("{{{key}/{}}}{at}", at.min(1))));
    let expiries = [KeyExpiry::when_deadline(key, deadline), KeyExpiry::keep(key)];
    let overwrite = client.transact(txn.put(key, "kept").with_expiries(expiries));
    let _either_branch = calls.call(cluster, Some(client), what.clone(), overwrite).await?;
    let after = read().await?.states.pop()??;
    if after.deadline != deadline || after.value != b"kept" {
        cluster.violated(
            "P12",
            format!("{key} was to be overwritten and to keep {deadline:?}, but is {after:?}"),
        );
    }
    until_gone(cluster, client, key, ttl_ms).await;
    Some(())
}

/// Reads a key until it is gone. It must not stay for long after the last fault (P12).
async fn until_gone(cluster: &Cluster, client: &Client, key: &str, ttl_ms: u64) {
    let began_us = cluster.now_us();
    loop {
        match client.get(key.as_bytes()).await {
            Ok(None) => return,
            Ok(Some(_))
                if cluster.now_us() > cluster.calm_us.max(began_us) + ttl_ms * 1_000 + LATE_US_MAX =>
            {
                let lived_ms = (cluster.now_us() - began_us) / 1_000;
                let detail = format!("{key} was to live for {ttl_ms} ms, and is there after {lived_ms} ms");
                return cluster.observer.violated(Violation { property: "P12", detail });
            }
            Ok(Some(_)) | Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

fn keys_in(plan: &Plan) -> BTreeSet<String> {
    let of_calls = plan.calls.iter().filter_map(|call| match &call.op {
        CallOp::Step(step) => Some(step),
        CallOp::Scan(..) => None,
    });
    plan.clients.values().flatten().chain(of_calls).flat_map(keys_of).map(str::to_string).collect()
}

fn keys_of(step: &Step) -> Vec<&str> {
    match step {
        Step::Wait(_)
        | Step::Lend(..)
        | Step::Hold(..)
        | Step::Nap(..)
        | Step::Renew(..)
        | Step::Keep(..)
        | Step::Watch(_)
        | Step::Unwatch
        | Step::Snapshot(_)
        | Step::PutBatch(..)
        | Step::DeleteBatch(..)
        | Step::Backup => Vec::new(),
        Step::Burst(..) | Step::ReadBurst(..) => bursts::KEYS.into(),
        Step::Get(key) | Step::GetLeased(key) | Step::Put(key) | Step::Append(key) => vec![key],
        Step::Delete(key) | Step::Create(key) | Step::Incr(key, _) | Step::PutLarge(key, _) => vec![key],
        Step::Transfer(a, b, _) | Step::Swap(a, b) => vec![a, b],
        Step::Together(steps) => steps.iter().flat_map(keys_of).collect(),
        Step::Look(keys) => keys.iter().map(String::as_str).collect(),
    }
}

async fn act(client: &Recorded, recorder: &Recorder, step: &Step, token: &[u8]) -> Result<(), Error> {
    match step {
        Step::Wait(_)
        | Step::Lend(..)
        | Step::Hold(..)
        | Step::Nap(..)
        | Step::Renew(..)
        | Step::Keep(..)
        | Step::Watch(_)
        | Step::Unwatch
        | Step::Snapshot(_)
        | Step::Together(_)
        | Step::Backup => Ok(()),
        Step::Get(key) => client.get(key.as_bytes()).await.map(drop),
        Step::GetLeased(key) => client.get_by(key.as_bytes(), Consistency::Lease).await.map(drop),
        Step::Put(key) => client.put(key.as_bytes(), token).await.map(drop),
        Step::PutLarge(key, bytes) => {
            let mut value = token.to_vec();
            value.resize(*bytes as usize, b'.');
            client.put(key.as_bytes(), &value).await.map(drop)
        }
        Step::Append(key) => client.append(key.as_bytes(), token).await.map(drop),
        Step::Delete(key) => client.delete(key.as_bytes()).await.map(drop),
        Step::Create(key) => client.cas(key.as_bytes(), None, token).await.map(drop),
        Step::Incr(key, by) => client.incr(key.as_bytes(), *by).await.map(drop),
        Step::Transfer(from, to, by) => {
            client.transact(Transaction::new().incr(from, -by).incr(to, *by)).await.map(drop)
        }
        Step::Burst(count, seed) => bursts::run(client, *count, *seed, token).await,
        Step::ReadBurst(count, seed) => {
            let (written, read) = tokio::join!(
                bursts::run(client, *count, *seed, token),
                bursts::read(client, recorder, *seed)
            );
            written.err().into_iter().chain(read.err()).min_by_key(Error::is_throttled).map_or(Ok(()), Err)
        }
        Step::Swap(a, b) => client.transact(Transaction::new().copy(b, a).copy(a, b)).await.map(drop),
        Step::PutBatch(prefix, count) => {
            let puts =
                (0..*count).fold(Transaction::new(), |txn, at| txn.put(format!("{prefix}{at}"), token));
            client.transact(puts).await.map(drop)
        }
        Step::DeleteBatch(prefix, count) => {
            let deletes = (0..*count).fold(Transaction::new(), |txn, at| txn.delete(format!("{prefix}{at}")));
            client.transact(deletes).await.map(drop)
        }
        Step::Look(keys) => {
            let look = keys.iter().fold(Transaction::new(), |txn, key| txn.get(key));
            client.transact(look).await.map(drop)
        }
    }
}
