//! Clients that stand for an election with `lead`, and keep a `cache` of the keys that its winner writes.
//!
//! The work of two winners never overlaps, and no winner writes after its successor (P13). When the faults are over, the
//! election has a winner again, and every cache equals the store (P11).

use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Claim, Client, Error};
use futures_util::future::join_all;
use history::prng::Prng;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::cluster::Cluster;
use super::holders::Holders;
use crate::plan::Step;

/// The election, and the beginning of the cached keys. No tenant or other client has them.
const ELECTION: &str = "u/election";
const PREFIX: &str = "u/c/";
/// The token of the last winner that has written.
const LAST_TOKEN: &str = "u/c/token";
/// A key that expires. The checker of P12 expects a key to exist once its write has a reply, so no transaction sets it.
const EXPIRING: &str = "u/c/brief";
const CLIENTS: u32 = 2;
/// Time for the last checks, besides the plan's grace. An election may first have to expire.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the clients.
pub(super) async fn work(cluster: Arc<Cluster>) {
    let holders = Holders::default();
    let calm = Instant::now()
        + Duration::from_micros((cluster.plan.calm_ms * 1_000).saturating_sub(cluster.now_us()));
    let caches = join_all((0..CLIENTS).map(|number| take_part(&cluster, &holders, number, calm))).await;
    let mut missing = String::new();
    let finished = timeout(TIMEOUT + cluster.grace, async {
        while let Err(what) = finish(&cluster, &caches).await {
            missing = what;
            sleep(POLL_INTERVAL).await;
        }
    });
    if finished.await.is_err() {
        cluster.violated("P11", format!("without faults, an election or a cache doesn't recover: {missing}"));
    }
}

/// Leads again and again until the faults end. Returns the client's cache, unless the faults have prevented that.
async fn take_part(cluster: &Cluster, holders: &Holders, number: u32, calm: Instant) -> Option<Cache> {
    let mut rng = Prng::new(cluster.plan.seed ^ (29 + u64::from(number)) << 56);
    let client = cluster.client().await.ok()?;
    let cache = timeout_at(calm, client.cache(PREFIX)).await.ok()?.ok();
    while Instant::now() < calm {
        // At the end of its patience, the client drops the future, which must release the lock.
        let patience = calm.min(Instant::now() + Duration::from_millis(rng.between(500, 20_000)));
        let seed = rng.below(u64::MAX);
        let work = async |claim: &Claim| write(cluster, holders, number, claim, Prng::new(seed)).await;
        let _may_meet_a_fault = timeout_at(patience, client.lead(ELECTION, number.to_string(), work)).await;
        let _may_meet_a_fault =
            timeout_at(calm, client.put_for(EXPIRING, "", Duration::from_millis(300))).await;
        sleep(POLL_INTERVAL).await;
    }
    cache
}

/// The work of a winner.
async fn write(
    cluster: &Cluster,
    holders: &Holders,
    number: u32,
    claim: &Claim,
    mut rng: Prng,
) -> Result<(), Error> {
    let token = claim.token();
    let _term = Term { holders, token };
    // Only the plans with locks keep the clocks within the errors that locks tolerate.
    let has_good_clocks = cluster.plan.has_step(|step| matches!(step, Step::Hold(..)));
    if let Err(violation) = holders.enter(ELECTION, number, token)
        && has_good_clocks
    {
        cluster.observer.violated(violation);
    }
    for _ in 0..rng.between(1, 12) {
        let key = format!("{PREFIX}{}", rng.below(4));
        let deletes = rng.chance(300);
        let last = claim.run(async |tx| {
            let last: Option<u64> = tx.get_json(LAST_TOKEN).await?;
            tx.put_json(LAST_TOKEN, &token);
            if deletes {
                tx.delete(&key);
            } else {
                tx.put_json(&key, &token);
            }
            Ok::<_, Error>(last)
        });
        if let Some(last) = last.await?.filter(|last| *last > token) {
            cluster
                .violated("P13", format!("the winner with token {token} writes after the one with {last}"));
        }
        sleep(Duration::from_millis(rng.between(1, 1_500))).await;
    }
    Ok(())
}

/// Records the end of a winner's work, also if its future is dropped.
struct Term<'a> {
    holders: &'a Holders,
    token: u64,
}

impl Drop for Term<'_> {
    fn drop(&mut self) {
        self.holders.leave(ELECTION, self.token);
    }
}

/// Describes the first thing that hasn't recovered yet.
async fn finish(cluster: &Cluster, caches: &[Option<Cache>]) -> Result<(), String> {
    let text = |error: Error| error.to_string();
    let client: Client = cluster.client().await.map_err(text)?;
    // A full store makes candidates wait.
    if cluster.plan.resources.state_limit().is_none() {
        client.lead(ELECTION, "last", async |_| Ok(())).await.map_err(text)?;
    }
    if client.leader(ELECTION).await.map_err(text)?.is_some() {
        return Err("the election still has a winner".to_string());
    }
    let stored = client.scan(PREFIX).all().await.map_err(text)?;
    for cache in caches.iter().flatten() {
        let cached = cache.entries().map_err(text)?;
        if cached != stored {
            return Err(format!("a cache has {cached:?}, and the store {stored:?}"));
        }
    }
    Ok(())
}
