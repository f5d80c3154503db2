//! The public operations. Each one is a call in the engine; [`crate::call`] contains the code that they
//! share.

mod cache;
mod claim;
mod groups;
mod guard;
mod lock_key;
mod prefix;
mod run;
mod scan;
mod start;
mod waiter;

use std::sync::Arc;
use std::time::Duration;

use base::ids::{ClientId, Sequence};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_core::Serialize;
use serde_core::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::backup::Header;
use types::command::{Op, Reply, ShardId};
use types::key::shard_of;
use types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use types::query::WatchedKeys;
use types::range::KeyRange;
use types::reader;
use types::txn::{Rotation, Txn, TxnReply, TxnResult};

use self::groups::CallGroups;
use crate::access::probe::{self, Probe};
use crate::attempt::Attempt;
use crate::background::Connection;
use crate::backoff::Backoff;
use crate::call::{self, Shared};
use crate::contention::Contention;
use crate::engine::Engine;
use crate::error::{Error, ErrorKind, Outcome};
use crate::expiry::{Ttl, millis};
use crate::json;
use crate::options::{ClientOptions, Consistency};
use crate::read_keys::{KeyParts, KeysRead, KeysReader};
use crate::results::{Number, Versioned, Written};
use crate::routing::Routing;
use crate::shardmaster::Shardmaster;
use crate::snapshot::{MirrorCalls, Restore, Snapshot, SnapshotOptions};
use crate::transaction::{self, Transaction};
use crate::watch::{Watch, WatchOptions};
pub use cache::Cache;
pub use claim::{Claim, ClaimOptions};
pub use run::{Tx, TxScan};
pub use scan::Scan;

/// Connects to a cluster with the default options. `endpoints` has the `host:port` of one or more nodes, with commas between
/// them. One reachable node is enough, because it names the others. For TLS or another timeout, use [`Client::connect`].
///
/// # Errors
/// Those of [`Client::connect`].
pub async fn connect(endpoints: impl AsRef<str>) -> Result<Client, Error> {
    let endpoints = endpoints.as_ref().split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
    Client::connect(ClientOptions {
        endpoints: endpoints.map(String::from).collect(),
        ..ClientOptions::default()
    })
    .await
}

/// A connection to a cluster. Cheap to clone; all clones share the streams, the session and the routing
/// table.
///
/// A client belongs to the tokio runtime on which it was connected. Each operation is retried until
/// [`ClientOptions::timeout`]. A write takes effect at most once, however often it is retried. Dropping the
/// future of a write abandons the write: it may still take effect until the session's next write to the same
/// shard.
///
/// Keys and values are text or bytes.
#[derive(Clone)]
pub struct Client {
    connection: Arc<Connection>,
    consistency: Consistency,
}

/// # Connecting
impl Client {
    /// Connects to a cluster, and stays with it. The client asks all endpoints, and waits briefly for the others after the
    /// first has answered. Of the two clusters of a mirror, it takes the one with the newest timeline.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example() -> synod::Result<()> {
    /// use synod::{Client, ClientOptions};
    /// let endpoints = vec!["127.0.0.1:7101".to_string(), "127.0.0.1:7102".to_string()];
    /// let db = Client::connect(ClientOptions { endpoints, ..ClientOptions::default() }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if no endpoint returns a routing table within the timeout,
    /// [`ErrorKind::Invalid`] if there are no endpoints, a certificate can't be used, or an `https://` endpoint has no TLS
    /// settings, one for which [`Error::is_another_cluster`] if the endpoints lead to unrelated clusters,
    /// [`ErrorKind::NotAuthenticated`] if every node rejects this client.
    pub async fn connect(mut options: ClientOptions) -> Result<Client, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::not_executed(ErrorKind::Invalid, "no endpoint was given"));
        }
        options.access.check()?;
        for endpoint in &mut options.endpoints {
            *endpoint = options.access.address_of(endpoint)?.to_owned();
            options.access.check_reaches(endpoint)?;
        }
        let probe = probe::attached(&options.access).map(|shared| shared.for_client());
        if let Some(probe) = &probe {
            probe::attach(&mut options.access, probe.clone());
        }
        let observer = probe.as_ref().map(|probe| probe.observer());
        if let Some((_, next)) = options.session {
            check_sequence(next)?;
            if let Some(observer) = &observer {
                observer.on_session_chosen();
            }
        }
        let seed = options.seed.or_else(|| probe?.seed());
        let mut rng: StdRng = seed.map_or_else(rand::make_rng, StdRng::seed_from_u64);
        let session = options.session.unwrap_or_else(|| (ClientId(rng.random()), Sequence(1)));
        let timeout = options.timeout;
        let engine = Engine::new(options, session, rng.random(), Instant::now());
        let connection = Arc::new(Connection::open(Shared::new(engine, observer)));
        let client = Client { connection, consistency: Consistency::Linearizable };
        start::choose_cluster(client.shared(), timeout).await?;
        Ok(client)
    }

    /// Returns a clone whose [`get`](Client::get), [`ttl`](Client::ttl), [`scan`](Client::scan) and
    /// [`read_keys`](Client::read_keys) have another consistency. Transactions and locks are always linearizable.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// let maybe_old = db.with_consistency(synod::Consistency::Stale).get("greeting").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Client {
        Client { connection: self.connection.clone(), consistency }
    }

    /// Finishes the release of dropped locks, acknowledges all received replies so that the shards can delete them, and closes the streams.
    /// Operations of other clones that are still in flight fail with [`ErrorKind::Cancelled`]. Takes at most
    /// half a second.
    pub async fn close(self) {
        tokio::join!(self.connection.finish_releases(), call::acknowledge(self.shared()));
        self.connection.close().await;
    }
}

/// # Single keys
impl Client {
    /// Reads a key. Returns `None` if it is absent.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// if let Some(found) = db.get("greeting").await? {
    ///     println!("{} (version {})", found.text()?, found.version);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. The outcome is always [`Outcome::NotExecuted`], since a read has no effect.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        self.read(key.as_ref(), self.consistency).await
    }

    /// Reads a key with this consistency, whichever the client has.
    async fn read(&self, key: &[u8], consistency: Consistency) -> Result<Option<Versioned>, Error> {
        let shard = self.shard(key, &[])?;
        let found = call::get(self.shared(), shard, key, consistency, None).await?;
        Ok(found.map(|(value, version)| Versioned { value, version }))
    }

    /// Reads a key, and decodes its value as JSON. Returns `None` if the key is absent.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if the value isn't the JSON of a `T`. Otherwise those of [`Client::get`].
    pub async fn get_json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        let key = key.as_ref();
        self.get(key).await?.map(|found| json::decode(Some(key), &found.value)).transpose()
    }

    /// Sets a key to the JSON of a value. JSON has no NaN or infinity, so `serde_json` writes them as `null`.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if the value has no JSON form. Otherwise those of [`Client::put`].
    pub async fn put_json<T: Serialize + ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
    ) -> Result<Written, Error> {
        let key = key.as_ref();
        self.put(key, json::encode(key, value)?).await
    }

    /// Sets a key.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// let written = db.put("greeting", "hello").await?;
    /// assert_eq!(written.length, 5);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. [`ErrorKind::TooLarge`] if the key exceeds 16 KiB or the value exceeds 8 MiB.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Written, Error> {
        let key = key.as_ref();
        let value = value.as_ref();
        let shard = self.shard(key, value)?;
        let op = Op::Put { key, value };
        written(call::write(self.shared(), shard, &op).await?)
    }

    /// Appends to a value. An absent value counts as empty.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// println!("{} bytes now", db.append("log", "one more line\n").await?.length);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. [`ErrorKind::TooLarge`] if the value would exceed 8 MiB.
    pub async fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Written, Error> {
        let key = key.as_ref();
        let value = value.as_ref();
        let shard = self.shard(key, value)?;
        let op = Op::Append { key, value };
        written(call::write(self.shared(), shard, &op).await?)
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        let shard = self.shard(key, &[])?;
        match call::write(self.shared(), shard, &Op::Delete { key }).await? {
            Reply::Deleted { existed } => Ok(existed),
            other => Err(failed(&other)),
        }
    }

    /// Compare-and-set: sets a key if its current value is `expected` (`None`: if the key is absent).
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// use synod::ErrorKind;
    /// match db.cas("owner", None, "me").await {
    ///     Ok(_) => println!("mine"),
    ///     Err(e) if matches!(e.kind, ErrorKind::Mismatch { .. }) => println!("taken"),
    ///     Err(e) => return Err(e),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Mismatch`] with the current version if the value differs. For others see [`Error`].
    pub async fn cas(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        let key = key.as_ref();
        let value = value.as_ref();
        let shard = self.shard(key, value)?;
        Error::check_size(expected.unwrap_or_default(), VALUE_BYTES_MAX, "the expected value")?;
        let op = Op::Cas { key, expected, value };
        written(call::write(self.shared(), shard, &op).await?)
    }

    /// Adds `by` to a decimal number. An absent value counts as 0.
    ///
    /// # Errors
    /// [`ErrorKind::NotANumber`] if the value isn't a decimal i64 or the result would overflow. For others
    /// see [`Error`].
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<Number, Error> {
        let key = key.as_ref();
        let shard = self.shard(key, &[])?;
        match call::write(self.shared(), shard, &Op::Incr { key, by }).await? {
            Reply::Number { value, version } => Ok(Number { value, version }),
            other => Err(failed(&other)),
        }
    }

    /// Sets a key that expires after `ttl`. The cluster then removes it. Any other write of the whole value
    /// makes it permanent again; [`Client::append`] and [`Client::incr`] don't.
    ///
    /// A key never expires early, but it may expire late: while its group has no leader, no time passes.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// use std::time::Duration;
    /// db.put_for("session/42", "ann", Duration::from_secs(600)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::put`]. [`ErrorKind::Invalid`] if `ttl` is zero or more than 10 years.
    pub async fn put_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Written, Error> {
        let key = key.as_ref();
        let value = value.as_ref();
        let shard = self.shard(key, value)?;
        let op = Op::PutFor { key, value, ttl_ms: millis(ttl)? };
        written(call::write(self.shared(), shard, &op).await?)
    }

    /// Lets a key expire after `ttl`, counted from now. Its value and version stay the same. Returns whether the
    /// key exists.
    ///
    /// # Errors
    /// The same as [`Client::put_for`].
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        self.set_expiry(key.as_ref(), Some(millis(ttl)?)).await
    }

    /// Makes a key permanent. Returns whether the key exists.
    ///
    /// # Errors
    /// The same as [`Client::put_for`].
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.set_expiry(key.as_ref(), None).await
    }

    async fn set_expiry(&self, key: &[u8], ttl_ms: Option<u64>) -> Result<bool, Error> {
        let shard = self.shard(key, &[])?;
        match call::write(self.shared(), shard, &Op::Expire { key, ttl_ms }).await? {
            Reply::Expires { exists } => Ok(exists),
            other => Err(failed(&other)),
        }
    }

    /// Returns when a key expires.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, Error> {
        let key = key.as_ref();
        let shard = self.shard(key, &[])?;
        Ok(call::ttl(self.shared(), shard, key, self.consistency).await?.into())
    }
}

/// # Locks and elections
impl Client {
    /// Takes a lock, and waits while another client has it. `name` is a key. No other client can have the lock until
    /// it is [released](Claim::release) or dropped, or until its holder has vanished for as long as the time to live.
    /// Waiters get the lock in their order of arrival. A key without a time to live blocks the lock until somebody
    /// deletes it. A waiter then logs a warning, and its error has the cause [`PermanentKey`](crate::Cause::PermanentKey).
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// # async fn work() {}
    /// use synod::ClaimOptions;
    /// use tokio::select;
    /// let claim = db.lock("nightly", ClaimOptions::default()).await?;
    /// select! {
    ///     () = work() => println!("done"),
    ///     () = claim.at_risk() => println!("stopped, because the cluster doesn't answer"),
    /// }
    /// claim.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// One for which [`Error::is_lock_held`] if another client had the lock for as long as [`ClaimOptions::wait`]. For others see
    /// [`Client::put_for`]. If the outcome is [`Outcome::Unknown`], the lock may be taken for one time to live.
    pub async fn lock(&self, name: impl AsRef<[u8]>, options: ClaimOptions) -> Result<Claim, Error> {
        self.campaign(name, [], options).await
    }

    /// Stands for election, and waits until this client has won. An election is a lock with a value, which
    /// [`Client::leader`] reads. [`Client::lead`] also stops the winner's work in time.
    ///
    /// # Errors
    /// The same as [`Client::lock`].
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: ClaimOptions,
    ) -> Result<Claim, Error> {
        claim::obtain(self, name.as_ref(), value.as_ref(), options, &|_| ()).await
    }

    /// Waits until this client has won an election, runs `work`, and resigns. If the election is
    /// [at risk](Claim::at_risk), it drops the future of `work`, before another client can win. So `work` shouldn't
    /// block its thread, or leave its job to spawned tasks. It should write through [`Claim::run`], which protects
    /// the keys even if the whole program was paused.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// # async fn schedule_jobs(claim: &synod::Claim) -> synod::Result<()> { Ok(()) }
    /// // Stands for election again after each loss.
    /// synod::retry(|| db.lead("scheduler", "10.0.0.7:8080", async |claim| schedule_jobs(claim).await)).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::LockLost`] if `work` was stopped, or has outlasted the lock. Its last write may still take effect. Otherwise those of `work` and of
    /// [`Client::campaign`].
    pub async fn lead<T, E: From<Error>>(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        work: impl AsyncFnOnce(&Claim) -> Result<T, E>,
    ) -> Result<T, E> {
        self.campaign(name, value, ClaimOptions::default()).await?.lead(work).await
    }

    /// Returns the value of an election's winner, or `None` if nobody leads. Its version is the winner's
    /// [token](Claim::token).
    ///
    /// # Errors
    /// Those of [`Client::get`].
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        self.read(name.as_ref(), Consistency::Linearizable).await
    }

    /// Like [`Client::campaign`]. It passes each reason for waiting to `on_wait`.
    ///
    /// # Errors
    /// The same as [`Client::lock`].
    #[doc(hidden)]
    pub async fn campaign_observed(
        &self,
        name: &[u8],
        value: &[u8],
        options: ClaimOptions,
        on_wait: &(dyn Fn(&Error) + Sync),
    ) -> Result<Claim, Error> {
        claim::obtain(self, name, value, options, on_wait).await
    }
}

/// # Many keys
impl Client {
    /// Scans the keys that begin with `prefix` over all shards, in key order, as they are at one moment. A [`Scan`] can
    /// also have bounds, run backwards, or count.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// for entry in db.scan("order/").reverse().limit(20).all().await? {
    ///     println!("{} = {}", entry.key_text()?, entry.text()?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Scan {
        Scan::new(self.clone(), KeyRange::of_prefix(prefix.as_ref()))
    }

    /// Loads the keys that begin with `prefix` into memory, and keeps them fresh. See [`Cache`].
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// let prices = db.cache("price/").await?;
    /// let tea: Option<u32> = prices.get_json("price/tea")?; // no network
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::watch`] and [`Watch::next`]. [`ErrorKind::Timeout`] if the loading stands still.
    pub async fn cache(&self, prefix: impl AsRef<[u8]>) -> Result<Cache, Error> {
        Cache::load(self, prefix.as_ref()).await
    }

    /// Deletes all keys that begin with `prefix`, and returns their number. This isn't atomic: it deletes them in
    /// transactions of up to 1,000 keys, and may miss those that are added meanwhile. An empty prefix is refused.
    ///
    /// # Errors
    /// See [`Error`]. Some keys may be deleted then, so the outcome is [`Outcome::Unknown`]. Call it again for the others.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        prefix::delete(self, prefix.as_ref()).await
    }

    /// Watches all keys with a prefix, or one [`WatchedKeys::Key`]. When this returns, the watch has begun: it reports every later
    /// change. See [`Watch`].
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// let mut watch = db.watch("user/", Default::default()).await?;
    /// loop {
    ///     let event = watch.next().await?;
    ///     println!("{:?} of {}", event.kind, event.key.escape_ascii());
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if no node accepts the watch in time.
    pub async fn watch(&self, keys: impl Into<WatchedKeys>, options: WatchOptions) -> Result<Watch, Error> {
        Watch::begin(self.connection.clone(), keys.into(), options).await
    }
}

/// # Transactions
impl Client {
    /// Runs a function as one transaction, with strict serializability. The function reads and writes through its [`Tx`].
    /// If another client changes what it has read, a clone of it runs again, so it should have no other effects. Its writes take effect
    /// exactly once, when it returns `Ok`. If it returns an error, nothing is written.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// let is_booked = db
    ///     .run(async |tx| {
    ///         let has_room = tx.scan("seats/").all().await?.len() < 100;
    ///         if has_room {
    ///             tx.put("seats/ann", "window");
    ///         }
    ///         Ok::<_, synod::Error>(has_room)
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of the function and of [`Client::transact`]. [`ErrorKind::Conflict`] if every run until
    /// [`ClientOptions::timeout`] was outdated. Only an error with [`Outcome::Unknown`] may have written.
    pub async fn run<T, E: From<Error>>(
        &self,
        function: impl AsyncFnOnce(&mut Tx) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        run::run(self, None, function).await
    }

    /// Runs a prepared [`Transaction`] atomically on any keys, with strict serializability. The reply says whether the conditions held, and has the result of each operation in the
    /// branch that ran.
    ///
    /// A transaction that only reads writes nothing to the log, unless its keys keep changing.
    ///
    /// An attempt that conflicts with an older transaction is retried until
    /// [`ClientOptions::timeout`]. The transaction keeps its age over all attempts, so it eventually
    /// becomes the oldest one and wins.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// use synod::{Transaction, TxnResult};
    /// let transfer = Transaction::new().incr(b"alice", -5).incr(b"bob", 5).get(b"bob");
    /// let reply = db.transact(transfer).await?;
    /// if let TxnResult::Number { value } = reply.results[0] {
    ///     println!("{value} are left");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::TxnFailed`] if an operation failed; the transaction then had no effect.
    /// [`ErrorKind::Conflict`] if other transactions blocked it until the deadline. [`ErrorKind::TooLarge`]
    /// if it has more than 4,096 keys or 8 MiB. [`ErrorKind::LockLost`] if it has a [guard](Claim::guard), and the lock is
    /// lost. For others see [`Error`].
    pub async fn transact(&self, txn: impl Into<Transaction>) -> Result<TxnReply, Error> {
        let (txn, limits) = txn.into().build()?;
        guard::run(self, txn, limits).await
    }

    /// Runs a transaction. One that only reads needs no log entry, unless the program numbers its requests itself: whether a
    /// request takes a number mustn't depend on other clients.
    async fn read_or_run(&self, op: &Op<&[u8]>) -> Result<TxnReply, Error> {
        let Op::Txn(txn) = op else { return Err(call::unexpected()) };
        if !txn.is_read_only() || (!txn.has_ranges() && self.shared().with(|engine| engine.session.is_manual))
        {
            return self.run_op(op, None).await;
        }
        Box::pin(self.read_only(op, txn)).await
    }

    async fn read_only(&self, op: &Op<&[u8]>, txn: &Txn) -> Result<TxnReply, Error> {
        transaction::check(txn, self.shards())?;
        let observed = self.shared().observer().and_then(|observer| Some((observer, observer.on_write(op)?)));
        let reply = reader::transact(&CallGroups::new(self, Consistency::Linearizable), txn).await;
        if let Some((observer, number)) = observed {
            observer.on_write_end(number, &reply.clone().map(|reply| Reply::Txn(Box::new(reply))));
        }
        reply
    }

    pub(crate) async fn run_op(&self, op: &Op<&[u8]>, deadline: Option<Instant>) -> Result<TxnReply, Error> {
        let Op::Txn(txn) = op else { return Err(call::unexpected()) };
        transaction::check(txn, self.shards())?;
        let reply = match self.rotated(txn) {
            Some((rotation, rotated)) => {
                self.send_txn(&rotated, deadline).await.map(|reply| rotation.undo(reply)).transpose()
            }
            None => None,
        };
        let reply = match reply {
            Some(reply) => reply,
            None => self.send_txn(op, deadline).await,
        };
        match reply {
            Ok(Reply::Txn(reply)) => Ok(*reply),
            Ok(Reply::TxnFailed { op, error }) => Err(transaction::failed(txn, op, error)),
            Ok(_) => Err(Error { outcome: Outcome::Unknown, ..call::unexpected() }),
            // A read has no effect.
            Err(error) if txn.is_read_only() => Err(Error { outcome: Outcome::NotExecuted, ..error }),
            Err(error) => Err(error),
        }
    }

    /// The home shard of a transaction is the shard of its first key. All attempts have the same bytes and use the same
    /// session entry, however many conflicts there are.
    async fn send_txn(&self, op: &Op<&[u8]>, deadline: Option<Instant>) -> Result<Reply, Error> {
        let Op::Txn(txn) = op else { return Err(call::unexpected()) };
        let home = self.shard(txn.first_key().unwrap_or_default(), &[])?;
        let reply = call::write_until(None, self.shared(), home, op, || deadline).await?;
        // A client that is never idle would leave one such reply in every shard.
        if reply.is_large() && !txn.is_read_only() && !self.shared().with(|engine| engine.session.is_manual) {
            call::acknowledge_to(self.shared(), home).await;
        }
        Ok(reply)
    }

    /// The transaction with a key of its lowest group first, if that changes it. A program that numbers its requests itself
    /// may repeat one with another routing table, and must then send the same bytes (P9).
    fn rotated(&self, txn: &Txn) -> Option<(Rotation, Op<&'static [u8]>)> {
        let rotation = self.shared().with(|engine| {
            let router = &engine.cluster.router;
            let group_of = |key: &[u8]| Some(router.group(router.owner(shard_of(key, router.shards()))?).id);
            (!engine.session.is_manual).then(|| Rotation::choose(txn, group_of))
        })??;
        let mut txn = Box::new(txn.clone());
        rotation.apply(&mut txn);
        Some((rotation, Op::Txn(txn)))
    }

    /// Reads the versions, the deadlines and further `parts` of several keys, with one query for each of their groups. It writes
    /// nothing to the log, and waits for the locks of transactions like [`Client::get`].
    ///
    /// Keys of one group are read at one moment, unless transactions keep locking some of them. [`KeysRead::is_atomic`]
    /// says whether all were. If not, a transaction that compares the versions and deadlines can confirm the result.
    ///
    /// # Errors
    /// See [`Error`]. [`ErrorKind::TooLarge`] above 4,096 keys, or 8 MiB of keys or of values.
    pub async fn read_keys<K: AsRef<[u8]>>(&self, keys: &[K], parts: KeyParts) -> Result<KeysRead, Error> {
        KeysReader::new(self.shared(), keys, parts, self.consistency)?.read_all().await
    }

    /// Reads several keys atomically. Returns the values in the order of `keys`, with `None` for absent keys. It writes nothing
    /// to the log, unless the keys keep changing.
    ///
    /// # Errors
    /// See [`Error`]. [`ErrorKind::TooLarge`] if there are more than 4,096 keys or the values exceed 8 MiB in
    /// total.
    pub async fn multi_get<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Versioned>>, Error> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let reply = self.transact(keys.iter().fold(Transaction::new(), Transaction::get)).await?;
        let found = reply.results.into_iter().map(|result| match result {
            TxnResult::Value(found) => Ok(found.map(|(value, version)| Versioned { value, version })),
            _ => Err(call::unexpected()),
        });
        found.collect()
    }

    /// Sets several keys atomically. If a key occurs more than once, its last value wins.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// db.multi_put(&[("user/1/name", "Ann"), ("user/1/city", "Bern")]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. [`ErrorKind::TooLarge`] if there are more than 4,096 keys, or more than 8 MiB of keys and
    /// values.
    pub async fn multi_put<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, pairs: &[(K, V)]) -> Result<(), Error> {
        if pairs.is_empty() {
            return Ok(());
        }
        let puts = pairs.iter().fold(Transaction::new(), |txn, (key, value)| txn.put(key, value));
        self.transact(puts).await.map(drop)
    }

    /// Exchanges the values of two keys atomically. If only one of them exists, its value moves to the other
    /// key. Returns whether `a` and whether `b` existed before.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn swap(&self, a: impl AsRef<[u8]>, b: impl AsRef<[u8]>) -> Result<(bool, bool), Error> {
        let a = a.as_ref();
        let b = b.as_ref();
        match self.transact(Transaction::new().copy(b, a).copy(a, b)).await?.results[..] {
            [TxnResult::Copied { existed: a }, TxnResult::Copied { existed: b }] => Ok((a, b)),
            _ => Err(Error { outcome: Outcome::Unknown, ..call::unexpected() }),
        }
    }
}

/// # Backups, administration and sessions
impl Client {
    /// Takes a snapshot: all keys as they are at one moment during this call. It contains every write that was
    /// acknowledged before the call, and each transaction whole or not at all. Writes go on while it is read.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// let snapshot = db.snapshot(synod::SnapshotOptions::default()).await?;
    /// let mut scan = snapshot.scan(b"accounts/", false);
    /// while let Some(entries) = scan.next_page().await? {
    ///     entries.iter().for_each(|entry| println!("{}", String::from_utf8_lossy(&entry.value)));
    /// }
    /// snapshot.release().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::NoLeader`] if any group is down, [`ErrorKind::Busy`] if the cluster keeps two snapshots until the
    /// timeout.
    pub async fn snapshot(&self, options: SnapshotOptions) -> Result<Snapshot, Error> {
        Snapshot::take(self.connection.clone(), options).await
    }

    /// Returns the snapshot of an interrupted backup. Dropping it doesn't release it, so the backup can be
    /// interrupted again.
    ///
    /// # Errors
    /// One for which [`Error::is_snapshot_gone`] if the cluster doesn't keep it. Otherwise the same as for a read.
    pub async fn reopen_snapshot(&self, header: &Header) -> Result<Snapshot, Error> {
        Snapshot::reopen(self.connection.clone(), header).await
    }

    /// Begins or continues to restore a backup. The cluster must have been started with `awaits_backup`. `now_s` is
    /// the present time in seconds since 1970, from which the first new versions are derived.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`] if the cluster doesn't wait for this backup, or has another number of shards.
    pub async fn restore(&self, header: &Header, now_s: u64) -> Result<Restore, Error> {
        Restore::begin(self.connection.shared.clone(), header, now_s).await
    }

    /// This client's routing table, including later redirects and leader changes.
    pub async fn routing(&self) -> Routing {
        self.shared().observe_addresses();
        self.shared().with(|engine| engine.cluster.router.snapshot())
    }

    /// The shardmaster, which assigns shards to groups.
    pub fn shardmaster(&self) -> Shardmaster {
        Shardmaster::new(self.connection.shared.clone())
    }

    /// The session's id and its next sequence number. Another client can continue the session with
    /// [`ClientOptions::session`].
    pub fn session(&self) -> (ClientId, Sequence) {
        self.shared().with(|engine| engine.session.position())
    }

    /// The calls of `kvmirror` to the cluster with this id.
    #[doc(hidden)]
    pub fn mirror_calls(&self, cluster: u128) -> MirrorCalls {
        MirrorCalls::new(self.connection.shared.clone(), cluster)
    }

    /// The probe of `testcluster`, if that has made this client's options.
    #[doc(hidden)]
    pub fn probe(&self) -> Option<Arc<dyn Probe>> {
        probe::attached(&self.shared().with(|engine| engine.options.access.clone()))
    }

    /// The cluster's id. It changes when the client follows the switchover of a mirror.
    pub fn cluster(&self) -> Option<u128> {
        self.shared().with(|engine| engine.cluster.id)
    }

    /// Binds the client to its timeline, as its first write would: after a failover, its calls fail. Returns the id that
    /// both clusters of a mirror share, if there is one, and the number of the timeline.
    #[doc(hidden)]
    pub fn keep_timeline(&self) -> (Option<u128>, u64) {
        self.shared().with(|engine| {
            engine.cluster.pair.keep_timeline();
            (engine.cluster.pair.id, engine.cluster.pair.timeline())
        })
    }

    /// Maximum duration of an operation, from [`ClientOptions::timeout`].
    pub fn timeout(&self) -> Duration {
        self.shared().with(|engine| engine.options.timeout)
    }

    /// Reports each time that this client or one of its clones sends a write to a node, from now on. Programs
    /// can thus show retries. The client's own acknowledgements are writes, too.
    ///
    /// A receiver that falls behind by more than 4,096 attempts loses some.
    ///
    /// ```no_run
    /// # use client as synod;
    /// # async fn example(db: synod::Client) -> synod::Result<()> {
    /// let mut attempts = db.attempts();
    /// db.put("greeting", "hello").await?;
    /// while let Ok(attempt) = attempts.try_recv() {
    ///     println!("attempt {} went to node {:?}", attempt.number, attempt.node);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn attempts(&self) -> mpsc::Receiver<Attempt> {
        self.shared().with(|engine| engine.reports.subscribe())
    }

    /// Number of operations in flight, including waiting ones, over all clones.
    pub fn in_flight(&self) -> usize {
        self.shared().with(|engine| engine.calls())
    }

    /// Sets the session and the sequence number of the next write, for a program that must give a write the same number
    /// after a crash. As with [`ClientOptions::session`], lower numbers that aren't in flight count as answered. From now
    /// on only [`Client::close`] takes numbers for acknowledgements. How many numbers [`Client::run`] takes depends on other
    /// clients, so don't use it in such a session.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for the number 0, for the last 2^40 numbers, and for a lower number or another session while
    /// writes are in flight.
    pub fn set_session(&self, id: ClientId, next: Sequence) -> Result<(), Error> {
        check_sequence(next)?;
        if let Some(observer) = self.shared().observer() {
            observer.on_session_chosen();
        }
        if self.shared().with(|engine| engine.session.set_position(id, next)) {
            return Ok(());
        }
        Err(Error::not_executed(
            ErrorKind::Invalid,
            "sequence numbers begin at 1, and must grow while writes are in flight",
        ))
    }

    /// Shows whether this client competes with others, so that bulk work can slow down for them.
    pub fn contention(&self) -> Contention {
        self.shared().with(|engine| engine.contention)
    }

    /// Runs a task that goes on if its caller no longer waits.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.connection.spawn(task);
    }

    /// A random delay within these bounds.
    fn pause(&self, backoff: Backoff) -> Duration {
        self.shared().with(|engine| engine.pause(backoff))
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.connection.shared
    }

    fn shard(&self, key: &[u8], value: &[u8]) -> Result<ShardId, Error> {
        Error::check_size(key, KEY_BYTES_MAX, "the key")?;
        Error::check_size(value, VALUE_BYTES_MAX, "the value")?;
        Ok(shard_of(key, self.shards()))
    }

    fn shards(&self) -> u16 {
        self.shared().with(|engine| engine.cluster.router.shards())
    }
}

fn written(reply: Reply) -> Result<Written, Error> {
    match reply {
        Reply::Written { length, version } => Ok(Written { length, version }),
        other => Err(failed(&other)),
    }
}

/// Converts an unexpected reply to an error. The reply comes from the log, so the request was executed.
fn failed(reply: &Reply) -> Error {
    let (kind, message) = match reply {
        Reply::Mismatch { version } => (
            ErrorKind::Mismatch { version: *version },
            match version {
                0 => "the key is absent".to_string(),
                _ => format!("the value differs (version {version})"),
            },
        ),
        Reply::NotANumber => {
            (ErrorKind::NotANumber, "the value or the result is not a 64-bit integer".to_string())
        }
        Reply::ValueTooLarge => {
            (ErrorKind::TooLarge, format!("the value would have more than {VALUE_BYTES_MAX} bytes"))
        }
        Reply::Written { .. }
        | Reply::Deleted { .. }
        | Reply::Number { .. }
        | Reply::Acked
        | Reply::Handoff(_)
        | Reply::Txn(_)
        | Reply::Expires { .. }
        | Reply::ClusterSnapshot(_)
        | Reply::Restore(_)
        | Reply::CrossGroupEach(_)
        | Reply::Mirror(_)
        | Reply::TxnFailed { .. }
        | Reply::CrossGroup(_)
        | Reply::Refused(_) => return Error { outcome: Outcome::Unknown, ..call::unexpected() },
    };
    Error::new(kind, Outcome::Executed, message)
}

/// Checks that a session that continues at `next` has numbers left for years of writes.
fn check_sequence(next: Sequence) -> Result<(), Error> {
    const SEQUENCE_MAX: u64 = u64::MAX - (1 << 40);
    if next.0 > SEQUENCE_MAX {
        let message = format!("the next sequence number must be at most {SEQUENCE_MAX}; start a new session");
        return Err(Error::not_executed(ErrorKind::Invalid, message));
    }
    Ok(())
}
