//! Clients that keep writing and deleting in two tenants with small limits. Afterwards, an emptied tenant must get
//! exactly its limit (P16).

use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, Transaction};
use history::prng::Prng;
use testcluster::{Recorded, Recorder};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use wire::v1::Tenant;

use super::cluster::Cluster;

/// Number of different keys of each tenant.
const KEYS: u64 = 12;
/// Timeout of the calls after the faults.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn key(tenant: &str, number: u64) -> Vec<u8> {
    format!("{tenant}/{number}").into()
}

/// Writes and changes the table until `end_ms`. The operations are part of the history.
pub(super) async fn work(cluster: Arc<Cluster>, recorder: Recorder, seed: u64, end_ms: u64) {
    let is_over = || cluster.now_us() >= end_ms * 1_000;
    let write = async |name, number: u64| {
        let Ok(client) = cluster.client().await else { return };
        let client = recorder.wrap(client);
        let mut rng = Prng::new(seed ^ number << 56);
        for step in (0..).take_while(|_| !is_over()) {
            let _may_fail =
                write_once(&cluster, &client, (name, &format!("t{number}.{step};")), &mut rng).await;
        }
        // No abandoned write may take effect during the refill.
        for number in 0..KEYS {
            let deadline = Instant::now() + TIMEOUT;
            while client.delete(&key(name, number)).await.is_err() && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    let change_table = change_table(&cluster, is_over);
    tokio::join!(write("keys", 1), write("keys", 2), write("keys", 3), write("size", 4), change_table);
}

/// Writes until it is dropped, with a new client after each failover. Only the checker of P16 judges the result.
pub(super) async fn write_across_failovers(cluster: &Cluster, seed: u64) {
    let mut rng = Prng::new(seed);
    loop {
        if let Ok(client) = cluster.client_within(10 * POLL_INTERVAL).await {
            let client = Recorder::default().wrap(client);
            while !write_once(cluster, &client, ("keys", "x"), &mut rng)
                .await
                .is_err_and(|error| error.is_another_cluster())
            {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs a random operation in a tenant, and waits for a moment.
async fn write_once(
    cluster: &Cluster,
    client: &Recorded,
    (name, value): (&str, &str),
    rng: &mut Prng,
) -> Result<(), Error> {
    let [a, b] = [(); 2].map(|()| key(name, rng.below(KEYS)));
    let result = match rng.below(8) {
        0..=2 => client.put(&a, value.as_bytes()).await.map(drop),
        3 | 4 => client.delete(&a).await.map(drop),
        5 => client.transact(Transaction::new().get(a).put(b, value)).await.map(drop),
        6 => client.transact(Transaction::new().delete(a).get(&b).put(b, value)).await.map(drop),
        _ => client.get(&a).await.map(drop),
    };
    if result.as_ref().is_err_and(Error::is_quota_exceeded) {
        cluster.observer.count(|figures| figures.quota_refusals += 1);
    }
    sleep(Duration::from_millis(rng.between(1, 200))).await;
    result
}

/// Adds and removes a further tenant, which changes the indexes of the others.
async fn change_table(cluster: &Cluster, is_over: impl Fn() -> bool) {
    let Ok(master) = cluster.client().await.as_ref().map(Client::shardmaster) else { return };
    while !is_over() {
        sleep(Duration::from_millis(1500)).await;
        let Ok(present) = master.tenants(false).await else { continue };
        let mut tenants = cluster.tenants.clone();
        let extra = Tenant { name: "extra".into(), prefix: "c/".into(), ..Tenant::default() };
        tenants.extend((present.version % 2 == 1).then_some(extra));
        let _may_fail = master.set_tenants(present.version, &tenants, false).await;
    }
}

/// Checks that the tenant `keys` accepts exactly its limit, with the keys that it has and after they were deleted.
pub(super) async fn check_refill(cluster: &Cluster, keys_max: u64) {
    let refill = async {
        let client = cluster.client_within(TIMEOUT).await?;
        let first = fill(cluster, &client, keys_max).await?;
        empty(&client).await?;
        Ok::<_, Error>([first, fill(cluster, &client, keys_max).await?])
    };
    match refill.await {
        Ok(keys) if keys == [keys_max; 2] => {}
        Ok(keys) => {
            cluster.violated("P16", format!("a tenant with a limit of {keys_max} keys gets {keys:?}"))
        }
        Err(error) => cluster.violated("P16", format!("a tenant can't write after the faults: {error}")),
    }
}

/// Deletes the keys of the tenant `keys`.
pub(super) async fn empty(client: &Client) -> Result<(), Error> {
    for number in 0..KEYS {
        client.delete(&key("keys", number)).await?;
    }
    Ok(())
}

/// Tries to add each of the last keys again and again, until it is dropped.
pub(super) async fn keep_pushing(client: &Client, keys_max: u64) {
    let mut writers = JoinSet::new();
    for (client, key) in (keys_max..KEYS).map(|number| (client.clone(), key("keys", number))) {
        writers.spawn(async move {
            loop {
                let _refused = client.put(&key, b"").await;
                sleep(POLL_INTERVAL / 10).await;
            }
        });
    }
    writers.join_next().await;
}

/// Adds keys until the tenant is full, and returns their number.
pub(super) async fn fill(cluster: &Cluster, client: &Client, keys_max: u64) -> Result<u64, Error> {
    let mut keys = cluster.scan("keys/").await?;
    let deadline = Instant::now() + TIMEOUT;
    for key in (0..KEYS).map(|number| key("keys", number)) {
        while let Err(error) = client.put(&key, b"refill").await {
            if !error.is_quota_exceeded() {
                return Err(error);
            } else if keys.len() as u64 >= keys_max {
                return Ok(keys.len() as u64);
            } else if Instant::now() > deadline {
                // An abandoned write may have added a key since the first scan.
                return Ok(cluster.scan("keys/").await?.len() as u64);
            }
            sleep(POLL_INTERVAL).await;
        }
        keys.insert(key, Vec::new());
    }
    Ok(KEYS)
}
