//! Keeps one gateway from starving another. No guarantee depends on it.
//!
//! The winner of a conflict begins its next round first, and tends to win again. So a round that keeps losing claims the
//! *turn*: it stores the hashes of its keys in one key of the root. Busy gateways read that key in the background, and delay
//! their writes of these keys until the claim is gone.
//!
//! A large round takes seconds. So its gateway renews the claim for as long as the round lives, and the claim expires only
//! if that gateway dies.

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
/// Time after which a single write causes a read. Even rare writes defeat a long round.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// Pause between two reads while writes are delayed, and between two attempts to claim. It grows during a long wait.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(3);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(50);
/// Time to live of a claim. A long round gets more, because it keeps the gateway's thread from renewing in time.
const CLAIM_TIME_MIN: Duration = Duration::from_millis(500);
const CLAIM_TIME_MAX: Duration = Duration::from_secs(3);
/// Time between two renewals of a claim.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(150);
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
    /// The version of the last claim that was neither renewed nor removed in time.
    overdue: u64,
}

/// Dropping it gives the turn back.
pub(super) type Claim = oneshot::Receiver<()>;

impl Turn {
    pub(super) fn new(client: Client, key: Vec<u8>) -> Turn {
        let checks = Mutex::new(Checks { next: Some(Instant::now()), writes: 0, overdue: 0 });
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
        let wait = if checks.writes >= CHECK_WRITES { Duration::ZERO } else { CHECK_INTERVAL_MAX };
        if checks.next.take_if(|next| *next + wait <= Instant::now()).is_some() {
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

    /// `round_time` is the duration of the attempt that has lost.
    pub(super) fn claim(self: &Arc<Turn>, keys: &[u64], round_time: Duration) -> Claim {
        let (round, claim) = oneshot::channel();
        let hashes = HashSet::<_>::from_iter(keys).into_iter().flat_map(|key| key.to_be_bytes());
        let value = self.owner.into_iter().chain(hashes).collect();
        tokio::spawn(self.clone().hold(value, round_time.clamp(CLAIM_TIME_MIN, CLAIM_TIME_MAX), round));
        claim
    }

    async fn hold(
        self: Arc<Turn>,
        value: Vec<u8>,
        ttl: Duration,
        mut round: oneshot::Sender<()>,
    ) -> Result<(), client::Error> {
        let Turn { client, key, .. } = &*self;
        let _claiming = self.claiming.lock().await;
        let when_free = Transaction::new().when_version(key, 0);
        let when_own = Transaction::new().when_value(key, &value);
        let began = Instant::now();
        let mut has_turn = false;
        while !round.is_closed() {
            let put = if has_turn { when_own.clone() } else { when_free.clone() }.put(key, &value);
            has_turn = client.transact(put.with_expiries([KeyExpiry::new(key, Some(ttl))])).await?.held;
            let pause = if has_turn { RENEWAL_INTERVAL } else { poll_pause(began) };
            let _still_running = timeout(pause, round.closed()).await;
        }
        if has_turn {
            let _unconditional = client.transact(when_own.delete(key)).await?;
            // The other gateways can see that the claim is gone before this engine's next one.
            sleep(POLL_PAUSE_MIN).await;
        }
        Ok(())
    }

    async fn check(self: Arc<Turn>) {
        let is_refused = self.honor_claim().await.is_err_and(|error| error.kind == ErrorKind::NotAllowed);
        self.checks.lock().next =
            Some(Instant::now() + if is_refused { REFUSED_PAUSE } else { CHECK_INTERVAL });
    }

    async fn honor_claim(&self) -> Result<(), client::Error> {
        let Some(claim) = self.client.with_consistency(Consistency::Lease).get(&self.key).await? else {
            return Ok(());
        };
        let ([owner, hashes @ ..], _) = claim.value.as_chunks() else { return Ok(()) };
        if *owner == self.owner || self.checks.lock().overdue == claim.version {
            return Ok(());
        }
        self.claimed.send_replace(hashes.iter().copied().map(u64::from_be_bytes).collect());
        let began = Instant::now();
        let mut version = claim.version;
        // A time to live pauses during an election, so this gateway has its own limit.
        loop {
            match timeout(CLAIM_TIME_MAX, self.await_renewal(&claim.value, version, began)).await {
                Ok(Some(renewed)) => version = renewed,
                Ok(None) => break,
                Err(_) => {
                    self.checks.lock().overdue = version;
                    break;
                }
            }
        }
        self.claimed.send_replace(HashSet::new());
        Ok(())
    }

    /// Returns the next version of a claim, or `None` if it has ended or can't be read.
    async fn await_renewal(&self, value: &[u8], version: u64, began: Instant) -> Option<u64> {
        loop {
            let read = self.client.with_consistency(Consistency::Lease).get(&self.key).await;
            let claim = read.ok().flatten().filter(|claim| claim.value == value)?;
            if claim.version != version {
                return Some(claim.version);
            }
            sleep(poll_pause(began)).await;
        }
    }
}

/// Polling makes a wait that has begun at this time at most a sixteenth longer.
fn poll_pause(began: Instant) -> Duration {
    (began.elapsed() / 16).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX)
}
