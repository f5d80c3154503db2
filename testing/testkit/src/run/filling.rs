//! Clients that push against `limits.state` while the faults last (P19). Afterwards, a full store must accept every write that
//! adds nothing, and a consumer must be able to drain it (P20).

use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, Transaction};
use history::prng::Prng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use crate::plan::{Plan, StateLimit};

/// Number of different keys. With their largest values they need three times the limit.
const KEYS: u64 = 96;
/// The key whose value is copied, and the consumer's record of its progress. No tenant or other client has their prefix.
const TEMPLATE: &str = "u/template";
const PROGRESS: &str = "u/progress";
/// Timeout of the calls after the faults.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn key(number: u64) -> String {
    format!("u/{number}")
}

/// Writes until `end_ms`, and then deletes its keys. Only the checker of P19 judges the result.
pub(super) async fn work(cluster: Arc<Cluster>, limit: StateLimit, seed: u64, end_ms: u64) {
    let Ok(client) = cluster.client().await else { return };
    let mut rng = Prng::new(seed ^ 19 << 56);
    while cluster.now_us() < end_ms * 1_000 {
        let results = write_once(&client, limit, &mut rng).join_all().await;
        let refusals =
            results.iter().filter(|result| result.as_ref().is_err_and(Error::is_state_full)).count();
        cluster.observer.count(|figures| figures.state_refusals += refusals as u64);
        sleep(Duration::from_millis(rng.between(1, 600))).await;
    }
    // Moves, new members and the other clients need the room.
    let deadline = Instant::now() + TIMEOUT + cluster.grace;
    let deletes = (0..KEYS).map(key).fold(Transaction::new().delete(TEMPLATE), Transaction::delete);
    while client.transact(deletes.clone()).await.is_err() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// Starts a random write, or a burst of them.
fn write_once(client: &Client, limit: StateLimit, rng: &mut Prng) -> JoinSet<Result<(), Error>> {
    let value = vec![b'.'; limit.write_bytes() as usize];
    let [a, b] = [(); 2].map(|()| key(rng.below(KEYS)));
    let mut writes = JoinSet::new();
    let mut transact = |txn: Transaction| {
        let client = client.clone();
        writes.spawn(async move { client.transact(txn).await.map(drop) });
    };
    match rng.below(6) {
        // The value of the template may arrive after the copies were admitted. Their first key selects the coordinator.
        0 | 1 => {
            transact(Transaction::new().put(TEMPLATE, value));
            for number in 0..KEYS * 3 / 4 {
                transact(Transaction::new().when_absent(format!("{a}/home")).copy(key(number), TEMPLATE));
            }
        }
        // Each of them would be paid for by the same delete.
        2 => {
            for number in 0..4 {
                transact(Transaction::new().delete(&a).put(key(number), value.clone()));
            }
        }
        3 => transact(Transaction::new().get(&a).delete(&a).incr(PROGRESS, 1)),
        4 => transact(Transaction::new().copy(&b, &a).delete(&a)),
        _ => {
            let client = client.clone();
            writes.spawn(async move { client.put(a.as_bytes(), &value).await.map(drop) });
        }
    }
    writes
}

/// Fills the store to its last byte, and drains it again.
pub(super) async fn check_drain(cluster: &Cluster, plan: &Plan) {
    let Some(limit) = plan.resources.state_limit() else { return };
    if let Err(detail) = fill_and_drain(cluster, limit, plan).await {
        cluster.violated("P20", detail);
    }
}

async fn fill_and_drain(cluster: &Cluster, limit: StateLimit, plan: &Plan) -> Result<(), String> {
    let refused = |what: &'static str| move |error: Error| format!("a full store refuses {what}: {error}");
    let client = cluster.client_within(TIMEOUT + cluster.grace).await.map_err(refused("a connection"))?;
    let large = vec![b'.'; limit.write_bytes() as usize];
    let first = key(0);
    client.delete(PROGRESS.as_bytes()).await.map_err(refused("a delete"))?;
    until_there_is_room(cluster, &client, &first, &large).await?;
    if !plan.shares_nodes() {
        // Its nodes may have no room left even for a small key.
        until_there_is_room(cluster, &client, PROGRESS, b"1000").await?;
    }
    let mut keys = 1;
    for value in [&large[..], &large[..large.len() / 8], &large[..large.len() / 64], &large[..40], &[]] {
        loop {
            match client.put(key(keys).as_bytes(), value).await {
                Ok(_) => keys += 1,
                Err(error) if error.is_state_full() => break,
                Err(error) => return Err(refused("a put for another reason")(error)),
            }
        }
    }
    cluster.observer.count(|figures| figures.state_refusals += 1);
    client.put(first.as_bytes(), &large).await.map_err(refused("an overwrite"))?;
    let mut name = first.as_str();
    // Otherwise the new name may be on other nodes, which would grow.
    if plan.shares_nodes() {
        name = "u/r";
        let rename = Transaction::new().copy(name, &first).delete(&first);
        let _accepted = client.transact(rename).await.map_err(refused("a new name for a value"))?;
    }
    client.put(name.as_bytes(), b"gone").await.map_err(refused("a shorter value"))?;
    let pop = |number| Transaction::new().get(key(number)).delete(key(number)).incr(PROGRESS, 1);
    let mut numbers = (1..keys).rev();
    if let Some(number) = numbers.next() {
        // Only this pop may add bytes. The followers may still report the moment when the value had both names.
        let result = while_full(cluster, || client.transact(pop(number))).await;
        result.map_err(refused("a consumer's first record of its progress"))?;
    }
    for number in numbers {
        let _accepted =
            client.transact(pop(number)).await.map_err(refused("a consumer that records its progress"))?;
    }
    until_there_is_room(cluster, &client, &first, &large).await?;
    let rest = Transaction::new().delete(first).delete("u/r").delete(PROGRESS);
    client.transact(rest).await.map(drop).map_err(refused("a delete"))
}

async fn until_there_is_room(
    cluster: &Cluster,
    client: &Client,
    key: &str,
    value: &[u8],
) -> Result<(), String> {
    let result = while_full(cluster, || client.put(key.as_bytes(), value)).await;
    result.map_err(|error| format!("a drained store refuses a put: {error}"))
}

/// Repeats a write until the leader has learnt that its followers have room again.
async fn while_full<T, F>(cluster: &Cluster, write: impl Fn() -> F) -> Result<(), Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let deadline = Instant::now() + cluster.bound();
    loop {
        match write().await.map(drop) {
            Err(error) if error.is_state_full() && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
