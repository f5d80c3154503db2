//! Locks and elections. Both are claims on a key: it is set only if it is absent, it expires unless its holder
//! renews it, and its version identifies the holder (P13).
//!
//! A holder counts on its boot clock, from the time at which it first sent the last renewal that was answered. The
//! cluster executed that renewal later than that. So the holder stops before the key expires, unless it is paused.
//! It also polls the key, because another client may delete or overwrite it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::query::WatchedKeys;
use wire::ordered_watch;

use super::Client;
use super::lock_key::LockKey;
use super::run::Tx;
use super::waiter::{NotJoined, OnWait, Waiter};
use crate::backoff;
use crate::boot_time::BootTime;
use crate::error::{Cause, Error, ErrorKind, Outcome};
use crate::expiry::{Ttl, millis};
use crate::options::Consistency;
use crate::transaction::Transaction;
use crate::watch::WatchOptions;

/// Minimum time to live. Its last quarter covers the errors of the clocks: the clock of a leader may jump by two
/// seconds, and may run faster than that of the holder.
const TTL_MIN: Duration = Duration::from_secs(9);
/// Pause after a renewal that failed.
const RETRY: Duration = Duration::from_millis(100);

/// Options of [`Client::lock`] and [`Client::campaign`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimOptions {
    /// How long others have to wait after the holder has vanished, at least 9 seconds.
    pub ttl: Duration,
    /// Maximum time to wait while another client is the holder. [`Duration::ZERO`] tries once, even if others
    /// are waiting, and [`Duration::MAX`] waits as long as it takes. It also limits the wait for an unavailable cluster,
    /// but a claim that has been sent has the client's timeout.
    pub wait: Duration,
}

impl Default for ClaimOptions {
    fn default() -> Self {
        ClaimOptions { ttl: Duration::from_secs(12), wait: Duration::MAX }
    }
}

/// A lock that this program holds, or an election that it has won. It is renewed in the background.
///
/// While the holder runs, it learns in time that it is about to lose the claim: first [`Claim::at_risk`] returns, then
/// [`Claim::lost`], and only then can another client be the holder. A program that is paused learns it too late. So
/// what the lock protects should check the [`token`](Claim::token). For keys of the same cluster, [`Claim::guard`]
/// does that.
///
/// If another client deletes or overwrites the key, both return as soon as the holder sees the change. It reads the key
/// at least every 400 ms. No rate of a tenant delays that, nor a renewal or the release.
///
/// A dropped claim is released in the background, and [`Client::close`] waits for that. If the program ends before, the
/// lock stays taken for the rest of its time to live. [`Claim::release`] waits for the release, and reports errors.
#[must_use = "the lock is released when this is dropped: give it a name, such as _claim"]
pub struct Claim {
    held: Arc<Held>,
    renewing: JoinSet<()>,
    releases_on_drop: bool,
}

/// The state that a claim shares with its tasks.
struct Held {
    key: LockKey,
    token: u64,
    /// The time at which the last answered renewal was first sent. `None` if the claim is lost.
    renewed: ordered_watch::Sender<Option<BootTime>>,
    /// The errors of the last renewal and of the last check, if they failed.
    renewal_error: Mutex<Option<Error>>,
    check_error: Mutex<Option<Error>>,
}

impl Claim {
    fn new(key: LockKey, token: u64, since: BootTime) -> Claim {
        let renewed = ordered_watch::Sender::new(Some(since));
        let held = Arc::new(Held {
            key,
            token,
            renewed,
            renewal_error: Mutex::default(),
            check_error: Mutex::default(),
        });
        let mut renewing = JoinSet::new();
        renewing.spawn(renew(held.clone()));
        renewing.spawn(notice_removal(held.clone()));
        Claim { held, renewing, releases_on_drop: true }
    }

    /// The key of the lock or election.
    pub fn name(&self) -> &[u8] {
        &self.held.key.name
    }

    /// The fencing token. Each later holder has a higher one. It is the version of the key.
    pub fn token(&self) -> u64 {
        self.held.token
    }

    /// Whether no other client can be the holder yet. Once this is `false`, it stays `false`.
    pub fn is_held(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// The time until the claim is [lost](Claim::lost), unless it is renewed before.
    pub fn time_left(&self) -> Duration {
        self.held
            .renewed
            .borrow()
            .map_or(Duration::ZERO, |since| lost_after(self.held.key.ttl).saturating_sub(since.elapsed()))
    }

    /// The error of the last renewal or the last check of the key, until the next one succeeds. Meanwhile the holder may
    /// not notice that another client has removed the key.
    pub fn error(&self) -> Option<Error> {
        let renewal_error = self.held.renewal_error.lock().clone();
        renewal_error.or_else(|| self.held.check_error.lock().clone())
    }

    /// Asks the cluster whether this program still is the holder. After a pause, [`Claim::is_held`] doesn't know yet
    /// whether another client has removed the key meanwhile.
    ///
    /// # Errors
    /// The same as [`Client::get`].
    pub async fn confirm(&self) -> Result<bool, Error> {
        if !self.held.key.check(self.token()).await? {
            self.held.renewed.send_replace(None);
        }
        Ok(self.is_held())
    }

    /// Waits until half of the time to live has passed without a renewal, or until the claim is lost. The holder should
    /// then finish its work, and has a quarter of the time to live for it.
    pub async fn at_risk(&self) {
        self.unrenewed_for(self.held.key.ttl / 2).await;
    }

    /// Waits until the claim is lost: three quarters of the time to live have passed without a renewal, or another client
    /// is the holder. The holder must have stopped by now.
    pub async fn lost(&self) {
        self.unrenewed_for(lost_after(self.held.key.ttl)).await;
    }

    /// Lets a transaction run only while this program is the holder. The cluster checks that together with the operations,
    /// so even a program that was paused changes nothing. After the loss, neither branch runs, and the transaction fails
    /// with [`ErrorKind::LockLost`]. A reply with `held == false` means that one of its own conditions failed.
    ///
    /// If a condition fails and [`Transaction::otherwise`] writes, the transaction takes several requests and sequence
    /// numbers. It is still atomic.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// use synod::{ClaimOptions, ErrorKind, Transaction};
    /// let claim = db.lock("nightly", ClaimOptions::default()).await?;
    /// match db.transact(claim.guard(Transaction::new().put("report", "done"))).await {
    ///     Ok(_) => println!("written"),
    ///     Err(error) if error.kind == ErrorKind::LockLost => println!("the lock is lost"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn guard(&self, transaction: Transaction) -> Transaction {
        transaction.guarded_by(self.name(), self.token())
    }

    /// Like [`Client::run`], but the function reads and commits only while this program is the holder.
    ///
    /// # Errors
    /// [`ErrorKind::LockLost`] after the loss; nothing was written then. Otherwise those of [`Client::run`].
    pub async fn run<T, E: From<Error>>(
        &self,
        function: impl AsyncFnOnce(&mut Tx) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        super::run::run(&self.held.key.client, Some((self.name(), self.token())), function).await
    }

    /// Releases the lock, or resigns. Returns `false` if the claim was lost before.
    ///
    /// # Errors
    /// See [`Error`]. The claim isn't renewed any more, so it ends by itself if it still exists.
    pub async fn release(mut self) -> Result<bool, Error> {
        self.renewing.abort_all();
        let released = self.held.key.release(self.token()).await;
        // If the caller stops waiting before this line, the drop sends the release again.
        self.releases_on_drop = false;
        released
    }

    /// Stops the renewals without a release, as a crash would. The lock stays taken for the rest of its time to live.
    pub fn abandon(mut self) {
        self.releases_on_drop = false;
    }

    /// Runs `work` until it ends or the claim is at risk, and then releases the claim.
    pub(super) async fn lead<T, E: From<Error>>(
        self,
        work: impl AsyncFnOnce(&Claim) -> Result<T, E>,
    ) -> Result<T, E> {
        let name = self.name().escape_ascii().to_string();
        let lost =
            |what| Error::new(ErrorKind::LockLost, Outcome::Unknown, format!("the lock \"{name}\" {what}"));
        // The risk is checked first, so that the work gets no further turn after a pause of the program.
        let result = tokio::select! {
            biased;
            () = self.at_risk() => return Err(lost("is lost or at risk, so its work was stopped").into()),
            result = work(&self) => result,
        };
        // Work that blocks its thread may have outlasted the claim. If the release fails, the claim ends by itself.
        let was_held = self.is_held();
        let was_gone = self.release().await == Ok(false);
        if was_gone || !was_held {
            return Err(lost("was lost before its work had ended").into());
        }
        result
    }

    /// Waits until the last renewal is older than `age`, or until the claim is lost.
    async fn unrenewed_for(&self, age: Duration) {
        let mut renewed = self.held.renewed.subscribe();
        loop {
            let Some(since) = *renewed.borrow_and_update() else { return };
            tokio::select! {
                biased;
                _ = renewed.changed() => {}
                () = since.reaches_age(age) => return,
            }
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.renewing.abort_all();
        if self.releases_on_drop {
            let held = self.held.clone();
            self.held.key.client.connection.spawn_release(async move {
                // If this fails, the claim ends by itself.
                let _ended = held.key.release(held.token).await;
            });
        }
    }
}

impl fmt::Debug for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name().escape_ascii().to_string();
        f.debug_struct("Claim").field("name", &name).field("token", &self.token()).finish_non_exhaustive()
    }
}

/// Gets a claim. Waits while another client has it, and while the cluster is unavailable or full.
pub(super) async fn obtain(
    client: &Client,
    name: &[u8],
    value: &[u8],
    options: ClaimOptions,
    on_wait: OnWait<'_>,
) -> Result<Claim, Error> {
    let ClaimOptions { ttl, wait } = options;
    if ttl < TTL_MIN {
        return Err(Error::not_executed(ErrorKind::Invalid, "a lock needs a time to live of at least 9 s"));
    }
    // An invalid request must not wait for its turn.
    millis(ttl)?;
    let waiter = Waiter::new(client, name, value, wait, on_wait)?;
    wait_and_claim(client, &waiter, name, value, ttl).await.map_err(|error| {
        let mut error = waiter.explain(error);
        if matches!(error.kind, ErrorKind::Mismatch { .. }) {
            error.cause.get_or_insert(Cause::LockHeld);
        }
        error
    })
}

async fn wait_and_claim(
    client: &Client,
    waiter: &Waiter<'_>,
    name: &[u8],
    value: &[u8],
    ttl: Duration,
) -> Result<Claim, Error> {
    loop {
        let (error, not_joined) = match waiter.await_turn().await {
            Ok(turn) => match attempt(client, name, value, ttl).await {
                Ok(claim) => return Ok(claim),
                Err(error) => (error, turn.err()),
            },
            Err(error) if matches!(error.kind, ErrorKind::Mismatch { .. }) => return Err(error),
            Err(error) => (error, Some(NotJoined::Unavailable)),
        };
        // A request within the limits is too large only while a node has no memory left, or the tenant is full.
        let is_full = error.kind == ErrorKind::TooLarge;
        let error =
            if is_full { mismatch_if_taken(client, waiter, name).await.unwrap_or(error) } else { error };
        let left = waiter.time_left();
        let is_taken = matches!(error.kind, ErrorKind::Mismatch { .. });
        if is_taken && left.is_zero() {
            waiter.inspect_key().await;
        }
        if !(is_taken || is_full || error.is_temporary()) || left.is_zero() {
            return Err(error);
        }
        if is_taken && not_joined.is_none() {
            continue;
        }
        waiter.report(&error);
        let next_chance = async {
            if is_taken && not_joined == Some(NotJoined::Refused) {
                return tokio::select! {
                    biased;
                    result = watch_until_free(client, waiter, name) => result,
                    () = waiter.await_admission() => Ok(()),
                };
            }
            // A claim that is sent during an outage may succeed unnoticed, and block the lock.
            poll_until(client, waiter, |_| true).await
        };
        timeout(left, next_chance).await.unwrap_or(Err(error))?;
    }
}

/// A full node refuses a claim without looking at the key. Returns the error that it would have given otherwise.
async fn mismatch_if_taken(client: &Client, waiter: &Waiter<'_>, name: &[u8]) -> Option<Error> {
    let version = waiter.within_wait(client.read(name, Consistency::Linearizable)).await.ok()??.version;
    Some(Error::not_executed(ErrorKind::Mismatch { version }, "another client has the lock"))
}

/// Tries once. If the caller drops the future, an attempt that still succeeds is undone.
async fn attempt(client: &Client, name: &[u8], value: &[u8], ttl: Duration) -> Result<Claim, Error> {
    let own = client.clone();
    let name = name.to_vec();
    let value = value.to_vec();
    let (sender, answer) = oneshot::channel();
    client.spawn(async move {
        if let Err(Ok(unwanted)) = sender.send(take(own, name, &value, ttl).await) {
            // If this fails, the claim ends by itself.
            let _ended = unwanted.release().await;
        }
    });
    let cancelled = |_| {
        let message = "the client was closed".to_string();
        Error::new(ErrorKind::Cancelled, Outcome::Unknown, message)
    };
    answer.await.map_err(cancelled)?
}

async fn take(client: Client, name: Vec<u8>, value: &[u8], ttl: Duration) -> Result<Claim, Error> {
    let mut since = BootTime::now();
    let key = LockKey::new(client, name, ttl)?;
    let token = key.take(value).await?;
    // The answer may have taken longer than the claim lives. So the holder begins with a fresh one.
    while since.elapsed() > ttl / 4 {
        let sent = BootTime::now();
        if !key.renew(token).await? {
            let message = "the lock ended before the answer arrived".to_string();
            return Err(Error::new(ErrorKind::Mismatch { version: 0 }, Outcome::Executed, message));
        }
        since = sent;
    }
    Ok(Claim::new(key, token, since))
}

/// Waits outside the queue until the key seems to be free. It is polled only as long as no node accepts a watch.
async fn watch_until_free(client: &Client, waiter: &Waiter<'_>, name: &[u8]) -> Result<(), Error> {
    let mut watch = tokio::select! {
        biased;
        Ok(watch) = client.watch(WatchedKeys::Key(name.to_vec()), WatchOptions::default()) => watch,
        polled = poll_until(client, waiter, |ttl| ttl == Ttl::Absent) => return polled,
    };
    loop {
        // The key may have gone before the watch began, and another waiter may have taken it since the last event.
        let pause = match waiter.read_ttl().await {
            Ok(Ttl::Absent) => return Ok(()),
            Ok(Ttl::Never | Ttl::In(_)) => watch.next().await.map_or(backoff::CLAIM, |_| backoff::RELEASED),
            Err(error) if error.is_temporary() => backoff::CLAIM,
            Err(error) => return Err(error),
        };
        sleep(client.pause(pause)).await;
    }
}

/// Reads the key's time to live about once a second, until the cluster gives an answer that `is_awaited`.
async fn poll_until(client: &Client, waiter: &Waiter<'_>, is_awaited: fn(Ttl) -> bool) -> Result<(), Error> {
    loop {
        sleep(client.pause(backoff::CLAIM)).await;
        match waiter.read_ttl().await {
            Ok(ttl) if is_awaited(ttl) => return Ok(()),
            Err(error) if !error.is_temporary() => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
}

/// Marks a claim as lost when its key is deleted or overwritten.
async fn notice_removal(held: Arc<Held>) {
    let mut seen = held.renewed.subscribe();
    tokio::select! {
        biased;
        _ = seen.wait_for(Option::is_none) => return,
        () = poll_until_removed(&held) => {}
    }
    held.renewed.send_replace(None);
}

/// Waits until the key has another version than the token. A watch would make the shard keep the changes of all its keys,
/// which slows down writes.
async fn poll_until_removed(held: &Held) {
    loop {
        sleep(held.key.client.pause(backoff::HELD)).await;
        let is_current = held.key.check(held.token).await;
        if is_current == Ok(false) {
            return;
        }
        *held.check_error.lock() = is_current.err();
    }
}

/// Renews a claim until it is lost.
async fn renew(held: Arc<Held>) {
    let Held { key, token, renewed, renewal_error, .. } = &*held;
    let ttl = key.ttl;
    loop {
        let Some(since) = *renewed.borrow() else { return };
        since.reaches_age(ttl / 4).await;
        let sent = BootTime::now();
        let answer = key.renew(*token).await;
        *renewal_error.lock() = answer.clone().err();
        // After that time, the holder has been told that the claim is lost.
        let is_late = since.elapsed() >= lost_after(ttl);
        match answer {
            // A claim that was lost meanwhile stays lost.
            Ok(true) if !is_late => renewed.send_modify(|renewed| *renewed = renewed.and(Some(sent))),
            Err(error) if !is_late && !error.is_another_cluster() => sleep(RETRY).await,
            Ok(_) | Err(_) => {
                renewed.send_replace(None);
            }
        }
    }
}

/// The age of the last renewal at which the holder must have stopped.
fn lost_after(ttl: Duration) -> Duration {
    ttl / 4 * 3
}
