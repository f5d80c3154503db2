//! Deletes the pages of collections that no longer exist, and redelivers the elements of abandoned receipts.
//!
//! A page commits together with a head of its id, and an id never returns to a head. So a page is garbage forever if
//! its head has another id *after* the page was seen. That holds for any number of sweepers, so they need no lock.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use client::{Consistency, Cursors, Error, ErrorKind, ScanOptions};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::collection::Header;
use crate::commands::Command;
use crate::engine::{Engine, Job, Verdict};
use crate::logins::Logins;
use crate::resp::Reply;
use crate::user::User;
use crate::{layout, receipts};

/// Number of keys in a page of the scan.
const PAGE_KEYS: u32 = if cfg!(test) { 8 } else { 500 };
/// Maximum number of concurrent deletes.
const DELETES_MAX: usize = 64;
/// Number of scanned keys that add one interval to the pause between two passes.
const KEYS_PER_INTERVAL: usize = 50_000;
/// Number of scanned keys that cost about as much as reading a head.
const KEYS_PER_HEAD: usize = 100;
/// Number of passes after which refused credentials are tried again.
const REFUSED_PASSES: u64 = 60;

#[cfg(test)]
thread_local! {
    /// A seeded bug: the sweeper remembers that a key had no collection, although a new one may have appeared.
    pub(crate) static TRUSTS_ABSENT_HEAD: std::cell::RefCell<Option<Vec<Vec<u8>>>> = Default::default();
}

pub(crate) struct Sweeper {
    logins: Arc<Logins>,
    root: String,
    interval: Duration,
    /// The users whose role doesn't cover the root.
    refused: Vec<Weak<Engine>>,
    /// The receipts, each with the time when it was first seen.
    receipts: BTreeMap<Vec<u8>, Instant>,
    /// The position of the current pass. It survives a failure.
    after: Option<Vec<u8>>,
    live_keys: usize,
    /// Number of intervals until the next pass.
    rest: u32,
}

impl Sweeper {
    pub(crate) fn new(logins: Arc<Logins>, root: String, interval: Duration) -> Sweeper {
        Sweeper {
            logins,
            root,
            interval,
            refused: Vec::new(),
            receipts: BTreeMap::new(),
            after: None,
            live_keys: 0,
            rest: 0,
        }
    }

    /// Uses the gateway's own credentials if they suffice, and otherwise those of a user of the root.
    pub(crate) async fn run(mut self) {
        let mut own: Option<Arc<Engine>> = None;
        let mut may_connect = true;
        for number in 1.. {
            sleep(self.interval).await;
            if number % REFUSED_PASSES == 0 {
                self.refused.clear();
                may_connect |= self.logins.has_own_credentials();
            }
            own.take_if(|engine| engine.user.is_retired());
            if own.is_none() && may_connect {
                match self.logins.connect_as_gateway(&self.root).await {
                    Ok(engine) => own = Some(engine),
                    Err(error) => may_connect = !is_refusal(&error),
                }
            }
            let engines = own.iter().cloned().chain(self.logins.engines(&self.root)).collect();
            self.rest = self.rest.saturating_sub(1);
            self.sweep_with_any(engines).await;
        }
    }

    async fn sweep_with_any(&mut self, mut engines: Vec<Arc<Engine>>) {
        engines.retain(|engine| !self.refused.iter().any(|refused| refused.as_ptr() == Arc::as_ptr(engine)));
        for (index, engine) in engines.iter().enumerate() {
            let Err(error) = self.sweep(engine).await else { return };
            engine.user.on_error(error.clone());
            if !is_refusal(&error) {
                tracing::warn!(root = self.root, "a sweep has failed: {error}");
                break;
            }
            self.refused.push(Arc::downgrade(engine));
            if index + 1 == engines.len() {
                tracing::warn!(
                    root = self.root,
                    "cannot sweep: {error}; add a --token-file that may write the root"
                );
            }
        }
    }

    async fn sweep(&mut self, engine: &Arc<Engine>) -> Result<(), Error> {
        let user = &engine.user;
        self.redeliver_all(engine).await?;
        let swept = layout::swept_key(&self.root);
        if self.rest > 0 || user.client.get(&swept, user.consistency).await?.is_some() {
            return Ok(());
        }
        while self.step(user).await? {}
        user.gateway.stats.lock().sweeps += 1;
        self.after = None;
        self.rest = (mem::take(&mut self.live_keys) / KEYS_PER_INTERVAL).try_into().unwrap_or(u32::MAX);
        if self.rest > 0 {
            // The other gateways needn't repeat a long scan.
            let _full = user.client.put_for(&swept, b"", self.interval.saturating_mul(self.rest)).await;
        }
        Ok(())
    }

    async fn redeliver_all(&mut self, engine: &Arc<Engine>) -> Result<(), Error> {
        let User { client, consistency, .. } = &*engine.user;
        let old = self.receipts.extract_if(.., |_, seen| seen.elapsed() >= receipts::ABANDONED_AFTER);
        for (key, _) in Vec::from_iter(old) {
            if client.get(&key, *consistency).await?.is_some() {
                // This fails for a user who may only read. It also lets all sweepers look for further receipts.
                client.delete(&layout::swept_key(&self.root)).await?;
                redeliver(engine, &key).await;
            }
        }
        Ok(())
    }

    /// Handles one page of the scan. Returns whether more may follow.
    async fn step(&mut self, user: &User) -> Result<bool, Error> {
        let cursors = Some(Cursors { after: self.after.clone(), end: false });
        let options = ScanOptions {
            limit: None,
            keys_only: true,
            consistency: user.consistency,
            page: PAGE_KEYS,
            cursors,
        };
        let mut scan = user.client.scan(format!("{}/", user.root).as_bytes(), options);
        let Some(pairs) = paced(scan.next_page()).await? else { return Ok(false) };
        let keys: Vec<_> = pairs.into_iter().map(|pair| pair.key).collect();
        for run in keys.chunk_by(|a, b| layout::parse_page_key(a) == layout::parse_page_key(b)) {
            let mut end = run.last().cloned();
            match layout::parse_page_key(&run[0]) {
                None => self.live_keys += run.len(),
                Some((_, layout::RECEIPT_ID)) => {
                    for key in run {
                        self.receipts.entry(key.clone()).or_insert_with(Instant::now);
                    }
                }
                Some((head, id)) if is_garbage(user, head, id).await? => delete(user, run).await?,
                Some((head, id)) => {
                    // The scan skips the other pages of a live collection.
                    end = Some(layout::page_key(head, id, u64::MAX));
                    self.live_keys += run.len() + KEYS_PER_HEAD;
                }
            }
            self.after = end;
        }
        Ok(!scan.cursors().end)
    }
}

async fn is_garbage(user: &User, head: &[u8], id: u64) -> Result<bool, Error> {
    let stored = paced(user.client.get(head, Consistency::Linearizable)).await?;
    #[cfg(test)]
    let stored = TRUSTS_ABSENT_HEAD.with_borrow_mut(|absent| {
        let Some(absent) = absent else { return stored };
        absent.extend(stored.is_none().then(|| head.to_vec()));
        stored.filter(|_| !absent.iter().any(|key| key == head))
    });
    // A head that this release can't read keeps its pages.
    let header = stored.map_or(Ok(None), |stored| Header::take(&mut stored.value.into()));
    Ok(header.is_ok_and(|header| header.is_none_or(|header| header.id != id)))
}

async fn delete(user: &User, pages: &[Vec<u8>]) -> Result<(), Error> {
    for chunk in pages.chunks(DELETES_MAX) {
        for existed in paced(join_all(chunk.iter().map(|key| user.client.delete(key)))).await {
            user.gateway.stats.lock().swept_pages += u64::from(existed?);
        }
    }
    Ok(())
}

/// The next pass tries again after a failure.
async fn redeliver(engine: &Arc<Engine>, receipt: &[u8]) {
    let user = &engine.user;
    let list = layout::parse_page_key(receipt).and_then(|(key, _)| layout::parse_key(&user.root, key));
    let Some((database, name)) = list else { return };
    let command = Command::redelivery(Bytes::copy_from_slice(name), Bytes::copy_from_slice(receipt));
    let job = Arc::new(Job::of_gateway(command, database));
    let verdict = timeout(user.timeout, engine.clone().run(job.clone())).await;
    job.abandon();
    if matches!(verdict, Ok(Verdict::Done(replies, _)) if replies == [Reply::ok()]) {
        user.gateway.stats.lock().redelivered += 1;
    }
}

/// Rests for as long as the call took, so that clients keep their share of a busy cluster or a tenant's rate.
async fn paced<T>(call: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let result = call.await;
    sleep(began.elapsed()).await;
    result
}

fn is_refusal(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::NotAllowed | ErrorKind::NotAuthenticated)
}
