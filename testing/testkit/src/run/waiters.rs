//! Checks that the waiters for a lock get it in their order of arrival, once the faults are over (P23).

use std::sync::Arc;
use std::time::Duration;

use client::{ClaimOptions, Client, Error};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::cluster::Cluster;

/// No tenant has this key, so no rate makes a waiter miss its turn.
const LOCK: &[u8] = b"queued-lock";
const WAITERS: u32 = 4;
/// Time between two arrivals. A waiter has joined the queue by then.
const ARRIVALS_APART: Duration = Duration::from_millis(300);
/// Maximum time for which a client waits.
const WAIT: Duration = Duration::from_secs(120);
const OPTIONS: ClaimOptions = ClaimOptions { ttl: Duration::from_secs(12), wait: WAIT };

/// Lets clients wait for a lock, and its holder ask again as the last one. Elections and moves may still happen, and
/// excuse a wrong order if they happen in `primary`, the cluster that serves the clients.
pub(super) async fn check_order(cluster: &Cluster, primary: &Cluster) {
    let before = count_changes(primary);
    match take_turns(cluster).await {
        Err(error) => cluster.violated("P23", format!("a waiter doesn't get its lock: {error}")),
        Ok(_) if count_changes(primary) != before => {}
        Ok(order) if order.is_sorted() => {
            cluster.observer.count(|figures| figures.ordered_waiters += order.len() as u64)
        }
        Ok(order) => cluster.violated("P23", format!("the waiters get their lock in the order {order:?}")),
    }
}

/// Returns the numbers of the waiters, in the order in which they got the lock.
async fn take_turns(cluster: &Cluster) -> Result<Vec<u32>, Error> {
    let order = Arc::new(Mutex::new(Vec::new()));
    let holder = cluster.client_within(WAIT).await?;
    let claim = holder.lock(LOCK, OPTIONS).await?;
    let mut waiters = JoinSet::new();
    for number in 0..WAITERS {
        waiters.spawn(take_turn(cluster.client_within(WAIT).await?, number, order.clone()));
        sleep(ARRIVALS_APART).await;
    }
    claim.release().await?;
    take_turn(holder, WAITERS, order.clone()).await?;
    waiters.join_all().await.into_iter().collect::<Result<(), Error>>()?;
    Ok(order.lock().clone())
}

async fn take_turn(client: Client, number: u32, order: Arc<Mutex<Vec<u32>>>) -> Result<(), Error> {
    let claim = client.lock(LOCK, OPTIONS).await?;
    order.lock().push(number);
    claim.release().await.map(drop)
}

fn count_changes(cluster: &Cluster) -> u64 {
    let mut changes = 0;
    cluster.observer.count(|figures| changes = figures.elections + figures.moves);
    changes
}
