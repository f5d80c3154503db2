//! Counts the subscribers of other gateways and tokens. Socket.IO, for one, waits for as many answers as `PUBSUB NUMSUB` says.
//!
//! Each bus stores its counts under a key of its own, and renews the key's time to live. So those of a dead gateway vanish.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use client::{Client, Consistency, Error};
use parking_lot::Mutex;
use redis_layout::encoding::{put_bytes, put_number, take_bytes, take_number};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::{Scope, matches};

/// The version of the value.
const FORMAT: u8 = 1;
/// Time for which the subscribers of a dead gateway still count, and the time between two renewals.
const TTL: Duration = Duration::from_secs(10);
const RENEWAL: Duration = Duration::from_secs(3);
/// Maximum size of the value. Others don't count the channels that don't fit.
const VALUE_BYTES_MAX: usize = 1 << 20;
/// Minimum time between two writes, and the time that each byte adds. Some libraries subscribe once for each job.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_PER_BYTE: Duration = Duration::from_micros(2);

/// Numbers of subscribers.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) channels: BTreeMap<Bytes, usize>,
    pub(crate) patterns: BTreeMap<Bytes, usize>,
}

impl Counts {
    /// Number of the subscriptions that get a message of this channel.
    pub(crate) fn receivers(&self, channel: &[u8]) -> usize {
        let matching = self.patterns.iter().filter(|(pattern, _)| matches(pattern, channel));
        matching.map(|(_, count)| count).chain(self.channels.get(channel)).sum()
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        for (scope, counts) in [(Scope::Pattern, &self.patterns), (Scope::Channel, &self.channels)] {
            for (name, count) in counts {
                if out.len() + name.len() > VALUE_BYTES_MAX {
                    return out;
                }
                out.put_u8((scope == Scope::Pattern).into());
                put_bytes(&mut out, name);
                put_number(&mut out, *count as u64);
            }
        }
        out
    }

    /// Adds the counts of another bus, as far as this release can read them.
    fn add(&mut self, mut value: Bytes) -> Option<()> {
        value.try_get_u8().ok().filter(|format| *format == FORMAT)?;
        while let Ok(is_pattern) = value.try_get_u8() {
            let counts = if is_pattern == 1 { &mut self.patterns } else { &mut self.channels };
            let name = take_bytes(&mut value)?;
            let count = u32::try_from(take_number(&mut value)?).ok()?;
            *counts.entry(name).or_default() += count as usize;
        }
        Some(())
    }
}

pub(crate) struct Presence {
    client: Client,
    prefix: Vec<u8>,
    own_key: Vec<u8>,
    pub(super) changed: Notify,
    others: Mutex<Arc<Counts>>,
    /// The time at which the last read of the others began.
    read_at: Mutex<Option<Instant>>,
}

impl Presence {
    pub(super) fn new(client: Client, prefix: Vec<u8>) -> Presence {
        let own_key = [&prefix[..], format!("{:016x}", rand::random::<u64>()).as_bytes()].concat();
        Presence {
            client,
            prefix,
            own_key,
            changed: Notify::new(),
            others: Mutex::default(),
            read_at: Mutex::default(),
        }
    }

    /// Stores the counts whenever they change, until it is dropped. The subscribers of a user who may not write the key, or
    /// whose tenant is full, count only here.
    pub(super) async fn announce(&self, counts: impl Fn() -> Counts) {
        let mut is_stored = false;
        loop {
            let _unchanged = timeout(RENEWAL, self.changed.notified()).await;
            let value = counts().encode();
            let result = match value.len() {
                1 if is_stored => self.client.delete(&self.own_key).await.map(drop),
                1 => continue,
                _ => self.client.put_for(&self.own_key, &value, TTL).await.map(drop),
            };
            is_stored = value.len() > 1;
            sleep(if result.is_ok() { PAUSE_MIN + PAUSE_PER_BYTE * value.len() as u32 } else { RENEWAL })
                .await;
        }
    }

    /// The counts of all other buses, as of the last read.
    pub(crate) fn others(&self) -> Arc<Counts> {
        self.others.lock().clone()
    }

    pub(crate) fn is_older_than(&self, age: Duration) -> bool {
        self.read_at.lock().is_none_or(|at| at.elapsed() >= age)
    }

    pub(crate) async fn read_others(&self, consistency: Consistency) -> Result<(), Error> {
        *self.read_at.lock() = Some(Instant::now());
        let mut scan = self.client.with_consistency(consistency).scan(&self.prefix).paged();
        let mut counts = Counts::default();
        while let Some(pairs) = scan.next_page().await? {
            for pair in pairs.into_iter().filter(|pair| pair.key != self.own_key) {
                counts.add(pair.value.into());
            }
        }
        *self.others.lock() = Arc::new(counts);
        Ok(())
    }
}
