//! The dates at which keys expire, on the gateway's clock. [`redis_layout::date`] defines their records.
//!
//! A key is *overdue* if its date has passed, but the store hasn't removed it yet. Commands treat it as absent.

use std::time::{Duration, SystemTime};

use client::{KeyExpiry, KeyState, NumberCompare, Relation, TxnOp};
use parking_lot::Mutex;
use redis_layout::date;
use tokio::time::Instant;

/// Time for which a key with a time to live makes further ones likely.
const IN_USE_FOR: Duration = Duration::from_secs(60);

/// The date records of one user.
pub(crate) struct Dates {
    shards: u16,
    used_at: Mutex<Option<Instant>>,
}

impl Dates {
    pub(crate) fn new(shards: u16) -> Dates {
        Dates { shards, used_at: Mutex::default() }
    }

    pub(crate) fn record_key(&self, key: &[u8]) -> Vec<u8> {
        date::record_key(key, self.shards)
    }

    /// The parts of a transaction that store the date of a key. The transaction must give the key the same `ttl`.
    pub(crate) fn write(&self, key: &[u8], now_ms: i64, ttl: Duration) -> (TxnOp, KeyExpiry) {
        self.on_use();
        let record = self.record_key(key);
        let expiry = KeyExpiry::new(&record, Some(ttl));
        let ttl_ms = i64::try_from(ttl.as_millis()).expect("a time to live has at most ten years");
        (TxnOp::Put { key: record, value: date::encode(now_ms + ttl_ms) }, expiry)
    }

    /// A condition that fails if the key is overdue. It also fails for a cancelled record whose date has passed.
    pub(crate) fn guard(&self, key: &[u8]) -> NumberCompare {
        NumberCompare::new(self.record_key(key), Relation::Greater, date::to_number(now_ms() - 1))
    }

    /// Records that a command has met a key with a time to live.
    pub(crate) fn on_use(&self) {
        *self.used_at.lock() = Some(Instant::now());
    }

    /// Whether records are worth handling on a guess. No guarantee depends on it.
    pub(crate) fn are_in_use(&self) -> bool {
        self.used_at.lock().is_some_and(|at| at.elapsed() < IN_USE_FOR)
    }
}

/// The date of a key, unless its record is absent or cancelled.
pub(crate) fn of(key: Option<&KeyState>, record: Option<&KeyState>) -> Option<i64> {
    let deadline = key?.deadline?;
    date::decode(&record.filter(|record| record.deadline == Some(deadline))?.value)
}

pub(crate) fn has_passed(date_ms: Option<i64>) -> bool {
    date_ms.is_some_and(|date_ms| date_ms < now_ms())
}

/// The time since 1970.
pub(crate) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(i64::MAX)
}
