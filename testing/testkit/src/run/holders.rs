//! Clients that take locks. Only one has a lock at a time, unless one is paused, and tokens grow (P13).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{ClaimOptions, Client, Consistency, Error, ErrorKind, Transaction};
use parking_lot::Mutex;
use paxos::invariants::Violation;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;

/// The shortest time to live that the client library allows.
const TTL: Duration = Duration::from_secs(9);
/// Maximum time for which a client waits for a lock. By then, the faults are over, and all other clients have
/// had it.
const WAIT: Duration = Duration::from_secs(120);
/// Number of times that a paused client tries to write when it continues.
const TRIES: u32 = 5;
/// The lock that is deleted while it is held.
const REMOVED_LOCK: &[u8] = b"lock-removed";
/// Number of readers that compete with its holder.
const READERS: usize = 32;
/// Maximum time until its holder notices that.
const NOTICED_WITHIN: Duration = Duration::from_secs(2);

/// The last holder of each lock, as the holders see it.
#[derive(Clone, Default)]
pub(super) struct Holders(Arc<Mutex<BTreeMap<String, Holder>>>);

#[derive(Clone, Copy)]
struct Holder {
    token: u64,
    client: u32,
    /// Whether it relies on the lock.
    is_active: bool,
}

impl Holders {
    /// Records that a client has got a lock.
    pub(super) fn enter(&self, lock: &str, client: u32, token: u64) -> Result<(), Violation> {
        let next = Holder { token, client, is_active: true };
        let Some(last) = self.0.lock().insert(lock.to_string(), next) else { return Ok(()) };
        if !last.is_active && last.token < token {
            return Ok(());
        }
        let Holder { token: before, client: other, is_active } = last;
        let still = if is_active { "still relies on" } else { "had" };
        let detail = format!(
            "client {client} gets {lock} with token {token}; client {other} {still} it with {before}"
        );
        Err(Violation { property: "P13", detail })
    }

    /// Records that a client no longer relies on its lock.
    pub(super) fn leave(&self, lock: &str, token: u64) {
        if let Some(holder) = self.0.lock().get_mut(lock).filter(|holder| holder.token == token) {
            holder.is_active = false;
        }
    }

    fn newest(&self, lock: &str) -> u64 {
        self.0.lock().get(lock).map_or(0, |holder| holder.token)
    }

    /// Takes a lock, and holds it for a while or until it is lost. A client that `is_paused` no longer renews it, and
    /// writes with its token when it goes on. That must fail if another client has got the lock.
    pub(super) async fn hold(
        &self,
        cluster: &Cluster,
        (client, number): (&Client, u32),
        lock: &str,
        time: Duration,
        is_paused: bool,
    ) {
        let options = ClaimOptions { ttl: TTL, wait: WAIT };
        let claim = match client.lock(lock.as_bytes(), options).await {
            Ok(claim) => claim,
            Err(error) => {
                let detail = format!("client {number} doesn't get {lock}: {error}");
                return cluster.observer.violated(Violation { property: "P13", detail });
            }
        };
        let token = claim.token();
        cluster.observer.count(|figures| figures.locks += 1);
        cluster.observer.trace_line(|| format!("client {number} has {lock}, token {token}"));
        if let Err(violation) = self.enter(lock, number, token) {
            cluster.observer.violated(violation);
        }
        if !is_paused {
            let is_lost = timeout(time, claim.lost()).await.is_ok();
            self.leave(lock, token);
            cluster.observer.trace_line(|| {
                format!(
                    "client {number} {} {lock}, token {token}",
                    if is_lost { "has lost" } else { "releases" }
                )
            });
            // If this fails, the lock ends by itself.
            let _ended = claim.release().await;
            return;
        }
        // The comparison fails from the second holder on, so both branches are tried.
        let report = format!("{lock}-report");
        let value = token.to_string();
        let write =
            Transaction::new().when_absent(&report).put(&report, &value).otherwise().put(&report, &value);
        let write = claim.guard(write);
        self.leave(lock, token);
        claim.abandon();
        sleep(time).await;
        let newest = self.newest(lock);
        let mut has_written = false;
        for _ in 0..TRIES {
            match client.transact(write.clone()).await {
                Ok(_) => has_written = true,
                Err(error) if error.kind == ErrorKind::LockLost => {
                    cluster.observer.count(|figures| figures.fenced += 1);
                }
                Err(_) => continue,
            }
            break;
        }
        if newest == token {
            return;
        }
        // An error must not hide a write.
        let stored = client.get(report.as_bytes()).await;
        if has_written || stored.is_ok_and(|stored| stored.is_some_and(|it| it.value == value.as_bytes())) {
            let detail = format!("client {number} writes with token {token} of {lock}, after {newest}");
            cluster.observer.violated(Violation { property: "P13", detail });
        }
    }
}

/// Deletes a lock while readers use up the rate of its tenant. The holder must notice it soon.
pub(super) async fn check_removal(cluster: &Cluster) {
    let check = async {
        let holder = cluster.client_within(WAIT).await?;
        let other = cluster.client_within(WAIT).await?;
        let claim = holder.lock(REMOVED_LOCK, ClaimOptions { ttl: WAIT, wait: WAIT }).await?;
        let mut readers = JoinSet::new();
        for reader in std::iter::repeat_n(other.clone(), READERS) {
            readers.spawn(async move {
                while reader.with_consistency(Consistency::Lease).get(REMOVED_LOCK).await.is_ok() {}
            });
        }
        sleep(NOTICED_WITHIN).await;
        other.delete(REMOVED_LOCK).await?;
        Ok::<_, Error>(timeout(NOTICED_WITHIN, claim.lost()).await.is_ok())
    };
    match check.await {
        Ok(true) => {}
        Ok(false) => {
            cluster.violated("P13", "a throttled holder misses that its lock was deleted".to_owned())
        }
        Err(error) => cluster.violated("P13", format!("a throttled tenant can't use a lock: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_holder_and_a_token_that_does_not_grow_are_noticed() {
        let holders = Holders::default();
        assert!(holders.enter("a", 1, 5).is_ok());
        assert!(holders.enter("b", 2, 1).is_ok());
        assert_eq!(holders.enter("a", 2, 6).unwrap_err().property, "P13");
        holders.leave("a", 5);
        assert!(holders.enter("a", 1, 7).is_err(), "somebody else has it");
        holders.leave("a", 7);
        assert!(holders.enter("a", 1, 7).is_err(), "the same token again");
        holders.leave("a", 7);
        assert!(holders.enter("a", 1, 8).is_ok());
    }
}
