//! Transactions as functions: optimistic concurrency control, as in FoundationDB (ADR 86).
//!
//! 1. Each read of the function also confirms all its earlier reads. So the function only ever sees a state that existed.
//! 2. Its writes stay in the client, and are laid over its later reads.
//! 3. The commit is one ordinary transaction. It compares the version of each key that was read, and the number of keys in
//!    each range that was scanned. It takes effect exactly once, however often it is sent (P9).
//! 4. The function runs again only after a *reply* which says that a comparison has failed, and never after silence.

mod reads;
mod scan;
mod writes;

use std::time::Duration;

use serde_core::Serialize;
use serde_core::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use types::txn::{Expiry, Txn, TxnOp, TxnReply, TxnResult};

use self::reads::Reads;
pub use self::scan::TxScan;
use self::writes::Writes;
use super::Client;
use super::guard::{lock_lost, send};
use crate::backoff::{self, Backoff};
use crate::call;
use crate::error::{Error, ErrorKind};
use crate::expiry::millis;
use crate::json;
use crate::options::Consistency;
use crate::results::Versioned;
use crate::transaction::Limits;

/// The transaction of one run of a function, see [`Client::run`].
///
/// Reads see the transaction's own writes; such a value has version 0. Writes return nothing, because the cluster gets them
/// only when the function has returned.
pub struct Tx {
    client: Client,
    reads: Reads,
    writes: Writes,
    /// Whether a read has found that an earlier one is outdated.
    is_outdated: bool,
    /// The first write that can't be sent.
    invalid: Option<Error>,
}

/// Runs a function until it commits or fails. `guard` has the name and the token of a lock.
///
/// Each run gets a clone of the function. With `AsyncFnMut`, the compiler can't show that a function which borrows is `Send`.
pub(super) async fn run<T, E: From<Error>>(
    client: &Client,
    guard: Option<(&[u8], u64)>,
    function: impl AsyncFnOnce(&mut Tx) -> Result<T, E> + Clone,
) -> Result<T, E> {
    let deadline = Instant::now() + client.timeout();
    let mut conflicts = 0;
    loop {
        let reads = Reads::guarded_by(guard);
        let mut tx = Tx {
            client: client.with_consistency(Consistency::Linearizable),
            reads,
            writes: Writes::default(),
            is_outdated: false,
            invalid: None,
        };
        // The function may have turned the error of an outdated read into any result.
        let returned = function.clone()(&mut tx).await;
        let sent_at = Instant::now();
        match returned {
            _ if tx.is_outdated => {}
            Ok(result) if tx.commit().await? => return Ok(result),
            Ok(_) => {}
            Err(error) => return Err(error),
        }
        if let Some((name, token)) = guard
            && client.read(name, Consistency::Linearizable).await?.is_none_or(|lock| lock.version != token)
        {
            return Err(lock_lost(name).into());
        }
        // A slow commit has waited for its rivals. Their next runs need about as long, or they would queue again.
        let spread = (2 * sent_at.elapsed()).min(deadline.saturating_duration_since(Instant::now()) / 2);
        let pause = client.shared().with(|engine| {
            engine.pause_after(backoff::CONFLICT, &mut conflicts)
                + engine.pause(Backoff { first: spread, most: spread })
        });
        if Instant::now() + pause >= deadline {
            let message =
                format!("other writes changed what the function had read in all of its {conflicts} runs");
            return Err(Error::not_executed(ErrorKind::Conflict, message).into());
        }
        sleep(pause).await;
    }
}

impl Tx {
    /// Reads a key. Returns `None` if it is absent.
    ///
    /// # Errors
    /// Those of [`Tx::get_many`].
    pub async fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        Ok(self.get_many(&[key.as_ref()]).await?.pop().flatten())
    }

    /// Reads a key, and decodes its value as JSON. Returns `None` if the key is absent.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if the value isn't the JSON of a `T`. Otherwise those of [`Tx::get_many`].
    pub async fn get_json<T: DeserializeOwned>(&mut self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        let key = key.as_ref();
        self.get(key).await?.map(|found| json::decode(Some(key), &found.value)).transpose()
    }

    /// Reads several keys in one call, which is much faster than one after the other.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`] if an earlier read is outdated: pass it on, and the function runs again.
    /// [`ErrorKind::NotANumber`] if the transaction has added to a value that isn't a number. For others see [`Error`].
    pub async fn get_many<K: AsRef<[u8]>>(&mut self, keys: &[K]) -> Result<Vec<Option<Versioned>>, Error> {
        let keys: Vec<&[u8]> = keys.iter().map(K::as_ref).collect();
        let mut unread = keys.clone();
        unread.retain(|key| self.reads.get(key).is_none() && !self.writes.replaces(key));
        unread.sort_unstable();
        unread.dedup();
        if !unread.is_empty() {
            let found = self.read(&unread).await?;
            for (key, found) in unread.into_iter().zip(found) {
                self.reads.add(key.to_vec(), found);
            }
        }
        keys.iter().map(|key| self.writes.apply(key, self.reads.get(key).cloned().flatten())).collect()
    }

    /// Scans the keys that begin with `prefix`. If another client adds, changes or removes a key in the scanned part before
    /// the commit, the function runs again.
    pub fn scan(&mut self, prefix: impl AsRef<[u8]>) -> TxScan<'_> {
        TxScan::new(self, prefix.as_ref())
    }

    /// Sets a key, and makes it permanent.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.writes.add(TxnOp::Put { key: key.as_ref().to_vec(), value: value.as_ref().to_vec() });
    }

    /// Sets a key to the JSON of a value, and makes it permanent. If the value has no JSON form, the commit fails.
    pub fn put_json<T: Serialize + ?Sized>(&mut self, key: impl AsRef<[u8]>, value: &T) {
        match json::encode(key.as_ref(), value) {
            Ok(value) => self.put(key, value),
            Err(error) => self.invalid = self.invalid.take().or(Some(error)),
        }
    }

    /// Sets a key that expires `ttl` after the commit.
    pub fn put_for(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) {
        self.put(&key, value);
        self.expire(key, ttl);
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.writes.add(TxnOp::Delete { key: key.as_ref().to_vec() });
    }

    /// Adds `by` to a decimal number. It reads nothing, so it never makes the function run again.
    pub fn incr(&mut self, key: impl AsRef<[u8]>, by: i64) {
        self.writes.add(TxnOp::Incr { key: key.as_ref().to_vec(), by });
    }

    /// Appends to a value. It reads nothing, so it never makes the function run again.
    pub fn append(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.writes.add(TxnOp::Append { key: key.as_ref().to_vec(), value: value.as_ref().to_vec() });
    }

    /// Lets a key expire `ttl` after the commit, if it exists then. A later `put` or `delete` undoes this.
    pub fn expire(&mut self, key: impl AsRef<[u8]>, ttl: Duration) {
        match millis(ttl) {
            Ok(ttl_ms) => self.writes.set_expiry(key.as_ref(), Expiry::In(ttl_ms)),
            Err(error) => self.invalid = self.invalid.take().or(Some(error)),
        }
    }

    /// Makes a key permanent.
    pub fn persist(&mut self, key: impl AsRef<[u8]>) {
        self.writes.set_expiry(key.as_ref(), Expiry::Never);
    }

    /// Gives a key the deadline that it had before the transaction. Call it after a `put`.
    pub fn keep_ttl(&mut self, key: impl AsRef<[u8]>) {
        self.writes.set_expiry(key.as_ref(), Expiry::Unchanged);
    }

    /// Reads keys at a moment at which all earlier reads still hold.
    async fn read(&mut self, keys: &[&[u8]]) -> Result<Vec<Option<Versioned>>, Error> {
        if self.is_outdated {
            return Err(self.outdated());
        }
        if let ([key], true) = (keys, self.reads.is_empty()) {
            return Ok(vec![self.client.read(key, Consistency::Linearizable).await?]);
        }
        let then = keys.iter().map(|key| TxnOp::Get { key: key.to_vec() }).collect();
        let reply = self.send(Txn { then, ..self.reads.comparisons() }).await?;
        if !reply.held {
            return Err(self.outdated());
        }
        let found = reply.results.into_iter().map(|result| match result {
            TxnResult::Value(found) => Ok(found.map(|(value, version)| Versioned { value, version })),
            _ => Err(call::unexpected()),
        });
        found.collect()
    }

    /// Ends this run, and returns the error for the function.
    fn outdated(&mut self) -> Error {
        self.is_outdated = true;
        Error::not_executed(ErrorKind::Conflict, "another write has changed what the function had read")
    }

    /// Sends the writes. Returns `false` if a read is outdated, and nothing was written.
    async fn commit(&mut self) -> Result<bool, Error> {
        if let Some(error) = self.invalid.take() {
            return Err(error);
        }
        // The last read has confirmed all others.
        if self.writes.is_empty() {
            return Ok(true);
        }
        let mut txn = self.reads.comparisons();
        std::mem::take(&mut self.writes).add_to(&mut txn);
        Ok(self.send(txn).await?.held)
    }

    async fn send(&self, txn: Txn) -> Result<TxnReply, Error> {
        if let Some(observer) = self.client.shared().observer() {
            for (key, Versioned { value, version }) in self.reads.values() {
                observer.on_version(key, *version, value);
            }
        }
        send(&self.client, txn, Limits::Usual).await
    }
}
