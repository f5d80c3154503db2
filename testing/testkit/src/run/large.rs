//! Two clients that write, delete and read more than 4,096 keys in one transaction while the faults last. They must see all of
//! another one's changes or none (P17).

use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, Transaction, TxnResult};
use history::prng::Prng;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use crate::plan::Plan;

/// The beginning of the keys. No tenant or other client has it.
pub(super) const PREFIX: &str = "u/w";
/// Number of keys in each transaction.
const KEYS: usize = 4200;
/// Number of those that get values if the store has a limit. The others stay absent.
const KEYS_UNDER_LIMIT: usize = 64;
/// Number of transactions of each client.
const TRANSACTIONS: u64 = 3;
/// Time for the last delete, besides the plan's grace.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("{PREFIX}{number}"))
}

fn delete_all() -> Transaction {
    keys().fold(Transaction::new(), Transaction::delete)
}

/// Runs the clients, and then deletes their keys.
pub(super) async fn work(cluster: Arc<Cluster>, plan: Plan) {
    tokio::join!(run_client(&cluster, &plan, 1), run_client(&cluster, &plan, 2));
    let Ok(client) = cluster.client_within(TIMEOUT + cluster.grace).await else { return };
    let deadline = Instant::now() + Duration::from_millis(plan.calm_ms) + TIMEOUT + cluster.grace;
    while let Err(error) = transact(&cluster, &client, &plan, delete_all()).await {
        if Instant::now() > deadline {
            return cluster.violated("P10", format!("a large transaction fails without a fault: {error}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn run_client(cluster: &Cluster, plan: &Plan, number: u64) {
    let Ok(client) = cluster.client().await else { return };
    let mut rng = Prng::new(plan.seed ^ 17 << 56 ^ number);
    for turn in 0..TRANSACTIONS {
        sleep(Duration::from_millis(rng.between(1, plan.calm_ms / TRANSACTIONS + 1))).await;
        if cluster.now_us() >= plan.calm_ms * 1_000 {
            return;
        }
        let value = format!("{number}{turn}");
        let put = |txn: Transaction, (at, key)| {
            if at < written_keys(plan) { txn.put(key, &value) } else { txn.delete(key) }
        };
        let txn = match rng.below(5) {
            0 => delete_all(),
            1 => keys().fold(Transaction::new(), Transaction::get),
            // It fails if the keys exist.
            2 => keys().enumerate().fold(keys().fold(Transaction::new(), Transaction::when_absent), put),
            _ => keys().enumerate().fold(Transaction::new(), put),
        };
        let _may_meet_a_fault = transact(cluster, &client, plan, txn).await;
    }
}

fn written_keys(plan: &Plan) -> usize {
    if plan.resources.state_limit().is_some() { KEYS_UNDER_LIMIT } else { KEYS }
}

/// Runs a transaction, and checks that it has found the same in all written keys.
async fn transact(cluster: &Cluster, client: &Client, plan: &Plan, txn: Transaction) -> Result<(), Error> {
    let reply = client.transact(txn.large()).await?;
    cluster.observer.count(|figures| figures.large_transactions += 1);
    let without_version = |result| match result {
        TxnResult::Value(found) => TxnResult::Value(found.map(|(value, _)| (value, 0))),
        other => other,
    };
    let mut results = Vec::from_iter(reply.results.into_iter().take(written_keys(plan)).map(without_version));
    results.dedup();
    if let [first, second, ..] = &results[..] {
        cluster.violated("P17", format!("a large transaction has found both {first:?} and {second:?}"));
    }
    Ok(())
}
