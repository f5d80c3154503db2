//! Deletes the pages of collections that no longer exist and cancelled date `records`, and redelivers the elements of abandoned receipts.
//!
//! This module decides when a `pass` runs: after each interval, less often in a large root, and at once on [`Demand`].

mod pass;
mod records;

use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use client::{Error, Transaction};
use redis_layout::keys::PageKey;
use redis_layout::messages;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::census::Census;
use crate::commands::Command;
use crate::demand::Demand;
use crate::engine::{Engine, Job, Verdict};
use crate::logins::{Background, Logins, is_refusal};
use crate::resp::Reply;
use crate::user::User;
use crate::{layout, receipts};
#[cfg(test)]
pub(crate) use pass::TRUSTS_ABSENT_HEAD;
use pass::{Pass, Suspects};

/// Number of scanned keys that add one interval to the pause between two passes.
const KEYS_PER_INTERVAL: usize = 50_000;
/// Number of intervals after which refused credentials are tried again.
const REFUSED_INTERVALS: u32 = 60;
/// After a pass without garbage, the sweeper rests this many times as long. Writes to a full store wake it all the time.
const REST_FACTOR: u32 = 4;
/// Maximum length of that rest. A pass that has waited through an outage says nothing about the cost of the next.
const REST_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Sweeper {
    logins: Background,
    demand: Arc<Demand>,
    root: String,
    interval: Duration,
    /// The users whose role doesn't cover the root, each with the time of its refusal.
    refused: Vec<(Weak<Engine>, Instant)>,
    suspects: Suspects,
    pass: Pass,
    /// The time from which the next pass is due without a demand.
    due: Instant,
    /// The version that the key of the messages had at the last interval.
    messages_version: Option<u64>,
}

impl Sweeper {
    pub(crate) fn new(logins: Arc<Logins>, root: String, interval: Duration) -> Sweeper {
        Sweeper {
            demand: logins.gateway.demand(&root),
            logins: Background::new(logins, root.clone(), interval.saturating_mul(REFUSED_INTERVALS)),
            root,
            interval,
            refused: Vec::new(),
            suspects: Suspects::default(),
            pass: Pass::default(),
            due: Instant::now(),
            messages_version: None,
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            let began = Instant::now();
            let demand = self.demand.clone();
            demand.on_begin();
            self.sweep_with_any_login().await;
            let is_in_vain = !mem::take(&mut self.pass.has_deleted);
            let rest =
                if is_in_vain { (began.elapsed() * REST_FACTOR).min(REST_MAX) } else { Duration::ZERO };
            let rests_until = Instant::now() + rest;
            let next = Instant::now() + self.interval;
            demand.on_end(rests_until);
            sleep_until(rests_until.min(next)).await;
            self.pass.is_urgent = timeout_at(next, demand.woken()).await.is_ok();
        }
    }

    /// Uses the gateway's own credentials if they suffice, and otherwise those of a user of the root.
    async fn sweep_with_any_login(&mut self) {
        let _connected = self.logins.connect().await;
        self.refused.retain(|(_, at)| at.elapsed() < self.interval.saturating_mul(REFUSED_INTERVALS));
        let mut engines = self.logins.engines();
        engines.retain(|engine| {
            !self.refused.iter().any(|(refused, _)| refused.as_ptr() == Arc::as_ptr(engine))
        });
        for (index, engine) in engines.iter().enumerate() {
            let Err(error) = self.sweep(engine).await else { return };
            engine.user.on_error(error.clone());
            if !is_refusal(&error) {
                tracing::warn!(root = self.root, "a sweep has failed: {error}");
                break;
            }
            self.refused.push((Arc::downgrade(engine), Instant::now()));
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
        for marker in Vec::from_iter(self.suspects.stages.keys().cloned()) {
            self.pass.visit_marker(user, &marker, &mut self.suspects).await?;
        }
        if !self.pass.is_urgent {
            self.keep_messages_key(user).await?;
            if Instant::now() < self.due || self.has_other_swept(user).await? {
                return Ok(());
            }
        }
        while self.pass.step(user, &mut self.suspects).await? {}
        user.gateway.stats.lock().sweeps += 1;
        let Pass { census, has_deleted, .. } = mem::take(&mut self.pass);
        self.pass.has_deleted = has_deleted;
        let rest =
            self.interval.saturating_mul((census.cost / KEYS_PER_INTERVAL).try_into().unwrap_or(u32::MAX));
        self.due = Instant::now() + rest;
        if !rest.is_zero() {
            // The other gateways needn't repeat a long scan.
            let _full = user.client.put_for(&layout::swept_key(&self.root), &census.encode(), rest).await;
        }
        *self.demand.census.lock() = Some(census);
        Ok(())
    }

    /// Whether another gateway has made a long pass lately. Its numbers of keys then count here, too.
    async fn has_other_swept(&self, user: &User) -> Result<bool, Error> {
        let Some(swept) =
            user.client.with_consistency(user.consistency).get(&layout::swept_key(&self.root)).await?
        else {
            return Ok(false);
        };
        if let Some(census) = Census::decode(swept.value.into()) {
            *self.demand.census.lock() = Some(census);
        }
        Ok(true)
    }

    /// Creates the key of the messages, because a full cluster accepts only changes of existing keys. Empties it when
    /// nobody publishes; subscribers get the messages from its changelog.
    async fn keep_messages_key(&mut self, user: &User) -> Result<(), Error> {
        let key = layout::messages_key(&self.root);
        let found = user.client.with_consistency(user.consistency).get(&key).await?;
        let version = found.as_ref().map_or(0, |found| found.version);
        let is_unchanged = self.messages_version.replace(version) == Some(version);
        if found.is_none_or(|found| is_unchanged && found.value.len() > 1) {
            let empty = Transaction::new().when_version(&key, version).put(&key, [messages::FORMAT]);
            let _full = user.client.transact(empty).await;
        }
        Ok(())
    }

    async fn redeliver_all(&mut self, engine: &Arc<Engine>) -> Result<(), Error> {
        let User { client, consistency, .. } = &*engine.user;
        let old =
            self.suspects.receipts.extract_if(.., |_, seen| seen.elapsed() >= receipts::ABANDONED_AFTER);
        for (key, _) in Vec::from_iter(old) {
            if client.with_consistency(*consistency).get(&key).await?.is_some() {
                // This fails for a user who may only read. It also lets all sweepers look for further receipts.
                client.delete(&layout::swept_key(&self.root)).await?;
                redeliver(engine, &key).await;
            }
        }
        Ok(())
    }
}

/// The next pass tries again after a failure.
async fn redeliver(engine: &Arc<Engine>, receipt: &[u8]) {
    let user = &engine.user;
    let list = PageKey::parse(receipt).and_then(|receipt| layout::parse_key(&user.root, receipt.head));
    let Some((database, name)) = list else { return };
    let command = Command::redelivery(Bytes::copy_from_slice(name), Bytes::copy_from_slice(receipt));
    let job = Arc::new(Job::of_gateway(command, database));
    // `Engine::run` could wait for this sweeper.
    let verdict = timeout(user.timeout, engine.clone().run_once(job.clone())).await;
    job.abandon();
    if matches!(verdict, Ok(Verdict::Done(replies, _)) if replies == [Reply::ok()]) {
        user.gateway.stats.lock().redelivered += 1;
    }
}
