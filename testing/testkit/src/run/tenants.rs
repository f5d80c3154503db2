//! Two tenants with small limits, whose clients keep writing and deleting during the faults. Their operations are part of
//! the history. Afterwards, an emptied tenant must get exactly its limit (P16).

use std::sync::Arc;
use std::time::Duration;

use client::v1::Tenant;
use client::{Client, Error, Transaction};
use history::prng::Prng;
use paxos::invariants::Violation;
use testcluster::{Recorded, Recorder};
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;

/// Number of different keys of each tenant.
const KEYS: u64 = 12;
/// Timeout of the calls before and after the faults.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The tenants of a run.
pub(super) struct Tenants {
    cluster: Arc<Cluster>,
    seed: u64,
}

fn key(tenant: &str, number: u64) -> Vec<u8> {
    format!("{tenant}/{number}").into()
}

fn tenant(name: &str) -> Tenant {
    Tenant { name: name.into(), prefix: format!("{name}/").into(), ..Tenant::default() }
}

impl Tenants {
    /// Creates the tenants before the first fault.
    pub(super) async fn create(cluster: &Cluster, seed: u64) -> Result<(), Error> {
        let master = cluster.client_within(TIMEOUT).await?.shardmaster();
        let deadline = Instant::now() + TIMEOUT;
        // A node counts as an old release until it has connected.
        while let Err(error) = master.set_tenants(0, &table(seed), false).await {
            if Instant::now() > deadline {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        while !master.tenants(false).await?.waiting.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn run(cluster: Arc<Cluster>, recorder: Recorder, seed: u64) {
        let tenants = Tenants { cluster, seed };
        let write = |name, number| tenants.write(&recorder, name, number);
        tokio::join!(
            write("keys", 1),
            write("keys", 2),
            write("keys", 3),
            write("size", 4),
            tenants.change_table()
        );
        let detail = match tenants.refill(&recorder).await {
            Ok(keys) if keys == keys_max(seed) => return,
            Ok(keys) => format!("an emptied tenant gets {keys} of its {} keys", keys_max(seed)),
            Err(error) => format!("a tenant can't write after the faults: {error}"),
        };
        tenants.cluster.observer.violated(Violation { property: "P16", detail });
    }

    fn is_calm(&self) -> bool {
        self.cluster.now_us() >= self.cluster.calm_us
    }

    async fn write(&self, recorder: &Recorder, name: &str, number: u64) {
        let Ok(client) = self.cluster.client().await else { return };
        let (client, mut rng) = (recorder.wrap(client), Prng::new(self.seed ^ number << 56));
        for step in (0..).take_while(|_| !self.is_calm()) {
            let [a, b] = [(); 2].map(|()| key(name, rng.below(KEYS)));
            let value = format!("t{number}.{step};").into_bytes();
            let result = match rng.below(8) {
                0..=2 => client.put(&a, &value).await.map(drop),
                3 | 4 => client.delete(&a).await.map(drop),
                5 => client.transact(Transaction::new().get(a).put(b, value)).await.map(drop),
                6 => client.transact(Transaction::new().delete(a).get(&b).put(b, value)).await.map(drop),
                _ => client.get(&a).await.map(drop),
            };
            if result.is_err_and(|error| error.is_quota_exceeded()) {
                self.cluster.observer.count(|figures| figures.quota_refusals += 1);
            }
            sleep(Duration::from_millis(rng.below(200))).await;
        }
        // No abandoned write may take effect during the refill.
        for number in 0..KEYS {
            delete_for_good(&client, &key(name, number)).await;
        }
    }

    /// Adds and removes a third tenant, which changes the indexes of the others.
    async fn change_table(&self) {
        let Ok(master) = self.cluster.client().await.as_ref().map(Client::shardmaster) else { return };
        while !self.is_calm() {
            sleep(Duration::from_millis(1500)).await;
            let Ok(present) = master.tenants(false).await else { continue };
            let mut tenants = table(self.seed);
            tenants.extend((present.version % 2 == 1).then(|| tenant("extra")));
            let _may_fail = master.set_tenants(present.version, &tenants, false).await;
        }
    }

    /// Returns the number of keys that the emptied tenant accepts.
    async fn refill(&self, recorder: &Recorder) -> Result<u64, Error> {
        let client = recorder.wrap(self.cluster.client_within(TIMEOUT).await?);
        let deadline = Instant::now() + TIMEOUT;
        for number in 0..KEYS {
            while let Err(error) = client.put(&key("keys", number), b"refill").await {
                if !error.is_quota_exceeded() {
                    return Err(error);
                } else if number >= keys_max(self.seed) || Instant::now() > deadline {
                    return Ok(number);
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(KEYS)
    }
}

async fn delete_for_good(client: &Recorded, key: &[u8]) {
    let deadline = Instant::now() + TIMEOUT;
    while client.delete(key).await.is_err() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

fn keys_max(seed: u64) -> u64 {
    1 + seed % 7
}

fn table(seed: u64) -> Vec<Tenant> {
    vec![
        Tenant { max_keys: Some(keys_max(seed)), ..tenant("keys") },
        Tenant { max_bytes: Some(20), write_rate: Some(8), read_rate: Some(2), ..tenant("size") },
    ]
}
