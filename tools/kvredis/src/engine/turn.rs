//! Keeps one gateway from starving another. No guarantee depends on it.
//!
//! The winner of a conflict begins its next round first, and tends to win again. So a round that keeps losing claims the
//! *turn*: it stores the hashes of its keys in one key of the root. Busy gateways read that key in the background, and delay
//! their writes of these keys until the claim is gone.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Consistency, ErrorKind, KeyExpiry, Transaction};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

/// Minimum time and number of writes between two reads of the key. A tenant pays for these reads.
const CHECK_INTERVAL: Duration = Duration::from_millis(15);
const CHECK_WRITES: u32 = 4;
/// Pause between two reads while writes are delayed, and between two attempts to claim.
const POLL_PAUSE: Duration = Duration::from_millis(3);
/// Maximum time for which a claim delays writes. Its gateway may be dead.
const CLAIM_TIME: Duration = Duration::from_millis(500);
/// Pause after the user's role has refused the key.
const REFUSED_PAUSE: Duration = Duration::from_secs(3600);

pub(super) struct Turn {
    client: Client,
    key: Vec<u8>,
    /// A random number with which this engine's claims begin.
    owner: [u8; 8],
    /// The keys that another engine has claimed.
    claimed: watch::Sender<HashSet<u64>>,
    checks: Mutex<Checks>,
    /// Only one of this engine's rounds asks for the turn at a time.
    claiming: tokio::sync::Mutex<()>,
}

struct Checks {
    /// `None` while a check runs.
    next: Option<Instant>,
    writes: u32,
    /// The version of the last claim that has delayed writes.
    honored: u64,
}

/// Dropping it gives the turn back.
pub(super) type Claim = oneshot::Receiver<()>;

impl Turn {
    pub(super) fn new(client: Client, key: Vec<u8>) -> Turn {
        let checks = Mutex::new(Checks { next: Some(Instant::now()), writes: 0, honored: 0 });
        Turn {
            client,
            key,
            owner: rand::random(),
            claimed: watch::Sender::default(),
            checks,
            claiming: Default::default(),
        }
    }

    /// Counts a write, and returns whether it must wait.
    pub(super) fn delays(self: &Arc<Turn>, keys: &[u64]) -> bool {
        let mut checks = self.checks.lock();
        checks.writes = checks.writes.saturating_add(1);
        if checks.writes >= CHECK_WRITES && checks.next.take_if(|next| *next <= Instant::now()).is_some() {
            checks.writes = 0;
            tokio::spawn(self.clone().check());
        }
        let claimed = self.claimed.borrow();
        keys.iter().any(|key| claimed.contains(key))
    }

    pub(super) async fn wait(&self) {
        let mut claimed = self.claimed.subscribe();
        let _open = claimed.wait_for(HashSet::is_empty).await;
    }

    pub(super) fn claim(self: &Arc<Turn>, keys: &[u64]) -> Claim {
        let (round, claim) = oneshot::channel();
        let hashes = HashSet::<_>::from_iter(keys).into_iter().flat_map(|key| key.to_be_bytes());
        tokio::spawn(self.clone().hold(self.owner.into_iter().chain(hashes).collect(), round));
        claim
    }

    async fn hold(
        self: Arc<Turn>,
        value: Vec<u8>,
        mut round: oneshot::Sender<()>,
    ) -> Result<(), client::Error> {
        let Turn { client, key, .. } = &*self;
        let _claiming = self.claiming.lock().await;
        while !round.is_closed() {
            let take = Transaction::new().when_version(key, 0).put(key, &value);
            if client.transact_with([], [KeyExpiry::new(key, Some(CLAIM_TIME))], take).await?.held {
                let _still_losing = timeout(CLAIM_TIME, round.closed()).await;
                client.transact(Transaction::new().when_value(key, &value).delete(key)).await?;
            }
            sleep(POLL_PAUSE).await;
        }
        Ok(())
    }

    async fn check(self: Arc<Turn>) {
        let is_refused = self.honor_claim().await.is_err_and(|error| error.kind == ErrorKind::NotAllowed);
        self.checks.lock().next =
            Some(Instant::now() + if is_refused { REFUSED_PAUSE } else { CHECK_INTERVAL });
    }

    async fn honor_claim(&self) -> Result<(), client::Error> {
        let read = || self.client.get(&self.key, Consistency::Lease);
        let Some(claim) = read().await? else { return Ok(()) };
        let ([owner, hashes @ ..], _) = claim.value.as_chunks() else { return Ok(()) };
        if *owner == self.owner || self.checks.lock().honored == claim.version {
            return Ok(());
        }
        self.checks.lock().honored = claim.version;
        self.claimed.send_replace(hashes.iter().copied().map(u64::from_be_bytes).collect());
        let until_gone = async {
            while matches!(read().await, Ok(Some(now)) if now.version == claim.version) {
                sleep(POLL_PAUSE).await;
            }
        };
        let _expired = timeout(CLAIM_TIME, until_gone).await;
        self.claimed.send_replace(HashSet::new());
        Ok(())
    }
}
